"""Requests to the gateway, without I/O; the two clients share them."""

from __future__ import annotations

import json
import re
import secrets
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from itertools import pairwise
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, Protocol
from urllib.parse import quote

from pydantic import ValidationError
from pydantic_core import from_json

from warrener.api.runs import RunAsked
from warrener.client.address import default_owner
from warrener.core.errors import InvalidWorkflow, NotFound
from warrener.core.ids import ITEM_NAME
from warrener.core.json_utils import Json, compact, in_letters
from warrener.core.validation import in_words, not_json, sentences

if TYPE_CHECKING:
    from warrener.workflow.builder import Workflow


TIMEOUT_S = 30.0
LARGE_TIMEOUT_S = 600.0
_LARGE_BYTES = 512 * 1024
"""A workflow of this size takes the gateway some time to read."""
LONG_POLL_S = 20.0
IN_FLIGHT = 1_000
"""How many calls of a `map` are under way at a time, unless it is told otherwise."""


@dataclass(frozen=True, slots=True)
class Ask:
    """A request. `safe`: a repetition has no further effect, so the request is repeated when its fate is unknown."""

    method: str
    path: str
    query: Mapping[str, Any] = field(default_factory=dict)
    body: Json = None
    """The body, sent as JSON; bytes are JSON already."""
    safe: bool = True
    timeout_s: float = TIMEOUT_S

    @property
    def sent(self) -> dict[str, Any]:
        """Return the arguments of httpx for the body."""
        if isinstance(self.body, bytes):
            return {"content": self.body, "headers": {"Content-Type": "application/json"}}
        return {"json": self.body}


# ── where the gateway is ────────────────────────────────────────────────────────────────────────────────────────


# ── what is asked ───────────────────────────────────────────────────────────────────────────────────────────────


def definition_of(workflow: Workflow | Mapping[str, Json] | Path | str) -> dict[str, Json]:
    """Return the JSON of a workflow: from the builder, a mapping, or a YAML file. Raises InvalidWorkflow."""
    if isinstance(workflow, Mapping):
        return dict(workflow)
    if isinstance(workflow, (str, Path)):
        from warrener.workflow.loader import read_workflow

        return read_workflow(Path(workflow)).definition
    if not hasattr(workflow, "definition"):
        what = type(workflow).__name__
        raise InvalidWorkflow([f"expected a Workflow, a mapping, or the path of a YAML file, got a {what}"])
    return workflow.definition()


def submission(
    workflow: Workflow | Mapping[str, Json] | Path | str,
    *,
    owner: str | None,
    runs: Sequence[RunAsked | Mapping[str, Any]],
) -> Ask:
    """Ask for runs of a workflow; raises InvalidWorkflow."""
    return submission_of(definition_text(workflow), owner or default_owner(), [written(checked(run)) for run in runs])


def definition_text(workflow: Workflow | Mapping[str, Json] | Path | str) -> str:
    """Return the JSON text of a workflow, like `definition_of`."""
    return _text(definition_of(workflow), "the workflow")


def written(run: RunAsked) -> str:
    """Return the JSON of a run. One without a key gets one now, so that repeating the request is safe.

    Raises InvalidWorkflow for parameters that JSON cannot hold.
    """
    asked: dict[str, Json] = {"key": run.key or secrets.token_hex(10)}
    if run.params:
        asked["params"] = run.params
    if run.priority is not None:
        asked["priority"] = run.priority
    if run.task_class or run.project or run.strict:
        asked |= run.model_dump(include={"task_class", "project", "strict"}, exclude_defaults=True)
    if run.logical_time or run.not_before or run.expires:
        asked |= run.model_dump(mode="json", include={"logical_time", "not_before", "expires"}, exclude_none=True)
    if run.tags:
        asked["tags"] = run.tags
    if run.note:
        asked["note"] = run.note
    if run.rescue is not None:
        asked["rescue"] = run.rescue
    text = _text(asked, "params")
    try:
        from_json(_sent(f"[[{text}]]"))  # as deep as among several runs, where one would refuse the others
    except ValueError as error:
        told = sentences(not_json(asked)) or [f"params: the gateway could not read this as JSON: {error}"]
        raise InvalidWorkflow(told) from None
    return text


def _text(value: Json, what: str) -> str:
    try:
        return in_letters(value)
    except RecursionError:
        raise InvalidWorkflow([f"{what}: it is nested too deeply for JSON"]) from None
    except (TypeError, ValueError) as error:
        raise InvalidWorkflow([f"{what}: JSON cannot hold it: {error}"]) from None


def _sent(text: str) -> bytes:
    """Return JSON as it travels. Half a character becomes an escape, so that an error can name its place."""
    return text.encode(errors="backslashreplace")


