"""The batch target with pilots. An attempt that fits a pilot waits in a queue in the shared directory.

Such an attempt has the files that `target.py` describes, and two more:

    request    its `PilotRequest`; the entry in the queue is a link to this file
    released   the pilot creates this when none of the attempt's processes is left

Its `owner` names its pilot instead of a batch. Without an exit report, it is lost when it has been released or its
pilot is gone. A pilot's directory is removed only after that pilot has ended, so a task never runs twice at once.

Pilots take attempts without the worker's help, so they work through their queue while a laptop is asleep.

While that queue is long, nothing gains from an early report, so the files are read only once in each `batch_window_s`.
The attempts that have ended by then share their messages and commits, and so do those that replace them.

Jobs inherit the variables with which their pilot was submitted. A queue is therefore named after its project and a
digest of the worker's variables and settings. If these have changed after a restart, the old pilots only finish their
own queue, and whatever they leave in it is lost, so that it is queued again.
"""

from __future__ import annotations

import asyncio
import json
import math
import os
import re
import time
from collections import deque
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from hashlib import sha256
from pathlib import Path
from typing import Literal

import structlog

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.formats.sizes import format_binary_size
from warrener.fs.safe_io import open_directory, write_atomically
from warrener.model.ids import AttemptRef, TaskRef
from warrener.model.pilots import PilotConfig
from warrener.runner.batch import PILOT_MEMORY_MESSAGE
from warrener.runner.files import read_text, remove_file
from warrener.runner.protocol import EXTERNAL_STOP_MESSAGE
from warrener.targets import attempt_creation
from warrener.targets import attempt_dir as disk
from warrener.targets.active_worker_lease import FailoverLeaseDirectory
from warrener.targets.base import (
    NEVER_STARTED,
    Job,
    JobActive,
    JobFinished,
    JobHandle,
    JobLost,
    JobPostponed,
    JobStatus,
    JobStatusUnknown,
)
from warrener.targets.host_checks import get_base_env
from warrener_plugins.hpc.batch.base import BatchCommandRunner
from warrener_plugins.hpc.batch.pilot_group import PilotGroup, read_usage
from warrener_plugins.hpc.batch.pilot_script import PilotRequest, PilotSize
from warrener_plugins.hpc.batch.status_files import (
    AttemptStartEndMarkerWatcher,
    AttemptStatusFiles,
    deliver_secrets,
    read_status_files,
    save_verdict,
    try_block_start,
    try_stop_unclaimed,
)
from warrener_plugins.hpc.batch.submitter import DEFAULT_BATCH_TIMEOUTS, BatchSystemTimings
from warrener_plugins.hpc.batch.system import BatchSystem
from warrener_plugins.hpc.batch.target import STOP_POLL_INTERVAL_S, BatchTarget

log = structlog.get_logger(__name__)

_TIME_MARGIN = 0.1
"""The share of a pilot's time that is assumed at least for a job without a timeout, and that no job can count on."""
_MIN_POLL_S = 0.05
_CLOSE_TIMEOUT_S = 12.0
_MAX_EXCLUDED_TASKS = 10_000
_SESSION_PATTERN = re.compile(r"SSH_.*|XDG_SESSION_.*|KRB5CCNAME|DISPLAY|SHLVL|(OLD)?PWD|_")
"""The variables that differ with every login."""
_QUEUED = JobActive("queued")


@dataclass(slots=True, eq=False)
class _PilotAttempt:
    """An attempt that is waiting for a pilot, or that a pilot has claimed. Its files are next read at `read_at_s`."""

    ref: AttemptRef
    request: PilotRequest
    group: PilotGroup
    secrets: Mapping[str, str] | None = None
    state: JobActive | JobFinished | JobLost = _QUEUED
    pilot: str = ""
    arrived_s: float = field(default_factory=time.monotonic)
    read_at_s: float = 0.0


def compute_need(job: Job, size: PilotSize) -> PilotSize:
    """Return what a job takes of a pilot. Like a batch job, one that declares no memory gets its cores' share."""
    cpus = max(1, math.ceil(job.resources.cpus or 1))
    main_s = job.timeout_s or max(job.expected_max_s or 0, _TIME_MARGIN * size.time_s)
    time_s = main_s + (job.after.timeout_s if job.after else 0)
    memory_bytes = job.resources.memory_bytes or size.memory_bytes * cpus // size.cpus
    return PilotSize(cpus, memory_bytes, job.resources.gpus or 0, time_s)


