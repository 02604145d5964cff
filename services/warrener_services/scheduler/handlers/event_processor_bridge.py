"""Connects ticks with the event processor, which manages waits, circuits and subscriptions.

The event processor ends a task's wait by writing a wakeup row. Each wait has a unique ticket, and a wakeup with an
outdated ticket is ignored. At its start, a tick reloads the circuits and subscriptions. At its end, it writes inbox
items that tell the event processor what has changed.
"""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Mapping, Sequence
from contextlib import nullcontext
from dataclasses import replace
from functools import lru_cache

from warrener.core.errors import FailureCause
from warrener.formats.json_utils import dump_json, dump_json_unicode
from warrener.messages.control import SchedulerWakeupMessage
from warrener.model.ids import RunId, TaskRef
from warrener.model.task_kinds import MAX_OUTPUT_BYTES
from warrener.model.task_states import AWAITED_RUN_FAILED, DeferredWaitType, TaskState, TaskTransition
from warrener.scheduling.wait_state import TaskWaitState, parse_wait_state
from warrener_services.control_plane.db.rows.events import (
    EVENT_PROCESSOR_SHARD,
    EventProcessorInboxType,
    TaskWakeReason,
    TaskWakeupRow,
    format_task_numbers,
)
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.control_plane.events.topics import format_topic
from warrener_services.scheduler.events.conditions.run_windows import get_time_key
from warrener_services.scheduler.handlers.reports import fail_attempt
from warrener_services.scheduler.lifecycle.dependencies import start_task
from warrener_services.scheduler.lifecycle.waits import announce_expected_datasets, succeed_task
from warrener_services.scheduler.tick.outbox import format_event_prefix
from warrener_services.scheduler.tick.tick import Tick

_WAKEUP_BATCH_SIZE = 200
_TASKS_PER_QUERY = 100
_MAX_TASKS_PER_TICK = 1_000


def handle_wakeups(tick: Tick) -> None:
    """Resume the tasks whose waits the event processor has ended, by reading the wakeup rows that it has written."""
    state = tick.state
    if not state.events.has_wakeups or not state.epochs:
        return
    limit = _WAKEUP_BATCH_SIZE
    page = tick.tx.events.list_wakeups(state.epochs, limit)
    found = {wakeup.id: wakeup for wakeup in page}
    for exclusion in tick.cpu.get_exclusions("wakeups") if len(page) == limit else ():
        found |= {wakeup.id: wakeup for wakeup in tick.tx.events.list_wakeups(state.epochs, limit, exclusion)}
    tick.cpu.next_phase()
    is_postponed = _apply_wakeups(tick, [found[key] for key in sorted(found)])
    state.events.has_wakeups = is_postponed or len(page) == limit
    if state.events.has_wakeups and not is_postponed:
        state.schedule_poll(tick.now)


def _apply_wakeups(tick: Tick, wakeups: Sequence[TaskWakeupRow]) -> bool:
    """Apply wakeups as far as the CPU budget allows, and return whether any are left for a later tick.

    The tasks are read in small batches, because a page of shared waits has far more tasks than one tick can wake.
    """
    runs = tick.runs.read_many({wakeup.run for wakeup in wakeups})
    pending = deque(wakeups)
    is_postponed = False
    read_count = 0
    while pending and read_count < _MAX_TASKS_PER_TICK:
        batch = list[TaskWakeupRow]()
        refs = list[TaskRef]()
        while pending and len(refs) < _TASKS_PER_QUERY:
            wakeup = pending.popleft()
            if wakeup.run in runs and not tick.cpu.allows(runs[wakeup.run]):
                is_postponed = True
            elif tick.owns(wakeup.shard):
                batch.append(wakeup)
                refs += [TaskRef(wakeup.run, n) for n in wakeup.task_numbers]
        rows = tick.tx.tasks.load(refs)
        read_count += len(refs)
        for wakeup in batch:
            with tick.cpu.step(runs[wakeup.run]) if wakeup.run in runs else nullcontext():
                is_postponed |= _apply_wakeup(tick, wakeup, rows)
    if pending:
        tick.state.schedule_poll(tick.now)
    return is_postponed or bool(pending)


def _apply_wakeup(tick: Tick, wakeup: TaskWakeupRow, rows: Mapping[TaskRef, TaskRow]) -> bool:
    """Wake the tasks of a wakeup and remove them from it. Return whether the CPU budget has postponed any."""
    numbers = wakeup.task_numbers
    remaining = list[int]()
    is_postponed = False
    for n in numbers:
        ref = TaskRef(wakeup.run, n)
        if is_postponed:
            remaining.append(n)
        elif ref in rows:
            row = tick.tasks.get_current(rows[ref])
            if is_postponed := not tick.cpu.allows(row):
                remaining.append(n)
            elif row.state is TaskState.DEFERRED:
                _wake_task(tick, row, wakeup)
    if not remaining:
        tick.changes.events.done_wakeups.append(wakeup.id)
    elif remaining != numbers:
        rest = wakeup._replace(n=remaining[0], followers=format_task_numbers(remaining[1:]))
        tick.changes.events.remaining_wakeups.append(rest)
    return is_postponed


