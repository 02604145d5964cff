"""The condition that waits for the runs of a workflow within a window.

The members of the window are resolved at the first check, and then stored. A member is one logical time of a schedule,
or one run of a workflow that has no schedule. Scheduler ticks write concurrently, so a check reads the schedule's
cursor first, then the occurrences, and then the runs. Each is thus at least as recent as the previous one.

Only a successful run satisfies a member, unless the condition says otherwise. Retention must not change that decision,
so the outcomes of deleted runs and the times of compacted occurrences count like the rows that they replace. A member
whose outcome is no longer known never satisfies the window.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from functools import partial
from itertools import islice

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.formats.timezones import MIN_DATETIME, format_timestamp
from warrener.model.ids import RunId, get_creation_key
from warrener.model.run_states import FINAL_RUN_STATES, RunState
from warrener.scheduling.timetables.relative_windows import MAX_WINDOW_MEMBERS, RelativeTimeWindow, parse_window
from warrener.scheduling.timetables.schedule import EPSILON, NEVER_DUE
from warrener.workflows.planning.graph import format_cycle
from warrener.workflows.spec.schedule import load_schedule
from warrener_services.control_plane.db.rows.events import ANY_KEY, RunWithLogicalTime, TaskWaitRow, TaskWakeReason
from warrener_services.control_plane.db.rows.schedules import (
    ScheduleOccurrenceRow,
    ScheduleOccurrenceState,
    ScheduleRow,
    build_schedule_name,
)
from warrener_services.control_plane.events.journal import EventJournal
from warrener_services.control_plane.events.topics import format_topic
from warrener_services.control_plane.events.wait_conditions import (
    RunWindowCondition,
    RunWindowMembers,
    RunWindowMemberState,
    dump_conditions,
    load_conditions,
)
from warrener_services.control_plane.events.workflow_links import find_shortest_cycle
from warrener_services.scheduler.events.conditions.base import (
    MAX_INTEREST_KEYS,
    WaitCheckContext,
    WaitConditionResult,
    format_names,
)

_STATE_LABELS: dict[str, str] = {
    RunWindowMemberState.BEFORE_FIRST: "before the first run",
    RunWindowMemberState.PURGED: "outcome purged",
}
_FAILED_STATES = (RunState.FAILED, RunState.CANCELLED)
_ADVICE: dict[str, str] = {
    RunWindowMemberState.BEFORE_FIRST: "before_first: ignore",
    RunWindowMemberState.SKIPPED: "skipped: ok",
}
_MAX_ROWS = 5 * MAX_WINDOW_MEMBERS
_Member = tuple[str, RunId | None]
"""The `RunWindowMemberState` or `RunState` of a member, and its run if it has one."""


def get_time_key(logical: datetime | None) -> str:
    """Return a run's logical time as the key that notifies the tasks waiting for it, or "" if it has none."""
    return "" if logical is None else format_timestamp(logical)


def check_run_window(
    check_context: WaitCheckContext, wait: TaskWaitRow, condition: RunWindowCondition
) -> WaitConditionResult:
    """Check whether the runs that a task waits for, such as a workflow's runs in `TODAY-6..TODAY`, have succeeded.

    Raises:
        TaskFailedError: With the cause `REJECTED`, if the condition can never be met.
    """
    progress = condition.progress
    found, progress.members = check_context.get_or_compute(
        (wait.project, dump_conditions([condition]), progress.members),
        partial(_evaluate_window, check_context.journal, wait.project, condition),
    )
    progress.awaited_runs = found.awaited_runs
    if awaited_runs := found.awaited_runs:
        check_context.cache.setdefault(("new", wait.run), set()).update(awaited_runs)
        if cycle := find_shortest_cycle(
            wait.run, lambda run: awaited_runs if run == wait.run else _get_awaited_runs(check_context, run)
        ):
            check_context.cache["new", wait.run] = set()
            raise TaskFailedError(
                FailureCause.REJECTED, f"the runs wait for each other in a cycle: {format_cycle(cycle)}"
            )
    return found


def _get_awaited_runs(check_context: WaitCheckContext, run: str) -> set[str]:
    def load_stored() -> set[str]:
        waits = check_context.journal.rows.waits.find(MAX_INTEREST_KEYS, run=run, is_open=True)
        return {
            other
            for wait in waits
            for condition in load_conditions(wait)
            if isinstance(condition, RunWindowCondition)
            for other in condition.progress.awaited_runs
        }

    return {*check_context.get_or_compute(("stored", run), load_stored), *check_context.cache.get(("new", run), ())}


