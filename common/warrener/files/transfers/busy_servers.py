"""Waits for web servers that answer 429 or 503, as their `Retry-After` asks (RFC 9110, section 10.2.3).

A refusal pauses all requests of this process to that host and port. When the pause ends, the waiting requests start one
after another, so that the next refusal holds back the rest. A refused request goes to the end of that queue.

One URL must not make the others of its host fail. A request therefore fails only when it has been refused itself: if it
has used up its time in the pauses of others, it is sent anyway. A pause that is too long to wait for is not shared.
"""

from __future__ import annotations

import asyncio
import math
import time
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from http import HTTPStatus
from random import SystemRandom
from typing import TYPE_CHECKING, Final

import structlog

from warrener.core.backoff import compute_backoff_s
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.files.base import LoggedWait, wait_reporter
from warrener.formats.durations import MAX_DURATION

if TYPE_CHECKING:
    import httpx

log = structlog.get_logger(__name__)

BUSY_STATUSES: Final = frozenset({HTTPStatus.TOO_MANY_REQUESTS, HTTPStatus.SERVICE_UNAVAILABLE})
_MIN_DELAY_S: Final = 1.0
_MAX_BACKOFF_S: Final = 30.0
_SPACING_S: Final = 0.1


class ServerBusyError(TaskFailedError):
    """A server is busy, and the request cannot wait any longer."""

    def __init__(self, message: str) -> None:
        super().__init__(FailureCause.STAGE, message)


@dataclass(slots=True)
class _Pause:
    """The time on the monotonic clock until which a host gets no requests, and those that are waiting for it."""

    until_s: float = 0.0
    reason: str = ""
    queue: list[BusyServerWait] = field(default_factory=list)


_pauses: dict[bytes, _Pause] = {}


class BusyServerWait:
    """The waiting of one request and its redirects.

    Args:
        limit_s: How long it may wait in total.
        is_patient: Whether it waits at all. Otherwise it raises `ServerBusyError`, but still shares its pause.
    """

    def __init__(self, limit_s: float, *, is_patient: bool = True) -> None:
        self._limit_s = limit_s
        self._is_patient = is_patient
        self._waited_s = 0.0
        self._refusals = 0
        self._has_logged = False

    async def wait_for_turn(self, url: httpx.URL) -> None:
        """Return when a request may be sent to a URL."""
        pause = _pauses.get(url.netloc)
        start_s = time.monotonic()
        if pause is None or pause.until_s <= start_s:
            return
        if not self._is_patient:
            raise ServerBusyError(pause.reason)
        pause.queue.append(self)
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(self._limit_s - self._waited_s):
                    while (delay_s := pause.until_s - time.monotonic()) > 0:
                        until_s = pause.until_s
                        self._report(url, delay_s, pause.reason)
                        await asyncio.sleep(delay_s)
                        await asyncio.sleep(_SPACING_S * pause.queue.index(self))
                        if pause.until_s == until_s:
                            break
        finally:
            pause.queue.remove(self)
            self._waited_s += time.monotonic() - start_s
        wait_reporter.get()("")

    def _report(self, url: httpx.URL, delay_s: float, reason: str) -> None:
        """Show a wait to the user. Only the first is logged, because a server may ask for hundreds of short ones."""
        message = f"waiting {math.ceil(delay_s)} s for {url.host}: {reason}"
        if not self._has_logged:
            self._has_logged = True
            log.info("waiting for a busy server", host=url.host, delay_s=round(delay_s, 1), reason=reason)
            message = LoggedWait(f"{message}; trying again for up to {self._limit_s:g} s")
        wait_reporter.get()(message)

    def record_refusal(self, url: httpx.URL, response: httpx.Response) -> None:
        """Pause the host of a URL that has answered with one of the `BUSY_STATUSES`.

        Raises:
            ServerBusyError: If the request must not be repeated.
        """
        self._refusals += 1
        asked_s = parse_retry_after(response.headers)
        backoff_s = compute_backoff_s(self._refusals, SystemRandom(), initial_s=_MIN_DELAY_S, max_s=_MAX_BACKOFF_S)
        delay_s = asked_s if asked_s is not None and asked_s >= _MIN_DELAY_S else max(backoff_s, _MIN_DELAY_S)
        reason = f"the server answered HTTP {response.status_code} {HTTPStatus(response.status_code).phrase}"
        if delay_s <= self._limit_s:
            _extend_pause(url, delay_s, reason)
        if not self._is_patient:
            raise ServerBusyError(reason)
        if self._waited_s + delay_s > self._limit_s:
            waited = f" after a wait of {self._waited_s:.0f} s" if self._waited_s else ""
            asked = f", and asks to wait {_format_wait(asked_s)}" if asked_s else ""
            raise ServerBusyError(
                f"{url.host} is busy: {reason}{waited}{asked}; try again later, or raise WARRENER_STAGE_MAX_WAIT, "
                f"which limits the wait to {self._limit_s:g} s"
            )


def _format_wait(wait_s: float) -> str:
    """Describe a server's `Retry-After`, which can have so many digits that it is read as infinity."""
    return f"{math.ceil(wait_s)} s" if wait_s <= MAX_DURATION.total_seconds() else f"more than {MAX_DURATION.days} days"


def _extend_pause(url: httpx.URL, delay_s: float, reason: str) -> None:
    now_s = time.monotonic()
    for host, pause in list(_pauses.items()):
        if pause.until_s <= now_s and not pause.queue:
            _pauses.pop(host, None)
    pause = _pauses.setdefault(url.netloc, _Pause())
    pause.until_s = max(pause.until_s, now_s + delay_s)
    pause.reason = reason


def parse_retry_after(headers: httpx.Headers) -> float | None:
    """Return the seconds that `Retry-After` asks for, or `None` if it is missing or invalid.

    A date is compared with the response's `Date`, because the server's clock may differ from ours.
    """
    text = headers.get("Retry-After", "").strip()
    if text.isascii() and text.replace(".", "", 1).isdecimal():
        return float(text)
    if (end := _parse_date(text)) is None:
        return None
    now = _parse_date(headers.get("Date", "")) or datetime.now(UTC)
    return max(0.0, (end - now).total_seconds())


def _parse_date(text: str) -> datetime | None:
    try:
        date = parsedate_to_datetime(text)
    except (ValueError, OverflowError):
        return None
    return date if date.tzinfo else date.replace(tzinfo=UTC)
