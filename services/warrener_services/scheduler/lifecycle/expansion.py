"""Builds task rows from a plan, and splits large runs into chunks that are written over many ticks.

Chunking lets other runs make progress in the meantime. Each task is written after all of its successors, so it may
start as soon as it is in the database. After an interruption, only the missing tasks are written.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import lru_cache
from typing import Any

from warrener.core.cpu_limit import MAX_PLANNING_S, CpuTimeLimit, get_thread_cpu_s
from warrener.core.errors import InvalidWorkflowError
from warrener.formats.json_utils import Json
from warrener.formats.timezones import get_next_wall_time
from warrener.model.ids import RunId, qualify_workflow
from warrener.model.run_states import RunState, RunTransition
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import FILE_REQUEST_ROLES, TaskFlag, TaskRole, TaskState, TaskTransition
from warrener.scheduling.critical_paths import (
    build_successor_lists,
    compute_upward_ranks,
    iter_reverse_topological,
)
from warrener.scheduling.limits import LimitUse, name_own_rate_limit
from warrener.scheduling.ordering import NEVER, get_initial_level
from warrener.scheduling.scheduling_key import SchedulingKey
from warrener.scheduling.task_policy import TaskPolicy, parse_policy
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.plan import RunPlan, TaskPlan, add_limits
from warrener.workflows.scheduling_policy import DEFAULT_POLICY, HIGHEST_PRIORITY, SchedulingPolicy
from warrener.workflows.targets_config import EMPTY_TARGETS_CONFIG, TargetsConfig
from warrener_services.control_plane.configuration.active_policy import (
    ActiveSchedulingPolicy,
    apply_task_classes,
    limit_priorities,
    load_active_policy,
)
from warrener_services.control_plane.configuration.active_targets import NO_ACTIVE_TARGETS, load_active_targets
from warrener_services.control_plane.configuration.target_plans import apply_targets
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.map_tasks import MapItemChunkRow
from warrener_services.control_plane.db.rows.run_graphs import TaskGroupingRow, get_revision
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.control_plane.rules.stored_spec import StoredSpec
from warrener_services.control_plane.rules.task_groups import GroupableTask, group_tasks
from warrener_services.control_plane.runs.run_admission import get_run_context
from warrener_services.scheduler.state.run_times import (
    DEFAULT_DURATION_S,
    MAX_TASKS_PER_WORKFLOW,
    get_planned_duration_s,
)
from warrener_services.scheduler.state.runs import RejectedRunPlan, RunPlanChunk
from warrener_services.scheduler.tick.tick import Tick

LARGE_RUN_TASKS = 5_000
"""A run with more tasks than this is written in chunks."""
LARGE_RUN_BYTES = 8 * 1024 * 1024
"""A run whose specs exceed this total size is also written in chunks."""

CHUNK_ROWS = 2_000
"""The number of task and dependency rows per chunk, unless a single task has more successors than this.

