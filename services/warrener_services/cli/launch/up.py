"""Runs all services in one process, with the in-process broker and SQLite: `warrener up`, and the embedded server.

If the previous `warrener up` did not shut down cleanly, the attempts that it interrupted are listed at startup.
"""

from __future__ import annotations

import asyncio
import gc
import os
import secrets
import shlex
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Coroutine, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from contextvars import copy_context
from datetime import UTC, datetime, timedelta
from functools import cache, partial
from importlib import import_module
from importlib.metadata import version
from pathlib import Path
from types import ModuleType
from typing import TYPE_CHECKING, Any, NamedTuple

from warrener.broker.base import BrokerDelivery
from warrener.broker.factory import open_broker
from warrener.broker.topology import get_control_queue, get_event_queue
from warrener.client import state_directory as states
from warrener.client.local_server import find_state_dir
from warrener.client.state_directory import ServerClaim
from warrener.config.config_file import JOB_VARIABLE, load_configuration
from warrener.config.settings import LOCAL_MAIL_SERVER, Settings
from warrener.config.target_address import describe_target
from warrener.core.errors import (
    InvalidSettingsError,
    StoreRejectedError,
    StoreUnavailableError,
    UnavailableError,
    WarrenerError,
    describe_error,
)
from warrener.core.gc_tuning import end_service_imports, pause_collection
from warrener.core.system.host import count_cpus
from warrener.core.system.memory import get_memory_limit_bytes
from warrener.core.system.process_settings import raise_open_file_limit
from warrener.core.system.sockets import MAX_SOCKET_PATH_BYTES
from warrener.core.system.supervision import SUPPORTS_FORK_SERVERS
from warrener.core.task_kinds import SERVICE_BY_KIND
from warrener.core.users import is_api_token
from warrener.db.base import Store, Transaction
from warrener.db.store import open_store
from warrener.fs.safe_io import close_on_fork
from warrener.fs.site_layout import SiteLayout
from warrener.local.embedded import apply_target_flags, resolve_target_settings
from warrener.messages.control import SchedulerDemand
from warrener.messages.events import StateChangeEventBatch
from warrener.messages.signing import create_keys
from warrener.plugins import PluginError
from warrener.runtime.broker_watchdog import monitor_service
from warrener.runtime.health import OFF
from warrener.runtime.messaging import consume_forever, decode_deliveries
from warrener.runtime.readiness import READY_CALLBACK
from warrener.runtime.service import run_until_stopped, schedule_forced_exit
from warrener.runtime.ui_address import find_ui_url
from warrener.scheduling.placement.resources import MIB
from warrener_services.cli.latest_link import LATEST_LINK, remove_outdated_link
from warrener_services.cli.launch.command_envs import start_command_envs
from warrener_services.cli.launch.command_server import start_command_server
from warrener_services.cli.launch.control import ControlServer
from warrener_services.cli.launch.disk_reserve import RESERVE_FILE, keep_reserve
from warrener_services.cli.launch.local_jobs import stop_local_jobs
from warrener_services.cli.launch.local_settings import BROKER, get_local_settings, load_local_settings
from warrener_services.cli.launch.on_demand_workers import OnDemandWorkers
from warrener_services.cli.launch.target_workers import TargetWorkers, get_target_name

if TYPE_CHECKING:  # The embedded server does not need these modules, and a user is waiting for it.
    from warrener.client.async_client import AsyncClient
    from warrener.core.ids import AttemptRef
    from warrener.messages.reports import FullLogPage
    from warrener.worker.executor import TaskExecutor
    from warrener.worker.functions.worker import Worker

_MAX_LISTED_ATTEMPTS = 5


