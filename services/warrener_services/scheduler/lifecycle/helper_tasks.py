"""Adds helpers: tasks without edges that work on the files or the environment of other tasks."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import lru_cache
from typing import Any

from warrener.core.ids import RunId, TaskRef
from warrener.core.json_utils import Json
from warrener.core.run_states import RunState
from warrener.core.task_kinds import TaskKind
from warrener.core.task_states import FILE_REQUEST_ROLES, TaskFlag, TaskRole, TaskState, TaskTransition
from warrener.db.rows.tasks import TaskRow
from warrener.scheduling.scheduling_key import SchedulingKey
from warrener.scheduling.stored_spec import StoredSpec
from warrener.scheduling.task_policy import TaskPolicy
from warrener_services.scheduler.tick.tick import Tick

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


def load_tasks(tick: Tick, run: RunId, numbers: Iterable[int]) -> list[TaskRow]:
    """Return the current rows of those of some tasks that exist."""
    return [*tick.tasks.load([TaskRef(run, n) for n in numbers]).values()]


def load_task(tick: Tick, run: RunId, n: int | None) -> TaskRow | None:
    """Return the current row of a task, if it exists."""
    return None if n is None else next(iter(load_tasks(tick, run, [n])), None)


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
