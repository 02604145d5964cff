"""Connects ticks with the event processor, which manages waits, the result cache, circuits and subscriptions.

The event processor ends a task's wait by writing a wakeup row. Each wait has a unique ticket, and a wakeup with an
outdated ticket is ignored. At its start, a tick reloads the circuits and subscriptions. At its end, it writes inbox
items that tell the event processor what has changed.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any

from warrener.core.errors import FailureCause
from warrener.core.ids import RunId, TaskRef
from warrener.core.json_utils import dump_json, dump_json_unicode
from warrener.core.task_kinds import MAX_OUTPUT_BYTES
from warrener.core.task_states import AWAITED_RUN_FAILED, IN_FLIGHT_STATES, DeferredWaitType, TaskState, TaskTransition
from warrener.db.rows.events import (
    ANY_KEY,
    EVENT_PROCESSOR_SHARD,
    EventProcessorInboxType,
    TaskWakeReason,
    TaskWakeupRow,
)
from warrener.db.rows.tasks import TaskRow
from warrener.events.topics import CACHE_TOPIC, format_task_key, format_topic
from warrener.messages.control import SchedulerWakeupMessage
from warrener.scheduling.wait_state import CacheHit
from warrener_services.scheduler.events.conditions.run_windows import get_time_key
from warrener_services.scheduler.handlers.reports import fail_attempt
from warrener_services.scheduler.lifecycle.datasets import announce_expected_datasets, succeed_from_cache, succeed_task
from warrener_services.scheduler.lifecycle.started_task_revision import restore_queue_times
from warrener_services.scheduler.lifecycle.successors import start_task
from warrener_services.scheduler.state.ready_queues import BLOCKED_BY_CAPACITY, get_block_condition
from warrener_services.scheduler.tick.outbox import format_event_prefix
from warrener_services.scheduler.tick.tick import Tick

_WAKEUP_BATCH_SIZE = 200


def handle_wakeups(tick: Tick) -> None:
    """Resume the tasks whose waits the event processor has ended, by reading the wakeup rows that it has written."""
    state = tick.state
    if not state.events.has_wakeups or not state.epochs:
        return
    limit = _WAKEUP_BATCH_SIZE + len(state.quarantine)
    page = tick.tx.events.list_wakeups(state.epochs, limit)
    found = {wakeup.id: wakeup for wakeup in page}
    for exclusion in tick.cpu.get_exclusions("wakeups") if len(page) == limit else ():
        found |= {wakeup.id: wakeup for wakeup in tick.tx.events.list_wakeups(state.epochs, limit, exclusion)}
    wakeups = [found[key] for key in sorted(found)]
    rows = tick.tx.tasks.load([TaskRef(wakeup.run, wakeup.n) for wakeup in wakeups])
    is_postponed = False
    tick.cpu.next_phase()
    for wakeup in wakeups:
        tick.current_row = ref = TaskRef(wakeup.run, wakeup.n)
        if state.quarantine.holds(ref, tick.now) or not tick.owns(wakeup.shard):
            continue
        row = tick.tasks.get_current(rows[ref]) if ref in rows else None
        if row is not None and not tick.cpu.allows(row):
            is_postponed = True
            continue
        tick.changes.events.done_wakeups.append(wakeup.id)
        if row is not None and wakeup.reason == TaskWakeReason.HAND_OVER:
            with tick.cpu.step(row):
                _release_cache_lead(tick, row, wakeup.ticket)
        elif row is not None and row.state is TaskState.DEFERRED and not tick.fail_if_corrupt(row):
            with tick.cpu.step(row):
                _wake_task(tick, row, wakeup)
    tick.current_row = None
    state.events.has_wakeups = is_postponed or len(page) == limit
    if state.events.has_wakeups and not is_postponed:
        state.schedule_poll(tick.now)


def _wake_task(tick: Tick, row: TaskRow, wakeup: TaskWakeupRow) -> None:
    state, reason = row.wait_state, TaskWakeReason(wakeup.reason)
    if row.wait_type is None or state.ticket != wakeup.ticket:
        return
    if row.wait_type is DeferredWaitType.CALLBACK:
        _complete_deferred_task(tick, row, wakeup)
    elif reason is TaskWakeReason.HIT:
        hit = CacheHit(**json.loads(wakeup.value)[0], message=wakeup.message)
        if state.has_output_files:
            _resume_after_wait(tick, row, cache_hit=hit, cache_attempt="restore")
            _keep_queue_time(tick, row)
        else:
            succeed_from_cache(tick, row, TaskTransition.RESOLVE, hit)
    elif reason is TaskWakeReason.LEAD:
        (lead,) = json.loads(wakeup.value)
        tick.tasks.mark_dirty(row)
        row.cache_miss = lead["reason"]
        _resume_after_wait(tick, row, leader_ticket=wakeup.ticket)
        if lead["has_followed"] or row.cache_attempts:
            _keep_queue_time(tick, row)
    elif reason is TaskWakeReason.MET:
        last_await = state.last_await and replace(state.last_await, is_met=True)
        _resume_after_wait(tick, row, conditions_met=True, awaited=wakeup.value, last_await=last_await)
    elif reason is TaskWakeReason.UPSTREAM_FAILED:
        tick.transition(row, TaskTransition.UNDEFER)
        tick.transition(row, TaskTransition.UPSTREAM_FAIL, cause=AWAITED_RUN_FAILED, message=wakeup.message)
    else:
        tick.transition(row, TaskTransition.FAIL, cause=FailureCause(reason), message=wakeup.message)


def _keep_queue_time(tick: Tick, row: TaskRow) -> None:
    """Give a task its original place in the queue. Otherwise each handover or cache attempt would send it back."""
    if (since := row.wait_state.first_lookup_at) is not None:
        restore_queue_times(tick, [(row, since, since)])


def _resume_after_wait(tick: Tick, row: TaskRow, **wait_fields: Any) -> None:
    tick.update_wait_state(row, ticket=None, **wait_fields)
    tick.transition(row, TaskTransition.UNDEFER, message=None)
    start_task(tick, row)


def _release_cache_lead(tick: Tick, row: TaskRow, ticket: str) -> None:
    """Let another task compute a cached result, if the task that was chosen to compute it cannot start.

    The replaced task looks up its cache key again, and waits for the other task's result.
    """
    if not _is_held_back(tick, row) or tick.fail_if_corrupt(row) or row.wait_state.leader_ticket != ticket:
        return
    tick.update_wait_state(row, leader_ticket=None, released_ticket=ticket, handovers=row.wait_state.handovers + 1)
    tick.add_inbox_item(EventProcessorInboxType.RELEASED, format_task_key(row.ref))
    if row.state is TaskState.READY:
        tick.transition(row, TaskTransition.HOLD, due_at=None)
    if row.due_at is None:  # After a failed attempt, the task first waits for its retry delay.
        start_task(tick, row)


def _is_held_back(tick: Tick, row: TaskRow) -> bool:
    """Return whether something other than busy workers, such as a pause or a limit, keeps a task from starting."""
    if row.state is not TaskState.READY:
        return row.state is TaskState.WAITING and not row.unmet_needs and (row.due_at is None or row.due_at > tick.now)
    ready_queue = tick.state.ready_queues.get(row.scheduling_key)
    is_blocked = ready_queue is not None and get_block_condition(ready_queue) not in ("", BLOCKED_BY_CAPACITY)
    return is_blocked or not tick.state.fleet.list_available(row.task_queue, tick.now)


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
        for project, name, time in (*tick.outbox.changed_runs, *occurrences)
    }:
        tick.add_inbox_item(EventProcessorInboxType.RUNS, "", dump_json(sorted(updates)))
    if ended := [entry.deployed for entry in tick.changes.schedules.backfills if entry.finished_at]:
        tick.add_inbox_item(
            EventProcessorInboxType.RUNS,
            "",
            dump_json([(format_topic("runs", entry.project, entry.workflow), ANY_KEY) for entry in ended]),
        )
    if keys := {*_iter_stopped_leader_keys(tick)}:
        tick.add_inbox_item(EventProcessorInboxType.RUNS, "", dump_json([(CACHE_TOPIC, key) for key in sorted(keys)]))
    if tick.outbox.subscription_events:
        _save_subscription_events(tick, tick.outbox.subscription_events)
    is_urgent = any(item.type not in _NON_URGENT_ITEM_TYPES for item in tick.changes.events.inbox_items)
    if is_urgent and not tick.state.owns(EVENT_PROCESSOR_SHARD):
        tick.outbox.send_hint("wake", SchedulerWakeupMessage(shards=[EVENT_PROCESSOR_SHARD], event_processor=True))
    is_signalled, tick.state.events.is_signalled = tick.state.events.is_signalled, False
    return is_urgent or is_signalled


def _iter_stopped_leader_keys(tick: Tick) -> Iterator[str]:
    """Yield the cache keys whose computing task is waiting again or lost its attempt, so that another can take over."""
    for change in tick.tasks.changed.values():
        row, state = change.row, change.row.wait_state
        if state.leader_ticket is None or state.cache_key is None:
            continue
        if row.state is TaskState.WAITING or (row.state is TaskState.READY and change.old_state in IN_FLIGHT_STATES):
            yield state.cache_key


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
