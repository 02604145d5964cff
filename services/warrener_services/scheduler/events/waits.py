"""Checks the waits that are due, either because a condition's topic has changed or because their time has come."""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Callable, Container, Mapping, Sequence

from warrener.core.errors import TaskFailedError
from warrener.core.ids import get_run_shard
from warrener.core.json_utils import dump_json
from warrener.core.timezones import SECOND
from warrener.db.rows.events import INHERITANCE_TOPIC, DatasetReadRow, WaitRow, WakeReason, WakeupRow
from warrener.events.journal import EventJournal
from warrener.scheduling.alerts import Alert, AlertKind, to_single_line
from warrener.scheduling.retries import format_duration
from warrener_services.scheduler.events.conditions.base import CheckContext, ConditionResult, JsonObject, SensorCache
from warrener_services.scheduler.events.conditions.events import check_events, check_partitions
from warrener_services.scheduler.events.conditions.run_windows import check_run_window
from warrener_services.scheduler.events.conditions.sensors import check_deferred_result, check_sensor
from warrener_services.scheduler.events.conditions.single_flight import check_cache
from warrener_services.scheduler.events.wait_changes import WaitChangeSet

_CONDITION_CHECKERS: Mapping[str, Callable[[CheckContext, WaitRow, JsonObject, JsonObject], ConditionResult]] = {
    "workflow": check_run_window, "dataset": check_partitions, "event": check_events, "file": check_sensor,
    "http": check_sensor, "cache": check_cache, "callback": check_deferred_result,
}  # fmt: skip
_SUCCESS_REASONS = (WakeReason.MET, WakeReason.LEAD, WakeReason.HIT)
_MAX_MESSAGE_LENGTH, _MAX_VALUE_LENGTH = 900, 512 * 1024
_WAIT_COST, _CHARACTER_COST = 50_000, 100
_MAX_SEARCHES = 20_000
_VALUE_TOO_LONG_MESSAGE = f"the awaited values exceed {_MAX_VALUE_LENGTH:,} characters; await fewer or smaller ones"
_TOO_MANY_SEARCHES_MESSAGE = (
    "the windows are too large: their runs multiplied by their cron expressions exceed "
    f"{_MAX_SEARCHES:,}; spread them over several tasks"
)


def check_waits(
    journal: EventJournal, due: Sequence[WaitRow], sensors: SensorCache, deprioritized: Container[tuple[str, str]] = ()
) -> list[tuple[str, str]]:
    """Check waits, oldest first, and wake the tasks whose waits have ended.

    Args:
        journal: The journal of the current pass.
        due: The waits to check.
        sensors: The pending sensor checks and their latest results.
        deprioritized: The owners and top-level runs whose waits come last, as `("owner", …)` and `("root", …)`.

    Returns:
        The owner and the top-level run that used the most CPU time if the pass ran out of budget, and otherwise an
        empty list.
    """
    by_owner_s, by_run_s = defaultdict[str, float](float), defaultdict[str, float](float)
    check_context, waits, reads = CheckContext(journal, sensors), WaitChangeSet(journal, due), set[DatasetReadRow]()
    ordered = sorted(
        due,
        key=lambda item: (
            ("owner", item.owner) in deprioritized,
            ("root", item.root) in deprioritized,
            item.due_at,
            item.at,
            item.run,
            item.n,
        ),
    )
    for wait in ordered:
        started_s = journal.cpu_clock()
        conditions = json.loads(wait.conditions)
        results = _check_conditions(check_context, wait, conditions)
        failure = next((item for item in results if item.reason not in (None, *_SUCCESS_REASONS)), None)
        if failure is not None or all(item.reason for item in results):
            combined = ConditionResult(
                results[0].reason, "; ".join(item.message for item in results), [item.value for item in results]
            )
            end_wait(
                journal,
                waits,
                wait._replace(progress=dump_json([item.progress for item in results])),
                failure or combined,
            )
            reads.update(
                DatasetReadRow(wait.root, offset, journal.offset)
                for item in results
                if not failure
                for offset in item.read_offsets
            )
        else:
            waits.current[wait.name] = _update_pending_wait(journal, wait, conditions, results)
        journal.cost += _WAIT_COST + _CHARACTER_COST * (len(wait.conditions) + len(waits.current[wait.name].progress))
        used_s = journal.cpu_clock() - started_s
        by_owner_s[wait.owner] += used_s
        by_run_s[wait.root] += used_s
        if journal.is_over_budget:
            break
    journal.rows.reads.put(*sorted(reads), keep_existing=True)
    waits.save()
    if not journal.is_over_budget or not any(by_run_s.values()):
        return []
    return [("owner", max(by_owner_s, key=by_owner_s.__getitem__)), ("root", max(by_run_s, key=by_run_s.__getitem__))]


