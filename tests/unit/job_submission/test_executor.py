"""Tests that the job executor reports queued jobs, and limits the load that they put on their target."""

from __future__ import annotations

import asyncio
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from tests.support.job_executor_harness import JobExecutorHarness
from tests.support.waiting import wait_until
from warrener.targets.base import (
    NEVER_STARTED,
    JobActive,
    JobFinished,
    JobHandle,
    JobLost,
    JobPostponed,
    JobStatusUnknown,
    PilotUsage,
)
from warrener.worker.executor import AssignedAttempt
from warrener_services.job_submission.attempts import cancellation, follower, launcher, poller
from warrener_services.job_submission.attempts.progress import report_job


class QueueingTarget:
    """A target that accepts jobs once `takes` is set. The jobs then stay queued until they are killed."""

    def __init__(self, end: JobLost = NEVER_STARTED) -> None:
        self.takes = asyncio.Event()
        self.calls, self.states, self._end = [], {}, end
        self.record = Mock(
            **{"read.return_value": (), "read_progress.return_value": "", "read_result.return_value": None}
        )

    async def start(self, ref, job, *, metadata):
        self.calls.append(ref.attempt)
        await self.takes.wait()
        return JobHandle(ref, metadata)

    async def poll(self, jobs, timeout_s):
        return {job.ref: self.states.get(job.ref, JobActive("queued", "held")) for job in jobs}

    async def kill(self, job, reason):
        self.states[job.ref] = self._end

    def open_output(self, job):
        return self.record


async def test_starts_are_limited_and_job_cancelled_while_waiting_is_never_submitted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(launcher, "MAX_CONCURRENT_STARTS", 2)
    queue = QueueingTarget()
    worker = JobExecutorHarness(tmp_path, target=queue)
    assignments = {n: worker.make_assignment(attempt=n) for n in range(1, 5)}
    tasks = {n: asyncio.create_task(worker.executor.execute(assignment)) for n, assignment in assignments.items()}
    try:
        await wait_until(lambda: len(worker.executor._starter.redactors) == 4 and len(queue.calls) >= 2)
        stopped, last = tasks.keys() - queue.calls
        assignments[stopped].stop_reason = "cancelled"
        tasks[stopped].cancel()
        await wait_until(tasks[stopped].done)
    finally:
        queue.takes.set()
    await wait_until(lambda: last in queue.calls)
    assert stopped not in queue.calls
    for n, task in tasks.items():
        assignments[n].stop_reason = "cancelled"
        task.cancel()
    await asyncio.wait(tasks.values())


@pytest.mark.parametrize(("end", "is_read"), [(NEVER_STARTED, False), (JobLost("its node has failed"), True)])
async def test_output_of_cancelled_job_is_read_only_if_job_started(end: JobLost, is_read: bool, tmp_path: Path) -> None:
    queue = QueueingTarget(end)
    worker = JobExecutorHarness(tmp_path, target=queue)
    assignment = worker.make_assignment()
    task = asyncio.create_task(worker.executor.execute(assignment))
    await wait_until(lambda: queue.calls)
    assignment.stop_reason = "cancelled"
    task.cancel()
    queue.takes.set()
    await asyncio.wait({task})
    assert task.cancelled()
    assert queue.record.read.called == is_read


