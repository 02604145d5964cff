"""Waiting for the runs in a window. Its members are resolved at the first look, and stored.

A member is a logical time of a schedule, or one run of a workflow without a schedule. Ticks write while this reads, so
it reads the cursor, then the fires, then the runs: each is at least as new as the one before.

Only a run that succeeded satisfies a member, unless the author says otherwise. Housekeeping must not change that
decision, so the outcomes of archived runs and the times of folded fires count like the rows that they replace. A
member whose outcome is no longer known never satisfies the window.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Mapping, Sequence
from datetime import datetime
from functools import partial
from itertools import islice, product

from warrener.core.errors import Cause, TaskFailed
from warrener.core.field_types import EARLIEST
from warrener.core.ids import RunId
from warrener.core.json_utils import compact
from warrener.core.run_states import FINAL, RunState
from warrener.core.timezones import SECOND, stamp
from warrener.db.rows.events import ANY, LOAN, RunOfTime, WaitRow, WakeReason
from warrener.db.rows.schedules import BackfillRow, FireRow, FireState, ScheduleRow, schedule_name
from warrener.events.conditions.base import MOST_KEYS, Fields, Inquiry, WaitFinding, some_of
from warrener.events.graph import way_back
from warrener.events.journal import Journal
from warrener.events.topics import topic
from warrener.events.wait_changes import waits_within
from warrener.scheduling.timetables.schedule import JUST, NEVER_DUE
from warrener.scheduling.timetables.windows import MOST_MEMBERS, TimeWindow, read_window
from warrener.workflow.planning.graph import shown_circle
from warrener.workflow.spec.schedule import schedule_of

_BEFORE, _EXPECTED, _SKIPPED, _FORGOTTEN = "before the beginning", "expected", "skipped", "outcome forgotten"
_RESTARTING = "about to run again"
_FAILED = (RunState.FAILED, RunState.CANCELLED)
_ADVICE = {_BEFORE: "before_first: ignore", _SKIPPED: "skipped: ok"}
_RESTART_POLL = 5 * SECOND
"""A restart that is refused causes no event, so the window is checked again after this time."""
_MOST_ROWS = 5 * MOST_MEMBERS
_A_MEMBER, _A_SEARCH = 50_000, 10_000
_TO_COME = {"to_come": True}
"""In place of members. The end of the interval changes nothing: a run may come late, with a logical time within."""
_Standing = tuple[str, RunId | None]


def time_key(logical: datetime | None) -> str:
    """Return the key under which the waits for a run hear of it."""
    return "" if logical is None else stamp(logical)


def look_at_window(inquiry: Inquiry, wait: WaitRow, asked: Fields, progress: Fields) -> WaitFinding:
    """Look at the members of a window. Raises TaskFailed(REFUSED) for one that can never be met."""
    question = wait.project, compact(asked), compact(progress.get("members"))
    found = inquiry.once(question, partial(_look, inquiry.journal, wait.project, asked, progress.get("members")))
    if behind := found.progress.get("behind"):
        inquiry.answers.setdefault(("new", wait.root), set()).update(behind)
        if way := way_back(wait.root, lambda run: behind if run == wait.root else _awaited_by(inquiry, run)):
            inquiry.answers["new", wait.root] = set()
            raise TaskFailed(Cause.REFUSED, f"runs wait for one another in a circle: {shown_circle(way)}")
    return found


def _awaited_by(inquiry: Inquiry, run: str) -> set[str]:
    def stored() -> set[str]:
        waits = waits_within(inquiry.journal, run, MOST_KEYS)
        return {other for wait in waits for one in json.loads(wait.progress) for other in one.get("behind", ())}

    return {*inquiry.once(("stored", run), stored), *inquiry.answers.get(("new", run), ())}


def _look(journal: Journal, project: str, asked: Fields, members: Fields | None) -> WaitFinding:
    name = schedule_name(project, asked["workflow"])
    row = journal.tx.schedules.load([name]).get(name)
    if not members or members == _TO_COME:
        members = _resolve(journal, name, row, asked, has_waited=bool(members))
    elif row is not None and _was_moved(row, members.get("times", ())):
        members = {**_resolve(journal, name, row, asked, has_waited=True), "version": row.deployed.version}
    standing: dict[str, _Standing] = {
        f"an earlier run ({n + 1})": (members["why"], None) for n in range(members.get("lacks", 0))
    }
    runs = {one.run: one for one in journal.rows.runs_by_id(members["runs"])} if members.get("runs") else {}
    standing |= _of_runs(journal, row, members.get("runs", ()), runs)
    if "times" in members and row is not None:
        standing |= _of_times(journal, row, members["times"])
    rhythms = schedule_of(row.deployed.rule).timetable.rhythms if row is not None and row.deployed.rule else ()
    searches = len(rhythms) * len(standing)
    journal.work += _A_MEMBER * len(standing) + _A_SEARCH * searches
    # The events of a run without a logical time have the empty key.
    keys = {*members.get("times", ()), *(key for run in runs.values() for key in (time_key(run.time), time_key(None)))}
    is_resolved = not members.get("lacks") or (members["why"] == _BEFORE and asked["before_first"] == "ignore")
    keys = keys if is_resolved and standing and len(keys) <= MOST_KEYS else {ANY}
    found = (
        _judge(asked, standing) if standing else WaitFinding(None, f"a run of {asked['workflow']} in {asked['runs']}")
    )
    interests = [*found.interests, *((topic("runs", project, asked["workflow"]), key) for key in sorted(keys))]
    return found._replace(
        says=found.says + (f" (resolved anew for its version {members['version']})" if "version" in members else ""),
        interests=interests,
        again_at=journal.now + _RESTART_POLL if any(state == _RESTARTING for state, _ in standing.values()) else None,
        searches=searches,
        progress={**found.progress, "members": members if is_resolved else None},
    )


def _was_moved(row: ScheduleRow, texts: Sequence[str]) -> bool:
    """Tell whether a deploy has moved an expected fire. The waiter then follows the new times."""
    if row.deployed.rule is None:
        return False
    timetable = schedule_of(row.deployed.rule).timetable.within()
    return any(
        time > row.deployed.since and timetable.seek(time - JUST) != time for time in map(datetime.fromisoformat, texts)
    )


def _resolve(journal: Journal, name: str, row: ScheduleRow | None, asked: Fields, *, has_waited: bool) -> Fields:
    window, (begins, ends) = read_window(asked["runs"]), map(datetime.fromisoformat, asked["interval"])
    is_scheduled = row is not None and row.deployed.rule is not None
    if window.counts_runs:
        return _last_runs(journal, name, window, ends, is_scheduled=is_scheduled)
    if row is None or not is_scheduled:
        found, sort = (
            [one.run for one in reversed(journal.rows.runs_between(name, begins, ends, MOST_MEMBERS + 1))],
            "runs",
        )
        if (forgotten_until := journal.rows.forgotten_until(name)) is not None and begins <= forgotten_until:
            return {"runs": found, "lacks": 1, "why": _FORGOTTEN}
        if len(found) < asked.get("at_least", 1) and (has_waited or (ends > journal.now and not asked.get("is_own"))):
            return _TO_COME
        if not found:
            had_begun = journal.rows.runs_between(name, EARLIEST, begins, 1)
            return {"lacks": 1, "why": _SKIPPED if had_begun else _BEFORE}
        members: Sequence[str] = found
    else:
        members, sort = _times(journal, row, begins, ends), "times"
        if not members and asked.get("is_own"):
            return {"lacks": 1, "why": _BEFORE}
    if not asked.get("at_least", 1) <= len(members) <= MOST_MEMBERS:
        has = f"more than {MOST_MEMBERS:,}" if len(members) > MOST_MEMBERS else f"{len(members) or 'no'}"
        says = f"{asked['workflow']} has {has} runs from {stamp(begins)} to {stamp(ends)}"
        raise TaskFailed(Cause.REFUSED, f"the window {asked['runs']} can never be met: {says}; choose another window")
    return {sort: members}


def _last_runs(journal: Journal, name: str, window: TimeWindow, before: datetime, *, is_scheduled: bool) -> Fields:
    """Resolve `LAST_RUN` or `LAST_SUCCESS`. The runs of one logical time of a schedule are one member."""
    states, wanted = FINAL if window.unit == "LAST_RUN" else {RunState.SUCCEEDED}, 1 - window.first
    found: dict[object, RunOfTime] = {}
    while len(found) < wanted:
        page = journal.rows.last_runs(name, before, states, wanted)
        for one in page:
            found.setdefault(one.time if is_scheduled else one.run, one)
        if len(page) < wanted:
            break
        before = page[-1].time
    forgotten_until = journal.rows.forgotten_until(name)
    known = [one.run for one in found.values() if forgotten_until is None or one.time > forgotten_until]
    last = known[-window.last : wanted]
    return {"runs": last[::-1], "lacks": window.size - len(last), "why": _FORGOTTEN if forgotten_until else _BEFORE}


def _times(journal: Journal, row: ScheduleRow, begins: datetime, ends: datetime) -> list[str]:
    """Return the logical times of an interval: those in the ledger, those to come, and those before the ledger."""
    timetable = schedule_of(row.deployed.rule or "").timetable
    span = row.name, begins, ends, _MOST_ROWS
    fired = {one.logical_time for one in journal.tx.fires.between(*span) if one.reason not in NEVER_DUE}
    fired.update(journal.tx.fires.folded_between(*span))
    first = journal.tx.fires.first_clock_time(row.name) or ends
    ruled = islice(timetable.within(begins, min(ends, timetable.ends_at)).times(begins - JUST), MOST_MEMBERS + 1)
    times = {time for time in ruled if not first <= time <= row.deployed.since}  # there, another timetable held
    return [*map(stamp, sorted(times | fired))]


def _of_runs(
    journal: Journal, row: ScheduleRow | None, members: Sequence[RunId], runs: Mapping[RunId, RunOfTime]
) -> dict[str, _Standing]:
    """Return the states of members that are runs. A later run of the same logical time replaces a failed one."""
    standing = {run: (_state_of(runs[run]) if run in runs else _FORGOTTEN, run) for run in members}
    failed = {one.time.isoformat(): one.run for one in sorted(runs.values()) if _state_of(one) in _FAILED}
    latest = _of_times(journal, row, [*failed]) if failed and row is not None and row.deployed.rule else {}
    replaced = {failed[text]: one for text, one in latest.items() if one[0] == _EXPECTED or one[1] is not None}
    return {f"run {run}": replaced.get(run, one) for run, one in standing.items()}


def _of_times(journal: Journal, row: ScheduleRow, texts: Sequence[str]) -> dict[str, _Standing]:
    """Return the states of members that are logical times. A failure counts only if no further run is expected."""
    times = [*map(datetime.fromisoformat, texts)]
    span = row.name, times[0], times[-1] + JUST, _MOST_ROWS
    backfills = journal.tx.schedules.open_backfills([row.name])
    fires, ledger = defaultdict[datetime, set[str]](set), journal.tx.fires.between(*span)
    for time, state in (
        *((one.logical_time, one.state) for one in ledger),
        *journal.tx.fires.folded_between(*span).items(),
    ):
        fires[time].add(state)
    for backfill, time in product(backfills, times):
        repeats = backfill.again or backfill.only_failed
        if _is_ahead(backfill, time) and (repeats or FireState.STARTED not in fires[time]):
            fires[time].add(FireState.WAITING)
    first = journal.tx.fires.first_clock_time(row.name) or row.next_at
    found = {**_archived(ledger), **{one.run: one for one in journal.rows.runs_between(*span)}}
    runs = {one.time: one for one in sorted(found.values(), key=_precedence)}
    standing: dict[str, _Standing] = {}
    for text, time in zip(texts, times, strict=True):
        run = runs.get(time)
        if run is None:
            standing[text] = _without_run(row, time, fires[time], first), None
        elif _state_of(run) in _FAILED and _without_run(row, time, fires[time], first) == _EXPECTED:
            standing[text] = _EXPECTED, None
        else:
            standing[text] = _state_of(run), run.run
    return standing


def _is_ahead(backfill: BackfillRow, time: datetime) -> bool:
    """Return whether a backfill has yet to reach a logical time of its range."""
    is_to_come = time < backfill.cursor if backfill.newest_first else time > backfill.cursor
    return is_to_come and backfill.begins_at <= time < backfill.ends_at


def _archived(fires: Sequence[FireRow]) -> dict[RunId, RunOfTime]:
    return {
        one.run: RunOfTime(one.logical_time, one.run, one.run_state, one.run_finished_at)
        for one in fires
        if one.run and one.run_state
    }


def _state_of(run: RunOfTime) -> str:
    return _RESTARTING if run.is_restarting else run.state


def _precedence(run: RunOfTime) -> tuple[bool, bool, datetime, str]:
    """Rank the runs of one logical time: an unfinished run counts, else the last to end that was not cancelled."""
    return _state_of(run) not in FINAL, run.state != RunState.CANCELLED, run.finished_at or EARLIEST, run.run


def _without_run(row: ScheduleRow, time: datetime, fires: set[str], first: datetime | None) -> str:
    if fires:
        return _EXPECTED if FireState.WAITING in fires else _FORGOTTEN if FireState.STARTED in fires else _SKIPPED
    if row.deployed.rule is None:
        return _SKIPPED
    timetable = schedule_of(row.deployed.rule).timetable
    if time <= row.deployed.since or time < timetable.begins_at:
        return _EXPECTED if time == row.next_at else _SKIPPED if first and first < time else _BEFORE
    return _EXPECTED if time > row.cursor and timetable.seek(time - JUST) == time else _SKIPPED


def _judge(asked: Fields, standing: Mapping[str, _Standing]) -> WaitFinding:
    """Decide on a window by the states of its members."""
    fates: dict[str, str] = {
        RunState.SUCCEEDED: "met", RunState.FAILED: asked["failed"], RunState.CANCELLED: asked["failed"],
        _BEFORE: asked["before_first"], _SKIPPED: "ignore" if asked["skipped"] == "ok" else "fail", _FORGOTTEN: "fail",
    }  # fmt: skip
    named = defaultdict[str, list[str]](list)
    for name, (state, run) in standing.items():
        named[fates.get(state, "wait")].append(f"{name} ({f'run {run} ' if run and run not in name else ''}{state})")
    states = [state for state, _ in standing.values()]
    others = "".join(f", {states.count(one):,} {one}" for one in (_BEFORE, _SKIPPED, _FORGOTTEN) if one in states)
    says = f"{asked['workflow']} in {asked['runs']}: {len(named['met']):,} of {len(states):,}{others}"
    needed = asked.get("at_least", len(states) - len(named["ignore"]))
    if len(named["met"]) >= needed:
        return WaitFinding(
            WakeReason.MET, says, [run for state, run in standing.values() if state == RunState.SUCCEEDED]
        )
    if (spare := len(named["met"]) + len(named["wait"]) - needed) < 0:
        fields = " and ".join(field for one, field in _ADVICE.items() if one in states and fates[one] == "fail")
        advice = f". Backfill the missing runs and retry, or accept them with {fields}" if fields else ""
        lacking = some_of(named["fail"] or named["ignore"])
        return WaitFinding(WakeReason.UPSTREAM_FAILED, f"it awaits {says}; it cannot have {lacking}{advice}")
    going = [run for state, run in standing.values() if run and state not in fates][:MOST_KEYS]
    running = {run for state, run in standing.values() if state == RunState.RUNNING}
    loans = [(LOAN, run) for run in going if run in running]
    return WaitFinding(
        None, f"{says}; missing: {some_of(named['wait'])}", None, {"behind": [] if spare else going}, loans
    )
