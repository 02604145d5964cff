"""A look into the store, once a second: new runs, intents, due tasks, and silent workers."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from datetime import timedelta
from typing import TypeVar

from warrener.core.ids import RunId
from warrener.core.task_states import State
from warrener.db.rows.commands import Intent
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import TaskRow
from warrener_services.scheduler.dispatch.periodic_checks import review
from warrener_services.scheduler.handlers import commands
from warrener_services.scheduler.handlers.host_restrictions import look_at_restraints
from warrener_services.scheduler.handlers.submissions import take_up
from warrener_services.scheduler.handlers.timers import on_due, recall_overbooked
from warrener_services.scheduler.handlers.worker_failures import notice_silence
from warrener_services.scheduler.lifecycle.admission import recheck_waiting
from warrener_services.scheduler.lifecycle.lost_sites import look_at_stranded
from warrener_services.scheduler.state.validation import sound
from warrener_services.scheduler.tick.tick import Tick

T = TypeVar("T")

LOOK_EVERY = timedelta(seconds=1)
"""How often the scheduler looks into the store without a wake-up."""
LIFTED_A_LOOK = 2_000
"""How many tasks age lifts at a look. More: longer ticks; fewer: a long line is lifted late."""
MOST_PARKED, MOST_PARKED_BYTES = 10_000, 256 * 1024 * 1024
"""How many parked messages are kept, and how large they may be together. The oldest go first."""
_FILLED_A_TICK = 200
"""How many windows a tick fills: there may be one for each limit, and a scheduler begins with all of them empty."""
_LIMIT = 500
_DUE = 100
"""How many due tasks a tick takes. Otherwise 10,000 leases that are extended together would delay a submission."""


def is_time(tick: Tick) -> bool:
    """Tell whether it is time to look into the store."""
    book = tick.book
    return bool(book.epochs) and book.look_at is not None and tick.now >= book.look_at


def look_around(tick: Tick) -> None:
    """Look into the store if it is time: new runs, intents, due tasks."""
    book = tick.book
    if not is_time(tick):
        return
    book.look_at = tick.now + LOOK_EVERY
    if book.has_parked:
        tick.tx.evidence.trim_parked(MOST_PARKED, MOST_PARKED_BYTES)
        book.has_parked = False
    look_at_restraints(tick)
    review(tick)
    notice_silence(tick)
    recheck_waiting(tick)
    limit = _LIMIT + len(book.aside)  # rows that were left aside must not hide the rows behind them
    accepted = tick.tx.runs.accepted(book.epochs, limit)
    _expand_accepted(tick, accepted, limit)
    wanted = tick.tx.intents.pending(book.epochs, limit)
    begun: set[RunId] = set()  # runs with an intent that takes longer: the next one has to wait for it
    in_parts = {run for run, growth in book.growths.items() if growth.intent is not None}
    for intent in _each(
        tick, _in_order(tick, _with_quiet_intents(tick, wanted, limit)), lambda intent: (intent.run, intent.id)
    ):
        if intent.run in in_parts or intent.id in tick.changes.done:
            continue
        if not tick.full and (intent.run not in begun or _overtakes_rerun(tick, intent)) and _carry_out(tick, intent):
            tick.changes.done.append(intent.id)
        else:
            begun.add(intent.run)
            tick.runs.halfway.append("scheduler.intent-begun")
    due_limit = _DUE + len(book.aside)
    due = tick.tx.tasks.due(book.epochs, tick.now, due_limit)
    _handle_due(tick, due, due_limit)
    recall_overbooked(tick)
    look_at_stranded(tick)
    is_page_full = limit in (len(accepted), len(wanted)) or len(due) == due_limit
    if (is_page_full and tick.cpu.retry_at is None) or tick.full or tick.changes.wanted:
        book.look_at = tick.now  # there may be more
    elif any(not run.tasks and book.owns(run.shard) for run in tick.runs.new.values()):
        book.look_at = tick.now  # this look could not see them yet


def _expand_accepted(tick: Tick, page: Sequence[tuple[RunRow, str | None]], limit: int) -> None:
    """Expand accepted runs, those of quiet workflows first, even if they are queued behind this page."""
    found = {run.id: (run, definition) for run, definition in page}
    # A page of long definitions is cut short, so its length does not show whether there are more runs.
    for exclusion in tick.cpu.exclusions("runs") if page else ():
        found |= {one[0].id: one for one in tick.tx.runs.accepted(tick.book.epochs, limit, exclusion)}
    tick.cpu.next_phase()
    in_turn = sorted(found.values(), key=lambda one: tick.cpu.tier(one[0]))
    for run, definition in _each(tick, in_turn, lambda one: one[0].id):
        if not tick.full and tick.cpu.allows(run):
            with tick.cpu.step(run):
                take_up(tick, run, definition)
    tick.cpu.next_phase()


def _with_quiet_intents(tick: Tick, page: Sequence[Intent], limit: int) -> list[Intent]:
    """Return a page of intents, followed by those of quiet workflows that are queued behind it."""
    found = {one.id: one for one in page}
    for exclusion in tick.cpu.exclusions("intents") if len(page) == limit else ():
        found |= {one.id: one for one in tick.tx.intents.pending(tick.book.epochs, limit, exclusion)}
    return [found[key] for key in sorted(found)]


def _overtakes_rerun(tick: Tick, intent: Intent) -> bool:
    """Return whether an intent goes ahead of a rerun that waits for tasks to end. That wait may depend on it."""
    may_unblock = intent.what in ("cancel", "pause", "resume", "approve", "reject")
    return may_unblock and any(run.rerun_pending for run in tick.runs.named({intent.run}).values())


def _carry_out(tick: Tick, intent: Intent) -> bool:
    """Carry out a command if the CPU budget allows it; return whether it is done. A cancel never waits."""
    run = tick.runs.named({intent.run}).get(intent.run)
    if run is None:
        return True
    if intent.what != "cancel" and not tick.cpu.allows(run):
        return False
    with tick.cpu.step(run):
        return commands.on_intent(tick, intent)


def _handle_due(tick: Tick, page: Sequence[TaskRow], limit: int) -> None:
    """Handle due tasks, those of quiet workflows first, even if they are queued behind this page."""
    found = {row.ref: row for row in page}
    for exclusion in tick.cpu.exclusions("tasks") if len(page) == limit else ():
        found |= {row.ref: row for row in tick.tx.tasks.due(tick.book.epochs, tick.now, limit, exclusion)}
    tick.cpu.next_phase()
    for row in _workable(tick, sorted(found.values(), key=tick.cpu.tier)):
        # A task that has to wait keeps its place in the queue, and costs no write.
        if row.state is not State.WAITING or not row.templated or tick.cpu.allows(row):
            on_due(tick, row)


def _workable(tick: Tick, due: Sequence[TaskRow]) -> Iterator[TaskRow]:
    """Yield the sound rows, and all cancelled ones: a cancel is how a person gets rid of a damaged task."""
    yield from _each(tick, [row for row in due if row.state is State.CANCELLING], lambda row: (*row.ref, "cancel"))
    others = [row for row in due if row.state is not State.CANCELLING]
    yield from _each(tick, sound(tick.book, others, tick.now), lambda row: row.ref)


def _in_order(tick: Tick, wanted: Sequence[Intent]) -> Iterator[Intent]:
    """Yield the intents that are not behind one of the same run that is left aside; only a cancel overtakes it."""
    stuck: set[RunId] = set()
    for intent in wanted:
        if tick.book.is_aside((intent.run, intent.id), tick.now):
            stuck.add(intent.run)
        elif intent.run not in stuck or intent.what == "cancel":
            yield intent


def lift(tick: Tick) -> None:
    """Lift ready tasks by their age, in the store; a bounded number at a look, before any task moves."""
    for lane in tick.tx.tasks.lift(tick.book.epochs, tick.now, LIFTED_A_LOOK):
        tick.book.lines.stir(lane).overtaken()


def try_again(tick: Tick) -> None:
    """Read the ready tasks again that were left aside long enough: the windows went on without them."""
    if tick.book.ends_aside(tick.now):
        tick.book.maps.look_at_all()
        for lane in tick.tx.tasks.ready_lanes(tick.book.epochs):
            tick.book.lines.stir(lane).overtaken()


def refill(tick: Tick) -> None:
    """Fill windows that run low from the store; of very many, the others in the next ticks."""
    book = tick.book
    low = book.lines.low(_FILLED_A_TICK)
    if len(low) == _FILLED_A_TICK:
        book.look_by(tick.now)
    for line in low:
        window = book.lines.stir(line.name)
        limit = window.capacity + len(book.aside)  # rows that were left aside must not hide the rows behind them
        shards = window.shards if window.shards is not None and len(window.shards) == 1 else book.epochs
        stored = tick.tx.tasks.ready(shards, line.name, limit)
        rows = [_known(tick, row) for row in sound(book, stored, tick.now) if not book.is_aside(row.ref, tick.now)]
        for gone in window.refill(rows, max(1, limit - len(stored) + len(rows))):
            book.ready.pop(gone.ref, None)
        book.ready.update((row.ref, row) for row in rows)


def _known(tick: Tick, loaded: TaskRow) -> TaskRow:
    """Return the one object of a ready task, at the level that the store has."""
    row = tick.book.ready.get(loaded.ref, loaded)
    row.level = loaded.level
    return row


def _each(tick: Tick, items: Iterable[T], name: Callable[[T], Hashable]) -> Iterator[T]:
    """Go through rows of the store, without those left aside; note the row at work."""
    for item in items:
        if not tick.book.is_aside(name(item), tick.now):
            tick.doing = name(item)
            yield item
    tick.doing = None
