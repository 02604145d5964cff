"""The facts of a run and of those within it, read within bounds. Outputs and logs are not among them.

Provenance is made to be published, so texts lose tokens, and values that look like secrets.
"""

from __future__ import annotations

import json
import re
from bisect import insort
from collections.abc import Callable, Iterator, Sequence
from datetime import datetime
from itertools import islice
from typing import NamedTuple, TypeVar

from warrener.core.credentials import is_reference
from warrener.core.errors import Conflict
from warrener.core.json_utils import Json, compact
from warrener.core.kinds import Kind
from warrener.core.run_states import FINAL as RUN_ENDS
from warrener.core.task_states import FINAL, Move, State
from warrener.db.base import Transaction
from warrener.db.rows.events import VersionRow
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import TaskFilter, TaskRow
from warrener.scheduling.alerts import redacted
from warrener.workflow.templates.compiler import compile_template
from warrener_services.gateway.events.callbacks import DEFER_TOKEN

_HIDDEN = "***"
_TELLING = re.compile(
    r"(?i)(?:password|passwd|secret|token|authorization|credentials?|(?:api|access|private|secret).?key)\Z"
)
_QUERY = re.compile(r"""(://[^\s?"']{1,500}+\?)[^\s"']++""")
_SHORTEST, _MOST_VALUES = 4, 1_000
_NAME_ENDING = 20
_DECLARING = ("tasks", "finally", "workflows", "params")


class Hider:
    """Hides values with telling names, and remembers them: a parameter turns up again in commands and errors."""

    def __init__(self) -> None:
        self._values: list[str] = []

    def text(self, text: str) -> str:
        for value in self._values:
            text = text.replace(value, _HIDDEN)
        return redacted(_QUERY.sub(rf"\1{_HIDDEN}", DEFER_TOKEN.sub(_HIDDEN, text)))

    def value(self, value: Json, name: str = "") -> Json:
        """Hide in two passes, because a secret may turn up before its name."""
        return _mapped(_mapped(value, name, self._by_name), name, self._by_text)

    def _by_name(self, value: Json, name: str) -> Json:
        if not _TELLING.search(name) or is_reference(text := str(value)) or text.startswith("{{"):
            return value
        if len(text) >= _SHORTEST and len(self._values) < _MOST_VALUES and text not in self._values:
            insort(self._values, text, key=lambda one: -len(one))  # a secret may be a part of another
        return _HIDDEN

    def _by_text(self, value: Json, _name: str) -> Json:
        return self.text(value) if isinstance(value, str) and not is_reference(value) else value


def _mapped(value: Json, name: str, change: Callable[[Json, str], Json], above: str = "") -> Json:
    """Change each plain value, by its name. A telling name holds for all within it, unless it names a declaration."""
    name = name[-_NAME_ENDING:]
    if isinstance(value, dict):
        is_secret = above not in _DECLARING and _TELLING.search(name)
        return {
            key: _mapped(one, name if is_secret or key == "default" else key, change, name)
            for key, one in value.items()
        }
    if isinstance(value, list):  # an option names the word behind it
        options = (one if isinstance(one, str) and one.startswith("-") else name for one in ["", *value])
        return [_mapped(one, option, change) for one, option in zip(value, options, strict=False)]
    return change(value, name)


T = TypeVar("T")
MOST = {"runs": 200, "tasks": 5_000, "attempts": 10_000, "versions": 5_000, "derivations": 20_000}
_LONGEST_TEXT, _LONGEST_SECTION, _LONGEST_DEFINITION = 2_000, 16 * 1024, 1024 * 1024
_AT_ONCE = 50


class Activity(NamedTuple):
    """A run or an attempt. `error` is empty unless it ended badly.

    A task that needed no worker, such as a switch or a hit of the cache, has the attempt 0.
    """

    id: str
    name: str
    started_at: datetime | None
    ended_at: datetime | None
    error: str
    says: str = ""
    step: str = ""
    worker: str | None = None
    environment: str | None = None


def maker_of(version: VersionRow) -> str:
    """Return the id of the activity that made a version."""
    return f"{version.run}/{version.task}/{version.attempt}"