def describe_unclean_shutdown(site: SiteLayout) -> list[str]:
    """Return the lines that report that the previous `warrener up` was killed, possibly by one of its own tasks."""
    tasks = _list_interrupted_attempts(site)
    if not tasks:
        return ["The previous `warrener up` did not shut down cleanly. No tasks were running."]
    more = f" and {len(tasks) - _MAX_LISTED_ATTEMPTS} more" if len(tasks) > _MAX_LISTED_ATTEMPTS else ""
    return [
        (
            "The previous `warrener up` did not shut down cleanly. Interrupted tasks: "
            f"{', '.join(tasks[:_MAX_LISTED_ATTEMPTS])}{more}."
        ),
        "Jobs that are still running continue, and the other tasks are run again.",
        "A task that crashes this process three times fails with the cause `poison`.",
    ]


def _list_interrupted_attempts(site: SiteLayout) -> list[str]:
    """Return the names of the tasks that the latest instance of each worker left unfinished.

    A worker's records may also contain attempts from earlier crashes, which are ignored.
    """
    from warrener.worker.persistence.running_attempts import read_interrupted_attempts

    names: dict[str, None] = {}
    for directory in sorted((site.root / "spool").glob("*/")):
        found = read_interrupted_attempts(directory)
        last = max((record.instance.instance_id for record in found), default=None)
        names.update(
            (f"{record.instance.run}/{record.task_name}", None)
            for record in found
            if record.instance.instance_id == last
        )
    return list(names)


_SERVICES = ("scheduler", "gateway")
_WORKERS = tuple(SERVICE_BY_KIND.values())
_JOB_VARIABLES = (
    "CI",
    "SLURM_JOB_ID",
    "PBS_JOBID",
    "LSB_JOBID",
    "SGE_TASK_ID",
    "FLUX_JOB_ID",
    "_CONDOR_JOB_AD",
    JOB_VARIABLE,
)
"""The variables that mark a CI job or a batch job, which should leave no process behind."""
_ALERTS_DELAY_S = 5.0
_MAX_UNPROCESSED_ALERTS = 100
_RUN_CHANGE_PAUSE_S = 0.25
"""Changes to runs that follow each other more closely are handled together."""
_STOPPING_JOBS_POLL_S = 0.5
_MAX_RUN_EVENTS = 10_000
_READY_POLL_S = 0.05
_READY_TIMEOUT_S = 15.0
_LINK_TIMEOUT_S = 5.0
_WORKER_START_TIMEOUT_S = 5.0
"""How long clients wait for the workers, so that they learn of a worker that fails. A target may be slow to respond."""
_EMBEDDED_STOP_TIMEOUT = timedelta(seconds=5)
_NOTIFICATION_TIMEOUT = timedelta(seconds=15)
"""The additional time in which a stopping server sends its pending notifications."""
_MAX_LISTED_NOTIFICATIONS = 5


class _PluginWorker(NamedTuple):
    plugin: str
    app: str
    executor: TaskExecutor


@cache
def import_services() -> dict[str, ModuleType]:
    """Import the main modules of the services, and return them by name."""
    with pause_collection():
        return {name: import_module(f"warrener_services.{name}.__main__") for name in (*_SERVICES, *_WORKERS)}


def run_all_in_one(
    app: Sequence[str],
    *,
    slots: int | None,
    state: Path | None,
    verbose: bool,
    target: str | None,
    batch_options: str | None,
    pilots: str | None,
) -> int:
    """Run `warrener up` until Ctrl-C, and return the exit code.

    Raises:
        InvalidSettingsError: If the settings are invalid or the state directory is in use.
    """
    from warrener.worker.functions.worker import load_apps

    configuration = load_configuration()
    configuration.read_settings(Settings, **({"slots": slots} if slots else {}))  # Its errors have line numbers.
    state = state or find_state_dir(configuration)
    os.environ.update(configuration.variables)  # Plug-ins read their settings from the environment.
    is_project = state is not None and state.name == states.STATE_DIR_NAME
    settings = load_local_settings(
        slots, state, verbose=verbose, project=state.parent if state and is_project else None
    )
    settings = apply_target_flags(settings, target, batch_options, pilots)
    settings = settings.model_copy(update={"slots": slots} if slots else {})
    apps = load_apps(app)
    with _lock_state_dir(settings.state, "only_calls" if apps else "idle") as claim:
        if claim.follows_crash:
            for line in describe_unclean_shutdown(SiteLayout(settings.site, settings.site_dir)):
                _warn(line)
        if is_project or len(os.fsencode(settings.health_dir / "up.sock")) > MAX_SOCKET_PATH_BYTES:
            settings = _use_socket_dir(settings, claim)
        return _run(_use_own_token(settings), claim, ControlServer(claim, settings.state), apps)


