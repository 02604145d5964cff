"""Convert exceptions and validation errors into an HTTP status and messages, for the REST API and the web UI."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple, TypeVar

import structlog
from pydantic import BaseModel, ValidationError

from warrener.api.links import API_PREFIX
from warrener.core.errors import (
    ConflictError,
    ForbiddenError,
    ForgedMessageError,
    InvalidRequestError,
    InvalidWorkflowError,
    NotFoundError,
    OverloadedError,
    UnavailableError,
)
from warrener.formats.end_user_messages import remove_developer_advice
from warrener.formats.validation_messages import MAX_PROBLEMS, format_error_detail, format_path, suggest_name
from warrener_services.gateway.callers import ApiCaller

M = TypeVar("M", bound=BaseModel)


log = structlog.get_logger(__name__)

OPENAPI_PATH = f"{API_PREFIX}/openapi.json"
NO_SUCH_ENDPOINT = f"there is no endpoint at this path; GET {OPENAPI_PATH} lists the endpoints"
INTERNAL_ERROR = "internal gateway error; see the gateway's log for details"
_RETRY_AFTER_S = "2"
_ERROR_STATUS: Mapping[type[Exception], int] = {
    ForgedMessageError: 401,
    ForbiddenError: 403,
    NotFoundError: 404,
    ConflictError: 409,
}


class MalformedRequestError(InvalidRequestError):
    """A request has fields that do not match the API schema."""

    status = 422

    def __init__(self, problems: Sequence[str]) -> None:
        self.problems = tuple(problems)
        super().__init__("\n".join(self.problems))


class InvalidJsonError(MalformedRequestError):
    """A request body is not valid JSON."""

    status = 400


class ErrorDescription(NamedTuple):
    """The HTTP status, the messages and the headers of an error response."""

    status: int
    problems: Sequence[str]
    headers: Mapping[str, str] = {}


def describe_error(error: Exception, path: str) -> ErrorDescription:
    """Return what a client is told about an exception. An unexpected one is logged with `path`, and not revealed."""
    match error:
        case InvalidWorkflowError():
            return ErrorDescription(422, error.problems)
        case MalformedRequestError():
            return ErrorDescription(error.status, error.problems)
        case InvalidRequestError():
            statuses = (status for kind, status in _ERROR_STATUS.items() if isinstance(error, kind))
            return ErrorDescription(next(statuses, 422), [str(error)])
        case OverloadedError():
            return ErrorDescription(429, [str(error)], {"Retry-After": str(math.ceil(error.retry_after_s))})
        case UnavailableError():
            return ErrorDescription(503, [str(error)], {"Retry-After": _RETRY_AFTER_S})
        case _:
            log.error("unhandled error in request", path=path, exc_info=error)
            return ErrorDescription(500, [INTERNAL_ERROR])


def adapt_problems(problems: Sequence[str], caller: ApiCaller | None) -> Sequence[str]:
    """Return problems as a browser shows them to a caller, who may know nothing but applications."""
    return [*map(remove_developer_advice, problems)] if caller and caller.has_only_applications else problems


def parse_body(model: type[M], body: bytes) -> M:
    """Parse a JSON body. Raise `MalformedRequestError` if it does not match the model."""
    if not body:
        raise InvalidJsonError(["the body is missing; send JSON"])
    try:
        return model.model_validate_json(body)
    except ValidationError as error:
        raise build_request_error(error.errors(include_url=False), "body", list(model.model_fields)) from None


def build_request_error(
    errors: Sequence[Mapping[str, Any]], source: str, known: Sequence[str]
) -> MalformedRequestError:
    """Build one error from the first few pydantic errors.

    `source` is `body` or `query`. `known` lists the valid field names, which are used to suggest corrections.
    """
    is_invalid_json = any(
        error["type"] == "json_invalid" or (error["type"] == "missing" and not error["loc"]) for error in errors
    )
    return (InvalidJsonError if is_invalid_json else MalformedRequestError)(
        list(dict.fromkeys(_format_problem(error, source, known) for error in errors[:MAX_PROBLEMS]))
    )


def parse_query(model: type[M], values: Mapping[str, Any]) -> M:
    """Build a request from the values of query parameters. Raise `MalformedRequestError` if they are invalid."""
    try:
        return model.model_validate(values)
    except ValidationError as error:
        raise build_request_error(error.errors(), "query", [*model.model_fields]) from None


def _format_problem(error: Mapping[str, Any], source: str, known: Sequence[str]) -> str:
    steps = [step for step in error["loc"] if step not in ("str", "dict[str,any]", "constrained-str")]
    location = format_path(steps)
    match error["type"]:
        case "json_invalid":
            return f"the body is not valid JSON: {error.get('ctx', {}).get('error', error['msg'])}"
        case "extra_forbidden":
            others = [name for name in known if name != steps[-1]]
            return f"{location}: there is no such field{suggest_name(steps[-1], others)}"
        case "missing":
            return f"{location}: this field is missing" if location else "the body is missing; send JSON"
        case "model_type" | "model_attributes_type" | "dict_type" if not location:
            return "the body: expected a JSON object"
        case _:
            return f"{location or source}: {format_error_detail(error)}"