async def test_phase_id_and_node_follow_the_target(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(launcher, "_SLOW_START_S", 0)
    worker = JobExecutorHarness(tmp_path, target=(queue := QueueingTarget()))
    task = asyncio.create_task(worker.executor.execute(assignment := worker.make_assignment()))
    await wait_until(lambda: assignment.progress and "has not answered" in assignment.progress.message)
    queue.takes.set()
    for status, phase in [
        (JobActive("queued", "Priority", "7"), "queued"),
        (JobStatusUnknown("run ssh hpc"), "queued"),
        (JobActive("running"), "running"),
        (JobActive("suspended", "preempted"), "suspended"),
    ]:
        before, queue.states[assignment.ref] = assignment.progress, status
        await wait_until(lambda before=before: assignment.progress is not before)
        assert assignment.progress.message.endswith(status.reason)
        assert (assignment.job.phase, assignment.job.job_id, assignment.timeout_start_s) == (phase, "7", float("inf"))
    queue.states[assignment.ref] = JobFinished(0, 42.0, node="n1")
    await task
    assert (assignment.job.job_id, assignment.job.node, assignment.duration_s) == ("7", "n1", 42)


def test_pilot_usage_causes_no_heartbeat_and_is_ignored_if_invalid(tmp_path: Path) -> None:
    assignment = JobExecutorHarness(tmp_path, target=QueueingTarget()).make_assignment()
    assignment.request_heartbeat = Mock()
    for elapsed_s in (1, 2, -1, float("nan")):
        report_job(assignment, JobActive("running", job_id="7", pilot=PilotUsage(4, 1, elapsed_s, 1)))
    assert (assignment.job.pilot.elapsed_s, assignment.request_heartbeat.call_count) == (2, 1)
    report_job(assignment, JobActive("queued", job_id="8"))
    assert assignment.job.pilot is None


async def test_job_that_was_lost_without_a_worker_is_reported_with_its_id(tmp_path: Path) -> None:
    worker = JobExecutorHarness(tmp_path, target=(queue := QueueingTarget()))
    earlier = worker.make_assignment()
    queue.list_jobs = AsyncMock(
        return_value=[JobHandle(earlier.ref, worker.executor._launcher.encode_metadata(earlier))]
    )
    queue.states[earlier.ref] = JobLost("its node has failed", job_id="7", node="n1")
    (assignment,) = await worker.executor.recover()
    assert (await worker.expect_failure(assignment)).cause == "lost"
    assert (assignment.job.job_id, assignment.job.node, queue.calls) == ("7", "n1", [])


@pytest.mark.parametrize("has_ended", [False, True])
async def test_cancel_does_not_wait_for_the_unreachable_files_of_a_finished_job(
    has_ended: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cancellation, "STOPPED_COLLECTION_TIMEOUT_S", 0.01)
    queue = QueueingTarget(JobFinished(0, 1.0))
    queue.takes.set()
    worker, outage = JobExecutorHarness(tmp_path, target=queue), asyncio.Event()
    collect = Mock(side_effect=lambda *_: outage.wait())
    monkeypatch.setattr(worker.files.host, "collect", collect)
    assignment = worker.make_assignment(outputs=["out"])
    queue.states = {assignment.ref: JobFinished(0, 1.0)} if has_ended else {}
    task = asyncio.create_task(worker.executor.execute(assignment))
    try:
        await wait_until(lambda: collect.called if has_ended else queue.calls)
        assignment.stop_reason = "cancelled"
        task.cancel()
        await wait_until(task.cancelled)
    finally:
        outage.set()


def limit_queue_time(worker: JobExecutorHarness, max_queued_s: float) -> AssignedAttempt:
    assignment = worker.make_assignment()
    assignment.dispatch = assignment.dispatch.model_copy(update={"max_queued_s": max_queued_s})
    return assignment


async def test_job_that_is_still_queued_after_its_start_timeout_is_killed(tmp_path: Path) -> None:
    queue = QueueingTarget()
    queue.takes.set()
    worker = JobExecutorHarness(tmp_path, target=queue)
    assignment = limit_queue_time(worker, 0)
    error = await worker.expect_failure(assignment)
    assert (error.cause, str(error), queue.states) == ("expired", "held", {assignment.ref: NEVER_STARTED})


async def test_job_that_its_target_does_not_accept_expires(tmp_path: Path) -> None:
    queue = QueueingTarget()
    queue.start = AsyncMock(return_value=JobPostponed("too many jobs", 0))
    worker = JobExecutorHarness(tmp_path, target=queue)
    error = await worker.expect_failure(limit_queue_time(worker, 0))
    assert (error.cause, str(error)) == ("expired", "too many jobs")


async def test_status_from_before_the_start_timeout_does_not_expire_a_job(tmp_path: Path, monkeypatch) -> None:
    """The job starts while the worker's machine is asleep."""
    queue = QueueingTarget()
    queue.takes.set()
    now_s = [1000.0]
    for module in (follower, launcher, poller):
        monkeypatch.setattr(module, "time", Mock(time=lambda: now_s[0]))

    async def poll(jobs, timeout_s):
        status = JobActive("queued", "held") if now_s[0] == 1000 else JobFinished(3, 1.0)
        now_s[0] += 3600
        return {job.ref: status for job in jobs}

    queue.poll = poll
    worker = JobExecutorHarness(tmp_path, target=queue)
    assert (await worker.expect_failure(limit_queue_time(worker, 60))).exit_code == 3