class ProvenanceFacts:
    """Reads the facts; raises Conflict if no task has begun. `left_out` names each bound that was reached."""

    def __init__(self, tx: Transaction, run: RunRow) -> None:
        self._tx, self._hider, self._left = tx, Hider(), dict(MOST)
        self.run, self.left_out = run, set[str]()
        self.params: dict[str, Json] = self._hider.value(json.loads(run.params))
        self.definition = self._definition()
        self.attempts: list[Activity] = []
        self.programs: dict[str, str] = {}
        """The program of each step. The items of a map share a step, and inner tasks are named `outer/inner`."""
        self.environments: dict[str, str] = {}
        """The sections that asked for environments, by the digests of these."""
        self._runs = [*self._within("runs", [(run, "")])]
        for one, prefix in self._runs:
            self._read_run(one, prefix)
        if not self.attempts:
            raise Conflict(f"no task of run {run.id} has begun, so it has no provenance; see `warrener why {run.id}`")
        error = run.state if run.state in RUN_ENDS and run.state != "succeeded" else ""
        self.whole = Activity(run.id, f"Run {run.id} of {run.workflow}", run.accepted_at, run.finished_at, error)
        self._read_versions()

    @property
    def gaps(self) -> str:
        """A sentence about the facts that are left out; empty if there are none."""
        return f"Incomplete: it leaves out {', '.join(sorted(self.left_out))}." if self.left_out else ""

    def _within(self, what: str, found: Sequence[T]) -> Sequence[T]:
        kept = found[: self._left[what]]
        self._left[what] -= len(kept)
        if len(kept) < len(found):
            self.left_out.add(f"{what} beyond {MOST[what]:,}")
        return kept

    def _definition(self) -> dict[str, Json]:
        text = self._tx.runs.definition(self.run.digest) or "{}"
        written = json.loads(text)
        if len(text) > _LONGEST_DEFINITION:
            self.left_out.add("the text of its long definition")
            written = {name: written[name] for name in ("workflow", "version", "code") if name in written}
        return dict(self._hider.value(written))

    def _read_run(self, run: RunRow, prefix: str) -> None:
        self._hider.value(json.loads(run.params))
        tasks, first = self._tx.tasks, len(self.attempts)
        listed = self._within("tasks", tasks.page(run.id, TaskFilter(limit=self._left["tasks"] + 1))[0])
        names: dict[int | None, str] = {row.n: row.name for row in listed}
        built: dict[str, str] = {}
        for start in range(0, len(listed), _AT_ONCE):  # sections and outputs may be long
            for _, row in sorted(tasks.load([one.ref for one in listed[start : start + _AT_ONCE]]).items()):
                step, section = prefix + names.get(row.parent, row.name), json.loads(row.section)
                section = section.get("template", {}) if row.templated else section  # the rest has tokens
                program = self._program(row, section)
                if row.kind == Kind.ENV and isinstance(output := json.loads(row.output or "null"), dict):
                    built[row.name] = str(output.get("digest"))
                    self.environments[built[row.name]] = program
                if row.kind == Kind.WORKFLOW and (child := self._tx.runs.child_of(row.ref)):
                    self._runs += self._within("runs", [(child, f"{step}/")])
                for one in self._within("attempts", [*self._attempts(row)]):
                    self.programs.setdefault(step, program)
                    says = one.says or (program if program != self.programs[step] else "")
                    self.attempts.append(one._replace(step=step, says=says, environment=_environment(section)))
        self.attempts[first:] = [
            one._replace(environment=built.get(one.environment, one.environment)) if one.environment else one
            for one in self.attempts[first:]
        ]

    def _program(self, row: TaskRow, section: Json) -> str:
        if len(compact(section)) > _LONGEST_SECTION:
            return f"{row.kind}: see the definition"
        return _cut(f"{row.kind}: {compact(self._hider.value(section))}")

    def _attempts(self, row: TaskRow) -> Iterator[Activity]:
        def named(number: int) -> tuple[str, str]:
            return f"{row.run}/{row.name}/{number}", f"{row.name}, attempt {number}" if number else row.name

        earlier = {one.attempt: one for one in self._tx.tasks.attempts(row.ref)} if row.attempt else {}
        is_done = row.state in (State.SUCCEEDED, State.FAILED)
        if is_done:
            earlier.pop(row.attempt, None)
        for one in earlier.values():
            is_good = one.ended in (Move.REPEAT, Move.SUCCEED)
            error = "" if is_good else self._said(one.cause or one.ended, one.exit_code, one.message)
            says = self._said(one.message) if is_good else ""
            yield Activity(*named(one.attempt), one.started_at, one.ended_at, error, says, worker=one.worker)
        if is_done or (row.attempt and row.attempt not in earlier):
            is_bad = row.state in FINAL and row.state is not State.SUCCEEDED
            error = self._said(row.cause or row.state, row.exit_code, row.message) if is_bad else ""
            says = "" if is_bad else self._said(row.message)
            yield Activity(*named(row.attempt), row.started_at, row.finished_at, error, says, worker=row.worker)

    def _said(self, *parts: object) -> str:
        return _cut(self._hider.text(": ".join(str(part) for part in parts if part)))

    def _read_versions(self) -> None:
        """Read the versions. Reads are known only of the outermost run."""
        rows, root, runs = self._tx.dispatch, self.run, {one.id for one, _ in self._runs}
        while root.parent and (parent := self._tx.runs.load([root.parent]).get(root.parent)):
            root = parent
        made = self._within("versions", rows.versions.find(MOST["versions"] + 1, root=root.id))
        reads = self._within("versions", rows.reads.find(MOST["versions"] + 1, run=root.id))
        self.made = [self._version(one) for one in made if root is self.run or one.run in runs]
        self.read = [*map(self._version, sorted(rows.versions.among("offset", (one.offset for one in reads))))]
        pairs = ((one.offset, read.offset) for one in self.made for read in reads if read.since < one.offset)
        self.derivations = self._within("derivations", [*islice(pairs, MOST["derivations"] + 1)])
        """The offset of a version, and that of one from which it was made."""

    def _version(self, row: VersionRow) -> VersionRow:
        return row._replace(**{name: self._hider.value(getattr(row, name)) for name in ("partition", "digest", "uri")})


def _environment(section: Json) -> str | None:
    """Return the digest of a job's environment, or the name of its task while that is a template."""
    asked = section.get("environment")
    if isinstance(asked, str):
        return min(compile_template(asked).asks.tasks, default=None)
    return asked["digest"] if asked else None


def _cut(text: str) -> str:
    return text if len(text) <= _LONGEST_TEXT else f"{text[:_LONGEST_TEXT]}…"