def run_embedded(claim: ServerClaim, control: ControlServer, state: Path, project: Path) -> int:
    """Run the embedded server until it is no longer needed, and return the exit code."""
    settings = load_local_settings(None, state, project=project)
    settings = _use_own_token(_use_socket_dir(settings, claim))
    if "stop_timeout" not in settings.model_fields_set:
        settings = settings.model_copy(update={"stop_timeout": _EMBEDDED_STOP_TIMEOUT})
    is_transient = "idle_timeout" not in settings.model_fields_set and any(map(os.environ.get, _JOB_VARIABLES))
    if is_transient or not states.is_project_state(state):
        settings = settings.model_copy(update={"idle_timeout": timedelta(0)})
    if settings.idle_timeout and SUPPORTS_FORK_SERVERS:
        with suppress(OSError):  # Commands then run in their own processes.
            control.command_server_pid = start_command_server(claim, control.installation)
    return _run(settings, claim, control, ())


def _run(settings: Settings, claim: ServerClaim, control: ControlServer, apps: Sequence[Worker]) -> int:
    control.configured_target = settings.target
    if not settings.target_address.is_local:
        with suppress(InvalidSettingsError):  # The check of the target reports this, if a command needs the target.
            settings = resolve_target_settings(settings)
        settings = settings.model_copy(update={"target_name": get_target_name(settings)})
        control.default_target = settings.default_target

    async def main() -> None:
        try:
            await _run_services(settings, control, apps, is_up=claim.record.mode == "up")
        except Exception as error:
            control.announce_failure(error)
            raise

    raise_open_file_limit()
    name = "warrener up" if claim.record.mode == "up" else "embedded server"
    return run_until_stopped(main, name=name, stop_timeout=settings.stop_timeout, level=settings.log)


def _show(line: str) -> None:
    from warrener_services.cli.formatting.terminal import print_line

    print_line(line)


def _warn(line: str) -> None:
    from warrener_services.cli.formatting.terminal import print_stderr

    print_stderr(line)


def _load_plugin_workers(settings: Settings, apps: Sequence[Worker]) -> list[_PluginWorker]:
    """Return the workers that plug-ins add. A plug-in that is broken is reported and skipped."""
    from warrener.worker.executor import EXECUTOR_PROVIDERS

    found: list[_PluginWorker] = []
    for plugin in EXECUTOR_PROVIDERS.list_names():
        try:
            executors = dict(EXECUTOR_PROVIDERS.load(plugin)().create_executors(settings))
        except PluginError as error:
            _warn(f"warning: {error}")
            continue
        except WarrenerError:
            raise  # The plug-in has rejected its configuration.
        except (Exception, SystemExit) as error:  # noqa: BLE001 - the other services do not need the plug-in
            _warn(f"warning: The executor provider {plugin!r} failed: {describe_error(error)}")
            continue
        for name, executor in executors.items():
            if name in [app.app for app in apps] + [worker.app for worker in found]:
                raise InvalidSettingsError(f"{plugin}: {name} is also the name of an app; rename one of the two")
            found.append(_PluginWorker(plugin, name, executor))
    return found


def _use_socket_dir(settings: Settings, claim: ServerClaim) -> Settings:
    """Move the default sockets out of the state directory, which may be on NFS or have a long path."""
    directory = claim.record.socket_dir
    listen = settings.listen or f"unix:{directory}/{states.GATEWAY_SOCKET}"
    health = settings.health or f"unix:{directory}/{states.HEALTH_SOCKET}"
    return settings.model_copy(update={"listen": listen, "health": health})