def _evaluate_window(
    journal: EventJournal, project: str, condition: RunWindowCondition
) -> tuple[WaitConditionResult, RunWindowMembers | None]:
    """Evaluate a wait for a workflow's runs, and return the result and the runs or times that fall within its window.

    The second value is None if those must be determined again at the next check.
    """
    name = build_schedule_name(project, condition.workflow)
    members = condition.progress.members
    row = journal.tx.schedules.load([name]).get(name)
    if members is None or members.is_pending:
        members = _resolve_members(journal, name, row, condition, has_waited=members is not None)
    elif row is not None and _was_rescheduled(row, members.times):
        members = _resolve_members(journal, name, row, condition, has_waited=True)
        members = replace(members, version=row.deployed.version)
    member_states: dict[str, _Member] = {
        f"an earlier run ({n + 1})": (members.missing_state, None) for n in range(members.missing)
    }
    runs = journal.rows.list_runs_by_id(members.runs) if members.runs else {}
    member_states |= _get_run_states(journal, row, members.runs, runs)
    if members.times and row is not None:
        member_states |= _get_time_states(journal, row, members.times)
    recurrences = (
        load_schedule(row.deployed.rule).timetable.recurrences if row is not None and row.deployed.rule else ()
    )
    searches = len(recurrences) * len(member_states)
    # The events of a run without a logical time use the empty key.
    keys = {
        *members.times,
        *(key for run in runs.values() for key in (get_time_key(run.time), get_time_key(None))),
    }
    is_resolved = not members.missing or (
        members.missing_state is RunWindowMemberState.BEFORE_FIRST and condition.before_first == "ignore"
    )
    keys = keys if is_resolved and member_states and len(keys) <= MAX_INTEREST_KEYS else {ANY_KEY}
    found = (
        _decide_window(condition, member_states)
        if member_states
        else WaitConditionResult(None, f"a run of {condition.workflow} in {condition.runs}")
    )
    interests = [
        *found.interests,
        *((format_topic("runs", project, condition.workflow), key) for key in sorted(keys)),
    ]
    found = found._replace(
        message=found.message + (f" (recomputed for workflow version {members.version})" if members.version else ""),
        interests=interests,
        search_count=searches,
    )
    return found, members if is_resolved else None


def _was_rescheduled(row: ScheduleRow, texts: Sequence[str]) -> bool:
    """Return whether a new deployment has changed the schedule so that one of the awaited times is no longer in it."""
    if row.deployed.rule is None:
        return False
    timetable = load_schedule(row.deployed.rule).timetable.with_bounds()
    return any(
        time > row.deployed.since and timetable.seek(time - EPSILON) != time
        for time in map(datetime.fromisoformat, texts)
    )


def _resolve_members(
    journal: EventJournal, name: str, row: ScheduleRow | None, condition: RunWindowCondition, *, has_waited: bool
) -> RunWindowMembers:
    window = parse_window(condition.runs)
    (start, end) = condition.interval
    is_scheduled = row is not None and row.deployed.rule is not None
    if window.counts_runs:
        return _resolve_last_runs(journal, name, window, end, is_scheduled=is_scheduled)
    if row is None or not is_scheduled:
        between = journal.rows.list_runs_between(name, start, end, MAX_WINDOW_MEMBERS + 1)
        found = tuple(run.run for run in reversed(between))
        if (purged_until := journal.rows.get_purged_until(name)) is not None and start <= purged_until:
            return RunWindowMembers(runs=found, missing=1, missing_state=RunWindowMemberState.PURGED)
        if len(found) < (condition.at_least or 1) and (has_waited or (end > journal.now and not condition.is_own)):
            return RunWindowMembers(is_pending=True)
        if not found:
            earlier_runs = journal.rows.list_runs_between(name, MIN_DATETIME, start, 1)
            return RunWindowMembers(
                missing=1,
                missing_state=RunWindowMemberState.SKIPPED if earlier_runs else RunWindowMemberState.BEFORE_FIRST,
            )
        members = RunWindowMembers(runs=found)
        count = len(found)
    else:
        times = _list_logical_times(journal, row, start, end)
        members = RunWindowMembers(times=tuple(times))
        count = len(times)
        if not times and condition.is_own:
            return RunWindowMembers(missing=1, missing_state=RunWindowMemberState.BEFORE_FIRST)
    if not (condition.at_least or 1) <= count <= MAX_WINDOW_MEMBERS:
        count_text = f"more than {MAX_WINDOW_MEMBERS:,}" if count > MAX_WINDOW_MEMBERS else f"{count or 'no'}"
        message = (
            f"{condition.workflow} has {count_text} runs from {format_timestamp(start)} to {format_timestamp(end)}"
        )
        raise TaskFailedError(
            FailureCause.REJECTED, f"the window {condition.runs} can never be met: {message}; choose another window"
        )
    return members


