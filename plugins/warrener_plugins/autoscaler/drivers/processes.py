"""A driver that runs workers as local processes.

Each worker has a number and three files in the group's directory: a lock file that it holds while it runs, a file with
its process ID and start time that it writes itself, and its log. A restarted autoscaler can therefore always find the
running workers: a held lock means that the worker is alive, and no other process is given its name.

Workers inherit the autoscaler's environment, without its token and the settings that cannot be shared, and with the
variables from the group's configuration added.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

import structlog

from warrener.api.admin import WorkerView
from warrener.config.secret_files import FILE_SUFFIX
from warrener.config.settings import Settings
from warrener.core.system.processes import is_running
from warrener.fs.locks import try_lock
from warrener.fs.safe_io import (
    get_filesystem_time_s,
    open_directory,
    open_for_append,
    open_regular_file,
    read_regular_file,
)
from warrener.model.task_kinds import SERVICE_BY_KIND
from warrener.worker.host.drain_signal import DRAIN_SIGNAL
from warrener_plugins.autoscaler.config import ScalingGroupConfig
from warrener_plugins.autoscaler.drivers.base import ScalingDriverError, ScalingGroupMembers

_KILL_AFTER_S = 60.0
_STARTUP_FAILURE_WINDOW_S = 30.0
"""A worker that fails within this time counts as a startup failure, which the next worker would probably repeat."""
_MAX_HOST_CHARS = 24
_LOG_TAIL_BYTES = 4096
_MAX_LOG_LINE_CHARS = 200
_PER_PROCESS_FILES = ("pid", "leaving", "stopped", "killed")
"""The files to delete before a worker number is reused. The last three record the signals sent to the worker."""
_PID_BYTES = 100
_MAX_LOG_BYTES = 8 * 1024 * 1024
# The child writes its own process ID and start time first, so that they are recorded even if the parent dies.
_WRAPPER_SCRIPT = (
    'printf "%s %s\\n" "$$" "$(cut -d " " -f 22 /proc/$$/stat)" > "$0.new" && mv "$0.new" "$0" && exec "$@"'
)
_LOCK_FILE_PATTERN = re.compile(r"(\d+)\.lock")

log = structlog.get_logger(__name__)


def build_worker_argv(task_queues: Sequence[str]) -> tuple[str, ...]:
    """Return the command that starts a worker for these task queues."""
    serve = (sys.executable, "-m", "warrener_services.cli", "serve")
    if len(task_queues) == 1:
        return (*serve, SERVICE_BY_KIND[task_queues[0]])
    return (*serve, "worker", "--kinds", ",".join(task_queues))


@dataclass(frozen=True, slots=True)
class _ProcessIdentity:
    """Identifies a process by its ID and start time. The start time protects against reuse of the ID."""

    pid: int
    started: str

    @property
    def is_alive(self) -> bool:
        return is_running(self.pid, self.started)


@dataclass(frozen=True, slots=True)
class _SpawnedWorker:
    """A worker that the current autoscaler process started."""

    number: int
    started_s: float


class ProcessDriver:
    """Manages the worker processes of one group. Each process gets `environment` plus its own worker name."""

    def __init__(
        self,
        group: str,
        argv: Sequence[str],
        directory: Path,
        *,
        host: str,
        environment: Mapping[str, str],
        drain_timeout_s: float,
    ) -> None:
        self._group = group
        self._argv = list(argv)
        self._directory = directory
        self._host = host
        self._environment = environment
        self._drain_timeout_s = drain_timeout_s
        self._children: dict[int, _SpawnedWorker] = {}
        self._signalled: set[int] = set()
        """The IDs of children that have been signalled. Their marker files disappear if a new child reuses the number.
        """

    @property
    def lock_name(self) -> str:
        return f"{self._group}.{self._host}"

    async def list_members(self) -> ScalingGroupMembers:
        self._reap()
        try:
            numbers = list(self._list_live_numbers())
            leaving = [number for number in numbers if self._get_path(number, "leaving").exists()]
        except OSError as error:
            raise ScalingDriverError(f"the directory {self._directory} cannot be used: {error.strerror}") from error
        self._stop_overdue(leaving)
        working = frozenset(self._get_worker_name(number) for number in numbers if number not in leaving)
        gone = frozenset(self._get_worker_name(number) for number in leaving)
        return ScalingGroupMembers(working, gone, lambda worker: _find_member(worker, working | gone))

    async def scale(self, count: int, load: Mapping[str, int]) -> None:
        members = await self.list_members()
        try:
            for _ in range(count - members.count):
                self._start(self._find_free_number())
            numbers = {self._get_worker_name(number): number for number in self._list_live_numbers()}
            idlest = sorted(members.active, key=lambda name: (load.get(name, 0), -numbers[name]))
            for name in idlest[: max(0, members.count - count)]:
                self._drain(numbers[name])
        except OSError as error:
            raise ScalingDriverError(
                f"{self._argv[0]} cannot be started or stopped: {error.strerror or error}"
            ) from error

    # Managing a single process

    def _start(self, number: int) -> None:
        lock = self._try_lock(number)
        if lock is None:
            return  # Another process took this number first.
        try:
            for kind in _PER_PROCESS_FILES:
                self._get_path(number, kind).unlink(missing_ok=True)
            self._rotate_log(self._get_path(number, "log"))
            wrapped = ["/bin/sh", "-c", _WRAPPER_SCRIPT, str(self._get_path(number, "pid")), *self._argv]
            environment = {**self._environment, "WARRENER_WORKER": self._get_worker_name(number)}
            with open_directory(self._directory) as directory:
                log_fd = open_for_append(self._get_path(number, "log").name, dir_fd=directory)
            try:
                # The child inherits the lock, and keeps it even if the autoscaler dies.
                process = subprocess.Popen(  # noqa: S603 - the administrator has configured the command
                    wrapped, env=environment, start_new_session=True, pass_fds=[lock],
                    stdin=subprocess.DEVNULL, stdout=log_fd, stderr=log_fd,
                )  # fmt: skip
                pid = process.pid
                process.returncode = 0  # `_reap_child` waits for it, so `Popen` must not.
            finally:
                os.close(log_fd)
        finally:
            os.close(lock)
        self._children[pid] = _SpawnedWorker(number, time.monotonic())
        log.info("started a worker", group=self._group, worker=self._get_worker_name(number), pid=pid)

    def _drain(self, number: int) -> None:
        if self._send_signal_once(number, "leaving", DRAIN_SIGNAL):
            log.info("draining worker", group=self._group, worker=self._get_worker_name(number))

    def _stop_overdue(self, leaving: Sequence[int]) -> None:
        """Terminate workers that exceed the drain timeout, and kill those that still do not exit.

        Each signal is sent only once, because a second SIGTERM makes a worker exit immediately.
        """
        for number in leaving:
            with contextlib.suppress(OSError):
                if self._get_signal_age_s(number, "leaving") > self._drain_timeout_s and self._send_signal_once(
                    number, "stopped", signal.SIGTERM
                ):
                    log.warning("drain timed out, stopping worker", group=self._group,
                                worker=self._get_worker_name(number))  # fmt: skip
                if self._get_signal_age_s(number, "stopped") > _KILL_AFTER_S and self._send_signal_once(
                    number, "killed", signal.SIGKILL
                ):
                    log.warning(
                        "worker did not stop, killing it", group=self._group, worker=self._get_worker_name(number)
                    )

    def _send_signal_once(self, number: int, marker: str, signal_number: int) -> bool:
        """Send a signal to a worker unless it has already received it. Return whether this call sent it."""
        identity = self._read_identity(number)
        path = self._get_path(number, marker)
        if identity is None or not identity.is_alive or path.exists():
            return False  # The process has not started yet, has just exited, or already got the signal.
        path.touch(mode=0o600)
        if identity.pid in self._children:
            self._signalled.add(identity.pid)
        os.kill(identity.pid, signal_number)
        return True

    def _get_signal_age_s(self, number: int, marker: str) -> float:
        """Return the seconds since a signal was sent, based on its marker file, or `-inf` if it was not sent."""
        try:
            return get_filesystem_time_s(self._directory) - self._get_path(number, marker).stat().st_mtime
        except FileNotFoundError:
            return float("-inf")

    def _reap(self) -> None:
        """Reap the children that have exited. Raise `ScalingDriverError` if one failed shortly after starting."""
        failed = [failure for pid in list(self._children) if (failure := self._reap_child(pid)) is not None]
        if failed:
            raise ScalingDriverError(failed[0])

    def _reap_child(self, pid: int) -> str | None:
        """Reap a child if it has exited. Return an error message if it failed shortly after starting."""
        try:
            ended, status = os.waitpid(pid, os.WNOHANG)
        except ChildProcessError:
            ended = pid
            status = 0  # Something else has already reaped the child, so its exit code is unknown.
        if not ended:
            return None
        child = self._children.pop(pid)
        was_signalled = pid in self._signalled
        self._signalled.discard(pid)
        uptime_s = time.monotonic() - child.started_s
        code = os.waitstatus_to_exitcode(status)
        if (
            not code
            or was_signalled
            or uptime_s > _STARTUP_FAILURE_WINDOW_S
            or self._get_path(child.number, "leaving").exists()
        ):
            return None
        log_path = self._get_path(child.number, "log")
        return (
            f"{self._get_worker_name(child.number)} exited with code {code} after only {uptime_s:.1f} s; "
            f"see {log_path}: {_read_last_line(log_path)}"
        )

    # Worker files

    def _list_live_numbers(self) -> Iterator[int]:
        """Yield the numbers of the running workers."""
        self._directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        for path in sorted(self._directory.iterdir()):
            match = _LOCK_FILE_PATTERN.fullmatch(path.name)
            if match is None:
                continue
            lock = self._try_lock(int(match[1]))
            if lock is None:
                yield int(match[1])
            else:
                os.close(lock)

    def _find_free_number(self) -> int:
        taken = set(self._list_live_numbers())
        return next(number for number in range(1, len(taken) + 2) if number not in taken)

    def _try_lock(self, number: int) -> int | None:
        """Lock the lock file of the worker with this number, and return its descriptor, or `None` if it is locked."""
        lock = os.open(self._get_path(number, "lock"), os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        if not try_lock(lock):
            os.close(lock)
            return None
        return lock

    def _read_identity(self, number: int) -> _ProcessIdentity | None:
        try:
            pid, started = read_regular_file(self._get_path(number, "pid"), _PID_BYTES).decode().split()
            return _ProcessIdentity(int(pid), started)
        except (OSError, ValueError):
            return None

    def _rotate_log(self, path: Path) -> None:
        """Rotate the log if it has grown too large, keeping one older file."""
        with contextlib.suppress(FileNotFoundError):
            if path.stat().st_size > _MAX_LOG_BYTES:
                path.replace(path.with_suffix(".log.1"))

    def _get_path(self, number: int, kind: str) -> Path:
        return self._directory / f"{number}.{kind}"

    def _get_worker_name(self, number: int) -> str:
        return f"{self._group}-{_shorten_host_name(self._host)}-{number}"


def _shorten_host_name(host: str) -> str:
    """Return a short form of a host name for use in worker names. A hash keeps truncated names distinct."""
    plain = re.sub(r"[^a-z0-9]+", "-", host.lower()).strip("-") or "host"
    if len(plain) <= _MAX_HOST_CHARS:
        return plain
    end = hashlib.sha256(host.encode()).hexdigest()[:6]
    return f"{plain[: _MAX_HOST_CHARS - 1 - len(end)].rstrip('-')}-{end}"


def _find_member(worker: WorkerView, names: frozenset[str]) -> str | None:
    """Return the name of the process that runs a worker. A multi-kind worker prefixes its name with the kind."""
    kinds = [worker.kind, *(f"call-{app}" for app in worker.apps)]
    candidates = [worker.name, *(worker.name.removeprefix(f"{kind}-") for kind in kinds)]
    return next((name for name in candidates if name in names), None)


def _read_last_line(path: Path) -> str:
    """Return the last non-empty line of a log file."""
    try:
        with open_regular_file(path) as file:
            file.seek(max(0, path.stat().st_size - _LOG_TAIL_BYTES))
            lines = file.read().decode(errors="replace").split("\n")
    except OSError as error:
        return f"the log cannot be read: {error.strerror}"
    return next((line.strip()[-_MAX_LOG_LINE_CHARS:] for line in reversed(lines) if line.strip()), "the log is empty")


_PREFIX = "WARRENER_"
_UNSHARED_VARIABLES = frozenset(
    f"{_PREFIX}{name}{suffix}"
    for name in ("HEALTH", "WORKER", "AGENT", "AGENT_ADVERTISE", "SEEDS", "JOIN", "TOKEN")
    for suffix in ("", FILE_SUFFIX)
)
"""Settings that workers do not inherit.

