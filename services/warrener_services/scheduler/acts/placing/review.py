"""The review, once a second: what admins have set, charges, blocked lines, and requirements without a match."""

from __future__ import annotations

from datetime import timedelta
from itertools import islice

from warrener.lanes import Lane, line_of
from warrener.rules.alerts import Alert, AlertKind
from warrener.rules.placing.amounts import ONE_SLOT
from warrener.rules.profiles import Profile, profile_text, read_profile
from warrener.runs import site_name
from warrener.store.tasks import TaskRow
from warrener.workflows.matching import none_matches
from warrener_services.scheduler.acts.placing.candidates import bare_place, plain_candidate
from warrener_services.scheduler.acts.portions import read_bounds
from warrener_services.scheduler.book.lines import LIMIT, MATCH, PAUSE, RATE, blocked_on
from warrener_services.scheduler.tick.admin_files import read_scheduling_file
from warrener_services.scheduler.tick.tick import Tick

_EVERY = timedelta(seconds=1)
_SAVED_ALONE_EVERY = timedelta(seconds=10)
_COMMITTED_WITHIN = timedelta(seconds=2)
_FADED_EVERY = timedelta(seconds=30)
_MATCHED_EVERY = timedelta(seconds=5)
"""A new scheduler has heard its workers by then."""
_MOST_MATCHED = 100


def review(tick: Tick) -> None:
    """Take in what people and other schedulers have changed, if it is time."""
    book, limits = tick.book, tick.book.limits
    if limits.looked_at is not None and tick.now - limits.looked_at < _EVERY:
        return
    limits.looked_at = tick.now
    read_scheduling_file(book, tick.tx)
    tick.changes.lapsed = [hold for hold in read_bounds(tick.tx, limits) if hold.until <= tick.now]

    def waits(name: Lane) -> bool:
        return (line := book.lines.get(name)) is not None and blocked_on(line) in ("", LIMIT, RATE)

    limits.review(waits, tick.now - book.scheduling.file.max_pass)
    for name, _ in limits.overdue.values():
        book.lines.stir(name)
    book.lines.wake_all(LIMIT, RATE, PAUSE, MATCH)
    if (shares := book.scheduling.file.shares) is not None:
        _exchange_charges(tick, shares.half_life.total_seconds())
    book.matched_at = book.matched_at or tick.now
    if tick.now - book.matched_at >= _MATCHED_EVERY:
        book.matched_at = tick.now
        _tell_unmatched(tick)


def _exchange_charges(tick: Tick, half_life_s: float) -> None:
    """Write our charges, and read those of the others. A new scheduler lets all who wait begin alike."""
    book, charges, now = tick.book, tick.book.charges, tick.now
    if charges.saved_at is None:
        charges.known, charges.saved_at, charges.faded_at = {row[:3]: row for row in tick.tx.limits.charges()}, now, now
    if book.peers.others or now - charges.saved_at >= _SAVED_ALONE_EVERY:
        rows = tick.tx.limits.charges(charges.saved_at - _COMMITTED_WITHIN, but=book.peers.name)
        charges.take_in(book.lines, rows, half_life_s)
        tick.changes.charges, charges.saved_at = charges.to_save(book.peers.name, now, half_life_s), now
    if now - (charges.faded_at or now) >= _FADED_EVERY:
        charges.fade(book.lines, now, half_life_s)


def _tell_unmatched(tick: Tick) -> None:
    """Tell the admins of ready tasks that no known worker could do, and when that is over."""
    book, firsts = tick.book, dict[str, TaskRow]()
    for line in book.lines:
        if (line.profile.asks or line.profile.need != ONE_SLOT) and (row := line.window.first) is not None:
            asked = Profile(need=line.profile.need, asks=line.profile.asks)
            firsts.setdefault(line_of(line.lane, "", row.site, profile_text(asked)), row)
    before, book.unmatched = book.unmatched, set()
    for subject, row in islice(firsts.items(), _MOST_MATCHED):
        workers = [one for one in book.fleet.known_of(row.lane) if row.site in ("", site_name(one.site))]
        one = plain_candidate(book, row, read_profile(row.profile).need, None)
        is_known = workers and all(worker.is_described for worker in workers)
        says = none_matches(one, [bare_place(worker, worker.whole) for worker in workers]) if is_known else None
        if says or (not is_known and subject in before):
            book.unmatched.add(subject)
        if says and subject not in before:
            text = f"no known worker could do {row.name} of {row.workflow}; it waits for one"
            look = f"warrener why {row.run}"
            tick.alert(Alert(AlertKind.NO_MATCH, subject, text, cause=says, look=look, owner=row.owner or ""))
    for subject in sorted(before - book.unmatched):
        tick.alert(Alert(AlertKind.NO_MATCH, subject, "a worker could do these tasks, or they are gone", over=True))