def _resolve_last_runs(
    journal: EventJournal, name: str, window: RelativeTimeWindow, before: datetime, *, is_scheduled: bool
) -> RunWindowMembers:
    """Return the runs that a `LAST_RUN` or `LAST_SUCCESS` window refers to. Runs with one scheduled time count once."""
    states = FINAL_RUN_STATES if window.unit == "LAST_RUN" else {RunState.SUCCEEDED}
    count = 1 - window.first
    found: dict[object, RunWithLogicalTime] = {}
    while len(found) < count:
        page = journal.rows.list_latest_runs(name, before, states, count)
        for run in page:
            found.setdefault(run.time if is_scheduled else run.run, run)
        if len(page) < count:
            break
        before = page[-1].time
    purged_until = journal.rows.get_purged_until(name)
    known = [run.run for run in found.values() if purged_until is None or run.time > purged_until]
    last = known[-window.last : count]
    return RunWindowMembers(
        runs=tuple(reversed(last)),
        missing=window.size - len(last),
        missing_state=RunWindowMemberState.PURGED if purged_until else RunWindowMemberState.BEFORE_FIRST,
    )


def _list_logical_times(journal: EventJournal, row: ScheduleRow, start: datetime, end: datetime) -> list[str]:
    """Return a schedule's times in an interval: recorded ones, future ones, and those before its recorded history."""
    timetable = load_schedule(row.deployed.rule or "").timetable
    span = row.name, start, end, _MAX_ROWS
    recorded = {
        occurrence.logical_time
        for occurrence in journal.tx.occurrences.list_between(*span)
        if occurrence.reason not in NEVER_DUE
    }
    recorded.update(journal.tx.occurrences.list_compacted_between(*span))
    first = journal.tx.occurrences.get_first_scheduled_time(row.name) or end
    scheduled = islice(
        timetable.with_bounds(start, min(end, timetable.ends_at)).iter_times(start - EPSILON), MAX_WINDOW_MEMBERS + 1
    )
    # An earlier timetable was in effect between `first` and the latest deployment.
    times = {time for time in scheduled if not first <= time <= row.deployed.since}
    return [*map(format_timestamp, sorted(times | recorded))]


def _get_run_states(
    journal: EventJournal, row: ScheduleRow | None, members: Sequence[RunId], runs: Mapping[RunId, RunWithLogicalTime]
) -> dict[str, _Member]:
    """Return the state of each awaited run. A later run with the same logical time replaces a failed one."""
    member_states: dict[RunId, _Member] = {
        run: (runs[run].state, runs[run].run) if run in runs else (RunWindowMemberState.PURGED, run) for run in members
    }
    failed = {
        item.time.isoformat(): run
        for run, item in sorted(runs.items(), key=lambda entry: entry[1].get_sort_key())
        if item.state in _FAILED_STATES
    }
    latest = _get_time_states(journal, row, [*failed]) if failed and row is not None and row.deployed.rule else {}
    replaced = {
        failed[text]: item
        for text, item in latest.items()
        if item[0] == RunWindowMemberState.EXPECTED or item[1] is not None
    }
    return {f"run {run}": replaced.get(run, item) for run, item in member_states.items()}


def _get_time_states(journal: EventJournal, row: ScheduleRow, texts: Sequence[str]) -> dict[str, _Member]:
    """Return the state and the run of each awaited scheduled time.

    A failed run counts only if no further run is expected for its time.
    """
    times = [*map(datetime.fromisoformat, texts)]
    span = row.name, times[0], times[-1] + EPSILON, _MAX_ROWS
    occurrence_states = defaultdict[datetime, set[str]](set)
    history = journal.tx.occurrences.list_between(*span)
    for time, state in (
        *((item.logical_time, item.state) for item in history),
        *journal.tx.occurrences.list_compacted_between(*span).items(),
    ):
        occurrence_states[time].add(state)
    first = journal.tx.occurrences.get_first_scheduled_time(row.name) or row.next_at
    found = {**_get_deleted_runs(history), **{item.run: item for item in journal.rows.list_runs_between(*span)}}
    runs = {item.time: item for item in sorted(found.values(), key=_get_run_rank)}
    member_states: dict[str, _Member] = {}
    for text, time in zip(texts, times, strict=True):
        run = runs.get(time)
        if run is None:
            member_states[text] = _get_state_without_run(row, time, occurrence_states[time], first), None
        elif (
            run.state in _FAILED_STATES
            and _get_state_without_run(row, time, occurrence_states[time], first) == RunWindowMemberState.EXPECTED
        ):
            member_states[text] = RunWindowMemberState.EXPECTED, None
        else:
            member_states[text] = run.state, run.run
    return member_states


