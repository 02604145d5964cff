"""Parses the gateway's responses, converts errors to exceptions, and decides when a client retries a request."""

from __future__ import annotations

import json
import secrets
import time
from functools import cache
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar, cast

from warrener.client.gateway_address import GatewayAddress
from warrener.client.requests import HttpRequest
from warrener.core.errors import (
    PROXY_ERROR_MARKER,
    UNTRUSTED_CERTIFICATE,
    Choice,
    ChoiceRequiredError,
    ConflictError,
    FailureCause,
    ForbiddenError,
    GatewayUnavailableError,
    InvalidRequestError,
    InvalidWorkflowError,
    NotFoundError,
    OverloadedError,
    TaskFailedError,
    UnauthenticatedError,
    describe_error,
    explain_connection_error,
)
from warrener.formats.json_utils import Json
from warrener.model.run_states import RunState
from warrener.model.task_states import TaskState

if TYPE_CHECKING:
    from email.message import Message

    from httpx import Headers
    from pydantic import TypeAdapter

    from warrener.api.runs import RunDetailView

V = TypeVar("V")
MAX_TRIES = 4
FIRST_DELAY_S = 0.25
"""The delay before the first retry of an idempotent request. The retries follow after 0.25, 0.5 and 1 s."""
OVERLOAD_TIMEOUT_S = 300.0
"""How long a client keeps retrying a request by default while the gateway is overloaded."""
_RETRY_AFTER_S = 2.0
_STARTUP_TIMEOUT_S = 15.0
_STARTUP_POLL_S = 0.1
"""How long a client waits for a gateway that is starting, and how often it retries during that time."""
_MAX_DELAY_S = 30.0
_BACKOFF_FACTOR = 1.5
_random = secrets.SystemRandom()


class HttpResponse(NamedTuple):
    """The parts of a response that the clients use.

    `retry_after` and `warning` are the values of the headers `Retry-After` and `Warrener-Warning`.
    """

    status: int
    body: bytes
    reason: str = ""
    retry_after: str = ""
    warning: str = ""

    @classmethod
    def from_headers(cls, status: int, body: bytes, reason: str, headers: Headers | Message) -> HttpResponse:
        return cls(status, body, reason, headers.get("Retry-After", ""), headers.get("Warrener-Warning", ""))

    @property
    def is_success(self) -> bool:
        return 200 <= self.status < 300  # noqa: PLR2004


class ConnectError(OSError):
    """No connection could be made, for another reason than a timeout. The request was not sent."""


class GatewayNotRunningError(GatewayUnavailableError):
    """No gateway is running. The request is not retried, so that the user gets the error immediately."""


class GatewayStartingError(GatewayUnavailableError):
    """The gateway is still starting. Nothing was sent, so any request can be retried."""


def build_unavailable_error(address: GatewayAddress, error: Exception) -> GatewayUnavailableError:
    """Return an error that tells the user what to do when the gateway does not respond.

    Callers raise it `from None`, because the library's traceback would not help the user.
    """
    reason = (
        "the server at this address is not a gateway"
        if isinstance(error, ValueError)
        else explain_connection_error(describe_error(error))
    )
    if reason.startswith(UNTRUSTED_CERTIFICATE):
        return GatewayNotRunningError(
            f"cannot reach the gateway at {address.display_name} ({reason}). For a private certificate authority, "
            "add its certificate to the system's trust store, or set SSL_CERT_FILE to its path"
        )
    if isinstance(error, ConnectError) and (pid := address.up_pid) is not None:
        return GatewayStartingError(
            f"cannot reach the gateway at {address.display_name} ({reason}), "
            f"although `warrener up` is running (process {pid}); check its output"
        )
    if address.session is not None and isinstance(error, ConnectError):
        return GatewayNotRunningError(
            f"cannot reach the gateway at {address.display_name} ({reason}), and found no project here. "
            "Run a workflow with `warrener run FILE`. To use a server instead: is `warrener up` running? Start it, or "
            "set WARRENER_GATEWAY to the gateway's address"
        )
    error_class = GatewayNotRunningError if isinstance(error, ConnectError) else GatewayUnavailableError
    if PROXY_ERROR_MARKER in reason:  # The reason says what to check.
        return error_class(f"cannot reach the gateway at {address.display_name}: {reason}")
    command = "warrener serve gateway" if address.is_distributed else "warrener up"
    return error_class(
        f"cannot reach the gateway at {address.display_name} ({reason}); is `{command}` running? Start it, "
        "or set WARRENER_GATEWAY to the gateway's address"
    )


def get_retry_delays(request: HttpRequest) -> list[float]:
    """Return the delay in seconds before each retry. A request that is not idempotent has no retries."""
    return [FIRST_DELAY_S * 2**n for n in range(MAX_TRIES - 1)] if request.idempotent else []