A tick writes a chunk in about 100 ms.
"""
CHUNK_BYTES = 2 * 1024 * 1024
"""The maximum total size of the specs in a chunk, not counting its last task."""


@dataclass(frozen=True, slots=True)
class NewRunPlanningJob:
    """A background job that plans a new large run and splits it into chunks."""

    run: RunId
    now: datetime

    def plan(self, tx: Transaction) -> Iterable[RunPlanChunk | RejectedRunPlan]:
        """Return the chunks that are not in the database yet, or none if the run is no longer `accepted`."""
        run = tx.runs.load([self.run]).get(self.run)
        definition = None if run is None else tx.runs.get_definition(run.digest)
        if run is None or definition is None or run.state != RunState.ACCEPTED:
            return ()
        existing = tx.tasks.list_numbers(run.id) if run.tasks else frozenset[int]()
        means_s = tx.run_times.get_means(qualify_workflow(run.project, run.workflow), MAX_TASKS_PER_WORKFLOW)
        targets = load_active_targets(tx, NO_ACTIVE_TARGETS).config
        active = load_active_policy(tx, ActiveSchedulingPolicy())
        plan = tx.runs.get_plan(run.digest)
        maximum = active.get_user_max_priority(tx, run.owner, run.project)
        return _plan_or_reject(
            RunExpansionInput(run, definition, means_s, existing, self.now, targets, active.policy, plan, maximum)
        )


@dataclass(frozen=True, slots=True)
class RunExpansionInput:
    """Everything that is needed to plan a large run without database access.

    `means_s` holds the historical run times by task name. `existing` holds the numbers of the tasks that are already in
    the database.
    """

    run: RunRow
    definition: str
    means_s: Mapping[str, float]
    existing: Collection[int]
    now: datetime
    targets: TargetsConfig = EMPTY_TARGETS_CONFIG
    scheduling: SchedulingPolicy = DEFAULT_POLICY
    stored_plan: str | None = None
    max_priority: int = HIGHEST_PRIORITY


def is_large_plan(plan: RunPlan) -> bool:
    """Return whether a run is too large to be written in one tick."""
    return len(plan.tasks) > LARGE_RUN_TASKS or plan.size_bytes > LARGE_RUN_BYTES


def plan_in_chunks(inputs: RunExpansionInput) -> Iterator[RunPlanChunk]:
    """Plan a run and yield it in chunks.

    Raises:
        InvalidWorkflowError: If the run cannot be planned.
    """
    run = inputs.run
    with CpuTimeLimit(get_thread_cpu_s, MAX_PLANNING_S):
        definition = WorkflowDefinition.load_stored(inputs.definition, lambda: inputs.stored_plan)
        plan = definition.plan(json.loads(run.params), run=get_run_context(run))
    plan = apply_targets(apply_task_classes(plan, inputs.scheduling), inputs.targets)
    plan = limit_priorities(plan, inputs.max_priority)
    needs = [task.needs for task in plan.tasks]
    followers = build_successor_lists(needs)
    paths_s = compute_upward_ranks(
        needs, [get_planned_duration_s(task, inputs.means_s.get(task.name)) for task in plan.tasks]
    )
    missing = [n for n in iter_reverse_topological(needs) if n not in inputs.existing]
    # Write `finally` tasks first, because they must exist when all other tasks have finished.
    missing.sort(key=lambda n: not plan.tasks[n].policy.is_finally)
    end = 0
    while True:
        start = end
        rows = 0
        size = 0
        while end < len(missing) and (end == start or (rows < CHUNK_ROWS and size < CHUNK_BYTES)):
            rows += 1 + len(followers[missing[end]])
            task = plan.tasks[missing[end]]
            size += len(task.spec_json) + sum(len(text) for _, text in task.items)
            end += 1
        batch = missing[start:end]
        yield RunPlanChunk(
            len(plan.tasks),
            [build_task_row(run, plan.tasks[n], len(followers[n]), paths_s[n], inputs.now) for n in batch],
            [(run.id, n, follower, plan.tasks[follower].conditions.get(n)) for n in batch for follower in followers[n]],
            [item for n in batch for item in build_item_rows(run, plan.tasks[n])],
            is_last=end == len(missing),
            grouping=None if start or inputs.existing else _build_grouping_row(run, plan),
        )
        if end == len(missing):
            return


def _build_grouping_row(run: RunRow, plan: RunPlan) -> TaskGroupingRow:
    """Divide a large run into groups now, because a gateway would have to read all of its rows to do so."""
    tasks = [
        GroupableTask(
            task.n,
            task.name,
            task.kind.value,
            task.policy,
            task.is_map,
            task.needs,
            task.conditions,
        )
        for task in plan.tasks
    ]
    return TaskGroupingRow(run.id, get_revision(run), group_tasks(tasks).to_json())


def build_task_row(run: RunRow, task: TaskPlan, fanout: int, path_s: float, now: datetime) -> TaskRow:
    """Build the database row of a planned task.

    `fanout` is the number of its successors, and `path_s` is its critical path.
    """
    base_at = run.deadline_base_at or now
    deadline_at = NEVER
    if task.policy.deadline_at is not None:
        deadline_at = get_next_wall_time(task.policy.deadline_at, base_at)
    if task.policy.deadline_s is not None:
        deadline_at = min(deadline_at, base_at + timedelta(seconds=task.policy.deadline_s))
    # Give all tasks the same path length. With `lifo`, a later run gets a slightly longer one, so it sorts first.
    if task.policy.queue_order != "path":
        path_s = DEFAULT_DURATION_S + (task.policy.queue_order == "lifo") * run.accepted_at.timestamp() * 1e-11
    flags = TaskFlag.MAP if task.is_map else TaskFlag.NONE
    if task.policy.is_workflow_function:
        flags |= TaskFlag.UNCOUNTED
    return TaskRow(
        run=run.id,
        n=task.n,
        shard=run.shard,
        name=task.name,
        kind=task.kind.value,
        scheduling_key=_add_own_rate_limit(run, task) if task.policy.rate_limit else task.scheduling_key,
        workflow=run.workflow,
        spec=StoredSpec(task.spec_json),
        templated=task.is_unresolved,
        policy=parse_policy(task.policy.text),  # Share one object with the rows that are read later.
        priority=task.priority,
        slots=task.slots,
        deadline_at=deadline_at,
        fanout=fanout,
        state=TaskState.WAITING,
        unmet_needs=len(task.needs) + task.policy.is_finally,
        level=get_initial_level(task.priority),
        minus_path_s=-path_s,
        project=run.project,
        role=task.role,
        owner=run.owner,
        flags=flags,
    )


def _add_own_rate_limit(run: RunRow, task: TaskPlan) -> SchedulingKey:
    """Return a task's scheduling key with the limit that it shares with the other calls of its function or name."""
    # A workflow function names its calls `fit`, `fit-2` and `fit[0]`.
    name = re.sub(r"-\d+$", "", task.name.partition("[")[0]) if task.policy.is_dynamic else task.name
    subject = task.spec.get("template", task.spec).get("function") if task.kind is TaskKind.CALL else None
    limit = name_own_rate_limit(run.project, subject or f"{run.workflow}.{name}")
    return add_limits(task.scheduling_key, [LimitUse(limit, 1)])