def json_body(value: Json) -> bytes:
    """Return the body of a request; raises InvalidWorkflow for values that JSON cannot hold."""
    return _sent(_text(value, "the request"))


def submission_of(definition: str, owner: str, runs: Sequence[str]) -> Ask:
    """Ask for runs (as `written` has them) of a definition in JSON."""
    # A single run goes without the list, so that its problems have no number.
    asked = runs[0][1:-1] if len(runs) == 1 else f'"runs":[{",".join(runs)}]'
    body = _sent(f'{{"workflow":{definition},"owner":{json.dumps(owner)},{asked}}}')
    return Ask("POST", "/runs", body=body, timeout_s=TIMEOUT_S if len(body) < _LARGE_BYTES else LARGE_TIMEOUT_S)


def cancel(run: str, reason: str) -> Ask:
    """Ask for a run to be cancelled."""
    return Ask("POST", path_of("runs", run, "cancel"), {"reason": reason} if reason else {})


class Identified(Protocol):
    """A run as a submission returned it."""

    id: str


def intend(what: Literal["cancel", "retry"], runs: Sequence[str | Identified], reason: str = "") -> Ask:
    """Ask for many runs to be cancelled or retried."""
    return Ask("POST", path_of("runs", what), body={"runs": _ids(runs)} | ({"reason": reason} if reason else {}))


def intervene(what: str, run: str, reason: str, **more: Json) -> Ask:
    """Ask for a change of a run's course. It is no safe request: a repetition would change it once more."""
    body = {"name": default_owner(), "reason": reason, **more}
    return Ask("POST", path_of("runs", run, what), body=body, safe=False)


def ends(runs: Sequence[str | Identified]) -> Ask:
    """Ask which of many runs are over."""
    return Ask("POST", path_of("runs", "ends"), body={"runs": _ids(runs)})


def results(runs: Sequence[str], wait_s: float) -> Ask:
    """Ask for the results of those runs that are over, and wait that long for the first."""
    body = {"runs": _ids(runs), "wait": wait_s}
    return Ask("POST", path_of("runs", "results"), body=body, timeout_s=TIMEOUT_S + wait_s)


def _ids(runs: Sequence[str | Identified]) -> list[Json]:
    return [run if isinstance(run, str) else run.id for run in runs]


def configure(name: str, value: str | None) -> Ask:
    """Ask for a setting of all programs; None unsets it."""
    path = path_of("configuration", name)
    return Ask("DELETE", path) if value is None else Ask("PUT", path, body={"value": value})


def as_dict(argument: str, value: Mapping[str, Json] | None) -> dict[str, Json]:
    """Copy an optional mapping that the caller passed.

    Args:
        argument: The name of the argument, for the error message.
        value: What the caller passed.

    Raises:
        InvalidWorkflow: The value is neither a mapping nor None.
    """
    given: object = {} if value is None else value
    if not isinstance(given, Mapping):
        problem = f"{argument}: expected a dict of names and values, such as {{'day': 1}}, got {type(given).__name__}"
        raise InvalidWorkflow([problem])
    return dict(given)


def one_run(params: Mapping[str, Json] | None, **fields: Any) -> RunAsked:
    """Check the request for a run, by the further fields of `RunAsked`; raises InvalidWorkflow."""
    return checked({"params": as_dict("params", params), **fields})


def checked(run: RunAsked | Mapping[str, Any]) -> RunAsked:
    """Return the request for a run, which may be given as a mapping; raises InvalidWorkflow."""
    if isinstance(run, RunAsked):
        return run
    try:
        return RunAsked.model_validate(run)
    except ValidationError as error:
        named = [(".".join(map(str, one["loc"])) or "a run", one) for one in error.errors(include_url=False)]
        raise InvalidWorkflow([f"{name}: {in_words(one)}" for name, one in named]) from None


def path_of(*steps: object) -> str:
    """Build a path from names that cannot lead elsewhere. Raises NotFound for an impossible name.

    Only the name of an item may have a slash, in its key: `convert[data/a.csv]`.
    """
    for before, step in pairwise(("", *map(str, steps))):
        if step in ("", ".", "..") or ("/" in step and not (before == "tasks" and re.fullmatch(ITEM_NAME, step))):
            hint = "; name a run alone, without a task" if "/" in step else ""
            raise NotFound(f"there is nothing with the name {step[:40]!r}{hint}")
    return "/" + "/".join(quote(str(step), safe="") for step in steps)


