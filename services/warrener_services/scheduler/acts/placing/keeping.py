"""Limits that a task keeps beyond an attempt: rows that come with an order, and go with an end."""

from __future__ import annotations

from warrener.ids import RunId
from warrener.lanes import Lane
from warrener.rules.limits import ATTEMPT
from warrener.states import State
from warrener.store.intents import Intent, Wish
from warrener.store.limits import KeptLimit
from warrener.store.runs import RunRow
from warrener.store.tasks import TaskRow
from warrener_services.scheduler.book.soundness import sound
from warrener_services.scheduler.tick.profiles import first_profile
from warrener_services.scheduler.tick.tick import Tick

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
