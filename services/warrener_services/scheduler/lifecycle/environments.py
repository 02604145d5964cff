"""Connects jobs to the generated tasks that build their environments. See `workflows.spec.environment_tasks`.

An edge makes most jobs wait for their env task. It cannot hold back a job with `join: any`, or a map item that is
retried, so every job also checks that task just before it starts.

An environment can disappear during a run, for example in a scratch purge. The job that notices gets another attempt,
and a helper task installs the same packages again. The env task stays succeeded, because queued jobs read its output.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping
from datetime import timedelta

from warrener.core.errors import FailureCause
from warrener.core.ids import TaskRef
from warrener.core.json_utils import Json, dump_json, parse_json_object
from warrener.core.task_kinds import GENERATED_TASK_PREFIX, RECREATE_SUFFIX, TaskKind, is_environment_task
from warrener.core.task_states import FINAL_TASK_STATES, TaskState, TaskTransition
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import TaskRow
from warrener_services.scheduler.lifecycle.helper_tasks import add_helper
from warrener_services.scheduler.tick.tick import Tick

_RECHECK_DELAY = timedelta(seconds=1)


def _get_environment_number(row: TaskRow) -> int | None:
    if row.kind != TaskKind.JOB or not row.templated or GENERATED_TASK_PREFIX not in row.spec:
        return None
    return next((n for name, n in row.parse_spec().get("task_numbers", {}).items() if is_environment_task(name)), None)


def load_environment_task(tick: Tick, row: TaskRow) -> TaskRow | None:
    """Return the task that builds a job's environment, if it has one."""
    return _load_task(tick, row, _get_environment_number(row))


def _load_task(tick: Tick, sibling: TaskRow, n: int | None) -> TaskRow | None:
    if n is None:
        return None
    ref = TaskRef(sibling.run, n)
    loaded = tick.tasks.get_changed(ref) or tick.tx.tasks.load([ref]).get(ref)
    return loaded and tick.tasks.get_current(loaded)


def check_environment(tick: Tick, row: TaskRow) -> bool:
    """Return whether a task has the environment that it needs. If not, make it wait, or fail it."""
    if (builder := load_environment_task(tick, row)) is None:
        return True
    latest = _load_task(tick, builder, builder.wait_state.helper) or builder
    waiting, message = f"{builder.name} is building its environment", None
    if latest.state is TaskState.SUCCEEDED:
        if latest is builder or (latest.output == builder.output and tick.tasks.get_changed(builder.ref) is None):
            row.message = None if row.message == waiting else row.message
            return True
        if len({parse_json_object(task.output).get("digest") for task in (latest, builder)}) > 1:
            advice = f"use `warrener rerun {row.run} --from {builder.name}`"
            message = f"its environment was removed, and the same packages are no longer available; {advice}"
        elif latest.output != builder.output:  # Templates see the new path only after this tick is committed.
            tick.tasks.mark_dirty(builder)
            builder.output = latest.output
    elif latest.state in FINAL_TASK_STATES:
        message = (latest.has_failed and latest.message) or f"{latest.name}, its environment, is {latest.state}"
    if message is not None:
        tick.transition(row, TaskTransition.FAIL, cause=FailureCause.ENV, message=message)
    else:
        tick.tasks.mark_dirty(row)
        row.due_at, row.message = tick.now + _RECHECK_DELAY, waiting
        tick.state.schedule_poll(row.due_at)
    return False


def rebuild_missing_environment(tick: Tick, row: TaskRow) -> bool:
    """Rebuild the environment that a job has not found, and return whether the job should be tried again.

    A job gets only one attempt beyond its retries, because its host may be unable to see the environment at all.
    """
    builder = load_environment_task(tick, row)
    if builder is None or builder.state is not TaskState.SUCCEEDED or row.tries > row.policy.retry.count:
        return False
    helper = _load_task(tick, builder, builder.wait_state.helper)
    if tick.can_add_tasks and (helper is None or helper.state in FINAL_TASK_STATES):
        policy = builder.policy.model_copy(update={"is_finally": False, "is_cleanup": builder.policy.is_teardown})
        spec, key = _build_pinned_spec(builder), builder.scheduling_key.planned
        helper = add_helper(tick, builder, RECREATE_SUFFIX, spec, policy, key=key)
        helper.kind = TaskKind.ENV
        tick.make_ready(helper, TaskTransition.NEEDS_MET)
    return True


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
