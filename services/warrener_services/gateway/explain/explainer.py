"""What one request needs to know in order to explain waits: the schedulers' records, and rows that are read once."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from datetime import datetime
from functools import cache, cached_property

from warrener.api.admin import FairShareView, LimitView, WorkerView
from warrener.api.base import MAX_PAGE_SIZE
from warrener.messages.control import QueueWait, SchedulerDemand
from warrener.scheduling.scheduling_key import SchedulingKey
from warrener.workflows.scheduling_policy import SchedulingPolicy
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.pools import PoolDirectory
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.rows.shards import ShardLeaseRow
from warrener_services.control_plane.db.rows.suspensions import ActiveSuspensions
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.control_plane.db.scheduling_keys import compute_scheduling_key_digest
from warrener_services.gateway.explanation_formatting import Explanation
from warrener_services.gateway.queries.limits import list_fair_share_views, list_limit_views
from warrener_services.gateway.queries.workers import build_worker_views, has_live_leader

RESTORE_WAIT = Explanation(
    "Waiting after a restore",
    "A backup has just been restored, so the schedulers wait for one `lease` (30 s by default), until all attempts "
    "from before the restore have stopped. The run then continues by itself.",
)


class WaitExplainer:
    """A snapshot of the installation. Each part is read on first use, because most explanations need few of them."""

    def __init__(
        self,
        tx: Transaction,
        policy: SchedulingPolicy,
        now: datetime,
        demands: Sequence[tuple[SchedulerDemand, datetime]] = (),
        *,
        starting_targets: Collection[str] = (),
        restore_wait_until: datetime | None = None,
    ) -> None:
        """Create an explainer. `demands` are the unexpired reports of the schedulers, each with its time of arrival."""
        self.tx = tx
        self.policy = policy
        self.now = now
        self.demands = demands
        self.starting_targets = starting_targets
        self.is_after_restore = restore_wait_until is not None and now < restore_wait_until
        self.get_circuit = cache(lambda name: tx.events.circuits.get([name]).get(name))
        self.find_task = cache(lambda ref: tx.tasks.load([ref]).get(ref))
        # The runs of a list often wait for the same slots.
        self.list_origin_slots = cache(lambda schedule: tx.schedules.list_origin_slots([schedule]))
        self.list_concurrent_runs = cache(lambda key: tx.runs.list_by_concurrency_key(key, MAX_PAGE_SIZE))
        self._list_queue_workers = cache(self._select_workers)

    def describe_missing_scheduler(self, run: RunRow) -> Explanation | None:
        """Explain that no scheduler leads the shard of an unfinished run, or return `None` if one does.

        This replaces all other reasons, because the recorded states of tasks and workers are then out of date. A paused
        run without attempts needs no scheduler, and a local server keeps none for it.
        """
        if run.is_finished or self.has_scheduler(run.shard):
            return None
        if run.paused_at is not None and not self.tx.runs.is_any_active([run.id]):
            return None
        if self.is_after_restore:
            return RESTORE_WAIT
        return Explanation(
            "Waiting for a scheduler",
            "It cannot advance, because no scheduler is responsible for the run; if this persists, "
            "start one with `warrener up`, or with `warrener serve scheduler` in a distributed installation.",
        )

    def has_scheduler(self, shard: int) -> bool:
        """Return whether a scheduler is working on a shard."""
        return not self.is_after_restore and has_live_leader(self._shard_leases[shard], self.now)

    def get_wait(self, shard: int, key: SchedulingKey) -> QueueWait | None:
        """Return why a ready queue is waiting, if the scheduler that leads its shard has reported that."""
        demand = self.get_demand(shard)
        return None if demand is None else demand.waits.get(compute_scheduling_key_digest(key))

    def get_demand(self, shard: int) -> SchedulerDemand | None:
        """Return the latest report of the scheduler that leads a shard, or `None` if that has expired."""
        leader = self._shard_leases[shard].leader
        return next((demand for demand, _ in self.demands if demand.scheduler == leader), None)

    def list_pools(self, task: TaskRow) -> tuple[str, ...]:
        """Return the worker pools that may receive a task."""
        serving = self.pool_directory.list_serving(task.project)
        return self.pool_directory.filter_accepting(serving, is_confinable=task.policy.is_confinable)

    def list_queue_workers(self, task: TaskRow) -> Sequence[WorkerView]:
        """Return the workers of a task's queue in the pools that may receive it, whatever their state."""
        return self._list_queue_workers(task.task_queue, self.list_pools(task))

    def _select_workers(self, task_queue: str, pools: tuple[str, ...]) -> Sequence[WorkerView]:
        return [worker for worker in self.workers if task_queue in worker.task_queues and worker.pool in pools]

    @cached_property
    def pool_directory(self) -> PoolDirectory:
        return self.tx.pools.load()

    @cached_property
    def workers(self) -> Sequence[WorkerView]:
        return build_worker_views(self.tx, self.tx.workers.list_recent(self.now), self.now)

    @cached_property
    def workers_by_name(self) -> Mapping[str, WorkerView]:
        return {worker.name: worker for worker in self.workers}

    @cached_property
    def limits(self) -> Mapping[str, LimitView]:
        """All named limits and their usage, by name."""
        return {view.name: view for view in list_limit_views(self.tx, self.now)}

    @cached_property
    def suspensions(self) -> ActiveSuspensions:
        return self.tx.suspensions.load(self.now)

    @cached_property
    def shares(self) -> Mapping[tuple[str, str], FairShareView]:
        """The fair shares, by task queue and by owner or project."""
        return {(share.task_queue, share.key): share for share in list_fair_share_views(self.tx, self.policy, self.now)}

    @cached_property
    def ready_queues(self) -> Sequence[SchedulingKey]:
        return self.tx.tasks.list_ready_queues([lease.shard for lease in self._shard_leases])

    @cached_property
    def _shard_leases(self) -> Sequence[ShardLeaseRow]:
        return self.tx.shards.list_all()