Two services on one host cannot share a name, or the Serf agent's directory and port. The gateway's token grants every
permission, and workers do not need it.
"""
_DISCOVERED_SETTINGS = ("broker", "store", "gateway")
"""Settings that may have been discovered through gossip if they were not set explicitly."""


def build_worker_env(inherited: Mapping[str, str], settings: Settings, group: ScalingGroupConfig) -> dict[str, str]:
    """Return the environment for a group's workers, except for their individual names.

    `settings` are the autoscaler's settings. The workers share its Serf agent, and the addresses that it discovered
    through `WARRENER_JOIN`.
    """
    assert group.processes is not None
    overrides = {"WARRENER_SLOTS": str(group.slots or settings.slots), "WARRENER_SITE": group.site or settings.site}
    discovered: dict[str, str] = {}
    if settings.agent or settings.join:
        overrides["WARRENER_GOSSIP"] = settings.gossip
    if settings.join:
        discovered = {
            f"{_PREFIX}{name.upper()}": url for name in _DISCOVERED_SETTINGS if (url := getattr(settings, name))
        }
    passed_on = {name: value for name, value in inherited.items() if name not in _UNSHARED_VARIABLES}
    return _merge_env(_merge_env(_merge_env(discovered, passed_on), overrides), group.processes.environment)


def _merge_env(base: Mapping[str, str], overrides: Mapping[str, str]) -> dict[str, str]:
    """Merge `overrides` into `base`. Overriding a setting also removes its `_FILE` variant, and vice versa."""
    hidden = {_get_counterpart_variable(name) for name in overrides if name.startswith(_PREFIX)}
    return {name: value for name, value in base.items() if name not in hidden} | dict(overrides)


def _get_counterpart_variable(name: str) -> str:
    return name.removesuffix(FILE_SUFFIX) if name.endswith(FILE_SUFFIX) else name + FILE_SUFFIX
