"""Runs the services of a server for as long as its clients need them."""

from __future__ import annotations

import asyncio
import gc
import secrets
from collections.abc import AsyncIterator, Collection, Coroutine, Sequence
from contextlib import asynccontextmanager, suppress
from contextvars import copy_context
from datetime import UTC, datetime, timedelta
from functools import cache, partial
from importlib import import_module
from importlib.metadata import version
from types import ModuleType
from typing import TYPE_CHECKING, Any

from warrener.broker.base import BrokerDelivery
from warrener.broker.factory import open_broker
from warrener.broker.topology import get_control_queue, get_event_queue
from warrener.config import state_directory as states
from warrener.config.settings import Settings
from warrener.core.errors import StoreRejectedError, StoreUnavailableError, UnavailableError, WarrenerError
from warrener.core.gc_tuning import end_service_imports, pause_collection
from warrener.core.system.host import count_cpus
from warrener.core.system.memory import get_memory_limit_bytes
from warrener.fs.site_layout import SiteLayout
from warrener.messages.control import SchedulerDemand
from warrener.messages.events import StateChangeEventBatch
from warrener.messages.signing import create_keys
from warrener.model.resources import MIB
from warrener.model.task_kinds import SERVICE_BY_KIND
from warrener.runtime.broker_watchdog import monitor_service
from warrener.runtime.health import OFF
from warrener.runtime.messaging import consume_forever, decode_deliveries
from warrener.runtime.readiness import READY_CALLBACK
from warrener.runtime.service import schedule_forced_exit
from warrener_services.cli.latest_link import LATEST_LINK, remove_outdated_link
from warrener_services.cli.launch.command_envs import start_command_envs
from warrener_services.cli.launch.control import ControlServer
from warrener_services.cli.launch.disk_reserve import keep_reserve
from warrener_services.cli.launch.local_jobs import stop_local_jobs
from warrener_services.cli.launch.local_settings import BROKER, get_local_settings
from warrener_services.cli.launch.on_demand_workers import OnDemandWorkers
from warrener_services.cli.launch.target_workers import TargetWorkers
from warrener_services.cli.launch.up.alerts import announce_undelivered, run_gossip
from warrener_services.cli.launch.up.banner import ReadinessCheck, print_banner_when_ready
from warrener_services.cli.launch.up.console import show, warn
from warrener_services.cli.launch.up.pending_work import has_stored_work, has_unfinished_runs
from warrener_services.cli.launch.up.plugin_workers import PluginWorker, load_plugin_workers, run_plugin_worker
from warrener_services.control_plane.db.base import Store
from warrener_services.control_plane.db.store import open_store

if TYPE_CHECKING:  # The embedded server does not need these modules, and a user is waiting for it.
    from warrener.client.async_client import AsyncClient
    from warrener.messages.reports import FullLogPage
    from warrener.model.ids import AttemptRef
    from warrener.worker.functions.worker import Worker

_SERVICES = ("scheduler", "gateway")
_VERSION = version("warrener")
"""It is read once, because another version may be installed while the server runs."""
_WORKERS = tuple(SERVICE_BY_KIND.values())
_RUN_CHANGE_PAUSE_S = 0.25
"""Changes to runs that follow each other more closely are handled together."""
_STOPPING_JOBS_POLL_S = 0.5
_MAX_RUN_EVENTS = 10_000
_WORKER_START_TIMEOUT_S = 5.0
"""How long clients wait for the workers, so that they learn of a worker that fails. A target may be slow to respond."""
EMBEDDED_STOP_TIMEOUT = timedelta(seconds=5)
_NOTIFICATION_TIMEOUT = timedelta(seconds=15)
"""The additional time in which a stopping server sends its pending notifications."""


@cache
def import_services() -> dict[str, ModuleType]:
    """Import the main modules of the services, and return them by name."""
    with pause_collection():
        return {name: import_module(f"warrener_services.{name}.__main__") for name in (*_SERVICES, *_WORKERS)}


