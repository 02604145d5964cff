"""Limit the concurrent requests that the gateway accepts, and log rejected requests.

A request that exceeds a limit is rejected immediately, which is cheap and leaves no state behind. A 1 MB submission
needs about 20 MB of memory while it is parsed and validated, so the size of each body is counted before the body is
read.

The first rejection for each reason is logged immediately, and further ones only periodically with their count. A client
that is rejected repeatedly therefore cannot fill the disk with log lines.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Hashable, Iterator
from contextlib import contextmanager

import structlog

from warrener.core.errors import OverloadedError

MAX_REQUESTS = 500
"""The maximum number of concurrent requests, including long polls."""
MAX_STREAMS = 256
"""The maximum number of open event streams. They last for hours, so they do not count as requests."""
MAX_STREAMS_PER_USER = 64
MAX_SUBMISSIONS = 64
MAX_TOTAL_BODY_BYTES = 8 * 1024 * 1024

_RETRY_AFTER_S = 1.0
_RETRY_LARGE_AFTER_S = 5.0
_RETRY_STREAM_AFTER_S = 10.0


class ConcurrentRequestLimiter:
    """Counts the requests in progress and rejects those that exceed the limits."""

    def __init__(
        self,
        *,
        requests: int = MAX_REQUESTS,
        submissions: int = MAX_SUBMISSIONS,
        size_bytes: int = MAX_TOTAL_BODY_BYTES,
        problem: str = "the gateway is overloaded",
    ) -> None:
        self._problem = problem
        self._limits = {"requests": requests, "submissions": submissions, "bytes of request bodies": size_bytes}
        self._in_use = dict.fromkeys(self._limits, 0)
        self._has_large_request = False

    @contextmanager
    def admit(self, *, submission: bool, size_bytes: int) -> Iterator[None]:
        """Count a request as in progress inside the `with` block. Raise `OverloadedError` if there are too many."""
        demand = {"requests": 1, "submissions": int(submission), "bytes of request bodies": size_bytes}
        for resource, maximum in self._limits.items():
            if demand[resource] and self._in_use[resource] + demand[resource] > maximum:
                raise OverloadedError(
                    f"{self._problem} (limit: {maximum:,} {resource} in progress); the request was "
                    f"not processed. Retry in {_RETRY_AFTER_S:g} s, or submit many runs of a workflow in one request",
                    retry_after_s=_RETRY_AFTER_S,
                )
        self._add(demand, 1)
        try:
            yield
        finally:
            self._add(demand, -1)

    @contextmanager
    def admit_large(self) -> Iterator[None]:
        """Allow one oversized submission inside the `with` block. Raise `OverloadedError` if another is in progress."""
        if self._has_large_request:
            raise OverloadedError(
                "the gateway is already processing another large workflow; the request was not processed. "
                f"Retry in {_RETRY_LARGE_AFTER_S:g} s",
                retry_after_s=_RETRY_LARGE_AFTER_S,
            )
        self._has_large_request = True
        try:
            yield
        finally:
            self._has_large_request = False

    def _add(self, demand: dict[str, int], sign: int) -> None:
        for resource, amount in demand.items():
            self._in_use[resource] += sign * amount


def create_user_limiter() -> ConcurrentRequestLimiter:
    """Return the limiter for the requests of one user, who may occupy half of the gateway."""
    return ConcurrentRequestLimiter(
        requests=MAX_REQUESTS // 2,
        submissions=MAX_SUBMISSIONS // 2,
        size_bytes=MAX_TOTAL_BODY_BYTES // 2,
        problem="you have too many concurrent requests",
    )


class EventStreamLimiter:
    """Counts the open event streams and rejects those that exceed the limits."""

    def __init__(self) -> None:
        self._open: Counter[Hashable] = Counter()

    @contextmanager
    def admit(self, user: Hashable | None) -> Iterator[None]:
        """Count a stream as open inside the `with` block. Raise `OverloadedError` if there are too many.

        Args:
            user: Identifies the user, or a browser of the built-in administrator. `None` has only the total limit.
        """
        if user is not None and self._open[user] >= MAX_STREAMS_PER_USER:
            raise OverloadedError(
                f"you have too many open event streams (limit: {MAX_STREAMS_PER_USER}); close some tabs",
                retry_after_s=_RETRY_STREAM_AFTER_S,
            )
        if self._open.total() >= MAX_STREAMS:
            raise OverloadedError(
                f"the gateway has too many open event streams (limit: {MAX_STREAMS}); retry in "
                f"{_RETRY_STREAM_AFTER_S:g} s",
                retry_after_s=_RETRY_STREAM_AFTER_S,
            )
        self._open[user] += 1
        try:
            yield
        finally:
            self._open[user] -= 1
            if not self._open[user]:
                del self._open[user]


_LOG_INTERVAL_S = 10.0

log = structlog.get_logger(__name__)


class RejectedRequestLogger:
    """Logs rejected requests, rate-limited per reason. Reasons must be constant strings that the gateway defines."""

    def __init__(self) -> None:
        self._last_logged: dict[str, tuple[float, int]] = {}

    def record(self, reason: str, client: str) -> None:
        """Log a rejection, or only count it if the same reason was logged recently."""
        now_s = time.monotonic()
        since_s, suppressed = self._last_logged.get(reason, (-_LOG_INTERVAL_S, 0))
        if now_s - since_s < _LOG_INTERVAL_S:
            self._last_logged[reason] = since_s, suppressed + 1
            return
        self._last_logged[reason] = now_s, 0
        extra = {"suppressed": suppressed} if suppressed else {}
        log.warning("request rejected", reason=reason, client=client, **extra)
