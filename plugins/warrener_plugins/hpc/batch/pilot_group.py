"""Keeps as many pilots in the batch system as a project's attempts need.

A pilot is an ordinary job of a `BatchTarget`, whose command is `pilot_script.py`. It is therefore submitted,
recovered, supervised and cancelled like any other job, and its end is reported only when its processes are gone.
"""

from __future__ import annotations

import asyncio
import json
import math
import secrets
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from hashlib import sha256
from pathlib import Path

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.model.ids import AttemptRef, RunId, TaskRef
from warrener.model.pilots import PilotConfig
from warrener.runner.files import read_text
from warrener.targets.base import (
    Job,
    JobActive,
    JobFinished,
    JobHandle,
    JobLost,
    JobPostponed,
    JobResources,
    JobStatus,
    PilotUsage,
)
from warrener_plugins.hpc.batch.job_array_files import install_scripts
from warrener_plugins.hpc.batch.pilot_script import PilotSize
from warrener_plugins.hpc.batch.status_files import try_block_start
from warrener_plugins.hpc.batch.submitter import BatchSystemTimings
from warrener_plugins.hpc.batch.target import BatchTarget

MAX_FAILED_STARTS = 3
"""After pilots have failed this many times in a row without running anything, the waiting attempts fail."""
_GRACE_S = 60.0
"""How long a terminated pilot's runners have to stop their jobs. The batch system usually allows less."""
_MAX_QUOTED_BYTES = 600
_ADVICE_PREFIX = ". To fix this, "
_MAX_NUMBER = 10**9


@dataclass(slots=True)
class TrackedPilot:
    """What the worker knows about a pilot. `submission` is set until the batch system has accepted it."""

    handle: JobHandle
    submission: asyncio.Task[JobHandle | JobPostponed] | None = None
    state: JobActive = JobActive("queued", "not submitted yet")  # noqa: RUF009 - immutable
    has_run_jobs: bool = False
    is_cancelled: bool = False
    earlier_failures: int = 0
    """How many starts had failed when it was submitted. One broken node can fail all pilots of a submission."""
    unfinished_tasks: set[TaskRef] = field(default_factory=set)
    """The tasks that it is running or has lost."""


def read_usage(directory: Path) -> PilotUsage | None:
    """Return what the pilot with this attempt directory has done, or `None` if it has not started. This blocks."""
    with suppress(OSError, ValueError, TypeError, OverflowError):
        cpus, jobs, elapsed_s, busy_cpu_s = json.loads(read_text(f"{directory}/usage"))
        return PilotUsage(int(cpus), int(jobs), float(elapsed_s), float(busy_cpu_s))
    return None


def _replace_advice(problem: str, pilot: TrackedPilot) -> str:
    """Say what a pilot has requested, instead of advising the user to change the fields of a task."""
    cpus, memory_bytes, gpus, time_s = json.loads(pilot.handle.metadata)[1]
    memory = f"memory={memory_bytes >> 20}MiB," if memory_bytes else ""
    size = f"cpus={cpus},{memory}gpus={gpus},time={math.ceil(time_s / 60)}m"
    advice = "Check these values and the batch options, or use `--pilots 0`"
    return f"{problem.partition(_ADVICE_PREFIX)[0].rstrip('.')}. It requested `--pilots {size}`. {advice}"


def count_needed_pilots(needs: Sequence[PilotSize], size: PilotSize) -> int:
    """Return the least number of pilots that have the resources to run some jobs at the same time."""
    return max(math.ceil(sum(need[index] for need in needs) / size[index]) for index in range(3) if size[index])


