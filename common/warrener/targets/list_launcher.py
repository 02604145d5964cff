"""Gives lists of jobs to runners, follows them, and keeps the results of the jobs that have no attempt directory."""

from __future__ import annotations

import asyncio
import os
import secrets
import signal
import socket
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import NamedTuple

from warrener.core.concurrency import Batcher
from warrener.model.ids import AttemptRef
from warrener.runner import list_journal
from warrener.runner.list_journal import split_line
from warrener.runner.list_request import START_LIST, ListedJob, encode_list_request
from warrener.runner.protocol import DONE
from warrener.targets import attempt_dir
from warrener.targets.attempt_creation import describe_listed_job, stage_with_files
from warrener.targets.base import JobFinished, JobHandle, JobLost
from warrener.targets.cgroups import CgroupManager
from warrener.targets.job_lists import JobList, ListMember
from warrener.targets.list_recovery import settle_journal, update_journals
from warrener.targets.list_steps import ListSteps
from warrener.targets.output_reader import MemoryOutputReader
from warrener.targets.processes import ProcessIdentity, send_signal
from warrener.targets.runner_pool import START_TIMEOUT_S, ReplyReader, RunnerPool, build_start_error

STEP_MODULES = ("warrener.targets.attempt_creation", "warrener.targets.list_steps", "warrener.files.workspace")
"""What a runner needs for the `stage` and the `collect` of its jobs."""


class LongJob(NamedTuple):
    """A job of a list that is still running, and has its attempt directory. The next two `replies` tell of its end."""

    ref: AttemptRef
    runner: ProcessIdentity
    replies: ReplyReader
    pool: RunnerPool


class EndedJob(NamedTuple):
    """A job that its runner has reported. Without a `result`, its output is in its attempt directory."""

    status: JobFinished
    result: bytes | None
    log: bytes


@dataclass(slots=True, eq=False)
class _JournalUse:
    """A journal, with the numbers of the jobs for which it is still needed."""

    path: Path
    needed: set[int] = field(default_factory=set)


