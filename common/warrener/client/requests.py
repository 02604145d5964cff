"""Builds the HTTP requests that both clients send to the gateway. This module performs no network I/O."""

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

from warrener.api.base import API_PREFIX
from warrener.api.runs import RunRequest
from warrener.client.address import get_default_owner
from warrener.core.errors import InvalidWorkflowError, NotFoundError
from warrener.core.ids import ITEM_NAME_PATTERN, LAST_RUN_NAME
from warrener.core.json_utils import Json, dump_json, dump_json_unicode
from warrener.core.validation import find_non_json, format_error_detail, format_problems

if TYPE_CHECKING:
    from warrener.workflow.builder import Workflow


TIMEOUT_S = 30.0
LARGE_TIMEOUT_S = 600.0
_LARGE_BODY_BYTES = 512 * 1024
"""Submissions of at least this size get `LARGE_TIMEOUT_S`, because the gateway takes a while to parse them."""
LONG_POLL_S = 20.0
DEFAULT_IN_FLIGHT = 1_000
"""The default number of concurrent calls in a `map`."""


@dataclass(frozen=True, slots=True)
class HttpRequest:
    """An HTTP request to the gateway.

    Repeating an `idempotent` request has no further effect, so clients retry it when its outcome is unknown.
    """

    method: str
    path: str
    """The path, relative to `API_PREFIX`."""
    query: Mapping[str, Any] = field(default_factory=dict)
    body: Json = None
    """The body, which is sent as JSON. A `bytes` value is already encoded as JSON."""
    idempotent: bool = True
    timeout_s: float = TIMEOUT_S

    @property
    def full_path(self) -> str:
        """The path including `API_PREFIX`."""
        return API_PREFIX + self.path

    @property
    def body_kwargs(self) -> dict[str, Any]:
        """The keyword arguments that pass the body to httpx."""
        if isinstance(self.body, bytes):
            return {"content": self.body, "headers": {"Content-Type": "application/json"}}
        return {"json": self.body}


def load_definition(workflow: Workflow | Mapping[str, Json] | Path | str) -> dict[str, Json]:
    """Return a workflow's definition as a dict, given a `Workflow`, a mapping or the path of a YAML file.

    Raises:
        InvalidWorkflowError: If the workflow is invalid or has an unsupported type.
    """
    if isinstance(workflow, Mapping):
        return dict(workflow)
    if isinstance(workflow, (str, Path)):
        from warrener.workflow.loader import load_workflow

        return load_workflow(Path(workflow)).definition
    if not hasattr(workflow, "definition"):
        type_name = type(workflow).__name__
        raise InvalidWorkflowError([f"expected a Workflow, a mapping, or the path of a YAML file, got a {type_name}"])
    return workflow.definition()


def build_submission(
    workflow: Workflow | Mapping[str, Json] | Path | str,
    *,
    owner: str | None,
    runs: Sequence[RunRequest | Mapping[str, Any]],
) -> HttpRequest:
    """Build the request that submits runs of a workflow. Invalid input raises `InvalidWorkflowError`."""
    return build_raw_submission(
        serialize_definition(workflow),
        owner or get_default_owner(),
        [serialize_run(validate_run_request(run)) for run in runs],
    )


def serialize_definition(workflow: Workflow | Mapping[str, Json] | Path | str) -> str:
    """Load a workflow like `load_definition`, and return it as JSON text."""
    return _dump_json(load_definition(workflow), "the workflow")


