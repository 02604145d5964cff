"""Explain why a ready task has not been placed on a worker, using the same rules as the schedulers.

The explanations cover pauses, matching workers, reservations and fair shares. Reservations are taken from the
schedulers' reports. Everything else is computed from the database.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from functools import cache, cached_property

from warrener.api.admin import FairShareView, LimitView, WorkerView
from warrener.api.base import MAX_PAGE_SIZE
from warrener.core.field_types import MAX_DURATION_S
from warrener.core.ids import RunId, TaskRef, WorkerName, qualify_workflow
from warrener.core.pools import get_pool_queue
from warrener.core.site_location import SiteLocation
from warrener.core.sizes import format_binary_size
from warrener.core.task_kinds import TaskKind
from warrener.core.task_queues import SITE_BOUND_QUEUES, TaskQueue
from warrener.core.task_states import TaskState
from warrener.db.base import Transaction
from warrener.db.rows.drivers import DriverProcessRow
from warrener.db.rows.pools import PoolDirectory
from warrener.db.rows.runs import RunRow
from warrener.db.rows.shards import ShardLeaseRow
from warrener.db.rows.suspensions import ActiveSuspensions, SuspensionKey, list_worker_suspension_keys
from warrener.db.rows.tasks import TaskRow
from warrener.db.rows.workers import WorkerRow
from warrener.messages.control import SchedulerDemand
from warrener.messages.heartbeats import HEARTBEAT_OVERDUE_AFTER
from warrener.scheduling.drivers import DRIVER_MEMORY_SHARE, has_room_for_driver
from warrener.scheduling.ordering import compute_decay, get_share_weight
from warrener.scheduling.placement.costs import PlacementCandidate, PlacementNode, itemize_cost_ms
from warrener.scheduling.placement.greedy_placement import (
    ExpectedRelease,
    choose_reserved_worker,
    compute_vacancy,
    estimate_p95_duration_s,
    get_max_remaining_s,
)
from warrener.scheduling.placement.resources import MIB, ONE_SLOT, ResourceVector
from warrener.scheduling.scheduling_key import SchedulingKey
from warrener.workflows.scheduling_policy import SchedulingPolicy
from warrener.workflows.spec.confinement import find_host_requirement
from warrener.workflows.worker_matching import (
    build_candidate,
    build_dedication_selectors,
    count_mismatches,
    explain_no_match,
)
from warrener_services.gateway.explanation_formatting import Explanation, format_list, format_since, format_time
from warrener_services.gateway.queries.limits import list_limit_views
from warrener_services.gateway.queries.workers import (
    build_placement_nodes,
    build_worker_views,
    describe_planned_drain,
    has_live_leader,
)

_MAX_COUNTED_AHEAD = 1_000
_MAX_DURATION_ROWS = 5_000


def list_fair_share_views(tx: Transaction, policy: SchedulingPolicy, now: datetime) -> list[FairShareView]:
    """Return how much of each task queue each owner or project has recently used, largest usage first.

    Each view also has the share to which that owner or project is entitled: its weight relative to the weights of all
    recent users of the task queue.
    """
    if policy.shares is None:
        return []
    used = defaultdict[tuple[str, str], float](float)
    totals = defaultdict[str, float](float)
    weights = defaultdict[str, float](float)
    for row in tx.limits.list_share_usage(now - min(4 * policy.shares.half_life, timedelta(days=30))):
        used[row.task_queue, row.key] += row.slot_s * compute_decay(
            (now - row.at).total_seconds(), policy.shares.half_life.total_seconds()
        )
    for (task_queue, key), slot_s in used.items():
        totals[task_queue] += slot_s
        weights[task_queue] += get_share_weight(key, policy.shares.weights)
    return [
        FairShareView(
            task_queue=task_queue,
            key=key,
            slot_s=slot_s,
            used=slot_s / totals[task_queue],
            entitled=get_share_weight(key, policy.shares.weights) / weights[task_queue],
        )
        for (task_queue, key), slot_s in sorted(used.items(), key=lambda entry: -entry[1])
        if slot_s > 0
    ]


def _get_need(task: TaskRow) -> ResourceVector:
    return task.scheduling_key.need._replace(slots=task.slots)


def _build_task_candidate(task: TaskRow, run: RunRow) -> PlacementCandidate:
    site = task.site or (run.site if task.task_queue in SITE_BOUND_QUEUES else None)
    return build_candidate(
        task.policy,
        _get_need(task),
        SiteLocation(site) if site else None,
        build_dedication_selectors(task.policy.task_class, run.owner, run.project),
    )


def _summarize_no_match(candidate: PlacementCandidate, nodes: Sequence[PlacementNode]) -> str:
    """Name the requirement or resource that all workers lack, for a task that none of them can run."""
    for requirement in candidate.requires:
        if not any(requirement.matches(node.attributes) for node in nodes):
            return f"No worker matches {requirement.text}"
    largest = ResourceVector(*map(max, zip(*(node.capacity for node in nodes), strict=True)))
    if candidate.need.gpus and not largest.gpus:
        return "No worker has a GPU"
    excess = candidate.need.describe_excess(largest)
    return f"No worker has {excess[0]}" if excess else "No worker can run it"


def _explain_unconfinable(task: TaskRow) -> str:
    reason = None
    with suppress(ValueError, TypeError, AttributeError):  # The row may be corrupt.
        reason = find_host_requirement(task.kind, task.spec.body)
    return reason or "its run has a target, or other tasks that need the host; move those to another workflow"


class PlacementExplainer:
    """Explains which workers could run a task and why none has it yet, from a snapshot of the database."""

    def __init__(
        self,
        tx: Transaction,
        policy: SchedulingPolicy,
        now: datetime,
        demands: Sequence[tuple[SchedulerDemand, datetime]] = (),
        *,
        starting_targets: Collection[str] = (),
        pools: tuple[str, ...] | None = None,
    ) -> None:
        """Create an explainer. `demands` are the latest reports of the schedulers, each with its time of arrival.

        With `pools`, it sees only the workers of these worker pools.
        """
        self.tx = tx
        self.policy = policy
        self.now = now
        self._demands = demands
        self._starting_targets = starting_targets
        self._pools = pools
        self._by_pools: dict[tuple[str, ...], PlacementExplainer] = {}
        self.list_nodes = cache(self._list_nodes)
        self.describe_candidates = cache(self._describe_candidates)
        self.get_mean_durations_s = cache(self._load_mean_durations_s)
        # The runs of a list often wait for the same slots.
        self.list_origin_slots = cache(lambda schedule: tx.schedules.list_origin_slots([schedule]))
        self.list_concurrent_runs = cache(lambda key: tx.runs.list_by_concurrency_key(key, MAX_PAGE_SIZE))
        self._attempt_ends: dict[str, list[ExpectedRelease]] = defaultdict(list)
        self._reserved = {
            name: (at, reservation) for value, at in demands for name, reservation in value.reserved.items()
        }

    def for_project(self, project: str, task: TaskRow | None = None) -> PlacementExplainer:
        """Return an explainer that sees only the workers that may receive a project's tasks, or this one of them."""
        pools = self.pool_directory.list_serving(project)
        if task is not None and task.state is TaskState.READY:
            pools = self.pool_directory.filter_accepting(pools, is_confinable=task.policy.is_confinable)
        if pools == (tuple(self.pool_directory.rows) if self._pools is None else self._pools):
            return self
        if pools not in self._by_pools:
            self._by_pools[pools] = PlacementExplainer(
                self.tx, self.policy, self.now, self._demands, starting_targets=self._starting_targets, pools=pools
            )
        return self._by_pools[pools]

    @cached_property
    def pool_directory(self) -> PoolDirectory:
        return self.tx.pools.load()

    def describe_missing_scheduler(self, run: RunRow) -> Explanation | None:
        """Explain that no scheduler leads the shard of an unfinished run, or return `None` if one does.

        This replaces all other reasons, because the recorded states of tasks and workers are then out of date.
        """
        if run.is_finished or has_live_leader(self._shard_leases[run.shard], self.now):
            return None
        return Explanation(
            "Waiting for a scheduler",
            "It cannot advance, because no scheduler is responsible for the run; if this persists, "
            "start one with `warrener up`, or with `warrener serve scheduler` in a distributed installation.",
        )

    def describe_missing_pool(self, task: TaskRow) -> Explanation | None:
        """Explain that no worker pool can take a task, or return `None` if one can."""
        project = task.project
        if not task.policy.is_confinable and self.pool_directory.requires_containers(project):
            return Explanation(
                "Its worker pools require containers",
                f"the worker pools of project {project} require containers, and {_explain_unconfinable(task)}, "
                "or ask an administrator for another pool",
            )
        if self.pool_directory.list_serving(project):
            return None
        revoked = [row.name for row in self.pool_directory.rows.values() if project in (row.projects or ())]
        cause = f" (revoked: {format_list(revoked)})" if revoked else ""
        return Explanation(
            f"No worker pool serves project {project}",
            f"no worker pool serves its project {project}{cause}; "
            "ask an administrator to list it under `pools`, or to restore its pool with `warrener admin pools rotate`",
        )

    def describe_pools(self, task: TaskRow) -> str:
        """Return a sentence that names a task's worker pools, or an empty string if there is only `default`."""
        project = task.project
        pools = self.pool_directory.list_serving(task.project)
        accepting = self.pool_directory.filter_accepting(pools, is_confinable=task.policy.is_confinable)
        if accepting != pools:
            return (
                f" It can use only the pool{'s' * (len(accepting) > 1)} {format_list(accepting)}. The other pools of "
                f"project {project} require containers, and {_explain_unconfinable(task)}."
            )
        if len(self.pool_directory.rows) == 1 or not pools:
            return ""
        return f" Project {project} uses only the workers of the pool{'s' * (len(pools) > 1)} {format_list(pools)}."

    @cached_property
    def _worker_rows(self) -> Sequence[WorkerRow]:
        rows = self.tx.workers.list_recent(self.now)
        return rows if self._pools is None else [row for row in rows if row.pool in self._pools]

    @cached_property
    def workers(self) -> Sequence[WorkerView]:
        """All workers. They are read on first use, because many explanations need none."""
        return build_worker_views(self.tx, self._worker_rows, self.now)

    @cached_property
    def by_name(self) -> dict[str, WorkerView]:
        return {worker.name: worker for worker in self.workers}

    def describe_pause(self, keys: Iterable[SuspensionKey]) -> Explanation | None:
        """Describe the pause that blocks a task, and how to end it. Return `None` if there is no such pause.

        `keys` are the things that the task belongs to, as pairs such as `("class", "batch")`.
        """
        pause = self._suspensions.find_active(keys)
        if pause is None:
            return None
        by = pause.format_origin(f" since {format_since(pause.at, self.now)}")
        return Explanation(
            f"{pause.scope.capitalize()} {pause.name} is paused",
            f"its {pause.scope} {pause.name} has been paused {by}; "
            f"resume it with `warrener resume {pause.scope}/{pause.name}`",
        )

    def find_disconnected_worker(self, task: TaskRow) -> WorkerView | None:
        """Return the worker that a task waits for, if that worker cannot reach its target."""
        if task.finished_at is not None or task.state in (TaskState.WAITING, TaskState.DEFERRED):
            return None
        for worker in self._disconnected_workers:
            if task.state not in (TaskState.READY, TaskState.DISPATCHED):
                if worker.name == task.worker:
                    return worker
            elif task.task_queue in worker.task_queues and not any(map(self.is_up, self.list_nodes(task.task_queue))):
                return worker
        return None

    @cached_property
    def _disconnected_workers(self) -> Sequence[WorkerView]:
        return [worker for worker in self.workers if worker.state == "disconnected"]

    def is_worker_starting(self, task: TaskRow) -> bool:
        """Return whether a ready task waits for a worker that this server is starting."""
        return (
            task.state is TaskState.READY
            and task.kind in (TaskKind.JOB, TaskKind.ENV)
            and task.task_queue.partition(".")[2] in self._starting_targets
            and not any(
                worker.state == "up" or worker.suspension
                for worker in self.workers
                if task.task_queue in worker.task_queues
            )
        )

    def is_stuck(self, task: TaskRow, run: RunRow) -> bool:
        """Return whether a task's target is unreachable, or the task is ready but no running worker could take it."""
        if self.find_disconnected_worker(task) is not None:
            return True
        if task.state is not TaskState.READY or self.is_worker_starting(task):
            return False
        up = [node for node in self.list_nodes(task.task_queue) if self.is_up(node)]
        return not up or bool(
            explain_no_match(_build_task_candidate(task, run), up)
            or self.describe_reserve_conflict(task.task_queue, task.slots, task.policy.task_class)
        )

    def explain_placement(self, task: TaskRow, run: RunRow) -> Explanation | None:
        """Explain why a ready task has not been assigned to a worker.

        Return `None` if any worker could run the task and no capacity is reserved.
        """
        policy = task.policy
        nodes = self.list_nodes(task.task_queue)
        candidate = _build_task_candidate(task, run)
        if policy.is_driver and (explanation := self._explain_driver(task, candidate, nodes)):
            return explanation
        is_plain = _get_need(task) == ONE_SLOT and not (
            candidate.requires or candidate.prefer or any(node.dedicated for node in nodes)
        )
        reservations = [*self._list_reservations(task, nodes)]
        if is_plain and not reservations:
            return None
        if explain_no_match(candidate, nodes):
            present = [node for node in nodes if self.by_name[node.worker].state != "gone"]
            message = explain_no_match(candidate, present or nodes)
            return Explanation(
                _summarize_no_match(candidate, nodes),
                f"no known worker can run it; {message}. It will start when a matching worker joins",
            )
        if message := self.describe_reserve_conflict(task.task_queue, task.slots, policy.task_class):
            return Explanation("Too many slots are reserved for other classes", message)
        rounds = [
            f"latest placement method: {method}" for method in sorted(self._get_placement_methods(task.task_queue))
        ]
        up = [node for node in count_mismatches(candidate, nodes)[1] if self.is_up(node)]
        if not up:
            summary = "No matching worker is up"
        elif not any(node.free.count_fitting(candidate.need) for node in up):
            summary = "All matching workers are busy"
        else:
            summary = "Held back by a reservation or placement rule" if reservations else "Waiting for its turn"
        phrases = [self.describe_candidates(task.task_queue, candidate), *reservations, *rounds[:1]]
        return Explanation(summary, "; ".join(phrases))

    def _explain_driver(
        self, task: TaskRow, candidate: PlacementCandidate, nodes: Sequence[PlacementNode]
    ) -> Explanation | None:
        """Explain that a workflow function waits for the worker that has its process, or for room for a new one."""
        if (process := self._driver_processes.get(task.run)) is not None:
            return self._explain_kept_driver(process, candidate, nodes)
        up = [node for node in count_mismatches(candidate, nodes)[1] if self.is_up(node)]
        leader = self._shard_leases[task.shard].leader
        shards = {lease.shard for lease in self._shard_leases if lease.leader == leader}
        fraction = len(shards) / len(self._shard_leases)
        used_mib = self._count_driver_memory_mib(shards)
        has_room = (has_room_for_driver(used_mib[node.worker], node.capacity.memory_mib, fraction) for node in up)
        if not task.scheduling_key.driver_memory_mib or not up or any(has_room):
            return None
        used = format_binary_size(sum(used_mib[node.worker] for node in up) * MIB)
        return Explanation(
            "Waiting for memory for its workflow function",
            f"workflow functions may have {DRIVER_MEMORY_SHARE:.0%} of a worker's memory, and those of other runs "
            f"count for {used} on {format_list([node.worker for node in up])}. It starts when enough of them have "
            'ended. To fit more, add a worker, or declare less in `@workflow(driver={"memory": …})`',
        )

    def _explain_kept_driver(
        self, process: DriverProcessRow, candidate: PlacementCandidate, nodes: Sequence[PlacementNode]
    ) -> Explanation:
        node = next((node for node in nodes if node.worker == process.worker), None)
        worker = self.by_name.get(process.worker)
        is_responding = worker is not None and self.now - worker.last_heartbeat_at < HEARTBEAT_OVERDUE_AFTER
        if node is None or not is_responding or not self.is_up(node):
            state = "is not available. Unless it is back soon, the function is executed again on another worker"
        elif excess := candidate.need.describe_excess(node.free):
            state = f"has no capacity for {excess[0]}"
        else:
            state = "has free capacity"
        return Explanation(
            f"Waiting for worker {process.worker}",
            f"its workflow function lives in a process on the worker {process.worker}, which {state}",
        )

    @cached_property
    def _driver_processes(self) -> dict[RunId, DriverProcessRow]:
        return {process.run: process for process in self.tx.drivers.list_processes(self._shards)}

    @cached_property
    def _in_flight(self) -> Sequence[TaskRow]:
        return self.tx.tasks.list_by_workers(self.by_name)

    def _count_driver_memory_mib(self, shards: Collection[int]) -> Counter[str]:
        """Return what the workflow functions of some shards count for on each worker, including those that start."""
        used_mib = Counter[str]()
        instances = {(worker.name, worker.instance_id) for worker in self._worker_rows}
        for process in self._driver_processes.values():
            if process.shard in shards and (process.worker, process.instance_id) in instances:
                used_mib[process.worker] += process.memory_mib
        for row in self._in_flight:
            if row.shard in shards:
                used_mib[row.worker or ""] += row.scheduling_key.driver_memory_mib
        return used_mib

    def describe_reserve_conflict(self, task_queue: TaskQueue, task_slots: int, task_class: str) -> str | None:
        """Explain that a multi-slot task cannot start because too many slots are reserved for other task classes.

        Return `None` if strict reserves are not what prevents the task from fitting.
        """
        if task_slots == 1 or task_queue not in self.policy.reserves:
            return None
        up = [node for node in self.list_nodes(task_queue) if self.is_up(node)]
        slots = sum(node.capacity.slots for node in up)
        open_slots = self.policy.count_usable_slots(task_queue, task_class, slots, len({node.location for node in up}))
        message = (
            f"strict reserves leave only {open_slots} of the {slots} slots of task queue {task_queue}, "
            f"and the task needs {task_slots}"
        )
        return f"{message}: add slots or reduce the reserves" if open_slots < task_slots <= slots else None

    def describe_queue_position(self, task: TaskRow, run: RunRow) -> str:
        """Return sentences that say which ready tasks are ahead of a task, and how fair share affects it."""
        ahead = self.tx.tasks.list_ahead_of(task, self._list_competing_queues(task), _MAX_COUNTED_AHEAD)
        if not ahead:
            message = " No ready task is ahead of it."
        elif len(ahead) == _MAX_COUNTED_AHEAD:
            message = f" {_MAX_COUNTED_AHEAD:,} or more ready tasks are ahead of it."
        else:
            count = (
                "1 ready task is ahead of it:"
                if len(ahead) == 1
                else f"{len(ahead)} ready tasks are ahead of it, starting with"
            )
            message = f" {count} {self._describe_task(*ahead[0])}."
        share = self.describe_fair_share(task.task_queue, run)
        return message + (f" {share}." if share else "")

    def _describe_task(self, run: RunId, name: str) -> str:
        """Name a competing task, unless the caller may not see it."""
        is_visible = self.tx.runs.visible_projects is None or self.tx.runs.load([run])
        return f"{name} of run {run}" if is_visible else "a task of another project"

    def _list_competing_queues(self, task: TaskRow) -> list[SchedulingKey]:
        """Return the keys of the queues of ready tasks that may compete with this task for the same workers."""
        served = (worker.task_queues for worker in self._worker_rows)
        task_queues = {task.task_queue}.union(*(value for value in served if task.task_queue in value))
        pools = set(self.pool_directory.list_serving(task.project))
        return [
            key
            for key in self._ready_queues
            if key.task_queue in task_queues
            and (not task.site or key.site in ("", task.site))
            and pools.intersection(self.pool_directory.list_serving(key.project or task.project))
        ]

    def describe_fair_share(self, task_queue: TaskQueue, run: RunRow) -> str:
        """Describe how much of a task queue the run's owner or project has recently used, and its fair share.

        The result is empty if fair share is disabled, or if nobody else has used the task queue.
        """
        share = self._shares.get((task_queue, getattr(run, self.policy.shares.by))) if self.policy.shares else None
        if share is None or share.entitled == 1:
            return ""
        return (
            f"Fair share: {share.key} recently used {share.used:.0%} of task queue {task_queue}, "
            f"and is entitled to {share.entitled:.0%}"
        )

    def _get_placement_methods(self, task_queue: TaskQueue) -> set[str]:
        """Return the names of the algorithms with which the schedulers last assigned a queue's tasks to workers."""
        queues = {get_pool_queue(pool, task_queue) for pool in self._pools or self.pool_directory.active}
        return {
            value.task_queues[queue].method
            for value, _ in self._demands
            for queue in queues
            if queue in value.task_queues
        } - {""}

    def find_best_worker(self, task_queue: TaskQueue, candidate: PlacementCandidate) -> tuple[str, dict[str, int]]:
        """Return the available worker with the lowest placement cost, and that cost's components in milliseconds.

        The worker's name is empty if no worker matches.
        """
        matching = [node for node in count_mismatches(candidate, self.list_nodes(task_queue))[1] if self.is_up(node)]
        candidate = candidate._replace(
            dedication_keys=candidate.dedication_keys
            & {dedication for node in matching for dedication in node.dedicated}
        )
        costs = [(node.worker, itemize_cost_ms(candidate, node)) for node in matching]
        return min(costs, key=lambda cost: sum(cost[1].values()), default=("", {}))

    def _describe_candidates(self, task_queue: TaskQueue, candidate: PlacementCandidate) -> str:
        """Describe how many of a task queue's workers match a task, and when the first of them will have capacity."""
        nodes = self.list_nodes(task_queue)
        parts, matching = count_mismatches(candidate, nodes)
        up = [node for node in matching if self.is_up(node)]
        free = [node for node in up if node.free.count_fitting(candidate.need)]
        suffix = ""
        if matching and not up:
            unavailable = [f"{node.worker}, which is {self.by_name[node.worker].state}" for node in matching]
            parts.append(f"only {format_list(unavailable)}, can run it")
        elif up:
            full = "is full" if len(up) == 1 else "are full"
            if missing := next(
                filter(None, (candidate.need.describe_excess(node.free) for node in up if node.free.slots > 0)), None
            ):
                full = f"{'has' if len(up) == 1 else 'have'} no capacity for {missing[0]}"
            state = f"{len(free):,} {'has' if len(free) == 1 else 'have'} free capacity" if free else full
            parts += [f"{len(matching) - len(up):,} unavailable or drained"] * (len(up) < len(matching))
            parts.append(f"{len(up):,} match{'es' * (len(up) == 1)} and {state}")
            suffix = (
                self._describe_preferred_worker(task_queue, candidate, free)
                if free
                else self._describe_first_vacancy(candidate.need, up)
            )
        return f"{len(nodes):,} worker{'s' * (len(nodes) != 1)}{': ' * bool(parts)}{', '.join(parts)}{suffix}"

    def _describe_first_vacancy(self, need: ResourceVector, nodes: Sequence[PlacementNode]) -> str:
        vacancies = {node.worker: compute_vacancy(need, node.free, self._attempt_ends[node.worker]) for node in nodes}
        worker = choose_reserved_worker(vacancies)
        if vacancies[worker].in_s > MAX_DURATION_S:
            return (
                "; the wait cannot be estimated, "
                "because the running tasks have no timeout and either have no history or are overdue"
            )
        return (
            "; capacity is expected by "
            f"{format_time(self.now + timedelta(seconds=vacancies[worker].in_s), self.now)} on {worker}"
        )

    def _describe_preferred_worker(
        self, task_queue: TaskQueue, candidate: PlacementCandidate, free: Sequence[PlacementNode]
    ) -> str:
        if not candidate.prefer:
            return ""
        candidate = candidate._replace(dedication_keys=frozenset())
        worker, cost_terms = self.find_best_worker(task_queue, candidate)
        more_s = (
            min(sum(itemize_cost_ms(candidate, node).values()) for node in free) - sum(cost_terms.values())
        ) / 1000
        wait_s = min(more_s, self.policy.locality_wait.total_seconds())
        return (
            f"; it is waiting up to {wait_s:g} s for its preferred worker {worker}, "
            f"whose placement cost is {more_s:g} s lower"
            if wait_s
            else ""
        )

    def _list_reservations(self, task: TaskRow, nodes: Sequence[PlacementNode]) -> Iterator[str]:
        """Yield a phrase for each reservation, planned drain or placement rule that affects where a task can start."""
        policy = task.policy
        reserved = [
            (item.worker, *self._reserved[WorkerName(item.worker)]) for item in nodes if item.worker in self._reserved
        ]
        for worker, at, item in sorted(reserved, key=lambda value: (value[2].run, value[2].n) != task.ref)[:2]:
            by = (
                "at an unknown time"
                if item.within_s is None
                else f"by {format_time(at + timedelta(seconds=item.within_s), self.now)}"
            )
            if (item.run, item.n) == task.ref:
                yield f"capacity on {worker} is reserved for it, and it will start {by}"
                return
            holder = next((row.name for row in self.tx.tasks.load([TaskRef(item.run, item.n)]).values()), "a task")
            yield f"capacity on {worker} is reserved for {self._describe_task(item.run, holder)}, which will start {by}"
        for name, reserve in self.policy.reserves.get(task.task_queue, {}).items():
            if name != policy.task_class and not reserve.lend:
                yield f"class {name} has reserved {reserve.slots[task.task_queue]} of the slots at each site"
        closing = [
            f"{worker.name} has {describe_planned_drain(drain, self.now)}"
            for worker in self._worker_rows
            if task.task_queue in worker.task_queues
            and (drain := self._suspensions.find_planned(list_worker_suspension_keys(worker))) is not None
        ]
        if closing:
            yield f"{format_list(closing)}, so tasks that would still be running by then do not start there"
        if policy.spread is not None and policy.spread.max:
            yield f"`spread` limits its run's active tasks to {policy.spread.max} per {policy.spread.by}"
        if policy.together is not None and policy.together.required:
            yield (
                f"`together` requires the same {policy.together.by} as "
                f"{format_list(policy.together.tasks or ['its run'])}"
            )

    def is_up(self, node: PlacementNode) -> bool:
        return self.by_name[node.worker].state == "up"

    def _list_nodes(self, task_queue: TaskQueue) -> list[PlacementNode]:
        """Return the workers of a task queue, with their current attempts subtracted from their free capacity."""
        nodes = {node.worker: node for node in build_placement_nodes(self._worker_rows, task_queue)}
        for name, node in nodes.items():
            self._attempt_ends[name] = []
            node.free = node.free.minus(ResourceVector(self.by_name[name].withheld))
        for row in self.tx.tasks.list_by_workers(nodes):
            node = nodes[row.worker or ""]
            need = row.scheduling_key.need._replace(slots=row.slots)
            node.free = node.free.minus(need)
            runs_s = (self.now - (row.started_at or self.now)).total_seconds()
            self._attempt_ends[node.worker].append(
                (get_max_remaining_s(self._estimate_max_duration_s(row), runs_s), need)
            )
        return list(nodes.values())

    def _estimate_max_duration_s(self, row: TaskRow) -> float:
        policy = row.policy
        usual_s = policy.expected_duration_s or self.get_mean_durations_s(row.project, row.workflow).get(
            row.name.partition("[")[0], math.inf
        )
        return policy.timeout_s or estimate_p95_duration_s(usual_s)

    def _load_mean_durations_s(self, project: str, workflow: str) -> Mapping[str, float]:
        return self.tx.run_times.get_means(qualify_workflow(project, workflow), _MAX_DURATION_ROWS)

    @cached_property
    def limits(self) -> dict[str, LimitView]:
        """All named limits and their usage, by name."""
        return {view.name: view for view in list_limit_views(self.tx)}

    @cached_property
    def crash_counts(self) -> Counter[TaskRef]:
        """For each unfinished task, the number of worker processes that died while running it."""
        return Counter(crash.task for crash in self.tx.workers.list_crashes(self._shards))

    @cached_property
    def _shard_leases(self) -> Sequence[ShardLeaseRow]:
        return self.tx.shards.list_all()

    @cached_property
    def _shards(self) -> list[int]:
        return [row.shard for row in self._shard_leases]

    @cached_property
    def _ready_queues(self) -> Sequence[SchedulingKey]:
        return self.tx.tasks.list_ready_queues(self._shards)

    @cached_property
    def _suspensions(self) -> ActiveSuspensions:
        return self.tx.suspensions.load(self.now)

    @cached_property
    def _shares(self) -> dict[tuple[str, str], FairShareView]:
        return {(share.task_queue, share.key): share for share in list_fair_share_views(self.tx, self.policy, self.now)}
