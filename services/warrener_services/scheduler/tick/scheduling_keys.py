"""Computes a task's scheduling key, which selects its ready queue, from its row and the scheduler's state."""

from __future__ import annotations

import hashlib
import json
from functools import lru_cache

from warrener.core.kinds import TaskKind
from warrener.core.task_queues import SITE_BOUND_QUEUES, build_ready_queue_name
from warrener.db.rows.tasks import TaskRow
from warrener.scheduling.fleet.quarantine import SUSPECT_CRASH_COUNT
from warrener.scheduling.limits import parse_limit_uses
from warrener.scheduling.ordering import NEVER
from warrener.scheduling.placement.resources import ResourceVector, get_required_resources
from warrener.scheduling.scheduling_key import SchedulingKey, format_scheduling_key
from warrener.workflow.spec.policy import parse_policy
from warrener.workflow.worker_matching import list_enclosing_workflows
from warrener_services.scheduler.state.scheduler_state import SchedulerState


def compute_scheduling_key(state: SchedulerState, row: TaskRow, spec: str | None = None) -> SchedulingKey:
    """Return a task's scheduling key. Pass `spec` if the next attempt's spec differs from the one in the row."""
    key = _build_key_from_policy(row.policy, row.priority, row.slots, row.deadline_at != NEVER)
    pauses = state.fleet.restrictions.pauses
    if row.kind == TaskKind.CALL and not (
        key.run or state.queue_partition_keys or pauses or state.worker_crashes or state.limits.retained
    ):
        return key
    need, flags = key.need, key.flags
    if row.kind == TaskKind.JOB and '"resources"' in (text := spec or row.spec):
        need = get_required_resources(row.slots, json.loads(text))
    if row.ref in state.worker_crashes:
        flags += "d" * min(len(state.worker_crashes[row.ref]), SUSPECT_CRASH_COUNT)
    if row.limits and state.limits.retained:
        needed = state.limits.list_needed(row)
        flags += "".join(use.keep[0] for use in parse_limit_uses(row.limits) if use not in needed)
        flags += "k" * state.limits.retains_any(row)
    owner = row.owner
    return SchedulingKey(
        key.priority, key.task_class, need, key.requirements_digest,
        state.sites.get(row.run, "") if row.task_queue in SITE_BOUND_QUEUES or key.flags else "",
        key.run and row.run,
        owner if "owner" in state.queue_partition_keys or ("owner", owner) in pauses else "",
        next((name for name in list_enclosing_workflows(row) if ("workflow", name) in pauses), "") if pauses else "",
        row.project if "project" in state.queue_partition_keys or ("project", row.project) in pauses else "",
        flags, key.has_deadline,
    )  # fmt: skip


def format_initial_key(state: SchedulerState, row: TaskRow) -> str:
    """Return the serialized scheduling key of a task that is becoming ready.

    A corrupt task gets the default key, and is quarantined when it reaches the front of its queue.
    """
    try:
        return format_scheduling_key(compute_scheduling_key(state, row))
    except (ValueError, TypeError, AttributeError):
        return ""


def is_ready_queue_short(state: SchedulerState, row: TaskRow) -> bool:
    """Return whether the ready queue for tasks like this one is short enough that workers might soon run out."""
    ready_queue = state.ready_queues.get(
        build_ready_queue_name(row.task_queue, row.limits, row.site, format_initial_key(state, row))
    )
    return ready_queue is None or ready_queue.window.is_short


@lru_cache(maxsize=4096)
# the arguments form the cache key
def _build_key_from_policy(text: str, priority: int, slots: int, has_deadline: bool) -> SchedulingKey:  # noqa: FBT001
    """Return the part of a scheduling key that many tasks share. `run="*"` is a placeholder for the task's run."""
    policy = parse_policy(text)
    placement = policy.model_dump_json(include={"requires", "spread", "together"}, exclude_defaults=True)
    requirements_digest = "" if placement == "{}" else hashlib.blake2b(placement.encode(), digest_size=8).hexdigest()
    cross_site_flag = ("g" if policy.on_site_lost == "wait" else "G") if policy.allows_cross_site else ""
    run = "*" if policy.spread or policy.together else ""
    return SchedulingKey(
        priority,
        policy.task_class,
        ResourceVector(slots),
        requirements_digest,
        run=run,
        flags=cross_site_flag,
        has_deadline=has_deadline,
    )
