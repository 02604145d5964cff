"""Polls the database for new runs, run commands and due tasks, and refills the ready queues.

No healthy run waits for the periodic poll, which exists for lost wakeups and periodic checks (`state/polling.py`). Two
rules ensure that:

* A poll cannot see the changes of its own tick, so it satisfies only the requests of earlier ticks.
* The state remembers only the earliest request, so each poll reads the time of the next timer from the database.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import datetime, timedelta

from warrener.messages.heartbeats import HEARTBEAT_OVERDUE_AFTER
from warrener.model.ids import RunId
from warrener.model.task_states import TaskState
from warrener_services.control_plane.db.rows.run_commands import RunCommand
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.scheduler.dispatch.periodic_checks import run_periodic_checks
from warrener_services.scheduler.handlers import run_commands
from warrener_services.scheduler.handlers.host_restrictions import poll_host_restrictions
from warrener_services.scheduler.handlers.submissions import expand_accepted_run
from warrener_services.scheduler.handlers.timers import handle_due_task, recall_overbooked
from warrener_services.scheduler.handlers.worker_failures import detect_silent_workers
from warrener_services.scheduler.lifecycle.admission import recheck_waiting
from warrener_services.scheduler.lifecycle.reuse.lookup import iter_looked_up
from warrener_services.scheduler.lifecycle.sites import poll_lost_sites
from warrener_services.scheduler.state.polling import BUSY_PERIOD, IDLE_POLL_INTERVAL, POLL_INTERVAL
from warrener_services.scheduler.tick.tick import Tick

_TIMER_RESOLUTION = timedelta(milliseconds=50)
"""Timers that follow each other more closely share a poll."""
MAX_AGED_PER_POLL = 2_000
"""The maximum number of tasks whose priority is aged in one poll.

A higher value makes ticks longer. A lower value delays the ageing of a long queue.
"""
MAX_DEAD_LETTERS = 10_000
MAX_DEAD_LETTER_BYTES = 256 * 1024 * 1024
"""The maximum number and total size of stored dead letters. The oldest are deleted first."""
_MAX_REFILLS_PER_TICK = 200
"""The maximum number of ready queues refilled in one tick.

There may be a ready queue for every limit, and all of them are empty when a scheduler starts.
"""
_PAGE_SIZE = 500
_DUE_BATCH_SIZE = 100
"""The maximum number of due tasks per tick. Otherwise 10,000 leases that fall due together would delay submissions."""


def take_poll_request(tick: Tick) -> bool:
    """Make this tick poll if a poll is due, and return whether it is. Call this before the tick requests any poll."""
    state = tick.state
    if state.epochs and state.next_poll_at is not None and tick.now >= state.next_poll_at:
        tick.should_poll = True
        state.next_poll_at = tick.now + IDLE_POLL_INTERVAL
    return tick.should_poll


def schedule_next_poll(tick: Tick) -> bool:
    """Set the time of the next periodic poll at the end of a tick, and return whether the scheduler became busy."""
    state = tick.state
    was_busy = state.is_busy(tick.now)
    if _needs_follow_up(tick):
        state.busy_until = tick.now + BUSY_PERIOD
    if state.is_busy(tick.now) or state.peers.is_competing:
        state.schedule_poll(tick.now + POLL_INTERVAL)
    elif tick.should_poll:
        upcoming = [deadline for deadline in _iter_deadlines(tick) if deadline is not None and deadline > tick.now]
        if upcoming:
            state.schedule_poll(max(min(upcoming), tick.now + _TIMER_RESOLUTION))
    return state.is_busy(tick.now) and not was_busy


def _needs_follow_up(tick: Tick) -> bool:
    """Return whether a tick has done more than to record that the workers and their attempts are alive."""
    reconnected_at = tick.state.peers.reconnected_at
    if reconnected_at is not None and tick.now - reconnected_at < IDLE_POLL_INTERVAL:
        return True  # Wakeups were lost during the outage.
    if tick.was_woken or tick.state.fleet.pending_claims or tick.changes.events.inbox_items:
        return True
    if tick.tasks.new or tick.runs.new or tick.runs.changed or tick.state.has_new_dead_letters:
        return True
    return any(change.row.state is not change.old_state for change in tick.tasks.changed.values())


def _iter_deadlines(tick: Tick) -> Iterator[datetime | None]:
    """Yield the times at which something changes although no message arrives. Some may be in the past."""
    state = tick.state
    for row in state.attempts.in_flight.values():
        lease = state.attempts.leases.get(row.ref)
        is_extended = lease is not None and row.due_at is not None and lease > row.due_at
        yield lease if is_extended else row.due_at
    for suspension in state.fleet.restrictions.suspensions.list_all():
        yield suspension.begins_at
        yield suspension.ends_at
    for circuit in state.events.circuits.values():
        yield circuit.next_try_at
    for worker in state.fleet:
        yield worker.last_heartbeat_at + HEARTBEAT_OVERDUE_AFTER
    if any(state.fleet.get(name) is None for name in state.attempts.used_slots):
        yield tick.now + POLL_INTERVAL  # A worker with attempts has been silent since this scheduler started.


def poll_database(tick: Tick) -> None:
    """Process new runs, run commands and due tasks if a poll is due."""
    state = tick.state
    if state.run_notice_at is not None:
        state.run_notice_at = None
        tick.was_woken = tick.should_poll_runs = True
    if not tick.should_poll:
        if tick.should_poll_runs:
            _poll_new_runs(tick)
        return
    if state.has_new_dead_letters:
        tick.tx.diagnostics.trim_dead_letters(MAX_DEAD_LETTERS, MAX_DEAD_LETTER_BYTES)
        state.has_new_dead_letters = False
    poll_host_restrictions(tick)
    run_periodic_checks(tick)
    detect_silent_workers(tick)
    recheck_waiting(tick)
    accepted = tick.tx.runs.list_accepted(state.epochs, _PAGE_SIZE)
    _expand_accepted(tick, accepted, _PAGE_SIZE)
    pending = tick.tx.commands.list_pending(state.epochs, _PAGE_SIZE)
    in_progress: set[RunId] = set()  # Runs with an incomplete command. Their later commands must wait.
    for command in _add_quiet_commands(tick, pending, _PAGE_SIZE):
        if not tick.is_full and command.run not in in_progress and _run_command(tick, command):
            tick.changes.commands.done.append(command.id)
        else:
            in_progress.add(command.run)
            tick.runs.crash_points.append("scheduler.command-started")
    due = tick.tx.tasks.list_due(state.epochs, tick.now, _DUE_BATCH_SIZE)
    _handle_due(tick, due, _DUE_BATCH_SIZE)
    if (timer := tick.tx.tasks.find_next_timer(state.epochs, tick.now, tick.now + IDLE_POLL_INTERVAL)) is not None:
        state.schedule_poll(max(timer, tick.now + _TIMER_RESOLUTION))
    recall_overbooked(tick)
    poll_lost_sites(tick)
    is_page_full = _PAGE_SIZE in (len(accepted), len(pending)) or len(due) == _DUE_BATCH_SIZE
    if (is_page_full and tick.cpu.retry_at is None) or tick.is_full or tick.changes.commands.new:
        state.next_poll_at = tick.now  # There may be more work.
    elif any(not run.tasks and state.owns(run.shard) for run in tick.runs.new.values()):
        state.next_poll_at = tick.now  # Runs created in this tick were not yet visible to this poll.


def _poll_new_runs(tick: Tick) -> None:
    """Create the tasks of new runs. What does not fit into this tick is left to a whole poll."""
    accepted = tick.tx.runs.list_accepted(tick.state.epochs, _PAGE_SIZE)
    _expand_accepted(tick, accepted, _PAGE_SIZE)
    if len(accepted) == _PAGE_SIZE or tick.is_full or tick.changes.commands.new:
        tick.state.schedule_poll(tick.cpu.retry_at or tick.now)


def _expand_accepted(tick: Tick, page: Sequence[tuple[RunRow, str | None]], limit: int) -> None:
    """Create the tasks of newly accepted runs: those in `page`, and those that wait behind a busy workflow's."""
    found = {run.id: (run, definition) for run, definition in page}
    # A page of large definitions is truncated, so its length does not show whether there are more runs.
    for exclusion in tick.cpu.get_exclusions("runs") if page else ():
        found |= {entry[0].id: entry for entry in tick.tx.runs.list_accepted(tick.state.epochs, limit, exclusion)}
    tick.cpu.next_phase()
    for run, definition in found.values():
        if not tick.is_full and tick.cpu.allows(run):
            with tick.cpu.step(run):
                expand_accepted_run(tick, run, definition)
    tick.cpu.next_phase()


