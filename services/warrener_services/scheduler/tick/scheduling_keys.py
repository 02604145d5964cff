"""Computes a task's scheduling key, which selects its ready queue, from its row and the scheduler's state."""

from __future__ import annotations

import hashlib
from functools import lru_cache

from warrener.model.resources import ONE_SLOT, ResourceVector, get_required_resources
from warrener.model.task_kinds import TaskKind
from warrener.model.task_queues import SITE_BOUND_QUEUES
from warrener.scheduling.drivers import get_driver_memory_mib
from warrener.scheduling.ordering import NEVER
from warrener.scheduling.scheduling_key import SchedulingKey
from warrener.scheduling.task_policy import TaskPolicy
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.control_plane.rules.quarantine import SUSPECT_CRASH_COUNT
from warrener_services.control_plane.rules.stored_spec import StoredSpec
from warrener_services.scheduler.state.scheduler_state import SchedulerState


def compute_scheduling_key(state: SchedulerState, row: TaskRow, spec: str | None = None) -> SchedulingKey:
    """Return a task's scheduling key. Pass `spec` if the next attempt's spec differs from the one in the row."""
    key = _build_key_from_policy(row.scheduling_key, row.policy, row.priority, row.slots, row.deadline_at != NEVER)
    pauses = state.fleet.restrictions.pauses
    if row.kind == TaskKind.CALL and not (
        key.run or state.ready_queues.partition_keys or pauses or state.crashes.by_task or state.limits.retained
    ):
        return key
    is_site_bound = key.task_queue in SITE_BOUND_QUEUES or key.allows_cross_site
    key = key._replace(
        need=_get_job_need(row, spec) if row.kind == TaskKind.JOB else key.need,
        run_location=state.runs.sites.get(row.run) if is_site_bound else None,
        run=key.run and row.run,
        owner=row.owner if "owner" in state.ready_queues.partition_keys or ("owner", row.owner) in pauses else "",
        workflow=row.workflow if ("workflow", row.workflow) in pauses else "",
        project=row.project
        if "project" in state.ready_queues.partition_keys or ("project", row.project) in pauses
        else "",
        crashes=min(len(state.crashes.by_task.get(row.ref, ())), SUSPECT_CRASH_COUNT),
        retained_limits=len(state.limits.retained.get(row.ref, ())) if key.limits else 0,
    )
    return _add_driver_fields(state, row, key) if row.policy.is_workflow_function else key


def _get_job_need(row: TaskRow, spec: str | None) -> ResourceVector:
    if row.is_touched:
        return ONE_SLOT
    stored = StoredSpec(spec) if spec else row.spec
    return get_required_resources(row.slots, stored.fields)


def _add_driver_fields(state: SchedulerState, driver: TaskRow, key: SchedulingKey) -> SchedulingKey:
    if (process := state.driver_processes.get(driver.run)) is not None:
        return key._replace(driver_worker=process.worker)
    if driver.wait_state.driver is not None and driver.wait_state.driver.holds_state:
        return key  # It must not wait for memory, because the functions that have all of it may be waiting for it.
    return key._replace(driver_memory_mib=get_driver_memory_mib(key.need))


def is_ready_queue_short(state: SchedulerState, row: TaskRow) -> bool:
    """Return whether the ready queue for tasks like this one is short enough that workers might soon run out."""
    ready_queue = state.ready_queues.get(compute_scheduling_key(state, row))
    return ready_queue is None or ready_queue.window.is_short


@lru_cache(maxsize=4096)
def _build_key_from_policy(
    previous: SchedulingKey,
    policy: TaskPolicy,
    priority: int,
    slots: int,
    has_deadline: bool,  # noqa: FBT001 - the arguments form the cache key
) -> SchedulingKey:
    """Return the part of a scheduling key that many tasks share. `run="*"` is a placeholder for the task's run."""
    placement = policy.model_dump_json(
        include={"requires", "job_requires", "spread", "together"}, exclude_defaults=True
    )
    requirements_digest = "" if placement == "{}" else hashlib.blake2b(placement.encode(), digest_size=8).hexdigest()
    return previous.planned._replace(
        priority=priority,
        task_class=policy.task_class,
        need=ResourceVector(slots),
        requirements_digest=requirements_digest,
        run="*" if policy.spread or policy.together else "",
        allows_cross_site=policy.allows_cross_site,
        waits_for_lost_site=policy.allows_cross_site and policy.on_site_lost == "wait",
        has_deadline=has_deadline,
        is_confinable=policy.is_confinable,
    )
