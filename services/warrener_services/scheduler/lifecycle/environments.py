"""Connects jobs to the generated tasks that build their environments. See `workflows.spec.environment_tasks`.

An edge makes most jobs wait for their env task. It cannot hold back a job with `join: any`, or a map item that is
retried, so every job also checks that task just before it starts.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping
from datetime import timedelta

from warrener.core.errors import FailureCause
from warrener.core.ids import TaskRef
from warrener.core.json_utils import Json, dump_json
from warrener.core.task_kinds import GENERATED_TASK_PREFIX, TaskKind, is_environment_task
from warrener.core.task_states import FINAL_TASK_STATES, TaskState, TaskTransition
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import TaskRow
from warrener.workflows.planning.unresolved_spec import TaskResults
from warrener_services.scheduler.tick.tick import Tick

_RECHECK_DELAY = timedelta(seconds=1)


def _get_environment_number(row: TaskRow) -> int | None:
    if row.kind != TaskKind.JOB or not row.templated or GENERATED_TASK_PREFIX not in row.spec:
        return None
    return next((n for name, n in row.parse_spec().get("task_numbers", {}).items() if is_environment_task(name)), None)


def load_environment_task(tick: Tick, row: TaskRow) -> TaskRow | None:
    """Return the task that builds a job's environment, if it has one."""
    if (n := _get_environment_number(row)) is None:
        return None
    ref = TaskRef(row.run, n)
    return tick.tasks.get_changed(ref) or tick.tx.tasks.load([ref]).get(ref)


def check_environment(tick: Tick, row: TaskRow, results: TaskResults) -> bool:
    """Return whether a task has the environment that it needs. If not, make it wait, or fail it."""
    # `results` does not show that an env task was reopened in this tick.
    if not any(map(is_environment_task, results)) or (builder := load_environment_task(tick, row)) is None:
        return True
    waiting = f"{builder.name} is building its environment"
    if builder.state is TaskState.SUCCEEDED:
        row.message = None if row.message == waiting else row.message
        return True
    if builder.state in FINAL_TASK_STATES:
        message = builder.message if builder.has_failed else f"{builder.name}, its environment, was {builder.state}"
        tick.transition(row, TaskTransition.FAIL, cause=FailureCause.ENV, message=message)
    else:
        tick.tasks.mark_dirty(row)
        row.due_at, row.message = tick.now + _RECHECK_DELAY, waiting
        tick.state.schedule_poll(row.due_at)
    return False


def prepare_environments_for_rerun(
    tick: Tick, run: RunRow, rows: Mapping[int, TaskRow], rerun: Collection[int]
) -> set[int]:
    """Return the env tasks that must run again with these tasks.

    They are those that did not succeed, and those of a finished run, whose environments may have been removed since.
    These must provide the same packages as before, because the run keeps results that were computed with them.
    """
    stale = {
        n
        for n, row in rows.items()
        if row.kind == TaskKind.ENV and n not in rerun and row.state in FINAL_TASK_STATES
        if run.is_finished or row.state is not TaskState.SUCCEEDED
    }
    jobs = [rows[n] for n in rerun] if stale else []
    if any(job.policy.reads_temporary_files and not job.policy.is_finally for job in jobs):
        jobs += [row for row in rows.values() if row.policy.has_temporary_outputs]  # They may have to run again.
    stale.intersection_update(map(_get_environment_number, jobs))
    for row in map(rows.__getitem__, stale):
        tick.tasks.replace_spec(row, dump_json(_build_pinned_spec(row)), templated=row.templated)
    return stale


def _build_pinned_spec(builder: TaskRow) -> dict[str, Json]:
    """Return the spec with which an env task provides the packages of its last result again."""
    spec = builder.parse_spec()
    spec.pop("when", None)  # It does not cover the jobs that have been added since.
    if isinstance(output := json.loads(builder.output or "null"), dict) and "packages" in output:
        (spec["template"] if builder.templated else spec)["pinned"] = output["packages"]
    return spec
