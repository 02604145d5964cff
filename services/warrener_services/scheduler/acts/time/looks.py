"""The looks for schedules and runs whose time has come: when the next is due, and once a second in any case.

They are apart from the other looks into the store, which each submission to a gateway causes.
"""

from __future__ import annotations

from datetime import timedelta

from warrener.store.schedules import home_shard
from warrener_services.scheduler.acts.store_news import LOOK_EVERY
from warrener_services.scheduler.tick.tick import Tick

from .schedules import fire_due
from .starts import start_due

_GATHER = timedelta(seconds=0.25)
"""The least time between two looks that keep up. Longer: fewer ticks for many schedules, and later fires."""


def keep_time(tick: Tick) -> bool:
    """Look if it is time; return whether it was."""
    book, now = tick.book, tick.now
    if not book.epochs or (book.fire_at is not None and now < book.fire_at <= now + LOOK_EVERY):
        return False
    by = now + 2 * LOOK_EVERY
    first = min(filter(None, (start_due(tick, by), fire_due(tick, by), by)))
    book.is_firing = first < by
    book.fire_at = now if first <= now else min(max(first, now + _GATHER), now + LOOK_EVERY)
    return True


def stir_schedules(tick: Tick) -> None:
    """Stir the schedules of the runs that have ended or wait for a slot, and be awake for the next fire."""
    book = tick.book
    ended = {run.origin_schedule for run in tick.runs.ended if run.origin is not None}
    if names := ended | tick.runs.stirred:
        tick.changes.stirred = [(home_shard(name, tick.terms.shards), name) for name in sorted(names)]
        book.fire_at, book.is_firing = min(book.fire_at or tick.now, tick.now + _GATHER), True
    if book.is_firing:
        book.look_by(book.fire_at)
