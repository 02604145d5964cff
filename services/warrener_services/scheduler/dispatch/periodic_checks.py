"""Checks that run with the polls: reloading the policy and limits, syncing fair-share usage, and raising alerts.

They also retry blocked ready queues, and detect tasks whose requirements no worker meets.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import timedelta
from functools import lru_cache, partial
from itertools import islice

from warrener.model.alerts import Alert, AlertKind
from warrener.model.pools import PoolQueue, get_pool_queue, qualify_name
from warrener.model.resources import ONE_SLOT, ResourceVector
from warrener.scheduling.placement.costs import PlacementNode
from warrener.scheduling.scheduling_key import SchedulingKey
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.control_plane.runs.worker_matching import (
    WorkerMatchingBudget,
    build_candidate,
    build_dedication_selectors,
    explain_no_match,
)
from warrener_services.scheduler.dispatch.placement_inputs import (
    build_empty_node,
    has_matching_worker,
)
from warrener_services.scheduler.dispatch.slot_budget import count_reserved_in_flight, has_strict_reserve
from warrener_services.scheduler.lifecycle.attempts import requeue_revoked_dispatches
from warrener_services.scheduler.state.ready_queues import (
    BLOCKED_BY_CAPACITY,
    BLOCKED_BY_LIMIT,
    BLOCKED_BY_PAUSE,
    BLOCKED_BY_RATE,
    get_block_condition,
)
from warrener_services.scheduler.state.scheduler_state import SchedulerState
from warrener_services.scheduler.state.workers.models import WorkerRecord
from warrener_services.scheduler.tick.tick import Tick

_CHECK_INTERVAL = timedelta(seconds=1)
_MATCH_INTERVAL = timedelta(seconds=5)
"""The interval between checks for unmatched tasks. A new scheduler has received its workers' heartbeats by then."""
_MAX_MATCH_CHECKS = 100
_BROKEN_RESERVE_DELAY = timedelta(seconds=5)
"""How long a reserve must stay violated before an alert, because data from other schedulers may be seconds old."""


def run_periodic_checks(tick: Tick) -> None:
    """Pick up changes made by administrators and other schedulers, at most once a second."""
    state = tick.state
    limits = tick.state.limits
    if limits.polled_at is not None and tick.now - limits.polled_at < _CHECK_INTERVAL:
        return
    limits.polled_at = tick.now
    state.refresh_policy(tick.tx)
    requeue_revoked_dispatches(tick)
    limits.refresh(tick.tx)
    limits.update_overdue(
        partial(_is_waiting_for_limits, state),
        partial(_has_matching_worker, tick),
        tick.now - state.scheduling.policy.starvation_timeout,
    )
    for entry in limits.overdue.values():
        state.ready_queues.edit_window(entry.ready_queue)
    state.ready_queues.wake_all(BLOCKED_BY_LIMIT, BLOCKED_BY_RATE, BLOCKED_BY_PAUSE)
    state.fleet.has_changed = True  # Some changes are never announced, such as free disk space or the end of a drain.
    if state.scheduling.policy.shares is not None:
        state.ready_queues.sync_share_usage(tick.tx, state.peers, tick.now, tick.changes.limits)
    _alert_broken_reserves(tick)
    state.queue_alerts.matched_at = state.queue_alerts.matched_at or tick.now
    if tick.now - state.queue_alerts.matched_at >= _MATCH_INTERVAL:
        state.queue_alerts.matched_at = tick.now
        _alert_unmatched(tick)


def _alert_broken_reserves(tick: Tick) -> None:
    """Raise an alert while other classes use strictly reserved slots, which a race or a lost worker can cause."""
    state = tick.state
    broken = tick.state.queue_alerts.broken_reserves
    reserves = state.scheduling.policy.reserves
    pools = state.fleet.pools.active
    for queue in sorted({get_pool_queue(pool, name) for pool in pools for name in reserves}.union(broken)):
        taken = _count_misused_reserve(tick, queue)
        if taken is None:
            continue
        since, is_alerted = broken.pop(queue, (tick.now, False))
        if taken:
            is_due = tick.now - since >= _BROKEN_RESERVE_DELAY
            broken[queue] = since, is_alerted or is_due
            if is_due and not is_alerted:
                text = (
                    f"Tasks of other classes are using {taken} of the strictly reserved slots of task queue "
                    f"{queue} until they finish."
                )
                cause = "Several schedulers dispatched tasks at the same time, or the task queue has lost slots."
                tick.alert(
                    Alert(
                        AlertKind.RESERVE_BROKEN,
                        queue,
                        text,
                        cause=cause,
                        suggested_command="warrener admin get policy",
                    )
                )
        elif is_alerted and not state.peers.can_trust_silence(tick.now):  # Other schedulers may be using the slots.
            broken[queue] = since, is_alerted
        elif is_alerted:
            tick.alert(
                Alert(
                    AlertKind.RESERVE_BROKEN,
                    queue,
                    f"The reserve of task queue {queue} is restored.",
                    resolved=True,
                )
            )