class RequestRetrier:
    """Decides whether and when to retry one request.

    An idempotent request is retried a few times if the gateway is unavailable. Any request is retried after a 429
    response, which means that it had no effect. Those retries use exponential backoff with jitter until
    `overload_timeout_s` has passed.
    """

    def __init__(self, request: HttpRequest, overload_timeout_s: float) -> None:
        self._delays_s = get_retry_delays(request)
        self._deadline_s = time.monotonic() + overload_timeout_s
        self._startup_deadline_s = time.monotonic() + _STARTUP_TIMEOUT_S
        self._overload_count = 0

    def next_delay_s(self, error: GatewayUnavailableError | OverloadedError) -> float | None:
        """Return the seconds to wait before the next try, or `None` to give up."""
        if isinstance(error, OverloadedError):
            backoff_s = error.retry_after_s * _BACKOFF_FACTOR ** min(self._overload_count, 10)
            delay_s = max(error.retry_after_s, min(backoff_s, _MAX_DELAY_S)) * _random.uniform(1.0, 1.5)
            self._overload_count += 1
            return delay_s if time.monotonic() + delay_s <= self._deadline_s else None
        if isinstance(error, GatewayStartingError):
            return _STARTUP_POLL_S if time.monotonic() < self._startup_deadline_s else None
        if not self._delays_s or isinstance(error, GatewayNotRunningError):
            return None
        return self._delays_s.pop(0)


def build_run_error(run: RunDetailView) -> TaskFailedError | None:
    """Return the exception that describes a finished run's failure, or `None` if the run succeeded."""
    if run.state == RunState.SUCCEEDED:
        return None
    failed = [task for task in run.tasks if task.state is TaskState.FAILED]
    if not failed:
        if run.state == RunState.CANCELLED:
            return TaskFailedError(FailureCause.CANCELLED, f"run {run.id} was cancelled")
        return TaskFailedError(FailureCause.ERROR, f"run {run.id} has {run.state}")
    failed_task = failed[0]
    # A map's own message only counts its failed items, so add the message of the first one.
    failed_items = [task for task in failed if task.name.startswith(f"{failed_task.name}[")]
    details = "; ".join(f"task {task.name}: {task.message or task.cause}" for task in [failed_task, *failed_items[:1]])
    cause = FailureCause(failed_task.cause) if failed_task.cause in set(FailureCause) else FailureCause.ERROR
    return TaskFailedError(cause, f"run {run.id}, {details}", exit_code=failed_task.exit_code)


def parse_response(response: HttpResponse, address: GatewayAddress) -> Json:
    """Return a response's JSON body, or raise the exception for its status code with the gateway's messages."""
    if response.is_success:
        try:
            return json.loads(response.body)
        except ValueError:
            raise GatewayUnavailableError(_parse_problems(response, address)[0]) from None
    problems = _parse_problems(response, address)
    text = "\n".join(problems)
    match response.status:
        case 401:
            raise UnauthenticatedError(text)
        case 403:
            raise ForbiddenError(text)
        case 404:
            raise NotFoundError(text)
        case 409:
            raise _parse_choices(response) or ConflictError(text)
        case 400 | 422:
            raise InvalidWorkflowError(problems)
        case 429:
            raise OverloadedError(text, retry_after_s=_parse_retry_after_s(response))
        case status if status < 500:  # noqa: PLR2004
            raise InvalidRequestError(text)
        case 503:
            raise GatewayUnavailableError(text)
        case status:
            raise GatewayUnavailableError(f"the gateway at {address.display_name} returned status {status}: {text}")


def _parse_choices(response: HttpResponse) -> ChoiceRequiredError | None:
    try:
        body = json.loads(response.body)
        choices = [Choice(*(choice[name] for name in Choice._fields)) for choice in body["choices"]]
        return ChoiceRequiredError(body["cause"], choices)
    except (ValueError, KeyError, TypeError):
        return None


def _parse_retry_after_s(response: HttpResponse) -> float:
    header = response.retry_after
    # the header may be a date
    return float(header) if header.isdecimal() and len(header) <= 6 else _RETRY_AFTER_S  # noqa: PLR2004


def _parse_problems(response: HttpResponse, address: GatewayAddress) -> list[str]:
    try:
        problems = json.loads(response.body)["problems"]
    except (ValueError, KeyError, TypeError):
        message = f"the response from {address.display_name} is not from a gateway"
        return [(f"{message} ({response.status} {response.reason}); set WARRENER_GATEWAY to the gateway's address")]
    return [str(problem) for problem in problems]


@cache
def _get_adapter(view: Any) -> TypeAdapter[Any]:
    from pydantic import TypeAdapter

    return TypeAdapter(view)


def parse_view(view: type[V], value: Json) -> V:
    """Validate a response body as the given type, such as a model or a list of models.

    Raises:
        GatewayUnavailableError: If the body does not match, which means that the server is not a gateway.
    """
    from pydantic import ValidationError  # Commands that only read load this module, and do not need pydantic.

    from warrener.formats.validation_messages import format_error_detail

    try:
        parsed: V = _get_adapter(cast("Any", view)).validate_python(value)
    except ValidationError as error:
        raise GatewayUnavailableError(
            f"the response is not a valid gateway response: {format_error_detail(error.errors()[0])}"
        ) from None
    return parsed