class ListLauncher:
    """Runs the lists of one `LocalTarget`.

    Args:
        attempts: The parent of the attempt directories.
        cgroups: Enforces the jobs' resource limits.
        on_long: Takes over a job that is not quick.

    Attributes:
        ended: The jobs that have been reported with their lists, until they are forgotten.
    """

    def __init__(self, attempts: Path, cgroups: CgroupManager | None, on_long: Callable[[LongJob], None]) -> None:
        self._attempts = attempts
        self._cgroups = cgroups
        self._on_long = on_long
        self.ended: dict[AttemptRef, EndedJob] = {}
        self._recorded: dict[AttemptRef, tuple[_JournalUse, int]] = {}
        self._updates = Batcher(_update_journals)

    def open_output(self, ref: AttemptRef) -> MemoryOutputReader | None:
        """Return a reader for the output of a job that has no attempt directory."""
        job = self.ended.get(ref)
        return None if job is None or job.result is None else MemoryOutputReader(job.log, job.result)

    async def forget(self, ref: AttemptRef) -> bool:
        """Remove the records of a job, and return whether that was all that it had."""
        job = self.ended.pop(ref, None)
        if (recorded := self._recorded.pop(ref, None)) is not None:
            await self._updates.add((recorded[0], [recorded[1]]))
        return job is not None and job.result is not None

    async def run(self, job_list: JobList, members: Sequence[ListMember], *, has_steps: bool) -> None:
        """Run a list, and give each job that has started its handle. With `has_steps`, its runner stages the jobs."""
        journal = _JournalUse(self._attempts / f"{list_journal.PREFIX}{secrets.token_hex(8)}")
        has_slot = job_list.may_start.is_set()
        members, request = await asyncio.to_thread(self._prepare, members, has_steps=has_steps, has_slot=has_slot)
        journal.needed.update(range(len(members)))
        for reuse in (True, False) if members else ():  # An idle runner may exit before it reads the request.
            if job_list.is_closed:
                return
            with ExitStack() as cleanup:
                pool = members[0].pool
                try:
                    connection = cleanup.enter_context(pool.submit(os.fsencode(journal.path), request, reuse=reuse))
                except OSError:
                    return  # Each job gets the error when it is started on its own.
                job_list.on_close = partial(_stop_starting, connection)
                replies = ReplyReader(connection)
                line = await _read_in_time(replies)
                if line is None:
                    pool.kill()
                    reason = f"the runner did not start within {START_TIMEOUT_S:g} s and was abandoned"
                    raise build_start_error("the job", reason)
                if (runner := attempt_dir.parse_runner_record(line)) is not None:
                    if not has_slot:
                        await _send_slot(job_list, connection)
                    if await self._follow(job_list, members, journal, runner, replies):
                        cleanup.pop_all()
                    return

    def _prepare(
        self, members: Sequence[ListMember], *, has_steps: bool, has_slot: bool
    ) -> tuple[list[ListMember], bytes]:
        """Return the jobs that can be listed, and their request. This blocks."""
        ready = []
        jobs = list[ListedJob]()
        stages = list[Callable[[], None]]()
        for member in members:
            directory = self._attempts / member.ref.file_name
            stage = stage_with_files(member.job)
            with suppress(Exception):  # The job gets the error when it is started on its own.
                if not os.access(directory, os.F_OK):
                    if not has_steps:
                        stage()
                    jobs.append(describe_listed_job(directory, member.job, member.metadata, self._cgroups))
                    stages.append(stage)
                    ready.append(member)
        steps = ListSteps(stages, [member.job.collect for member in ready]) if has_steps else None
        return ready, encode_list_request(jobs, steps, has_slot=has_slot)

    async def _follow(
        self, job_list: JobList, members: Sequence[ListMember], journal: _JournalUse, runner: ProcessIdentity,
        replies: ReplyReader,
    ) -> bool:  # fmt: skip
        """Pass on the replies of a runner that has taken a list. Return whether its connection is still in use."""
        pool = members[0].pool
        while True:
            line = await _read_in_time(replies)
            if (ended := parse_end(line or b"")) is not None and ended[0] < len(members):
                self._add_ended(members[ended[0]], journal, *ended)
                continue
            match split_line(line or b""):
                case [list_journal.IDLE]:
                    job_list.on_idle()
                case [list_journal.LONG, number]:
                    job_list.on_close = lambda: None
                    self._on_long(LongJob(members[int(number)].ref, runner, replies, pool))
                    _set_started(members[int(number)])
                    await self._release_journal(members, journal)
                    return True
                case _ if line == DONE.encode():
                    job_list.on_close = lambda: None
                    if is_reusable := not job_list.is_closed:
                        pool.release(replies.connection)
                    await self._release_journal(members, journal)
                    return is_reusable
                case _:
                    break
        if line is None:
            send_signal(runner, signal.SIGKILL)
        await self._settle(members, journal)
        return False

    async def _settle(self, members: Sequence[ListMember], journal: _JournalUse) -> None:
        """Find out what has become of the jobs of a runner that has died."""
        known = {number for number, member in enumerate(members) if member.started.done()}

        def list_started() -> list[tuple[ListMember, bool]]:
            others = {*range(len(members))} - known - {*settle_journal(journal.path, known).list_unstarted()}
            return [(members[n], (self._attempts / members[n].ref.file_name).exists()) for n in sorted(others)]

        for member, has_directory in await asyncio.to_thread(list_started):
            _set_started(member, None if has_directory else JobLost("the runner of the job's list has died"))
        await self._release_journal(members, journal)

    def _add_ended(self, member: ListMember, journal: _JournalUse, number: int, job: EndedJob) -> None:
        self.ended[member.ref] = job
        if job.result is not None:
            self._recorded[member.ref] = journal, number
        _set_started(member, job.status)

    async def _release_journal(self, members: Sequence[ListMember], journal: _JournalUse) -> None:
        """Forget the jobs of which a journal has no result, before any of them can start elsewhere."""
        recorded = {number for number, member in enumerate(members) if member.ref in self._recorded}
        if others := journal.needed - recorded:
            await self._updates.add((journal, [*others]))


def parse_end(line: bytes) -> tuple[int, EndedJob] | None:
    """Return the number of a job and how it has ended, or `None` if a line does not say that."""
    match split_line(line):
        case [list_journal.END, number, report, result, log, collected]:
            if (status := attempt_dir.parse_exit_report(report)) is not None:
                status = replace(status, collected=collected.decode()) if collected else status
                data = None if result == list_journal.IN_DIRECTORY else bytes.fromhex(result.decode())
                return int(number), EndedJob(status, data, bytes.fromhex(log.decode()))
    return None


def _set_started(member: ListMember, ended: JobFinished | JobLost | None = None) -> None:
    if not member.started.done():
        member.started.set_result(JobHandle(member.ref, member.metadata, member.job.lease_until_s, ended))


async def _send_slot(job_list: JobList, connection: socket.socket) -> None:
    await job_list.may_start.wait()
    if not job_list.is_closed:
        with suppress(OSError):  # The runner has died, which its next reply shows.
            connection.send(START_LIST)


def _stop_starting(connection: socket.socket) -> None:
    with suppress(OSError):
        connection.shutdown(socket.SHUT_WR)


async def _read_in_time(replies: ReplyReader) -> bytes | None:
    """Return the next line, or `None` if the runner hangs."""
    if replies.has_line:
        return await replies.read()
    with suppress(TimeoutError):
        async with asyncio.timeout(START_TIMEOUT_S):
            return await replies.read()
    return None


async def _update_journals(updates: Sequence[tuple[_JournalUse, Sequence[int]]]) -> None:
    numbers: dict[_JournalUse, list[int]] = {}
    for journal, forgotten in updates:
        journal.needed.difference_update(forgotten)
        numbers.setdefault(journal, []).extend(forgotten)
    changes = {journal.path: forgotten if journal.needed else None for journal, forgotten in numbers.items()}
    await asyncio.to_thread(update_journals, changes)
