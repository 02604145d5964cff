"""Connects jobs to the generated tasks that build their environments. See `workflows.spec.environment_tasks`.

An edge makes most jobs wait for their env task. It cannot hold back a job with `join: any`, or a map item that is
retried, so every job also checks that task just before it starts. The edge does not hold back a job that will not
run, and the task is skipped once all of its jobs have ended (`dependencies.review_build`).

An environment can disappear during a run, for example in a scratch purge. The job that notices gets another attempt,
and a helper task installs the same packages again. The env task stays succeeded, because queued jobs read its output.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from copy import deepcopy
from datetime import timedelta

from warrener.core.errors import FailureCause
from warrener.formats.json_utils import Json
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import (
    FINAL_TASK_STATES,
    LEASED_STATES,
    SkipReason,
    TaskRole,
    TaskState,
    TaskTransition,
)
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.control_plane.rules.stored_spec import StoredSpec
from warrener_services.scheduler.lifecycle.attempts import (
    count_memory_retries,
    get_environment_number,
    load_environment_task,
)
from warrener_services.scheduler.lifecycle.expansion import add_helper, can_add_helpers
from warrener_services.scheduler.tick.tick import Tick

_RECHECK_DELAY = timedelta(seconds=1)


def list_unfinished_builders(tick: Tick, rows: Iterable[TaskRow]) -> list[TaskRow]:
    """Return the unfinished env tasks on which these tasks have an edge."""
    jobs = {
        (row.run, get_environment_number(row)): row
        for row in rows
        if row.kind == TaskKind.JOB and row.parent is None and row.templated
    }
    builders = (tick.tasks.find(row.run, n) for (_, n), row in jobs.items())
    return [row for row in builders if row and row.state not in FINAL_TASK_STATES]


def skip_build(tick: Tick, builder: TaskRow) -> None:
    """Skip an env task that no job needs, and stop its attempt.

    The worker need not confirm this, because builds lock their directory, and an interrupted one is never used.
    """
    message = "no job needs this environment"
    if builder.state is TaskState.READY:
        tick.transition(builder, TaskTransition.HOLD, due_at=None)
    elif builder.state is TaskState.DISPATCHED or builder.state in LEASED_STATES:
        if builder.instance_id is not None:
            tick.outbox.stop(builder, "cancelled")
        tick.record_attempt(builder, TaskTransition.CONFIRM_CANCEL, FailureCause.CANCELLED, message)
        tick.schedule_attempt(builder, TaskTransition.REPEAT, tick.now)
    if builder.state is TaskState.WAITING and not builder.unmet_needs:
        tick.transition(builder, TaskTransition.SKIP, cause=SkipReason.NEED, message=message)


def check_environment(tick: Tick, row: TaskRow) -> bool:
    """Return whether a task has the environment that it needs. If not, make it wait, or fail it."""
    if (builder := load_environment_task(tick, row)) is None:
        return True
    helper = tick.tasks.find(builder.run, builder.wait_state.helper)
    latest = helper or builder
    waiting = f"{builder.name} is building its environment"
    message = None
    if latest.state is TaskState.SUCCEEDED:
        if latest is builder or (latest.output == builder.output and tick.tasks.get_changed(builder.ref) is None):
            row.message = None if row.message == waiting else row.message
            return True
        if latest.output != builder.output:  # Templates see the new path only after this tick is committed.
            tick.tasks.mark_dirty(builder)
            builder.output = latest.output
    elif latest.state in FINAL_TASK_STATES:
        message = (latest.has_failed and latest.message) or f"{latest.name}, its environment, is {latest.state}"
    if message is not None:
        tick.fail(row, FailureCause.ENV, message)
    else:
        tick.set_timer(row, tick.now + _RECHECK_DELAY)
        row.message = waiting
    return False


def check_helper_environment(tick: Tick, row: TaskRow) -> bool:
    """Make a recreating helper wait while its environment is rebuilt, and return whether a task may proceed."""
    is_recreating = row.role is TaskRole.RECREATE
    if not row.tries or not is_recreating or (builder := load_environment_task(tick, row)) is None:
        return True
    if not check_environment(tick, row):
        return False
    spec = row.spec.replace(environment=json.loads(builder.output or "null"))  # Its path may have changed.
    tick.tasks.replace_spec(row, spec, templated=False)
    return True


def rebuild_missing_environment(tick: Tick, row: TaskRow) -> bool:
    """Rebuild the environment that a job has not found, and return whether the job should be tried again.

    A job gets only one attempt beyond its retries, because its host may be unable to see the environment at all.
    """
    builder = load_environment_task(tick, row)
    tries = row.tries - count_memory_retries(tick, row)
    if builder is None or builder.state is not TaskState.SUCCEEDED or tries > row.policy.retries.count:
        return False
    helper = tick.tasks.find(builder.run, builder.wait_state.helper)
    if can_add_helpers(tick, row.run) and (helper is None or helper.state in FINAL_TASK_STATES):
        policy = builder.policy.model_copy(update={"is_finally": False, "survives_cancel": builder.policy.is_teardown})
        spec = _build_spec(builder, is_pinned=True)
        key = builder.scheduling_key.planned
        helper = add_helper(tick, builder, TaskRole.REBUILD, spec, policy, key=key)
        helper.kind = TaskKind.ENV
        tick.update_wait_state(builder, helper=helper.n)
        tick.make_ready(helper, TaskTransition.NEEDS_MET)
    return True


def pin_environment(tick: Tick, row: TaskRow, earlier: TaskRow) -> None:
    """Make an unchanged env task of a linked run provide the packages with which the earlier results were computed."""
    selected = tick.runs.read(row.run).selected_names
    jobs = (job for _, _, job in tick.tx.tasks.list_successors([earlier.ref]) if job.name not in selected)
    is_unchanged = not row.templated and _build_spec(row, is_pinned=False) == _build_spec(earlier, is_pinned=False)
    if is_unchanged and any(earlier.spec.is_pinned or _may_have_work(job) for job in jobs):
        tick.tasks.replace_spec(row, StoredSpec.from_fields(_build_spec(earlier, is_pinned=True)), templated=False)


def _may_have_work(job: TaskRow) -> bool:
    """Return whether a job may have a result or a checkpoint that a linked run takes over."""
    return job.state is TaskState.SUCCEEDED or bool(job.for_each) or (job.attempt > 0 and job.spec.has_checkpoint)


def _build_spec(builder: TaskRow, *, is_pinned: bool) -> dict[str, Json]:
    """Return the spec with which an env task runs again. If it is pinned, it must reproduce its last result."""
    spec = deepcopy(dict(builder.spec.fields))
    spec.pop("when", None)  # It does not cover the jobs that have been added since.
    fields = spec["template"] if builder.templated else spec
    if not is_pinned:
        fields.pop("pinned", None)
        fields.pop("pinned_digest", None)
    else:
        fields |= _build_pin_fields(json.loads(builder.output or "null"))
    return spec


def _build_pin_fields(output: Json) -> dict[str, Json]:
    if isinstance(output, dict) and "digest" in output:
        return {"pinned": output.get("packages", []), "pinned_digest": output["digest"]}
    return {}
