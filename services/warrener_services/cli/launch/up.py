"""Implement `warrener up`, which runs all services in one process with the in-process broker and SQLite.

If the previous `warrener up` did not shut down cleanly, the attempts that it interrupted are listed at startup.
"""

from __future__ import annotations

import asyncio
import fcntl
import os
import shlex
import sys
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime
from functools import partial
from importlib import import_module
from importlib.metadata import version
from pathlib import Path
from typing import NamedTuple, TextIO

from warrener.broker.factory import open_broker
from warrener.client.async_client import AsyncClient
from warrener.client.gateway_address import UP_LOCK
from warrener.config.settings import Settings
from warrener.core.errors import InvalidSettingsError, UnavailableError, WarrenerError, describe_error
from warrener.core.task_kinds import SERVICE_BY_KIND
from warrener.fs.safe_io import close_on_fork
from warrener.fs.site_layout import SiteLayout
from warrener.messages.signing import create_keys
from warrener.plugins import PluginError
from warrener.runtime.broker_watchdog import monitor_service
from warrener.runtime.health import OFF
from warrener.runtime.service import run_until_stopped
from warrener.worker.executor import EXECUTOR_PROVIDERS, TaskExecutor
from warrener.worker.functions.worker import Worker
from warrener.worker.persistence.attempt_journal import read_interrupted_attempts
from warrener.worker.startup import get_site, run_worker
from warrener_services.cli.formatting.terminal import print_line, print_stderr
from warrener_services.cli.launch.app_loader import load_apps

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


BROKER = "memory://"
_SERVICES = ("scheduler", "gossip", "gateway")
_WORKERS = tuple(SERVICE_BY_KIND.values())
_READY_POLL_S = 0.05
_READY_TIMEOUT_S = 15.0


class _PluginWorker(NamedTuple):
    plugin: str
    app: str
    executor: TaskExecutor


def run_all_in_one(app: Sequence[str], *, slots: int | None, state: Path | None, verbose: bool) -> int:
    """Run all services until Ctrl-C, and return the exit code.

    Raises:
        InvalidSettingsError: If the settings are invalid or the state directory is in use.
    """
    settings = _load_local_settings(slots, state, verbose=verbose)
    apps = load_apps(app)
    plugin_workers = _load_plugin_workers(settings, apps)
    with _lock_state_dir(settings.state) as was_clean_shutdown:
        if not was_clean_shutdown:
            for line in describe_unclean_shutdown(get_site(settings)):
                print_stderr(line)
        create_keys(settings.keys_dir)
        return run_until_stopped(
            lambda: _run_services(settings, apps, plugin_workers),
            name="warrener up",
            stop_timeout=settings.stop_timeout,
            level=settings.log,
        )


def _load_plugin_workers(settings: Settings, apps: Sequence[Worker]) -> list[_PluginWorker]:
    """Return the workers that plug-ins add. A plug-in that is broken is reported and skipped."""
    found: list[_PluginWorker] = []
    for plugin in EXECUTOR_PROVIDERS.list_names():
        try:
            executors = dict(EXECUTOR_PROVIDERS.load(plugin)().create_executors(settings))
        except PluginError as error:
            print_stderr(f"warning: {error}")
            continue
        except WarrenerError:
            raise  # The plug-in has rejected its configuration.
        except (Exception, SystemExit) as error:  # noqa: BLE001 - the other services do not need the plug-in
            print_stderr(f"warning: The executor provider {plugin!r} failed: {describe_error(error)}")
            continue
        for name, executor in executors.items():
            if name in [app.app for app in apps] + [worker.app for worker in found]:
                raise InvalidSettingsError(f"{plugin}: {name} is also the name of an app; rename one of the two")
            found.append(_PluginWorker(plugin, name, executor))
    return found


def _load_local_settings(slots: int | None, state: Path | None, *, verbose: bool = False) -> Settings:
    """Read the settings for `warrener up`, overriding those that would require external servers."""
    overrides: dict[str, object] = {
        "broker": BROKER,
        "gossip": "static://",
        "agent": "",
        "join": "",
        "store": "",
        "worker": "",
        "trust_workflow_directories": True,
    }
    if slots is not None:
        overrides["slots"] = slots
    if state is not None:
        overrides["state"] = state.absolute()
    for variable in ("WARRENER_BROKER", "WARRENER_STORE", "WARRENER_GOSSIP", "WARRENER_AGENT"):
        if os.environ.get(variable):
            print_stderr(
                f"{variable} is ignored, because `warrener up` needs no servers. For a fleet, use `warrener serve`."
            )
    settings = Settings.read(**overrides)
    if verbose or "log" not in settings.model_fields_set:
        settings = settings.model_copy(update={"log": "info" if verbose else "warning"})
    if not settings.stage_roots and Path.cwd() != Path("/"):
        settings = settings.model_copy(update={"stage_roots": (Path.cwd(),)})
    return settings


@contextmanager
def _lock_state_dir(state: Path) -> Iterator[bool]:
    """Lock the state directory, and yield whether the previous `warrener up` there shut down cleanly.

    Raises:
        InvalidSettingsError: If the directory is not writable, or another `warrener up` is using it.
    """
    path = state / UP_LOCK
    try:
        state.mkdir(parents=True, exist_ok=True, mode=0o700)
        descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    except OSError as error:
        raise InvalidSettingsError(
            f"cannot write to {state}: {error.strerror}; choose another directory with --state"
        ) from error
    with close_on_fork(descriptor), os.fdopen(descriptor, "r+", closefd=False) as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError:
            holder = file.read().strip()
            holder_note = f" (process {holder})" if holder.isdigit() else ""
            raise InvalidSettingsError(
                f"another `warrener up`{holder_note} is already running in {state}; use it, "
                "stop it with Ctrl-C, or choose another directory with --state"
            ) from None
        was_clean_shutdown = not file.read().strip()
        _overwrite(file, f"{os.getpid()}\n")
        yield was_clean_shutdown
        _overwrite(file, "")


