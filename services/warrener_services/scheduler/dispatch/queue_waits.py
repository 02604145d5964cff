"""Records why each ready queue is waiting. The demand message carries the record to the gateways, for `warrener why`.

A dispatch pass notes why it found no worker for a task, and why it had no slots left. But it examines no task while all
slots are busy, and a task that is paused, or that needs a GPU which nobody has, should not be told to wait for a slot.
The checks that do not depend on free capacity therefore come first here, and they call the dispatcher's own functions.

The record lives only in memory, so it costs no write. A wait enters it after `MIN_WAIT`, so a task that starts at once
costs no message either.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import timedelta
from functools import cache, cached_property, partial
from itertools import zip_longest

from warrener.messages.control import MAX_WAIT_NAMES, QueueWait
from warrener.model.pools import PoolQueue, get_pool_queue
from warrener.model.resources import ResourceVector
from warrener.model.task_states import WaitReason
from warrener.scheduling.placement.costs import PlacementCandidate, PlacementNode, explain_mismatch
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.control_plane.db.scheduling_keys import compute_scheduling_key_digest
from warrener_services.control_plane.rules.circuits import get_circuit_name
from warrener_services.control_plane.runs.worker_matching import (
    WorkerMatchingBudget,
    count_mismatches,
    explain_no_match,
)
from warrener_services.scheduler.dispatch.dispatcher import find_pause
from warrener_services.scheduler.dispatch.drivers import count_driver_memory_mib
from warrener_services.scheduler.dispatch.placement_inputs import (
    build_base_candidate,
    build_empty_node,
    build_placement_nodes,
)
from warrener_services.scheduler.dispatch.reservations import get_gaps
from warrener_services.scheduler.state.peer_demand import MIN_PUBLISH_INTERVAL
from warrener_services.scheduler.state.priority_bands import ReadyQueue
from warrener_services.scheduler.state.ready_queues import (
    BLOCKED_BY_CAPACITY,
    BLOCKED_BY_CONTENTION,
    BLOCKED_BY_LIMIT,
    BLOCKED_BY_MATCH,
    get_block_condition,
)
from warrener_services.scheduler.state.workers.models import WorkerRecord
from warrener_services.scheduler.tick.scheduling_keys import compute_scheduling_key
from warrener_services.scheduler.tick.tick import Tick

MIN_WAIT = MIN_PUBLISH_INTERVAL
"""How long a task waits before the reason is recorded, and the minimum time between two updates of the record."""
_MAX_RECORD_BYTES = 100_000
_BYTES_PER_DIGEST = 20
_PAUSE_PER_STEP = timedelta(microseconds=5)
_STEPS_PER_QUEUE = 250
"""An update is followed by a pause in proportion to its work, which is counted in steps of `WorkerMatchingBudget`."""


def update_queue_waits(tick: Tick) -> bool:
    """Bring the record up to date, or postpone that if it is too early. Return whether the record has changed."""
    state = tick.state
    record = state.queue_waits
    record.due_at = None
    if not state.ready_queues and not record.waits:
        return False
    since_publish = state.peers.get_time_since_publish(tick.now)
    not_before = max(record.not_before or tick.now, tick.now + (MIN_WAIT - min(since_publish, MIN_WAIT)))
    if tick.now < not_before:
        record.due_at = not_before
        return False
    before = (record.waits, record.is_truncated)
    _record_waits(tick)
    return (record.waits, record.is_truncated) != before


def _record_waits(tick: Tick) -> None:
    record = tick.state.queue_waits
    record.waits = {}
    record.is_truncated = False
    budget = WorkerMatchingBudget()
    initial_steps = budget.remaining
    get_workers = cache(partial(_QueueWorkers, tick))
    size_bytes = 0
    has_new_queues = False
    for ready_queue, row in _iter_first_tasks(tick):
        oldest = ready_queue.window.oldest or row
        if oldest.ready_at is not None and abs(tick.now - oldest.ready_at) < MIN_WAIT:
            has_new_queues = True
            continue
        pools = [get_workers(get_pool_queue(pool, row.task_queue)) for pool in ready_queue.pools]
        wait = _find_wait(tick, ready_queue, row, pools, budget)
        size_bytes += _BYTES_PER_DIGEST + len(wait.model_dump_json(exclude_defaults=True).encode())
        if size_bytes > _MAX_RECORD_BYTES:
            record.is_truncated = True
            break
        record.waits[compute_scheduling_key_digest(ready_queue.key)] = wait
    steps = initial_steps - budget.remaining + _STEPS_PER_QUEUE * len(record.waits)
    record.not_before = tick.now + max(MIN_WAIT, steps * _PAUSE_PER_STEP)
    record.due_at = record.not_before if has_new_queues else None


def _iter_first_tasks(tick: Tick) -> Iterator[tuple[ReadyQueue, TaskRow]]:
    """Yield the ready queues with their first tasks. The task queues take turns, so that none can fill the record."""
    for turn in zip_longest(*(group.queues.values() for group in tick.state.ready_queues.groups.values())):
        for ready_queue in turn:
            if ready_queue is not None and (row := ready_queue.window.first) is not None:
                yield ready_queue, row


class _QueueWorkers:
    """The workers of one task queue in one pool, in the forms that the checks need."""

    def __init__(self, tick: Tick, queue: PoolQueue) -> None:
        self._tick = tick
        self.queue = queue
        self.available = tick.state.fleet.list_available(queue, tick.now)
        self.slots = tick.state.count_queue_slots(queue, self.available, tick.now)
        self.locations = {worker.location for worker in self.available}

    @cached_property
    def known(self) -> Sequence[WorkerRecord]:
        return self._tick.state.fleet.list_known(self.queue)

    @cached_property
    def idle_nodes(self) -> list[PlacementNode]:
        """The known workers as they would be without tasks and restrictions."""
        return [build_empty_node(worker, worker.row.slots) for worker in self.known]

    @cached_property
    def nodes(self) -> list[PlacementNode]:
        """The workers on which the placer may put tasks, with their free capacity."""
        return build_placement_nodes(self._tick, self.available)

    @cached_property
    def open_circuit(self) -> str | None:
        circuit = self._tick.state.events.circuits.get(get_circuit_name(self.queue) or "")
        return circuit.name if circuit is not None and circuit.opened_at is not None else None


def _find_wait(  # noqa: PLR0911 - one for each check
    tick: Tick, ready_queue: ReadyQueue, row: TaskRow, pools: Sequence[_QueueWorkers], budget: WorkerMatchingBudget
) -> QueueWait:
    """Return why a ready queue is waiting. `row` is its first task, and `pools` has the workers that may take it."""
    key = ready_queue.key
    is_typical = _has_current_key(tick, row)
    if is_typical and (pause := find_pause(tick.state, row)) is not None:
        return QueueWait(reason=WaitReason.PAUSED, scope=pause[0], name=pause[1])
    if not pools:
        return QueueWait(reason=WaitReason.NO_POOL)
    if all(pool.open_circuit for pool in pools):
        return QueueWait(reason=WaitReason.CIRCUIT_OPEN, name=pools[0].open_circuit or "")
    pools = [pool for pool in pools if not pool.open_circuit]
    wait = _find_limit_wait(tick, row) or _find_driver_wait(row, pools)
    if wait is not None:
        return wait
    if not any(pool.available for pool in pools):
        return QueueWait(reason=WaitReason.NO_WORKER)
    if not is_typical:
        return _get_slot_wait(tick, pools)
    if budget.remaining <= 0:
        return _get_noted_wait(tick, ready_queue, pools)
    candidates = {pool: build_base_candidate(tick, row, key.need, pool.queue.pool) for pool in pools}
    matching = [pool for pool, candidate in candidates.items() if budget.has_match(candidate, pool.nodes) is not False]
    if matching:
        return _find_capacity_wait(tick, ready_queue, matching, candidates[matching[0]], budget)
    budget.remaining -= sum(candidate.evaluation_cost * len(pool.known) for pool, candidate in candidates.items())
    return _find_site_wait(candidates) or _find_unavailable_workers(candidates) or _describe_no_match(candidates)


def _has_current_key(tick: Tick, row: TaskRow) -> bool:
    """Return whether a task still belongs in its ready queue, apart from the resources that its spec asks for.

    One that does not is moved when a pass examines it. Until then, it says nothing about the other tasks there.
    """
    key = row.scheduling_key
    current = compute_scheduling_key(tick.state, row, spec="{}")
    return current._replace(need=key.need, driver_memory_mib=key.driver_memory_mib) == key


def _find_limit_wait(tick: Tick, row: TaskRow) -> QueueWait | None:
    limits = tick.state.limits
    missing = limits.find_blocking_condition(row, row.scheduling_key, tick.now)
    if missing is None:
        return None
    # Units and tokens are requested only when a pass reaches the task, so their absence means nothing before that.
    if row.scheduling_key not in limits.demands and limits.count_startable(limits.list_needed(row)):
        return None
    condition, name = missing[0]
    return QueueWait(reason=WaitReason.LIMIT if condition == BLOCKED_BY_LIMIT else WaitReason.RATE_LIMIT, name=name)


def _find_driver_wait(row: TaskRow, pools: Sequence[_QueueWorkers]) -> QueueWait | None:
    """Return the wait of a workflow function that has a process, and can therefore use only one worker."""
    key = row.scheduling_key
    if not key.driver_worker:
        return None
    node = next((node for pool in pools for node in pool.nodes if node.worker == key.driver_worker), None)
    if node is None:
        return QueueWait(reason=WaitReason.DRIVER_WORKER)
    lacking = next(iter(key.need.describe_excess(node.free)), "")
    return QueueWait(reason=WaitReason.DRIVER_WORKER, workers=[node.worker], worker_count=1, resource=lacking)


# No available worker matches


def _find_site_wait(candidates: dict[_QueueWorkers, PlacementCandidate]) -> QueueWait | None:
    site = ""
    for pool, candidate in candidates.items():
        if candidate.location is None or candidate.location in pool.locations:
            return None
        site = candidate.location.site
    others = sorted({location.site for pool in candidates for location in pool.locations})
    return QueueWait(reason=WaitReason.NO_WORKER_AT_SITE, site=site, other_sites=others[:MAX_WAIT_NAMES])


def _find_unavailable_workers(candidates: dict[_QueueWorkers, PlacementCandidate]) -> QueueWait | None:
    """Return a wait for the workers that match but take no such task now, or whose attributes have not arrived."""
    names = [
        worker.name
        for pool, candidate in candidates.items()
        for worker, node in zip(pool.known, pool.idle_nodes, strict=True)
        if not worker.has_attributes or explain_mismatch(candidate, node) is None
    ]
    return _name_workers(QueueWait(reason=WaitReason.WORKERS_UNAVAILABLE), names) if names else None


def _describe_no_match(candidates: dict[_QueueWorkers, PlacementCandidate]) -> QueueWait:
    candidate = next(candidate for pool, candidate in candidates.items() if pool.available)
    nodes = [node for pool in candidates for node in pool.idle_nodes]
    largest = max(nodes, key=lambda node: node.capacity.slots)
    if candidate.need.slots > largest.capacity.slots:
        wait = QueueWait(reason=WaitReason.TOO_FEW_SLOTS, slots=largest.capacity.slots)
        return _name_workers(wait, [largest.worker])
    unmet = (rule.text for rule in candidate.requires if not any(rule.matches(node.attributes) for node in nodes))
    max_capacity = ResourceVector(*map(max, zip(*(node.capacity for node in nodes), strict=True)))
    lacking = (
        ["a GPU"] if candidate.need.gpus and not max_capacity.gpus else candidate.need.describe_excess(max_capacity)
    )
    return QueueWait(
        reason=WaitReason.NO_MATCH,
        mismatches=explain_no_match(candidate, nodes) or "",
        requirement=next(unmet, ""),
        resource=next(iter(lacking), ""),
    )


# A worker matches


def _find_capacity_wait(
    tick: Tick,
    ready_queue: ReadyQueue,
    pools: Sequence[_QueueWorkers],
    candidate: PlacementCandidate,
    budget: WorkerMatchingBudget,
) -> QueueWait:
    """Return the reason that the last dispatch pass has noted, with its details. `pools` have matching workers."""
    key = ready_queue.key
    policy = tick.state.scheduling.policy
    open_slots, slots = max(
        (policy.count_usable_slots(key.task_queue, key.task_class, pool.slots, len(pool.locations)), pool.slots)
        for pool in pools
    )
    if open_slots < key.need.slots:
        return QueueWait(reason=WaitReason.STRICT_RESERVE, slots=slots, open_slots=open_slots)
    reason = ready_queue.placement_reason
    was_examined = get_block_condition(ready_queue) in (BLOCKED_BY_CAPACITY, BLOCKED_BY_CONTENTION, BLOCKED_BY_MATCH)
    # The two reasons are outdated if they are noted here, because the checks above have ruled them out.
    if not was_examined or reason is None or reason in (WaitReason.STRICT_RESERVE, WaitReason.WORKERS_UNAVAILABLE):
        return _get_slot_wait(tick, pools)
    nodes = [node for pool in pools for node in pool.nodes]
    budget.remaining -= candidate.evaluation_cost * len(nodes)
    mismatches, nodes = count_mismatches(candidate, nodes)
    names = {node.worker for node in nodes}
    wait = QueueWait(reason=reason)
    if reason is WaitReason.WORKERS_BUSY:
        lacking = (text for node in nodes if node.free.slots > 0 for text in key.need.describe_excess(node.free))
        wait = QueueWait(reason=reason, mismatches=", ".join(mismatches), resource=next(lacking, ""))
    elif reason is WaitReason.WORKER_RESERVED:
        names &= {name for pool in pools for name in get_gaps(tick, pool.queue)}
    elif reason is WaitReason.DRIVER_MEMORY:
        workers = (worker for pool in pools for worker in pool.available if worker.name in names)
        wait = QueueWait(reason=reason, memory_mib=sum(count_driver_memory_mib(tick, worker) for worker in workers))
    return _name_workers(wait, [*names])


def _get_noted_wait(tick: Tick, ready_queue: ReadyQueue, pools: Sequence[_QueueWorkers]) -> QueueWait:
    """Return only what the dispatch passes have noted, because matching more tasks would take too long."""
    is_unmatched = get_block_condition(ready_queue) == BLOCKED_BY_MATCH
    if is_unmatched and ready_queue.placement_reason is WaitReason.WORKERS_UNAVAILABLE:
        return QueueWait(reason=WaitReason.NO_MATCH)
    return _get_slot_wait(tick, pools)


def _get_slot_wait(tick: Tick, pools: Sequence[_QueueWorkers]) -> QueueWait:
    """Return why the last dispatch passes gave out no more slots. All are busy only if they are in every pool."""
    reasons = (tick.state.attempts.queue_loads[pool.queue].wait_reason for pool in pools if pool.available)
    reason = next((reason for reason in reasons if reason is not WaitReason.SLOTS_BUSY), WaitReason.SLOTS_BUSY)
    return QueueWait(reason=reason, slots=sum(pool.slots for pool in pools))


def _name_workers(wait: QueueWait, names: Sequence[str]) -> QueueWait:
    return wait.model_copy(update={"workers": sorted(names)[:MAX_WAIT_NAMES], "worker_count": len(names)})
