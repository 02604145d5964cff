"""Leases, on the worker's side: without an answer to heartbeats the work ends in time.

A lease counts from the sending of the answered message, on the clock that also runs while the host sleeps. So the lease
ends here before it ends at the owner, however long the answer took.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable

import structlog

from warrener.core.ids import AttemptRef
from warrener.messages.dispatches import Extension
from warrener.worker.executor import Outliving, Performer
from warrener.worker.instance import Life
from warrener.worker.models import Work
from warrener.worker.persistence.instances import Lives

log = structlog.get_logger("warrener.worker")


def margin_s(lease_s: float) -> float:
    """Return how long before the end of its lease the work is stopped: 5 s, less for short leases."""
    return min(5.0, max(0.5, lease_s / 6))


class Leases:
    """The attempts that this worker holds, and until when."""

    def __init__(self, life: Life, performer: Performer, lives: Lives) -> None:
        self._life, self._lives = life, lives
        self._outliving = performer if isinstance(performer, Outliving) else None
        self._changed = asyncio.Event()
        self.held: dict[AttemptRef, Work] = {}
        self.shortened = asyncio.Event()
        """Set when an attempt is held whose lease may need earlier heartbeats."""
        self._shortest_s = math.inf
        self._looks_at_s = math.inf
        """When `fence` looks next. Each look goes through all attempts, so a new one must not cause one in vain."""

    def hold(self, work: Work) -> None:
        """Keep an attempt's lease from now on."""
        self.held[work.ref] = work
        if self._lives.unproved and work.assignment.boot == self._life.who.boot:
            self._life.spawn(self._lives.prove(work.ref, work.assignment.token))
        if work.order.lease_s < self._shortest_s:
            self.shortened.set()
        self._look_in_time(work)

    def _look_in_time(self, work: Work) -> None:
        if (fence_s := self._fence_s(work)) is not None and fence_s < self._looks_at_s:
            self._changed.set()

    def shortest_s(self) -> float:
        """Return the length of the shortest lease, or infinity; `shortened` is set when a shorter one comes."""
        self._shortest_s = min((work.order.lease_s for work in self.held.values()), default=math.inf)
        return self._shortest_s

    async def provable(self) -> None:
        """Wait until a later life could prove the end of this one, where no lease would tell it.

        Else an attempt that is granted a moment before this worker dies would be held for ever.
        """
        if self._life.who.outlives:
            await self._lives.proved.wait()

    def release(self, work: Work) -> None:
        if self.held.get(work.ref) is work:
            del self.held[work.ref]

    def in_time(self, lease_until_s: float, lease_s: float) -> bool:
        """Tell whether work under this lease may (still) run."""
        return self._life.clock.boot_s() < lease_until_s - margin_s(lease_s)

    def extend(self, extension: Extension, sent_s: float) -> None:
        """Extend leases by their length, counted from the sending of the answered heartbeat."""
        for part in extension.attempts:
            work = self.held.get(part.ref)
            if work is not None:
                self._extend(work, sent_s + work.order.lease_s)

    def _extend(self, work: Work, until_s: float) -> None:
        known_s = work.assignment.lease_until_s
        if known_s is None or until_s > known_s:
            work.assignment.lease_until_s = until_s
            self._look_in_time(work)  # a job of an earlier life may have had none
            if self._outliving is not None:
                self._life.spawn(self._tell_extended(self._outliving, work))

    async def _tell_extended(self, performer: Outliving, work: Work) -> None:
        try:
            await performer.extended(work.assignment)
        except Exception as error:
            log.exception("the performer did not take an extension", attempt=str(work.ref), error=str(error))

    async def fence(self, lose: Callable[[Work], None]) -> None:
        """Call `lose` on each attempt that comes too near to the end of its lease; for ever.

        Attempts that no copy follows (`on_lost` hold or fail) run on.
        """
        while True:
            self._changed.clear()
            left_s = self._lose_the_late(lose)
            # The loop's clock stands still while the host sleeps, the lease does not: look again every second.
            pause_s = None if left_s is None else max(0.01, min(left_s, 1.0))
            self._looks_at_s = math.inf if pause_s is None else self._life.clock.boot_s() + pause_s
            try:
                async with asyncio.timeout(pause_s):
                    await self._changed.wait()
            except TimeoutError:
                pass

    def _lose_the_late(self, lose: Callable[[Work], None]) -> float | None:
        now_s = self._life.clock.boot_s()
        nearest_s: float | None = None
        for work in list(self.held.values()):
            fence_s = self._fence_s(work)
            if fence_s is None:
                continue
            if fence_s <= now_s:
                log.warning("stopped an attempt: no scheduler extended its lease", attempt=str(work.ref))
                del self.held[work.ref]
                lose(work)
            else:
                nearest_s = fence_s - now_s if nearest_s is None else min(nearest_s, fence_s - now_s)
        return nearest_s

    def _fence_s(self, work: Work) -> float | None:
        until_s = work.assignment.lease_until_s
        if until_s is None or work.order.on_lost != "retry":
            return None
        return max(until_s - margin_s(work.order.lease_s), work.fence_from_s)
