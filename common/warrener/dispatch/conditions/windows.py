"""Waiting for the runs in a window. Its members are resolved at the first look, and stored.

A member is a logical time of a schedule, or one run of a workflow without a schedule. Ticks write while this reads, so
it reads the cursor, then the fires, then the runs: each is at least as new as the one before.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Mapping, Sequence
from datetime import datetime
from functools import partial
from itertools import islice

from warrener.dispatch.conditions.findings import MOST_KEYS, Fields, Inquiry, WaitFinding, some_of
from warrener.dispatch.journal import Journal
from warrener.dispatch.links import way_back
from warrener.dispatch.topics import topic
from warrener.dispatch.wait_rows import waits_within
from warrener.errors import Cause, TaskFailed
from warrener.ids import RunId
from warrener.rules.time.rhythms import JUST
from warrener.rules.time.timetable import FireReason
from warrener.rules.time.windows import MOST_MEMBERS, read_window
from warrener.runs import FINAL, RunState
from warrener.store.dispatch import ANY, LOAN, RunOfTime, WaitRow, WakeReason
from warrener.store.schedules import FireRow, FireState, ScheduleRow, schedule_name
from warrener.values.json_text import compact
from warrener.values.zones import stamp
from warrener.workflows.graph.circles import shown_circle
from warrener.workflows.time.reading import schedule_of

_BEFORE, _EXPECTED, _SKIPPED, _ARCHIVED = "before the beginning", "expected", "skipped", "archived"
_LEFT_OUT = (FireReason.CALENDAR, FireReason.MISSING)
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
    elif row is not None and asked["skipped"] == "ok" and _was_moved(row, members.get("times", ())):
        members = {**_resolve(journal, name, row, asked, has_waited=True), "version": row.deployed.version}
    standing: dict[str, _Standing] = {
        f"an earlier run ({n + 1})": (_BEFORE, None) for n in range(members.get("lacks", 0))
    }
    runs = journal.tx.runs.load(members.get("runs", ()))
    standing |= {f"run {run}": (runs[run].state if run in runs else _ARCHIVED, run) for run in members.get("runs", ())}
    if "times" in members and row is not None:
        standing |= _of_times(journal, row, members["times"])
    rhythms = schedule_of(row.deployed.rule).timetable.rhythms if row is not None and row.deployed.rule else ()
    searches = len(rhythms) * len(standing)
    journal.work += _A_MEMBER * len(standing) + _A_SEARCH * searches
    keys = {*members.get("times", ()), *(time_key(run.logical_time) for run in runs.values())}
    is_resolved = not members.get("lacks") or asked["before_first"] == "ignore"
    keys = keys if is_resolved and standing and len(keys) <= MOST_KEYS else {ANY}
    found = (
        _judge(asked, standing) if standing else WaitFinding(None, f"a run of {asked['workflow']} in {asked['runs']}")
    )
    interests = [*found.interests, *((topic("runs", project, asked["workflow"]), key) for key in sorted(keys))]
    return found._replace(
        says=found.says + (f" (resolved anew for its version {members['version']})" if "version" in members else ""),
        interests=interests,
        searches=searches,
        progress={**found.progress, "members": members if is_resolved else None},
    )


def _was_moved(row: ScheduleRow, texts: Sequence[str]) -> bool:
    """Tell whether a deploy has moved an expected fire. Counted as skipped, it would let a waiter go without a run."""
    if row.deployed.rule is None:
        return False
    timetable = schedule_of(row.deployed.rule).timetable.within()
    return any(
        time > row.deployed.since and timetable.seek(time - JUST) != time for time in map(datetime.fromisoformat, texts)
    )


def _resolve(journal: Journal, name: str, row: ScheduleRow | None, asked: Fields, *, has_waited: bool) -> Fields:
    window, (begins, ends) = read_window(asked["runs"]), map(datetime.fromisoformat, asked["interval"])
    if window.counts_runs:
        states = FINAL if window.unit == "LAST_RUN" else {RunState.SUCCEEDED}
        last = journal.rows.last_runs(name, ends, states, 1 - window.first)[-window.last :]
        return {"runs": [one.run for one in reversed(last)], "lacks": window.size - len(last)}
    if row is None or row.deployed.rule is None:
        found, sort = (
            [one.run for one in reversed(journal.rows.runs_between(name, begins, ends, MOST_MEMBERS + 1))],
            "runs",
        )
        if len(found) < asked.get("at_least", 1) and (has_waited or (ends > journal.now and not asked.get("is_own"))):
            return _TO_COME
        if not found:
            return {"lacks": 1}
        members: Sequence[str] = found
    else:
        members, sort = _times(journal, row, begins, ends), "times"
        if not members and asked.get("is_own"):
            return {"lacks": 1}
    if not asked.get("at_least", 1) <= len(members) <= MOST_MEMBERS:
        has = f"more than {MOST_MEMBERS:,}" if len(members) > MOST_MEMBERS else f"{len(members) or 'no'}"
        says = f"{asked['workflow']} has {has} runs from {stamp(begins)} to {stamp(ends)}"
        raise TaskFailed(Cause.REFUSED, f"the window {asked['runs']} can never be met: {says}; choose another window")
    return {sort: members}


def _times(journal: Journal, row: ScheduleRow, begins: datetime, ends: datetime) -> list[str]:
    """Return the logical times of an interval: those in the ledger, those to come, and those before the ledger."""
    timetable = schedule_of(row.deployed.rule or "").timetable
    fires = journal.tx.fires.between(row.name, begins, ends, _MOST_ROWS)
    first = _first_fire(journal, row, begins, fires) or ends
    ruled = islice(timetable.within(begins, min(ends, timetable.ends_at)).times(begins - JUST), MOST_MEMBERS + 1)
    times = {time for time in ruled if not first <= time <= row.deployed.since}  # there, another timetable held
    return [*map(stamp, sorted(times | {one.logical_time for one in fires if one.reason not in _LEFT_OUT}))]


def _first_fire(journal: Journal, row: ScheduleRow, begins: datetime, fires: Sequence[FireRow]) -> datetime | None:
    """Return a time at which a schedule had begun: of its fire before an interval, or else of the first within."""
    earlier = journal.tx.fires.history(row.name, begins, 1)
    return min((one.logical_time for one in (*earlier, *fires) if not one.origin), default=None)


def _of_times(journal: Journal, row: ScheduleRow, texts: Sequence[str]) -> dict[str, _Standing]:
    times = [*map(datetime.fromisoformat, texts)]
    span = row.name, times[0], times[-1] + JUST, _MOST_ROWS
    fires = defaultdict[datetime, set[str]](set)
    for one in journal.tx.schedules.open_backfills([row.name]):
        for time in times:
            if one.begins_at <= time < one.ends_at and (time < one.cursor if one.newest_first else time > one.cursor):
                fires[time].add(FireState.WAITING)
    ledger = journal.tx.fires.between(*span)
    first = _first_fire(journal, row, times[0], ledger) or row.next_at
    for fire in ledger:
        fires[fire.logical_time].add(fire.state)
    found = {one.run: one for one in journal.rows.runs_between(*span)}
    if any(fire.run and fire.run not in found for fire in ledger):  # read anew: a run may have left just now
        found = {**_archived(journal.tx.fires.between(*span)), **found}
    runs = {one.time: one for one in sorted(found.values(), key=_promise)}
    return {
        text: (runs[time].state, runs[time].run)
        if time in runs
        else (_without_run(row, time, fires[time], first), None)
        for text, time in zip(texts, times, strict=True)
    }


def _archived(fires: Sequence[FireRow]) -> dict[RunId, RunOfTime]:
    return {one.run: RunOfTime(one.logical_time, one.run, one.run_state) for one in fires if one.run and one.run_state}


def _promise(run: RunOfTime) -> tuple[bool, bool, str]:
    """Rank the runs of one logical time: a success counts, else one that goes on, else the last."""
    return run.state == RunState.SUCCEEDED, run.state not in FINAL, run.run


def _without_run(row: ScheduleRow, time: datetime, fires: set[str], first: datetime | None) -> str:
    if fires:
        return _EXPECTED if FireState.WAITING in fires else _ARCHIVED if FireState.STARTED in fires else _SKIPPED
    if row.deployed.rule is None:
        return _SKIPPED
    timetable = schedule_of(row.deployed.rule).timetable
    if time <= row.deployed.since or time < timetable.begins_at:
        return _EXPECTED if time == row.next_at else _SKIPPED if first and first < time else _BEFORE
    return _EXPECTED if time > row.cursor and timetable.seek(time - JUST) == time else _SKIPPED


def _judge(asked: Fields, standing: Mapping[str, _Standing]) -> WaitFinding:
    """Decide on a window by the states of its members."""
    skipped = "ignore" if asked["skipped"] == "ok" else "fail"
    fates: dict[str, str] = {
        RunState.SUCCEEDED: "met", RunState.FAILED: asked["failed"], RunState.CANCELLED: asked["failed"],
        _BEFORE: asked["before_first"], _SKIPPED: skipped, _ARCHIVED: skipped,
    }  # fmt: skip
    named = defaultdict[str, list[str]](list)
    for name, (state, run) in standing.items():
        named[fates.get(state, "wait")].append(f"{name} ({f'run {run} ' if run and run not in name else ''}{state})")
    states = [state for state, _ in standing.values()]
    others = "".join(f", {states.count(one):,} {one}" for one in (_BEFORE, _SKIPPED, _ARCHIVED) if one in states)
    says = f"{asked['workflow']} in {asked['runs']}: {len(named['met']):,} of {len(states):,}{others}"
    needed = asked.get("at_least", len(states) - len(named["ignore"]))
    if len(named["met"]) >= needed:
        return WaitFinding(
            WakeReason.MET, says, [run for state, run in standing.values() if state == RunState.SUCCEEDED]
        )
    if (spare := len(named["met"]) + len(named["wait"]) - needed) < 0:
        return WaitFinding(
            WakeReason.UPSTREAM_FAILED, f"it awaits {says}; it cannot have {some_of(named['fail'] or named['ignore'])}"
        )
    going = [run for state, run in standing.values() if run and state not in fates][:MOST_KEYS]
    running = {run for state, run in standing.values() if state == RunState.RUNNING}
    loans = [(LOAN, run) for run in going if run in running]
    return WaitFinding(
        None, f"{says}; missing: {some_of(named['wait'])}", None, {"behind": [] if spare else going}, loans
    )
