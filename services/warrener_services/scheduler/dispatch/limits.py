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
from warrener.core.task_queues import Lane
from warrener.core.task_states import State
from warrener.db.base import Transaction
from warrener.db.rows.commands import Intent, Wish
from warrener.db.rows.limits import Bucket, Hold, KeptLimit, less_holds, taken
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import TaskRow
from warrener.scheduling.limits import ATTEMPT, Portion, bound_of, entry_of, shared
from warrener.scheduling.retries import LONGEST
from warrener_services.scheduler.state.limits import TOKENS_LAST, DrawnTokens, OwnPortions
from warrener_services.scheduler.state.validation import sound
from warrener_services.scheduler.tick.scheduling_keys import first_profile
from warrener_services.scheduler.tick.tick import Tick

_NONE = Portion()


def read_bounds(tx: Transaction, limits: OwnPortions) -> Sequence[Hold]:
    """Read the limits that people have set; return their holds."""
    rows, holds = tx.limits.all(), tx.limits.holds()
    limits.bound(less_holds(rows, holds))
    limits.rates = {row.name: row.rate for row in rows} if any(row.rate for row in rows) else {}
    return holds


def draw(tx: Transaction, limits: OwnPortions, now: datetime) -> dict[str, DrawnTokens]:
    """Give unspent tokens back, and return those drawn for waiting tasks; they count after the commit."""
    wanted = limits.to_draw(now)
    unspent = {name: limits.tokens.pop(name) for name in wanted if name in limits.tokens}
    tx.limits.turn()
    there, buckets, drawn = tx.limits.buckets(wanted), list[Bucket](), dict[str, DrawnTokens]()
    for name, tasks in wanted.items():
        if (rate := entry_of(name, limits.rates)) is not None:
            _, tokens, at, _ = there.get(name) or Bucket(name, rate.burst, now, now)
            tokens = rate.filled(tokens + (unspent[name].left if name in unspent else 0), (now - at).total_seconds())
            some, each = max(0, min(tasks, int(tokens))), timedelta(seconds=rate.per_s / rate.starts)
            full_in = each * min(rate.burst - tokens + some, LONGEST / each)
            buckets.append(Bucket(name, tokens - some, max(now, min(at, now + TOKENS_LAST)), now + full_in))
            if tasks:
                drawn[name] = DrawnTokens(some, now, now + each * max(0.0, 1 - tokens + some))
    tx.limits.keep_buckets(buckets)
    return drawn


def trade(
    tx: Transaction, scheduler: str, epochs: Mapping[int, int], asked: Mapping[str, tuple[Portion, int]],
    is_stale: Callable[[], bool] = lambda: False,
) -> dict[str, tuple[int, int]]:  # fmt: skip
    """Change the portions of a scheduler; return, by limit, how much it may use now, and the size of its portion.

    `is_stale` tells whether the book was read anew since it asked. Then nothing changes: the new book declares its own.
    """
    tx.shards.fence(epochs)
    tx.limits.turn()
    if is_stale():
        return {}
    by_shard = _owners(tx, scheduler, epochs)
    owners, left_behind = {*by_shard.values()}, _used(tx, [shard for shard, one in by_shard.items() if one is None])
    if None not in owners:
        tx.limits.leave({owner for owner in owners if owner is not None})
    bounds = less_holds(tx.limits.all(), tx.limits.holds())
    there = tx.limits.portions(asked)
    new: dict[str, Portion] = {}
    found: dict[str, tuple[int, int]] = {}
    awaits = False  # whether a limit with a later name is about to come
    for name, (own, kept) in sorted(asked.items(), reverse=True):
        portions = dict(there.get(name, {}))
        had = portions.pop(scheduler, _NONE)
        own = own._replace(size=had.size, looks=had.looks)  # noqa: PLW2901 - with what the store knows of it
        most = max(0, (bound_of(name, bounds) or 0) - left_behind[name])
        if name not in bounds and not own.used and not own.wanted:
            most = 0  # the names of a family come and go
        share = shared(most, own, kept, list(portions.values()), holds=awaits)
        awaits |= own.lacks and own.heaviest + sum(one.used for one in portions.values()) <= most
        own = own._replace(size=share.size if None not in owners else max(share.size, had.size))  # noqa: PLW2901
        if (kept_now := own._replace(looks=had.looks + 1 if own.lacks else 0)) != had:
            new[name] = kept_now
        found[name] = share.cap, own.size
    tx.limits.keep(scheduler, new)
    return found


