"""The room for requests.

Beyond it the gateway refuses at once: a refusal costs little, and keeps nothing.

A submission of a megabyte takes some twenty while it is read and checked. So bodies are counted by their bytes, before
they are read.

Refusals in the log: the first of a sort at once, then a line now and then with their number.

So a client that is refused again and again cannot fill a disk.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager

import structlog

from warrener.core.errors import OverloadedError

MAX_REQUESTS = 500
"""The most requests, including those that wait for news of a run."""
MAX_SUBMISSIONS = 64
MAX_TOTAL_BODY_BYTES = 8 * 1024 * 1024
MAX_CONNECTIONS = 900
"""A last resort, below the usual limit of 1,024 open files: further clients get a bare 503."""

_RETRY_AFTER_S = 1.0
_RETRY_LARGE_AFTER_S = 5.0


class AdmissionController:
    """The requests in the gateway's hands."""

    def __init__(
        self,
        *,
        requests: int = MAX_REQUESTS,
        submissions: int = MAX_SUBMISSIONS,
        size_bytes: int = MAX_TOTAL_BODY_BYTES,
    ) -> None:
        self._limits = {"requests": requests, "submissions": submissions, "bytes of bodies": size_bytes}
        self._in_use = dict.fromkeys(self._limits, 0)
        self._has_large_request = False

    @contextmanager
    def admit(self, *, submission: bool, size_bytes: int) -> Iterator[None]:
        """Hold a request until its answer is sent; raises Overloaded when it is one too many."""
        demand = {"requests": 1, "submissions": int(submission), "bytes of bodies": size_bytes}
        for resource, maximum in self._limits.items():
            if demand[resource] and self._in_use[resource] + demand[resource] > maximum:
                raise OverloadedError(
                    f"the gateway has its hands full: it takes at most {maximum:,} {resource} at a time; "
                    "nothing was done,"
                    f" try again in {_RETRY_AFTER_S:g} s, or submit many runs of a workflow in one request",
                    retry_after_s=_RETRY_AFTER_S,
                )
        self._add(demand, 1)
        try:
            yield
        finally:
            self._add(demand, -1)

    @contextmanager
    def admit_large(self) -> Iterator[None]:
        """Hold the one submission above the usual limit of a body; raises Overloaded while there is another."""
        if self._has_large_request:
            raise OverloadedError(
                "the gateway reads one large workflow at a time, and has one in hand; nothing was done, try again in"
                f" {_RETRY_LARGE_AFTER_S:g} s",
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


_LOG_INTERVAL_S = 10.0

log = structlog.get_logger(__name__)


class RejectionLogger:
    """The requests that the gateway refused, by reason; the reasons are its own constant sentences."""

    def __init__(self) -> None:
        self._last_logged: dict[str, tuple[float, int]] = {}

    def record(self, reason: str, client: str) -> None:
        """Log that a client was refused, unless the same line was written a moment ago."""
        now_s = time.monotonic()
        since_s, suppressed = self._last_logged.get(reason, (-_LOG_INTERVAL_S, 0))
        if now_s - since_s < _LOG_INTERVAL_S:
            self._last_logged[reason] = since_s, suppressed + 1
            return
        self._last_logged[reason] = now_s, 0
        extra = {"others_before": suppressed} if suppressed else {}
        log.warning("refused", reason=reason, client=client, **extra)