def build_item_rows(run: RunRow, task: TaskPlan) -> list[MapItemChunkRow]:
    """Build the database rows that hold a map's item list."""
    return [MapItemChunkRow(run.id, task.n, first, text) for first, text in task.items]


def _plan_or_reject(inputs: RunExpansionInput) -> Iterable[RunPlanChunk | RejectedRunPlan]:
    try:
        yield from plan_in_chunks(inputs)
    except InvalidWorkflowError as error:  # The run was accepted without a plan, or by another software version.
        yield RejectedRunPlan(str(error))


def expand_run(tick: Tick, run: RunRow, plan: RunPlan) -> None:
    """Create a run's tasks. Tasks without dependencies become ready immediately."""
    run.tasks = run.unfinished = len(plan.tasks)
    tick.runs.transition(run, RunTransition.EXPAND)
    fanout = [0] * len(plan.tasks)
    needs = [(run.id, need, task.n, task.conditions.get(need)) for task in plan.tasks for need in task.needs]
    for _, upstream, _, _ in needs:
        fanout[upstream] += 1
    paths_s = tick.state.history.get_critical_paths(tick.tx, plan)
    if len(plan.tasks) == 1 and plan.tasks[0].kind is TaskKind.CALL:  # A longer call must not overtake an earlier one.
        paths_s = [DEFAULT_DURATION_S]
    rows = [build_task_row(run, task, fanout[task.n], paths_s[task.n], tick.now) for task in plan.tasks]
    tick.changes.maps.new_items.extend(item for task in plan.tasks if task.items for item in build_item_rows(run, task))
    tick.expand(run, rows, needs)


