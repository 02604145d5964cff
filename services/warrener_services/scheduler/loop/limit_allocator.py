"""Background tasks that rebalance this scheduler's limit allocations and draw its rate limit tokens."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial

from warrener.core.clock import Clock
from warrener.db.base import Store
from warrener.scheduling.limits import get_limit_maximum
from warrener_services.scheduler.dispatch.limits import draw_tokens, rebalance_allocations
from warrener_services.scheduler.engine import SchedulerEngine

_REBALANCE_INTERVAL_S = 1.0
"""How often schedulers that share limits check whether to grow or shrink their allocations."""
_FAST_INTERVAL_S = 0.1


class LimitAllocator:
    """Keeps one scheduler's limit allocations up to date while it leads shards."""

    def __init__(
        self, engine: SchedulerEngine, store: Store, epochs: Mapping[int, int], on_change: Callable[[], object]
    ) -> None:
        """Create an allocator that calls `on_change` after each change, because tasks may then be able to start."""
        self._engine, self._store, self._epochs, self._on_change = engine, store, epochs, on_change
        self._requested = asyncio.Event()

    def request_rebalance(self) -> None:
        """Request a rebalance as soon as possible."""
        self._requested.set()

    async def run(self) -> None:
        """Rebalance the allocations until cancelled."""
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(_REBALANCE_INTERVAL_S):
                    await self._requested.wait()
            # Read the state after the wait, because a reload may have added allocations that nothing requested.
            state = self._engine.state
            is_shared = bool(state.peers.others and state.limits.caps)
            if not is_shared and not self._requested.is_set():
                continue
            self._requested.clear()
            has_surplus = await self._rebalance()
            if has_surplus and not is_shared:
                self.request_rebalance()  # A user may be waiting for the surplus to be released.
            await asyncio.sleep(_FAST_INTERVAL_S if has_surplus or not is_shared else _REBALANCE_INTERVAL_S)

    async def run_token_refill(self, clock: Clock) -> None:
        """Draw rate limit tokens for waiting tasks until cancelled."""
        while True:
            await asyncio.sleep(_FAST_INTERVAL_S if self._engine.state.limits.rates else _REBALANCE_INTERVAL_S)
            state, now = self._engine.state, clock.now()
            if state.limits.get_wanted_tokens(now):
                drawn = await self._store.transact(partial(draw_tokens, limits=state.limits, now=now))
                if state.limits.add_tokens(drawn):
                    state.schedule_poll(now)
                    self._on_change()

    async def _rebalance(self) -> bool:
        """Rebalance once, and return whether any allocation has a surplus to release once it is no longer in use."""
        state = self._engine.state
        if state.epochs != self._epochs or not state.limits.is_declared:
            return False  # The state is from the previous session or only partly loaded, so attempts may be missing.
        requests, name, maximums = state.limits.build_requests(), state.peers.name, state.limits.maximums

        def is_stale() -> bool:
            return self._engine.state is not state

        found = await self._store.transact(lambda tx: rebalance_allocations(tx, name, self._epochs, requests, is_stale))
        if is_stale():
            return False
        if (newer := state.limits.maximums) is not maximums:  # A tick has reloaded the limits in the meantime.
            found = {
                limit: (min(cap, get_limit_maximum(limit, newer) or 0), size) for limit, (cap, size) in found.items()
            }
        # Keep an entry while the stored row shows demand, so that the other schedulers learn when that demand ends.
        if state.limits.set_caps(
            {limit: cap for limit, (cap, size) in found.items() if size or requests[limit][0].wanted}
        ):
            state.schedule_poll(state.ticked_at)
        self._on_change()
        return any(size > cap for cap, size in found.values())
