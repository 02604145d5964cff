"""`BatchTarget` on a real Slurm that is frozen, full, restarted, or changed by other users."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.contract.suites.targets import ENV, REF, is_running, read_output, shell, start_job, wait_for_end
from tests.support.job_executor_harness import JobExecutorHarness
from tests.support.sampling import sample
from tests.support.servers.process import run_server
from tests.support.servers.slurm import SlurmServer
from tests.support.servers.sshd import SshServer
from tests.support.slurm import FAST_TIMEOUTS, get_shared_slurm, make_batch_target
from tests.support.ssh import close_hosts, make_remote_target
from tests.support.waiting import wait_until
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.model.ids import AttemptRef
from warrener.targets.base import (
    Job,
    JobActive,
    JobHandle,
    JobLost,
    JobPostponed,
    JobResources,
    JobStatusUnknown,
    Target,
)
from warrener.targets.host_checks import HostCommandResult
from warrener_plugins.hpc.batch.adapter_code import pack_adapter
from warrener_plugins.hpc.batch.base import BatchSystemCommand
from warrener_plugins.hpc.batch.command_runner import LocalBatchCommandRunner
from warrener_plugins.hpc.batch.slurm import SlurmBatchSystem


@pytest.fixture
def slurm() -> Iterator[SlurmServer]:
    server = get_shared_slurm()
    yield server
    server.run("scancel", "--user=root")


@pytest.fixture
def target(slurm: SlurmServer, tmp_path: Path) -> Target:
    return make_batch_target(tmp_path / "site", slurm.env)


@pytest.fixture
def job(tmp_path: Path) -> Callable[..., Job]:
    def make(script: str, **fields: Any) -> Job:
        return Job(argv=shell(script), directory=tmp_path / "run", env=ENV, **fields)

    return make


COUNTS = "echo ran >> count; sleep 0.5; wc -l < count"


async def wait_for(target: Target, started: JobHandle, text: str) -> None:
    async def reason() -> str:
        state = (await target.poll([started], 0))[started.ref]
        return state.reason if isinstance(state, JobActive) else repr(state)

    await wait_until(reason, lambda output: text in output)


@pytest.mark.parametrize("frozen_s", sample((0.0, 1.0, 2.0, 3.0, 4.0, 6.0, 9.0), 2))
async def test_frozen_controller_does_not_cause_duplicate_execution(slurm, target, job, frozen_s: float) -> None:
    slurm.controller.freeze()
    starting = asyncio.create_task(start_job(target, job(COUNTS)))
    await asyncio.sleep(frozen_s)
    slurm.controller.thaw()
    started = await starting
    assert (await wait_for_end(target, started)).exit_code == 0
    assert (await read_output(target, started))["stdout"] == "1\n"


class LostResponseRunner(LocalBatchCommandRunner):
    """A command runner that loses the response to the first `sbatch`. `arrives` sets whether Slurm receives it."""

    def __init__(self, env: Any, *, arrives: bool) -> None:
        super().__init__(SlurmBatchSystem, env)
        self.submitted, self._arrives = 0, arrives
        self.has_lost = asyncio.Event()

    async def run(self, command: BatchSystemCommand[Any]) -> Any:
        if command.argv[0] == "sbatch":
            self.submitted += 1
            if self.submitted == 1:
                if self._arrives:
                    await super().run(command)
                self.has_lost.set()
                return command.parse(HostCommandResult(None))
        return await super().run(command)


@pytest.mark.parametrize("arrives", [False, True])
async def test_submission_with_lost_response_is_repeated_only_if_not_found(
    slurm, tmp_path, job, *, arrives: bool
) -> None:
    runner = LostResponseRunner(slurm.env, arrives=arrives)
    target = make_batch_target(tmp_path / "site", slurm.env, runner=runner)
    started = await start_job(target, job(COUNTS))
    assert (await wait_for_end(target, started)).exit_code == 0
    assert (await read_output(target, started))["stdout"] == "1\n"
    assert runner.submitted == (1 if arrives else 2)


@pytest.mark.parametrize("arrives", [False, True])
async def test_restarted_worker_resolves_unconfirmed_submission(slurm, tmp_path, job, *, arrives: bool) -> None:
    runner = LostResponseRunner(slurm.env, arrives=arrives)
    first = make_batch_target(tmp_path / "site", slurm.env, runner=runner)
    starting = asyncio.create_task(start_job(first, job(COUNTS)))
    await runner.has_lost.wait()
    starting.cancel()
    later = make_batch_target(tmp_path / "site", slurm.env)
    (found,) = await later.list_jobs()
    assert isinstance((await later.poll([found], 0))[REF], JobActive)
    started = await start_job(later, job(COUNTS))
    assert (await wait_for_end(later, started)).exit_code == 0
    assert (await read_output(later, started))["stdout"] == "1\n"


async def test_unconfirmed_pending_batch_is_found_by_name(slurm, tmp_path, job) -> None:
    runner = LostResponseRunner(slurm.env, arrives=True)
    target = make_batch_target(tmp_path / "site", slurm.env, runner=runner, options=["--hold"])
    await start_job(target, job(COUNTS))
    assert not (target.get_attempt_dir(REF) / "owner").exists()
    assert runner.submitted == 1


async def test_manually_resubmitted_batch_runs_once(slurm, target, job, tmp_path) -> None:
    started = await start_job(target, job(COUNTS))
    (batch,) = (tmp_path / "site" / "batches").glob("wr*")
    (stored,) = target._store.iter_batches()
    await LocalBatchCommandRunner(SlurmBatchSystem, slurm.env).run(
        SlurmBatchSystem().build_submit_command(stored.batch)
    )
    assert (await wait_for_end(target, started)).exit_code == 0
    await wait_until(lambda: "is already claimed by another job" in (batch / "0.log").read_text())
    assert (await read_output(target, started))["stdout"] == "1\n"


async def test_concurrent_attempts_are_submitted_as_one_batch(slurm, job, tmp_path) -> None:
    target = make_batch_target(tmp_path / "site", slurm.env, FAST_TIMEOUTS._replace(batch_window_s=1.0))
    refs = [AttemptRef(REF.run, n, 1) for n in range(20)]
    all_started = await asyncio.gather(*(start_job(target, job(f"exit {ref.n}"), ref=ref) for ref in refs))
    ends = [await wait_for_end(target, started) for started in all_started]
    assert [ended.exit_code for ended in ends] == list(range(20))
    assert len(list((tmp_path / "site" / "batches").glob("wr*"))) == 1
    for started in all_started:
        await target.clean_up(started)
    assert not list((tmp_path / "site" / "batches").glob("wr*"))


async def test_attempt_is_postponed_while_slurm_accepts_no_jobs(slurm, target, job) -> None:
    slurm.run("scontrol", "update", "PartitionName=main", "State=DRAIN")
    try:
        answer = await target.start(REF, job("true"), metadata="note")
        assert isinstance(answer, JobPostponed)
        assert "Slurm is not accepting jobs right now" in answer.reason
        assert await target.list_jobs() == []
    finally:
        slurm.run("scontrol", "update", "PartitionName=main", "State=UP")
    assert (await wait_for_end(target, await start_job(target, job("true")))).exit_code == 0


async def test_permanent_rejection_fails_with_slurm_error_message(slurm, tmp_path, job) -> None:
    target = make_batch_target(tmp_path / "site", slurm.env, options=["--partition=nowhere"])
    with pytest.raises(TaskFailedError, match=r"Slurm rejected the job: .*partition") as failed:
        await start_job(target, job("true"))
    assert failed.value.cause is FailureCause.REJECTED
    assert await target.list_jobs() == []


async def test_pending_attempt_reports_reason_and_can_be_cancelled(slurm, tmp_path, job) -> None:
    target = make_batch_target(tmp_path / "site", slurm.env, options=["--hold"])
    started = await start_job(target, job("true"))
    await wait_for(target, started, "is held in Slurm (JobHeldUser)")
    await target.kill(started, "cancelled")
    assert (await wait_for_end(target, started)).never_started


async def test_external_cancellation_is_reported(slurm, tmp_path, job) -> None:
    target = make_batch_target(tmp_path / "site", slurm.env, options=["--hold"])
    started = await start_job(target, job("true"))
    await wait_for(target, started, "is held in Slurm")
    slurm.run("scancel", "--user=root")
    # Without accounting, Slurm immediately forgets an array member that is cancelled before it starts, although it may
    # remember the last member.
    assert re.search(
        "was cancelled in the batch system|no record of how it ended", str(await wait_for_end(target, started))
    )


async def test_attempt_on_failed_node_is_lost(slurm, target, job) -> None:
    started = await start_job(target, job("sleep 60"))
    await wait_until(lambda: target.poll([started], 0), lambda seen: is_running(seen[REF]))
    slurm.run("scontrol", "update", "NodeName=n1", "State=DOWN", "Reason=test")
    assert isinstance(await wait_for_end(target, started), JobLost)  # The node returns to service automatically.


async def test_unresponsive_controller_does_not_end_attempt(slurm, target, job) -> None:
    started = await start_job(target, job("while [ ! -e go ]; do sleep 0.1; done"))
    await wait_until(lambda: target.poll([started], 0), lambda seen: is_running(seen[REF]))
    slurm.controller.freeze()
    try:
        seen = await target.poll([started], 5)
        assert is_running(seen[REF])
    finally:
        slurm.controller.thaw()
    await asyncio.to_thread((Path(get_job_dir(job)) / "go").touch)
    assert (await wait_for_end(target, started)).exit_code == 0


def get_job_dir(job: Callable[..., Job]) -> str:
    return str(job("true").directory)


async def test_secrets_do_not_remain_on_disk(target, job, tmp_path) -> None:
    started = await start_job(target, job("echo ${#PASSWORD}", secrets={"PASSWORD": "canary"}))
    await wait_for_end(target, started)
    assert (await read_output(target, started))["stdout"] == "6\n"
    files = [path for path in (tmp_path / "site").rglob("*") if path.is_file()]
    assert files
    assert not [path for path in files if b"canary" in path.read_bytes()]


async def test_progress_shows_why_attempt_is_pending(slurm, tmp_path) -> None:
    target = make_batch_target(tmp_path / "site", slurm.env, options=["--hold"])
    worker = JobExecutorHarness(tmp_path, target=target)
    assignment = worker.make_assignment(f"while [ ! -e {tmp_path}/go ]; do sleep 0.1; done")
    execution = asyncio.create_task(worker.executor.execute(assignment))

    def get_progress_message() -> str:
        return assignment.progress.message if assignment.progress is not None else "nothing"

    await wait_until(get_progress_message, lambda args: "is held in Slurm (JobHeldUser)" in args)
    (row,) = [
        row
        for row in await LocalBatchCommandRunner(SlurmBatchSystem, slurm.env).run(
            SlurmBatchSystem().build_status_command()
        )
        if row.phase == "held"
    ]
    slurm.run("scontrol", "release", row.batch_id)
    await wait_until(get_progress_message, lambda args: not args)
    (tmp_path / "go").touch()
    assert await execution == {"exit_code": 0}


async def test_secrets_reach_job_that_starts_after_ssh_disconnect(sshd: SshServer, slurm, job, tmp_path) -> None:
    text = {
        "root": str(tmp_path / "site"), "batch_system": pack_adapter(SlurmBatchSystem),
        "options": ["--hold"], "env": slurm.env,
        "timeouts": FAST_TIMEOUTS._asdict(), "stop_poll_interval_s": 0.1,
    }  # fmt: skip
    target = make_remote_target(sshd.client, sshd.port, text)
    started = await start_job(target, job("echo ${#PASSWORD}", secrets={"PASSWORD": "canary"}))
    await wait_for(target, started, "is held in Slurm")
    sshd.drop_connections()
    sshd.start()
    rows = await LocalBatchCommandRunner(SlurmBatchSystem, slurm.env).run(SlurmBatchSystem().build_status_command())
    assert not isinstance(rows, JobStatusUnknown)
    slurm.run("scontrol", "release", next(row.batch_id for row in rows if row.phase in ("waiting", "held")))
    await wait_for_end(target, started)
    assert (await read_output(target, started))["stdout"] == "6\n"
    await close_hosts()


async def test_worker_leaves_timeout_of_slurm_job_to_its_runner(slurm: SlurmServer, tmp_path: Path) -> None:
    worker = JobExecutorHarness(tmp_path, target=make_batch_target(tmp_path / "site", slurm.env, options=["--hold"]))
    job = worker.make_assignment(f"while [ ! -e {tmp_path}/go ]; do sleep 0.1; done", timeout_s=60)
    execution = asyncio.create_task(worker.executor.execute(job))
    held = await wait_until(lambda: job.progress and re.search(r"job (\S+) is held", job.progress.message))
    assert job.timeout_start_s == float("inf")
    slurm.run("scontrol", "release", held[1])
    await wait_until(lambda: not job.progress.message)
    assert job.timeout_start_s == float("inf")  # Only the runner knows how long the job has been suspended.
    (tmp_path / "go").touch()
    await execution


async def test_parallel_job_runs_on_all_its_nodes(slurm: SlurmServer, tmp_path: Path) -> None:
    cluster = SlurmServer(slurm.directory / "two", nodes=2, cpus=2)
    async with run_server(cluster):
        worker = JobExecutorHarness(tmp_path, target=make_batch_target(tmp_path / "site", cluster.env))
        job = worker.make_assignment("srun printenv SLURMD_NODENAME", resources={"nodes": 2, "tasks": 4})
        await worker.executor.execute(job)
    assert sorted(worker.output["stdout"].split()) == ["n1", "n1", "n2", "n2"]


@pytest.mark.parametrize("name", ["nodes", "tasks"])
async def test_host_without_batch_system_rejects_parallel_job(name: str, tmp_path: Path) -> None:
    worker = JobExecutorHarness(tmp_path)
    refusal = await worker.expect_failure(worker.make_assignment(resources={name: 2}))
    assert refusal.cause == FailureCause.REJECTED
    assert f"the job requests 2 {name}" in str(refusal)


def test_gpu_type_and_task_count_are_passed_to_slurm(job: Callable[..., Job]) -> None:
    requests = SlurmBatchSystem().build_resource_options(
        job("true", resources=JobResources(gpus=2, tasks=8), options={"gpu": "a100", "qos": "long"})
    )
    assert requests == ["--qos=long", "--nodes=1", "--ntasks=8", "--gres=gpu:a100:2"]
