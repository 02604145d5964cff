"""The local target, which runs each job on this host under a runner process. Runners outlive the worker.

Each attempt has a directory, whose files are listed in `warrener.targets.runner`. The directory is created atomically,
by a rename, before anything runs, and the runner's record is created in it at most once. Together they determine the
attempt's state:

    no directory                       the attempt is unknown
    directory, no record               it has only been prepared, so it is safe to start
    record, process in the directory   it is running
    record and exit.json               it has finished
    record, no process, no exit.json   its runner was killed; kill any leftover processes and never restart it

If both the record and the file `unstarted` are missing, the record counts as damaged.

Runners are forked by a helper process and reused for later jobs, as described in `warrener.targets.fork_server`.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
import math
import os
import shutil
import signal
import socket
import sys
import weakref
from collections.abc import Callable, Collection, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Literal

import structlog

from warrener.core import system
from warrener.core.errors import FailureCause, FencedError, TaskFailedError
from warrener.core.ids import AttemptRef
from warrener.core.shell_and_paths import remove_shell_fallback
from warrener.targets import attempt_dir as disk
from warrener.targets.active_worker_lease import FENCED_RETRY_S, FailoverLeaseDirectory
from warrener.targets.base import (
    Job,
    JobActive,
    JobFinished,
    JobHandle,
    JobLost,
    JobOutputReader,
    JobPostponed,
    JobStatus,
    JobStatusUnknown,
    is_disk_full,
    postpone_for_disk_space,
    reject_target_config,
)
from warrener.targets.cgroups import CgroupManager
from warrener.targets.output_reader import LocalOutputReader
from warrener.targets.processes import NO_PROCESS, ProcessIdentity, is_alive, send_signal, wait_for_exit, wait_readable
from warrener.targets.programs import find_program
from warrener.targets.runner import ATTEMPT_VARIABLES

FORK_SERVER_SCRIPT = Path(__file__).with_name("fork_server.py")


class RunnerPool:
    """Gives attempts to idle runners, or to new ones from the fork server.

    The server is started on first use, and restarted if it has exited. `command` and `env` start a server that has
    imported the libraries of some function jobs.
    """

    def __init__(self, attempts: Path, command: Sequence[str] = (), env: Mapping[str, str] | None = None) -> None:
        self._attempts = attempts
        self._command = command
        # A Python from a module needs this variable. The worker's others may contain passwords.
        self._env = env or {name: os.environ[name] for name in os.environ.keys() & {"LD_LIBRARY_PATH"}}
        self._errors = [(os.POSIX_SPAWN_DUP2, 1, 2)] if command else []  # The jobs report those of their imports.
        self._starting = asyncio.Lock()
        self._is_usable = True
        self._socket: socket.socket | None = None
        self._pids: set[int] = set()
        self._idle: list[socket.socket] = []
        weakref.finalize(self, _close_all, self._idle)

    async def start_server(self) -> bool:
        """Wait until the server is ready, and return whether it is. One that has failed to start is not tried again."""
        async with self._starting:
            if self._is_usable and (self._socket is None or _has_exited(self._socket)):
                self.kill()
                try:
                    self._socket = self._spawn_server()
                    async with asyncio.timeout(START_TIMEOUT_S):
                        self._is_usable = bool(await _receive(self._socket))
                except OSError:
                    self._is_usable = False
                if not self._is_usable:
                    self.kill()
            return self._is_usable

    def submit(self, directory: Path, secrets_fd: int, *, reuse: bool) -> socket.socket:
        """Send an attempt to a runner, and return the socket on which the runner replies.

        If the runner or the server exits first, the other end is closed without a reply.

        Raises:
            OSError: If the server cannot be started or the request cannot be sent.
        """
        message = [os.fsencode(directory)], [secrets_fd]
        while reuse and self._idle:
            connection = self._idle.pop()
            with contextlib.suppress(OSError):  # The runner has exited.
                socket.send_fds(connection, *message)
                return connection
            connection.close()
        connection, runner_end = socket.socketpair()
        with runner_end:
            try:
                connection.setblocking(False)
                socket.send_fds(connection, *message)
                self._fork(runner_end)
            except OSError:
                connection.close()
                raise
        return connection

    def release(self, connection: socket.socket) -> None:
        """Keep a runner that has finished its attempt, so that it can take another."""
        # Runners are taken from the end of the list, so those at its start reach their idle timeout first.
        while self._idle and _has_exited(self._idle[0]):
            self._idle.pop(0).close()
        self._idle.append(connection)

    def _fork(self, runner_end: socket.socket) -> None:
        if not system.SUPPORTS_FORK_SERVERS:
            self._spawn(runner_end, "--runner")
            return
        message = [b"fork"], [runner_end.fileno()]
        if self._socket is not None:
            # These errors mean that the server has exited.
            with contextlib.suppress(BrokenPipeError, ConnectionResetError):
                socket.send_fds(self._socket, *message)
                return
            self._close_socket()
        self._socket = self._spawn_server()
        socket.send_fds(self._socket, *message)

    def kill(self) -> None:
        """Kill the server and end the idle runners. Callers that are waiting for a new runner see its socket close."""
        _close_all(self._idle)
        self._close_socket()
        self._reap()
        for pid in self._pids:
            os.kill(pid, signal.SIGKILL)  # The process has not been reaped, so its PID cannot have been reused.

    @property
    def is_starting(self) -> bool:
        """Whether a job is waiting for the server."""
        return self._starting.locked()

    def retire(self) -> None:
        """Close the pool for good."""
        self._is_usable = False
        self.close()

    def close(self) -> None:
        """Stop the server and wait for its exit. Runners that have a job continue."""
        self.kill()
        while self._pids:
            with contextlib.suppress(ChildProcessError):
                os.waitpid(self._pids.pop(), 0)

    def _close_socket(self) -> None:
        if self._socket is not None:
            self._socket.close()
            self._socket = None

    def _spawn_server(self) -> socket.socket:
        parent_socket, child_socket = socket.socketpair()
        weakref.finalize(self, parent_socket.close)
        with child_socket:
            parent_socket.setblocking(False)
            self._spawn(child_socket)
        return parent_socket

    def _spawn(self, child_socket: socket.socket, *options: str) -> None:
        self._reap()
        script = (str(FORK_SERVER_SCRIPT), str(self._attempts), *options)
        command = self._command or (sys.executable, *system.PYTHON_OPTIONS, *script)
        pid = os.posix_spawn(
            shutil.which(command[0], path=self._env.get("PATH")) or command[0],
            [*command],
            self._env,
            file_actions=[
                (os.POSIX_SPAWN_DUP2, child_socket.fileno(), 0),
                (os.POSIX_SPAWN_OPEN, 1, os.devnull, os.O_WRONLY, 0),
                *self._errors,
            ],
            setpgroup=0,  # This keeps the terminal's signals away. Each runner starts its own session.
            setsigmask=[],
            setsigdef=[signal.SIGTERM, signal.SIGINT, signal.SIGQUIT, signal.SIGHUP, signal.SIGCHLD],
        )
        self._pids.add(pid)

    def _reap(self) -> None:
        for pid in tuple(self._pids):
            try:
                reaped_pid = os.waitpid(pid, os.WNOHANG)[0]
            except ChildProcessError:
                reaped_pid = pid
            if reaped_pid:
                self._pids.discard(pid)


def _has_exited(idle_runner: socket.socket) -> bool:
    try:
        return not idle_runner.recv(1)
    except OSError as error:
        return not isinstance(error, BlockingIOError)


def _close_all(connections: list[socket.socket]) -> None:
    while connections:
        connections.pop().close()


async def _receive(connection: socket.socket) -> bytes:
    """Return a runner's next message, which is empty if the runner has exited."""
    while True:
        await wait_readable(connection.fileno())
        with contextlib.suppress(ConnectionResetError):  # The request was never read, but an error message may follow.
            waiting = connection.recv(_MAX_MESSAGE_BYTES, socket.MSG_PEEK)
            return connection.recv(waiting.find(b"\n") + 1 or len(waiting))


