"""Adds helpers: tasks without edges that delete or recreate what a succeeded task has made."""

from __future__ import annotations

from collections.abc import Mapping

from warrener.core.json_utils import Json, dump_json
from warrener.core.task_kinds import TaskKind
from warrener.core.task_states import TaskFlag, TaskState
from warrener.db.rows.tasks import TaskRow
from warrener.scheduling.scheduling_key import SchedulingKey
from warrener.scheduling.task_policy import TaskPolicy
from warrener_services.scheduler.tick.tick import Tick


def add_helper(
    tick: Tick, producer: TaskRow, suffix: str, spec: Mapping[str, Json], policy: TaskPolicy, *, key: SchedulingKey
) -> TaskRow:
    """Add a waiting stage task to the run, and record it as the current helper of `producer`."""
    run = tick.runs.get_for_update(producer.run)
    assert run is not None
    helper = TaskRow(
        run=run.id,
        n=tick.get_last_task_number(run.id) + 1,
        shard=producer.shard,
        name=producer.name + suffix,
        kind=TaskKind.STAGE,
        scheduling_key=key,
        workflow=producer.workflow,
        spec=dump_json(dict(spec)),
        templated=False,
        policy=policy,
        priority=producer.priority,
        slots=1,
        deadline_at=producer.deadline_at,
        fanout=0,
        state=TaskState.WAITING,
        unmet_needs=0,
        level=producer.level,
        minus_path_s=producer.minus_path_s,
        project=producer.project,
        parent=producer.n,
        owner=producer.owner,
        flags=TaskFlag.TEMPORARY_HELPER,
    )
    tick.tasks.insert(helper)
    tick.tasks.new_helpers.setdefault(run.id, []).append(helper)
    tick.update_wait_state(producer, helper=helper.n)
    run.tasks += 1
    run.unfinished += 1
    return helper