def _add_quiet_commands(tick: Tick, page: Sequence[RunCommand], limit: int) -> list[RunCommand]:
    """Return a page of run commands, plus later ones for workflows that have used little scheduler CPU time."""
    found = {entry.id: entry for entry in page}
    for exclusion in tick.cpu.get_exclusions("run_commands") if len(page) == limit else ():
        found |= {entry.id: entry for entry in tick.tx.commands.list_pending(tick.state.epochs, limit, exclusion)}
    return [found[key] for key in sorted(found)]


def _run_command(tick: Tick, command: RunCommand) -> bool:
    """Execute a command if the CPU budget allows, and return whether it is complete. A cancel is never postponed."""
    run = tick.runs.read_many({command.run}).get(command.run)
    if run is None:
        return True
    if command.action != "cancel" and not tick.cpu.allows(run):
        return False
    with tick.cpu.step(run):
        return run_commands.handle_command(tick, command)


def _handle_due(tick: Tick, page: Sequence[TaskRow], limit: int) -> None:
    """Handle the tasks whose timer has expired: those in `page`, and those that wait behind a busy workflow's."""
    found = {row.ref: row for row in page}
    for exclusion in tick.cpu.get_exclusions("tasks") if len(page) == limit else ():
        found |= {row.ref: row for row in tick.tx.tasks.list_due(tick.state.epochs, tick.now, limit, exclusion)}
    tick.cpu.next_phase()
    for row in iter_looked_up(tick, [*found.values()], lambda row: row):
        # A postponed task is left unchanged, so it keeps its position and costs no write.
        if row.state is not TaskState.WAITING or not row.templated or tick.cpu.allows(row):
            handle_due_task(tick, row)


def age_priorities(tick: Tick) -> None:
    """Raise the priority level of a batch of long-waiting ready tasks in the database.

    Call this before the tick changes any task.
    """
    for ready_queue in tick.tx.tasks.age_priorities(tick.state.epochs, tick.now, MAX_AGED_PER_POLL):
        tick.state.ready_queues.edit_window(ready_queue).mark_stale()


def refill_windows(tick: Tick) -> None:
    """Load more tasks from the database for the ready queues that have few left in memory, up to a limit per tick."""
    state = tick.state
    low = state.ready_queues.take_to_refill(_MAX_REFILLS_PER_TICK)
    if len(low) == _MAX_REFILLS_PER_TICK:
        state.schedule_poll(tick.now)
    for ready_queue in low:
        window = ready_queue.window
        shards = window.shards if window.shards is not None and len(window.shards) == 1 else state.epochs
        stored = tick.tx.tasks.list_ready(shards, ready_queue.key, window.capacity)
        state.ready_queues.refill(ready_queue.key, stored, window.capacity)