def serialize_run(run: RunRequest) -> str:
    """Serialize a run request as JSON. A run without a key gets a random one, so that retries are safe.

    Raises:
        InvalidWorkflowError: If the parameters cannot be represented as JSON.
    """
    fields: dict[str, Json] = {"key": run.key or secrets.token_hex(10)}
    if run.params:
        fields["params"] = run.params
    if run.priority is not None:
        fields["priority"] = run.priority
    if run.task_class or run.project or run.strict:
        fields |= run.model_dump(include={"task_class", "project", "strict"}, exclude_defaults=True)
    if run.logical_time or run.not_before or run.expires:
        fields |= run.model_dump(mode="json", include={"logical_time", "not_before", "expires"}, exclude_none=True)
    if run.tags:
        fields["tags"] = run.tags
    if run.note:
        fields["note"] = run.note
    if run.rescue is not None:
        fields["rescue"] = run.rescue
    text = _dump_json(fields, "params")
    try:
        # Check at the nesting depth of a batch, where one bad run would fail the others.
        from_json(_encode_body(f"[[{text}]]"))
    except ValueError as error:
        problems = format_problems(find_non_json(fields)) or [
            f"params: the gateway would not be able to parse this as JSON: {error}"
        ]
        raise InvalidWorkflowError(problems) from None
    return text


def _dump_json(value: Json, label: str) -> str:
    try:
        return dump_json_unicode(value)
    except RecursionError:
        raise InvalidWorkflowError([f"{label}: nested too deeply for JSON"]) from None
    except (TypeError, ValueError) as error:
        raise InvalidWorkflowError([f"{label}: cannot be serialized as JSON: {error}"]) from None


def _encode_body(text: str) -> bytes:
    """Encode JSON text as UTF-8. A lone surrogate is escaped, so that the gateway's error can name its location."""
    return text.encode(errors="backslashreplace")


def encode_json_body(value: Json) -> bytes:
    """Encode a request body, or raise `InvalidWorkflowError` if it cannot be represented as JSON."""
    return _encode_body(_dump_json(value, "the request"))


def build_raw_submission(definition: str, owner: str, runs: Sequence[str]) -> HttpRequest:
    """Build a submission from a definition in JSON text and runs that were serialized by `serialize_run`."""
    # A single run is sent without the list, so that its error messages have no `runs[0]` prefix.
    runs_json = runs[0][1:-1] if len(runs) == 1 else f'"runs":[{",".join(runs)}]'
    body = _encode_body(f'{{"workflow":{definition},"owner":{json.dumps(owner)},{runs_json}}}')
    return HttpRequest(
        "POST", "/runs", body=body, timeout_s=TIMEOUT_S if len(body) < _LARGE_BODY_BYTES else LARGE_TIMEOUT_S
    )


def build_cancel(run: str, reason: str) -> HttpRequest:
    """Build the request that cancels a run. It is not repeated for `last`, which may be another run by then."""
    query = {"reason": reason} if reason else {}
    return HttpRequest("POST", build_path("runs", run, "cancel"), query, idempotent=run != LAST_RUN_NAME)


class HasRunId(Protocol):
    """An object with a run ID, such as the `Run` that a submission returns."""

    id: str


def build_bulk_command(action: Literal["cancel"], runs: Sequence[str | HasRunId], reason: str = "") -> HttpRequest:
    """Build the request that cancels or retries several runs."""
    names = _get_run_ids(runs)
    body = {"runs": names} | ({"reason": reason} if reason else {})
    return HttpRequest("POST", build_path("runs", action), body=body, idempotent=LAST_RUN_NAME not in names)


def build_run_command(action: str, run: str, reason: str, **extra: Json) -> HttpRequest:
    """Build the request for a run command. It is not idempotent, because a retry would apply the command again."""
    body = {"name": get_default_owner(), "reason": reason, **extra}
    return HttpRequest("POST", build_path("runs", run, action), body=body, idempotent=False)


def build_list_completions(runs: Sequence[str | HasRunId]) -> HttpRequest:
    """Build the request for the completion status of several runs."""
    return HttpRequest("POST", build_path("runs", "completions"), body={"runs": _get_run_ids(runs)})


def build_poll_results(runs: Sequence[str], wait_s: float) -> HttpRequest:
    """Build the request for the results of finished runs, which waits up to `wait_s` for the first result."""
    body = {"runs": _get_run_ids(runs), "wait": wait_s}
    return HttpRequest("POST", build_path("runs", "results"), body=body, timeout_s=TIMEOUT_S + wait_s)


