"""A large run in parts, so that a scheduler writes it over many ticks while other runs go on.

Each task is written after all of its successors, so it may start as soon as the store has it. A run that is half
written goes on with its missing tasks.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta

from warrener.core.errors import InvalidWorkflow
from warrener.core.ids import RunId
from warrener.core.run_states import RunState
from warrener.core.task_states import State
from warrener.db.base import Transaction
from warrener.db.rows.maps import ItemsRow
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import TaskRow
from warrener.scheduling.graph import all_behind, successors_of, upward_ranks
from warrener.scheduling.ordering import NEVER, level_of
from warrener.scheduling.timetables.deadlines import next_wall_time
from warrener.workflow.planning.definition import Definition
from warrener.workflow.planning.plan import Plan, TaskPlan
from warrener.workflow.planning.submission import facts_of
from warrener.workflow.scheduling_policy import USUAL, InForce, Scheduling, classed, in_force
from warrener.workflow.targets_config import NO_FILE, NOTHING, Described, fitted, holding
from warrener_services.scheduler.state.large_runs import PlanPart, RefusedPlan
from warrener_services.scheduler.state.run_times import MAX_TASKS_OF_ONE

UNKNOWN_S = 1.0
"""The expected run time of a task that has no history."""

LARGE_TASKS = 5_000
"""A run of more tasks is written in parts."""
LARGE_BYTES = 8 * 1024 * 1024
"""A run whose sections are longer together is written in parts too."""

PART_ROWS = 2_000
"""How many tasks and needs a part has, unless one task alone has more successors. A tick writes a part in some 100 ms.
"""
PART_BYTES = 2 * 1024 * 1024
"""How long the sections of a part are together, without the last one."""


@dataclass(frozen=True, slots=True)
class NewRun:
    """The source of a new large run's parts."""

    run: RunId
    now: datetime

    def read(self, tx: Transaction) -> Iterable[PlanPart | RefusedPlan]:
        """Return the parts that the store does not have yet; none if they are not wanted any more."""
        run = tx.runs.load([self.run]).get(self.run)
        definition = None if run is None else tx.runs.definition(run.digest)
        if run is None or definition is None or run.state != RunState.ACCEPTED:
            return ()
        there = tx.tasks.numbers(run.id) if run.tasks else frozenset[int]()
        means_s = tx.run_times.of(run.workflow, MAX_TASKS_OF_ONE)
        above = tx.tasks.load([run.works_for] if run.works_for else [])
        by = min((row.deadline_at for row in above.values()), default=NEVER)
        described, file = holding(tx, NO_FILE).described, in_force(tx, InForce()).file
        return _cut_or_refused(Whole(run, definition, means_s, there, self.now, described, by, file))


@dataclass(frozen=True, slots=True)
class Whole:
    """A large run, before it is cut.

    `means_s`: earlier run times; `there`: the tasks that the store has already.
    """

    run: RunRow
    definition: str
    means_s: Mapping[str, float]
    there: Collection[int]
    now: datetime
    described: Described = NOTHING
    by: datetime = NEVER
    """The deadline of the task that the run works for."""
    scheduling: Scheduling = USUAL


def is_large(plan: Plan) -> bool:
    """Tell whether a run is too large for one tick."""
    return len(plan.tasks) > LARGE_TASKS or plan.size > LARGE_BYTES


def cut(whole: Whole) -> Iterator[PlanPart]:
    """Plan a run and cut it; raises InvalidWorkflow."""
    run = whole.run
    plan = Definition.accepted(whole.definition).plan(json.loads(run.params), run=facts_of(run))
    plan = fitted(classed(plan, whole.scheduling), whole.described)
    needs = [task.needs for task in plan.tasks]
    followers = successors_of(needs)
    paths_s = upward_ranks(needs, [_expected_s(task, whole.means_s) for task in plan.tasks])
    missing = [n for n in _behind_followers(needs, followers) if n not in whole.there]
    # Closing tasks have to be there when all others have ended, and all tasks when one of them adds more.
    late = all_behind((task.n for task in plan.tasks if task.policy.adds), needs.__getitem__)
    missing.sort(key=lambda n: (not plan.tasks[n].policy.closes, n in late))
    end = 0
    while True:
        begin, rows, size = end, 0, 0
        while end < len(missing) and (end == begin or (rows < PART_ROWS and size < PART_BYTES)):
            rows += 1 + len(followers[missing[end]])
            task = plan.tasks[missing[end]]
            size += len(task.text) + sum(len(text) for _, text in task.items)
            end += 1
        some = missing[begin:end]
        yield PlanPart(
            len(plan.tasks),
            [task_row(run, plan.tasks[n], len(followers[n]), paths_s[n], whole.now, by=whole.by) for n in some],
            [(run.id, n, follower, plan.tasks[follower].conditions.get(n)) for n in some for follower in followers[n]],
            [item for n in some for item in items_rows(run, plan.tasks[n])],
            last=end == len(missing),
        )
        if end == len(missing):
            return


def _behind_followers(needs: Sequence[Sequence[int]], followers: Sequence[Sequence[int]]) -> Iterator[int]:
    """Yield all tasks, each after its successors; chain by chain, so that the first can start soon."""
    left = [len(some) for some in followers]
    free = [n for n in reversed(range(len(needs))) if not left[n]]
    while free:
        n = free.pop()
        yield n
        for upstream in needs[n]:
            left[upstream] -= 1
            if not left[upstream]:
                free.append(upstream)


def _expected_s(task: TaskPlan, means_s: Mapping[str, float]) -> float:
    return means_s.get(task.name, UNKNOWN_S) if task.policy.expect_s is None else task.policy.expect_s


def task_row(run: RunRow, task: TaskPlan, fanout: int, path_s: float, now: datetime, *, by: datetime) -> TaskRow:
    """Return a task as a row of the store. `fanout` counts its successors; `by` is the latest deadline it can have."""
    deadline_s = task.policy.deadline_s
    if task.policy.deadline_at is not None:
        by = min(by, next_wall_time(task.policy.deadline_at, run.counts_from or now))
    if task.policy.within != "path":  # all have one path, but that of a later run is a trifle longer with `lifo`
        path_s = UNKNOWN_S + (task.policy.within == "lifo") * run.accepted_at.timestamp() * 1e-11
    return TaskRow(
        run=run.id, n=task.n, shard=run.shard, name=task.name, kind=task.kind.value, lane=task.lane,
        workflow=run.workflow, section=task.text,
        templated=task.templated, policy=task.policy_text,
        priority=task.priority, weight=task.weight,
        deadline_at=by if deadline_s is None else min(by, (run.counts_from or now) + timedelta(seconds=deadline_s)),
        fanout=fanout, state=State.WAITING, unmet=len(task.needs) + task.policy.closes, level=level_of(task.priority),
        minus_path_s=-path_s, project=run.project, owner=run.owner,
    )  # fmt: skip


def items_rows(run: RunRow, task: TaskPlan) -> list[ItemsRow]:
    """Return the items of a map as rows of the store."""
    return [ItemsRow(run.id, task.n, first, text) for first, text in task.items]


def _cut_or_refused(whole: Whole) -> Iterable[PlanPart | RefusedPlan]:
    try:
        yield from cut(whole)
    except InvalidWorkflow as error:  # a program of another version accepted the run
        yield RefusedPlan(str(error))
