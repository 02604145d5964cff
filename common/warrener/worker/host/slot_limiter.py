"""The restraint of a worker: the load of its host, and the limit that a scheduler told it, keep slots empty.

A scheduler sets a limit for a drained worker, or for a host in the penalty box. The worker keeps it beside the spool.
So a restarted worker obeys its limit from the first moment on, until a scheduler changes it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import structlog

from warrener.core.clock import Clock
from warrener.messages.dispatches import SlotLimit
from warrener.worker.host.load import HostSample, LoadThresholds, LoadThrottle
from warrener.worker.persistence.spool import WorkerStateStore
from warrener.worker.slots import SlotPool

SAMPLE_INTERVAL_S = 1.0

log = structlog.get_logger("warrener.worker")


class SlotLimiter:
    """Keeps `slots.withheld` up to date; `changed` is called when a scheduler should know of a change at once."""

    def __init__(
        self,
        slots: SlotPool,
        state_store: WorkerStateStore,
        clock: Clock,
        *,
        thresholds: Callable[[], LoadThresholds] | None,
        sample_host: Callable[[], HostSample | None],
        on_change: Callable[[], None],
    ) -> None:
        """Without `thresholds`, the load does not count."""
        self._slots, self._state_store, self._clock, self._on_change = slots, state_store, clock, on_change
        self._sample_host = sample_host
        self._throttle = LoadThrottle(thresholds) if thresholds else None
        self.limit: int | None = None
        self.withheld_by_load = 0

    async def load(self) -> None:
        """Obey the limit of an earlier life; raises OSError."""
        saved = await self._state_store.load_limit()
        if saved is not None and saved.slots is not None:
            log.info("an earlier limit is obeyed", slots=saved.slots, reason=saved.reason)
            self.limit = saved.slots
            self._apply()

    async def apply_limit(self, limit: SlotLimit) -> None:
        """Obey a scheduler's limit from now on."""
        if limit.slots == self.limit:
            return
        if limit.slots is None:
            log.info("no limit any more: all slots may be filled")
        else:
            log.warning("a scheduler limits this worker", slots=limit.slots, reason=limit.reason)
        self.limit = limit.slots
        self._apply()
        self._on_change()
        try:
            await self._state_store.save_limit(limit)
        except OSError as error:  # a restarted worker then asks for work until a scheduler repeats the limit
            log.warning("the limit cannot be kept", error=str(error))

    async def watch(self) -> None:
        """Look at the host, for ever."""
        while self._throttle is not None:
            self.sample_load()
            await asyncio.sleep(SAMPLE_INTERVAL_S)

    def sample_load(self) -> None:
        """Look at the host once."""
        sample, throttle, slots = self._sample_host(), self._throttle, self._slots
        if sample is None or throttle is None:
            return
        taken = max(0, slots.count - slots.free)
        withheld = throttle.update(sample, slots=slots.count, taken=taken, now_s=self._clock.uptime_s())
        if withheld == self.withheld_by_load:
            return
        log.info(
            "slots are withheld for the load of this host" if withheld else "the load withholds no slots any more",
            withheld=withheld, load=round(throttle.load, 1), memory_free=round(sample.memory_free, 3),
        )  # fmt: skip
        self.withheld_by_load = withheld
        self._apply()
        self._on_change()

    def _apply(self) -> None:
        self._slots.set_limits(by_load=self.withheld_by_load, limit=self.limit)