class PilotGroup:
    """The pilots of one project.

    Args:
        queue: The directory from which they take attempts.
        attempts: The parent of the directories of the attempts that the pilots run.
        target: Runs the pilots themselves.
        config: The setting `pilots`.
        timeouts: The timings of that target.
    """

    def __init__(
        self, queue: Path, attempts: Path, target: BatchTarget, config: PilotConfig, timeouts: BatchSystemTimings
    ) -> None:
        self.queue = queue
        self._attempts = attempts
        self._target = target
        self._config = config
        self._timeouts = timeouts
        self.pilots: dict[str, TrackedPilot] = {}
        """The pilots that have not ended, by the name of their attempt."""
        self._problem = ""
        self._failed_starts = 0
        self._paused_until_s = 0.0
        self._last_queued_s = 0.0
        self._series = secrets.randbelow(_MAX_NUMBER)
        """Pilots are attempts of one task until one of them works, so that they avoid the nodes where others failed."""

    @property
    def has_answer(self) -> bool:
        """Whether the batch system has accepted or refused a pilot."""
        return bool(self._problem) or any(not it.submission or it.submission.done() for it in self.pilots.values())

    def get_error(self) -> str:
        """Return why the waiting attempts cannot run, or an empty string if a pilot may still start them."""
        is_hopeless = self._failed_starts >= MAX_FAILED_STARTS and time.monotonic() < self._paused_until_s
        return f"no pilot can run: {self._problem}" if is_hopeless and not self.pilots else ""

    def describe_wait(self) -> str:
        """Return what an attempt in the queue is waiting for."""
        states = [pilot.state for pilot in self.pilots.values() if not pilot.is_cancelled]
        running = sum(state.phase == "running" for state in states)
        parts = [f"{running} of at most {self._config.max_count} running"] if running else []
        if state := next((state for state in states if state.phase != "running"), None):
            parts.append(f"pilot {state.job_id}: {state.reason}" if state.job_id else state.reason)
        elif self._problem:
            parts.append(f"no more could start: {self._problem}")
        return "; ".join(["waiting for room in a pilot" if running else "waiting for a pilot", *parts])

    def scale_up(self, needs: Sequence[PilotSize], waiting_since_s: float, size: PilotSize, room: int) -> None:
        """Submit pilots for a backlog.

        Args:
            needs: The resources of all waiting and running attempts.
            waiting_since_s: When the attempt that has waited longest arrived, on the monotonic clock.
            size: The size of a new pilot.
            room: How many more pilots the project may have.
        """
        now_s = time.monotonic()
        usable = sum(not pilot.is_cancelled for pilot in self.pilots.values())
        if now_s < self._paused_until_s or (self._failed_starts >= MAX_FAILED_STARTS and self.pilots):
            return
        wanted = count_needed_pilots(needs, size)
        if now_s - max(waiting_since_s, self._last_queued_s) > self._timeouts.pilot_delay_s:
            wanted = max(wanted, usable + 1)  # The free resources are scattered, or their pilots have too little time.
        for _ in range(min(wanted - usable, room)):
            run = RunId(sha256(bytes(self.queue)).hexdigest()[:16])
            self.submit(AttemptRef(run, self._series, secrets.randbelow(_MAX_NUMBER)), size)

    def submit(self, ref: AttemptRef, size: PilotSize) -> None:
        """Submit a pilot in the background, or complete the submission of an earlier process."""
        handle = JobHandle(ref, json.dumps([self.queue.name, size]))
        submission = asyncio.create_task(self._submit(handle, size))
        self.pilots[ref.file_name] = TrackedPilot(handle, submission, earlier_failures=self._failed_starts)
        self._last_queued_s = time.monotonic()

    async def adopt(self, handle: JobHandle) -> None:
        """Follow a pilot that this process could not submit in the same way. If that is still needed, cancel it."""
        pilot = self.pilots[handle.ref.file_name] = TrackedPilot(handle)
        state = (await self._target.poll([handle], 0))[handle.ref]
        if isinstance(state, JobActive) and not state.job_id:
            pilot.is_cancelled = True
            await self._target.kill(handle, "cancelled")

    async def _submit(self, handle: JobHandle, size: PilotSize) -> JobHandle | JobPostponed:
        directory = self._target.get_attempt_dir(handle.ref)
        scripts = await asyncio.to_thread(install_scripts, self._attempts.with_name("batches"))
        script = scripts / "warrener_plugins/hpc/batch/pilot_script.py"
        arguments = (script, directory, self.queue, self._attempts, json.dumps(size), self._config.idle_s)
        job = Job(
            (sys.executable, "-I", "-S", *map(str, arguments)),
            self.queue,
            timeout_s=size.time_s,
            grace_s=_GRACE_S,
            resources=JobResources(size.cpus, size.memory_bytes or None, size.gpus, nodes=1),
            name="warrener-pilot",
        )
        return await self._target.start(handle.ref, job, metadata=handle.metadata)

    def list_submitted(self) -> Sequence[TrackedPilot]:
        """Return the pilots that the batch system has accepted, and forget those that it has refused."""
        for name, pilot in list(self.pilots.items()):
            if pilot.state.phase == "queued":
                self._last_queued_s = time.monotonic()
            if pilot.submission is None or not pilot.submission.done():
                continue
            try:
                result = pilot.submission.result()
                if isinstance(result, JobHandle):
                    pilot.submission = None
                    continue
                self._problem = result.reason
                self._paused_until_s = time.monotonic() + result.retry_after_s
                self._failed_starts = 0
            except (TaskFailedError, OSError) as error:
                is_rejected = getattr(error, "cause", None) is FailureCause.REJECTED
                self._record_failure(pilot, str(error), is_final=is_rejected)
            del self.pilots[name]
        return [pilot for pilot in self.pilots.values() if pilot.submission is None]

    async def update(self, pilot: TrackedPilot, state: JobStatus) -> str:
        """Record a pilot's status. If it has ended, remove it and return why it has ended."""
        if not pilot.has_run_jobs:
            usage = await asyncio.to_thread(read_usage, self._target.get_attempt_dir(pilot.handle.ref))
            if usage is not None and usage.jobs:
                pilot.has_run_jobs = True
                self._problem = ""
                self._failed_starts = 0
                self._series = secrets.randbelow(_MAX_NUMBER)
        if not isinstance(state, JobFinished | JobLost):
            if isinstance(state, JobActive):
                has_advice = _ADVICE_PREFIX in state.reason
                pilot.state = state._replace(reason=_replace_advice(state.reason, pilot)) if has_advice else state
            return ""
        reason = await asyncio.to_thread(self._describe_end, pilot.handle, state)
        # A pilot without a node was cancelled by someone while it was pending.
        has_failed = isinstance(state, JobLost) or bool(state.exit_code and state.node)
        if has_failed and not (pilot.has_run_jobs or pilot.is_cancelled):
            self._record_failure(pilot, reason, is_final=False)
        await self._target.clean_up(pilot.handle)
        del self.pilots[pilot.handle.ref.file_name]
        return reason

    def _record_failure(self, pilot: TrackedPilot, problem: str, *, is_final: bool) -> None:
        self._problem = _replace_advice(problem, pilot)
        self._failed_starts += MAX_FAILED_STARTS if is_final else pilot.earlier_failures >= self._failed_starts
        if self._failed_starts >= MAX_FAILED_STARTS:
            self._paused_until_s = time.monotonic() + self._timeouts.resubmit_delay_s

    def _describe_end(self, handle: JobHandle, end: JobFinished | JobLost) -> str:
        if isinstance(end, JobLost):
            return end.reason
        reader = self._target.open_output(handle)
        reader.skip_to_tail(_MAX_QUOTED_BYTES)
        output = b"".join(chunk.data for chunk in reader.read(2 * _MAX_QUOTED_BYTES)).decode(errors="replace")
        cause = "out of memory" if end.out_of_memory else end.stop_reason or f"exit code {end.exit_code}"
        return ": ".join(filter(None, [end.error or f"job {end.job_id} has ended ({cause})", " ".join(output.split())]))

    async def scale_down(self, *, drain: bool) -> None:
        """Cancel the pending pilots if the queue is empty. With `drain`, the others exit as soon as they are idle."""
        for pilot in self.list_submitted():
            if not pilot.is_cancelled and await asyncio.to_thread(self._try_withdraw, pilot.handle.ref, drain=drain):
                pilot.is_cancelled = True
                await self._target.kill(pilot.handle, "cancelled")

    def _try_withdraw(self, ref: AttemptRef, *, drain: bool) -> bool:
        directory = self._target.get_attempt_dir(ref)
        if any(self.queue.glob("*")):
            return False
        if drain:
            with suppress(OSError):
                (directory / "drain").touch()
        return try_block_start(directory)