def _wake_task(tick: Tick, row: TaskRow, wakeup: TaskWakeupRow) -> None:
    state = row.wait_state
    reason = TaskWakeReason(wakeup.reason)
    if row.wait_type is None or state.ticket != wakeup.ticket:
        return
    if row.wait_type is DeferredWaitType.CALLBACK:
        _complete_deferred_task(tick, row, wakeup)
    elif reason is TaskWakeReason.MET:
        _resume_after_wait(tick, row, _build_met_state(str(state.text), wakeup.value))
    elif reason is TaskWakeReason.UPSTREAM_FAILED:
        tick.transition(row, TaskTransition.UNDEFER)
        tick.transition(row, TaskTransition.UPSTREAM_FAIL, cause=AWAITED_RUN_FAILED, message=wakeup.message)
    else:
        tick.fail(row, FailureCause(reason), wakeup.message)


@lru_cache(maxsize=1)  # The tasks of a shared wait get one object, which is then serialized only once.
def _build_met_state(text: str, awaited: str) -> TaskWaitState:
    """Return the wait state that follows a stored one when the task's `awaits` conditions are met."""
    state = parse_wait_state(text)
    last_await = state.last_await and replace(state.last_await, is_met=True)
    return replace(state, ticket=None, conditions_met=True, awaited=awaited, last_await=last_await)


def _resume_after_wait(tick: Tick, row: TaskRow, state: TaskWaitState) -> None:
    tick.transition(row, TaskTransition.UNDEFER, message=None, wait_state=state)
    start_task(tick, row)


def _complete_deferred_task(tick: Tick, row: TaskRow, wakeup: TaskWakeupRow) -> None:
    """Finish a deferred task with the result, error or timeout that the wakeup carries."""
    output = dump_json_unicode(json.loads(wakeup.value)[0]) if wakeup.reason == TaskWakeReason.MET else None
    if output is not None and len(output.encode()) <= MAX_OUTPUT_BYTES:
        succeed_task(tick, row, TaskTransition.RESOLVE, output=output, cause=None, message=None)
    elif row.cause == FailureCause.CANCELLED:
        tick.transition(row, TaskTransition.CANCEL, message=wakeup.message)
    elif output is not None:
        fail_attempt(
            tick, row, FailureCause.ERROR, f"its result exceeds the output limit of {MAX_OUTPUT_BYTES:,} bytes"
        )
    else:
        fail_attempt(
            tick,
            row,
            FailureCause.ERROR if wakeup.reason == TaskWakeReason.FAILED else FailureCause(wakeup.reason),
            wakeup.message,
        )


_NON_URGENT_ITEM_TYPES = (EventProcessorInboxType.RUNS, EventProcessorInboxType.EVENTS)
"""Inbox items that do not wake the event processor. Nearly every tick writes them, so they are left to its next poll.
"""


def notify_event_processor(tick: Tick) -> bool:
    """Tell the event processor through its inbox what this tick has changed, and return whether to wake it now."""
    tick.cpu.next_phase()
    for row in tick.tasks.new.values():
        if row.templated:
            announce_expected_datasets(tick, row)
    occurrences = [
        (*occurrence.schedule.partition("/")[::2], occurrence.logical_time)
        for occurrence in tick.changes.schedules.occurrences
    ]
    if updates := {
        (format_topic("runs", project, name), get_time_key(time))
        for project, name, time in {*tick.outbox.changed_runs, *occurrences}
    }:
        tick.add_inbox_item(EventProcessorInboxType.RUNS, "", dump_json(sorted(updates)))
    if tick.outbox.subscription_events:
        _save_subscription_events(tick, tick.outbox.subscription_events)
    is_urgent = any(item.type not in _NON_URGENT_ITEM_TYPES for item in tick.changes.events.inbox_items)
    if is_urgent and not tick.state.owns(EVENT_PROCESSOR_SHARD):
        tick.outbox.send_hint("wake", SchedulerWakeupMessage(shards=[EVENT_PROCESSOR_SHARD], event_processor=True))
    is_signalled, tick.state.events.is_signalled = tick.state.events.is_signalled, False
    return is_urgent or is_signalled


def _save_subscription_events(tick: Tick, events: Sequence[tuple[str, RunId, str, str]]) -> None:
    runs = tick.runs.read_many({run for _, run, _, _ in events})
    for name, project, event_filter in tick.state.events.subscriptions:
        prefixes = {
            run.id: f'{format_event_prefix(run.id, run)}"workflow":{json.dumps(run.workflow)},'
            for run in runs.values()
            if run.project == project and event_filter.matches(workflows=run.workflow, owners=run.owner)
        }
        accepted = {
            (about, state)
            for about, state in {entry[::2] for entry in events}
            if event_filter.matches(topics=about, states=state)
        }
        if lines := [
            f'{prefixes[run]}"topic":"{about}",{rest}'
            for about, run, state, rest in events
            if run in prefixes and (about, state) in accepted
        ]:
            tick.add_inbox_item(EventProcessorInboxType.EVENTS, name, "\n".join(lines))
