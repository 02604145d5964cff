"""Derive each group's metrics from the schedulers' demand reports and the gateway's list of workers."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence

from warrener.api.admin import WorkerView
from warrener.messages.control import DEMAND_TTL_S, QueueDemand, SchedulerDemand
from warrener.messages.heartbeats import HEARTBEAT_TTL
from warrener.model.pools import (
    DEFAULT_POOL,
    split_name,
)
from warrener.model.task_kinds import TaskKind
from warrener.model.task_queues import get_kind_queues
from warrener_plugins.autoscaler.drivers.base import ScalingGroupMembers
from warrener_plugins.autoscaler.policy import ScalingGroupLoad

HEARTBEAT_TTL_S = HEARTBEAT_TTL.total_seconds()

MAX_SCHEDULERS = 100
"""The maximum number of schedulers to track. Any client that may publish to the broker could invent new ones."""


class DemandTracker:
    """Tracks each scheduler's latest report of one pool's waiting and running tasks, and that pool's workers."""

    def __init__(self, started_s: float, pool: str = DEFAULT_POOL) -> None:
        self._pool = pool
        self._demands: dict[str, tuple[float, SchedulerDemand]] = {}
        self._last_demand_s = started_s
        self._workers: Sequence[WorkerView] = ()
        self._workers_at_s = started_s

    def record_demand(self, report: SchedulerDemand, now_s: float) -> None:
        if report.scheduler in self._demands or len(self._demands) < MAX_SCHEDULERS:
            self._demands[report.scheduler] = now_s, report.for_pool(self._pool)

    def record_workers(self, workers: Sequence[WorkerView], now_s: float) -> None:
        """Replace the list of workers, keeping only the pool's running ones, under the names that drivers know."""
        self._workers = [
            worker.model_copy(update={"name": worker.name.rpartition(".")[2], "host": split_name(worker.host)[1]})
            for worker in workers
            if worker.pool == self._pool and worker.state not in ("disconnected", "silent", "gone")
        ]
        self._workers_at_s = now_s

    def expire(self, now_s: float) -> None:
        """Drop the demand reports and the list of workers if they have expired."""
        self._demands = {name: entry for name, entry in self._demands.items() if now_s - entry[0] < DEMAND_TTL_S}
        if now_s - self._workers_at_s >= HEARTBEAT_TTL_S:
            self._workers = ()

    def get_group_metrics(
        self, task_queues: Sequence[str], site: str, members: ScalingGroupMembers, now_s: float
    ) -> ScalingGroupLoad:
        """Return the metrics of a group that serves these task queues at this site."""
        self.expire(now_s)
        if not self._demands:
            return ScalingGroupLoad(silent_s=now_s - self._last_demand_s)
        self._last_demand_s = max(at_s for at_s, _ in self._demands.values())
        demands = [
            report.task_queues[task_queue]
            for _, report in self._demands.values()
            for task_queue in task_queues
            if task_queue in report.task_queues
        ]
        own_slots = own_held = others = others_held = gone_held = 0
        for worker in self._filter_by_queues(task_queues):
            member = members.find_member(worker)
            held = worker.attempts
            if member in members.draining:
                gone_held += held
            elif member is not None or (members.owns_all_workers and worker.site == site):
                own_slots = own_slots + worker.slots
                own_held = own_held + _count_load(worker)
            elif worker.state == "up" and worker.site == site:
                others = others + _count_usable_slots(worker)
                others_held = others_held + held
        in_flight = max(0, sum(demand.in_flight for demand in demands) - gone_held)
        return ScalingGroupLoad(
            queued=sum(_count_queued_at_site(demand, site) for demand in demands),
            in_flight=in_flight,
            other_slots=others,
            busy=min(own_slots, max(own_held, in_flight - others_held)),
            mean_s=_compute_mean_duration_s(demands),
            oldest_s=max((demand.oldest_s for demand in demands if demand.ready or demand.queued), default=0.0),
        )

    def get_member_load(self, members: ScalingGroupMembers) -> dict[str, int]:
        """Return the load of each of a group's processes or containers, by name."""
        load: Counter[str] = Counter()
        for worker in self._workers:
            if (member := members.find_member(worker)) is not None:
                load[member] += _count_load(worker)
        return dict(load)

    def _filter_by_queues(self, task_queues: Sequence[str]) -> Iterator[WorkerView]:
        for worker in self._workers:
            if not set(get_kind_queues(TaskKind(worker.kind), worker.apps)).isdisjoint(task_queues):
                yield worker


def _count_load(worker: WorkerView) -> int:
    """Return a worker's attempts. One with workflow functions counts as full, because stopping it would lose them."""
    return max(worker.attempts, worker.slots) if worker.drivers else worker.attempts


def _count_usable_slots(worker: WorkerView) -> int:
    """Return the number of slots that a worker may use, which is zero for a drained worker."""
    return worker.slots if worker.limit is None else min(worker.slots, worker.limit)


def _count_queued_at_site(demand: QueueDemand, site: str) -> int:
    """Return the number of worker slots needed by the queued tasks that are allowed to run at this site."""
    return max(0, demand.queued - demand.count_pinned_to_other_sites(site))


def _compute_mean_duration_s(demands: Sequence[QueueDemand]) -> float:
    """Return the mean task duration, weighted by the work in each task queue, or 0 if any queue's mean is unknown."""
    work = [(demand.in_flight + demand.queued, demand.mean_s) for demand in demands if demand.in_flight + demand.queued]
    if not work or any(not mean_s for _, mean_s in work):
        return 0.0
    return sum(slots * mean_s for slots, mean_s in work) / sum(slots for slots, _ in work)