def _get_deleted_runs(occurrences: Sequence[ScheduleOccurrenceRow]) -> dict[RunId, RunWithLogicalTime]:
    return {
        occurrence.run: RunWithLogicalTime(
            occurrence.logical_time, occurrence.run, occurrence.run_state, occurrence.run_finished_at
        )
        for occurrence in occurrences
        if occurrence.run and occurrence.run_state
    }


def _get_run_rank(run: RunWithLogicalTime) -> tuple[bool, bool, datetime, str]:
    """Return a sort key that picks, as the maximum, the run that counts among several with the same logical time.

    An unfinished run wins, and otherwise the last one that was not cancelled.
    """
    return (
        run.state not in FINAL_RUN_STATES,
        run.state != RunState.CANCELLED,
        run.finished_at or MIN_DATETIME,
        get_creation_key(run.run),
    )


def _get_state_without_run(
    row: ScheduleRow, time: datetime, occurrence_states: set[str], first: datetime | None
) -> str:
    if occurrence_states:
        return (
            RunWindowMemberState.EXPECTED
            if ScheduleOccurrenceState.WAITING in occurrence_states
            else RunWindowMemberState.PURGED
            if ScheduleOccurrenceState.STARTED in occurrence_states
            else RunWindowMemberState.SKIPPED
        )
    if row.deployed.rule is None:
        return RunWindowMemberState.SKIPPED
    timetable = load_schedule(row.deployed.rule).timetable
    if time <= row.deployed.since or time < timetable.begins_at:
        return (
            RunWindowMemberState.EXPECTED
            if time == row.next_at
            else RunWindowMemberState.SKIPPED
            if first and first < time
            else RunWindowMemberState.BEFORE_FIRST
        )
    return (
        RunWindowMemberState.EXPECTED
        if time > row.cursor and timetable.seek(time - EPSILON) == time
        else RunWindowMemberState.SKIPPED
    )


def _decide_window(condition: RunWindowCondition, member_states: Mapping[str, _Member]) -> WaitConditionResult:
    """Decide from the states of the awaited runs whether the wait for them is met, has failed or is still pending."""
    outcomes: dict[str, str] = {
        RunState.SUCCEEDED: "met",
        RunState.FAILED: condition.failed,
        RunState.CANCELLED: condition.failed,
        RunWindowMemberState.BEFORE_FIRST: condition.before_first,
        RunWindowMemberState.SKIPPED: "ignore" if condition.skipped == "ok" else "fail",
        RunWindowMemberState.PURGED: "fail",
    }
    by_outcome = defaultdict[str, list[str]](list)
    for name, (state, run) in member_states.items():
        by_outcome[outcomes.get(state, "wait")].append(
            f"{name} ({f'run {run} ' if run and run not in name else ''}{_STATE_LABELS.get(state, state)})"
        )
    states = [state for state, _ in member_states.values()]
    others = "".join(
        f", {states.count(candidate):,} {_STATE_LABELS.get(candidate, candidate)}"
        for candidate in (RunWindowMemberState.BEFORE_FIRST, RunWindowMemberState.SKIPPED, RunWindowMemberState.PURGED)
        if candidate in states
    )
    message = f"{condition.workflow} in {condition.runs}: {len(by_outcome['met']):,} of {len(states):,}{others}"
    needed = condition.at_least or len(states) - len(by_outcome["ignore"])
    if len(by_outcome["met"]) >= needed:
        return WaitConditionResult(
            TaskWakeReason.MET, message, [run for state, run in member_states.values() if state == RunState.SUCCEEDED]
        )
    if (spare := len(by_outcome["met"]) + len(by_outcome["wait"]) - needed) < 0:
        fields = " and ".join(
            field for candidate, field in _ADVICE.items() if candidate in states and outcomes[candidate] == "fail"
        )
        advice = f". Backfill the missing runs and retry, or accept them with {fields}" if fields else ""
        lacking = format_names(by_outcome["fail"] or by_outcome["ignore"])
        return WaitConditionResult(
            TaskWakeReason.UPSTREAM_FAILED, f"the wait cannot be satisfied: {message}; unavailable: {lacking}{advice}"
        )
    active = [run for state, run in member_states.values() if run and state not in outcomes][:MAX_INTEREST_KEYS]
    return WaitConditionResult(
        None,
        f"{message}; missing: {format_names(by_outcome['wait'])}",
        awaited_runs=[] if spare else active,
    )