def _use_own_token(settings: Settings) -> Settings:
    """Make sure that this process can be a client of its own gateway, which on TCP needs a token."""
    token = "" if is_api_token(settings.token) else settings.token
    if not token and not settings.listen_url.startswith("unix:"):
        token = secrets.token_hex(32)
    return settings.model_copy(update={"token": token})


@contextmanager
def _lock_state_dir(state: Path, condition: states.StopCondition = "idle") -> Iterator[ServerClaim]:
    """Become the server of a state directory. An embedded server makes way if it meets the `condition`.

    Raises:
        InvalidSettingsError: If the directory is not writable, or another server is using it.
    """
    states.create_state_dir(state)
    with states.hold_start_lock(state):
        while (found := states.connect_to_server(state)) is not None:
            record, connection = found
            if record.mode == "up":
                raise InvalidSettingsError(
                    f"another {record.description} is already running in {state}; use it, "
                    "stop it with Ctrl-C, or choose another directory with --state"
                )
            if not states.stop_server(record, connection, condition):
                raise InvalidSettingsError(
                    f"{record.description} is running in {state}; wait until its runs have finished, "
                    "stop it with `warrener down`, or choose another directory with --state"
                )
        claim = states.claim_server(state, "up")
    with close_on_fork(claim.lock_fd), claim.listener:
        try:
            yield claim
        finally:
            claim.release()


async def _run_services(settings: Settings, control: ControlServer, apps: Sequence[Worker], *, is_up: bool) -> None:
    """Run the gateway until it is time to exit, and the other services whenever they are needed."""
    from warrener_services.gateway import __main__ as gateway

    with suppress(OSError):  # After a crash on a full disk, opening the database needs space.
        (settings.state / RESERVE_FILE).unlink()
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
        self._plugin_workers: Sequence[_PluginWorker] = ()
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
        greeting = self._build_greeting(0, has_interrupted_runs=await _has_unfinished(self._store, None))
        await self._check_latest_link()
        while min_slots := await control.wait_for_work(idle_timeout_s, greeting):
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
            await _announce_undelivered(self._store, control, self._started_at)
            if await _has_unfinished(self._store, None):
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
        self._plugin_workers = _load_plugin_workers(settings, self._apps)
        control.envs = await start_command_envs(self._store)
        control.has_scheduler = True
        await self.targets.add_default(check=self._is_up)
        control.targets |= self.targets.names
        # The workers stop first, so that the scheduler receives their last reports.
        async with _ServiceGroup() as services, _ServiceGroup() as workers:
            services.start(self._run_gossip())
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
                workers.start(_run_plugin_worker(local, worker))
            running = [*services.services, *workers.services]
            with suppress(TimeoutError):
                async with asyncio.timeout(_WORKER_START_TIMEOUT_S):
                    for event in started:
                        await event.wait()
            if self._is_up:
                services.start(_print_banner_when_ready(settings, self._apps, self._plugin_workers, self.is_ready))
            try:
                await self._serve_clients(local.slots)
            finally:
                # Otherwise, a service has failed and its error is printed instead.
                if self._is_up and not any(task.done() for task in running):
                    _show(
                        "\nStopping; waiting briefly for running tasks to finish. "
                        "Press Ctrl-C again to exit immediately."
                    )
            return schedule_forced_exit(
                settings.stop_timeout + _EMBEDDED_STOP_TIMEOUT + _NOTIFICATION_TIMEOUT, "server"
            )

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
            return self.targets.has_workers or await self._store.read(_has_stored_work)
        except StoreUnavailableError:
            return True

    async def _has_only_calls(self) -> bool:
        return not await self._store.read(lambda tx: tx.runs.has_unfinished_besides_calls())

    async def _is_busy(self, references: Collection[str] | None) -> bool:
        """Return whether some runs are unfinished, or were cancelled before their targets could be told."""
        if await _has_unfinished(self._store, references):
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

    async def _run_gossip(self) -> None:
        """Run the gossip service, which processes alerts. A short command that raises none does not even import it."""
        settings = self.settings
        has_routes = settings.mail_to or settings.webhook or settings.alert_routes
        # Mistakes in these settings must be reported at once.
        if not (self._is_up or has_routes or settings.mail_servers != (LOCAL_MAIL_SERVER,)):
            try:
                await asyncio.sleep(_ALERTS_DELAY_S)
            except asyncio.CancelledError:
                with suppress(StoreUnavailableError):
                    await self._flush_alerts()
                raise
        from warrener_services.gossip import __main__ as gossip

        # The address of an embedded server is gone before an email is read.
        await gossip.run(settings, ui_url=find_ui_url(settings) if self._is_up else None)

    async def _flush_alerts(self) -> None:
        name = f"alerts-{secrets.token_hex(8)}"
        if await self._store.read(_has_alerts_to_send):
            from warrener_services.alerts.processor import run_alert_processor

            async with (
                open_broker(BROKER, name=name) as broker,
                run_alert_processor(
                    self.settings,
                    broker=broker,
                    process_id=name,
                    rng=secrets.SystemRandom(),
                    ui_url=self.settings.public_url,
                ),
            ):
                pass  # It sends what is pending when it stops.

    def _build_greeting(self, slots: int, *, has_interrupted_runs: bool = False) -> dict[str, object]:
        shared = {
            "slots": slots,
            "target": self._control.configured_target,
            "site": self.settings.site,
            "site_dir": str(self.settings.site_dir.absolute()),
        }
        return {"gateway": self.settings.listen_url, "settings": shared, "has_interrupted_runs": has_interrupted_runs}


