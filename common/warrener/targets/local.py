"""This host as a target: each job under a runner process of its own, which outlives the worker.

An attempt is a folder (`warrener.targets.runner` lists its files). It appears whole, by a rename, before anything runs;
the runner's record in it appears at most once. These two decide the state of an attempt. A record that is missing
although the file `unstarted` is gone counts as damaged:

    no folder                       never heard of it
    folder, no record               intent only: starting it is safe
    record, its process lives       it runs
    record and end.json             it ended
    record, no process, no end      its runner was killed: end what is left of it, never start it again

The starter: a process beside each worker, from which the runners of its jobs are forked.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import signal
import socket
import sys
import weakref
from collections.abc import Collection, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Literal

import structlog

from warrener.core.errors import Cause, Fenced, TaskFailed
from warrener.core.ids import AttemptRef
from warrener.fs.job_files import is_full
from warrener.targets import attempt_dir as disk
from warrener.targets.base import FULL, CannotTell, Ended, Job, Lost, Postponed, Recorded, Seen, Started, State
from warrener.targets.cgroups import ControlGroups
from warrener.targets.failover import AGAIN_S, KeeperFolder
from warrener.targets.output_reader import RecordReader
from warrener.targets.processes import NOBODY, Process, lives, readable, tell
from warrener.targets.processes import ended as process_ended

PROGRAM = Path(__file__).with_name("starter_program.py")


class Starter:
    """Has runners forked. Its process begins with the first one, and anew whenever it has ended."""

    def __init__(self, attempts: Path) -> None:
        self._attempts = attempts
        self._asking: socket.socket | None = None
        self._pids: set[int] = set()

    def fork(self, folder: Path, given: int, told: int) -> None:
        """Have a runner forked for an attempt. It reads secrets from `given`, and writes its record to `told`.

        Both are closed without a word if the process ends first. Raises OSError.
        """
        message = [os.fsencode(folder)], [given, told]
        if self._asking is not None:
            with contextlib.suppress(BrokenPipeError, ConnectionResetError):  # then it has ended
                socket.send_fds(self._asking, *message)
                return
            self._hang_up()
        self._asking = self._begin()
        socket.send_fds(self._asking, *message)

    def kill(self) -> None:
        """End a process that hangs. Those who wait for it learn that by their descriptors."""
        self._hang_up()
        self._reap()
        for pid in self._pids:
            os.kill(pid, signal.SIGKILL)  # it was not waited for: the number is still its own

    def _hang_up(self) -> None:
        if self._asking is not None:
            self._asking.close()
            self._asking = None

    def _begin(self) -> socket.socket:
        self._reap()
        ours, its = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        weakref.finalize(self, ours.close)
        with its:
            ours.setblocking(False)
            pid = os.posix_spawn(
                sys.executable,
                [sys.executable, "-I", "-S", str(PROGRAM), str(self._attempts)],
                {},  # no variable of the worker: one may hold a password
                file_actions=[
                    (os.POSIX_SPAWN_DUP2, its.fileno(), 0),
                    (os.POSIX_SPAWN_OPEN, 1, os.devnull, os.O_WRONLY, 0),
                ],
                setsid=True,
                setsigmask=[],
                setsigdef=[signal.SIGTERM, signal.SIGINT, signal.SIGQUIT, signal.SIGHUP, signal.SIGCHLD],
            )
        self._pids.add(pid)
        return ours

    def _reap(self) -> None:
        for pid in tuple(self._pids):
            try:
                gone = os.waitpid(pid, os.WNOHANG)[0]
            except ChildProcessError:
                gone = pid
            if gone:
                self._pids.discard(pid)


STARTING_AT_ONCE = 50
"""The socket to the starter has room for some hundred messages."""
WRITING_AT_ONCE = 24
"""Intents wait for the disk, and those that wait together share a write of the file system's journal."""
START_WITHIN_S = 30.0
"""A runner that takes longer hangs, as on a dead file system; the attempt then never starts."""

END_WITHIN_S = 45.0
"""A runner that does not end its job within this time was frozen by the job or hangs; it is killed."""
_AGAIN_S = 1.0
_End = asyncio.Task[Ended | Lost | CannotTell]

log = structlog.get_logger(__name__)