def _get_run_ids(runs: Sequence[str | HasRunId]) -> list[Json]:
    return [run if isinstance(run, str) else run.id for run in runs]


def as_dict(argument: str, value: Mapping[str, Json] | None) -> dict[str, Json]:
    """Copy an optional mapping that the caller passed.

    Args:
        argument: The name of the argument, for the error message.
        value: The value that the caller passed.

    Raises:
        InvalidWorkflowError: If the value is neither a mapping nor `None`.
    """
    given: object = {} if value is None else value
    if not isinstance(given, Mapping):
        problem = f"{argument}: expected a dict of names and values, such as {{'day': 1}}, got {type(given).__name__}"
        raise InvalidWorkflowError([problem])
    return dict(given)


def build_run_request(params: Mapping[str, Json] | None, **fields: Any) -> RunRequest:
    """Build a `RunRequest` from parameters and other fields. Invalid values raise `InvalidWorkflowError`."""
    return validate_run_request({"params": as_dict("params", params), **fields})


def validate_run_request(run: RunRequest | Mapping[str, Any]) -> RunRequest:
    """Convert a mapping to a `RunRequest` if necessary. Invalid values raise `InvalidWorkflowError`."""
    if isinstance(run, RunRequest):
        return run
    try:
        return RunRequest.model_validate(run)
    except ValidationError as error:
        named = [
            (".".join(map(str, problem["loc"])) or "a run", problem) for problem in error.errors(include_url=False)
        ]
        raise InvalidWorkflowError([f"{name}: {format_error_detail(problem)}" for name, problem in named]) from None


def build_path(*segments: object) -> str:
    """Join names into a URL path, escaping them so that they cannot select a different resource.

    Only the name of a map item may contain a slash, in its key, as in `convert[data/a.csv]`.

    Raises:
        NotFoundError: If no object can have one of the names.
    """
    for previous, segment in pairwise(("", *map(str, segments))):
        if segment in ("", ".", "..") or (
            "/" in segment and not (previous == "tasks" and re.fullmatch(ITEM_NAME_PATTERN, segment))
        ):
            hint = "; specify only the run, without a task" if "/" in segment else ""
            raise NotFoundError(f"there is nothing with the name {segment[:40]!r}{hint}")
    return "/" + "/".join(quote(str(segment), safe="") for segment in segments)


def build_get_run(run: str, *, wait_s: float = 0, etag: str = "", max_tasks: int | None = None) -> HttpRequest:
    """Build the request for a run and its tasks, optionally limited to `max_tasks`."""
    query: dict[str, Any] = {"wait_s": wait_s, "etag": etag} if wait_s else {}
    if max_tasks is not None:
        query["max_tasks"] = max_tasks
    return HttpRequest("GET", build_path("runs", run), query, timeout_s=TIMEOUT_S + wait_s)


def build_list_runs(
    *,
    state: Sequence[str],
    tags: Sequence[str] = (),
    params: Mapping[str, Json] | None = None,
    outputs: Mapping[str, Json] | None = None,
    **fields: str | int | None,
) -> HttpRequest:
    """Build the request for a page of runs. `fields` may contain `owner`, `workflow`, `before` and `limit`."""
    filters = {
        "state": _as_list(state),
        "tag": _as_list(tags),
        "param": _format_pairs(params),
        "output": _format_pairs(outputs),
    }
    query = {**filters, **fields}
    return HttpRequest("GET", "/runs", {name: value for name, value in query.items() if value not in (None, [])})


def _format_pairs(values: Mapping[str, Json] | None) -> list[str]:
    return [f"{name}={value if isinstance(value, str) else dump_json(value)}" for name, value in (values or {}).items()]


def _as_list(values: Sequence[str]) -> list[str]:
    """Return the values as a list, treating a single string as one value instead of a sequence of characters."""
    return [values] if isinstance(values, str) else list(values)


