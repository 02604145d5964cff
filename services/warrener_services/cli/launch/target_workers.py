"""Runs the workers for the targets of a single user's server: the embedded server, or `warrener up`.

Such a server always has workers for this machine. A target such as `slurm+ssh://hpc` belongs to a *run*, which stores
only the target's name. The settings behind each name are kept in the state directory:

    targets/NAME.json   the settings of the target's workers
    targets/NAME.busy   exists while the target may have jobs

The server starts the workers of every target that has an unfinished run or may have jobs, whichever command started the
server. The second case covers a run that was cancelled while its target was unreachable.

The targets of a Python workflow's calls are not known in advance, so the server also looks at the ready queues. It adds
`slurm` when a call needs that. No other worker can join it, so it cancels a run whose call has an unusable target.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import re
import time
from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import partial
from typing import TYPE_CHECKING, Any

import structlog

from warrener.config.settings import Settings
from warrener.config.target_address import TARGETS_DIR, is_batch_system
from warrener.core.concurrency import raise_if_cancelled, wait_for_event
from warrener.core.doctor_findings import DoctorCheckStatus
from warrener.core.errors import InvalidSettingsError, StoreUnavailableError, UnavailableError, describe_error
from warrener.fs.safe_io import open_directory, write_atomically
from warrener.fs.site_layout import SiteLayout
from warrener.local.embedded import apply_target_flags
from warrener.messages.run_files import RunFileRequest, RunFileResponse
from warrener.model.ids import RunId, TaskRef
from warrener.model.task_kinds import TaskKind
from warrener.model.task_queues import ACCOUNT_SEPARATOR, LOCAL_TARGET, get_queue_target, get_queue_targets
from warrener.plugins import PluginError
from warrener.runtime.readiness import READY_CALLBACK
from warrener_services.cli.launch.local_settings import read_target
from warrener_services.control_plane.db.base import Store, Transaction
from warrener_services.control_plane.db.changes import ChangeSet, RunCommandChanges
from warrener_services.control_plane.db.rows.run_commands import CANCEL_ALL_DETAIL, NewRunCommand
from warrener_services.control_plane.db.rows.tasks import TaskRow

if TYPE_CHECKING:
    from warrener_services.job_submission.executor import JobExecutor

log = structlog.get_logger(__name__)

_BUILD_SLOTS = 2
"""How many environments are built at once. A login node is shared with other users."""
_QUEUE_POLL_S = 15.0
"""How often the runs and ready queues are examined, in addition to the calls of `notify_change`."""
_FILE_REQUEST_POLL_S = 0.5
_MAX_EXAMINED_TASKS = 100
_RESTART_DELAY_S = 60.0
_CHECK_TIMEOUT_S = 90.0
_LINGER_S = 120.0
"""How long after a worker's start a server without clients stays up for jobs whose runs have finished."""
_BUSY_EXPIRY_S = 7 * 86_400.0
"""When to give up on such jobs if their target stays unreachable. By default, they have stopped by then."""


def get_target_name(settings: Settings) -> str:
    """Return the name under which runs refer to the target of these settings, such as `slurm` or `hpc-3fa2c1d0`.

    Each set of batch options, pilots and `target_config` has its own name, so that a run keeps them. A remote target's
    name depends on the project, so that a copy of a project does not use the original's remote directory.
    """
    address = settings.target_address
    if settings.target_name:
        return settings.target_name
    label = re.sub("[^a-z0-9]+", "-", (address.host or address.type).lower())[:24].strip("-") or "target"
    if label == settings.target and not (settings.batch_options or settings.target_config or settings.pilot_config):
        return label
    config = settings.target_config and settings.target_config + settings.storage
    identity = [address, settings.batch_options + config, _get_project_id(settings), *(settings.pilot_config or ())]
    return f"{label}-{hashlib.sha256(json.dumps(identity).encode()).hexdigest()[:8]}"


def _get_worker_name(settings: Settings) -> str:
    # The name omits this host's, because a laptop's name changes, and a cluster has several login nodes.
    return f"job-{get_target_name(settings)[:40]}-{_get_project_id(settings)}"


