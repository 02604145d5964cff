"""Workers as processes of this host.

Each has a number, and three files in the pool's folder: a lock that it holds while it lives, its process id with its
start time, which it writes itself, and its log. So the next life of this program knows the living processes, whatever
has happened: a held lock belongs to one, and no second process gets its name.

The environment of a process: that of `elastic` without the variables of its own, and with those of the rule.
"""

from __future__ import annotations

import contextlib
import fcntl
import hashlib
import os
import re
import signal
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

import structlog

from warrener.config.secret_files import SUFFIX
from warrener.config.settings import Settings
from warrener.core.kinds import PROGRAMS
from warrener.fs.safe_io import append_regular, disk_time_s, entered, open_regular, read_regular
from warrener.messages.heartbeats import Heartbeat
from warrener.worker.host.drain_signal import SIGNAL as DRAIN
from warrener_services.autoscaler.config import Pool
from warrener_services.autoscaler.drivers.base import Crew, DriverFailed

_PATIENCE_AFTER_STOP_S = 60.0
_EARLY_S = 30.0
"""A worker that fails within this time has a faulty start, and the next one would fail too."""
_LONGEST_HOST = 24
_LAST_WORDS_BYTES, _LAST_WORDS = 4096, 200
_OF_ONE_LIFE = ("pid", "leaving", "stopped", "killed")
"""The old files that a new process must not find; the last three mark the signals that the former one got."""
_PID_BYTES = 100
_MAX_LOG_BYTES = 8 * 1024 * 1024
# Its own id and start time come first, so that they are right whatever happens to its parent.
_WRAPPED = 'printf "%s %s\\n" "$$" "$(cut -d " " -f 22 /proc/$$/stat)" > "$0.new" && mv "$0.new" "$0" && exec "$@"'
_LOCK = re.compile(r"(\d+)\.lock")

log = structlog.get_logger(__name__)


def worker_argv(lanes: Sequence[str]) -> tuple[str, ...]:
    """Return the command of a worker of these kinds."""
    serve = (sys.executable, "-m", "warrener_services.cli", "serve")
    if len(lanes) == 1:
        return (*serve, PROGRAMS[lanes[0]])
    return (*serve, "worker", "--kinds", ",".join(lanes))


@dataclass(frozen=True, slots=True)
class _Known:
    """A process by its id and the time when it started: another one with the same id started at another time."""

    pid: int
    started: str

    @property
    def lives(self) -> bool:
        return _started(self.pid) == self.started


@dataclass(frozen=True, slots=True)
class _Child:
    """A process that this life of the program started."""

    number: int
    started_s: float