def _has_stored_work(tx: Transaction) -> bool:
    return (
        tx.runs.is_any_unfinished()
        or tx.schedules.is_any_deployed()
        or _has_alerts_to_send(tx)
        or tx.notifications.get_next_try_after(datetime.now(UTC)) is not None
    )


def _has_alerts_to_send(tx: Transaction) -> bool:
    # Services report that they are healthy when they start. Without an open incident, nobody is told about that.
    rows = tx.alerts.list_unprocessed(_MAX_UNPROCESSED_ALERTS)
    latest = tx.alerts.get_latest({row.incident for row in rows})
    return (
        len(rows) == _MAX_UNPROCESSED_ALERTS
        or not all(row.alert.resolved for row in rows)
        or any(incident.resolved_at is None for incident in latest.values())
        or bool(tx.notifications.list_due(datetime.now(UTC), 1, include_open=True))
    )


async def _announce_undelivered(store: Store, control: ControlServer, since: datetime) -> None:
    """Tell the last client about notifications that could not be sent, because nothing retries them for now."""
    with suppress(StoreUnavailableError):
        if rows := await store.read(lambda tx: tx.notifications.list_undelivered(since, _MAX_LISTED_NOTIFICATIONS)):
            control.announce_warnings(
                [
                    f"a notification{'' if row.destination.startswith('webhook:') else ' to ' + row.destination[5:]} "
                    f"was not delivered ({row.outcome or 'timed out'}); it is retried when the server next runs"
                    for row in rows
                ]
            )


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
            _warn(found.migration_notice)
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
    from warrener_services.job_submission.logs import FullLogStore

    site = SiteLayout(settings.site, settings.site_dir)
    return FullLogStore(site.logs_dir, lambda: settings.log_retention).read_page(ref, start)


async def _run_plugin_worker(settings: Settings, worker: _PluginWorker) -> None:
    from warrener.worker.startup import run_worker

    await run_worker(settings, None, worker.executor, apps=(worker.app,))


async def _has_unfinished(store: Store, references: Collection[str] | None) -> bool:
    """Return whether a run is unfinished. `references` limits this to some runs, given as a user would name them."""
    from warrener_services.gateway.queries.runs import find_run

    def read(tx: Transaction) -> bool:
        if references is None:
            return tx.runs.is_any_active()
        ids = []
        for reference in references:
            with suppress(WarrenerError):  # The client was told that there is no such run.
                ids.append(find_run(tx, reference).id)
        return tx.runs.is_any_active(tx.runs.list_latest_ids(ids))  # A rerun may have started another run.

    try:
        return await store.read(read)
    except StoreUnavailableError:  # The project was deleted or moved.
        return False