def _count_misused_reserve(tick: Tick, queue: PoolQueue) -> int | None:
    """Return how many strictly reserved slots other classes are using, or None if no worker is available."""
    state = tick.state
    now = tick.now
    if not has_strict_reserve(state, queue) or queue.pool not in state.fleet.pools.active:
        return 0
    if not (workers := state.fleet.list_available(queue, now)):
        return None
    sites = len({worker.location for worker in workers})
    slots = state.count_queue_slots(queue, workers, now)
    demands = state.peers.get_queue_demands(queue, now).values()
    used = (
        state.attempts.queue_loads[queue].in_flight
        - count_reserved_in_flight(state, queue, sites)
        + sum(entry.unreserved_in_flight for entry in demands)
    )
    return max(0, used - state.scheduling.policy.count_usable_slots(queue.task_queue, "", slots, sites))


def _is_waiting_for_limits(state: SchedulerState, key: SchedulingKey) -> bool:
    """Return whether the tasks in a ready queue still count as waiting for their concurrency or rate limits.

    They do not if something else blocks them, unless they are large tasks that are waiting for worker capacity.
    """
    ready_queue = state.ready_queues.get(key)
    if ready_queue is None:
        return False
    return get_block_condition(ready_queue) in ("", BLOCKED_BY_LIMIT, BLOCKED_BY_RATE) or (
        get_block_condition(ready_queue) == BLOCKED_BY_CAPACITY and ready_queue.key.need != ONE_SLOT
    )


def _has_matching_worker(tick: Tick, key: SchedulingKey) -> bool:
    ready_queue = tick.state.ready_queues.get(key)
    if ready_queue is None or (row := ready_queue.window.first) is None:
        return False
    return any(has_matching_worker(tick, row, key.need, pool) for pool in ready_queue.pools)


@lru_cache(maxsize=4096)
def _format_alert_subject(task_queue: str, site: str, need: ResourceVector, requirements_digest: str) -> str:
    """Return a label for tasks with the same requirements, such as `job, 2 GPUs, requirements 3fa9c1d2`."""
    return ", ".join(
        filter(
            None,
            [
                task_queue,
                site and f"site {site}",
                *need.describe_excess(ONE_SLOT),
                requirements_digest and f"requirements {requirements_digest[:8]}",
            ],
        )
    )


def _iter_empty_nodes(workers: Iterable[WorkerRecord]) -> Iterator[PlacementNode]:
    return (build_empty_node(worker, worker.row.slots) for worker in workers)


def _get_requirements(key: SchedulingKey) -> SchedulingKey:
    """Return a key with only the fields that decide which workers match."""
    return SchedulingKey(key.task_queue, site=key.site, need=key.need, requirements_digest=key.requirements_digest)


def _alert_unmatched(tick: Tick) -> None:
    """Raise an alert for ready tasks that no known worker can run, and resolve it when that is no longer the case."""
    state = tick.state
    first_tasks = dict[str, TaskRow]()
    for ready_queue in state.ready_queues:
        if (ready_queue.key.requirements_digest or ready_queue.key.need != ONE_SLOT) and (
            row := ready_queue.window.first
        ) is not None:
            first_tasks.setdefault(
                _format_alert_subject(
                    qualify_name("+".join(ready_queue.pools), ready_queue.key.task_queue),
                    row.site,
                    ready_queue.key.need,
                    ready_queue.key.requirements_digest,
                ),
                row,
            )
    unmatched = state.queue_alerts.unmatched
    budget = WorkerMatchingBudget()
    resolved: list[str] = []
    for subject, row in islice(first_tasks.items(), _MAX_MATCH_CHECKS):
        workers = [
            entry for entry in state.fleet.list_known_for(row.project, row.task_queue) if row.site in ("", entry.site)
        ]
        selectors = build_dedication_selectors(row.policy.task_class, row.owner, row.project)
        entry = build_candidate(row.policy, row.scheduling_key.need, None, selectors & state.fleet.dedications)
        is_described = workers and all(worker.has_attributes for worker in workers)
        matches = budget.has_match(entry, _iter_empty_nodes(workers)) if is_described else None
        reason = explain_no_match(entry, [*_iter_empty_nodes(workers)]) if matches is False else None
        if matches and subject in unmatched:
            resolved.append(subject)
        if reason and subject not in unmatched:
            unmatched[subject] = _get_requirements(row.scheduling_key)
            text = f"no known worker can run {row.name} of {row.workflow}; the task is waiting for a matching worker"
            if row.policy.requires:
                text += f" (it requires {', '.join(row.policy.requires)})"
            suggested_command = f"warrener why {row.run}"
            tick.alert(
                Alert(
                    AlertKind.NO_MATCH,
                    subject,
                    text,
                    cause=reason,
                    suggested_command=suggested_command,
                    owner=row.owner,
                )
            )
    if absent := unmatched.keys() - first_tasks.keys():
        # Such tasks may still be waiting, in a shard that another scheduler leads or has taken over.
        waiting = {_get_requirements(key) for key in tick.tx.tasks.list_ready_queues(range(tick.config.shards))}
        resolved += [subject for subject in absent if unmatched[subject] not in waiting]
    for subject in sorted(resolved):
        del unmatched[subject]
        tick.alert(
            Alert(
                AlertKind.NO_MATCH,
                subject,
                "a worker can now run these tasks, or they are no longer waiting",
                resolved=True,
            )
        )