class LocalTarget:
    """Runs jobs on this host.

    `attempts` is the folder of the attempts' folders. `groups` hold jobs to their resources; without them, only each
    process of a job has limits. `keeper`: for jobs that are another host's, the name of their worker.
    """

    def __init__(self, attempts: Path, groups: ControlGroups | None = None, keeper: KeeperFolder | None = None) -> None:
        self._attempts, self._groups, self._keeper = attempts.absolute(), groups, keeper
        self._runners: dict[AttemptRef, Process] = {}
        """The runners of this life, as their pipes named them: a job could change their files."""
        self._ends: dict[AttemptRef, _End] = {}
        self._kills: dict[AttemptRef, asyncio.TimerHandle] = {}
        """The timers that kill runners which do not end their jobs."""
        self._starter = Starter(self._attempts)
        self._turns = asyncio.Semaphore(STARTING_AT_ONCE)
        self._writing = ThreadPoolExecutor(WRITING_AT_ONCE, "intents")

    async def start(self, ref: AttemptRef, job: Job, *, note: str) -> Started | Postponed:
        _refuse_what_needs_a_cluster(job)
        try:
            return await self._start(ref, job, note)
        except TaskFailed as error:
            if self._keeper is None or not is_full(error) or await asyncio.to_thread(self.folder_of(ref).exists):
                raise
            return FULL

    async def _start(self, ref: AttemptRef, job: Job, note: str) -> Started | Postponed:
        folder = self.folder_of(ref)
        try:
            loop = asyncio.get_running_loop()
            prepare = partial(_prepare, folder, job, note, self._groups, self._keeper)
            if not await loop.run_in_executor(self._writing, prepare):
                async with self._turns:
                    await self._launch(ref, folder, job)
        except Fenced as error:
            return Postponed(str(error), AGAIN_S)
        except OSError as error:
            raise TaskFailed(
                Cause.ERROR,
                f"no runner could be started for attempt {ref}: {error}; look at the worker's host",
                blames_host=True,
            ) from error
        return Started(ref, note, job.lease_until_s)

    async def look(self, jobs: Collection[Started], within_s: float) -> Mapping[AttemptRef, State]:
        ends = {job.ref: await self._end(job.ref) for job in jobs}
        if not within_s:
            return dict(zip(ends, await asyncio.gather(*itertools.starmap(self._now, ends.items())), strict=True))
        if waiting := {end for end in ends.values() if end is not None}:
            await asyncio.wait(waiting, timeout=within_s, return_when=asyncio.FIRST_COMPLETED)
        else:
            await asyncio.sleep(within_s)
        return {ref: _state(end) for ref, end in ends.items()}

    def recorded(self, job: Started) -> Recorded:
        return RecordReader(self.folder_of(job.ref))

    async def extend(self, job: Started, lease_until_s: float) -> None:
        try:
            await asyncio.to_thread(disk.write_lease, self.folder_of(job.ref), lease_until_s)
        except FileNotFoundError:
            pass  # it was forgotten, or the job has removed the folder
        except OSError as error:  # the next extension may succeed; otherwise the job ends with its present lease
            log.warning("the lease of a job cannot be written", attempt=str(job.ref), error=str(error))

    async def end(self, job: Started, reason: Literal["cancelled", "not yours"]) -> None:
        if await self._is_fenced():
            return
        if job.ref not in self._kills:
            self._kills[job.ref] = asyncio.get_running_loop().call_later(END_WITHIN_S, self._kill, job.ref)
        await asyncio.to_thread(disk.tell_to_stop, self.folder_of(job.ref), reason, self._runners.get(job.ref))

    async def found(self) -> Sequence[Started]:
        return await asyncio.to_thread(self._found)

    async def forget(self, job: Started) -> None:
        if await self._is_fenced():
            return
        self._runners.pop(job.ref, None)
        for kept in (self._kills.pop(job.ref, None), self._ends.pop(job.ref, None)):
            if kept is not None:
                kept.cancel()
        await asyncio.to_thread(self._remove, self.folder_of(job.ref))

    def folder_of(self, ref: AttemptRef) -> Path:
        """Return the folder with an attempt's files; `warrener.targets.runner` lists them."""
        return self._attempts / ref.file_name

    async def _is_fenced(self) -> bool:
        return self._keeper is not None and await asyncio.to_thread(self._keeper.is_fenced)

    def _remove(self, folder: Path) -> None:
        disk.remove(folder)
        if self._groups is not None:
            self._groups.remove(folder.name)

    def _found(self) -> list[Started]:
        return list(disk.attempts_in(self._attempts))

    async def _end(self, ref: AttemptRef) -> _End | None:
        """Return the wait for the end of a job; None if it was never started."""
        runner = self._runners.get(ref)
        if runner is None:
            folder = self.folder_of(ref)
            if ref not in self._kills and not await asyncio.to_thread(disk.has_runner, folder):
                return None
            try:
                runner = self._runners.setdefault(ref, await asyncio.to_thread(disk.record_of, folder))
            except OSError as error:
                return asyncio.create_task(_silence(error))
        end = self._ends.get(ref)
        if end is None:
            end = self._ends[ref] = asyncio.create_task(self._ended(ref, runner))
        return end

    async def _now(self, ref: AttemptRef, end: _End | None) -> State:
        """Return the state of a job at this moment; `end` is the wait for its end."""
        try:
            if end is not None and not lives(self._runners.get(ref, NOBODY)):
                await asyncio.wait([end])
        except OSError as error:
            return _cannot_tell(error)
        return _state(end)

    async def _ended(self, ref: AttemptRef, runner: Process) -> Ended | Lost | CannotTell:
        try:
            await process_ended(runner)
            ended = await asyncio.to_thread(disk.settle, self.folder_of(ref), runner)
        except OSError as error:
            silence = await _silence(error)
            self._ends.pop(ref, None)
            return silence
        return ended

    def _kill(self, ref: AttemptRef) -> None:
        runner = self._runners.get(ref)
        if runner is not None and lives(runner):
            log.warning("killing the runner of a job that does not end", attempt=str(ref))
            tell(runner, signal.SIGKILL)

    async def _launch(self, ref: AttemptRef, folder: Path, job: Job) -> None:
        """Start a runner, and wait until it, or another one, has the attempt."""
        said = b""
        for _ in range(2):  # the starter can die over it
            said = await self._asked(folder, job)
            record = disk.read_record(said)
            if record is not None:
                self._runners[ref] = record
                return
            if await asyncio.to_thread(disk.has_runner, folder):
                return
        why = said.decode(errors="replace") or await asyncio.to_thread(disk.last_words, folder)
        raise OSError(f"the runner ended at once: {why or 'the log of this worker may say why'}")

    async def _asked(self, folder: Path, job: Job) -> bytes:
        """Have a runner forked, and return what it says of itself; empty if it ended before."""
        told, tell = os.pipe()
        try:
            try:
                with disk.secrets_file(job) as secrets:
                    self._starter.fork(folder, secrets, tell)
            finally:
                os.close(tell)
            async with asyncio.timeout(START_WITHIN_S):
                await readable(told)
            return os.read(told, 200)
        except TimeoutError:
            self._starter.kill()
            if (await asyncio.to_thread(disk.record_of, folder)).pid == 0:
                raise OSError(f"the runner did nothing for {START_WITHIN_S:g} s; it will never start") from None
            return b""
        finally:
            os.close(told)


