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
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Mapping
from datetime import datetime, timedelta

from warrener.db.base import Transaction
from warrener.db.rows.limits import RetainedLimitRow, TokenBucketRow, compute_limit_usage, subtract_holds
from warrener.db.rows.tasks import TaskRow
from warrener.scheduling.limits import (
    KEEP_FOR_ATTEMPT,
    LimitAllocation,
    compute_limit_share,
    find_limit_entry,
    get_limit_maximum,
)
from warrener.scheduling.retries import MAX_DURATION
from warrener.scheduling.scheduling_key import SchedulingKey
from warrener_services.scheduler.state.limits import TOKEN_TTL, DrawnTokens, LimitAllocations, refresh_limits
from warrener_services.scheduler.tick.tick import Tick

_EMPTY_ALLOCATION = LimitAllocation()


def draw_tokens(tx: Transaction, limits: LimitAllocations, now: datetime) -> dict[str, DrawnTokens]:
    """Return unused rate tokens to their buckets, and draw new ones for the waiting tasks.

    Returns:
        The drawn tokens by limit name. They may be used only after the transaction has committed.
    """
    wanted = limits.get_wanted_tokens(now)
    unspent = {name: limits.tokens.pop(name) for name in wanted if name in limits.tokens}
    tx.limits.lock()
    stored, buckets, drawn = tx.limits.get_buckets(wanted), list[TokenBucketRow](), dict[str, DrawnTokens]()
    for name, tasks in wanted.items():
        if (rate := find_limit_entry(name, limits.rates)) is not None:
            _, tokens, at, _ = stored.get(name) or TokenBucketRow(name, rate.burst, now, now)
            tokens = rate.refill(
                tokens + (unspent[name].remaining if name in unspent else 0), (now - at).total_seconds()
            )
            count, interval = max(0, min(tasks, int(tokens))), timedelta(seconds=rate.per_s / rate.starts)
            full_in = interval * min(rate.burst - tokens + count, MAX_DURATION / interval)
            buckets.append(TokenBucketRow(name, tokens - count, max(now, min(at, now + TOKEN_TTL)), now + full_in))
            if tasks:
                drawn[name] = DrawnTokens(count, now, now + interval * max(0.0, 1 - tokens + count))
    tx.limits.save_buckets(buckets)
    return drawn


def rebalance_allocations(
    tx: Transaction, scheduler: str, epochs: Mapping[int, int], requests: Mapping[str, tuple[LimitAllocation, int]],
    is_stale: Callable[[], bool] = lambda: False,
) -> dict[str, tuple[int, int]]:  # fmt: skip
    """Grow or shrink a scheduler's allocations according to its requests.

    If `is_stale` returns True, the scheduler has reloaded its state since it built the requests. Nothing is changed in
    that case, because the new state declares its own allocations.

    Returns:
        For each limit, how much the scheduler may use now, and the size of its allocation.
    """
    tx.shards.fence(epochs)
    tx.limits.lock()
    if is_stale():
        return {}
    by_shard = _get_shard_leaders(tx, scheduler, epochs)
    leaders, orphaned_usage = (
        {*by_shard.values()},
        _compute_shard_usage(tx, [shard for shard, entry in by_shard.items() if entry is None]),
    )
    if None not in leaders:
        tx.limits.delete_other_allocations({leader for leader in leaders if leader is not None})
    maximums = subtract_holds(tx.limits.list_all(), tx.limits.list_holds())
    stored = tx.limits.get_allocations(requests)
    new: dict[str, LimitAllocation] = {}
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


def declare_allocations(tx: Transaction, scheduler: str, shards: Collection[int], limits: LimitAllocations) -> None:
    """Set a scheduler's allocations to what its attempts actually use. Call this after loading its state."""
    refresh_limits(tx, limits)
    if not limits.maximums and not limits.used and not tx.limits.get_scheduler_allocations(scheduler):
        return
    tx.limits.lock()
    # Read again under the lock, because a rebalance for the previous state may have just committed.
    previous = tx.limits.get_scheduler_allocations(scheduler)
    is_settled = None not in _get_shard_leaders(tx, scheduler, shards).values()
    sizes = {name: limits.used[name] for name in previous.keys() | limits.used.keys()}
    if not is_settled:
        sizes = {name: max(size, previous.get(name, _EMPTY_ALLOCATION).size) for name, size in sizes.items()}
    tx.limits.save_allocations(
        scheduler, {name: LimitAllocation(size, limits.used[name]) for name, size in sizes.items()}
    )
    # Unused allocations get an entry too, so that the next rebalance releases them.
    limits.caps = {name: limits.used[name] for name, size in sizes.items() if size}


def _get_shard_leaders(tx: Transaction, scheduler: str, known: Collection[int]) -> dict[int, str | None]:
    """Return the leader of each shard. A shard that names this scheduler but is not in `known` has no leader."""
    return {
        row.shard: None if row.leader == scheduler and row.shard not in known else row.leader
        for row in tx.shards.list_all()
    }


def _compute_shard_usage(tx: Transaction, shards: Collection[int]) -> Counter[str]:
    return (
        compute_limit_usage(tx.limits.count_in_flight(shards), tx.limits.list_retained(shards)) if shards else Counter()
    )


def acquire_limits(tick: Tick, row: TaskRow, ready_queue: SchedulingKey) -> None:
    """Spend the rate tokens of a task that is about to be dispatched, and acquire the limits that it retains."""
    limits = tick.state.limits
    tick.fence_all_shards()
    limits.record_start(row, ready_queue, tick.now)
    uses = [use for use in limits.list_needed(row) if use.keep != KEEP_FOR_ATTEMPT]
    retained = [RetainedLimitRow(row.run, row.n, use.name, use.units, row.shard, tick.now) for use in uses]
    for limit in retained:
        limits.retain(limit)
        tick.changes.limits.retained.append(limit)


def release_retained_limits(tick: Tick) -> None:
    """Release the limits retained by tasks that finished in this tick and were not reopened."""
    limits = tick.state.limits
    if limits.retained:
        tasks = [row.ref for row in tick.finished if row.finished_at is not None]
        tick.changes.limits.released += [(*holder, name) for holder in tasks for name in limits.release(holder)]
