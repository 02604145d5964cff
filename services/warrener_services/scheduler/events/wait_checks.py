"""Checks the waits that are due, either because a condition's topic has changed or because their time has come."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container, Sequence

from warrener.core.errors import TaskFailedError
from warrener.formats.durations import format_duration_literal
from warrener.formats.json_utils import dump_json
from warrener.model.alerts import Alert, AlertKind, to_single_line
from warrener.model.ids import get_run_shard
from warrener_services.control_plane.db.rows.events import DatasetReadRow, TaskWaitRow, TaskWakeReason, TaskWakeupRow
from warrener_services.control_plane.events.journal import EventJournal
from warrener_services.control_plane.events.wait_conditions import (
    CallbackCondition,
    Condition,
    DatasetCondition,
    EventCondition,
    MetConditionResult,
    RunWindowCondition,
    SensorCondition,
    load_conditions,
    with_progress,
)
from warrener_services.scheduler.events.conditions.base import SensorCache, WaitCheckContext, WaitConditionResult
from warrener_services.scheduler.events.conditions.events import check_events, check_partitions
from warrener_services.scheduler.events.conditions.run_windows import check_run_window
from warrener_services.scheduler.events.conditions.sensors import check_deferred_result, check_sensor
from warrener_services.scheduler.events.wait_changes import WaitChangeSet

_MAX_MESSAGE_LENGTH = 900
_MAX_VALUE_LENGTH = 512 * 1024
_MAX_SEARCHES = 20_000
_VALUE_TOO_LONG_MESSAGE = f"the awaited values exceed {_MAX_VALUE_LENGTH:,} characters; await fewer or smaller ones"
_TOO_MANY_SEARCHES_MESSAGE = (
    "the windows are too large: their runs multiplied by their cron expressions exceed "
    f"{_MAX_SEARCHES:,}; spread them over several tasks"
)


def check_waits(
    journal: EventJournal,
    due: Sequence[TaskWaitRow],
    sensors: SensorCache,
    deprioritized: Container[tuple[str, str]] = (),
) -> list[tuple[str, str]]:
    """Check waits, oldest first, and wake the tasks whose waits have ended.

    Args:
        journal: The journal of the current pass.
        due: The waits to check.
        sensors: The pending sensor checks and their latest results.
        deprioritized: The owners and runs whose waits come last, as `("owner", …)` and `("run", …)`.

    Returns:
        The owner and the top-level run that used the most CPU time if the pass ran out of budget, and otherwise an
        empty list.
    """
    by_owner_s = defaultdict[str, float](float)
    by_run_s = defaultdict[str, float](float)
    check_context = WaitCheckContext(journal, sensors)
    waits = WaitChangeSet(journal, due)
    reads = set[DatasetReadRow]()
    ordered = sorted(
        due,
        key=lambda item: (
            ("owner", item.owner) in deprioritized,
            ("run", item.run) in deprioritized,
            item.due_at,
            item.at,
            item.run,
            item.n,
        ),
    )
    for wait in ordered:
        started_s = journal.cpu_clock()
        conditions = load_conditions(wait)
        results = _check_conditions(check_context, wait, conditions)
        failure = next((item for item in results if item.reason not in (None, *[TaskWakeReason.MET])), None)
        if failure is not None or all(item.reason for item in results):
            combined = WaitConditionResult(
                results[0].reason, "; ".join(item.message for item in results), [item.value for item in results]
            )
            for condition in conditions:
                condition.progress.met = None  # The wakeup carries the values, so the wait need not keep them.
            end_wait(journal, waits, with_progress(wait, conditions), failure or combined)
            reads.update(
                DatasetReadRow(wait.run, offset, journal.offset)
                for item in results
                if not failure
                for offset in item.read_offsets
            )
        else:
            waits.current[wait.name] = _update_pending_wait(journal, wait, conditions, results)
        used_s = journal.cpu_clock() - started_s
        by_owner_s[wait.owner] += used_s
        by_run_s[wait.run] += used_s
        if journal.is_over_budget:
            break
    journal.rows.reads.put(*sorted(reads), keep_existing=True)
    waits.save()
    if not journal.is_over_budget or not any(by_run_s.values()):
        return []
    return [("owner", max(by_owner_s, key=by_owner_s.__getitem__)), ("run", max(by_run_s, key=by_run_s.__getitem__))]


def end_wait(journal: EventJournal, waits: WaitChangeSet, wait: TaskWaitRow, result: WaitConditionResult) -> None:
    """End a wait and wake its tasks."""
    reason = result.reason or TaskWakeReason.REJECTED
    message = to_single_line(result.message, _MAX_MESSAGE_LENGTH)
    value = dump_json(result.value)
    if len(value) > _MAX_VALUE_LENGTH:
        reason = TaskWakeReason.TEMPLATE
        message = _VALUE_TOO_LONG_MESSAGE
        value = "null"
    waits.close(wait._replace(message=message))
    journal.changes.events.wakeups.append(
        TaskWakeupRow(0, get_run_shard(wait.run), wait.run, wait.n, wait.ticket, reason, message, value, wait.followers)
    )
    journal.shards_to_wake.add(get_run_shard(wait.run))


def _check_conditions(
    check_context: WaitCheckContext, wait: TaskWaitRow, conditions: Sequence[Condition]
) -> list[WaitConditionResult]:
    results = []
    total_length = 0
    for condition in conditions:
        results.append(_check_condition(check_context, wait, condition, conditions))
        if isinstance(condition, EventCondition):
            total_length += len(dump_json(results[-1].value or condition.progress.events))
        if total_length > _MAX_VALUE_LENGTH:
            return _fail_conditions(conditions, TaskWakeReason.TEMPLATE, _VALUE_TOO_LONG_MESSAGE)
        if sum(item.search_count for item in results) > _MAX_SEARCHES:
            return _fail_conditions(conditions, TaskWakeReason.REJECTED, _TOO_MANY_SEARCHES_MESSAGE)
    return results


def _fail_conditions(
    conditions: Sequence[Condition], reason: TaskWakeReason, message: str
) -> list[WaitConditionResult]:
    for condition in conditions:
        condition.reset_progress()
    return [WaitConditionResult(reason, message)] * len(conditions)


def _check_condition(
    check_context: WaitCheckContext, wait: TaskWaitRow, condition: Condition, all_conditions: Sequence[Condition]
) -> WaitConditionResult:
    if (met := condition.progress.met) is not None:
        return WaitConditionResult(TaskWakeReason.MET, met.message, met.value)
    try:
        result = _run_check(check_context, wait, condition, all_conditions)
    except TaskFailedError as error:
        condition.reset_progress()
        return WaitConditionResult(TaskWakeReason(error.cause), str(error))
    # The awaited event may be on the next page.
    is_behind = isinstance(condition, EventCondition) and result.recheck_at is not None
    timeout = condition.timeout
    if result.reason is None and not is_behind and timeout and check_context.journal.now >= wait.at + timeout:
        message = f"timed out after {format_duration_literal(timeout.total_seconds())} waiting for {result.message}"
        return result._replace(reason=TaskWakeReason.TIMEOUT, message=message)
    return result


def _run_check(
    check_context: WaitCheckContext, wait: TaskWaitRow, condition: Condition, all_conditions: Sequence[Condition]
) -> WaitConditionResult:
    match condition:
        case RunWindowCondition():
            return check_run_window(check_context, wait, condition)
        case DatasetCondition():
            return check_partitions(check_context, wait, condition)
        case EventCondition():
            taken = {n for item in all_conditions if isinstance(item, EventCondition) for n in item.progress.found}
            return check_events(check_context, wait, condition, taken)
        case SensorCondition():
            return check_sensor(check_context, wait, condition)
        case CallbackCondition():
            return check_deferred_result(check_context, wait, condition)


def _update_pending_wait(
    journal: EventJournal, wait: TaskWaitRow, conditions: Sequence[Condition], results: Sequence[WaitConditionResult]
) -> TaskWaitRow:
    """Return the updated row of a wait that is still pending.

    A condition that has been met stays met, unless it is a data set condition, whose version can be replaced or expire.
    """
    unmet = [
        (condition, checked) for condition, checked in zip(conditions, results, strict=True) if checked.reason is None
    ]
    message = to_single_line("; and for ".join(checked.message for _, checked in unmet), _MAX_MESSAGE_LENGTH)
    due_times = [checked.recheck_at for _, checked in unmet]
    is_stuck = wait.is_stuck
    if timeout := min((condition.timeout for condition, _ in unmet if condition.timeout), default=None):
        is_stuck = is_stuck or journal.now >= wait.at + timeout / 2
        due_times.append(wait.at + (timeout if is_stuck else timeout / 2))
    if is_stuck and not wait.is_stuck:
        text = f"A task of run {wait.run} has used half of its timeout waiting for {message}."
        journal.add_alert(
            Alert(
                AlertKind.WAIT_STUCK, wait.run, text, project=wait.project, suggested_command=f"warrener why {wait.run}"
            )
        )
    for condition, checked in zip(conditions, results, strict=True):
        if checked.reason and not checked.read_offsets:
            condition.progress.met = MetConditionResult(checked.message, checked.value)
    interests = {interest for _, checked in unmet for interest in checked.interests}
    due_at = min(filter(None, due_times), default=None)
    return with_progress(wait, conditions)._replace(
        interests=dump_json(sorted(interests)), message=message, is_stuck=is_stuck, due_at=due_at
    )