def end_wait(journal: EventJournal, waits: WaitChangeSet, wait: WaitRow, result: ConditionResult) -> None:
    """End a wait and wake its task."""
    reason = result.reason or WakeReason.REJECTED
    message = to_single_line(result.message, _MAX_MESSAGE_LENGTH)
    value = dump_json(result.value)
    if len(value) > _MAX_VALUE_LENGTH:
        reason, message, value = WakeReason.TEMPLATE, _VALUE_TOO_LONG_MESSAGE, "null"
    journal.cost += _CHARACTER_COST * len(value)
    waits.close(wait._replace(message=message))
    journal.changes.events.wakeups.append(
        WakeupRow(0, get_run_shard(wait.run), wait.run, wait.n, wait.ticket, reason, message, value)
    )
    journal.shards_to_wake.add(get_run_shard(wait.run))


def _check_conditions(
    check_context: CheckContext, wait: WaitRow, conditions: Sequence[JsonObject]
) -> list[ConditionResult]:
    progress = json.loads(wait.progress) or [{}] * len(conditions)
    found, total_length = [], 0
    for n, condition in enumerate(conditions):
        extra = (
            {"taken": {offset for item in progress for offset, _ in item.get("found", ())}}
            if condition["type"] == "event"
            else {}
        )
        found.append(_check_condition(check_context, wait, condition, {**progress[n], **extra}))
        progress[n] = found[-1].progress
        total_length += (
            len(dump_json(found[-1].value or progress[n].get("events"))) if condition["type"] == "event" else 0
        )
        if total_length > _MAX_VALUE_LENGTH:
            return [ConditionResult(WakeReason.TEMPLATE, _VALUE_TOO_LONG_MESSAGE)] * len(conditions)
        if sum(item.search_count for item in found) > _MAX_SEARCHES:
            return [ConditionResult(WakeReason.REJECTED, _TOO_MANY_SEARCHES_MESSAGE)] * len(conditions)
    return found


def _check_condition(
    check_context: CheckContext, wait: WaitRow, condition: JsonObject, progress: JsonObject
) -> ConditionResult:
    if "met" in progress:
        message, value = progress["met"]
        return ConditionResult(
            WakeReason.MET, message, value, {key: progress[key] for key in ("found", "members") if key in progress}
        )
    try:
        found = _CONDITION_CHECKERS[condition["type"]](check_context, wait, condition, progress)
    except TaskFailedError as error:
        return ConditionResult(WakeReason(error.cause), str(error))
    now = check_context.journal.now
    # The awaited event may be on the next page.
    is_behind = condition["type"] == "event" and found.recheck_at is not None
    if (
        found.reason is None
        and not is_behind
        and "timeout" in condition
        and now >= wait.at + condition["timeout"] * SECOND
    ):
        message = f"timed out after {format_duration(condition['timeout'])} waiting for {found.message}"
        return found._replace(reason=WakeReason.TIMEOUT, message=message)
    return found


def _update_pending_wait(
    journal: EventJournal, wait: WaitRow, conditions: Sequence[JsonObject], results: Sequence[ConditionResult]
) -> WaitRow:
    """Return the updated row of a wait that is still pending.

    A condition that has been met stays met, unless it is a data set condition, because data can be retracted.
    """
    unmet = [
        (condition, checked) for condition, checked in zip(conditions, results, strict=True) if checked.reason is None
    ]
    message = to_single_line("; and for ".join(checked.message for _, checked in unmet), _MAX_MESSAGE_LENGTH)
    due_times, is_stuck = [checked.recheck_at for _, checked in unmet], wait.is_stuck
    if timeout := min(
        (condition["timeout"] * SECOND for condition, _ in unmet if "timeout" in condition), default=None
    ):
        is_stuck = is_stuck or journal.now >= wait.at + timeout / 2
        due_times.append(wait.at + (timeout if is_stuck else timeout / 2))
    if is_stuck and not wait.is_stuck:
        text = f"A task of run {wait.run} has used half of its timeout waiting for {message}."
        journal.add_alert(
            Alert(
                AlertKind.WAIT_STUCK, wait.run, text, project=wait.project, suggested_command=f"warrener why {wait.run}"
            )
        )
    progress = [
        {**checked.progress, "met": [checked.message, checked.value]}
        if checked.reason and not checked.read_offsets
        else checked.progress
        for checked in results
    ]
    interests = {interest for _, checked in unmet for interest in checked.interests} - {
        (INHERITANCE_TOPIC, wait.run),
        (INHERITANCE_TOPIC, wait.root),
    }
    return wait._replace(
        progress=dump_json(progress), interests=dump_json(sorted(interests)), message=message, is_stuck=is_stuck,
        due_at=min(filter(None, due_times), default=None),
    )  # fmt: skip
