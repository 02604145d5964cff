"""Divides each concurrency limit among the schedulers, so that together they never exceed it.

Each scheduler holds an allocation of a limit, and dispatches only within it. Allocations change in one transaction at a
time, so their sum is always correct:

* A scheduler that acquires shards adds the usage of their attempts to its allocation in the same transaction.
* After loading its state, a scheduler declares what its attempts use.
* Each scheduler periodically requests more or returns a surplus. An allocation grows only into unallocated capacity.

A task may need several limits. Its scheduler keeps an idle allocation of the limits whose names sort first while it
waits to obtain an unused limit whose name sorts later. Otherwise two schedulers could swap two limits forever, and
neither would ever hold both.

A tick that dispatches tasks with limits is fenced by all shards of its scheduler. A scheduler that has lost any shard
therefore dispatches nothing more until it has reloaded its state. While a shard has no leader, its attempts still count
in the allocation of its previous leader, so no allocation may shrink. No scheduler may use the capacity of those
attempts, not even the previous leader.

A task can also retain a limit across attempts. A retained limit is a database row that is created when the task is
dispatched and deleted when the task finishes.

`LimitAllocator` runs the background tasks that rebalance a scheduler's allocations and draw its rate limit tokens.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Collection, Mapping
from datetime import datetime, timedelta
from functools import partial

from warrener.core.clock import Clock
from warrener.core.concurrency import wait_for_event
from warrener.formats.durations import MAX_DURATION
from warrener.scheduling.limits import SchedulerLimitShare, compute_limit_share, get_limit_maximum
from warrener_services.control_plane.db.base import Store, Transaction
from warrener_services.control_plane.db.rows.limits import TokenBucketRow, compute_limit_usage
from warrener_services.scheduler.engine import SchedulerEngine
from warrener_services.scheduler.state.limits import TOKEN_TTL, DrawnRateTokens, SchedulerLimitShares, get_shard_leaders
from warrener_services.scheduler.state.polling import IDLE_POLL_INTERVAL

_REBALANCE_INTERVAL_S = 1.0
"""How often schedulers that share limits check whether to grow or shrink their allocations."""
_FAST_INTERVAL_S = 0.1
_EMPTY_ALLOCATION = SchedulerLimitShare()


class LimitAllocator:
    """Background tasks that obtain this scheduler's share of each concurrency limit, and its rate limit tokens."""

    def __init__(
        self, engine: SchedulerEngine, store: Store, epochs: Mapping[int, int], on_change: Callable[[], object]
    ) -> None:
        """Create an allocator that calls `on_change` after each change, because tasks may then be able to start."""
        self._engine = engine
        self._store = store
        self._epochs = epochs
        self._on_change = on_change
        self._requested = asyncio.Event()

    def request_rebalance(self) -> None:
        """Request a rebalance as soon as possible."""
        self._requested.set()

    async def run(self) -> None:
        """Keep adjusting this scheduler's share of each concurrency limit to its demand, until cancelled."""
        while True:
            has_peers = bool(self._engine.state.peers.others)
            timeout_s = _REBALANCE_INTERVAL_S if has_peers else IDLE_POLL_INTERVAL.total_seconds()
            await wait_for_event(self._requested, timeout_s)
            # Read the state after the wait, because a reload may have added allocations that nothing requested.
            state = self._engine.state
            is_shared = bool(state.peers.others and state.limits.caps)
            if not is_shared and not self._requested.is_set():
                continue
            self._requested.clear()
            has_surplus = await self._rebalance()
            if has_surplus and not is_shared:
                self.request_rebalance()
            await asyncio.sleep(_FAST_INTERVAL_S if has_surplus or not is_shared else _REBALANCE_INTERVAL_S)

    async def run_token_refill(self, clock: Clock, committed: asyncio.Event) -> None:
        """Draw rate limit tokens for waiting tasks until cancelled.

        `committed` is set after each tick, and is cleared here.
        """
        while True:
            while not self._engine.state.limits.uses_tokens:
                await committed.wait()
                committed.clear()
            await asyncio.sleep(_FAST_INTERVAL_S)
            state = self._engine.state
            now = clock.now()
            if state.limits.get_wanted_tokens(now):
                drawn = await self._store.transact(partial(draw_tokens, limits=state.limits, now=now))
                if state.limits.add_tokens(drawn):
                    state.schedule_poll(now)
                    self._on_change()

    async def _rebalance(self) -> bool:
        """Adjust this scheduler's shares of the concurrency limits once, and return whether any is still too large.

        Such a share can shrink only after the tasks that use it have finished.
        """
        state = self._engine.state
        if state.epochs != self._epochs or not state.limits.is_declared:
            return False  # The state is from the previous session or only partly loaded, so attempts may be missing.
        requests = state.limits.build_requests()
        name = state.peers.name
        maximums = state.limits.maximums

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
            state.schedule_poll(state.attempts.rates_updated_at)
        self._on_change()
        return any(size > cap for cap, size in found.values())