def apply_worker_name(settings: Settings, *, is_own: bool) -> Settings:
    """Return a target's settings with the name of its job worker, if a single user's server runs that worker.

    Args:
        settings: The target's settings.
        is_own: Whether the target is meant for such a server even if none has registered it yet.
    """
    name = _get_worker_name(settings) if is_own else None
    directory = settings.state / TARGETS_DIR
    if directory.is_dir():
        with suppress(OSError, ValueError, KeyError):
            name = json.loads((directory / f"{get_target_name(settings)}.json").read_bytes())["worker"]
    return settings if name is None else settings.model_copy(update={"worker": name})


def _get_project_id(settings: Settings) -> str:
    from warrener.worker.host.site_inventory import get_site_fingerprint

    return get_site_fingerprint(settings.site_dir)


@dataclass
class _RunningTarget:
    task: asyncio.Task[None] = field(init=False)
    executor: JobExecutor | None = None
    has_failed: bool = False
    started_s: float = field(default_factory=time.monotonic)


class TargetWorkers:
    """Registers targets, and runs their workers when they are needed.

    Args:
        settings: The server's settings. If they have a target, it must have a name.
        store: The server's database.
        local_settings: The settings of the workers for this machine.
    """

    def __init__(self, settings: Settings, store: Store, local_settings: Settings) -> None:
        self._local_settings = local_settings
        self._settings = settings
        self._store = store
        self._directory = settings.state / TARGETS_DIR
        self.names = {path.stem for path in self._directory.glob("*.json")}
        self._running: dict[str, _RunningTarget] = {}
        self._wanted: set[str] = set()
        self._unregistered: dict[str, Mapping[str, Any]] = {}
        """The settings of the targets that dry runs have asked for."""
        self._changed = asyncio.Event()
        self._lock = asyncio.Lock()
        self._has_new_idle_target = asyncio.Event()

    def notify_change(self) -> None:
        """Check whether more workers are needed, because a run has changed or a task queue has new tasks."""
        self._changed.set()

    @property
    def has_workers(self) -> bool:
        """Whether the workers of a target are running, or are about to start."""
        return bool(self._running or self._wanted & self.names)

    def list_starting(self) -> set[str]:
        """Return the targets whose workers start on demand, or have just started and may not have reported yet."""
        cutoff_s = time.monotonic() - _CHECK_TIMEOUT_S
        return self.names - {name for name, one in self._running.items() if one.has_failed or one.started_s < cutoff_s}

    async def is_stopping_jobs(self) -> bool:
        """Return whether a target may have jobs of finished runs. Its worker stops them once it has connected."""
        for name in self._wanted & self.names:
            if (target := self._running.get(name)) is None:
                return True
            if time.monotonic() - target.started_s < _LINGER_S:
                if target.executor is None or (runs := target.executor.list_runs_with_jobs()) is None:
                    return True
                with suppress(StoreUnavailableError):
                    if await self._store.read(partial(_has_inactive, runs)):
                        return True
        return False

    def get_name(self, values: Mapping[str, Any]) -> str:
        """Return the name of a target without contacting it. `values` come from `Settings.dump_target_settings`."""
        name = get_target_name(self._build_settings(values))
        self._unregistered[name] = values
        return name

    async def examine_jobs(
        self, task_queue: str, env: Mapping[str, str] | None, request: RunFileRequest
    ) -> RunFileResponse:
        """Answer a request about jobs as their worker would. Starting that could resume interrupted runs."""
        from warrener.messages.run_files import ForecastPublishing, ListItems
        from warrener.worker.targets import create_provider
        from warrener_services.job_submission.factory import open_executor

        action = request.action
        has_relative_items = isinstance(action, ListItems) and action.listing["source"].get("pattern", "")[:1] != "/"
        is_local = has_relative_items or isinstance(action, ForecastPublishing)
        name = "" if is_local else get_queue_target(task_queue) or ""
        if name in self._running and (executor := self._running[name].executor) is not None:
            return await executor.examine_jobs(request, env)
        own = self._settings.dump_target_settings() if name == self._settings.default_target else None
        values = self._unregistered.get(name) or own or self._read(name)
        if values and not values.get("target_name") and (stored := self._read(name)):
            values = {
                **values,
                "target": stored["target"],
            }  # With its directory known, a host is contacted only if needed.
        try:
            settings = self._build_settings(values) if values else self._local_settings
            async with create_provider(settings) as provider:
                await provider.prepare()
                async with open_executor(provider, await provider.create_target()) as executor:
                    return await executor.examine_jobs(request, env)
        except (InvalidSettingsError, PluginError, UnavailableError) as error:
            return RunFileResponse(error=f"its target cannot be used: {error}")

    async def add(self, values: Mapping[str, Any], min_slots: int = 1) -> str:
        """Check that a target can run jobs, start its workers, and return its name.

        Args:
            values: The result of `Settings.dump_target_settings`.
            min_slots: The least number of jobs that may be queued or running at once.

        Raises:
            InvalidSettingsError: If the target is invalid, is unreachable, or cannot run jobs.
        """
        settings = self._build_settings(values)
        if settings.site_dir != self._settings.site_dir:
            raise InvalidSettingsError(
                f"a server is already running on {settings.state} with site_root = {self._settings.site_dir}; "
                "use the same value, or wait until it has stopped"
            )
        name = get_target_name(settings)
        values = {**values, **await _check_target(settings), "target_name": name}
        values["slots"] = max(values["slots"], min_slots)
        async with self._lock:
            old = self._read(name)
            if old is not None and name in await self._list_active():
                if old["target"] not in (values["target"], settings.target):
                    raise InvalidSettingsError(
                        f"the target {name} still has unfinished runs on {old['target']}; wait for them, cancel them, "
                        "or choose another target_name"
                    )
                values["slots"] = max(values["slots"], old.get("slots", 1))
                values["worker"] = old.get("worker", values["worker"])  # The project may have been moved.
            self._write(name, values)
            self._unregistered.pop(name, None)
            if name in self._running and old != values:  # The jobs keep running meanwhile.
                self._running[name].task.cancel()
                await asyncio.wait([self._running[name].task])
                del self._running[name]
            self._wanted.add(name)
            self._changed.set()
        return name

    async def add_default(self, *, check: bool) -> None:
        """Register the server's own target, if it has one.

        Args:
            check: Whether to check the target and start its workers now. Unfinished runs need the server even if their
                target is down, so a failure is then only logged.
        """
        name = self._settings.default_target
        values = self._settings.dump_target_settings()
        if name is None:
            return
        may_have_jobs = (self._directory / f"{name}.busy").exists()
        if self._read(name) is not None and (may_have_jobs or name in await self._list_active()):
            if check:
                try:
                    await self.add(values)
                except InvalidSettingsError as error:
                    log.warning("continuing with the target's previous settings", reason=str(error))
        elif check:
            await self.add(values)
        else:
            self._write(name, values)

    async def run(self) -> None:
        """Start workers as runs come to need them, until cancelled."""
        for path in self._directory.glob("*.busy"):
            if time.time() - path.stat().st_mtime < _BUSY_EXPIRY_S:
                self._wanted.add(path.stem)
        try:
            await self._start_needed_workers()
        finally:
            self._running = {}
            self._wanted = set()
            self._has_new_idle_target.set()

    async def _start_needed_workers(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            while True:
                self._changed.clear()
                async with self._lock:
                    if idle := self.names - self._running.keys():
                        with suppress(StoreUnavailableError):
                            self._wanted |= await self._list_active()
                    for name in idle & self._wanted:
                        target = self._running[name] = _RunningTarget()
                        target.task = tasks.create_task(self._supervise(name, target), name=f"target {name}")
                await wait_for_event(self._changed, _QUEUE_POLL_S)
                with suppress(StoreUnavailableError):
                    for name, rows in (await self._store.read(self._find_unserved_calls)).items():
                        await self._serve_calls(name, rows)

    def _find_unserved_calls(self, tx: Transaction) -> dict[str, list[TaskRow]]:
        """Return some ready tasks of Python workflows for each target whose workers are not running."""
        found = defaultdict[str, list[TaskRow]](list)
        shards = range(self._settings.shards)
        for key in tx.tasks.list_ready_queues(shards):
            kind, _, name = key.task_queue.partition(".")
            name = name.partition(ACCOUNT_SEPARATOR)[0]
            if kind in (TaskKind.JOB, TaskKind.ENV) and name not in ("", LOCAL_TARGET, *self._running):
                rows = {row.run: row for row in tx.tasks.list_ready(shards, key, _MAX_EXAMINED_TASKS)}
                for first in tx.tasks.load([TaskRef(run, 0) for run in rows]).values():
                    if first.policy.is_workflow_function:
                        found[name].append(rows[first.run])
        return found

    async def _serve_calls(self, name: str, rows: Sequence[TaskRow]) -> None:
        """Have the workers of a target started for some ready tasks, or else cancel their runs."""
        problem = f"there is no target '{name}'"
        if name in self.names:
            self._wanted.add(name)
            return
        if is_batch_system(name):
            try:
                await self.add({**apply_target_flags(self._settings, name).dump_target_settings(), "target_name": name})
            except InvalidSettingsError as error:
                problem = str(error).rstrip(".")
            else:
                return
        advice = f'Set `target` to its address and `target_name = "{name}"` in warrener.toml, or remove the option'
        commands = [
            NewRunCommand(
                row.run, "cancel", datetime.now(UTC), f"{row.name}: {problem}. {advice}",
                CANCEL_ALL_DETAIL if row.policy.is_teardown else None,
            )
            for row in rows
        ]  # fmt: skip
        await self._store.transact(lambda tx: tx.write(ChangeSet(commands=RunCommandChanges(new=commands))))

    async def serve_files(self) -> None:
        """Answer the requests for files that are kept on targets whose workers are not running, until cancelled.

        This needs no scheduler, so that an idle server can provide downloads too.
        """
        site = SiteLayout(self._settings.site, self._settings.site_dir)
        servers = dict[str, asyncio.Task[None]]()
        async with asyncio.TaskGroup() as tasks:
            while True:
                self._has_new_idle_target.clear()
                for name in [name for name, task in servers.items() if task.done() or name in self._running]:
                    servers.pop(name).cancel()
                has_idle_targets = bool(self.names - self._running.keys())
                for names in await asyncio.to_thread(_list_requested_targets, site) if has_idle_targets else ():
                    known = [name for name in names if name in self.names]
                    if known and {*servers, *self._running}.isdisjoint(known):
                        servers[known[0]] = tasks.create_task(self._serve_files_of(known[0]))
                await wait_for_event(self._has_new_idle_target, _FILE_REQUEST_POLL_S if has_idle_targets else None)

    async def _serve_files_of(self, name: str) -> None:
        from warrener.files.run_files import SiteFiles
        from warrener.worker.startup import get_site
        from warrener.worker.targets import create_provider
        from warrener_services.job_submission.factory import open_remote_host

        try:
            async with (
                create_provider(self._build_settings(self._read(name) or {})) as provider,
                open_remote_host(provider, await provider.create_target(), SiteFiles(get_site(self._settings))),
            ):
                await asyncio.Event().wait()
        except Exception as error:  # noqa: BLE001 - a plug-in can raise anything
            log.warning("cannot serve the files of a target", target=name, error=describe_error(error))
        await asyncio.sleep(_RESTART_DELAY_S)

    async def _supervise(self, name: str, target: _RunningTarget) -> None:
        """Run the workers of one target. Their failure must not stop the runs on other targets."""
        marker = self._directory / f"{name}.busy"
        READY_CALLBACK.set(lambda: None)
        try:
            while True:
                try:
                    await self._run_workers(name, target)
                except Exception as error:  # noqa: BLE001 - a plug-in can raise anything
                    target.has_failed = True
                    log.warning("the workers of a target have failed", target=name, error=describe_error(error))
                raise_if_cancelled()
                await asyncio.sleep(_RESTART_DELAY_S)
        finally:
            if target.executor is not None and target.executor.list_runs_with_jobs() == set():
                marker.unlink(missing_ok=True)

    async def _run_workers(self, name: str, target: _RunningTarget) -> None:
        from warrener_services.env_setup import __main__ as env_setup
        from warrener_services.job_submission import __main__ as job_submission

        values = self._read(name)
        if values is None:
            raise InvalidSettingsError(f"{self._directory}/{name}.json is damaged; repeat `warrener run` with --target")
        settings = self._build_settings(values)
        if "worker" not in values:  # The server's own target has not been checked yet.
            values = {**values, **await _check_target(settings)}
            self._write(name, values)
            settings = self._build_settings(values)

        def set_executor(executor: JobExecutor) -> None:
            target.executor = executor
            READY_CALLBACK.set((self._directory / f"{name}.busy").touch)

        builder = {"worker": f"env-{values['worker'].removeprefix('job-')}", "slots": _BUILD_SLOTS}
        try:
            async with asyncio.TaskGroup() as workers:
                workers.create_task(job_submission.run(settings, on_executor=set_executor))
                workers.create_task(env_setup.run(self._build_settings(values | builder)))
        except ExceptionGroup as errors:
            raise errors.exceptions[0] from None

    async def _list_active(self) -> set[str]:
        return await self._store.read(lambda tx: tx.runs.list_active_targets())

    def _build_settings(self, values: Mapping[str, Any]) -> Settings:
        return self._settings.replace_target_settings(values)

    def _read(self, name: str) -> dict[str, Any] | None:
        return read_target(self._settings.state, name)

    def _write(self, name: str, values: Mapping[str, Any]) -> None:
        self._directory.mkdir(mode=0o700, exist_ok=True)
        with open_directory(self._directory) as directory_fd:
            write_atomically(directory_fd, f"{name}.json", json.dumps(values, indent=2).encode(), sync=True)
        self.names.add(name)
        self._has_new_idle_target.set()


def _list_requested_targets(site: SiteLayout) -> list[list[str]]:
    """Return the names of the targets of each store that has requests."""
    from warrener.files.relay import list_hosts, list_requests

    hosts = list_hosts(site)
    stores = [store for store in {host.store for host in hosts.values()} if list_requests(site, store)]
    return [get_queue_targets(queue for queue in hosts if hosts[queue].store == store) for store in stores]


def _has_inactive(runs: set[RunId], tx: Transaction) -> bool:
    return not all(tx.runs.is_any_active([run]) for run in runs)


async def _check_target(settings: Settings) -> dict[str, Any]:
    """Contact a target, and return the settings of its workers that the user has left open.

    Raises:
        InvalidSettingsError: If the target cannot be used.
    """
    from warrener.worker.targets import create_provider
    from warrener_services.job_submission.factory import register_job_host

    prefix = f"cannot use the target {settings.target}"
    try:
        async with asyncio.timeout(_CHECK_TIMEOUT_S), create_provider(settings) as provider:
            await provider.prepare()
            findings = await provider.check_readiness()
            provider.settings = provider.settings.model_copy(update={"target_name": get_target_name(settings)})
            await asyncio.to_thread(register_job_host, provider)  # A stage task may start before the target's workers.
    except PluginError as error:
        raise InvalidSettingsError(f"{prefix}: {error} For a host, write ssh://HOST or slurm+ssh://HOST.") from error
    except TimeoutError:
        raise InvalidSettingsError(f"{prefix}: it did not respond within {_CHECK_TIMEOUT_S:g} s") from None
    except (UnavailableError, OSError) as error:
        raise InvalidSettingsError(f"{prefix}: {error}") from error
    for finding in findings:
        if finding.status is DoctorCheckStatus.FAULT:
            raise InvalidSettingsError(f"{prefix}: {finding.message.rstrip('.')}; {finding.remedy}")
    slots = settings.slots if "slots" in settings.model_fields_set else provider.default_slots
    return {"target": provider.settings.target, "slots": slots, "worker": _get_worker_name(settings)}
