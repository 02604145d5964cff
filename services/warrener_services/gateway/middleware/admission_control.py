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

from warrener.core.errors import Overloaded

MAX_REQUESTS = 500
"""The most requests, including those that wait for news of a run."""
MAX_SUBMISSIONS = 64
MAX_BYTES = 8 * 1024 * 1024
MAX_CONNECTIONS = 900
"""A last resort, below the usual limit of 1,024 open files: further clients get a bare 503."""

_RETRY_AFTER_S = 1.0
_RETRY_LARGE_AFTER_S = 5.0


class Room:
    """The requests in the gateway's hands."""

    def __init__(
        self, *, requests: int = MAX_REQUESTS, submissions: int = MAX_SUBMISSIONS, size_bytes: int = MAX_BYTES
    ) -> None:
        self._most = {"requests": requests, "submissions": submissions, "bytes of bodies": size_bytes}
        self._held = dict.fromkeys(self._most, 0)
        self._large = False

    @contextmanager
    def held_for(self, *, submission: bool, size_bytes: int) -> Iterator[None]:
        """Hold a request until its answer is sent; raises Overloaded when it is one too many."""
        wanted = {"requests": 1, "submissions": int(submission), "bytes of bodies": size_bytes}
        for what, most in self._most.items():
            if wanted[what] and self._held[what] + wanted[what] > most:
                raise Overloaded(
                    f"the gateway has its hands full: it takes at most {most:,} {what} at a time; nothing was done,"
                    f" try again in {_RETRY_AFTER_S:g} s, or submit many runs of a workflow in one request",
                    retry_after_s=_RETRY_AFTER_S,
                )
        self._add(wanted, 1)
        try:
            yield
        finally:
            self._add(wanted, -1)

    @contextmanager
    def held_for_a_large_one(self) -> Iterator[None]:
        """Hold the one submission above the usual limit of a body; raises Overloaded while there is another."""
        if self._large:
            raise Overloaded(
                "the gateway reads one large workflow at a time, and has one in hand; nothing was done, try again in"
                f" {_RETRY_LARGE_AFTER_S:g} s",
                retry_after_s=_RETRY_LARGE_AFTER_S,
            )
        self._large = True
        try:
            yield
        finally:
            self._large = False

    def _add(self, wanted: dict[str, int], sign: int) -> None:
        for what, number in wanted.items():
            self._held[what] += sign * number


_SILENT_S = 10.0

log = structlog.get_logger(__name__)


class Refusals:
    """The requests that the gateway refused, by reason; the reasons are its own constant sentences."""

    def __init__(self) -> None:
        self._told: dict[str, tuple[float, int]] = {}

    def tell(self, reason: str, client: str) -> None:
        """Log that a client was refused, unless the same line was written a moment ago."""
        now_s = time.monotonic()
        since_s, others = self._told.get(reason, (-_SILENT_S, 0))
        if now_s - since_s < _SILENT_S:
            self._told[reason] = since_s, others + 1
            return
        self._told[reason] = now_s, 0
        more = {"others_before": others} if others else {}
        log.warning("refused", reason=reason, client=client, **more)
