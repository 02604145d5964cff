"""An attempt can be stopped at any moment. Either its job is killed, or the job's result is kept."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import pytest

from tests.contract.suites.targets import REF, cancel_all
from tests.support.job_executor_harness import JobExecutorHarness
from tests.support.servers.sshd import SshServer
from tests.support.slurm import make_batch_target
from tests.support.ssh import close_hosts, make_remote_target
from tests.support.waiting import wait_until
from warrener.messages.reports import AttemptOutcome
from warrener.targets import attempt_creation
from warrener.targets.base import Job, JobLost, JobPostponed
from warrener.targets.host_checks import HostCommandResult
from warrener.worker.attempt_runner import AttemptRunner
from warrener.worker.executor import AssignedAttempt
from warrener.worker.models import ActiveAttempt
from warrener_services.job_submission.attempts import finisher

SEVEN = 'echo 7 > "$WARRENER_OUTPUT"'


@pytest.fixture
async def worker(tmp_path: Path) -> AsyncIterator[JobExecutorHarness]:
    one = JobExecutorHarness(tmp_path)
    yield one
    await cancel_all(one.restart().target)


class BlockedCall:
    """Wraps a function that runs in a thread, so that each call blocks until `go` is set."""

    def __init__(self, function: Callable[..., Any]) -> None:
        self._function = function
        self.called, self.go = threading.Event(), threading.Event()

    def __call__(self, *given: Any, **more: Any) -> Any:
        self.called.set()
        self.go.wait(60)
        return self._function(*given, **more)


def cancel(assignment: AssignedAttempt, execution: asyncio.Task[Any]) -> None:
    assignment.stop_reason = "cancelled"
    execution.cancel()


@pytest.mark.parametrize("reason", ["cancelled", "revoked"])
async def test_stop_keeps_result_of_job_that_finished_before_worker_restart(worker, reason):
    directory = await worker.start_and_abandon(f"while [ ! -e go ]; do sleep 0.02; done; {SEVEN}")
    (worker.job_dir / "go").touch()
    await wait_until((directory / "exit.json").exists)
    next_instance = worker.restart()
    (left,) = await next_instance.executor.recover()
    work = ActiveAttempt(left, left.ref, 0.0, claimed=True, recovered=True)
    work.stop(reason)
    await asyncio.create_task(AttemptRunner(next_instance.executor, lambda: False).execute(work))
    assert work.result is not None
    assert (work.result.outcome, work.result.output) == (AttemptOutcome.SUCCEEDED, 7)


async def test_stop_kills_recovered_job_while_reattaching_is_postponed(worker, monkeypatch):
    await worker.start_and_abandon("sleep 300")
    next_instance = worker.restart()
    (left,) = await next_instance.executor.recover()

    async def cut_off(*_, **__):
        return JobPostponed("the host does not answer", 300.0)

    monkeypatch.setattr(next_instance.target, "start", cut_off)
    joining = asyncio.create_task(next_instance.executor.execute(left))
    await wait_until(lambda: left.progress is not None)
    cancel(left, joining)
    with pytest.raises(asyncio.CancelledError):
        await joining
    assert worker.list_processes(left.ref) == []


class FullQueueRunner:
    """Imitates a Slurm that accepts no more jobs."""

    async def run(self, command):
        if command.argv[0] == "sbatch":
            return command.parse(HostCommandResult(1, "", "sbatch: error: QOSMaxSubmitJobPerUserLimit"))
        return command.parse(HostCommandResult(0, "JOBID|STATE|REASON|NODELIST|NAME\n"))


async def test_stop_cancels_recovered_unsubmitted_attempt_while_slurm_is_full(tmp_path):
    target = make_batch_target(tmp_path / "site", {}, runner=FullQueueRunner())
    worker = JobExecutorHarness(tmp_path, target=target)
    assignment = worker.make_assignment()
    job = Job(["true"], worker.job_dir)
    target._starter.create_attempt_dir(
        target.get_attempt_dir(assignment.ref), job, worker.executor._launcher.encode_metadata(assignment)
    )
    (left,) = await worker.executor.recover()
    joining = asyncio.create_task(worker.executor.execute(left))
    await wait_until(lambda: left.progress is not None)
    cancel(left, joining)
    await wait_until(joining.done)
    assert joining.cancelled()


async def test_stop_of_unstarted_remote_attempt_survives_channel_close(sshd: SshServer, tmp_path):
    attempt_creation.create_attempt_dir(
        tmp_path / "attempts" / REF.file_name, Job(["true"], tmp_path / "run"), "a note"
    )
    text = {"root": str(tmp_path), "batch_system": ""}
    target = make_remote_target(sshd.client, sshd.port, text)
    (left,) = await target.list_jobs()
    await target.kill(left, "cancelled")
    target.close()
    await wait_until(lambda: target.poll([left], 1), lambda states: isinstance(states[REF], JobLost))
    await close_hosts()


async def test_stop_during_lease_write_kills_job(worker, monkeypatch):
    assignment, launch = worker.make_assignment("sleep 300"), worker.target.start_listed
    writing = BlockedCall(attempt_creation.write_lease)

    async def launched(*given, **more):
        assignment.lease_until_s += 10
        monkeypatch.setattr(attempt_creation, "write_lease", writing)
        return await launch(*given, **more)

    monkeypatch.setattr(worker.target, "start_listed", launched)
    execution = asyncio.create_task(worker.executor.execute(assignment))
    await wait_until(lambda: writing.called.is_set() and worker.list_processes(assignment.ref))
    cancel(assignment, execution)
    writing.go.set()
    with pytest.raises(asyncio.CancelledError):
        await execution
    assert worker.list_processes(assignment.ref) == []


async def test_stop_while_output_is_read_keeps_result(worker, monkeypatch):
    # The output of a quick job comes with the runner's reply, so nothing would be read.
    assignment, reading = worker.make_assignment(f"echo text; sleep 0.2; {SEVEN}"), BlockedCall(finisher.get_job_output)
    monkeypatch.setattr(finisher, "get_job_output", reading)
    execution = asyncio.create_task(worker.executor.execute(assignment))
    await wait_until(reading.called.is_set)
    cancel(assignment, execution)
    reading.go.set()
    await asyncio.wait({execution})
    assert not execution.cancelled()
    assert execution.result() == 7