def draw_tokens(tx: Transaction, limits: SchedulerLimitShares, now: datetime) -> dict[str, DrawnRateTokens]:
    """Return unused rate tokens to their buckets, and draw new ones for the waiting tasks.

    Returns:
        The drawn tokens by limit name. They may be used only after the transaction has committed.
    """
    wanted = limits.get_wanted_tokens(now)
    unspent = {name: limits.tokens.pop(name) for name in wanted if name in limits.tokens}
    tx.limits.lock()
    stored = tx.limits.get_buckets(wanted)
    buckets = list[TokenBucketRow]()
    drawn = dict[str, DrawnRateTokens]()
    for name, tasks in wanted.items():
        if (rate := limits.find_rate(name)) is not None:
            _, tokens, at, _ = stored.get(name) or TokenBucketRow(name, rate.burst, now, now)
            tokens = rate.refill(
                tokens + (unspent[name].remaining if name in unspent else 0), (now - at).total_seconds()
            )
            count = max(0, min(tasks, int(tokens)))
            interval = timedelta(seconds=rate.per_s / rate.starts)
            full_in = interval * min(rate.burst - tokens + count, MAX_DURATION / interval)
            buckets.append(TokenBucketRow(name, tokens - count, max(now, min(at, now + TOKEN_TTL)), now + full_in))
            if tasks:
                drawn[name] = DrawnRateTokens(count, now, now + interval * max(0.0, 1 - tokens + count))
    tx.limits.save_buckets(buckets)
    return drawn


def rebalance_allocations(
    tx: Transaction, scheduler: str, epochs: Mapping[int, int], requests: Mapping[str, tuple[SchedulerLimitShare, int]],
    is_stale: Callable[[], bool] = lambda: False,
) -> dict[str, tuple[int, int]]:  # fmt: skip
    """Grow or shrink a scheduler's stored share of each concurrency limit according to its requests.

    If `is_stale` returns True, the scheduler has reloaded its state since it built the requests. Nothing is changed in
    that case, because the new state declares its own allocations.

    Returns:
        For each limit, how much the scheduler may use now, and the size of its allocation.
    """
    tx.shards.fence(epochs)
    tx.limits.lock()
    if is_stale():
        return {}
    by_shard = get_shard_leaders(tx, scheduler, epochs)
    leaders = {*by_shard.values()}
    orphaned_usage = _compute_shard_usage(tx, [shard for shard, entry in by_shard.items() if entry is None])
    if None not in leaders:
        tx.limits.delete_other_allocations({leader for leader in leaders if leader is not None})
    maximums = tx.limits.get_maximums()
    stored = tx.limits.get_allocations(requests)
    new: dict[str, SchedulerLimitShare] = {}
    found: dict[str, tuple[int, int]] = {}
    awaits = False  # Whether the scheduler is about to obtain a limit whose name sorts later.
    for name, (own, in_use) in sorted(requests.items(), reverse=True):
        allocations = dict(stored.get(name, {}))
        previous = allocations.pop(scheduler, _EMPTY_ALLOCATION)
        # adds the stored fields
        own = own._replace(size=previous.size, starved_rounds=previous.starved_rounds)  # noqa: PLW2901
        maximum = max(0, (get_limit_maximum(name, maximums) or 0) - orphaned_usage[name])
        if name not in maximums and not own.used and not own.wanted:
            maximum = 0  # Names that match a wildcard limit are short-lived, so an idle one is released entirely.
        share = compute_limit_share(maximum, own, in_use, list(allocations.values()), keep_idle_share=awaits)
        awaits |= own.is_starved and own.max_units + sum(entry.used for entry in allocations.values()) <= maximum
        own = own._replace(size=share.size if None not in leaders else max(share.size, previous.size))  # noqa: PLW2901
        if (updated := own._replace(starved_rounds=previous.starved_rounds + 1 if own.is_starved else 0)) != previous:
            new[name] = updated
        found[name] = share.cap, own.size
    tx.limits.save_allocations(scheduler, new)
    return found


def inherit_allocations(tx: Transaction, scheduler: str, shards: Collection[int]) -> None:
    """Add the limit usage of these shards to the allocations of the scheduler that is acquiring them."""
    if used := _compute_shard_usage(tx, shards):
        tx.limits.lock()
        previous = tx.limits.get_scheduler_allocations(scheduler)
        current = {name: previous.get(name, _EMPTY_ALLOCATION) for name in used}
        tx.limits.save_allocations(
            scheduler, {name: entry._replace(size=entry.size + used[name]) for name, entry in current.items()}
        )


def _compute_shard_usage(tx: Transaction, shards: Collection[int]) -> Counter[str]:
    return (
        compute_limit_usage(tx.limits.count_in_flight(shards), tx.limits.list_retained(shards)) if shards else Counter()
    )