class PilotTarget(BatchTarget):
    """Runs jobs in pilots, and those that fit none as ordinary batch jobs."""

    def __init__(
        self,
        attempts: Path,
        system: BatchSystem,
        runner: BatchCommandRunner,
        timeouts: BatchSystemTimings = DEFAULT_BATCH_TIMEOUTS,
        stop_poll_interval_s: float = STOP_POLL_INTERVAL_S,
        *,
        lease_dir: FailoverLeaseDirectory | None = None,
        config: PilotConfig,
    ) -> None:
        super().__init__(attempts, system, runner, timeouts, stop_poll_interval_s, lease_dir=lease_dir)
        self._system = system
        self._config = config
        self._directory = self._attempts.with_name("pilots") / (lease_dir.directory.name if lease_dir else "worker")
        self._pilot_jobs = BatchTarget(
            self._directory / "attempts", system, self._runner, timeouts, stop_poll_interval_s, lease_dir=lease_dir
        )
        env = sorted(item for item in get_base_env(inherit_all=True).items() if not _SESSION_PATTERN.fullmatch(item[0]))
        settings = [env, system.merge_options(()), system.templates, config, __file__]
        self._digest = sha256(json.dumps(settings).encode()).hexdigest()[:12]
        self._size: PilotSize | None = None
        self._size_error = ""
        self._size_retry_s = 0.0
        self._groups: dict[str, PilotGroup] = {}
        self._tracked: dict[str, _PilotAttempt] = {}
        self._misfits: dict[AttemptRef, str] = {}
        """Why attempts have become ordinary jobs."""
        self._excluded_tasks = deque[TaskRef](maxlen=_MAX_EXCLUDED_TASKS)
        """The tasks for which a pilot had too little time or memory. Another one would lose them in the same way."""
        self._events = AttemptStartEndMarkerWatcher(self._attempts)
        self._reported: Mapping[AttemptRef, JobStatus] = {}
        self._setup_lock = asyncio.Lock()
        self._read_lock = asyncio.Lock()
        self._next_read_s = 0.0
        self._is_recovered = False
        self._recovery_lock = asyncio.Lock()
        self._changed_s = time.monotonic()
        self._is_in_use = False
        self._id = os.urandom(8).hex()
        self._needed_s: dict[PilotGroup, float] = {}
        self._manager: asyncio.Task[None] | None = None

    # ── Attempts ──

    async def _submit(self, ref: AttemptRef, job: Job, metadata: str) -> JobHandle | JobPostponed:
        await self._recover()
        if ref.file_name not in self._tracked:
            if self._starter.get_members(ref):
                return await super()._submit(ref, job, metadata)
            if (size := await self._get_size()) is None:
                return JobPostponed(self._size_error, self._timeouts.resubmit_delay_s)
            if misfit := self._explain_misfit(ref, job, size):
                self._misfits[ref] = misfit
                return await super()._submit(ref, job, metadata)
            name = f"{9 - job.priority}-{job.received_ns or time.time_ns():020}.{ref.file_name}"
            group = self._get_group(f"{job.project}.{self._digest}")
            request = PilotRequest(str(group.queue / name), compute_need(job, size), bool(job.secrets))
            await asyncio.to_thread(self._create_attempt, ref, job, metadata, request)
            self._tracked[ref.file_name] = _PilotAttempt(ref, request, group)
        attempt = self._tracked[ref.file_name]
        until_s = time.monotonic() + self._timeouts.pilot_delay_s
        attempt.secrets = job.secrets
        self._changed_s = time.monotonic()
        self._keep_managing()
        # A started job should run even if this process exits now.
        while attempt.state is _QUEUED and not attempt.group.has_answer and time.monotonic() < until_s:
            await asyncio.sleep(self._timeouts.batch_window_s)
            self._keep_managing()
        return JobHandle(ref, metadata)

    def _explain_misfit(self, ref: AttemptRef, job: Job, size: PilotSize) -> str:
        """Return why a job cannot run in a pilot, or an empty string if it can."""
        need = compute_need(job, size)
        (*_, disk_bytes, nodes, tasks) = job.resources
        reasons = {
            f"needs more than {size.cpus} cores": need.cpus > size.cpus,
            f"needs more than {format_binary_size(size.memory_bytes)}": need.memory_bytes > size.memory_bytes,
            f"needs more than {size.gpus} GPUs": need.gpus > size.gpus,
            "needs more time than a pilot has": need.time_s > (1 - _TIME_MARGIN) * size.time_s,
            "was in a pilot that ran out of time or memory": ref.task in self._excluded_tasks,
            "requests nodes, tasks or disk space": max(nodes or 1, tasks or 1) > 1 or disk_bytes,
            "has `target_options` that are not among the run's --batch-options": not self._system.has_default_options(
                job
            ),
            "has a `checkpoint`": job.checkpoint,
        }
        return next((reason for reason, applies in reasons.items() if applies), "")

    async def _get_size(self) -> PilotSize | None:
        async with self._setup_lock:
            if self._size is None and time.monotonic() >= self._size_retry_s:
                answer = await self._runner.run(self._system.build_pilot_size_command(self._config))
                if isinstance(answer, PilotSize):
                    self._size = answer
                else:
                    self._size_error = f"{self._system.title} is not responding: {answer.reason}"
                    self._size_retry_s = time.monotonic() + self._timeouts.resubmit_delay_s
            return self._size

    def _create_attempt(self, ref: AttemptRef, job: Job, metadata: str, request: PilotRequest) -> None:
        directory = self.get_attempt_dir(ref)
        try:
            self._starter.create_attempt_dir(directory, job, metadata)
            _write_request(directory, request)
            attempt_creation.sync_attempt_dirs([directory])
            _enqueue(directory, request)
        except OSError as error:
            message = f"cannot write the files of attempt {ref} for the compute node: {error}"
            raise TaskFailedError(FailureCause.ERROR, message, blames_host=True) from error

    async def _recover(self) -> None:
        """Track the attempts that earlier processes have queued. Only the first call has an effect."""

        def load() -> list[tuple[AttemptRef, PilotRequest | None]]:
            refs = [job.ref for job in disk.iter_attempts(self._attempts)]
            return [(ref, PilotRequest.read(self.get_attempt_dir(ref) / "request")) for ref in refs]

        async with self._recovery_lock:
            await self._starter.recover()
            for ref, request in () if self._is_recovered else await asyncio.to_thread(load):
                if request is None or self._starter.get_members(ref):
                    continue
                queue = Path(request.entry).parent
                if queue.parent == self._directory / "queues":
                    self._tracked[ref.file_name] = _PilotAttempt(ref, request, self._get_group(queue.name))
            self._is_recovered = True

    async def poll(self, jobs: Collection[JobHandle], timeout_s: float) -> Mapping[AttemptRef, JobStatus]:
        until_s = time.monotonic() + timeout_s
        while True:
            try:
                await asyncio.shield(self._read_changes())
            except OSError as error:
                await asyncio.sleep(min(timeout_s, self._timeouts.file_poll_s))
                return {job.ref: JobStatusUnknown(f"cannot read the attempts directory: {error}") for job in jobs}
            self._keep_managing()
            states = await self._get_states(jobs)
            now_s = time.monotonic()
            has_ended = any(isinstance(state, JobFinished | JobLost) for state in states.values())
            if has_ended or states != self._reported or now_s >= until_s:
                self._reported = states
                return states
            pause_s = max(_MIN_POLL_S, (now_s - self._changed_s) / 10)
            await asyncio.sleep(min(pause_s, self._timeouts.file_poll_s, until_s - now_s))

    async def _get_states(self, jobs: Collection[JobHandle]) -> Mapping[AttemptRef, JobStatus]:
        states = dict[AttemptRef, JobStatus]()
        ordinary = []
        waits = {group: JobActive("queued", group.describe_wait()) for group in self._groups.values()}
        for job in jobs:
            if (attempt := self._tracked.get(job.ref.file_name)) is None:
                ordinary.append(job)
                continue
            own = attempt.state
            pilot = attempt.group.pilots.get(attempt.pilot)
            is_suspended = isinstance(own, JobActive) and pilot is not None and pilot.state.phase == "suspended"
            states[job.ref] = pilot.state if pilot and is_suspended else waits[attempt.group] if own is _QUEUED else own
        for ref, state in (await super().poll(ordinary, 0)).items() if ordinary else ():
            states[ref] = state
            if isinstance(state, JobActive) and state.phase == "queued" and ref in self._misfits:
                states[ref] = state._replace(reason=f"{state.reason}; it fits no pilot, as it {self._misfits[ref]}")
            elif isinstance(state, JobFinished) and ref in self._misfits:
                states[ref] = replace(
                    state, warning=f"it ran as its own job, not in a pilot, as it {self._misfits[ref]}"
                )
        return states

    async def _read_changes(self) -> None:
        """Update the attempts that have new events. The others are read at intervals, as events can be lost."""
        async with self._read_lock:
            if time.monotonic() < self._next_read_s:
                return
            changed = await asyncio.to_thread(self._events.poll)
            now_s = time.monotonic()
            await self._recover()
            due = [it for name, it in self._tracked.items() if name in changed or it.read_at_s <= now_s]
            await self._read(due)
            self._changed_s = now_s if changed else self._changed_s
            # A job with secrets cannot start until its files are read.
            backlog = sum(it.state is _QUEUED and not it.request.has_secrets for it in self._tracked.values())
            if backlog > len(changed):
                self._next_read_s = now_s + self._timeouts.batch_window_s

    async def _read(self, attempts: Sequence[_PilotAttempt], pilot_end: str = "") -> None:
        def read_all() -> None:
            for attempt in attempts:
                with suppress(OSError):  # The disk may be full. The attempt stays due.
                    self._read_attempt(attempt, pilot_end)

        if attempts := [attempt for attempt in attempts if isinstance(attempt.state, JobActive)]:
            await asyncio.to_thread(read_all)

    def _read_attempt(self, attempt: _PilotAttempt, pilot_end: str) -> None:
        directory = self.get_attempt_dir(attempt.ref)
        attempt.read_at_s = 0.0
        files = read_status_files(directory)
        if not files.has_started:
            attempt.state = self._evaluate_unclaimed(attempt, files)
            if attempt.state is not _QUEUED:
                remove_file(attempt.request.entry)
        else:
            attempt.state = self._evaluate_claimed(attempt, files, pilot_end)
            if pilot := attempt.group.pilots.get(attempt.pilot):
                tasks = pilot.unfinished_tasks
                (tasks.discard if isinstance(attempt.state, JobFinished) else tasks.add)(attempt.ref.task)
        if files.needs_secrets:
            if attempt.secrets is not None:
                deliver_secrets(directory, attempt.secrets)
        elif not self._events.has_seen(directory.name, "started" if attempt.state is _QUEUED else "ended"):
            # Otherwise a network file system has shown the event before the files.
            attempt.read_at_s = time.monotonic() + self._timeouts.queue_poll_s

    def _evaluate_unclaimed(
        self, attempt: _PilotAttempt, files: AttemptStatusFiles
    ) -> JobActive | JobFinished | JobLost:
        directory = self.get_attempt_dir(attempt.ref)
        if files.verdict is not None:
            return files.verdict
        is_running = attempt.pilot in attempt.group.pilots and not self._events.has_seen(directory.name, "ended")
        if not (directory.exists() or is_running):
            return JobLost("the job's files were deleted on the cluster")
        if (error := attempt.group.get_error()) and try_block_start(directory):
            return save_verdict(directory, JobFinished(0, 0.0, "rejected", error))
        if (files.stop_requested or os.path.lexists(directory / "owner")) and try_block_start(directory):
            return NEVER_STARTED
        if PilotRequest.read(directory / "request") != attempt.request:  # Otherwise pilots would come and go forever.
            remove_file(attempt.request.entry)
            _write_request(directory, attempt.request)
        _enqueue(directory, attempt.request)  # A crash or a purge may have removed the entry.
        return _QUEUED

    def _evaluate_claimed(
        self, attempt: _PilotAttempt, files: AttemptStatusFiles, pilot_end: str
    ) -> JobActive | JobFinished | JobLost:
        directory = self.get_attempt_dir(attempt.ref)
        owner = files.owner
        job_id, node = (owner.id, owner.node) if owner else (attempt.state.job_id, attempt.state.node)
        attempt.pilot = attempt.pilot or (owner.member.batch if owner else "")
        pilot_dir = self._directory / "attempts" / attempt.pilot
        usage = read_usage(pilot_dir) or attempt.state.pilot
        is_released = os.path.lexists(directory / "released")
        has_pilot = (
            attempt.pilot in attempt.group.pilots or pilot_dir.exists() if attempt.pilot else attempt.group.pilots
        )
        # Unless its end was just seen, a pilot's directory may have been purged while its runners go on.
        if not is_released and files.end is None and (has_pilot or (not pilot_end and disk.is_running(directory))):
            return JobActive("running", "", job_id, node, usage)
        if (end := files.end or disk.read_exit_status(directory)) is None:
            errors = disk.read_runner_log_tail(directory)
            what, why = (
                (f"its runner in the pilot {job_id} died", errors) if is_released else ("its pilot ended", pilot_end)
            )
            with suppress(OSError):  # A later process then knows it too.
                os.link(directory / "owner", directory / "released")
            return JobLost(f"{what}: {why}" if why else what, True, job_id, node, usage)
        if end.error == PILOT_MEMORY_MESSAGE:
            self._excluded_tasks.append(attempt.ref.task)
            return JobLost(end.error, True, job_id, node, usage)
        if end.error != EXTERNAL_STOP_MESSAGE:
            return replace(end, job_id=job_id, node=node, pilot=usage)
        if end.duration_s > attempt.request.need.time_s:
            self._excluded_tasks.append(attempt.ref.task)
        reason = f"its pilot {job_id} was cancelled or preempted, or reached a limit"
        return JobLost(reason, True, job_id, node, usage)

    async def kill(self, job: JobHandle, reason: Literal["cancelled", "revoked"]) -> None:
        await self._recover()
        if (attempt := self._tracked.get(job.ref.file_name)) is None:
            await super().kill(job, reason)
        elif not await self._starter.is_fenced():
            directory = self.get_attempt_dir(job.ref)
            if not await asyncio.to_thread(try_stop_unclaimed, directory):
                await asyncio.to_thread(disk.write_stop_reason, directory, reason)
            async with self._read_lock:
                attempt.read_at_s = 0.0
                self._changed_s = time.monotonic()

    async def clean_up(self, job: JobHandle) -> None:
        self._misfits.pop(job.ref, None)
        if (attempt := self._tracked.pop(job.ref.file_name, None)) and not attempt.pilot:
            await asyncio.to_thread(remove_file, attempt.request.entry)
        await super().clean_up(job)

    # ── Pilots ──

    def _get_group(self, name: str) -> PilotGroup:
        if name not in self._groups:
            queue = self._directory / "queues" / name
            self._groups[name] = PilotGroup(queue, self._attempts, self._pilot_jobs, self._config, self._timeouts)
        return self._groups[name]

    def _is_outdated(self, group: PilotGroup) -> bool:
        return group.queue.suffix != f".{self._digest}"

    def _keep_managing(self) -> None:
        self._is_in_use = True
        if self._manager is None or self._manager.done():
            self._manager = asyncio.create_task(self._manage())

    async def _manage(self) -> None:
        """Look after the pilots until none is left or needed, or another process has taken over."""
        while self._is_in_use or any(group.pilots for group in self._groups.values()):
            await asyncio.sleep(self._timeouts.batch_window_s)
            try:
                if await self._starter.is_fenced() or not await asyncio.to_thread(self._claim_management):
                    return
                await self._update_groups()
            except OSError as error:
                log.warning("cannot manage the pilots", error=str(error))
            await self._wait_for_next_round()

    async def _wait_for_next_round(self) -> None:
        """Wait the longer, the longer no attempt has changed. This saves CPU time on a login node."""
        started_s = time.monotonic()
        while True:
            await asyncio.sleep(self._timeouts.file_poll_s)
            now_s = time.monotonic()
            if now_s - started_s >= min((now_s - self._changed_s) / 10, self._timeouts.pilot_delay_s):
                return

    def _claim_management(self) -> bool:
        """Return whether the worker's latest requests came to this process. A helper can outlive its connection."""
        is_in_use, self._is_in_use = self._is_in_use, False
        is_manager = read_text(f"{self._directory}/manager") == self._id
        if is_in_use and not is_manager:
            with suppress(OSError), open_directory(self._directory) as dir_fd:
                write_atomically(dir_fd, "manager", self._id.encode())
        return is_in_use or is_manager

    async def _update_groups(self, *, is_closing: bool = False) -> None:
        for handle in await self._pilot_jobs.list_jobs():
            with suppress(ValueError, TypeError):  # The pilot has just been removed.
                name, size = json.loads(handle.metadata)
                group = self._get_group(name)
                if handle.ref.file_name not in group.pilots:
                    if not self._is_outdated(group):
                        group.submit(handle.ref, PilotSize(*size))
                    else:
                        await group.adopt(handle)
        for group in list(self._groups.values()):
            attempts = [it for it in self._tracked.values() if it.group is group]
            await self._poll_pilots(group, attempts)
            active = [it for it in attempts if isinstance(it.state, JobActive)]
            now_s = time.monotonic()
            waiting = [it for it in active if it.state is _QUEUED]
            self._needed_s[group] = now_s if active else self._needed_s.get(group, now_s)
            if self._is_outdated(group):
                await self._retire(group, [it for it in waiting if it.ref in self._reported])
            elif waiting and not is_closing and (size := await self._get_size()):
                count = sum(len(it.pilots) for it in self._groups.values() if it.queue.stem == group.queue.stem)
                since_s = min(it.arrived_s for it in waiting)
                group.scale_up([it.request.need for it in active], since_s, size, self._config.max_count - count)
            elif is_closing or now_s - self._needed_s[group] > self._timeouts.pilot_delay_s:
                await group.scale_down(drain=is_closing)

    async def _retire(self, group: PilotGroup, waiting: Sequence[_PilotAttempt]) -> None:
        await group.scale_down(drain=True)
        async with self._read_lock:
            for attempt in () if group.pilots else waiting:
                directory = self.get_attempt_dir(attempt.ref)
                if await asyncio.to_thread(try_block_start, directory):
                    lost = JobLost("it was waiting for a pilot with the variables or settings of an earlier worker")
                    attempt.state = await asyncio.to_thread(save_verdict, directory, lost)

    async def _poll_pilots(self, group: PilotGroup, attempts: Sequence[_PilotAttempt]) -> None:
        pilots = group.list_submitted()
        states = await self._pilot_jobs.poll([pilot.handle for pilot in pilots], 0) if pilots else {}
        for pilot in pilots:
            state = states[pilot.handle.ref]
            if isinstance(state, JobFinished) and state.out_of_memory:
                self._excluded_tasks += pilot.unfinished_tasks
            if end := await group.update(pilot, state):
                async with self._read_lock:
                    await self._read([it for it in attempts if it.pilot in ("", pilot.handle.ref.file_name)], end)
        if group.get_error():
            async with self._read_lock:
                await self._read(attempts)

    async def close(self) -> None:
        """Give up the pilots that have no work. If the batch system is slow, pending ones exit when they start."""
        if self._manager is None:  # Commands such as `warrener debug` open the target of a worker that may be running.
            return
        self._manager.cancel()
        await asyncio.wait([self._manager])
        with suppress(OSError):
            async with asyncio.timeout(_CLOSE_TIMEOUT_S):
                while not await self._starter.is_fenced():
                    await self._update_groups(is_closing=True)
                    pilots = [pilot for group in self._groups.values() for pilot in group.pilots.values()]
                    if not any(pilot.is_cancelled or pilot.submission for pilot in pilots):
                        break
                    await asyncio.sleep(self._timeouts.batch_window_s)


def _write_request(directory: Path, request: PilotRequest) -> None:
    with open_directory(directory) as dir_fd:
        write_atomically(dir_fd, "request", json.dumps(request).encode())


def _enqueue(directory: Path, request: PilotRequest) -> None:
    with suppress(FileExistsError):
        Path(request.entry).parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        os.link(directory / "request", request.entry)
