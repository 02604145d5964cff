"""Starts the workers that the Python workflows of a single user's server call, unless `--app` has named them.

No other worker can join such a server, so nobody else would take these calls. The worker of a name stays until the
services stop, but it loads no user code. That is in the processes of each run, which end with the run, or when its
function has been released for a long wait. See `warrener_services.job_submission.on_demand`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable
from contextlib import AsyncExitStack, suppress
from functools import partial
from typing import TYPE_CHECKING

from warrener.config.settings import Settings
from warrener.core.concurrency import wait_for_event
from warrener.core.errors import StoreUnavailableError
from warrener.model.ids import RunId, TaskRef
from warrener.model.task_queues import get_queue_app
from warrener.runtime.readiness import READY_CALLBACK
from warrener_services.control_plane.db.base import Store, Transaction
from warrener_services.control_plane.db.rows.tasks import TaskRow

if TYPE_CHECKING:
    from warrener_services.job_submission.on_demand import OnDemandExecutor

_POLL_INTERVAL_S = 15.0
"""How often the runs and ready queues are examined, in addition to the calls of `notify_change`."""
_MAX_EXAMINED_TASKS = 100


class OnDemandWorkers:
    """Runs a worker for each name that a Python workflow calls."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._changed = asyncio.Event()
        self._executor: OnDemandExecutor | None = None

    def notify_change(self) -> None:
        """Check what is needed, because a run has changed or a task queue has new tasks."""
        self._changed.set()

    async def run(self, settings: Settings, served: Collection[str]) -> None:
        """Start and stop workers until cancelled. `served` has the names of the server's other workers."""
        READY_CALLBACK.set(lambda: None)
        self._executor = None
        shards = range(settings.shards)
        # The attempts that a crash has interrupted are repeated as soon as their worker is back.
        wanted = _list_workers(await self._store.read(lambda tx: tx.tasks.list_in_flight(shards)))
        known = {*served}
        async with AsyncExitStack() as stack, asyncio.TaskGroup() as tasks:
            while True:
                self._changed.clear()
                with suppress(StoreUnavailableError):
                    wanted |= await self._store.read(partial(_find_awaited_workers, shards, known))
                    await self._stop_unused_processes()
                for name in sorted(wanted - known):
                    known.add(name)
                    self._executor = self._executor or await _open_executor(stack, settings)
                    tasks.create_task(_serve(settings, self._executor, name), name=f"worker {name}")
                await wait_for_event(self._changed, _POLL_INTERVAL_S)

    async def _stop_unused_processes(self) -> None:
        if self._executor is not None and (runs := self._executor.list_runs()):
            unused = await self._store.read(partial(_select_unused, runs))
            await asyncio.gather(*map(self._executor.stop_run, unused))


async def _open_executor(stack: AsyncExitStack, settings: Settings) -> OnDemandExecutor:
    from warrener.targets.site_files import open_site_files
    from warrener.worker.startup import get_site
    from warrener_services.job_submission.on_demand import OnDemandExecutor

    stores = await stack.enter_async_context(open_site_files(settings, get_site(settings)))
    executor = OnDemandExecutor(settings, stores)
    stack.push_async_callback(executor.aclose)
    return executor


async def _serve(settings: Settings, executor: OnDemandExecutor, name: str) -> None:
    from warrener.worker.startup import run_worker
    from warrener_services.job_submission.on_demand import MAX_CALLS

    # Waiting coroutines cause no load, and the executor limits the other calls.
    settings = settings.model_copy(update={"slots": MAX_CALLS, "load_throttle": False})
    await run_worker(settings, None, executor, apps=(name,))


def _list_workers(rows: Iterable[TaskRow]) -> set[str]:
    """Return the names of the workers that the calls of workflow functions among some tasks need."""
    return {name for row in rows if row.is_worker_call and (name := get_queue_app(row.task_queue))}


def _find_awaited_workers(shards: range, known: Collection[str], tx: Transaction) -> set[str]:
    keys = [key for key in tx.tasks.list_ready_queues(shards) if get_queue_app(key.task_queue) not in (None, *known)]
    return _list_workers(row for key in keys for row in tx.tasks.list_ready(shards, key, _MAX_EXAMINED_TASKS))


def _select_unused(runs: Collection[RunId], tx: Transaction) -> list[RunId]:
    """Return those of some runs that have ended, or whose workflow function has been released."""
    drivers = tx.tasks.load([TaskRef(run, 0) for run in runs])
    states = {ref.run: row.wait_state.driver for ref, row in drivers.items()}
    released = {run for run, state in states.items() if state and state.has_released and state.replay_reason != "lost"}
    return [run for run in runs if run in released or not tx.runs.is_any_active([run])]
