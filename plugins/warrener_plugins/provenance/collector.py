"""Collect the provenance of a run, up to fixed limits. It has no contents of files or logs.

Provenance is meant to be published, so tokens and values that look like secrets are redacted from all text.
"""

from __future__ import annotations

import json
import re
from bisect import insort
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from datetime import datetime
from itertools import islice
from typing import NamedTuple, TypeVar

from warrener.core.errors import ConflictError
from warrener.formats.json_utils import Json, dump_json
from warrener.formats.redaction import REDACTED, is_secret_reference, redact_for_sharing
from warrener.messages.files import Layer, TaskFiles, parse_task_files
from warrener.messages.run_files import (
    ListFiles,
)
from warrener.model.ids import TaskRef
from warrener.model.run_states import FINAL_RUN_STATES
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import FINAL_TASK_STATES, TaskState, TaskTransition
from warrener.sdk.encoding import VALUES_DIR
from warrener.workflows.spec.notify import hide_webhook_paths
from warrener.workflows.templates.compiler import compile_template
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.events import DatasetVersionRow
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.rows.tasks import TaskFilter, TaskRow
from warrener_services.gateway.events.deferred_task_callbacks import DEFER_TOKEN
from warrener_services.gateway.storage.site_files import NoWorkerError, SiteFileClient

_SECRET_NAME_PATTERN = re.compile(
    r"(?i)(?:password|passwd|secret|token|authorization|credentials?|(?:api|access|private|secret).?key)\Z"
)
_MIN_SECRET_CHARS = 4
_MAX_SECRETS = 1_000
_NAME_SUFFIX_CHARS = 20
_DECLARATION_KEYS = ("tasks", "finally", "workflows", "params")


class SecretNameRedactor:
    """Redacts values whose names suggest a secret.

    The redactor also remembers those values, because a parameter can appear again in commands and error messages.
    """

    def __init__(self) -> None:
        self._values: list[str] = []

    def redact_text(self, text: str) -> str:
        for value in self._values:
            text = text.replace(value, REDACTED)
        return redact_for_sharing(DEFER_TOKEN.sub(REDACTED, text))

    def redact_value(self, value: Json) -> Json:
        """Redact a JSON value in two passes, because a secret can appear before the field that identifies it."""
        return _map_leaves(_map_leaves(value, "", self._redact_by_name), "", self._redact_by_content)

    def _redact_by_name(self, value: Json, name: str) -> Json:
        if not _SECRET_NAME_PATTERN.search(name) or is_secret_reference(text := str(value)) or text.startswith("{{"):
            return value
        if len(text) >= _MIN_SECRET_CHARS and len(self._values) < _MAX_SECRETS and text not in self._values:
            # Longest first, because one secret may contain another.
            insort(self._values, text, key=lambda item: -len(item))
        return REDACTED

    def _redact_by_content(self, value: Json, _name: str) -> Json:
        return self.redact_text(value) if isinstance(value, str) and not is_secret_reference(value) else value


def _map_leaves(value: Json, name: str, transform: Callable[[Json, str], Json], parent_name: str = "") -> Json:
    """Apply `transform` to each scalar and its field name.

    A name that suggests a secret also applies to all values nested under it, unless it is the name of a declaration
    such as a task or a parameter.
    """
    name = name[-_NAME_SUFFIX_CHARS:]
    if isinstance(value, dict):
        is_secret = parent_name not in _DECLARATION_KEYS and _SECRET_NAME_PATTERN.search(name)
        return {
            key: _map_leaves(item, name if is_secret or key == "default" else key, transform, name)
            for key, item in value.items()
        }
    if isinstance(value, list):  # A command-line option serves as the name of the argument after it.
        options = (item if isinstance(item, str) and item.startswith("-") else name for item in ["", *value])
        return [_map_leaves(item, option, transform) for item, option in zip(value, options, strict=False)]
    return transform(value, name)


T = TypeVar("T")
RECORD_LIMITS = {
    "tasks": 5_000,
    "attempts": 10_000,
    "versions": 5_000,
    "derivations": 20_000,
    "files": 20_000,
}
_MAX_TEXT_CHARS = 2_000
_MAX_SPEC_CHARS = 16 * 1024
_MAX_DEFINITION_CHARS = 1024 * 1024
_BATCH_SIZE = 50
_MANIFESTS_PER_REQUEST = 100


class ProvenanceActivity(NamedTuple):
    """The provenance record of one run or one task attempt. `error` is empty unless it failed or was cancelled.

    A task that did not need a worker, such as a switch or a cache hit, is recorded as attempt 0.
    """

    id: str
    name: str
    started_at: datetime | None
    ended_at: datetime | None
    error: str
    description: str = ""
    step: str = ""
    worker: str | None = None
    environment: str | None = None
    files: TaskFiles = TaskFiles()


class ProvenanceFile(NamedTuple):
    """A file that a task has read or written. `sha256` is empty if only its size and time identified it."""

    path: str
    size_bytes: int
    sha256: str

    @property
    def id(self) -> str:
        """An ID that is the same in the task that writes a file and in those that read it."""
        return f"file/{self.sha256 or self.size_bytes}/{self.path}"