def show_run(run: str, *, wait_s: float = 0, seen: str = "", most: int | None = None) -> Ask:
    """Ask for a run and its tasks, or for a bounded number of them."""
    query: dict[str, Any] = {"wait": wait_s, "seen": seen} if wait_s else {}
    if most is not None:
        query["most"] = most
    return Ask("GET", path_of("runs", run), query, timeout_s=TIMEOUT_S + wait_s)


def list_runs(
    *,
    state: Sequence[str],
    tags: Sequence[str] = (),
    params: Mapping[str, Json] | None = None,
    outputs: Mapping[str, Json] | None = None,
    **fields: str | int | None,
) -> Ask:
    """Ask for a page of runs; `fields`: owner, workflow, before, limit."""
    several = {
        "state": _several(state), "tag": _several(tags), "param": _pairs(params), "output": _pairs(outputs),
    }  # fmt: skip
    query = {**several, **fields}
    return Ask("GET", "/runs", {name: value for name, value in query.items() if value not in (None, [])})


def _pairs(values: Mapping[str, Json] | None) -> list[str]:
    return [f"{name}={value if isinstance(value, str) else compact(value)}" for name, value in (values or {}).items()]


def _several(words: Sequence[str]) -> list[str]:
    """Return some words; a single one is a sequence of letters to Python."""
    return [words] if isinstance(words, str) else list(words)


def list_alerts(
    *,
    open_only: bool,
    kind: Sequence[str],
    severity: Sequence[str],
    site: str | None,
    owner: str | None,
    before: int | None,
    limit: int,
) -> Ask:
    """Ask for alerts."""
    query: dict[str, Any] = {"limit": limit, "open": open_only, "kind": _several(kind), "severity": _several(severity)}
    query |= {
        name: value for name, value in (("site", site), ("owner", owner), ("before", before)) if value is not None
    }
    return Ask("GET", "/alerts", query)


def list_tasks(run: str, *, state: Sequence[str], **fields: str | int | None) -> Ask:
    """Ask for a page of a run's tasks; `fields`: group, after, since, limit."""
    query = {name: value for name, value in fields.items() if value is not None}
    return Ask("GET", path_of("runs", run, "tasks"), {"state": _several(state), **query})


def task(run: str, name: str, attempt: int | None) -> Ask:
    """Ask for a task, and for what an attempt was told to do."""
    return Ask("GET", path_of("runs", run, "tasks", name), {} if attempt is None else {"attempt": attempt})


def log_page(run: str, task: str, *, stream: str, attempt: int | None, start: int) -> Ask:
    """Ask for a part of a task's log."""
    query: dict[str, Any] = {"stream": stream, "start": start}
    if attempt is not None:
        query["attempt"] = attempt
    return Ask("GET", path_of("runs", run, "tasks", task, "logs"), query)


def whole_log_page(run: str, task: str, *, attempt: int | None, start: int) -> Ask:
    """Ask for a part of a job's whole log."""
    query = {"start": start} if attempt is None else {"start": start, "attempt": attempt}
    return Ask("GET", path_of("runs", run, "tasks", task, "logs", "whole"), query)


def apply_file(path: str, file: Mapping[str, Json], after: int) -> Ask:
    """Ask for another file of admins, which follows a version."""
    return Ask("PUT", path, body={"file": dict(file), "after": after, "by": default_owner()})


def drain(what: str, name: str, reason: str, by: str | None, **moments: datetime | None) -> Ask:
    """Ask that workers get no more work, or that tasks are paused."""
    times = {field: moment.isoformat() for field, moment in moments.items() if moment is not None}
    return Ask("PUT", path_of("drains", what, name), body={"by": by or default_owner(), "reason": reason, **times})


def undrain(what: str, name: str) -> Ask:
    """Ask for the end of a drain or a pause."""
    return Ask("DELETE", path_of("drains", what, name), safe=False)


def set_limit(name: str, reason: str, by: str | None, **fields: Json) -> Ask:
    """Ask for a limit."""
    given = {field: value for field, value in fields.items() if value is not None}
    return Ask("PUT", path_of("limits", name), body={**given, "by": by or default_owner(), "reason": reason})


def hold(name: str, seconds: float, weight: int, reason: str, hold_id: str | None) -> Ask:
    """Ask for a hold, or for more time for one."""
    body = {"seconds": seconds, "weight": weight, "by": default_owner(), "reason": reason}
    return Ask("PUT", path_of("limits", name, "holds", hold_id or secrets.token_hex(6)), body=body)


def plan(workflow: Workflow | Mapping[str, Json] | Path | str, run: RunAsked, owner: str | None) -> Ask:
    """Ask how a run would go."""
    return replace(submission(workflow, owner=owner, runs=[run]), path="/plans")