def _overwrite(file: TextIO, text: str) -> None:
    file.seek(0)
    file.truncate()
    file.write(text)
    file.flush()


async def _run_services(settings: Settings, apps: Sequence[Worker], plugin_workers: Sequence[_PluginWorker]) -> None:
    """Run all services. At shutdown, the workers stop first so that the scheduler receives their last reports."""
    # The process has one health endpoint for all services.
    without_health = settings.model_copy(update={"health": OFF})
    is_ready = partial(_is_ready, expected=len(_WORKERS) + len(apps) + len(plugin_workers), since=datetime.now(UTC))
    check_ready = partial(_check_ready, settings, is_ready)
    async with (
        # This connection keeps the in-process broker alive while services start and stop.
        open_broker(BROKER, name="up") as broker,
        monitor_service(settings, "up", "up", broker=broker, extra_checks={"services": check_ready}),
        asyncio.TaskGroup() as services,
    ):
        tasks = [services.create_task(_run_service(name, without_health), name=name) for name in _SERVICES]
        services.create_task(_print_banner_when_ready(settings, apps, plugin_workers, is_ready))
        async with asyncio.TaskGroup() as workers:
            tasks += [workers.create_task(_run_service(name, without_health), name=name) for name in _WORKERS]
            tasks += [workers.create_task(app.serve(without_health), name=app.app) for app in apps]
            tasks += [
                workers.create_task(run_worker(without_health, None, item.executor, apps=(item.app,)))
                for item in plugin_workers
            ]
            try:
                await asyncio.get_running_loop().create_future()
            except asyncio.CancelledError:
                # Otherwise, a service has failed and its error is printed instead.
                if not any(task.done() for task in tasks):
                    print_line(
                        "\nStopping; waiting briefly for running tasks to finish. "
                        "Press Ctrl-C again to exit immediately."
                    )
                raise


async def _run_service(service: str, settings: Settings) -> None:
    """Run one service, which opens its own connection to the shared in-process broker."""
    await import_module(f"warrener_services.{service}.__main__").run(settings)


# Startup banner

_ReadinessCheck = Callable[[AsyncClient], Awaitable[bool]]


async def _print_banner_when_ready(
    settings: Settings, apps: Sequence[Worker], plugin_workers: Sequence[_PluginWorker], is_ready: _ReadinessCheck
) -> None:
    """Wait until the gateway and the workers are ready, then print the gateway's address and the next steps."""
    try:
        async with asyncio.timeout(_READY_TIMEOUT_S), AsyncClient(settings.listen_url, token=settings.token) as client:
            while not await is_ready(client):  # noqa: ASYNC110 - the gateway can only be polled
                await asyncio.sleep(_READY_POLL_S)
    except TimeoutError:
        print_stderr("Not all services have started yet; use --verbose to see their logs.")
    for line in format_banner(settings, apps, plugin_workers):
        print_line(line)
    sys.stdout.flush()


async def _check_ready(settings: Settings, is_ready: _ReadinessCheck) -> str:
    """Return an empty string if the gateway and all workers are ready, and otherwise an error message."""
    async with AsyncClient(settings.listen_url, token=settings.token) as client:
        return "" if await is_ready(client) else "the gateway or a worker is not ready yet"


async def _is_ready(client: AsyncClient, expected: int, since: datetime) -> bool:
    """Return whether the gateway can reach its database, and `expected` workers have sent a heartbeat after `since`.

    The time matters because the gateway also lists the workers of an earlier `warrener up`.
    """
    try:
        health = await client.get_health()
        return health.store and sum(item.last_heartbeat_at >= since for item in await client.list_workers()) >= expected
    except UnavailableError:
        return False


def format_banner(
    settings: Settings, apps: Sequence[Worker], plugin_workers: Sequence[_PluginWorker] = ()
) -> list[str]:
    """Return the lines of the startup banner."""
    slots = "1 slot" if settings.slots == 1 else f"{settings.slots} slots"
    default = Settings.model_fields["state"].get_default(call_default_factory=True)
    is_custom_dir = settings.state not in (default, Path(os.environ.get("WARRENER_STATE", default)))
    return [
        f"Warrener {version('warrener')} is up, with {slots} for each kind of task.",
        "",
        f"  gateway     {settings.listen_url}",
        f"  state       {settings.state}",
        f"  staging     {' '.join(str(root) for root in settings.stage_roots) or 'no local directories'}",
        *(f"  app         {app.app}: {_format_functions(app)}" for app in apps),
        *(f"  {worker.plugin:<11} {worker.app}" for worker in plugin_workers),
        "",
        "In another terminal:",
        "",
        *([f"  export WARRENER_STATE={shlex.quote(str(settings.state))}"] if is_custom_dir else []),
        "  warrener submit FILE --watch     run a workflow",
        "  warrener runs                    list runs",
        "  warrener --help                  list all commands",
        "",
        "Press Ctrl-C to stop. Accepted runs continue at the next start.",
    ]


def _format_functions(app: Worker) -> str:
    names = [name.partition(".")[2] for name in app.functions]
    return ", ".join(names) or "no functions yet; register them with @worker.function"
