"""The review, once a second: what admins have set, charges, blocked lines, and requirements without a match."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import datetime, timedelta
from functools import lru_cache, partial
from itertools import islice

from warrener.core.run_states import site_name
from warrener.core.task_queues import Lane
from warrener.db.base import Transaction
from warrener.db.rows.alerts import AlertFilter
from warrener.db.rows.tasks import TaskRow
from warrener.scheduling.alerts import Alert, AlertKind
from warrener.scheduling.placement.costs import Place, misfit
from warrener.scheduling.placement.resources import ONE_SLOT, Amounts
from warrener.scheduling.scheduling_key import read_profile
from warrener.workflow.worker_matching import MatchBudget, none_matches
from warrener_services.scheduler.dispatch.budget import in_reserve, is_strict
from warrener_services.scheduler.dispatch.candidates import bare_place, plain_candidate
from warrener_services.scheduler.dispatch.limits import read_bounds
from warrener_services.scheduler.dispatch.sites import site_of
from warrener_services.scheduler.state.ready_queues import LIMIT, PAUSE, RATE, ROOM, blocked_on
from warrener_services.scheduler.state.scheduler_state import Book
from warrener_services.scheduler.state.workers.models import KnownWorker
from warrener_services.scheduler.tick.config_files import read_scheduling_file
from warrener_services.scheduler.tick.tick import Tick

_EVERY = timedelta(seconds=1)
_SAVED_ALONE_EVERY = timedelta(seconds=10)
_COMMITTED_WITHIN = timedelta(seconds=2)
_FADED_EVERY = timedelta(seconds=30)
_MATCHED_EVERY = timedelta(seconds=5)
"""A new scheduler has heard its workers by then."""
_MOST_MATCHED = 100
_BROKEN_FOR = timedelta(seconds=5)
"""What other schedulers have said about their tasks may be a few seconds old."""


def review(tick: Tick) -> None:
    """Take in what people and other schedulers have changed, if it is time."""
    book, limits = tick.book, tick.book.limits
    if limits.looked_at is not None and tick.now - limits.looked_at < _EVERY:
        return
    limits.looked_at = tick.now
    read_scheduling_file(book, tick.tx)
    tick.changes.lapsed = [hold for hold in read_bounds(tick.tx, limits) if hold.until <= tick.now]
    limits.review(partial(_waits, book), partial(_has_worker, tick), tick.now - book.scheduling.file.max_pass)
    for one in limits.overdue.values():
        book.lines.stir(one.line)
    book.lines.wake_all(LIMIT, RATE, PAUSE)
    book.fleet.has_changed = True  # also by what nobody announces: free disk space, the end of a drain
    if book.scheduling.file.shares is not None:
        _exchange_charges(tick)
    _alert_broken_reserves(tick)
    book.matched_at = book.matched_at or tick.now
    if tick.now - book.matched_at >= _MATCHED_EVERY:
        book.matched_at = tick.now
        _tell_unmatched(tick)


def broken_reserves(tx: Transaction, now: datetime) -> dict[Lane, tuple[datetime, bool]]:
    """Return the lanes with an open alert about their reserve, as `Book.broken_reserves` has them."""
    alerts = tx.alerts.list(AlertFilter(kinds=[AlertKind.RESERVE_BROKEN]))
    return {Lane(row.alert.subject): (now, True) for row in alerts if row.over_at is None}


def _alert_broken_reserves(tick: Tick) -> None:
    """Alert while other classes fill strictly reserved slots, which a race or a lost worker can cause."""
    book, broken = tick.book, tick.book.broken_reserves
    for lane in sorted(map(Lane, {*book.scheduling.file.reserves, *broken})):
        taken = _taken_from_reserve(tick, lane)
        if taken is None:
            continue
        since, is_alerted = broken.pop(lane, (tick.now, False))
        if taken:
            is_due = tick.now - since >= _BROKEN_FOR
            broken[lane] = since, is_alerted or is_due
            if is_due and not is_alerted:
                text = f"Tasks of other classes fill {taken} of the strictly reserved slots of {lane} until they end."
                cause = "Several schedulers dispatched tasks at the same moment, or the lane has lost slots."
                tick.alert(Alert(AlertKind.RESERVE_BROKEN, lane, text, cause=cause, look="warrener scheduling"))
        elif is_alerted:
            tick.alert(Alert(AlertKind.RESERVE_BROKEN, lane, f"The reserve of {lane} is restored.", over=True))


def _taken_from_reserve(tick: Tick, lane: Lane) -> int | None:
    """Return how many strictly reserved slots of a lane other classes fill; None while no worker is known."""
    book, now = tick.book, tick.now
    if not is_strict(book, lane):
        return 0
    if not (workers := book.fleet.of_lane(lane, now)):
        return None
    sites = len({worker.site for worker in workers})
    slots = sum(worker.slots for worker in workers) + book.fleet.taken_beyond(lane, book.used, now)
    demands = [one.lanes[lane] for one in book.peers.demands(now) if lane in one.lanes]
    used = book.lanes[lane].in_flight - in_reserve(book, lane, sites) + sum(one.beside_reserves for one in demands)
    return max(0, used - book.scheduling.file.open_slots(lane, "", slots, sites))


def _waits(book: Book, name: Lane) -> bool:
    """Tell whether a line still wants its limits. A heavy task does so while room is made for it."""
    line = book.lines.get(name)
    if line is None:
        return False
    return blocked_on(line) in ("", LIMIT, RATE) or (blocked_on(line) == ROOM and line.profile.need != ONE_SLOT)


def _has_worker(tick: Tick, name: Lane) -> bool:
    line = tick.book.lines.get(name)
    if line is None or (row := line.window.first) is None:
        return False
    one = plain_candidate(tick.book, row, line.profile.need, site_of(tick, row))
    return any(misfit(one, bare_place(its, its.slots)) is None for its in tick.book.fleet.of_lane(line.lane, tick.now))


def _exchange_charges(tick: Tick) -> None:
    """Write our charges, and read those of the others. A new scheduler lets all who wait begin alike."""
    book, charges, now = tick.book, tick.book.charges, tick.now
    if charges.saved_at is None:
        charges.known, charges.saved_at, charges.faded_at = {row[:3]: row for row in tick.tx.limits.charges()}, now, now
    if book.peers.others or now - charges.saved_at >= _SAVED_ALONE_EVERY:
        rows = tick.tx.limits.charges(charges.saved_at - _COMMITTED_WITHIN, but=book.peers.name)
        charges.take_in(book.lines, rows)
        tick.changes.charges, charges.saved_at = charges.to_save(book.peers.name, now), now
    if now - (charges.faded_at or now) >= _FADED_EVERY:
        charges.fade(book.lines, now)


@lru_cache(maxsize=4096)
def _subject(lane: Lane, site: str, need: Amounts, asks: str) -> str:
    """Name tasks that ask for the same: `job, 2 GPUs, requirements 3fa9c1d2`."""
    return ", ".join(
        filter(None, [lane, site and f"site {site}", *need.beyond(ONE_SLOT), asks and f"requirements {asks[:8]}"])
    )


def _bare(workers: Iterable[KnownWorker]) -> Iterator[Place]:
    return (bare_place(worker, worker.whole) for worker in workers)


def _tell_unmatched(tick: Tick) -> None:
    """Tell the admins of ready tasks that no known worker could do, and when that is over."""
    book, firsts = tick.book, dict[str, TaskRow]()
    for line in book.lines:
        if (line.profile.asks or line.profile.need != ONE_SLOT) and (row := line.window.first) is not None:
            firsts.setdefault(_subject(line.lane, row.site, line.profile.need, line.profile.asks), row)
    before, book.unmatched, budget = book.unmatched, set(), MatchBudget()
    for subject, row in islice(firsts.items(), _MOST_MATCHED):
        workers = [one for one in book.fleet.known_of(row.lane) if row.site in ("", site_name(one.site))]
        one = plain_candidate(book, row, read_profile(row.profile).need, None)
        is_described = workers and all(worker.is_described for worker in workers)
        matches = budget.matches(one, _bare(workers)) if is_described else None
        says = none_matches(one, [*_bare(workers)]) if matches is False else None
        if says or (matches is None and subject in before):
            book.unmatched.add(subject)
        if says and subject not in before:
            text = f"no known worker could do {row.name} of {row.workflow}; it waits for one"
            look = f"warrener why {row.run}"
            tick.alert(Alert(AlertKind.NO_MATCH, subject, text, cause=says, look=look, owner=row.owner))
    for subject in sorted(before - book.unmatched):
        tick.alert(Alert(AlertKind.NO_MATCH, subject, "a worker could do these tasks, or they are gone", over=True))
