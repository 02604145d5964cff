"""Stranded tasks: ready, with their site lost. They wait, fail, or go on elsewhere, as `on_site_lost` says.

Each scheduler goes round its own runs at lost sites, a few at a look. A remake is one transaction: the chain is opened
as a rerun opens it, and the run is bound to its new site. An intervention keeps the chain, or what stands in its way,
for `why` and `status`. Decision 040 has the reasons.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Sequence
from datetime import timedelta

from warrener.errors import Cause
from warrener.kinds import Kind
from warrener.lanes import BOUND
from warrener.rules.remaking import chain
from warrener.runs import HALTED, RunState, site_name
from warrener.states import FINAL, IN_FLIGHT, Move, SkipReason, State
from warrener.store.intents import REMAKE, Intervention
from warrener.store.runs import RunRow
from warrener.store.tasks import TaskRow
from warrener.values.json_text import compact
from warrener.workflows.fields.policy import is_said, policy_of
from warrener.workflows.sections import has_scheme
from warrener.workflows.throttles import works_within
from warrener_services.scheduler.book.soundness import sound
from warrener_services.scheduler.tick.tick import Tick

from .flow.reopening import Course, Unfit, course_of, is_map, reopen, takes_back
from .flow.revising import take_new_form
from .large_runs import LARGE_TASKS
from .sites import places_for, uses_folder

MOST_REMAKES = 3
"""How often a run leaves a lost site by itself: its own work may be what brings sites down."""
RUNS_A_LOOK, _TASKS_A_LOOK = 20, 1_000
"""How many runs a look takes, and after how many of their tasks it stops. More would delay submissions."""
_REST = timedelta(seconds=10)
_NAMED = 20
"""How many tasks of a chain are kept by name."""


def look_at_stranded(tick: Tick) -> None:
    """Look at the next runs whose sites are lost, at most once a second."""
    book, watch, after = tick.book, tick.book.watch, tick.terms.site_lost_after
    if not book.sites or (watch.rests_until is not None and tick.now < watch.rests_until):
        return
    lost = watch.silent(book.sites.values(), book.fleet, tick.now, after)
    if not lost or not book.peers.carried(tick.now, after):
        watch.round.clear()
    elif not watch.round:
        watch.round.extend(run for run, place in book.sites.items() if place in lost)
        watch.failing.clear()
    _go_round(tick, lost)
    watch.rests_until = tick.now + (timedelta(seconds=1) if watch.round else _REST)


def _go_round(tick: Tick, lost: set[str]) -> None:
    book, tasks = tick.book, 0
    for _ in range(min(RUNS_A_LOOK, len(book.watch.round))):
        if tick.full or tasks >= _TASKS_A_LOOK:
            break
        name = tick.doing = book.watch.round.popleft()
        if book.sites.get(name) not in lost or name in book.paused or book.is_aside(name, tick.now):
            continue
        run = tick.runs.named({name})[name]
        tasks += run.tasks
        if tick.touched(name) or _look_at(tick, run):  # the store has to know first what this tick has done
            book.watch.round.append(name)
    tick.doing = None


def _look_at(tick: Tick, run: RunRow) -> bool:
    """Do what the stranded tasks of a run say; return whether some have failed, so that others may follow."""
    ready = map(tick.row, sound(tick.book, tick.tx.tasks.ready_of_run(run.id, _TASKS_A_LOOK), tick.now))
    # A pool may start its first worker only once a task is ready, so the task has to wait that long, too.
    by = tick.now if run.id in tick.book.watch.failing else tick.now - tick.terms.site_lost_after
    saying: dict[str, list[TaskRow]] = defaultdict(list)
    for row in ready:
        if uses_folder(row) and row.ready_at is not None and row.ready_at <= by:
            saying[policy_of(row.policy).on_site_lost].append(row)
    for row in saying["fail"]:
        says = f"site {site_name(run.site)} is lost with the files of its run; start a worker there before a retry"
        tick.move(row, Move.FAIL, cause=Cause.LOST, message=says)
    if saying["fail"]:
        tick.book.watch.failing.add(run.id)
    elif saying["remake"] and tick.owns(run.shard):
        _try_remake(tick, run, saying["remake"])
    return bool(saying["fail"])


def _try_remake(tick: Tick, run: RunRow, stranded: Sequence[TaskRow]) -> None:
    """Let a run go on at another site, or keep once what stands in the way."""
    earlier = [one for one in tick.tx.intents.interventions(run.id) if one.what == REMAKE]
    reason, names, problem = f"site {site_name(run.site)} is lost", list[str](), None
    try:
        _refuse_run(run, stranded, sum(one.problem is None for one in earlier))
        course = course_of(tick, run)
        again = _chain_of(course)
        begun = (row for row in map(course.rows.__getitem__, again) if row.state in (State.SUCCEEDED, State.DEFERRED))
        names = [row.name for row in sorted(begun, key=lambda row: (row.finished_at or tick.now, row.n))]
        _refuse_tasks(course, again, site_name(run.site))
        place = _other_site(tick, [row for n, row in course.rows.items() if n in again or row.state not in FINAL])
        maps = {n for n in again if is_map(course.rows[n])}
        reshaped = take_new_form(tick, run, course, again, maps)
    except Unfit as error:
        problem = str(error)
        if earlier and (earlier[-1].reason, earlier[-1].problem) == (reason, problem):
            return
    else:
        if again:
            reopen(tick, run, course, again, reshaped=reshaped)
        tick.runs.touch(run)
        run.site = tick.book.sites[run.id] = place
        reason += f", and the run goes on at site {site_name(place)}"
    detail = compact({"tasks": names[:_NAMED], "count": len(names)})
    tick.changes.interventions.append(Intervention(run.id, REMAKE, tick.now, None, reason, detail, problem))


def _chain_of(course: Course) -> set[int]:
    """Return the chain of a run. A map stands for its items, and no file is made only to be cleaned up."""
    rows = {n: row for n, row in course.rows.items() if row.parent is None}
    bound = {n for n, row in rows.items() if uses_folder(row) and not takes_back(row)}
    return chain(
        [(need, n) for need, n, _ in course.needs if need in rows and n in rows],
        makers={n for n in bound if _has_files(rows[n])},
        users=bound | {n for n, row in rows.items() if _reads_a_file(row)},
        unfinished={n for n, row in rows.items() if row.state not in FINAL},
        passed={n for n, row in rows.items() if _was_passed(row)},
    )


def _has_files(row: TaskRow) -> bool:
    is_repeating = row.state not in FINAL and row.attempt > 0 and is_said(row.policy, "repeats")
    return is_repeating or row.state in (State.SUCCEEDED, State.DEFERRED) or (row.state is State.FAILED and is_map(row))


def _reads_a_file(row: TaskRow) -> bool:
    return is_map(row) and "made_by" in json.loads(row.section)["for_each"]


def _was_passed(row: TaskRow) -> bool:
    return row.state is State.UPSTREAM_FAILED or (row.state is State.SKIPPED and row.cause != SkipReason.ASKED)


# ── what stands in the way ──────────────────────────────────────────────────────────────────────────────────────


def _refuse_run(run: RunRow, stranded: Sequence[TaskRow], remakes: int) -> None:
    """Raise Unfit if a run stays at its site, whatever its chain is."""
    if run.tasks > LARGE_TASKS:
        raise Unfit(f"the run has more than {LARGE_TASKS:,} tasks")
    if run.state != RunState.RUNNING or (run.on_failure or "").startswith(HALTED):
        raise Unfit("the run is being stopped")
    if all(is_said(row.policy, "closes") or takes_back(row) for row in stranded):
        raise Unfit(f"{stranded[0].name} closes work that was done at that site")
    if remakes >= MOST_REMAKES:
        raise Unfit(f"the run has left {MOST_REMAKES} lost sites already")


def _refuse_tasks(course: Course, again: set[int], site: str) -> None:
    """Raise Unfit if a task must not run again, or must not leave the site."""
    for n, row in course.rows.items():
        is_again = n in again or row.parent in again
        if not is_again and (not uses_folder(row) or row.state in FINAL):
            continue
        if site in (row.site, policy_of(row.policy).run_site):
            raise Unfit(f"the workflow names site {site} for {row.name if row.site == site else 'its run'}")
        if row.state in IN_FLIGHT or (row.state is State.DEFERRED and works_within(row) and not is_map(row)):
            raise Unfit(f"{row.name} may still be at work")
        has_run = is_again and _has_run(row)
        says = policy_of(row.policy).on_site_lost
        if says != "remake" and (has_run or (row.state is State.READY and uses_folder(row))):
            raise Unfit(f"{row.name} has `on_site_lost: {says}`")
        if has_run and (why := _why_only_once(row)):
            raise Unfit(f"{row.name} {why}")


def _has_run(row: TaskRow) -> bool:
    if row.parent is not None and row.state is State.SKIPPED:
        return False
    return not _was_passed(row) if row.state in FINAL else _has_files(row) and row.attempt > 0


def _why_only_once(row: TaskRow) -> str:
    """Return why only a person may run a task again; empty if a scheduler may."""
    policy = policy_of(row.policy)
    is_work = row.kind not in (Kind.SWITCH, Kind.APPROVE) and not is_map(row)
    reasons = {
        "has `once`": policy.once,
        f"has `on_lost: {policy.on_lost}`": policy.on_lost != "retry",
        "would add its tasks twice": policy.adds,
        "would run its workflow twice": row.kind == Kind.WORKFLOW,
        "was passed over by a person": row.state is State.SKIPPED
        or (is_work and row.state is State.SUCCEEDED and row.ordered_at is None),
        "would deliver its files twice": is_work and row.kind == Kind.STAGE and _delivers(row),
    }
    return next((why for why, holds in reasons.items() if holds), "")


def _delivers(stage: TaskRow) -> bool:
    """Tell whether a task of staging writes outside the run's folder; an open template may."""
    section = json.loads(stage.section)
    items = section.get("template", section).get("items", ())
    return any(has_scheme(item["to"]) or "{{" in item["to"].partition("/")[0] for item in items)


def _other_site(tick: Tick, work: Sequence[TaskRow]) -> str:
    """Choose a place that has a worker for each task that is no guest, or else for the first one; raises Unfit."""
    staying = [row for row in work if row.lane in BOUND and not row.site]
    staying = staying or [row for row in work if uses_folder(row)][:1]
    heaviest = {row.lane: row.weight for row in sorted(staying, key=lambda row: row.weight)}
    places = [place for place in places_for(tick, heaviest) if staying[0].site in ("", site_name(place))]
    if not places:
        raise Unfit(f"no other site has workers with enough slots for {' and '.join(sorted(heaviest))}")
    return tick.terms.rng.choice(places)