async def run_services(settings: Settings, control: ControlServer, apps: Sequence[Worker], *, is_up: bool) -> None:
    """Run the gateway until it is time to exit, and the other services whenever they are needed."""
    from warrener_services.gateway import __main__ as gateway

    # This connection keeps the in-process broker alive while services start and stop.
    async with _open_database(settings, control, is_up=is_up) as store, open_broker(BROKER, name="up") as broker:
        # The process has one health endpoint for all services.
        services = _OnDemandServices(settings.model_copy(update={"health": OFF}), store, control, apps, is_up=is_up)
        check_ready = partial(_check_ready, settings, services.is_ready)
        async with (
            monitor_service(settings, "up", "up", broker=broker, extra_checks={"services": check_ready}),
            _ServiceGroup() as group,
        ):
            serving = gateway.run(
                services.settings,
                read_full_log=partial(_read_full_log, settings),
                examine_jobs=partial(control.examine_jobs, services.targets),
                local_server=control,
            )
            await group.start(serving).wait()
            group.start(control.serve())
            group.start(control.serve_env_requests())
            group.start(control.serve_target_requests(services.targets))
            group.start(services.targets.serve_files())
            end_service_imports()
            await services.run_when_needed()
            schedule_forced_exit(settings.stop_timeout, "server")


class _ServiceGroup(asyncio.TaskGroup):
    """Runs services, and stops them at the end of its context."""

    def __init__(self) -> None:
        super().__init__()
        self.services: list[asyncio.Task[None]] = []

    def start(self, service: Coroutine[None, None, None]) -> asyncio.Event:
        """Start a service, and return an event that is set when it calls `notify_ready`."""
        context = copy_context()
        is_ready = asyncio.Event()
        context.run(READY_CALLBACK.set, is_ready.set)
        self.services.append(self.create_task(service, context=context))
        return is_ready

    async def __aexit__(self, *error: Any) -> None:  # noqa: PYI036 - they are only passed on
        if error[0] is None:  # Otherwise the base class cancels them.
            for service in self.services:
                service.cancel()
        await super().__aexit__(*error)