def build_list_alerts(
    *,
    open_only: bool,
    kind: Sequence[str],
    severity: Sequence[str],
    site: str | None,
    owner: str | None,
    before: int | None,
    limit: int,
) -> HttpRequest:
    """Build the request for a filtered list of alerts."""
    query: dict[str, Any] = {
        "limit": limit,
        "open_only": open_only,
        "kind": _as_list(kind),
        "severity": _as_list(severity),
    }
    query |= {
        name: value for name, value in (("site", site), ("owner", owner), ("before", before)) if value is not None
    }
    return HttpRequest("GET", "/alerts", query)


def build_list_tasks(run: str, *, state: Sequence[str], **fields: str | int | None) -> HttpRequest:
    """Build the request for a page of a run's tasks. `fields` may contain `group`, `after`, `since` and `limit`."""
    query = {name: value for name, value in fields.items() if value is not None}
    return HttpRequest("GET", build_path("runs", run, "tasks"), {"state": _as_list(state), **query})


def build_get_task(run: str, name: str, attempt: int | None) -> HttpRequest:
    """Build the request for a task and, if `attempt` is given, for the spec that was sent to that attempt."""
    return HttpRequest("GET", build_path("runs", run, "tasks", name), {} if attempt is None else {"attempt": attempt})


def build_get_log_page(run: str, task: str, *, stream: str, attempt: int | None, start: int) -> HttpRequest:
    """Build the request for a page of a task's log."""
    query: dict[str, Any] = {"stream": stream, "start": start}
    if attempt is not None:
        query["attempt"] = attempt
    return HttpRequest("GET", build_path("runs", run, "tasks", task, "logs"), query)


def build_get_full_log_page(run: str, task: str, *, attempt: int | None, start: int) -> HttpRequest:
    """Build the request for a page of a job's full log."""
    query = {"start": start} if attempt is None else {"start": start, "attempt": attempt}
    return HttpRequest("GET", build_path("runs", run, "tasks", task, "logs", "full"), query)


def build_apply_file(path: str, file: Mapping[str, Json], after: int) -> HttpRequest:
    """Build the request that applies a configuration file as the successor of version `after`."""
    return HttpRequest("PUT", path, body={"file": dict(file), "after": after, "by": get_default_owner()})


def build_drain(scope: str, name: str, reason: str, by: str | None, **moments: datetime | None) -> HttpRequest:
    """Build the request that drains workers or pauses tasks."""
    times = {field: moment.isoformat() for field, moment in moments.items() if moment is not None}
    return HttpRequest(
        "PUT", build_path("drains", scope, name), body={"by": by or get_default_owner(), "reason": reason, **times}
    )


def build_undrain(scope: str, name: str) -> HttpRequest:
    """Build the request that ends a drain or a pause."""
    return HttpRequest("DELETE", build_path("drains", scope, name), idempotent=False)


def build_set_limit(name: str, reason: str, by: str | None, **fields: Json) -> HttpRequest:
    """Build the request that sets a limit."""
    given = {field: value for field, value in fields.items() if value is not None}
    return HttpRequest(
        "PUT", build_path("limits", name), body={**given, "by": by or get_default_owner(), "reason": reason}
    )


def build_hold(name: str, seconds: float, units: int, reason: str, hold_id: str | None) -> HttpRequest:
    """Build the request that creates a hold on a limit, or renews the hold `hold_id`."""
    body = {"seconds": seconds, "units": units, "by": get_default_owner(), "reason": reason}
    return HttpRequest("PUT", build_path("limits", name, "holds", hold_id or secrets.token_hex(6)), body=body)


def build_plan(workflow: Workflow | Mapping[str, Json] | Path | str, run: RunRequest, owner: str | None) -> HttpRequest:
    """Build the request for the plan of a run, which does not submit the run."""
    return replace(build_submission(workflow, owner=owner, runs=[run]), path="/plans")