def _refuse_what_needs_a_cluster(job: Job) -> None:
    if job.options:
        says = f"it chooses a {min(job.options)}, and its worker has no batch system; remove `options`"
        raise TaskFailed(Cause.REFUSED, says)
    for name, number in (("nodes", job.resources.nodes), ("tasks", job.resources.tasks)):
        if (number or 1) > 1:
            says = f"it asks for {number} {name}, and its worker has no batch system; name a `target` that has one"
            raise TaskFailed(Cause.REFUSED, says)


def _prepare(folder: Path, job: Job, note: str, groups: ControlGroups | None, keeper: KeeperFolder | None) -> bool:
    """Write the intent down; return whether a runner has the attempt already."""
    if disk.has_runner(folder):
        return True
    made = groups.make(folder.name, job.resources) if groups else ()
    if disk.record_intent(folder, job, note, made, keeper=keeper):
        return False
    taken = disk.has_runner(folder)
    if not taken:
        disk.write_lease(folder, job.lease_until_s)
    return taken


async def _silence(error: OSError) -> CannotTell:
    await asyncio.sleep(_AGAIN_S)  # whoever asks again at once would hear the same
    return _cannot_tell(error)


def _cannot_tell(error: OSError) -> CannotTell:
    """Return the answer when no descriptor is left, say."""
    return CannotTell(f"its runner cannot be looked at: {error}")


def _state(end: _End | None) -> State:
    if end is None:
        return Seen("waiting", "it was not started yet")
    if not end.done():
        return Seen("running")
    return Lost("it was forgotten") if end.cancelled() else end.result()