class _OnDemandServices:
    """The scheduler, the gossip service and the workers. `warrener up` needs them all the time."""

    def __init__(
        self, settings: Settings, store: Store, control: ControlServer, apps: Sequence[Worker], *, is_up: bool
    ) -> None:
        self.settings = settings
        self._store = store
        self._control = control
        self._apps = apps
        self._is_up = is_up
        self.targets = TargetWorkers(settings, store, get_local_settings(settings))
        self._on_demand = OnDemandWorkers(store)
        self._plugin_workers: Sequence[PluginWorker] = ()
        self._started_at = datetime.now(UTC)

    async def is_ready(self, client: AsyncClient) -> bool:
        """Return whether the gateway can reach its database, and all workers have sent a heartbeat since the start.

        The time matters because the gateway also lists the workers of an earlier `warrener up`.
        """
        expected = len(_WORKERS) + len(self._apps) + len(self._plugin_workers)
        try:
            workers = await client.list_workers() if (await client.get_health()).store else []
        except UnavailableError:
            return False
        return sum(worker.last_heartbeat_at >= self._started_at for worker in workers) >= expected

    async def run_when_needed(self) -> None:
        """Start and stop the services as the clients require, until it is time to exit."""
        control = self._control
        idle_timeout_s = self.settings.idle_timeout.total_seconds()
        greeting = self._build_greeting(0, has_interrupted_runs=await has_unfinished_runs(self._store, None))
        await self._check_latest_link()
        while min_slots := await control.wait_for_work(self._has_work_left, idle_timeout_s, greeting):
            local = get_local_settings(self.settings, min_slots)
            self._started_at = datetime.now(UTC)
            try:
                async with keep_reserve(self.settings.state):
                    forced_exit = await self._run_once(local)
            finally:
                control.has_scheduler = False
                control.envs = None
                if not self._is_up:
                    await stop_local_jobs(local)
            forced_exit.cancel()
            await announce_undelivered(self._store, control, self._started_at)
            if await has_unfinished_runs(self._store, None):
                control.stop()  # Only the end of the process stops what interrupted attempts are doing in threads.
            greeting = self._build_greeting(0)
            asyncio.get_running_loop().call_soon(gc.collect)  # This closes the workers' files, after the replies.

    async def _run_once(self, local: Settings) -> asyncio.TimerHandle:
        """Run the services while they are needed. Return the timer that ends the process if their shutdown hangs."""
        settings = self.settings
        control = self._control
        modules = import_services()
        with states.explain_os_errors(settings.state):
            create_keys(settings.keys_dir)
        self._plugin_workers = load_plugin_workers(settings, self._apps)
        control.envs = await start_command_envs(self._store)
        control.has_scheduler = True
        await self.targets.add_default(check=self._is_up)
        control.targets |= self.targets.names
        # The workers stop first, so that the scheduler receives their last reports.
        async with _ServiceGroup() as services, _ServiceGroup() as workers:
            services.start(run_gossip(settings, self._store, is_up=self._is_up))
            services.start(self._follow_runs())
            # The first reports of the workers need the queues that the scheduler declares.
            await services.start(modules["scheduler"].run(settings)).wait()
            started = [workers.start(modules[name].run(local)) for name in _WORKERS]
            workers.start(self.targets.run())
            served = [app.app for app in self._apps] + [worker.app for worker in self._plugin_workers]
            workers.start(self._on_demand.run(local, served))
            for app in self._apps:
                workers.start(app.serve(local))
            for worker in self._plugin_workers:
                workers.start(run_plugin_worker(local, worker))
            running = [*services.services, *workers.services]
            with suppress(TimeoutError):
                async with asyncio.timeout(_WORKER_START_TIMEOUT_S):
                    for event in started:
                        await event.wait()
            if self._is_up:
                services.start(print_banner_when_ready(settings, self._apps, self._plugin_workers, self.is_ready))
            try:
                await self._serve_clients(local.slots)
            finally:
                # Otherwise, a service has failed and its error is printed instead.
                if self._is_up and not any(task.done() for task in running):
                    show(
                        "\nStopping; waiting briefly for running tasks to finish. "
                        "Press Ctrl-C again to exit immediately."
                    )
            return schedule_forced_exit(settings.stop_timeout + EMBEDDED_STOP_TIMEOUT + _NOTIFICATION_TIMEOUT, "server")

    async def _serve_clients(self, slots: int) -> None:
        """Serve one command after another with the running services, and return when these must stop."""
        control = self._control
        idle_timeout_s = self.settings.idle_timeout.total_seconds()
        while True:
            await control.wait_until_done(self._is_busy, self._has_only_calls, self._build_greeting(slots))
            await self._check_latest_link()
            wanted = await control.wait_with_idle_services(self._has_work_left, idle_timeout_s, self._build_greeting(0))
            if not wanted or get_local_settings(self.settings, wanted).slots != slots:
                return

    async def _has_work_left(self) -> bool:
        """Return whether the services would do or hold anything without a client. Only stopping them prevents that."""
        try:
            return self.targets.has_workers or await self._store.read(has_stored_work)
        except StoreUnavailableError:
            return True

    async def _has_only_calls(self) -> bool:
        return not await self._store.read(lambda tx: tx.runs.has_unfinished_besides_calls())

    async def _is_busy(self, references: Collection[str] | None) -> bool:
        """Return whether some runs are unfinished, or were cancelled before their targets could be told."""
        if await has_unfinished_runs(self._store, references):
            return True
        is_stopping_jobs = await self.targets.is_stopping_jobs()
        if is_stopping_jobs:  # No run changes when that has been done.
            asyncio.get_running_loop().call_later(_STOPPING_JOBS_POLL_S, self._control.notify_run_change)
        return is_stopping_jobs

    async def _follow_runs(self) -> None:
        """Wake the parts of the server that depend on the state of runs whenever that changes, until cancelled."""
        known_queues: set[str] = set()

        async def handle(deliveries: Sequence[BrokerDelivery]) -> None:
            nonlocal known_queues
            if any(delivery.kind == StateChangeEventBatch.KIND for delivery in deliveries):
                self._control.notify_run_change()
                self.targets.notify_change()
                self._on_demand.notify_change()
                await self._check_latest_link()
                await asyncio.sleep(_RUN_CHANGE_PAUSE_S)
            demands = [delivery for delivery in deliveries if delivery.kind == SchedulerDemand.KIND]
            for demand in decode_deliveries(demands, SchedulerDemand):
                if demand.task_queues.keys() - known_queues:
                    self.targets.notify_change()
                    self._on_demand.notify_change()
                known_queues = set(demand.task_queues)

        queues = [get_event_queue("server", "runs"), get_control_queue("server", "demand")]
        try:
            async with open_broker(BROKER, name="server") as broker:
                await consume_forever(broker, queues, handle, rng=secrets.SystemRandom(), prefetch=_MAX_RUN_EVENTS)
        finally:
            await self._check_latest_link()

    async def _check_latest_link(self) -> None:
        with suppress(OSError, WarrenerError):
            if (self.settings.state / LATEST_LINK).is_symlink():
                run = await self._store.read(lambda tx: tx.runs.get_latest_finished())
                if run is not None:
                    remove_outdated_link(self.settings.state, run.id)

    def _build_greeting(self, slots: int, *, has_interrupted_runs: bool = False) -> dict[str, object]:
        shared = {
            "slots": slots,
            "target": self._control.configured_target,
            "site": self.settings.site,
            "site_dir": str(self.settings.site_dir.absolute()),
        }
        return {
            "gateway": self.settings.listen_url,
            "version": _VERSION,
            "settings": shared,
            "has_interrupted_runs": has_interrupted_runs,
        }


