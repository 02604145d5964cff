"""The portions of limits: schedulers share each limit, so that all of them together never exceed it.

What moves a portion is written in one transaction at a time, so the sum of all portions is right at every moment:

* A scheduler that takes shards also takes what their attempts use, in the same transaction.
* One that has read its book declares what its own attempts use.
* From time to time it asks for more, or gives back. It grows only into what nobody has.

A task may take several limits. Its scheduler holds on to those with earlier names while a later one, which is idle, is
on its way. Otherwise two schedulers could swap two limits for ever, and neither would have both.

A tick that orders tasks with limits is fenced by all shards of its scheduler: one that has lost any of them orders
nothing more before it has read its book again. While a shard has no owner, its attempts still count in the portion of
its last one, so no portion shrinks. What they use is nobody's to take, not even that one's.

Limits that a task keeps beyond an attempt: rows that come with an order, and go with an end.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from datetime import datetime, timedelta

from warrener.core.ids import RunId
from warrener.core.task_queues import TaskQueue
from warrener.core.task_states import TaskState
from warrener.db.base import Transaction
from warrener.db.rows.commands import NewRunCommand, RunCommand
from warrener.db.rows.limits import LimitHoldRow, RetainedLimitRow, TokenBucketRow, compute_limit_usage, subtract_holds
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import TaskRow
from warrener.scheduling.limits import (
    KEEP_FOR_ATTEMPT,
    LimitAllocation,
    compute_limit_share,
    find_limit_entry,
    get_limit_maximum,
)
from warrener.scheduling.retries import MAX_DURATION
from warrener_services.scheduler.state.limits import TOKEN_TTL, DrawnTokens, LimitAllocations
from warrener_services.scheduler.state.validation import filter_valid_tasks
from warrener_services.scheduler.tick.scheduling_keys import format_initial_key
from warrener_services.scheduler.tick.tick import Tick

_EMPTY_ALLOCATION = LimitAllocation()


def refresh_limits(tx: Transaction, limits: LimitAllocations) -> Sequence[LimitHoldRow]:
    """Read the limits that people have set; return their holds."""
    rows, holds = tx.limits.list_all(), tx.limits.list_holds()
    limits.set_maximums(subtract_holds(rows, holds))
    limits.rates = {row.name: row.rate for row in rows} if any(row.rate for row in rows) else {}
    return holds


def draw_tokens(tx: Transaction, limits: LimitAllocations, now: datetime) -> dict[str, DrawnTokens]:
    """Give unspent tokens back, and return those drawn for waiting tasks; they count after the commit."""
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
    """Change the portions of a scheduler; return, by limit, how much it may use now, and the size of its portion.

    `is_stale` tells whether the book was read anew since it asked. Then nothing changes: the new book declares its own.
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
    awaits = False  # whether a limit with a later name is about to come
    for name, (own, in_use) in sorted(requests.items(), reverse=True):
        allocations = dict(stored.get(name, {}))
        previous = allocations.pop(scheduler, _EMPTY_ALLOCATION)
        own = own._replace(size=previous.size, starved_rounds=previous.starved_rounds)  # noqa: PLW2901 - with what the store knows of it
        maximum = max(0, (get_limit_maximum(name, maximums) or 0) - orphaned_usage[name])
        if name not in maximums and not own.used and not own.wanted:
            maximum = 0  # the names of a family come and go
        share = compute_limit_share(maximum, own, in_use, list(allocations.values()), keep_idle_share=awaits)
        awaits |= own.is_starved and own.max_weight + sum(entry.used for entry in allocations.values()) <= maximum
        own = own._replace(size=share.size if None not in leaders else max(share.size, previous.size))  # noqa: PLW2901
        if (updated := own._replace(starved_rounds=previous.starved_rounds + 1 if own.is_starved else 0)) != previous:
            new[name] = updated
        found[name] = share.cap, own.size
    tx.limits.save_allocations(scheduler, new)
    return found


def inherit_allocations(tx: Transaction, scheduler: str, shards: Collection[int]) -> None:
    """Add what the attempts of these shards use to the portions of the scheduler that takes them."""
    if used := _compute_shard_usage(tx, shards):
        tx.limits.lock()
        previous = tx.limits.get_scheduler_allocations(scheduler)
        current = {name: previous.get(name, _EMPTY_ALLOCATION) for name in used}
        tx.limits.save_allocations(
            scheduler, {name: entry._replace(size=entry.size + used[name]) for name, entry in current.items()}
        )


