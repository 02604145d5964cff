"""Keeps slots empty because of the host's load, or because a scheduler has set a limit.

A scheduler sets a limit for a drained worker or a quarantined host. The worker stores the limit next to its spool, so
that after a restart it applies from the very beginning, until a scheduler changes it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import structlog

from warrener.core.clock import Clock
from warrener.messages.dispatches import WorkerSlotLimit
from warrener.worker.host.load_throttle import SAMPLE_INTERVAL_S, HostLoadSample, LoadThresholds, LoadThrottle
from warrener.worker.persistence.spool import WorkerStorage
from warrener.worker.slots import SlotAllocator

_QUIET_SAMPLE_INTERVAL_S = 5.0
_DISABLED_INTERVAL_S = 10.0
"""How often a worker without throttling checks whether an administrator has turned it on."""

log = structlog.get_logger("warrener.worker")


class SlotLimiter:
    """Limits how many slots a worker uses, according to its host's load and to any limit that a scheduler has set.

    `on_change` is called when the schedulers should be notified.
    """

    def __init__(
        self,
        slots: SlotAllocator,
        storage: WorkerStorage,
        clock: Clock,
        *,
        thresholds: Callable[[], LoadThresholds] | None,
        sample_host: Callable[[], HostLoadSample | None],
        on_change: Callable[[], None],
    ) -> None:
        """Create the limiter. If `thresholds` is `None`, the host's load is ignored."""
        self._slots = slots
        self._storage = storage
        self._clock = clock
        self._on_change = on_change
        self._sample_host = sample_host
        self._throttle = LoadThrottle(thresholds) if thresholds else None
        self.limit: int | None = None
        self.withheld_by_load = 0

    async def load(self) -> None:
        """Apply the limit that an earlier worker process saved. Raises `OSError` if it cannot be read."""
        saved = await self._storage.load_limit()
        if saved is not None and saved.slots is not None:
            log.info("applying saved slot limit", slots=saved.slots, reason=saved.reason)
            self.limit = saved.slots
            self._apply()

    async def apply_limit(self, limit: WorkerSlotLimit) -> None:
        """Apply and save a limit from a scheduler."""
        if limit.slots == self.limit:
            return
        if limit.slots is None:
            log.info("slot limit removed")
        else:
            log.warning("slot limit set by a scheduler", slots=limit.slots, reason=limit.reason)
        self.limit = limit.slots
        self._apply()
        self._on_change()
        try:
            await self._storage.save_limit(limit)
        except OSError as error:  # After a restart, the worker then accepts work until a scheduler repeats the limit.
            log.warning("cannot save the slot limit", error=str(error))

    async def watch(self) -> None:
        """Sample the host's load until cancelled, and less often while it is far from every threshold."""
        while self._throttle is not None:
            if not self._throttle.can_withhold(self._slots.count):
                await asyncio.sleep(_DISABLED_INTERVAL_S)
                continue
            self.sample_load()
            await asyncio.sleep(_QUIET_SAMPLE_INTERVAL_S if self._throttle.is_quiet else SAMPLE_INTERVAL_S)

    def sample_load(self) -> None:
        """Measure the host's load once, and update the number of slots that are kept empty because of it."""
        sample = self._sample_host()
        throttle = self._throttle
        slots = self._slots
        if sample is None or throttle is None:
            return
        taken = max(0, slots.count - slots.free)
        withheld = throttle.update(sample, slots=slots.count, taken=taken, now_s=self._clock.uptime_s())
        if withheld == self.withheld_by_load:
            return
        log.info(
            "withholding slots because of host load" if withheld else "host load is back to normal, no slots withheld",
            withheld=withheld, load=round(throttle.load, 1), memory_free=round(sample.memory_free, 3),
        )  # fmt: skip
        self.withheld_by_load = withheld
        self._apply()
        self._on_change()

    def _apply(self) -> None:
        self._slots.set_limits(by_load=self.withheld_by_load, limit=self.limit)
