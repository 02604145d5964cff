"""Records which worker keeps the process of each workflow function.

A turn that ends with a live process creates the record. While it exists, every turn goes to that worker, and the
process counts against that worker's memory; see `dispatch/drivers.py`. Heartbeats list the processes that a worker
keeps, and the reply names those without a record. A process therefore ends even if a message is lost.
"""

from __future__ import annotations

from warrener.core.ids import RunId, get_run_shard
from warrener.db.rows.drivers import DriverProcessRow
from warrener.db.rows.tasks import TaskRow
from warrener.messages.base import AttemptScopedModel
from warrener.messages.heartbeats import Heartbeat
from warrener.scheduling.drivers import get_driver_memory_mib
from warrener_services.scheduler.state.workers.models import WorkerRecord
from warrener_services.scheduler.tick.tick import Tick


def record_process(tick: Tick, driver: TaskRow) -> None:
    """Record that the worker of a driver's current turn keeps its process."""
    assert driver.worker is not None
    assert driver.instance_id is not None
    memory_mib = get_driver_memory_mib(driver.scheduling_key.need)
    process = DriverProcessRow(driver.run, driver.shard, driver.worker, driver.instance_id, memory_mib)
    if process != tick.state.driver_processes.get(driver.run):
        tick.state.driver_processes.add(process)
        tick.driver_processes[driver.run] = process


def forget_process(tick: Tick, run: RunId) -> DriverProcessRow | None:
    """Delete and return the record of a run's process, if there is one."""
    process = tick.state.driver_processes.remove(run)
    if process is not None and tick.owns(process.shard):
        tick.driver_processes[run] = None
        tick.state.fleet.has_changed = True  # Its worker may now have room for another function.
    return process


def drop_process(tick: Tick, driver: TaskRow) -> None:
    """Make the worker that keeps a driver's process end it, if there is such a worker."""
    if (process := forget_process(tick, driver.run)) is not None:
        turn = AttemptScopedModel(run=driver.run, n=driver.n, attempt=driver.attempt)
        tick.outbox.get_replies(process.worker, process.instance_id).dropped_drivers.append(turn)


def _is_draining(tick: Tick, worker: WorkerRecord) -> bool:
    """Return whether a worker is shutting down or has been drained. A pause of its target only delays turns."""
    drain = tick.state.fleet.restrictions.find_drain(worker)
    return worker.row.state != "up" or (drain is not None and drain.scope != "target")


def reconcile_processes(tick: Tick, heartbeat: Heartbeat) -> None:
    """Tell a worker to end those of the processes in its heartbeat that will get no further turn."""
    state = tick.state
    worker = state.fleet.get(heartbeat.worker)
    for turn in heartbeat.drivers:
        if not state.owns(shard := get_run_shard(turn.run)):
            continue
        in_flight = state.attempts.in_flight.get(turn.task)
        if in_flight is not None and in_flight.worker == heartbeat.worker:
            continue  # The report of that turn decides.
        process = state.driver_processes.get(turn.run)
        if process is not None and (process.worker, process.instance_id) == (heartbeat.worker, heartbeat.instance_id):
            if worker is None or not _is_draining(tick, worker):
                continue
            forget_process(tick, turn.run)
        if tick.owns(shard):
            tick.outbox.get_replies(heartbeat.worker, heartbeat.instance_id).dropped_drivers.append(turn)
