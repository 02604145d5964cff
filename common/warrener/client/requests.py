"""The HTTP request type, and helpers that validate and serialize the arguments of client methods.

The functions import pydantic themselves, because commands that only read load this module and do not need it.
"""

from __future__ import annotations

import json
import re
import secrets
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.parse import quote, urlencode

from warrener.api.links import API_PREFIX, is_path_segment
from warrener.api.request_needs import list_affected_runs, needs_scheduler
from warrener.core.errors import InvalidWorkflowError, NotFoundError
from warrener.formats.json_utils import Json, dump_json_unicode
from warrener.model.ids import ITEM_NAME_PATTERN
from warrener.model.users import contains_token

if TYPE_CHECKING:
    from warrener.api.runs import RunRequest
    from warrener.sdk.decorators import WorkflowFunction

    WorkflowSource = WorkflowFunction[..., Any] | Mapping[str, Json] | Path | str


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
    """The query parameters. Those whose value is `None` are not sent."""
    body: Json = None
    """The body, which is sent as JSON. A `bytes` value is already encoded as JSON."""
    idempotent: bool = True
    timeout_s: float = TIMEOUT_S
    returns_text: bool = False
    """Whether a successful response is plain text instead of JSON."""
    headers: Mapping[str, str] = field(default_factory=dict)
    """Further headers."""

    @property
    def target(self) -> str:
        """The path including `API_PREFIX`, and the query. A list becomes one query parameter for each item."""
        pairs = [
            (name, str(item).lower() if isinstance(item, bool) else item)
            for name, value in self.query.items()
            if value is not None
            for item in (value if isinstance(value, (list, tuple)) else [value])
        ]
        return API_PREFIX + quote(self.path, safe="/%") + (f"?{urlencode(pairs)}" if pairs else "")

    @property
    def needs_scheduler(self) -> bool:
        """Whether the request needs a scheduler or a worker, and not only the gateway."""
        return needs_scheduler(self.method, self.path)

    @property
    def affected_runs(self) -> Sequence[str] | None:
        """The runs that the request may set to work: empty if it may be any run, and `None` if there are none."""
        return list_affected_runs(self.path, self.body) if self.needs_scheduler else None

    @property
    def content(self) -> bytes:
        """The encoded body, which is empty if there is none."""
        if self.body is None:
            return b""
        return self.body if isinstance(self.body, bytes) else encode_json_body(self.body)


def is_python_workflow(workflow: object) -> bool:
    """Return whether a workflow is a decorated function, or is given as `FILE.py` or `FILE.py:NAME`."""
    from warrener.sdk.decorators import WorkflowFunction

    if isinstance(workflow, (str, Path)):
        return re.search(r"\.py(:[\w-]+)?\Z", str(workflow)) is not None
    return isinstance(workflow, WorkflowFunction)


def load_definition(workflow: WorkflowSource) -> dict[str, Json]:
    """Return a workflow's definition as a dict, given a mapping or the path of a YAML file.

    Raises:
        InvalidWorkflowError: If the workflow is invalid or has an unsupported type.
    """
    if isinstance(workflow, Mapping):
        return dict(workflow)
    if is_python_workflow(workflow):
        raise InvalidWorkflowError(["a Python workflow needs its code on the gateway; pass client.prepare(workflow)"])
    if isinstance(workflow, (str, Path)):
        from warrener.workflows.loader import load_workflow

        return load_workflow(Path(workflow)).definition
    raise InvalidWorkflowError(
        [f"expected a @workflow function, a mapping, or a path, got a {type(workflow).__name__}"]
    )


def build_submission(
    workflow: WorkflowSource,
    *,
    owner: str | None,
    runs: Sequence[RunRequest | Mapping[str, Any]],
) -> HttpRequest:
    """Build the request that submits runs of a workflow. Invalid input raises `InvalidWorkflowError`."""
    return build_raw_submission(
        serialize_definition(workflow),
        owner,
        [serialize_run(validate_run_request(run)) for run in runs],
    )


def serialize_definition(workflow: WorkflowSource) -> str:
    """Load a workflow like `load_definition`, and return it as JSON text."""
    return _dump_json(load_definition(workflow), "the workflow")


def serialize_run(run: RunRequest) -> str:
    """Serialize a run request as JSON. A run without a key gets a random one, so that retries are safe.

    Raises:
        InvalidWorkflowError: If the parameters cannot be represented as JSON.
    """
    from pydantic_core import from_json

    from warrener.formats.validation_messages import find_non_json, format_problems

    # pydantic would convert the parameters that are not JSON, instead of rejecting them.
    fields = run.model_dump(mode="json", exclude={"params"}, exclude_defaults=True)
    fields["key"] = run.key or secrets.token_hex(10)
    if run.params:
        fields["params"] = run.params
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
    body = text.encode(errors="backslashreplace")
    check_no_token(body)
    return body


def check_no_token(body: bytes, own_token: str = "") -> None:
    """Raise `InvalidWorkflowError` if the body of a request contains an API token or the client's own token."""
    if contains_token(body, own_token):
        problem = "the workflow or a value contains a Warrener token, which every member of the project could read"
        raise InvalidWorkflowError([f"{problem}; store it as a secret, and write secret://NAME instead"])


def encode_json_body(value: Json) -> bytes:
    """Encode a request body, or raise `InvalidWorkflowError` if it cannot be represented as JSON."""
    return _encode_body(_dump_json(value, "the request"))


def build_raw_submission(definition: str, owner: str | None, runs: Sequence[str]) -> HttpRequest:
    """Build a submission from a definition in JSON text and runs that were serialized by `serialize_run`."""
    # A single run is sent without the list, so that its error messages have no `runs[0]` prefix.
    runs_json = runs[0][1:-1] if len(runs) == 1 else f'"runs":[{",".join(runs)}]'
    body = _encode_body(f'{{"workflow":{definition},"owner":{json.dumps(owner)},{runs_json}}}')
    return HttpRequest(
        "POST", "/runs", body=body, timeout_s=TIMEOUT_S if len(body) < _LARGE_BODY_BYTES else LARGE_TIMEOUT_S
    )


def build_results_request(runs: Sequence[str], wait_s: float, *, outputs: bool = True) -> HttpRequest:
    """Build the request that waits up to `wait_s` seconds until any of these runs has finished."""
    body = {"runs": list(runs), "wait": wait_s, "outputs": outputs}
    return HttpRequest("POST", "/runs/results", body=body, timeout_s=TIMEOUT_S + wait_s)


def as_list(values: Sequence[str]) -> list[str]:
    """Return the values as a list, treating a single string as one value instead of a sequence of characters."""
    return [values] if isinstance(values, str) else list(values)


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
    from pydantic import ValidationError

    from warrener.api.runs import RunRequest
    from warrener.formats.validation_messages import format_error_detail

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
        if not is_path_segment(segment) and not (previous == "tasks" and re.fullmatch(ITEM_NAME_PATTERN, segment)):
            hint = "; specify only the run, without a task" if previous == "runs" and "/" in segment else ""
            raise NotFoundError(f"there is nothing with the name {segment[:40]!r}{hint}")
    return "/" + "/".join(quote(str(segment), safe="") for segment in segments)
