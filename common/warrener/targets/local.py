"""The local target, which runs each job on this host under a runner process. Runners outlive the worker.

Each attempt has a directory, whose files are listed in `warrener.runner`. The directory is created atomically,
by a rename, before anything runs, and the runner's record is created in it at most once. Together they determine the
attempt's state:

    no directory                       the attempt is unknown
    directory, no record               it has only been prepared, so it is safe to start
    record, process in the directory   it is running
    record and exit.json               it has finished
    record, no process, no exit.json   its runner was killed; kill any leftover processes and never restart it

If both the record and the file `unstarted` are missing, the record counts as damaged.

That is the form of every job that is running. A job with a lease usually starts in a list, though, whose runner gives
it its directory only in its turn, and records its end in a journal if it was quick; see `warrener.runner.job_list`.

Runners are forked by a helper process and reused for later jobs, as described in `warrener.runner.fork_server`.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import pickle
import signal
import socket
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Literal

import structlog

from warrener.core.concurrency import Batcher
from warrener.core.errors import FailureCause, FencedError, TaskFailedError
from warrener.core.system.supervision import SUPPORTS_FORK_SERVERS
from warrener.fs.tree_removal import remove_trees
from warrener.model.ids import AttemptRef, RunId
from warrener.runner.protocol import DONE, NO_ATTEMPT, encode_request
from warrener.targets import attempt_creation
from warrener.targets import attempt_dir as disk
from warrener.targets.active_worker_lease import FENCED_RETRY_S, FailoverLeaseDirectory
from warrener.targets.attempt_creation import encode_variables, prepare_local_attempt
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
from warrener.targets.function_pools import FunctionPools
from warrener.targets.job_lists import JobList, ListMember
from warrener.targets.list_launcher import STEP_MODULES, ListLauncher, LongJob, parse_end
from warrener.targets.list_recovery import recover_lists, wait_for_lists
from warrener.targets.output_reader import LocalOutputReader
from warrener.targets.processes import NO_PROCESS, ProcessIdentity, is_alive, send_signal, wait_for_exit
from warrener.targets.runner_pool import START_TIMEOUT_S, CommandPool, RunnerPool, build_start_error, receive_reply

MAX_CONCURRENT_STARTS = 50
"""The socket to the fork server can buffer only a few hundred messages."""
MAX_CONCURRENT_WRITES = 24
"""Creating an attempt may wait for an fsync, and concurrent fsyncs share one write of the file system's journal."""
STOP_TIMEOUT_S = 45.0
"""A runner that has not stopped its job after this long is killed. It is hung, or the job has suspended it."""
_RETRY_DELAY_S = 1.0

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
        self._has_steps = lease_dir is None and SUPPORTS_FORK_SERVERS
        """Whether the runners of commands can do file work for the worker."""
        self._runner_pool = CommandPool(self._attempts, STEP_MODULES if self._has_steps else ())
        self._function_pools = FunctionPools(self._attempts)
        self._lists = ListLauncher(self._attempts, cgroups, self._follow_long_job)
        self._removals = Batcher(self.remove_trees)
        self._start_semaphore = asyncio.Semaphore(MAX_CONCURRENT_STARTS)
        self._write_pool = ThreadPoolExecutor(MAX_CONCURRENT_WRITES, "attempt-writer")

    def start_early(self) -> None:
        """Start the fork server, so that the first job need not wait for its imports."""
        with contextlib.suppress(OSError):  # That job then reports the error.
            self._runner_pool.start_server()

    async def wait_for_imports(self, job: Job) -> bool:
        """Wait until a function job could start at once. Unlike `start`, this can be cancelled.

        Returns:
            False if an import has exceeded `IMPORT_TIMEOUT_S`, so that the job has to repeat it.
        """
        return not (await self._function_pools.choose(job)).is_import_overdue

    def release_imports(self, run: RunId) -> None:
        """Free the processes from which the calls of a run are forked."""
        self._function_pools.release_run(run)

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
            prepare = partial(prepare_local_attempt, directory, job, metadata, self._cgroups, self._lease_dir)
            if not await asyncio.get_running_loop().run_in_executor(self._write_pool, prepare):
                async with self._start_semaphore:
                    await self._launch(ref, directory, job)
        except FencedError as error:
            return JobPostponed(str(error), FENCED_RETRY_S)
        except OSError as error:
            raise build_start_error(f"attempt {ref}", error) from error
        return JobHandle(ref, metadata, job.lease_until_s)

    async def start_listed(
        self, ref: AttemptRef, job: Job, job_list: JobList, *, metadata: str
    ) -> asyncio.Future[JobHandle | None]:
        """Add a new job that has a lease, and no container, sandbox or checkpoint, to a list.

        Returns:
            A future that must not be cancelled. It gets the job's handle when the job has ended or has turned out not
            to be quick, or `None` if it has not started and can be started again. Its errors are those of `start`.
        """
        _reject_parallel_job(job)
        reject_target_config(job)
        pool = (await self._function_pools.choose(job)).pool or self._runner_pool
        member = ListMember(ref, job, metadata, pool, asyncio.get_running_loop().create_future())
        has_steps = self._has_steps and pool is self._runner_pool
        job_list.join(member, partial(self._lists.run, job_list, has_steps=has_steps))
        return member.started

    async def recover_lists(self, is_own: Callable[[JobHandle], bool]) -> Sequence[JobHandle]:
        """Make the lists of a worker that has ended known to `list_jobs`. Return their jobs that have never started."""
        return await asyncio.to_thread(recover_lists, self._attempts, is_own)

    async def poll(self, jobs: Collection[JobHandle], timeout_s: float) -> Mapping[AttemptRef, JobStatus]:
        if ended := {job.ref: job.ended for job in jobs if job.ended is not None}:
            return {**await self.poll([job for job in jobs if job.ended is None], 0), **ended}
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
        return self._lists.open_output(job.ref) or LocalOutputReader(self.get_attempt_dir(job.ref))

    async def extend_lease(self, job: JobHandle, lease_until_s: float) -> None:
        if job.ended is not None:
            return
        try:
            await asyncio.to_thread(attempt_creation.write_lease, self.get_attempt_dir(job.ref), lease_until_s)
        except FileNotFoundError:
            pass  # The attempt was cleaned up, or the job removed its directory.
        # The next extension may succeed. Otherwise the job is suspended when its current lease expires.
        except OSError as error:
            log.warning("cannot write a job's lease file", attempt=str(job.ref), error=str(error))

    async def kill(self, job: JobHandle, reason: Literal["cancelled", "revoked"]) -> None:
        if job.ended is not None or await self._is_fenced():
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
        directory = self.get_attempt_dir(job.ref)
        if not await self._lists.forget(job.ref):
            await self._removals.add(str(directory))
        if self._cgroups is not None:
            await asyncio.to_thread(self._cgroups.remove, directory.name)

    async def remove_trees(self, paths: Sequence[str]) -> None:
        """Remove some directories, by their absolute paths, without using this process's core. Raises `OSError`."""
        remove = partial(remove_trees, paths)
        with contextlib.suppress(OSError):
            if self._has_steps:
                connection = self._runner_pool.submit(NO_ATTEMPT, pickle.dumps(remove), reuse=True)
                with contextlib.ExitStack() as cleanup:
                    if await receive_reply(cleanup.enter_context(connection)) == DONE.encode():
                        cleanup.pop_all()
                        self._runner_pool.release(connection)
                        return
        await asyncio.to_thread(remove)

    def close(self) -> None:
        """End the target's helper process and threads, for a process that outlives its worker. Jobs continue."""
        for exit_task in self._exit_tasks.values():
            exit_task.cancel()
        self._runner_pool.close()
        self._function_pools.close()
        self._write_pool.shutdown()

    def get_attempt_dir(self, ref: AttemptRef) -> Path:
        """Return the directory that holds an attempt's files, which `warrener.runner` describes."""
        return self._attempts / ref.file_name

    async def _is_fenced(self) -> bool:
        return self._lease_dir is not None and await asyncio.to_thread(self._lease_dir.is_fenced)

    async def _get_exit_task(self, ref: AttemptRef) -> _ExitTask | None:
        """Return the asyncio task that waits for a job to finish, or `None` if the job was never started."""
        runner = self._runners.get(ref)
        if runner is None:
            directory = self.get_attempt_dir(ref)
            if ref not in self._kill_timers and not await asyncio.to_thread(attempt_creation.has_runner, directory):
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

    def _follow_long_job(self, job: LongJob) -> None:
        async def read_end() -> JobFinished | None:
            ended = parse_end(await job.replies.read())
            return ended[1].status if ended and await job.replies.read() == DONE.encode() else None

        self._follow_runner(job.ref, job.runner, job.pool, job.replies.connection, read_end)

    def _follow_runner(
        self, ref: AttemptRef, runner: ProcessIdentity, pool: RunnerPool, connection: socket.socket,
        read_end: Callable[[], Awaitable[JobFinished | None]],
    ) -> None:  # fmt: skip
        """Start the asyncio task that waits for a job which this process has started. The task owns the socket.

        `read_end` returns the job's status, or `None` if the runner exits instead of taking another request.
        """
        if ref in self._exit_tasks:  # A concurrent poll has already found the runner through its record.
            connection.close()
            return
        is_released = False

        async def wait_for_report() -> JobFinished | JobLost | JobStatusUnknown:
            nonlocal is_released
            ended = await read_end()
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

    async def _launch(self, ref: AttemptRef, directory: Path, job: Job) -> None:
        """Give an attempt to a runner, and wait until it or a competing runner has taken the job."""
        request = encode_request(encode_variables(job.env), encode_variables(job.secrets))
        reply = b""
        for reuse in (True, False, False):  # An idle runner or the fork server may exit while handling the request.
            pool = (await self._function_pools.choose(job)).pool or self._runner_pool
            connection = pool.submit(os.fsencode(directory), request, reuse=reuse)
            with contextlib.ExitStack() as cleanup:
                cleanup.enter_context(connection)
                reply = await self._wait_for_claim(directory, pool, connection)
                if (record := disk.parse_runner_record(reply)) is not None:
                    cleanup.pop_all()
                    self._follow_runner(ref, record, pool, connection, partial(_read_exit_report, connection))
                    return
            if await asyncio.to_thread(attempt_creation.has_runner, directory):
                return
        reason = reply.decode(errors="replace") or await asyncio.to_thread(disk.read_runner_log_tail, directory)
        raise OSError(f"the runner exited immediately: {reason or 'see the worker log'}")

    async def _wait_for_claim(self, directory: Path, pool: RunnerPool, connection: socket.socket) -> bytes:
        """Return a runner's first reply, which is empty if it exited without one."""
        try:
            async with asyncio.timeout(START_TIMEOUT_S):
                return await receive_reply(connection)
        except TimeoutError:
            connection.close()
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
    await asyncio.to_thread(wait_for_lists, attempts, is_selected)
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


async def _read_exit_report(connection: socket.socket) -> JobFinished | None:
    return disk.parse_exit_report(await receive_reply(connection))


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