class ProcessDriver:
    """The processes of one pool. `environment` is theirs, and each one's name is added to it."""

    def __init__(
        self,
        pool: str,
        argv: Sequence[str],
        folder: Path,
        *,
        host: str,
        environment: Mapping[str, str],
        patience_s: float,
    ) -> None:
        self._pool, self._argv, self._folder, self._host = pool, list(argv), folder, host
        self._environment, self._patience_s = environment, patience_s
        self._children: dict[int, _Child] = {}
        self._told: set[int] = set()
        """Children that were told to end: their marks are gone once another child has their number."""

    @property
    def exclusive_to(self) -> str:
        return f"{self._pool}.{self._host}"

    async def look(self) -> Crew:
        self._reap()
        try:
            numbers = list(self._numbers())
            leaving = [number for number in numbers if self._path(number, "leaving").exists()]
        except OSError as error:
            raise DriverFailed(f"the folder {self._folder} cannot be used: {error.strerror}") from error
        self._hurry(leaving)
        working = frozenset(self._name(number) for number in numbers if number not in leaving)
        gone = frozenset(self._name(number) for number in leaving)
        return Crew(working, gone, lambda beat: _member(beat, working | gone))

    async def scale(self, count: int, load: Mapping[str, int]) -> None:
        crew = await self.look()
        try:
            for _ in range(count - crew.count):
                self._start(self._free_number())
            numbers = {self._name(number): number for number in self._numbers()}
            idlest = sorted(crew.working, key=lambda name: (load.get(name, 0), -numbers[name]))
            for name in idlest[: max(0, crew.count - count)]:
                self._drain(numbers[name])
        except OSError as error:
            raise DriverFailed(f"{self._argv[0]} cannot be started or stopped: {error.strerror or error}") from error

    # ── one process ──────────────────────────────────────────────────────────────────────────────────────────────

    def _start(self, number: int) -> None:
        lock = self._locked(number)
        if lock is None:
            return  # another program was quicker
        try:
            for kind in _OF_ONE_LIFE:
                self._path(number, kind).unlink(missing_ok=True)
            self._turn_over(self._path(number, "log"))
            wrapped = ["/bin/sh", "-c", _WRAPPED, str(self._path(number, "pid")), *self._argv]
            environment = {**self._environment, "WARRENER_WORKER": self._name(number)}
            os.set_inheritable(lock, True)  # the child holds it from now on, whatever happens to us
            with entered(self._folder) as folder:
                said = append_regular(self._path(number, "log").name, folder=folder)
            try:
                pid = os.posix_spawn(
                    wrapped[0], wrapped, environment, setsid=True,
                    file_actions=[
                        (os.POSIX_SPAWN_OPEN, 0, os.devnull, os.O_RDONLY, 0),
                        (os.POSIX_SPAWN_DUP2, said, 1),
                        (os.POSIX_SPAWN_DUP2, said, 2),
                    ],
                )  # fmt: skip
            finally:
                os.close(said)
        finally:
            os.close(lock)
        self._children[pid] = _Child(number, time.monotonic())
        log.info("started a worker", pool=self._pool, worker=self._name(number), pid=pid)

    def _drain(self, number: int) -> None:
        if self._tell(number, "leaving", DRAIN):
            log.info("drains a worker", pool=self._pool, worker=self._name(number))

    def _hurry(self, leaving: Sequence[int]) -> None:
        """Stop processes that drain for longer than the patience, and kill those that do not stop.

        Each signal is sent once, because a second one to stop ends a worker at once.
        """
        for number in leaving:
            with contextlib.suppress(OSError):
                if self._told_s(number, "leaving") > self._patience_s and self._tell(number, "stopped", signal.SIGTERM):
                    log.warning("a worker drains for too long; it is stopped", pool=self._pool,
                                worker=self._name(number))  # fmt: skip
                if self._told_s(number, "stopped") > _PATIENCE_AFTER_STOP_S and self._tell(
                    number, "killed", signal.SIGKILL
                ):
                    log.warning("a worker does not stop; it is killed", pool=self._pool, worker=self._name(number))

    def _tell(self, number: int, mark: str, signal_number: int) -> bool:
        """Send a process a signal, once in its life; return whether it was sent now."""
        known, path = self._known(number), self._path(number, mark)
        if known is None or not known.lives or path.exists():
            return False  # the process has not begun yet, or has just ended, or has the signal
        path.touch(mode=0o600)
        if known.pid in self._children:
            self._told.add(known.pid)
        os.kill(known.pid, signal_number)
        return True

    def _told_s(self, number: int, mark: str) -> float:
        """Return how long ago a process got a signal, by its mark."""
        try:
            return disk_time_s(self._folder) - self._path(number, mark).stat().st_mtime
        except FileNotFoundError:
            return float("-inf")

    def _reap(self) -> None:
        """Forget the children that have ended; raises DriverFailed if one failed soon after its start."""
        failed = [said for pid in list(self._children) if (said := self._failure(pid)) is not None]
        if failed:
            raise DriverFailed(failed[0])

    def _failure(self, pid: int) -> str | None:
        """Forget a child if it has ended; return the failure if it ended too soon."""
        try:
            ended, status = os.waitpid(pid, os.WNOHANG)
        except ChildProcessError:
            ended, status = pid, 0  # another waiter has the exit code
        if not ended:
            return None
        child, told = self._children.pop(pid), pid in self._told
        self._told.discard(pid)
        lived_s, code = time.monotonic() - child.started_s, os.waitstatus_to_exitcode(status)
        if not code or told or lived_s > _EARLY_S or self._path(child.number, "leaving").exists():
            return None
        log_path = self._path(child.number, "log")
        return (
            f"{self._name(child.number)} ended with {code} {lived_s:.1f} s after its start; see {log_path}:"
            f" {_last_line(log_path)}"
        )

    # ── files ────────────────────────────────────────────────────────────────────────────────────────────────────

    def _numbers(self) -> Iterator[int]:
        """Yield the numbers of living processes."""
        self._folder.mkdir(parents=True, exist_ok=True, mode=0o700)
        for path in sorted(self._folder.iterdir()):
            match = _LOCK.fullmatch(path.name)
            if match is None:
                continue
            lock = self._locked(int(match[1]))
            if lock is None:
                yield int(match[1])
            else:
                os.close(lock)

    def _free_number(self) -> int:
        taken = set(self._numbers())
        return next(number for number in range(1, len(taken) + 2) if number not in taken)

    def _locked(self, number: int) -> int | None:
        """Return the open lock of a number, now ours; None if a process holds it."""
        lock = os.open(self._path(number, "lock"), os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            os.close(lock)
            return None
        return lock

    def _known(self, number: int) -> _Known | None:
        try:
            pid, started = read_regular(self._path(number, "pid"), _PID_BYTES).decode().split()
            return _Known(int(pid), started)
        except (OSError, ValueError):
            return None

    def _turn_over(self, path: Path) -> None:
        """Keep one earlier log beside a new one if it has grown large."""
        with contextlib.suppress(FileNotFoundError):
            if path.stat().st_size > _MAX_LOG_BYTES:
                path.replace(path.with_suffix(".log.1"))

    def _path(self, number: int, kind: str) -> Path:
        return self._folder / f"{number}.{kind}"

    def _name(self, number: int) -> str:
        return f"{self._pool}-{_plain(self._host)}-{number}"


def _plain(host: str) -> str:
    """Return the part of a host's name for a worker's name: short, but different for each host."""
    plain = re.sub(r"[^a-z0-9]+", "-", host.lower()).strip("-") or "host"
    if len(plain) <= _LONGEST_HOST:
        return plain
    end = hashlib.sha256(host.encode()).hexdigest()[:6]
    return f"{plain[: _LONGEST_HOST - 1 - len(end)].rstrip('-')}-{end}"


def _member(beat: Heartbeat, names: frozenset[str]) -> str | None:
    """Return the process that sent a heartbeat; a worker of several kinds puts the kind before its name."""
    kinds = [beat.task_kind.value, *(f"call-{app}" for app in beat.apps)]
    candidates = [beat.worker, *(beat.worker.removeprefix(f"{kind}-") for kind in kinds)]
    return next((name for name in candidates if name in names), None)


def _last_line(path: Path) -> str:
    """Return the last line of a log."""
    try:
        with open_regular(path) as file:
            file.seek(max(0, path.stat().st_size - _LAST_WORDS_BYTES))
            lines = file.read().decode(errors="replace").split("\n")
    except OSError as error:
        return f"it cannot be read: {error.strerror}"
    return next((line.strip()[-_LAST_WORDS:] for line in reversed(lines) if line.strip()), "it is empty")


def _started(pid: int) -> str | None:
    """Return the start of a process, in the kernel's ticks; None if only its remains are there."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_text(errors="replace").rpartition(")")[2].split()
    except OSError:
        return None
    return None if fields[0] == "Z" else fields[19]


_PREFIX = "WARRENER_"
_OWN = frozenset(
    f"{_PREFIX}{name}{suffix}"
    for name in ("HEALTH", "WORKER", "AGENT", "AGENT_ADVERTISE", "SEEDS", "JOIN")
    for suffix in ("", SUFFIX)
)
"""Settings that two programs of a host cannot share: above all the agent's folder and port."""
_FOUND = ("broker", "store", "gateway")
"""Settings that gossip may have told, if they are not set."""


def surroundings(inherited: Mapping[str, str], settings: Settings, pool: Pool) -> dict[str, str]:
    """Return the environment of a pool's processes, but for their names.

    `settings` are those of `elastic`. The processes share its agent, and the addresses that WARRENER_JOIN has found.
    """
    assert pool.processes is not None
    told = {"WARRENER_SLOTS": str(pool.slots or settings.slots), "WARRENER_SITE": pool.site or settings.site}
    found: dict[str, str] = {}
    if settings.agent or settings.join:
        told["WARRENER_GOSSIP"] = settings.gossip
    if settings.join:
        found = {f"{_PREFIX}{name.upper()}": url for name in _FOUND if (url := getattr(settings, name))}
    passed_on = {name: value for name, value in inherited.items() if name not in _OWN}
    return _over(_over(_over(found, passed_on), told), pool.processes.environment)


def _over(below: Mapping[str, str], above: Mapping[str, str]) -> dict[str, str]:
    """Lay variables over others; a setting also replaces the same one in a file, and the other way round."""
    hidden = {_twin(name) for name in above if name.startswith(_PREFIX)}
    return {name: value for name, value in below.items() if name not in hidden} | dict(above)


def _twin(name: str) -> str:
    return name.removesuffix(SUFFIX) if name.endswith(SUFFIX) else name + SUFFIX