_MAX_MESSAGE_BYTES = 16 * 1024
MAX_PRELOADED_POOLS = 4
"""The server of each can take some hundred megabytes."""
MAX_CONCURRENT_STARTS = 50
"""The socket to the fork server can buffer only a few hundred messages."""
MAX_CONCURRENT_WRITES = 24
"""Creating an attempt may wait for an fsync, and concurrent fsyncs share one write of the file system's journal."""
START_TIMEOUT_S = 30.0
"""A runner that takes longer to start is considered hung, for example on a dead file system. The attempt never starts.
"""

STOP_TIMEOUT_S = 45.0
"""A runner that has not stopped its job after this long is killed. It is hung, or the job has suspended it."""
_RETRY_DELAY_S = 1.0
_ATTEMPT_PREFIXES = tuple(map(os.fsdecode, ATTEMPT_VARIABLES))
_ExitTask = asyncio.Task[JobFinished | JobLost | JobStatusUnknown]

log = structlog.get_logger(__name__)


class LocalTarget:
    """Runs jobs on this host.

    Args:
        attempts: The parent of the attempt directories.
        cgroups: Enforces resource limits for whole jobs. Without it, the runner limits their memory.
        lease_dir: The failover directory of the worker, if the jobs are run for a worker on another host.
    """

    def __init__(
        self, attempts: Path, cgroups: CgroupManager | None = None, lease_dir: FailoverLeaseDirectory | None = None
    ) -> None:
        self._attempts = attempts.absolute()
        self._cgroups = cgroups
        self._lease_dir = lease_dir
        self._runners: dict[AttemptRef, ProcessIdentity] = {}
        """The runners that this process knows. They are kept in memory, because a job could modify the records on disk.
        """
        self._exit_tasks: dict[AttemptRef, _ExitTask] = {}
        self._kill_timers: dict[AttemptRef, asyncio.TimerHandle] = {}
        """The timers that kill runners that fail to stop their jobs in time."""
        self._runner_pool = RunnerPool(self._attempts)
        self._preloaded_pools: dict[object, RunnerPool] = {}
        """The pools for function jobs, by what they have in common. The one that was used last comes last."""
        self._start_semaphore = asyncio.Semaphore(MAX_CONCURRENT_STARTS)
        self._write_pool = ThreadPoolExecutor(MAX_CONCURRENT_WRITES, "attempt-writer")

    async def start(self, ref: AttemptRef, job: Job, *, metadata: str) -> JobHandle | JobPostponed:
        _reject_parallel_job(job)
        reject_target_config(job)
        try:
            return await self._start(ref, job, metadata)
        except TaskFailedError as error:
            if (
                self._lease_dir is None
                or not is_disk_full(error)
                or await asyncio.to_thread(self.get_attempt_dir(ref).exists)
            ):
                raise
            return postpone_for_disk_space(error)

    async def _start(self, ref: AttemptRef, job: Job, metadata: str) -> JobHandle | JobPostponed:
        directory = self.get_attempt_dir(ref)
        try:
            loop = asyncio.get_running_loop()
            prepare = partial(_prepare_attempt, directory, job, metadata, self._cgroups, self._lease_dir)
            if not await loop.run_in_executor(self._write_pool, prepare):
                await self._choose_pool(job)  # Importing libraries must not hold up the starts of other jobs.
                async with self._start_semaphore:
                    await self._launch(ref, directory, job)
        except FencedError as error:
            return JobPostponed(str(error), FENCED_RETRY_S)
        except OSError as error:
            raise TaskFailedError(
                FailureCause.ERROR,
                f"no runner could be started for attempt {ref}: {error}; check the worker's host",
                blames_host=True,
            ) from error
        return JobHandle(ref, metadata, job.lease_until_s)

    async def poll(self, jobs: Collection[JobHandle], timeout_s: float) -> Mapping[AttemptRef, JobStatus]:
        exit_tasks = {job.ref: await self._get_exit_task(job.ref) for job in jobs}
        if not timeout_s:
            states = await asyncio.gather(*itertools.starmap(self._get_current_state, exit_tasks.items()))
            return dict(zip(exit_tasks, states, strict=True))
        if waiting := {exit_task for exit_task in exit_tasks.values() if exit_task is not None}:
            await asyncio.wait(waiting, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)
        else:
            await asyncio.sleep(timeout_s)
        return {ref: _get_state(exit_task) for ref, exit_task in exit_tasks.items()}

    def open_output(self, job: JobHandle) -> JobOutputReader:
        return LocalOutputReader(self.get_attempt_dir(job.ref))

    async def extend_lease(self, job: JobHandle, lease_until_s: float) -> None:
        try:
            await asyncio.to_thread(disk.write_lease, self.get_attempt_dir(job.ref), lease_until_s)
        except FileNotFoundError:
            pass  # The attempt was cleaned up, or the job removed its directory.
        # The next extension may succeed. Otherwise the job is suspended when its current lease expires.
        except OSError as error:
            log.warning("cannot write a job's lease file", attempt=str(job.ref), error=str(error))

    async def kill(self, job: JobHandle, reason: Literal["cancelled", "revoked"]) -> None:
        if await self._is_fenced():
            return
        if job.ref not in self._kill_timers:
            self._kill_timers[job.ref] = asyncio.get_running_loop().call_later(STOP_TIMEOUT_S, self._kill, job.ref)
        await asyncio.to_thread(disk.request_stop, self.get_attempt_dir(job.ref), reason, self._runners.get(job.ref))

    async def list_jobs(self) -> Sequence[JobHandle]:
        return await asyncio.to_thread(lambda: list(disk.iter_attempts(self._attempts)))

    async def clean_up(self, job: JobHandle) -> None:
        if await self._is_fenced():
            return
        self._runners.pop(job.ref, None)
        for handle in (self._kill_timers.pop(job.ref, None), self._exit_tasks.pop(job.ref, None)):
            if handle is not None:
                handle.cancel()
        await asyncio.to_thread(self._remove, self.get_attempt_dir(job.ref))

    def close(self) -> None:
        """End the target's helper process and threads, for a process that outlives its worker. Jobs continue."""
        for exit_task in self._exit_tasks.values():
            exit_task.cancel()
        for pool in (self._runner_pool, *self._preloaded_pools.values()):
            pool.close()
        self._write_pool.shutdown()

    def get_attempt_dir(self, ref: AttemptRef) -> Path:
        """Return the directory that holds an attempt's files, which `warrener.targets.runner` describes."""
        return self._attempts / ref.file_name

    async def _is_fenced(self) -> bool:
        return self._lease_dir is not None and await asyncio.to_thread(self._lease_dir.is_fenced)

    def _remove(self, directory: Path) -> None:
        disk.remove_attempt_dir(directory)
        if self._cgroups is not None:
            self._cgroups.remove(directory.name)

    async def _get_exit_task(self, ref: AttemptRef) -> _ExitTask | None:
        """Return the asyncio task that waits for a job to finish, or `None` if the job was never started."""
        runner = self._runners.get(ref)
        if runner is None:
            directory = self.get_attempt_dir(ref)
            if ref not in self._kill_timers and not await asyncio.to_thread(disk.has_runner, directory):
                return None
            try:
                runner = self._runners.setdefault(
                    ref, await asyncio.to_thread(disk.get_runner_or_block_start, directory)
                )
            except OSError as error:
                return asyncio.create_task(_report_unknown_after_delay(error))
        exit_task = self._exit_tasks.get(ref)
        if exit_task is None:
            exit_task = self._exit_tasks[ref] = asyncio.create_task(self._wait_for_exit(ref, runner))
        return exit_task

    async def _get_current_state(self, ref: AttemptRef, exit_task: _ExitTask | None) -> JobStatus:
        """Return a job's current status. If its runner has already exited, wait for `exit_task` to get the result."""
        try:
            if exit_task is not None and not is_alive(self._runners.get(ref, NO_PROCESS)):
                await asyncio.wait([exit_task])
        except OSError as error:
            return _build_unknown_state(error)
        return _get_state(exit_task)

    def _follow_runner(
        self, ref: AttemptRef, runner: ProcessIdentity, pool: RunnerPool, connection: socket.socket
    ) -> None:
        """Start the asyncio task that waits for a job which this process has started. The task owns the socket."""
        if ref in self._exit_tasks:  # A concurrent poll has already found the runner through its record.
            connection.close()
            return
        is_released = False

        async def wait_for_report() -> JobFinished | JobLost | JobStatusUnknown:
            nonlocal is_released
            ended = disk.parse_exit_report(await _receive(connection))
            if ended is None or ref in self._kill_timers:  # A signal for this job may still be on its way.
                connection.close()
                return await self._wait_for_exit(ref, runner)
            self._runners[ref] = NO_PROCESS
            is_released = True
            pool.release(connection)
            return ended

        self._runners[ref] = runner
        exit_task = self._exit_tasks[ref] = asyncio.create_task(wait_for_report())
        exit_task.add_done_callback(lambda _: None if is_released else connection.close())

    async def _wait_for_exit(
        self, ref: AttemptRef, runner: ProcessIdentity
    ) -> JobFinished | JobLost | JobStatusUnknown:
        try:
            await wait_for_exit(runner)
            return await asyncio.to_thread(disk.resolve_final_state, self.get_attempt_dir(ref), runner)
        except OSError as error:
            unknown = await _report_unknown_after_delay(error)
            self._exit_tasks.pop(ref, None)
            return unknown

    def _kill(self, ref: AttemptRef) -> None:
        runner = self._runners.get(ref)
        if runner is not None and is_alive(runner):
            log.warning("job did not stop in time, killing its runner", attempt=str(ref))
            send_signal(runner, signal.SIGKILL)

    async def _choose_pool(self, job: Job) -> RunnerPool:
        """Return the pool whose server has the job's libraries, or else the one that executes commands."""
        if job.preload is None or not system.SUPPORTS_FORK_SERVERS:
            return self._runner_pool
        env = {name: value for name, value in job.env.items() if not name.startswith(_ATTEMPT_PREFIXES)}
        env["SHLVL"] = env.get("SHLVL", "").lstrip("0") or "1"  # Otherwise bash would run ~/.bashrc for the socket.
        env["WARRENER_PRELOAD"] = json.dumps([str(FORK_SERVER_SCRIPT), str(self._attempts), job.preload])
        pools = self._preloaded_pools
        key = (*job.argv, frozenset(env.items()))
        if key not in pools and len(pools) >= MAX_PRELOADED_POOLS:
            unused = next((other for other, pool in pools.items() if not pool.is_starting), None)
            if unused is None:
                return self._runner_pool
            pools.pop(unused).retire()
        pool = pools[key] = pools.pop(key) if key in pools else RunnerPool(self._attempts, job.argv, env)
        return pool if await pool.start_server() else self._runner_pool

    async def _launch(self, ref: AttemptRef, directory: Path, job: Job) -> None:
        """Give an attempt to a runner, and wait until it or a competing runner has taken the job."""
        reply = b""
        for reuse in (True, False, False):  # An idle runner or the fork server may exit while handling the request.
            pool = await self._choose_pool(job)
            with disk.open_secrets_pipe(job) as secrets:
                connection = pool.submit(directory, secrets, reuse=reuse)
            with contextlib.ExitStack() as cleanup:
                cleanup.enter_context(connection)
                reply = await self._wait_for_claim(directory, pool, connection)
                if (record := disk.parse_runner_record(reply)) is not None:
                    cleanup.pop_all()
                    self._follow_runner(ref, record, pool, connection)
                    return
            if await asyncio.to_thread(disk.has_runner, directory):
                return
        reason = reply.decode(errors="replace") or await asyncio.to_thread(disk.read_runner_log_tail, directory)
        raise OSError(f"the runner exited immediately: {reason or 'see the worker log'}")

    async def _wait_for_claim(self, directory: Path, pool: RunnerPool, connection: socket.socket) -> bytes:
        """Return a runner's first reply, which is empty if it exited without one."""
        try:
            async with asyncio.timeout(START_TIMEOUT_S):
                return await _receive(connection)
        except TimeoutError:
            pool.kill()
            runner = await asyncio.to_thread(disk.get_runner_or_block_start, directory)
            if runner.pid == 0 and await asyncio.to_thread(disk.read_exit_status, directory) is None:
                raise OSError(f"the runner did not start within {START_TIMEOUT_S:g} s and was abandoned") from None
            return b""