# Startup banner

_ReadinessCheck = Callable[["AsyncClient"], Awaitable[bool]]


async def _print_banner_when_ready(
    settings: Settings, apps: Sequence[Worker], plugin_workers: Sequence[_PluginWorker], is_ready: _ReadinessCheck
) -> None:
    """Wait until the gateway and the workers are ready, then print the gateway's address and the next steps."""
    from warrener.client.async_client import AsyncClient
    from warrener.local.ui_links import format_link

    async with AsyncClient(settings.listen_url, token=settings.token) as client:
        try:
            async with asyncio.timeout(_READY_TIMEOUT_S):
                while not await is_ready(client):  # noqa: ASYNC110 - the gateway can only be polled
                    await asyncio.sleep(_READY_POLL_S)
        except TimeoutError:
            _warn("Not all services have started yet; use --verbose to see their logs.")
        try:  # The UI does not need the workers, so it can have a link even if they are late.
            async with asyncio.timeout(_LINK_TIMEOUT_S):
                link = format_link(await client.create_login_url(), sys.stdout)
        except (TimeoutError, UnavailableError):
            link = [] if settings.ui_listen == "off" else ["not ready yet (to open it: warrener ui)"]
        except WarrenerError:  # The UI is turned off.
            link = []
    for line in format_banner(settings, apps, plugin_workers, link):
        _show(line)
    sys.stdout.flush()


async def _check_ready(settings: Settings, is_ready: _ReadinessCheck) -> str:
    """Return an empty string if the gateway and all workers are ready, and otherwise an error message."""
    from warrener.client.async_client import AsyncClient

    async with AsyncClient(settings.listen_url, token=settings.token) as client:
        return "" if await is_ready(client) else "the gateway or a worker is not ready yet"


def format_banner(
    settings: Settings, apps: Sequence[Worker], plugin_workers: Sequence[_PluginWorker] = (), link: Sequence[str] = ()
) -> list[str]:
    """Return the lines of the startup banner. `link` has the lines that say how to open the web UI."""
    count = get_local_settings(settings).slots
    slots = "1 slot" if count == 1 else f"{count} slots"
    default = Settings.model_fields["state"].get_default(call_default_factory=True)
    is_custom_dir = settings.state not in (
        default,
        Path(os.environ.get("WARRENER_STATE", default)),
        states.find_project_state(),
    )
    return [
        f"Warrener {version('warrener')} is up, with {slots} for each kind of task.",
        "",
        *(f"  {'' if n else 'web UI':<11} {line}" for n, line in enumerate(link)),
        f"  gateway     {settings.listen_url}",
        f"  state       {settings.state}",
        f"  jobs        {_describe_job_target(settings)}",
        f"  staging     {' '.join(str(root) for root in settings.stage_roots) or 'no local directories'}",
        *(f"  app         {app.app}: {_format_functions(app)}" for app in apps),
        *(f"  {worker.plugin:<11} {worker.app}" for worker in plugin_workers),
        "",
        "In another terminal:",
        "",
        *([f"  export WARRENER_STATE={shlex.quote(str(settings.state))}"] if is_custom_dir else []),
        "  warrener run FILE                run a workflow",
        "  warrener runs                    list runs",
        "  warrener --help                  list all commands",
        "",
        "Press Ctrl-C to stop. After the next start, `warrener why RUN` says if a run needs to be resumed.",
    ]


def _describe_job_target(settings: Settings) -> str:
    if settings.target_address.is_local:
        return "run on this machine"
    return f"run on {describe_target(settings.target, settings.batch_options, settings.pilots)}"


def _format_functions(app: Worker) -> str:
    return ", ".join(name.partition(".")[2] for name in app.functions)
