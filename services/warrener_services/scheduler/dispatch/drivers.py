"""Decides which workers can take the turn of a workflow function.

A function that has a process must continue on the worker that keeps it. Any other needs a worker with room for a new
process; see `warrener.scheduling.drivers`. A process counts as lost only when a turn needs it, so a worker that was
cut off for a while keeps the functions whose calls have outlasted that time.
"""

from __future__ import annotations

from collections.abc import Sequence

from warrener.messages.heartbeats import get_worker_resources
from warrener.model.task_states import WaitReason
from warrener.scheduling.drivers import has_room_for_driver
from warrener.scheduling.placement.costs import AffinityCost, explain_mismatch
from warrener.scheduling.scheduling_key import SchedulingKey
from warrener_services.control_plane.db.rows.drivers import DriverProcessRow
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.scheduler.dispatch.placement_inputs import build_base_candidate, build_empty_node
from warrener_services.scheduler.lifecycle.python import drop_process
from warrener_services.scheduler.state.polling import POLL_INTERVAL
from warrener_services.scheduler.state.workers.models import WorkerRecord
from warrener_services.scheduler.tick.tick import Tick

_MAX_IGNORED_TURNS = 3
"""How many dispatches in a row a worker that sends heartbeats may leave unclaimed before it loses the function."""


def build_driver_affinity(tick: Tick, key: SchedulingKey, workers: Sequence[WorkerRecord]) -> AffinityCost:
    """Return a constraint that excludes the workers that cannot take the turn of a driver with this key now."""
    if key.driver_worker:
        return AffinityCost("worker", ((key.driver_worker, 0),), None, WaitReason.DRIVER_WORKER)
    full = tuple((worker.name, None) for worker in workers if not _has_room(tick, worker))
    return AffinityCost("worker", full, reason=WaitReason.DRIVER_MEMORY)


def count_driver_memory_mib(tick: Tick, worker: WorkerRecord) -> int:
    """Return the memory that this scheduler's workflow functions count for on a worker, including those that start."""
    active_mib = tick.state.driver_processes.get_used_mib(worker.name, worker.instance_id)
    return active_mib + tick.state.attempts.new_drivers_mib.get(worker.name, 0)


def _has_room(tick: Tick, worker: WorkerRecord) -> bool:
    share = len(tick.state.epochs) / tick.config.shards
    resources = get_worker_resources(worker.row.attributes, is_remote=worker.row.detached_jobs)
    return has_room_for_driver(count_driver_memory_mib(tick, worker), resources.memory_mib, share)


def drop_lost_process(tick: Tick, driver: TaskRow) -> None:
    """Let a ready driver start a new process anywhere, if the worker with its old one will not take its turn."""
    process = tick.state.driver_processes.get(driver.run)
    if process is None:
        return
    if _is_lost(tick, driver, process):
        drop_process(tick, driver)
    elif not tick.state.fleet.is_alive(process.worker, tick.now):
        tick.state.schedule_poll(tick.now + POLL_INTERVAL)


def _is_lost(tick: Tick, driver: TaskRow, process: DriverProcessRow) -> bool:
    fleet = tick.state.fleet
    worker = fleet.get(process.worker)
    lease = tick.config.get_lease(driver)
    if worker is None and fleet.get_left_at(process.worker) is not None:
        return True
    if worker is None or tick.now - worker.last_heartbeat_at >= lease:
        # After an outage or a suspension of this host, the worker gets as long again to reconnect.
        return tick.state.peers.is_broker_healthy(tick.now, lease)
    has_restarted = worker.instance_id > process.instance_id
    ignores_turns = driver.requeues >= _MAX_IGNORED_TURNS and fleet.is_unresponsive(worker.name, tick.now)
    is_closed = worker.row.state != "up" or worker.limit.slots == 0  # It is draining or quarantined.
    return has_restarted or is_closed or ignores_turns or not _can_run(tick, driver, worker)


def _can_run(tick: Tick, driver: TaskRow, worker: WorkerRecord) -> bool:
    """Return whether a worker still matches a driver. Its labels and the projects of its pool can change."""
    if worker.pool not in tick.state.ready_queues.get_pools(driver.scheduling_key._replace(project=driver.project)):
        return False
    candidate = build_base_candidate(tick, driver, driver.scheduling_key.need, worker.pool)
    return not worker.has_attributes or explain_mismatch(candidate, build_empty_node(worker, driver.slots)) is None