async def stop_all_jobs(attempts: Path, is_selected: Callable[[JobHandle], bool] = lambda _: True) -> list[AttemptRef]:
    """Stop the running jobs in an attempts directory, and wait until they have ended. Their worker must have stopped.

    Returns:
        Their attempts. The next worker reports these as lost, so their tasks run again.
    """
    target = LocalTarget(attempts)
    selected = filter(is_selected, await target.list_jobs())
    jobs = [job for job in selected if disk.is_running(target.get_attempt_dir(job.ref))]
    refs = [job.ref for job in jobs]
    for job in jobs:
        await target.kill(job, "revoked")
    while jobs:
        states = await target.poll(jobs, STOP_TIMEOUT_S)
        jobs = [job for job in jobs if isinstance(states[job.ref], JobActive)]
    return refs


def _reject_parallel_job(job: Job) -> None:
    for name, number in (("nodes", job.resources.nodes), ("tasks", job.resources.tasks)):
        if (number or 1) > 1:
            message = (
                f"the job requests {number} {name}, but its worker has no batch system; choose a `target` that has one"
            )
            raise TaskFailedError(FailureCause.REJECTED, message)


def _prepare_attempt(
    directory: Path, job: Job, metadata: str, cgroups: CgroupManager | None, lease_dir: FailoverLeaseDirectory | None
) -> bool:
    """Create an attempt's directory and cgroups if needed, and return whether a runner process already has the job."""
    if disk.has_runner(directory):
        return True
    if job.container is None and (argv := remove_shell_fallback(job.argv)) is not job.argv:
        has_bash = find_program("bash", {**job.env, **job.secrets}.get("PATH", "")).startswith("/")
        job = replace(job, argv=argv) if has_bash else job
    cgroup_dirs = cgroups.create(directory.name, job.resources) if cgroups else ()
    # A power failure ends a job's lease, so its task is retried whether or not the directory survives.
    sync = math.isinf(job.lease_until_s)
    if disk.create_attempt_dir(directory, job, metadata, cgroup_dirs, lease_dir=lease_dir, sync=sync, has_pipe=True):
        return False
    taken = disk.has_runner(directory)
    if not taken:
        disk.write_lease(directory, job.lease_until_s)
    return taken


async def _report_unknown_after_delay(error: OSError) -> JobStatusUnknown:
    await asyncio.sleep(_RETRY_DELAY_S)  # An immediate retry would fail in the same way.
    return _build_unknown_state(error)


def _build_unknown_state(error: OSError) -> JobStatusUnknown:
    """Return the status of a job whose runner cannot be inspected, for example for lack of file descriptors."""
    return JobStatusUnknown(f"cannot inspect the job's runner: {error}")


def _get_state(exit_task: _ExitTask | None) -> JobStatus:
    if exit_task is None:
        return JobActive("queued", "not started yet")
    if not exit_task.done():
        return JobActive("running")
    return JobLost("the job is no longer tracked") if exit_task.cancelled() else exit_task.result()
