"""Revisions: a run goes on with another definition, other parameters or another priority.

What has not begun takes its new form. What has begun keeps its work, unless it is to run again.

Tasks that add tasks: the output of an attempt with `adds` has further tasks for its run.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from datetime import datetime
from functools import partial
from operator import itemgetter
from typing import Any

from warrener.core.errors import InvalidWorkflow
from warrener.core.json_utils import Json, compact
from warrener.core.run_states import FINAL, RunState
from warrener.core.task_states import TAKEN_OUT, Move, SkipReason, State
from warrener.db.rows.commands import Intervention
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import TaskRow
from warrener.events.graph import unmeetable, windows_of
from warrener.workflow.planning.definition import Definition
from warrener.workflow.planning.plan import Plan, TaskPlan
from warrener.workflow.planning.revision import (
    added_in,
    has_other_course,
    has_other_form,
    has_other_work,
    has_tasks,
    with_added,
)
from warrener.workflow.planning.submission import facts_of
from warrener.workflow.spec.policy import is_said
from warrener_services.scheduler.dispatch.estimates import longest_paths
from warrener_services.scheduler.handlers.submissions import deadline_above, deployment_problems
from warrener_services.scheduler.lifecycle.admission import queue_priority
from warrener_services.scheduler.lifecycle.expansion import LARGE_TASKS, task_row
from warrener_services.scheduler.lifecycle.maps import close_map, forget_items, keep_items, map_row
from warrener_services.scheduler.lifecycle.rerun import Course, Unfit, course_of, refuse_busy, reopen, with_another_list
from warrener_services.scheduler.lifecycle.run_completion import close, looks_back, recall_outcome
from warrener_services.scheduler.lifecycle.successors import is_idle, is_joining, take_in
from warrener_services.scheduler.lifecycle.task_updates import (
    fits_its_items,
    has_list,
    keep_ages,
    reform_queued,
    take_urgency,
)
from warrener_services.scheduler.lifecycle.waits import forget_passed, with_wait_of
from warrener_services.scheduler.tick.tick import Tick

Edge = tuple[int, int, str | None]
"""The number of a task, that of one that needs it, and the condition of the edge."""


@dataclass(frozen=True, slots=True)
class Revision:
    """A run as it is to be, with its plan before and after; the numbers of tasks are those of the run."""

    run: RunRow
    definition: Definition
    before: Mapping[str, TaskPlan]
    after: Mapping[str, TaskPlan]
    paths_s: Mapping[str, float]
    changed: frozenset[str]
    """The tasks that have another form than before, and the new ones."""
    reworked: frozenset[str]
    """Those of them whose results would be other ones."""
    deadline_at: datetime
    """That of the task which the run works for."""

    def row_of(self, name: str) -> TaskRow:
        """Return a task as it would be if it were new."""
        run = self.run
        return task_row(run, self.after[name], 0, self.paths_s[name], run.accepted_at, by=self.deadline_at)

    def keeps_items(self, tick: Tick, row: TaskRow) -> bool:
        """Tell whether a task is a map that can take its new form with the items that it has."""
        before, after = self.before.get(row.name), self.after[row.name]
        if is_said(row.policy, "outdated") and not has_list(tick, row, after.items):
            return False  # an earlier revision has brought another one
        return before is not None and not has_other_course(before, after) and fits_its_items(row, self.row_of(row.name))

    @property
    def edges(self) -> list[Edge]:
        """The edges of the new definition."""
        return [(need, task.n, task.conditions.get(need)) for task in self.after.values() for need in task.needs]


def refuse_large(run: RunRow) -> None:
    """Raise Unfit if a run is too large to be revised."""
    if run.tasks > LARGE_TASKS:
        raise Unfit(f"the run has {run.tasks:,} tasks; it can be changed with up to {LARGE_TASKS:,}")


def revise(
    tick: Tick, run: RunRow, course: Course, detail: Mapping[str, Any], again: Collection[int] | None = None,
    *, instead: Mapping[int, Callable[[], None]] | None = None,
) -> None:  # fmt: skip
    """Revise a run as an intent says; raises Unfit, and changes nothing then.

    `again`: tasks that run again, together with those that have begun and have another form now; None: no task does.
    `instead`: what happens to some of them in place of their work; then no others run again for their form.
    """
    _refuse_overtaken(tick, run, detail)
    revision = _revision(tick, run, course, detail)
    rows = {row.name: row for row in course.rows.values() if row.parent is None}
    begun = {name for name, row in rows.items() if _has_begun(row)}
    outdated = {name for name in rows.keys() & revision.after.keys() if is_said(rows[name].policy, "outdated")}
    reworked = revision.reworked | outdated
    named = begun & (revision.changed | outdated) & {*detail.get("must", ())}
    _refuse_begun(tick, revision, [rows[name] for name in sorted(named)])
    new = {task.n: revision.row_of(name) for name, task in revision.after.items() if name not in rows}
    whole = Course({**course.rows, **new}, sorted([*revision.edges, *_among_items(course)], key=itemgetter(0, 1)))
    opened = {revision.after[name].n for name in revision.changed - begun}
    if again is not None:
        opened |= whole.from_there({*again, *(rows[name].n for name in reworked & begun if not instead)})
    if (torn_down := whole.torn_down - opened) and torn_down & (needed := whole.with_resources(opened)):
        opened = needed  # a new or changed task uses something that was cleaned up
    keeps_outcome = again is None
    if whole.closing and (run.closing is None or run.finished_at) and opened - whole.closing:
        opened |= whole.closing  # the run goes on, and ends anew
        keeps_outcome = keeps_outcome and not course.closing
    if run.state in FINAL and not opened:
        raise Unfit("no task of it failed or has changed; send edited scripts with `--folder`, or use `--from TASK`")
    refuse_busy(whole.at_work(opened))
    ages = [
        (row, row.ready_at, row.queued_at) for row in course.rows.values() if row.state is State.READY and row.ready_at
    ]
    _take_over(tick, run, revision)
    reshaped = {revision.after[name].n for name in reworked} & opened
    for task in revision.after.values():
        if task.n in reshaped and task.items:
            keep_items(tick, run.id, task.n, task.items)
    _add(tick, run, new.values())
    for n in opened - new.keys():
        _reshape(tick, whole.rows[n], revision)
    staying = [row for name, row in rows.items() if name in revision.after and row.n not in opened]
    maps = _go_on_with(tick, revision, staying, reworked)
    _connect(tick, run, course, whole)
    gone = [rows[name] for name in revision.before if name in rows and name not in revision.after]
    taken_out = {row.n: partial(_take_out, tick, run, row) for row in gone if row.n in opened}
    chosen = again if again and detail.get("tasks") else ()
    instead = {**taken_out, **(instead or {})}
    reopen(tick, run, whole, opened, instead=instead, reshaped=reshaped, named=chosen, keeps_outcome=keeps_outcome)
    recall_outcome(tick, whole.rows.values(), [course.rows[n] for n in maps if looks_back(course.rows[n])])
    for n, items in course.items_among(course.rows).items():
        if n in maps:
            reform_queued(tick, course.rows[n], items)
    for row in gone:
        _take_out(tick, run, row)
    keep_ages(tick, ages)


def revise_unstarted(tick: Tick, run: RunRow, detail: Mapping[str, Any]) -> None:
    """Revise a run that has no tasks yet; they will be planned from the new definition. Raises Unfit."""
    _refuse_overtaken(tick, run, detail)
    revised = _revised_run(run, detail)
    is_other_work = (revised.digest, json.loads(revised.params)) != (run.digest, json.loads(run.params))
    if is_other_work and any(one.what == "rescue" for one in tick.tx.intents.of_run(run.id)):
        raise Unfit("it takes over the results of an earlier run, so only its priority can change before it starts")
    definition, _ = _plan(tick, revised)
    run.digest, run.params, run.priority, run.revised = revised.digest, revised.params, revised.priority, True
    run.closing, run.on_failure = definition.closing, definition.on_failure
    if definition.groups or run.groups:  # the store would keep the old groups in place of None
        run.groups = compact(definition.groups or {})
    run.queue_priority = queue_priority(tick, run)
    tick.runs.touch(run)


def _revised_run(run: RunRow, detail: Mapping[str, Any]) -> RunRow:
    return replace(
        run, digest=detail.get("digest", run.digest), priority=detail.get("priority", run.priority),
        params=compact(detail["params"]) if "params" in detail else run.params,
    )  # fmt: skip


def _refuse_begun(tick: Tick, revision: Revision, rows: Iterable[TaskRow]) -> None:
    """Raise Unfit if tasks that have begun were named for a change; only a map that goes on can still take one."""
    for row in rows:
        if row.state is not State.DEFERRED or not revision.keeps_items(tick, row):
            raise Unfit(f"{row.name} has begun already; after its end, use `warrener rerun --with FILE`")


def _refuse_overtaken(tick: Tick, run: RunRow, detail: Mapping[str, Any]) -> None:
    """Raise Unfit if the gateway has built a revision on another state of the run.

    It would take added tasks away, or bring in a revision that was refused.
    """
    built_on, params = detail.get("was", {}), json.loads(run.params)
    was = built_on.get("digest", run.digest)
    if was == run.digest and built_on.get("params", params) == params:
        return
    then, now = (added_in(json.loads(text)) if text else {} for text in map(tick.runs.definition, (was, run.digest)))
    if adding := [name for name in then | now if then.get(name) != now.get(name)]:
        raise Unfit(f"{adding[0]} has added tasks at the same moment; ask again")
    raise Unfit("this change builds on an earlier one, which was refused; ask again")


def _go_on_with(tick: Tick, revision: Revision, rows: Iterable[TaskRow], reworked: Collection[str]) -> set[int]:
    """Give tasks that do not begin anew as much of their new form as they can take; return the open maps among them."""
    maps = set()
    for row in rows:
        is_moved = revision.run.parent is not None and row.deadline_at != revision.row_of(row.name).deadline_at
        if row.name not in revision.changed and not is_moved:  # by the deadline of the task above
            continue
        if row.name in revision.changed and revision.keeps_items(tick, row):
            _reshape(tick, row, revision)
        else:
            take_urgency(tick, row, revision.row_of(row.name))
        if row.name in reworked:
            tick.say(row, "outdated")
        if tick.book.maps.get(row.ref) is not None:
            maps.add(row.n)
    return maps


def _has_begun(row: TaskRow) -> bool:
    """Tell whether a task has begun; one that a person runs again, and that waits for its needs, has not."""
    if is_idle(row):
        return False
    if row.state is State.SKIPPED and row.message == TAKEN_OUT:
        return False  # it may come back
    return row.state not in (State.WAITING, State.READY) or (row.attempt > 0 and not is_joining(row))


def _among_items(course: Course) -> Iterator[Edge]:
    """Yield the edges between items, which no definition has."""
    return (edge for edge in course.needs if course.rows[edge[1]].parent is not None)


def take_new_form(
    tick: Tick, run: RunRow, course: Course, again: set[int], fresh: Collection[int] = (), *, but: int | None = None
) -> set[int]:
    """Give tasks that run again the form that people have given their run since they began.

    Maps have taken theirs at once, if it fitted their items. The others take it when they find their items anew, as
    the `fresh` ones do; return both. `but`: a task that is passed over.
    """
    done = [*tick.tx.intents.interventions(run.id), *tick.changes.interventions]
    is_changed = any(one.run == run.id and one.problem is None and _has_revised(one) for one in done)
    if not is_changed or len(course.rows) > LARGE_TASKS:
        return {*fresh}
    revision = _revision(tick, run, course, {})
    maps = {ref.n for ref in tick.tx.maps.load([course.rows[n].ref for n in again])}
    maps |= {task.n for task in revision.after.values() if task.templated and "for_each" in task.section}
    anew, reshaped = with_another_list(course, again, fresh), {*fresh}
    for row in (course.rows[n] for n in again if n != but and course.rows[n].name in revision.after):
        if row.n not in maps:
            _reshape(tick, row, revision)
        elif is_said(row.policy, "outdated") and (row.n in anew or map_row(tick, row.ref) is None):
            if items := revision.after[row.name].items:
                keep_items(tick, run.id, row.n, items)
            _reshape(tick, row, revision)
            reshaped.add(row.n)
    return reshaped


def _has_revised(done: Intervention) -> bool:
    return done.what == "change" or (done.what == "rerun" and '"digest"' in (done.detail or ""))


def _revision(tick: Tick, run: RunRow, course: Course, detail: Mapping[str, Any]) -> Revision:
    """Plan a run anew; raises Unfit."""
    revised = _revised_run(run, detail)
    (_, old), (definition, new) = _plan(tick, run), _plan(tick, revised)
    revised.groups = compact(definition.groups) if definition.groups else None
    numbers = {row.name: row.n for row in course.rows.values() if row.parent is None}
    free = max([tick.tx.maps.last_number(run.id), *course.rows, *tick.reserved(run.id)]) + 1
    for task in new.tasks:
        if task.name not in numbers:
            numbers[task.name], free = free, free + 1
    paths_s = dict(zip((task.name for task in new.tasks), longest_paths(tick, new), strict=True))
    before, after = ({task.name: task for task in plan.renumbered(numbers).tasks} for plan in (old, new))
    changed = frozenset(
        name for name, task in after.items() if name not in before or has_other_form(before[name], task)
    )
    reworked = frozenset(name for name in changed if name not in before or has_other_work(before[name], after[name]))
    try:  # afterwards, or another targets file would change every job
        new = tick.fitted(new)
    except InvalidWorkflow as error:
        raise Unfit(str(error)) from error
    after = {task.name: task for task in new.renumbered(numbers).tasks}
    return Revision(revised, definition, before, after, paths_s, changed, reworked, deadline_above(tick, run))


def _plan(tick: Tick, run: RunRow) -> tuple[Definition, Plan]:
    text = tick.runs.definition(run.digest)
    if text is None:
        raise Unfit("the definition of the run is gone")
    try:
        definition = Definition.accepted(text)
        return definition, definition.plan(json.loads(run.params), run=facts_of(run), work=tick.effort())
    except InvalidWorkflow as error:
        raise Unfit(str(error)) from error


def _take_over(tick: Tick, run: RunRow, revision: Revision) -> None:
    new = revision.run
    run.digest, run.params, run.priority, run.groups = new.digest, new.params, new.priority, new.groups
    run.revised = True
    tick.runs.touch(run)
    tick.book.throttles.pop(run.id, None)
    tick.book.maps.read_anew(run.id)


def _add(tick: Tick, run: RunRow, rows: Iterable[TaskRow]) -> None:
    """Add the new tasks to a run."""
    for row in rows:
        tick.insert(row)
        run.tasks += 1
        run.unfinished += 1


def _reshape(tick: Tick, row: TaskRow, revision: Revision) -> None:
    """Give a task its new form."""
    task = revision.after.get(row.name) if row.parent is None else None
    if task is None:
        return
    if not (task.templated and "for_each" in task.section):  # it may have been a map
        close_map(tick, row.ref)
        forget_items(tick, row)
    like = revision.row_of(row.name)
    if row.name in revision.reworked or is_said(row.policy, "outdated"):
        tick.start_over(row)
    forget_passed(tick, row)
    if row.state is State.READY:
        tick.move(row, Move.HOLD, due_at=None)  # its place in the line depends on what changes
    row.kind, row.lane, row.limits, row.site, row.policy, row.priority, row.weight = (
        like.kind, like.lane, like.limits, like.site, like.policy, like.priority, like.weight,
    )  # fmt: skip
    row.minus_path_s, row.level, row.deadline_at = like.minus_path_s, like.level, like.deadline_at
    text = compact(with_wait_of(row, task.section)) if task.policy.dispatched and task.templated else task.text
    tick.rewrite(row, text, templated=task.templated)


def _connect(tick: Tick, run: RunRow, before: Course, after: Course) -> None:
    """Write the edges that are new, and take those away that are gone."""
    old, new = {edge[:2]: edge[2] for edge in before.needs}, {edge[:2]: edge[2] for edge in after.needs}
    if run.id in tick.edges:  # a second revision of one tick: `before` has the edges of the store
        tick.changes.cut[:] = [edge for edge in tick.changes.cut if edge[0] != run.id]
        tick.changes.edges[:] = [edge for edge in tick.changes.edges if edge[0] != run.id]
    tick.changes.cut.extend((run.id, *edge) for edge in old.keys() - new.keys())
    tick.changes.edges.extend((run.id, *edge, on) for edge, on in new.items() if edge not in old or old[edge] != on)
    followers: dict[int, list[tuple[str | None, TaskRow]]] = defaultdict(list)
    for need, n, on in after.needs:
        followers[need].append((on, after.rows[n]))
    tick.edges[run.id] = followers
    for n, row in after.rows.items():
        # Whatever has begun stays as it is, but what cleans up behind it has to hear of its end.
        cleaned = not is_said(row.policy, "cleaned") and any(is_said(one.policy, "cleans") for _, one in followers[n])
        if cleaned:
            tick.say(row, "cleaned")
        if row.parent is None and row.fanout != len(followers[n]):
            row.fanout = len(followers[n])
            tick.rewrite(row, row.section, templated=row.templated)


def _take_out(tick: Tick, run: RunRow, row: TaskRow) -> None:
    """Skip a task that the new definition does not have; one that has begun ends as it will."""
    if row.state is State.READY:
        tick.move(row, Move.HOLD, due_at=None)
    elif is_idle(row):
        tick.move(row, Move.UNDEFER)
    if row.state is State.WAITING:
        if run.closing is not None and is_said(row.policy, "closes"):
            run.closing = run.closing - 1 or None
        tick.move(row, Move.SKIP, cause=SkipReason.ASKED, message=TAKEN_OUT)


def add_tasks(tick: Tick, row: TaskRow, output: str) -> str:
    """Add the tasks of an output to the run before the task succeeds; return why they cannot be, or an empty text."""
    close(tick)  # what follows of the ends of this tick has to come first
    run = tick.runs.get(row.run)
    text = None if run is None else tick.runs.definition(run.digest)
    if run is None or text is None:
        return "the definition of its run is gone"
    if run.state == RunState.ACCEPTED:
        return "its large run was still being written, and could take no further tasks yet; run the task again"
    try:
        course = course_of(tick, run)
    except ValueError as error:  # a damaged row
        return f"its run can take no further tasks: {error}"
    try:
        definition = _with_added(tick, run, text, row.name, json.loads(output))
        tick.runs.define(definition)
        revise(tick, run, course, {"digest": definition.digest})
    except (InvalidWorkflow, Unfit) as error:
        return f"its output adds no right tasks: {error}"
    remove_outdated_tasks(tick, run)
    return ""


def remove_outdated_tasks(tick: Tick, run: RunRow) -> None:
    """Remove the added tasks of each task that this tick has reopened.

    A fresh run would not have them until that task succeeds, and never if it fails or is skipped. They stay only if
    the run cannot do without them, for example because a task that an operator has added needs one.
    """
    while (outdated := tick.outdated_additions.pop(run.id, None)) is not None:
        definition = json.loads(tick.runs.definition(run.digest) or "{}")
        for adder in sorted(outdated.adders):
            definition = with_added(definition, adder, {"tasks": {}})
        try:
            smaller = Definition.parse(definition, converts=False)
            tick.runs.define(smaller)
            revise(tick, run, course_of(tick, run), {"digest": smaller.digest})
        except (InvalidWorkflow, Unfit):
            for need, condition, row in outdated.held_back:
                if is_joining(row):
                    take_in(tick, need, condition, row)


def grown_by(tick: Tick, run: RunRow, row: TaskRow, output: Json) -> dict[str, str] | None:
    """Return the revision that follows if a person gives a task this output; None if none does. Raises Unfit."""
    text = tick.runs.definition(run.digest) if is_said(row.policy, "adds") else None
    if text is None or not (has_tasks(output) or row.name in added_in(json.loads(text))):
        return None
    refuse_large(run)
    try:
        grown = _with_added(tick, run, text, row.name, output if has_tasks(output) else {"tasks": {}})
    except InvalidWorkflow as error:
        raise Unfit(f"this output of {row.name} adds no right tasks: {error}") from error
    tick.runs.define(grown)
    return {"digest": grown.digest}


def _with_added(tick: Tick, run: RunRow, text: str, parent: str, output: Json) -> Definition:
    """Return the definition of a run with the tasks of an output, which get the checks of a submission.

    Raises:
        InvalidWorkflow: The added tasks have problems. Those that the run already had do not count.
    """
    definition = Definition.parse(with_added(json.loads(text), parent, output), converts=False)
    if problems := deployment_problems(tick, definition):
        known = set(deployment_problems(tick, Definition.accepted(text)))
        problems = [problem for problem in problems if problem not in known]
    grown = definition.definition
    added = {
        "workflow": grown["workflow"],
        "schedule": grown.get("schedule"),
        "tasks": {name: grown["tasks"][name] for name in output["tasks"]},
        "workflows": output.get("workflows") if output["tasks"] else None,
    }
    if problems := [*problems, *unmeetable(tick.tx, run, windows_of(added))]:
        raise InvalidWorkflow(problems)
    return definition
