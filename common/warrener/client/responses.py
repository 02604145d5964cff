"""The gateway's answers, and how long a client asks for them."""

from __future__ import annotations

import math
import secrets
import time
from datetime import timedelta
from typing import TYPE_CHECKING, TypeVar

from pydantic import BaseModel, ValidationError

from warrener.api.runs import RunDetail
from warrener.client.address import Address
from warrener.client.requests import Ask
from warrener.core.errors import (
    Cause,
    Conflict,
    GatewayUnavailable,
    InvalidWorkflow,
    NotFound,
    Overloaded,
    Refused,
    TaskFailed,
    in_short,
    plain_words,
)
from warrener.core.json_utils import Json
from warrener.core.run_states import RunState
from warrener.core.task_states import State
from warrener.core.validation import in_words

if TYPE_CHECKING:
    import httpx

V = TypeVar("V", bound=BaseModel)
TRIES = 4
FIRST_DELAY_S = 0.25
"""How often a safe request is tried: again after 0.25, 0.5 and 1 s."""
PATIENCE_S = 300.0
"""How long a call goes on trying while the gateway takes no more requests."""
_RETRY_AFTER_S = 2.0
_START_S, _START_LOOK_S = 15.0, 0.1
"""How long a client waits for a gateway that is just starting, and how often it looks."""
_LONGEST_PAUSE_S = 30.0
_SLOWER = 1.5
_random = secrets.SystemRandom()


class NobodyListens(GatewayUnavailable):
    """There is no gateway at all: a person should know at once."""


class StillStarting(GatewayUnavailable):
    """A gateway is about to start. Nothing was sent, so any request may be repeated."""


def unavailable(where: Address, error: Exception) -> GatewayUnavailable:
    """Raise an error that says what to do when no gateway answers.

    It hides the frames of the HTTP library below, which would not help.
    """
    import httpx

    why = "another program answers there" if isinstance(error, ValueError) else plain_words(in_short(error))
    if isinstance(error, httpx.ConnectError) and (pid := where.up) is not None:
        return StillStarting(
            f"no gateway answers at {where.shown} ({why}), though `warrener up` (process {pid}) is there;"
            " see what it says"
        )
    program = "warrener serve gateway" if where.in_fleet else "warrener up"
    return (NobodyListens if isinstance(error, httpx.ConnectError) else GatewayUnavailable)(
        f"no gateway answers at {where.shown} ({why}); is `{program}` running? Start it, or say with"
        " WARRENER_GATEWAY where the gateway is"
    )


def delays(ask: Ask) -> list[float]:
    """Return how long to wait before each further try."""
    return [FIRST_DELAY_S * 2**n for n in range(TRIES - 1)] if ask.safe else []


class Tries:
    """The tries of one call.

    A safe request is repeated a few times, and any request while the gateway is busy.

    An answer 429 means that the request had no effect, so any request is repeated then. The pauses grow, and differ
    between clients, until the patience is over.
    """

    def __init__(self, ask: Ask, patience_s: float) -> None:
        self._delays_s = delays(ask)
        self._until_s = time.monotonic() + patience_s
        self._started_by_s = time.monotonic() + _START_S
        self._refusals = 0

    def pause_s(self, error: GatewayUnavailable | Overloaded) -> float | None:
        """Return how long to wait before the next try; None if there is none."""
        if isinstance(error, Overloaded):
            longer = error.retry_after_s * _SLOWER ** min(self._refusals, 10)
            pause_s = max(error.retry_after_s, min(longer, _LONGEST_PAUSE_S)) * _random.uniform(1.0, 1.5)
            self._refusals += 1
            return pause_s if time.monotonic() + pause_s <= self._until_s else None
        if isinstance(error, StillStarting):
            return _START_LOOK_S if time.monotonic() < self._started_by_s else None
        if not self._delays_s or isinstance(error, NobodyListens):
            return None
        return self._delays_s.pop(0)


def deadline(timeout: timedelta | float | None) -> float:
    """Return the end of a time-out on the monotonic clock."""
    if timeout is None:
        return math.inf
    return time.monotonic() + (timeout.total_seconds() if isinstance(timeout, timedelta) else timeout)


def failure(run: RunDetail) -> TaskFailed | None:
    """Return the error for a run that ended without success."""
    if run.state == RunState.SUCCEEDED:
        return None
    bad = next((task for task in run.tasks if task.state is State.FAILED), None)
    if bad is None:
        if run.state == RunState.CANCELLED:
            return TaskFailed(Cause.CANCELLED, f"run {run.id} was cancelled")
        return TaskFailed(Cause.ERROR, f"run {run.id} has {run.state}")
    cause = Cause(bad.cause) if bad.cause in set(Cause) else Cause.ERROR
    return TaskFailed(cause, f"run {run.id}, task {bad.name}: {bad.message or bad.cause}", exit_code=bad.exit_code)


def check(response: httpx.Response, where: Address) -> Json:
    """Return the JSON of an answer, or raise the error of its status, with the gateway's own sentences."""
    if response.is_success:
        try:
            return response.json()
        except ValueError:
            raise GatewayUnavailable(_problems(response, where)[0]) from None
    problems = _problems(response, where)
    text = "\n".join(problems)
    match response.status_code:
        case 404:
            raise NotFound(text)
        case 409:
            raise Conflict(text)
        case 400 | 422:
            raise InvalidWorkflow(problems)
        case 429:
            raise Overloaded(text, retry_after_s=_retry_after_s(response))
        case status if status < 500:  # noqa: PLR2004
            raise Refused(text)
        case 503:
            raise GatewayUnavailable(text)
        case status:
            raise GatewayUnavailable(f"the gateway at {where.shown} answered {status}: {text}")


def _retry_after_s(response: httpx.Response) -> float:
    given = response.headers.get("retry-after", "")
    return float(given) if given.isdecimal() and len(given) <= 6 else _RETRY_AFTER_S  # noqa: PLR2004 - it may be a date


def _problems(response: httpx.Response, where: Address) -> list[str]:
    try:
        problems = response.json()["problems"]
    except (ValueError, KeyError, TypeError):
        told = f"an answer that is not the gateway's came from {where.shown}"
        return [f"{told} ({response.status_code} {response.reason_phrase}); say with WARRENER_GATEWAY where it is"]
    return [str(problem) for problem in problems]


def read(view: type[V], value: Json) -> V:
    """Read an answer as a view; raises GatewayUnavailable if another program answers there."""
    try:
        return view.model_validate(value)
    except ValidationError as error:
        raise GatewayUnavailable(f"the answer is not a gateway's: {in_words(error.errors()[0])}") from None
