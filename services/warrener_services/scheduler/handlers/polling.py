"""A look into the store, once a second: new runs, intents, due tasks, and silent workers."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from datetime import timedelta
from typing import TypeVar

from warrener.core.ids import RunId
from warrener.core.task_states import TaskState
from warrener.db.rows.commands import RunCommand
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import TaskRow
from warrener_services.scheduler.dispatch.periodic_checks import run_periodic_checks
from warrener_services.scheduler.handlers import commands
from warrener_services.scheduler.handlers.host_restrictions import poll_host_restrictions
from warrener_services.scheduler.handlers.submissions import expand_accepted_run
from warrener_services.scheduler.handlers.timers import handle_due_task, recall_overbooked
from warrener_services.scheduler.handlers.worker_failures import detect_silent_workers
from warrener_services.scheduler.lifecycle.admission import recheck_waiting
from warrener_services.scheduler.lifecycle.lost_sites import poll_lost_sites
from warrener_services.scheduler.state.validation import filter_valid_tasks
from warrener_services.scheduler.tick.tick import Tick

T = TypeVar("T")

POLL_INTERVAL = timedelta(seconds=1)
"""How often the scheduler looks into the store without a wake-up."""
MAX_AGED_PER_POLL = 2_000
"""How many tasks age lifts at a look. More: longer ticks; fewer: a long line is lifted late."""
MAX_DEAD_LETTERS, MAX_DEAD_LETTER_BYTES = 10_000, 256 * 1024 * 1024
"""How many parked messages are kept, and how large they may be together. The oldest go first."""
_MAX_REFILLS_PER_TICK = 200
"""How many windows a tick fills: there may be one for each limit, and a scheduler begins with all of them empty."""
_PAGE_SIZE = 500
_DUE_BATCH_SIZE = 100
"""How many due tasks a tick takes. Otherwise 10,000 leases that are extended together would delay a submission."""


def is_poll_due(tick: Tick) -> bool:
    """Tell whether it is time to look into the store."""
    state = tick.state
    return bool(state.epochs) and state.next_poll_at is not None and tick.now >= state.next_poll_at


def poll_database(tick: Tick) -> None:
    """Look into the store if it is time: new runs, intents, due tasks."""
    state = tick.state
    if not is_poll_due(tick):
        return
    state.next_poll_at = tick.now + POLL_INTERVAL
    if state.has_new_dead_letters:
        tick.tx.diagnostics.trim_dead_letters(MAX_DEAD_LETTERS, MAX_DEAD_LETTER_BYTES)
        state.has_new_dead_letters = False
    poll_host_restrictions(tick)
    run_periodic_checks(tick)
    detect_silent_workers(tick)
    recheck_waiting(tick)
    limit = _PAGE_SIZE + len(state.quarantined_rows)  # rows that were left aside must not hide the rows behind them
    accepted = tick.tx.runs.list_accepted(state.epochs, limit)
    _expand_accepted(tick, accepted, limit)
    pending = tick.tx.commands.list_pending(state.epochs, limit)
    in_progress: set[RunId] = set()  # runs with an intent that takes longer: the next one has to wait for it
    chunked = {run for run, expansion in state.expansions.items() if expansion.command is not None}
    for command in _iter_unquarantined(
        tick,
        _iter_runnable_commands(tick, _with_quiet_intents(tick, pending, limit)),
        lambda command: (command.run, command.id),
    ):
        if command.run in chunked or command.id in tick.changes.done_commands:
            continue
        if (
            not tick.is_full
            and (command.run not in in_progress or _overtakes_rerun(tick, command))
            and _run_command(tick, command)
        ):
            tick.changes.done_commands.append(command.id)
        else:
            in_progress.add(command.run)
            tick.runs.crash_points.append("scheduler.intent-begun")
    due_limit = _DUE_BATCH_SIZE + len(state.quarantined_rows)
    due = tick.tx.tasks.list_due(state.epochs, tick.now, due_limit)
    _handle_due(tick, due, due_limit)
    recall_overbooked(tick)
    poll_lost_sites(tick)
    is_page_full = limit in (len(accepted), len(pending)) or len(due) == due_limit
    if (is_page_full and tick.cpu.retry_at is None) or tick.is_full or tick.changes.forwarded_commands:
        state.next_poll_at = tick.now  # there may be more
    elif any(not run.tasks and state.owns(run.shard) for run in tick.runs.new.values()):
        state.next_poll_at = tick.now  # this look could not see them yet


def _expand_accepted(tick: Tick, page: Sequence[tuple[RunRow, str | None]], limit: int) -> None:
    """Expand accepted runs, those of quiet workflows first, even if they are queued behind this page."""
    found = {run.id: (run, definition) for run, definition in page}
    # A page of long definitions is cut short, so its length does not show whether there are more runs.
    for exclusion in tick.cpu.get_exclusions("runs") if page else ():
        found |= {entry[0].id: entry for entry in tick.tx.runs.list_accepted(tick.state.epochs, limit, exclusion)}
    tick.cpu.next_phase()
    by_tier = sorted(found.values(), key=lambda entry: tick.cpu.get_tier(entry[0]))
    for run, definition in _iter_unquarantined(tick, by_tier, lambda entry: entry[0].id):
        if not tick.is_full and tick.cpu.allows(run):
            with tick.cpu.step(run):
                expand_accepted_run(tick, run, definition)
    tick.cpu.next_phase()


def _with_quiet_intents(tick: Tick, page: Sequence[RunCommand], limit: int) -> list[RunCommand]:
    """Return a page of intents, followed by those of quiet workflows that are queued behind it."""
    found = {entry.id: entry for entry in page}
    for exclusion in tick.cpu.get_exclusions("intents") if len(page) == limit else ():
        found |= {entry.id: entry for entry in tick.tx.commands.list_pending(tick.state.epochs, limit, exclusion)}
    return [found[key] for key in sorted(found)]


def _overtakes_rerun(tick: Tick, command: RunCommand) -> bool:
    """Return whether an intent goes ahead of a rerun that waits for tasks to end. That wait may depend on it."""
    may_unblock = command.what in ("cancel", "pause", "resume", "approve", "reject")
    return may_unblock and any(run.rerun_pending for run in tick.runs.read_many({command.run}).values())


def _run_command(tick: Tick, command: RunCommand) -> bool:
    """Carry out a command if the CPU budget allows it; return whether it is done. A cancel never waits."""
    run = tick.runs.read_many({command.run}).get(command.run)
    if run is None:
        return True
    if command.what != "cancel" and not tick.cpu.allows(run):
        return False
    with tick.cpu.step(run):
        return commands.handle_command(tick, command)


def _handle_due(tick: Tick, page: Sequence[TaskRow], limit: int) -> None:
    """Handle due tasks, those of quiet workflows first, even if they are queued behind this page."""
    found = {row.ref: row for row in page}
    for exclusion in tick.cpu.get_exclusions("tasks") if len(page) == limit else ():
        found |= {row.ref: row for row in tick.tx.tasks.list_due(tick.state.epochs, tick.now, limit, exclusion)}
    tick.cpu.next_phase()
    for row in _iter_valid_tasks(tick, sorted(found.values(), key=tick.cpu.get_tier)):
        # A task that has to wait keeps its place in the queue, and costs no write.
        if row.state is not TaskState.WAITING or not row.templated or tick.cpu.allows(row):
            handle_due_task(tick, row)


def _iter_valid_tasks(tick: Tick, due: Sequence[TaskRow]) -> Iterator[TaskRow]:
    """Yield the sound rows, and all cancelled ones: a cancel is how a person gets rid of a damaged task."""
    yield from _iter_unquarantined(
        tick, [row for row in due if row.state is TaskState.CANCELLING], lambda row: (*row.ref, "cancel")
    )
    others = [row for row in due if row.state is not TaskState.CANCELLING]
    yield from _iter_unquarantined(tick, filter_valid_tasks(tick.state, others, tick.now), lambda row: row.ref)


def _iter_runnable_commands(tick: Tick, pending: Sequence[RunCommand]) -> Iterator[RunCommand]:
    """Yield the intents that are not behind one of the same run that is left aside; only a cancel overtakes it."""
    stuck: set[RunId] = set()
    for command in pending:
        if tick.state.is_quarantined((command.run, command.id), tick.now):
            stuck.add(command.run)
        elif command.run not in stuck or command.what == "cancel":
            yield command


def age_priorities(tick: Tick) -> None:
    """Lift ready tasks by their age, in the store; a bounded number at a look, before any task moves."""
    for ready_queue in tick.tx.tasks.age_priorities(tick.state.epochs, tick.now, MAX_AGED_PER_POLL):
        tick.state.ready_queues.edit_window(ready_queue).mark_stale()


def retry_quarantined_rows(tick: Tick) -> None:
    """Read the ready tasks again that were left aside long enough: the windows went on without them."""
    if tick.state.expire_row_quarantines(tick.now):
        tick.state.maps.mark_all_pending()
        for ready_queue in tick.tx.tasks.list_ready_queues(tick.state.epochs):
            tick.state.ready_queues.edit_window(ready_queue).mark_stale()


def refill_windows(tick: Tick) -> None:
    """Fill windows that run low from the store; of very many, the others in the next ticks."""
    state = tick.state
    low = state.ready_queues.take_to_refill(_MAX_REFILLS_PER_TICK)
    if len(low) == _MAX_REFILLS_PER_TICK:
        state.schedule_poll(tick.now)
    for ready_queue in low:
        window = state.ready_queues.edit_window(ready_queue.name)
        limit = window.capacity + len(
            state.quarantined_rows
        )  # rows that were left aside must not hide the rows behind them
        shards = window.shards if window.shards is not None and len(window.shards) == 1 else state.epochs
        stored = tick.tx.tasks.list_ready(shards, ready_queue.name, limit)
        rows = [
            _get_cached_row(tick, row)
            for row in filter_valid_tasks(state, stored, tick.now)
            if not state.is_quarantined(row.ref, tick.now)
        ]
        for evicted in window.refill(rows, max(1, limit - len(stored) + len(rows))):
            state.ready.pop(evicted.ref, None)
        state.ready.update((row.ref, row) for row in rows)


def _get_cached_row(tick: Tick, loaded: TaskRow) -> TaskRow:
    """Return the one object of a ready task, at the level that the store has."""
    row = tick.state.ready.get(loaded.ref, loaded)
    row.level = loaded.level
    return row


def _iter_unquarantined(tick: Tick, items: Iterable[T], name: Callable[[T], Hashable]) -> Iterator[T]:
    """Go through rows of the store, without those left aside; note the row at work."""
    for item in items:
        if not tick.state.is_quarantined(name(item), tick.now):
            tick.current_row = name(item)
            yield item
    tick.current_row = None