# ── Tasks that are added later ──────────────────────────────────────────────────────────────────────────────
# Adds helpers: tasks without edges that work on the files or the environment of other tasks.


_INHERITED_FIELDS = (
    "requires", "on_site_lost", "run_site", "allows_cross_site", "is_confinable", "task_class",
    "start_timeout_s", "start_timeout_from",
)  # fmt: skip
_LABELS = {
    TaskRole.INPUTS: "[inputs][]",
    TaskRole.MERGE: "[merge][]",
    TaskRole.DELETE: "[delete][]",
    TaskRole.RECREATE: "[recreate]",
    TaskRole.REBUILD: "[recreate]",
}
"""What the name of a helper adds to the name of its parent."""


def can_add_helpers(tick: Tick, run: RunId) -> bool:
    """Return whether the numbers of a run's tasks are known, which they are not while its tasks are being stored."""
    return tick.runs.read_many({run})[run].state != RunState.ACCEPTED


@lru_cache(maxsize=256)
def build_file_helper_policy(parent: TaskPolicy) -> TaskPolicy:
    """Return the policy of a helper that works on files for a task. Tasks with equal results can share a helper."""
    return TaskPolicy(
        allow_failure=True,
        survives_cancel=parent.is_teardown,
        expected_duration_s=0.1,  # This also keeps it out of the parent's history of run times.
        **{name: getattr(parent, name) for name in _INHERITED_FIELDS},
    )


def add_file_helper(tick: Tick, parent: TaskRow, role: TaskRole, spec: Mapping[str, Json], **changes: Any) -> TaskRow:
    """Add a ready task with a `FilesRequest`, for a worker that could also run `parent`. `changes` amend its policy."""
    policy = build_file_helper_policy(parent.policy).model_copy(update=changes)
    helper = add_helper(tick, parent, role, spec, policy, key=SchedulingKey(parent.task_queue, site=parent.site))
    helper.kind = parent.kind
    tick.make_ready(helper, TaskTransition.NEEDS_MET)
    return helper


def add_helper(
    tick: Tick, producer: TaskRow, role: TaskRole, spec: Mapping[str, Json], policy: TaskPolicy, *, key: SchedulingKey
) -> TaskRow:
    """Add a waiting stage task to the run, with `producer` as its parent."""
    run = tick.runs.get_for_update(producer.run)
    assert run is not None
    n = tick.get_last_task_number(run.id) + 1
    helper = build_child_row(producer, n, _LABELS[role], StoredSpec.from_fields(spec), policy, role=role, key=key)
    if role is TaskRole.RECREATE and producer.is_for_item:
        helper.flags = TaskFlag.MAPPED
    tick.tasks.insert(helper)
    tick.tasks.new_helpers.setdefault(run.id, []).append(helper)
    run.tasks += 1
    if helper.role in FILE_REQUEST_ROLES:
        run.hidden_tasks = (run.hidden_tasks or 0) + 1
    run.unfinished += 1
    return helper


def build_child_row(
    parent: TaskRow, n: int, suffix: str, spec: StoredSpec, policy: TaskPolicy, *, role: TaskRole, key: SchedulingKey
) -> TaskRow:
    """Build a waiting stage task that is named after `parent`, and is as urgent as it."""
    return TaskRow(
        run=parent.run,
        n=n,
        shard=parent.shard,
        name=parent.name + suffix,
        kind=TaskKind.STAGE,
        scheduling_key=key,
        workflow=parent.workflow,
        spec=spec,
        templated=False,
        policy=policy,
        priority=parent.priority,
        slots=1,
        deadline_at=parent.deadline_at,
        fanout=0,
        state=TaskState.WAITING,
        unmet_needs=0,
        level=parent.level,
        minus_path_s=parent.minus_path_s,
        project=parent.project,
        parent=parent.n,
        role=role,
        owner=parent.owner,
    )