def declare_allocations(tx: Transaction, scheduler: str, shards: Collection[int], limits: LimitAllocations) -> None:
    """Make the portions of a scheduler what its attempts use, once its book was read."""
    refresh_limits(tx, limits)
    if not limits.maximums and not limits.used and not tx.limits.get_scheduler_allocations(scheduler):
        return
    tx.limits.lock()
    previous = tx.limits.get_scheduler_allocations(scheduler)  # with what a trade of the last book has just written
    is_settled = None not in _get_shard_leaders(tx, scheduler, shards).values()
    sizes = {name: limits.used[name] for name in previous.keys() | limits.used.keys()}
    if not is_settled:
        sizes = {name: max(size, previous.get(name, _EMPTY_ALLOCATION).size) for name, size in sizes.items()}
    tx.limits.save_allocations(
        scheduler, {name: LimitAllocation(size, limits.used[name]) for name, size in sizes.items()}
    )
    limits.caps = {name: limits.used[name] for name, size in sizes.items() if size}  # unused ones are to be given back


def _get_shard_leaders(tx: Transaction, scheduler: str, known: Collection[int]) -> dict[int, str | None]:
    """Return the owner of each shard. One that names this scheduler has none, unless its book knows the shard."""
    return {
        row.shard: None if row.owner == scheduler and row.shard not in known else row.owner
        for row in tx.shards.list_all()
    }


def _compute_shard_usage(tx: Transaction, shards: Collection[int]) -> Counter[str]:
    return (
        compute_limit_usage(tx.limits.count_in_flight(shards), tx.limits.list_retained(shards)) if shards else Counter()
    )


_REKEY_BATCH_SIZE = 2_000


def acquire_limits(tick: Tick, row: TaskRow, ready_queue: TaskQueue) -> None:
    """Take the tokens of a task that is about to be ordered, and the limits that it keeps."""
    limits = tick.state.limits
    tick.fence_all_shards()
    limits.record_start(row, ready_queue, tick.now)
    uses = [use for use in limits.list_needed(row) if use.keep != KEEP_FOR_ATTEMPT]
    retained = [RetainedLimitRow(row.run, row.n, use.name, use.weight, row.shard, tick.now) for use in uses]
    for limit in retained:
        limits.retain(limit)
        tick.changes.retained_limits.append(limit)


def release_retained_limits(tick: Tick) -> None:
    """Free the limits of the tasks that this tick has ended, unless they go on again."""
    limits = tick.state.limits
    if limits.retained:
        tasks = [row.ref for row in tick.finished if row.finished_at is not None]
        tick.changes.released_limits += [(*holder, name) for holder in tasks for name in limits.release(holder)]


def request_rekey(tick: Tick, run: RunId) -> None:
    """Have the ready tasks of a run sorted into their lines anew: what blocks their lines holds for them no more."""
    tick.changes.forwarded_commands.append(NewRunCommand(run, "reline", tick.now))
    tick.state.schedule_poll(tick.now)


def rekey_ready_tasks(tick: Tick, run: RunRow, command: RunCommand) -> bool:
    """Sort some ready tasks of a run into their lines, and leave the others to a further intent."""
    first = int(command.detail or 0)
    stored = tick.tx.tasks.list_ready_by_run(run.id, _REKEY_BATCH_SIZE, range(first, first + _REKEY_BATCH_SIZE))
    for row in map(tick.get_current, filter_valid_tasks(tick.state, stored, tick.now)):
        if row.state is TaskState.READY and (scheduling_key := format_initial_key(tick.state, row)) != row.profile:
            tick.update_task(row, profile=scheduling_key)
    if tick.tx.tasks.list_ready_by_run(run.id, 1, range(first + _REKEY_BATCH_SIZE, 2**31 - 1)):
        tick.changes.forwarded_commands.append(
            NewRunCommand(run.id, "reline", tick.now, detail=str(first + _REKEY_BATCH_SIZE))
        )
    return True