def inherit(tx: Transaction, scheduler: str, shards: Collection[int]) -> None:
    """Add what the attempts of these shards use to the portions of the scheduler that takes them."""
    if used := _used(tx, shards):
        tx.limits.turn()
        had = tx.limits.of(scheduler)
        more = {name: had.get(name, _NONE) for name in used}
        tx.limits.keep(scheduler, {name: one._replace(size=one.size + used[name]) for name, one in more.items()})


def declare(tx: Transaction, scheduler: str, shards: Collection[int], limits: OwnPortions) -> None:
    """Make the portions of a scheduler what its attempts use, once its book was read."""
    read_bounds(tx, limits)
    if not limits.bounds and not limits.used and not tx.limits.of(scheduler):
        return
    tx.limits.turn()
    had = tx.limits.of(scheduler)  # with what a trade of the last book has just written
    is_settled = None not in _owners(tx, scheduler, shards).values()
    sizes = {name: limits.used[name] for name in had.keys() | limits.used.keys()}
    if not is_settled:
        sizes = {name: max(size, had.get(name, _NONE).size) for name, size in sizes.items()}
    tx.limits.keep(scheduler, {name: Portion(size, limits.used[name]) for name, size in sizes.items()})
    limits.caps = {name: limits.used[name] for name, size in sizes.items() if size}  # unused ones are to be given back


def _owners(tx: Transaction, scheduler: str, known: Collection[int]) -> dict[int, str | None]:
    """Return the owner of each shard. One that names this scheduler has none, unless its book knows the shard."""
    return {
        row.shard: None if row.owner == scheduler and row.shard not in known else row.owner for row in tx.shards.all()
    }


def _used(tx: Transaction, shards: Collection[int]) -> Counter[str]:
    return taken(tx.limits.in_flight(shards), tx.limits.kept(shards)) if shards else Counter()


_AT_ONCE = 2_000


def take_limits(tick: Tick, row: TaskRow, line: Lane) -> None:
    """Take the tokens of a task that is about to be ordered, and the limits that it keeps."""
    limits = tick.book.limits
    tick.rely_on_all_shards()
    limits.start(row, line, tick.now)
    uses = [use for use in limits.needed(row) if use.keep != ATTEMPT]
    kept = [KeptLimit(row.run, row.n, use.name, use.weight, row.shard, tick.now) for use in uses]
    for one in kept:
        limits.keep(one)
        tick.changes.kept.append(one)


def give_back(tick: Tick) -> None:
    """Free the limits of the tasks that this tick has ended, unless they go on again."""
    limits = tick.book.limits
    if limits.kept:
        tasks = [row.ref for row in tick.finished if row.finished_at is not None]
        tick.changes.given_back += [(*keeper, name) for keeper in tasks for name in limits.give_back(keeper)]


def reline_soon(tick: Tick, run: RunId) -> None:
    """Have the ready tasks of a run sorted into their lines anew: what blocks their lines holds for them no more."""
    tick.changes.wanted.append(Wish(run, "reline", tick.now))
    tick.book.look_by(tick.now)


def reline(tick: Tick, run: RunRow, intent: Intent) -> bool:
    """Sort some ready tasks of a run into their lines, and leave the others to a further intent."""
    first = int(intent.detail or 0)
    stored = tick.tx.tasks.ready_of_run(run.id, _AT_ONCE, range(first, first + _AT_ONCE))
    for row in map(tick.row, sound(tick.book, stored, tick.now)):
        if row.state is State.READY and (profile := first_profile(tick.book, row)) != row.profile:
            tick.amend(row, profile=profile)
    if tick.tx.tasks.ready_of_run(run.id, 1, range(first + _AT_ONCE, 2**31 - 1)):
        tick.changes.wanted.append(Wish(run.id, "reline", tick.now, detail=str(first + _AT_ONCE)))
    return True