@asynccontextmanager
async def _open_database(settings: Settings, control: ControlServer, *, is_up: bool) -> AsyncIterator[Store]:
    """Open and migrate the database. The services would wait for one that is unavailable, but a file stays so."""
    async with open_store(settings.store_url) as store:
        try:
            # A project has one scheduler, which every shard would slow down each time that it starts and stops.
            found = await store.migrate(shards=settings.shards if is_up or "shards" in settings.model_fields_set else 1)
        except StoreUnavailableError as error:
            raise StoreRejectedError(f"{error}; check that {settings.state} is writable and has free space") from error
        if is_up and found.migration_notice:
            warn(found.migration_notice)
        else:
            control.notice = found.migration_notice
        # The user's own batch system decides what the user may request there.
        defaults: dict[str, object] = {"allow_any_options": True}
        if settings.has_memory_broker:
            cpus = settings.cpus or count_cpus()
            memory = settings.memory or get_memory_limit_bytes()
            defaults["local_capacity"] = {"cpus": cpus, "memory": max(1, memory // MIB) * MIB}
        if await store.read(lambda tx: tx.targets.get_default()) != defaults:
            await store.transact(lambda tx: tx.targets.set_default(defaults, datetime.now(UTC)))
        yield store


def _read_full_log(settings: Settings, ref: AttemptRef, start: int) -> FullLogPage | None:
    """Read a page of a job's full log for an idle server, which has no job worker to ask."""
    from warrener_services.job_submission.attempts.logs import FullLogStore

    site = SiteLayout(settings.site, settings.site_dir)
    return FullLogStore(site.logs_dir, lambda: settings.log_retention).read_page(ref, start)


async def _check_ready(settings: Settings, is_ready: ReadinessCheck) -> str:
    """Return an empty string if the gateway and all workers are ready, and otherwise an error message."""
    from warrener.client.async_client import AsyncClient

    async with AsyncClient(settings.listen_url, token=settings.token) as client:
        return "" if await is_ready(client) else "the gateway or a worker is not ready yet"
