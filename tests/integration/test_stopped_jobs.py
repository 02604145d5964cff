"""A stop may come at any moment of an attempt: its job is ended, or its result is kept."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import pytest

from tests.support.attempts import REF, end_all
from tests.support.job_executor_harness import Worker
from tests.support.servers.sshd import SshServer
from tests.support.slurm import batch_target
from tests.support.ssh import close_hosts, remote_target
from tests.support.waiting import until
from warrener.messages.reports import Outcome
from warrener.targets import attempt_dir
from warrener.targets.base import Job, Lost, Postponed
from warrener.targets.batch.base import Answer
from warrener.worker.attempt_runner import Running
from warrener.worker.executor import Assignment
from warrener.worker.models import Work
from warrener_services.job_submission import executor

SEVEN = 'echo 7 > "$WARRENER_OUTPUT"'


@pytest.fixture
async def worker(tmp_path: Path) -> AsyncIterator[Worker]:
    one = Worker(tmp_path)
    yield one
    await end_all(one.again().target)


class Held:
    """A function of a thread that waits, once it is called, until `go` is set."""

    def __init__(self, function: Callable[..., Any]) -> None:
        self._function = function
        self.called, self.go = threading.Event(), threading.Event()

    def __call__(self, *given: Any, **more: Any) -> Any:
        self.called.set()
        self.go.wait(60)
        return self._function(*given, **more)


def cancel(assignment: Assignment, performing: asyncio.Task[Any]) -> None:
    assignment.stop = "cancelled"
    performing.cancel()


@pytest.mark.parametrize("reason", ["cancelled", "not yours"])
async def test_before_a_job_is_joined_that_ended_in_an_earlier_life(worker, reason):
    folder = await worker.leave(f"while [ ! -e go ]; do sleep 0.02; done; {SEVEN}")
    (worker.run_folder / "go").touch()
    await until((folder / "end.json").exists)
    next_life = worker.again()
    (left,) = await next_life.performer.recover()
    work = Work(left, left.ref, 0.0, claimed=True, recovered=True)
    work.stop(reason)
    await asyncio.create_task(Running(next_life.performer, lambda: False).perform(work))
    assert work.ending is not None
    assert (work.ending.outcome, work.ending.output) == (Outcome.SUCCEEDED, 7)


async def test_while_the_target_does_not_let_a_job_be_joined(worker, monkeypatch):
    await worker.leave("sleep 300")
    next_life = worker.again()
    (left,) = await next_life.performer.recover()

    async def cut_off(*_, **__):
        return Postponed("the host does not answer", 300.0)

    monkeypatch.setattr(next_life.target, "start", cut_off)
    joining = asyncio.create_task(next_life.performer.perform(left))
    await until(lambda: left.progress is not None)
    cancel(left, joining)
    with pytest.raises(asyncio.CancelledError):
        await joining
    assert worker.processes_of(left.ref) == []


class Full:
    """A Slurm that takes no more jobs."""

    async def ask(self, question):
        if question.argv[0] == "sbatch":
            return question.read(Answer(1, "", "sbatch: error: QOSMaxSubmitJobPerUserLimit"))
        return question.read(Answer(0, "JOBID|STATE|REASON|NODELIST|NAME\n"))


async def test_while_a_batch_system_has_no_room_for_the_intent_of_an_earlier_life(tmp_path):
    target = batch_target(tmp_path / "site", {}, reach=Full())
    worker = Worker(tmp_path, target=target)
    assignment = worker.assignment()
    job = Job(["true"], worker.run_folder)
    target._starter.record_intent(target.folder_of(assignment.ref), job, worker.performer._note(assignment))
    (left,) = await worker.performer.recover()
    joining = asyncio.create_task(worker.performer.perform(left))
    await until(lambda: left.progress is not None)
    cancel(left, joining)
    await until(joining.done)
    assert joining.cancelled()


async def test_of_an_intent_on_an_ssh_host_just_before_its_channel_is_cut(sshd: SshServer, tmp_path):
    attempt_dir.record_intent(tmp_path / "attempts" / REF.file_name, Job(["true"], tmp_path / "run"), "a note")
    said = {"root": str(tmp_path), "batch_system": ""}
    target = remote_target(sshd.client, sshd.port, said)
    (left,) = await target.found()
    await target.end(left, "cancelled")
    target.close()
    await until(lambda: target.look([left], 1), lambda states: isinstance(states[REF], Lost))
    await close_hosts()


async def test_while_a_lease_is_written_that_moved_during_the_start(worker, monkeypatch):
    assignment, launch = worker.assignment("sleep 300"), worker.target._launch
    writing = Held(attempt_dir.write_lease)

    async def launched(*given):
        await launch(*given)
        assignment.lease_until_s += 10
        monkeypatch.setattr(attempt_dir, "write_lease", writing)

    monkeypatch.setattr(worker.target, "_launch", launched)
    performing = asyncio.create_task(worker.performer.perform(assignment))
    await until(lambda: writing.called.is_set() and worker.processes_of(assignment.ref))
    cancel(assignment, performing)
    writing.go.set()
    with pytest.raises(asyncio.CancelledError):
        await performing
    assert worker.processes_of(assignment.ref) == []


async def test_while_the_output_is_read(worker, monkeypatch):
    assignment, reading = worker.assignment(SEVEN), Held(executor.output_of)
    monkeypatch.setattr(executor, "output_of", reading)
    performing = asyncio.create_task(worker.performer.perform(assignment))
    await until(reading.called.is_set)
    cancel(assignment, performing)
    reading.go.set()
    await asyncio.wait({performing})
    assert not performing.cancelled()
    assert performing.result() == 7