def get_producer_id(version: DatasetVersionRow) -> str:
    """Return the ID of the activity that produced a data set version."""
    return f"{version.run}/{version.task}/{version.attempt}"


class RunProvenance:
    """The provenance of a run, which is read from the database on construction.

    For a result that a linked run has taken over, it has the attempts of the earlier run that computed it.
    `omitted` describes each limit that was reached. The constructor raises `ConflictError` if no task has started.
    """

    def __init__(self, tx: Transaction, run: RunRow) -> None:
        self._tx = tx
        self._redactor = SecretNameRedactor()
        self._remaining = dict(RECORD_LIMITS)
        self.run = run
        self.omitted = set[str]()
        self.params: dict[str, Json] = self._redactor.redact_value(json.loads(run.params))
        self.definition = hide_webhook_paths(self._load_definition())
        self.attempts: list[ProvenanceActivity] = []
        self.step_specs: dict[str, str] = {}
        """The task spec of each step. All items of a map share one step."""
        self.environments: dict[str, str] = {}
        """The task specs that defined environments, keyed by the environment's digest."""
        self.files: dict[str, list[ProvenanceFile]] = defaultdict(list)
        """The files in the manifests of the attempts, by the digest of the manifest. `read_files` fills this."""
        self._manifests: list[str] = []
        self._chain = {other.id for other in tx.runs.list_chain(run)}
        self._source_runs = {run.id}
        self._read_tasks()
        if not self.attempts:
            raise ConflictError(
                f"run {run.id} has no provenance yet, because none of its tasks has started; "
                f"see `warrener why {run.id}`"
            )
        error = run.state if run.state in FINAL_RUN_STATES and run.state != "succeeded" else ""
        self.run_activity = ProvenanceActivity(
            run.id, f"Run {run.id} of {run.workflow}", run.accepted_at, run.finished_at, error
        )
        self._read_versions()

    async def read_files(self, client: SiteFileClient) -> None:
        """Read the lists of the files that the attempts have read and written, from the store of the run."""
        digests = [digest for digest in dict.fromkeys(self._manifests) if digest]
        for first in range(0, len(digests), _MANIFESTS_PER_REQUEST):
            page = digests[first : first + _MANIFESTS_PER_REQUEST]
            start: int | None = 0
            layers = [Layer(n, digest) for n, digest in enumerate(page)]
            while start is not None:
                try:
                    response = await client.request(self.run, "", ListFiles(start=start), layers=layers)
                except NoWorkerError:
                    self.omitted.add("the files, because no job worker at their site is responding")
                    return
                if response.error or response.tasks:
                    self.omitted.add("the files whose lists are no longer stored")
                listed = [f for f in response.files if not f.path.startswith(f"{VALUES_DIR}/") and f.task < len(page)]
                kept = self._apply_limit("files", listed)
                for file in kept:
                    path = self._redactor.redact_text(file.path)
                    self.files[page[file.task]].append(ProvenanceFile(path, file.size_bytes, file.digest))
                if len(kept) < len(listed):
                    return
                start = response.next

    @property
    def omission_note(self) -> str:
        """A sentence that lists what was omitted, or an empty string if nothing was."""
        return f"This record is incomplete. It omits {', '.join(sorted(self.omitted))}." if self.omitted else ""

    def _apply_limit(self, category: str, found: Sequence[T]) -> Sequence[T]:
        allowed = found[: self._remaining[category]]
        self._remaining[category] -= len(allowed)
        if len(allowed) < len(found):
            self.omitted.add(f"{category} beyond {RECORD_LIMITS[category]:,}")
        return allowed

    def _load_definition(self) -> dict[str, Json]:
        text = self._tx.runs.require_definition(self.run.digest)
        definition = json.loads(text)
        if len(text) > _MAX_DEFINITION_CHARS:
            self.omitted.add("the text of the oversized workflow definition")
            definition = {name: definition[name] for name in ("workflow", "version", "code") if name in definition}
        return dict(self._redactor.redact_value(definition))

    def _read_tasks(self) -> None:
        tasks = self._tx.tasks
        listed = self._apply_limit(
            "tasks", tasks.list_page(self.run.id, TaskFilter(limit=self._remaining["tasks"] + 1))[0]
        )
        names: dict[int | None, str] = {row.n: row.name for row in listed}
        built: dict[str, str] = {}
        for start in range(0, len(listed), _BATCH_SIZE):  # Load in batches, because specs and outputs can be large.
            for _, row in sorted(tasks.load([item.ref for item in listed[start : start + _BATCH_SIZE]]).items()):
                step = names.get(row.parent, row.name)
                spec = dict(row.spec.body)  # The other fields contain tokens.
                spec_text = self._format_spec(row, spec)
                if row.kind == TaskKind.ENV and isinstance(output := json.loads(row.output or "null"), dict):
                    built[row.name] = str(output.get("digest"))
                    modules = [f"module {name}" for name in output.get("modules", ())]
                    packages = self._redactor.redact_value([*output.get("packages", ()), *modules] or [spec_text])
                    self.environments[built[row.name]] = "\n".join(map(str, packages))
                for item in self._apply_limit("attempts", [*self._list_attempts(self._find_execution(row))]):
                    self.step_specs.setdefault(step, spec_text)
                    self._manifests += (item.files.inputs, item.files.outputs)
                    description = item.description or (spec_text if spec_text != self.step_specs[step] else "")
                    self.attempts.append(
                        item._replace(step=step, description=description, environment=_get_environment_digest(spec))
                    )
        self.attempts = [
            item._replace(environment=built.get(item.environment, item.environment)) if item.environment else item
            for item in self.attempts
        ]

    def _find_execution(self, row: TaskRow) -> TaskRow:
        """Return the task of an earlier run of the chain whose result a task has taken over, or else the task."""
        hit = row.wait_state.cache_hit
        if row.attempt or hit is None or hit.producer.get("run") not in self._chain - {row.run}:
            return row
        ref = TaskRef(hit.producer["run"], hit.producer["n"])
        self._source_runs.add(ref.run)
        return self._tx.tasks.load([ref]).get(ref, row)

    def _format_spec(self, row: TaskRow, spec: Json) -> str:
        if len(dump_json(spec)) > _MAX_SPEC_CHARS:
            return f"{row.kind}: see the definition"
        return _truncate(f"{row.kind}: {dump_json(self._redactor.redact_value(spec))}")

    def _list_attempts(self, row: TaskRow) -> Iterator[ProvenanceActivity]:
        ended = self._tx.tasks.list_attempts(row.ref) if row.attempt else ()

        def get_names(number: int) -> tuple[str, str]:
            return f"{row.run}/{row.name}/{number}", f"{row.name}, attempt {number}" if number else row.name

        earlier = {item.attempt: item for item in ended if item.visible_attempt}
        is_done = row.state in (TaskState.SUCCEEDED, TaskState.FAILED)
        if is_done:
            earlier.pop(row.attempt, None)
        for item in earlier.values():
            is_ok = item.transition in (TaskTransition.REPEAT, TaskTransition.SUCCEED)
            error = "" if is_ok else self._format_message(item.cause or item.transition, item.exit_code, item.message)
            description = self._format_message(item.message) if is_ok else ""
            yield ProvenanceActivity(
                *get_names(item.visible_attempt), item.started_at, item.ended_at, error, description, worker=item.worker
            )
        if is_done or (row.attempt and all(item.attempt != row.attempt for item in ended)):
            is_bad = row.state in FINAL_TASK_STATES and row.state is not TaskState.SUCCEEDED
            error = self._format_message(row.cause or row.state, row.exit_code, row.message) if is_bad else ""
            description = "" if is_bad else self._format_message(row.message)
            yield ProvenanceActivity(
                *get_names(row.attempt - row.uncounted_attempts),
                row.started_at,
                row.finished_at,
                error,
                description,
                worker=row.worker,
                files=parse_task_files(row.files if row.state is TaskState.SUCCEEDED else None),
            )

    def _format_message(self, *parts: object) -> str:
        return _truncate(self._redactor.redact_text(": ".join(str(part) for part in parts if part)))

    def _read_versions(self) -> None:
        """Load the data set versions that the run produced and consumed."""
        rows = self._tx.events
        limit = RECORD_LIMITS["versions"] + 1
        runs = sorted(self._source_runs)
        attempt_ids = {item.id for item in self.attempts}
        versions = (item for run in runs for item in rows.versions.find(limit, root=run))
        used = [item for item in versions if item.root == self.run.id or get_producer_id(item) in attempt_ids]
        produced = self._apply_limit("versions", used)
        distinct_reads = {item.offset: item for run in runs for item in rows.reads.find(limit, run=run)}
        reads = self._apply_limit("versions", [*distinct_reads.values()])
        self.produced = [self._redact_version(item) for item in produced]
        self.consumed = [
            *map(self._redact_version, sorted(rows.versions.list_where_in("offset", (item.offset for item in reads))))
        ]
        pairs = ((item.offset, read.offset) for item in self.produced for read in reads if read.since < item.offset)
        self.derivations = self._apply_limit("derivations", [*islice(pairs, RECORD_LIMITS["derivations"] + 1)])
        """Pairs of the offset of a version and the offset of a version from which it was derived."""

    def _redact_version(self, row: DatasetVersionRow) -> DatasetVersionRow:
        return row._replace(
            **{name: self._redactor.redact_value(getattr(row, name)) for name in ("partition", "digest", "uri")}
        )


def _get_environment_digest(spec: Json) -> str | None:
    """Return the digest of a job's environment or, if that is still a template, the name of the task that builds it."""
    environment = spec.get("environment")
    if isinstance(environment, str):
        return min(compile_template(environment).references.tasks, default=None)
    return environment["digest"] if environment else None


def _truncate(text: str) -> str:
    return text if len(text) <= _MAX_TEXT_CHARS else f"{text[:_MAX_TEXT_CHARS]}…"
