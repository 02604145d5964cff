"""How attempts on a real Slurm behave when the site, a user or the job interferes with Slurm or the batch files."""

from __future__ import annotations

import asyncio
import os
import shlex
import shutil
import subprocess
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest

from tests.contract.suites.targets import ENV, REF, is_running, read_output, shell, start_job, wait_for_end
from tests.support.attempts import is_alive, python, read_text_or_empty
from tests.support.job_executor_harness import JobExecutorHarness
from tests.support.servers.slurm import SlurmServer
from tests.support.slurm import FAST_TIMEOUTS, get_shared_slurm, make_batch_target
from tests.support.waiting import wait_until
from warrener.model.ids import AttemptRef
from warrener.targets.active_worker_lease import FailoverLeaseDirectory
from warrener.targets.base import (
    Job,
    JobActive,
    JobFinished,
    JobHandle,
    JobLost,
    JobPostponed,
    JobStatusUnknown,
)
from warrener.targets.host_checks import HostCommandResult
from warrener.targets.local import LocalTarget
from warrener_plugins.hpc.batch import compute_node_script
from warrener_plugins.hpc.batch.base import BatchSystemCommand, JobArray
from warrener_plugins.hpc.batch.command_runner import LocalBatchCommandRunner
from warrener_plugins.hpc.batch.job_array_files import JobArrayFileStore
from warrener_plugins.hpc.batch.slurm import SlurmBatchSystem
from warrener_plugins.hpc.batch.target import BatchTarget

WAIT_FOR_GO_SCRIPT = "echo ran >> count; while [ ! -e go ]; do sleep 0.1; done; wc -l < count"


@pytest.fixture
def slurm() -> Iterator[SlurmServer]:
    server = get_shared_slurm()
    yield server
    server.run("scancel", "--user=root")


@pytest.fixture
def make_target(slurm: SlurmServer, tmp_path: Path) -> Callable[..., BatchTarget]:
    """Provide a factory of batch targets. Each call corresponds to a new worker instance."""

    def make(**how: Any) -> BatchTarget:
        return make_batch_target(tmp_path / "site", slurm.env, **how)

    return make


@pytest.fixture
def job(tmp_path: Path) -> Callable[..., Job]:
    def make(*argv: str, **fields: Any) -> Job:
        return Job(argv=argv, directory=tmp_path / "run", env=ENV, **fields)

    return make


def refs(number: int) -> list[AttemptRef]:
    return [AttemptRef(REF.run, n, 1) for n in range(number)]


def batches(directory: Path) -> list[Path]:
    return list((directory / "site" / "batches").glob("wr*"))


async def wait_until_running(target: BatchTarget, started: JobHandle) -> None:
    await wait_until(lambda: target.poll([started], 0), lambda seen: is_running(seen[started.ref]))


class InterceptingRunner(LocalBatchCommandRunner):
    """A command runner that first offers each command to `instead`, and runs it only if `instead` returns None."""

    def __init__(
        self, env: Mapping[str, str], instead: Callable[[BatchSystemCommand[Any]], HostCommandResult | None]
    ) -> None:
        super().__init__(SlurmBatchSystem, env)
        self._instead = instead

    async def run(self, command: BatchSystemCommand[Any]) -> Any:
        answer = self._instead(command)
        return await super().run(command) if answer is None else command.parse(answer)


def respond_with_no_jobs(query: BatchSystemCommand[Any]) -> HostCommandResult | None:
    """Respond to `squeue` like a controller that has lost all of its jobs."""
    return HostCommandResult(0, "JOBID|STATE|REASON|NODELIST|NAME\n") if query.argv[0] == "squeue" else None


def wrap_commands(directory: Path, env: Mapping[str, str], **scripts: str) -> dict[str, str]:
    """Wrap Slurm commands in scripts, as some sites do, and return an environment that finds the wrappers first."""
    directory.mkdir()
    for name, script in scripts.items():
        (directory / name).write_text(f"#!/bin/sh\n{script}\n")
        (directory / name).chmod(0o755)
    return {**env, "PATH": f"{directory}:{os.environ['PATH']}"}


# ── duplicate and missing batches ────────────────────────────────────────────────────────────────────────────────


async def test_pending_jobs_of_removed_batch_are_cancelled_only_by_their_own_site(
    make_target, job, slurm, tmp_path
) -> None:
    for name, site in (("wr000000000001", "site"), ("wr000000000002", "another site")):
        gone = JobArray(name, tmp_path / site / "batches" / name, 2, "true", ["--hold"])
        gone.directory.mkdir(parents=True)
        directories = JobArrayFileStore(Path(gone.directory.parent))
        directories.record_submitted(
            name,
            (
                await LocalBatchCommandRunner(SlurmBatchSystem, slurm.env).run(
                    SlurmBatchSystem().build_submit_command(gone)
                )
            ).id,
        )
        directories.remove(name)

    async def held() -> set[str]:
        rows = await LocalBatchCommandRunner(SlurmBatchSystem, slurm.env).run(SlurmBatchSystem().build_status_command())
        assert not isinstance(rows, JobStatusUnknown)
        return {row.member.batch for row in rows if row.phase == "held"}

    assert len(await held()) == 2
    target = make_target()
    assert (await wait_for_end(target, await start_job(target, job("true")))).exit_code == 0
    assert await wait_until(held, lambda names: len(names) < 2) == {"wr000000000002"}


@pytest.mark.parametrize("by_new_instance", [False, True])
async def test_losing_batch_directory_fails_no_attempt(
    make_target, job, slurm, tmp_path, monkeypatch, *, by_new_instance: bool
) -> None:
    # Submit as soon as both attempts are there.
    monkeypatch.setattr("warrener_plugins.hpc.batch.submitter.MAX_BATCH_SIZE", 2)
    request: list[str] = []
    runner = InterceptingRunner(slurm.env, lambda query: request.append(query.argv[0]))
    target = make_target(
        timeouts=FAST_TIMEOUTS._replace(batch_window_s=600), options=["--exclusive"], runner=runner
    )  # With --exclusive, the second attempt stays pending.
    started = await asyncio.gather(*(start_job(target, job(*shell(WAIT_FOR_GO_SCRIPT)), ref=ref) for ref in refs(2)))
    await wait_until((tmp_path / "run" / "count").exists)
    (batch,) = batches(tmp_path)
    shutil.rmtree(batch)
    if by_new_instance:
        target = make_target(runner=runner)
        started = [await start_job(target, job(*shell(WAIT_FOR_GO_SCRIPT)), ref=ref) for ref in refs(2)]
    request.clear()
    await wait_until(lambda: target.poll(started, 0), lambda _: request.count("squeue") >= 3)
    (tmp_path / "run" / "go").touch()
    ends = [await wait_for_end(target, start) for start in started]
    assert [end.exit_code for end in ends if isinstance(end, JobFinished)] == ([0, 0] if by_new_instance else [0])


async def test_foreign_jobs_cannot_forge_our_state_and_are_not_cancelled(slurm, make_target, job, tmp_path) -> None:
    target = make_target(options=["--hold"])
    started = await start_job(target, job("true"))
    (stored,) = target._store.iter_batches()

    def submit(*options: str) -> str:
        return slurm.run("sbatch", "--parsable", "--hold", "--output=/dev/null", *options, "--wrap=true").strip()

    victim = submit("--array=0")
    for number in (victim, stored.id):
        line = f"\n{number}_0|PENDING|PartitionTimeLimit||{stored.batch.name}"
        submit(f"--chdir=/x{line}|/y", f"--job-name={line}")
    same_name = submit("--array=0", f"--job-name={stored.batch.job_name}", f"--chdir={stored.batch.directory}")
    rows = await LocalBatchCommandRunner(SlurmBatchSystem, slurm.env).run(SlurmBatchSystem().build_status_command())
    assert not [row for row in rows if row.reason == "PartitionTimeLimit"]
    await target.kill(started, "cancelled")
    await wait_for_end(target, started)
    await target.clean_up(started)
    pending = slurm.run("squeue", "-h", "-t", "pending", "-o", "%F").split()
    assert {victim, same_name} <= {*pending}
    assert stored.id not in pending


async def test_attempt_without_owner_file_still_counts_as_started(make_target, job, tmp_path) -> None:
    first = make_target()
    started = await start_job(first, job(*shell(WAIT_FOR_GO_SCRIPT)))
    await wait_until((tmp_path / "run" / "count").exists)
    for name in ("owner", "runner"):
        (first.get_attempt_dir(REF) / name).unlink()
    later = make_target()
    assert is_running((await later.poll([started], 0))[REF])
    (tmp_path / "run" / "go").touch()
    assert (await wait_for_end(later, started)).exit_code == 0


async def test_exit_of_duplicate_submission_does_not_end_attempt(slurm, make_target, job, tmp_path) -> None:
    target = make_target()
    started = await start_job(target, job(*shell(WAIT_FOR_GO_SCRIPT)))
    await wait_until_running(target, started)
    (stored,) = target._store.iter_batches()
    await LocalBatchCommandRunner(SlurmBatchSystem, slurm.env).run(
        SlurmBatchSystem().build_submit_command(stored.batch)
    )
    await wait_until(lambda: "is already claimed by another job" in read_text_or_empty(batches(tmp_path)[0] / "0.log"))
    for _ in range(3):
        seen = await target.poll([started], 2 * FAST_TIMEOUTS.report_wait_s)
        assert is_running(seen[REF])
    (tmp_path / "run" / "go").touch()
    assert (await wait_for_end(target, started)).exit_code == 0
    assert (await read_output(target, started))["stdout"] == "1\n"


async def test_later_worker_cancels_requeued_duplicate_that_ran_the_attempt(slurm, make_target, job) -> None:
    first = make_target(options=["--hold"])
    started = await start_job(first, job("true"))
    (stored,) = first._store.iter_batches()
    copy = await LocalBatchCommandRunner(SlurmBatchSystem, slurm.env).run(
        SlurmBatchSystem().build_submit_command(stored.batch)
    )
    get_state = partial(slurm.run, "squeue", "-h", "-t", "all", "-o", "%T", "-j", copy.id)
    slurm.run("scontrol", "release", copy.id)
    await wait_for_end(first, started)
    await wait_until(get_state, lambda state: "COMPLETED" in state)
    await first.clean_up(started)
    slurm.run("scontrol", "requeuehold", f"{copy.id}_0")
    later = make_target(options=["--hold"])
    other = await start_job(later, job("true"), ref=REF._replace(attempt=REF.attempt + 1))
    await wait_until(lambda: later.poll([other], 0.2), lambda _: "CANCELLED" in get_state())


async def test_attempt_requeued_by_slurm_is_lost(slurm, make_target, job) -> None:
    target = make_target()
    started = await start_job(target, job(*shell(WAIT_FOR_GO_SCRIPT)))
    await wait_until_running(target, started)
    slurm.run("scontrol", "requeuehold", (await target.poll([started], 0))[REF].job_id)
    assert "and requeued" in str(await wait_for_end(target, started))


async def test_batch_is_removed_when_worker_restarts_between_cleanups(make_target, job, tmp_path) -> None:
    first = make_target(timeouts=FAST_TIMEOUTS._replace(batch_window_s=0.5))
    both = await asyncio.gather(*(start_job(first, job("true"), ref=ref) for ref in refs(2)))
    for item in both:
        await wait_for_end(first, item)
    await first.clean_up(both[0])
    assert batches(tmp_path)
    later = make_target()
    await later.clean_up(both[1])
    await later.clean_up(both[1])
    assert not batches(tmp_path)


async def test_unconfirmed_batch_is_postponed_entirely_if_resubmission_fails(slurm, make_target, job, tmp_path) -> None:
    loses = InterceptingRunner(slurm.env, lambda query: HostCommandResult(None) if query.argv[0] == "sbatch" else None)
    first = make_target(timeouts=FAST_TIMEOUTS._replace(batch_window_s=0.5, confirm_poll_s=3600), runner=loses)
    starting = [asyncio.create_task(start_job(first, job("true"), ref=ref)) for ref in refs(2)]
    await wait_until(lambda: batches(tmp_path))
    for item in starting:
        item.cancel()
    full = HostCommandResult(1, stderr="sbatch: error: Slurm temporarily unable to accept job, sleeping and retrying")
    answers = [full]
    later = make_target(
        runner=InterceptingRunner(
            slurm.env, lambda request: answers.pop() if request.argv[0] == "sbatch" and answers else None
        )
    )
    answered = await asyncio.gather(*(later.start(ref, job("true"), metadata="note") for ref in refs(2)))
    assert [type(item) for item in answered] == [JobPostponed, JobPostponed]
    for ref in refs(2):
        assert (await wait_for_end(later, await start_job(later, job("true"), ref=ref))).exit_code == 0


async def test_submission_that_never_gives_an_id_is_postponed_with_its_output(slurm, make_target, job) -> None:
    usage = HostCommandResult(0, stdout="Usage: sbatch")
    target = make_target(
        runner=InterceptingRunner(slurm.env, lambda query: usage if query.argv[0] == "sbatch" else None)
    )
    postponed = await target.start(refs(1)[0], job("true"), metadata="note")
    assert isinstance(postponed, JobPostponed)
    assert "Usage: sbatch" in postponed.reason


async def test_started_job_confirms_its_batch_immediately(make_target, job, tmp_path) -> None:
    first = make_target()
    await wait_for_end(first, await start_job(first, job("true")))
    submitted = batches(tmp_path)[0] / "submitted"
    number = submitted.read_text()
    submitted.unlink()
    later = make_target(timeouts=FAST_TIMEOUTS._replace(confirm_poll_s=3600))
    starting = asyncio.create_task(start_job(later, job("true")))
    await wait_until(starting.done)
    assert (await wait_for_end(later, await starting)).exit_code == 0
    assert submitted.read_text() == number


async def test_started_batch_unknown_to_slurm_loses_only_pending_attempts(slurm, make_target, job, tmp_path) -> None:
    first = make_target(timeouts=FAST_TIMEOUTS._replace(batch_window_s=0.5), options=["--hold"])
    counts = job(*shell("echo ran >> count"))
    await asyncio.gather(*(start_job(first, counts, ref=ref) for ref in refs(2)))
    submitted = batches(tmp_path)[0] / "submitted"
    slurm.run("scontrol", "release", f"{submitted.read_text()}_0")
    await wait_until(lambda: any((first.get_attempt_dir(ref) / "exit.json").exists() for ref in refs(2)))
    submitted.unlink()
    later = make_target(runner=InterceptingRunner(slurm.env, respond_with_no_jobs))
    started = [await start_job(later, counts, ref=ref) for ref in refs(2)]
    await wait_until(lambda: later.poll(started, 0), lambda seen: {*map(type, seen.values())} == {JobFinished, JobLost})
    assert (tmp_path / "run" / "count").read_text() == "ran\n"


async def test_finished_attempt_is_not_rerun_when_its_batch_is_rejected(slurm, make_target, job, tmp_path) -> None:
    first = make_target()
    await wait_for_end(first, await start_job(first, job(*shell("echo ran >> count"))))
    (batches(tmp_path)[0] / "submitted").unlink()
    (first.get_attempt_dir(REF) / "owner").write_text("damaged")

    def respond_without_job(query: BatchSystemCommand[Any]) -> HostCommandResult | None:
        return (
            HostCommandResult(1, stderr="Slurm temporarily unable")
            if query.argv[0] == "sbatch"
            else respond_with_no_jobs(query)
        )

    later = make_target(runner=InterceptingRunner(slurm.env, respond_without_job))
    assert (await wait_for_end(later, await start_job(later, job(*shell("echo ran >> count"))))).exit_code == 0
    assert (tmp_path / "run" / "count").read_text() == "ran\n"


async def test_batches_are_split_to_fit_maximum_array_size(slurm, make_target, job, tmp_path) -> None:
    description = "sbatch: error: Batch job submission failed: Invalid job array specification"

    def limit(query: BatchSystemCommand[Any]) -> HostCommandResult | None:
        sizes = [int(token.rpartition("-")[2]) + 1 for token in query.argv if token.startswith("--array=")]
        return HostCommandResult(1, stderr=description) if sizes and sizes[0] > 3 else None

    target = make_target(
        timeouts=FAST_TIMEOUTS._replace(batch_window_s=0.5), runner=InterceptingRunner(slurm.env, limit)
    )
    started = await asyncio.gather(*(start_job(target, job("true"), ref=ref) for ref in refs(10)))
    assert [(await wait_for_end(target, start)).exit_code for start in started] == [0] * 10
    assert len(batches(tmp_path)) in (4, 5)  # Each batch has two or three attempts.


async def test_attempt_with_damaged_batch_file_runs_once(make_target, job, tmp_path) -> None:
    first = make_target()
    await wait_until_running(first, await start_job(first, job(*shell(WAIT_FOR_GO_SCRIPT))))
    (batches(tmp_path)[0] / "batch.json").write_text('{"members": 1')
    later = make_target()
    started = await start_job(later, job(*shell(WAIT_FOR_GO_SCRIPT)))
    assert is_running((await later.poll([started], 3 * FAST_TIMEOUTS.report_wait_s))[REF])
    (tmp_path / "run" / "go").touch()
    assert (await wait_for_end(later, started)).exit_code == 0
    assert (await read_output(later, started))["stdout"] == "1\n"


async def test_attempt_reported_lost_before_start_never_starts(slurm, make_target, job, tmp_path) -> None:
    """Slurm omits the job from its listing, and starts it after the attempt was reported as lost."""
    target = make_target(options=["--hold"], runner=InterceptingRunner(slurm.env, respond_with_no_jobs))
    started = await start_job(target, job(*shell(WAIT_FOR_GO_SCRIPT)))
    assert isinstance(await wait_for_end(target, started), JobLost)
    (row,) = [
        row
        for row in await LocalBatchCommandRunner(SlurmBatchSystem, slurm.env).run(
            SlurmBatchSystem().build_status_command()
        )
        if row.phase == "held"
    ]
    slurm.run("scontrol", "release", row.batch_id)
    await wait_until(lambda: "is already claimed by another job" in read_text_or_empty(batches(tmp_path)[0] / "0.log"))
    assert not (tmp_path / "run" / "count").exists()


async def test_running_attempt_unknown_to_slurm_keeps_running(slurm, make_target, job, tmp_path) -> None:
    target = make_target(
        timeouts=FAST_TIMEOUTS._replace(report_wait_s=3.0), runner=InterceptingRunner(slurm.env, respond_with_no_jobs)
    )
    started = await start_job(target, job(*shell(WAIT_FOR_GO_SCRIPT)))
    await wait_until((tmp_path / "run" / "count").exists)
    assert is_running((await target.poll([started], 9))[REF])
    (tmp_path / "run" / "go").touch()
    assert (await wait_for_end(target, started)).exit_code == 0


# ── site policies and node failures ──────────────────────────────────────────────────────────────────────────────


@contextmanager
def slurm_with(more: Mapping[str, object]) -> Iterator[SlurmServer]:
    with TemporaryDirectory(prefix="warrener-slurm-") as directory:
        Path(directory).chmod(0o755)
        server = SlurmServer(Path(directory), extra_config=more)
        try:
            server.start()
            yield server
        finally:
            server.stop()


@pytest.mark.slurm
async def test_prolog_failure_loses_only_affected_attempt(job, tmp_path) -> None:
    prolog = tmp_path / "prolog"
    # The last array member has the job ID of the whole array.
    prolog.write_text('#!/bin/sh\n[ "$SLURM_JOB_ID" != 1 ]\n')
    prolog.chmod(0o755)
    with slurm_with({"Prolog": prolog}) as slurm:
        target = make_batch_target(tmp_path / "site", slurm.env, FAST_TIMEOUTS._replace(batch_window_s=0.5))
        started = await asyncio.gather(*(start_job(target, job("sleep", "3"), ref=ref) for ref in refs(3)))
        ends = [await wait_for_end(target, start) for start in started]
        assert sorted(type(end).__name__ for end in ends) == ["JobFinished", "JobFinished", "JobLost"]
        assert [end.exit_code for end in ends if isinstance(end, JobFinished)] == [0, 0]
        for start in started:
            await target.clean_up(start)
        poll = partial(
            LocalBatchCommandRunner(SlurmBatchSystem, slurm.env).run, SlurmBatchSystem().build_status_command()
        )
        await wait_until(
            poll, lambda rows: all(row.phase == "ended" for row in rows)
        )  # Slurm completes a job only after the job has written its result.


@pytest.mark.slurm
async def test_preempted_attempt_is_lost(job, tmp_path) -> None:
    urgent = "urgent Nodes=ALL PriorityTier=9"
    preempts = {"PreemptType": "preempt/partition_prio", "PreemptMode": "CANCEL", "PartitionName": urgent}
    with slurm_with(preempts) as slurm:
        target = make_batch_target(tmp_path / "site", slurm.env, options=["--exclusive"])
        started = await start_job(target, job("sleep", "300"))
        await wait_until_running(target, started)
        slurm.run("sbatch", "--partition=urgent", "--exclusive", "--output=/dev/null", "--wrap=true")
        assert "was terminated by the cluster on node n1 (PREEMPTED)" in str(await wait_for_end(target, started))


@contextmanager
def limit_time_to_a_minute(slurm: SlurmServer) -> Iterator[None]:
    slurm.run("scontrol", "update", "PartitionName=main", "MaxTime=1")
    try:
        yield
    finally:
        slurm.run("scontrol", "update", "PartitionName=main", "MaxTime=INFINITE")


async def test_jobs_above_a_limit_are_explained_and_run_when_it_is_raised(slurm, make_target, job) -> None:
    with limit_time_to_a_minute(slurm):
        target = make_target()
        jobs = await asyncio.gather(*(start_job(target, job("true", timeout_s=3600), ref) for ref in refs(2)))
        seen = await wait_until(lambda: target.poll(jobs, 0), lambda seen: repr(seen).count("PartitionTimeLimit") == 2)
    (reason,) = {status.reason for status in seen.values()}
    assert reason == (
        "queued in Slurm (PartitionTimeLimit): it requests more time than allowed. Waiting is unlikely to help, unless "
        "the job has another partition or QOS that can run it. To fix this, lower its `timeout`, or use another "
        "partition or QOS"
    )
    assert [(await wait_for_end(target, started)).exit_code for started in jobs] == [0, 0]


async def test_start_timeout_withdraws_a_queued_job_with_the_reason(slurm, make_target, tmp_path) -> None:
    worker = JobExecutorHarness(tmp_path, target=make_target(options=["--hold"]))
    assignment = worker.make_assignment()
    assignment.dispatch = assignment.dispatch.model_copy(update={"max_queued_s": 1})

    error = await worker.expect_failure(assignment)

    assert (error.cause, assignment.job.phase) == ("expired", "queued")
    assert "is held in Slurm" in str(error)
    assert assignment.job.job_id not in slurm.run("squeue", "-h", "-r", "-o", "%i").split()


async def test_job_that_is_requeued_while_it_runs_is_lost(slurm, make_target, job, tmp_path) -> None:
    target = make_target(timeouts=FAST_TIMEOUTS._replace(report_wait_s=60))
    started = await start_job(target, job(*shell(WAIT_FOR_GO_SCRIPT)))
    await wait_until((tmp_path / "run" / "count").exists)
    await wait_until_running(target, started)
    slurm.run("scontrol", "requeuehold", (await target.poll([started], 0))[started.ref].job_id)
    assert "was interrupted in the batch system, and requeued" in (await wait_for_end(target, started)).reason


async def test_next_attempt_excludes_failed_node_unless_it_is_the_only_one(slurm, make_target, job) -> None:
    request: list[str] = []

    def note(query: BatchSystemCommand[Any]) -> None:
        if query.argv[0] == "sbatch":
            request.append(next((token for token in query.argv if token.startswith("--exclude")), ""))

    target = make_target(runner=InterceptingRunner(slurm.env, note))
    started = await start_job(target, job("sleep", "60"))
    await wait_until_running(target, started)
    slurm.run("scontrol", "update", "NodeName=n1", "State=DOWN", "Reason=test")
    assert isinstance(await wait_for_end(target, started), JobLost)
    later = await start_job(target, job("true"), ref=REF._replace(attempt=2))
    assert request == ["", "--exclude=n1", ""]
    assert (await wait_for_end(target, later)).exit_code == 0


# ── cancelling ───────────────────────────────────────────────────────────────────────────────────────────────────


async def test_lost_scancel_is_retried(slurm, make_target, job) -> None:
    lost = [HostCommandResult(None), HostCommandResult(None)]
    runner = InterceptingRunner(
        slurm.env, lambda request: lost.pop() if request.argv[0] == "scancel" and lost else None
    )
    target = make_target(options=["--hold"], runner=runner)
    started = await start_job(target, job("true"))
    await target.kill(started, "cancelled")
    assert (await wait_for_end(target, started)).never_started
    assert not lost
    assert not [
        row
        for row in await LocalBatchCommandRunner(SlurmBatchSystem, slurm.env).run(
            SlurmBatchSystem().build_status_command()
        )
        if row.phase == "waiting"
    ]


async def test_pending_attempts_are_cancelled_with_one_scancel(slurm, make_target, job, tmp_path) -> None:
    request: list[Sequence[str]] = []
    runner = InterceptingRunner(slurm.env, lambda query: request.append(query.argv))
    target = make_target(options=["--hold"], timeouts=FAST_TIMEOUTS._replace(batch_window_s=0.5), runner=runner)
    started = await asyncio.gather(*(start_job(target, job("true"), ref=ref) for ref in refs(60)))
    await asyncio.gather(*(target.kill(start, "cancelled") for start in started))
    for start in started:
        assert (await wait_for_end(target, start)).never_started
    await asyncio.gather(*map(target.clean_up, started))
    assert len([argv for argv in request if argv[0] == "scancel"]) == 1
    assert await target.list_jobs() == []
    await wait_until(lambda: not [*tmp_path.glob("site/attempts/*")])


async def test_unsubmitted_attempt_can_be_killed(make_target, job) -> None:
    first = make_target()
    first._starter.create_attempt_dir(first.get_attempt_dir(REF), job("true"), "note")
    later = make_target()
    (found,) = await later.list_jobs()
    await later.kill(found, "cancelled")
    assert (await wait_for_end(later, found)).never_started
    await later.clean_up(found)


async def test_attempt_waiting_for_secrets_can_be_killed(make_target, job, tmp_path) -> None:
    first = make_target()
    started = await start_job(first, job("true", secrets={"PASSWORD": "canary"}))
    await wait_until((first.get_attempt_dir(REF) / "secrets").exists)
    later = make_target()
    await later.kill(started, "cancelled")
    assert (await wait_for_end(later, started)).stop_reason == "cancelled"


async def test_attempt_with_frozen_runner_is_cancelled_through_slurm(make_target, job) -> None:
    target = make_target(timeouts=FAST_TIMEOUTS._replace(stop_grace_s=1.0))
    started = await start_job(target, job(*shell("kill -STOP $PPID; sleep 300"), grace_s=0.5))
    await wait_until_running(target, started)
    await target.kill(started, "cancelled")
    assert await wait_for_end(target, started)


# ── a controller that reverts to stale state ─────────────────────────────────────────────────────────────────────


class StaleControllerRunner(LocalBatchCommandRunner):
    """Imitates a controller that was killed before it saved its state, and so lists finished jobs as running."""

    async def run(self, command: BatchSystemCommand[Any]) -> Any:
        rows = await super().run(command)
        if command.argv[0] != "squeue" or isinstance(rows, JobStatusUnknown):
            return rows
        return [row._replace(phase="running", native_state="RUNNING", reason="", termination_cause="") for row in rows]


class OutOfMemoryRunner(LocalBatchCommandRunner):
    """Reports ended jobs as out of memory, which Slurm can detect only with cgroups."""

    async def run(self, command: BatchSystemCommand[Any]) -> Any:
        rows = await super().run(command)
        if command.argv[0] != "squeue" or isinstance(rows, JobStatusUnknown):
            return rows
        return [row._replace(termination_cause="memory") if row.phase == "ended" else row for row in rows]


@pytest.mark.parametrize("runner", [LocalBatchCommandRunner, OutOfMemoryRunner])
async def test_slurm_is_asked_whether_a_failed_job_ran_out_of_memory(slurm, make_target, job, runner) -> None:
    target = make_target(runner=runner(SlurmBatchSystem, slurm.env))
    result = await wait_for_end(target, await start_job(target, job("false")))
    assert (result.exit_code, result.error, result.out_of_memory) == (1, None, runner is OutOfMemoryRunner)


async def test_externally_cancelled_attempt_stays_cancelled_after_worker_restart(
    slurm, make_target, job, tmp_path
) -> None:
    first = make_target()
    started = await start_job(first, job(*shell(WAIT_FOR_GO_SCRIPT)))
    await wait_until((tmp_path / "run" / "count").exists)
    slurm.run("scancel", "--user=root")
    result = await wait_for_end(first, started)
    assert "was cancelled in the batch system" in result.error
    assert await wait_for_end(make_target(runner=StaleControllerRunner(SlurmBatchSystem, slurm.env)), started) == result


async def test_attempt_killed_before_start_stays_lost_after_worker_restart(slurm, make_target, job) -> None:
    first = make_target(options=["--hold"])
    started = await start_job(first, job("true"))
    await first.kill(started, "cancelled")
    await wait_for_end(first, started)
    assert (
        await wait_for_end(make_target(runner=StaleControllerRunner(SlurmBatchSystem, slurm.env)), started)
    ).never_started


async def test_restarted_worker_cancels_killed_attempt_stuck_in_startup(slurm, make_target, job, tmp_path) -> None:
    hangs = f"""sed '2i sleep 300' | {shutil.which("sbatch")} "$@" """
    first = make_target(
        runner=LocalBatchCommandRunner(SlurmBatchSystem, wrap_commands(tmp_path / "bin", slurm.env, sbatch=hangs))
    )
    started = await start_job(first, job("true"))
    await wait_until(lambda: slurm.run("squeue", "-h", "-t", "running"))
    await first.kill(started, "cancelled")
    assert (await wait_for_end(make_target(timeouts=FAST_TIMEOUTS._replace(stop_grace_s=1.0)), started)).never_started
    assert not slurm.run("squeue", "-h", "-t", "running")


async def test_replaced_worker_records_no_final_state(slurm, make_target, job, tmp_path) -> None:
    old, new = FailoverLeaseDirectory(tmp_path / "failover"), FailoverLeaseDirectory(tmp_path / "failover")
    await old.acquire(1)
    failing_runner = InterceptingRunner(
        slurm.env, lambda request: HostCommandResult(1) if request.argv[0] == "squeue" else None
    )
    first = make_target(failover_dir=old, runner=failing_runner)
    started = await start_job(first, job(*shell(WAIT_FOR_GO_SCRIPT)))
    await wait_until((tmp_path / "run" / "count").exists)
    await new.acquire(2)
    slurm.run("scancel", "--user=root")
    await wait_for_end(first, started)
    assert "was cancelled in the batch system" in (await wait_for_end(make_target(failover_dir=new), started)).error


async def test_attempt_with_unexplained_termination_is_reported_lost(slurm, make_target, job, tmp_path) -> None:
    target = make_target(runner=StaleControllerRunner(SlurmBatchSystem, slurm.env))
    started = await start_job(target, job(*shell(WAIT_FOR_GO_SCRIPT)))
    await wait_until((tmp_path / "run" / "count").exists)
    slurm.run("scancel", "--user=root")
    assert (await wait_for_end(target, started)).reason.endswith("the cause was not reported (RUNNING)")


# ── unusual arguments, paths and output ──────────────────────────────────────────────────────────────────────────


async def test_arguments_may_contain_arbitrary_bytes(make_target, job) -> None:
    odd = ["", "a\nb", "'\"`$(id)\\", "\udcff\udc80", "ü%j%%", "x" * 100_000]
    target = make_target()
    started = await start_job(target, job(*python("import os, sys; os.write(1, ascii(sys.argv[1:]).encode())"), *odd))
    assert (await wait_for_end(target, started)).exit_code == 0
    assert (await read_output(target, started))["stdout"] == ascii(odd)


@pytest.mark.parametrize("name", ['it\'s "50%j" $off', "a\\b %u", "ü\udcff"])
async def test_directory_names_may_contain_special_characters(slurm, job, tmp_path, name: str) -> None:
    target = make_batch_target(tmp_path / name, slurm.env)
    started = await start_job(target, job(*shell("echo here")))
    assert (await wait_for_end(target, started)).exit_code == 0
    assert (await read_output(target, started))["stdout"] == "here\n"
    assert [path.name for path in (tmp_path / name / "batches").glob("wr*/*.log")] == ["0.log"]


@pytest.mark.parametrize(
    "does",
    ["rm -rf ../site/attempts/*", "cd ../site/attempts/*; rm owner runner; mkdir owner; mkfifo exit.json",
     "cd ../site/attempts/*; rm -f *; touch asks stop", "rm -rf ../site/batches", "echo x > ../site/attempts/*/owner"],
)  # fmt: skip
async def test_attempt_finishes_even_if_job_destroys_its_files(make_target, job, tmp_path, does: str) -> None:
    target = make_target()
    started = await start_job(target, job(*shell(f"cd {shlex.quote(str(tmp_path))}/run; {does}")))
    assert isinstance(await wait_for_end(target, started), JobFinished | JobLost)
    await target.clean_up(started)
    assert await target.list_jobs() == []


async def test_site_banners_around_command_output_are_ignored(slurm, make_target, job, tmp_path) -> None:
    noisy = 'echo "Welcome: 12 | 3"; {} "$@"; code=$?; echo; echo "job 77 | costs 3"; exit $code'
    commands = ("sbatch", "squeue")
    env = wrap_commands(
        tmp_path / "bin", slurm.env, **{command: noisy.format(f"/usr/bin/{command}") for command in commands}
    )
    slurm.run("sbatch", "--hold", "--job-name=a|b\n7_0|RUNNING|None|n1|c", "--wrap=true")
    target = make_target(runner=LocalBatchCommandRunner(SlurmBatchSystem, env))
    started = await start_job(target, job(*shell("sleep 1; exit 3")))
    assert (await wait_for_end(target, started)).exit_code == 3


async def test_empty_squeue_output_does_not_end_attempt(slurm, make_target, job, tmp_path) -> None:
    silent = InterceptingRunner(slurm.env, lambda query: HostCommandResult(0) if query.argv[0] == "squeue" else None)
    target = make_target(runner=silent, options=["--hold"])
    started = await start_job(target, job("true"))
    await wait_until(lambda: target.poll([started], 0), lambda seen: "unexpected output" in seen[REF].reason)
    seen = await target.poll([started], 4 * FAST_TIMEOUTS.report_wait_s)
    assert isinstance(seen[REF], JobActive)
    assert seen[REF].reason.startswith("submitted, but Slurm has not responded since")


async def test_timed_out_command_leaves_no_process(slurm, tmp_path) -> None:
    env = wrap_commands(tmp_path / "bin", slurm.env, squeue='sleep 300 & echo $! > "$HOME/pid"; wait') | {
        "HOME": str(tmp_path)
    }
    query = BatchSystemCommand(("squeue",), lambda answer: answer, timeout_s=1)
    async with asyncio.timeout(20):
        assert (await LocalBatchCommandRunner(SlurmBatchSystem, env).run(query)).code is None
    await wait_until(lambda: not is_alive(int(read_text_or_empty(tmp_path / "pid"))))


async def test_status_query_ignores_logname_variable(slurm, job, tmp_path, monkeypatch) -> None:
    monkeypatch.setenv("LOGNAME", "nobody")
    target = make_batch_target(tmp_path / "site", slurm.env)
    started = await start_job(target, job(*shell("sleep 4; exit 3")))
    assert (await wait_for_end(target, started)).exit_code == 3


async def test_attempt_is_postponed_if_sbatch_is_missing(make_target, job) -> None:
    answer = await make_target(runner=LocalBatchCommandRunner(SlurmBatchSystem, {"PATH": "/nowhere"})).start(
        REF, job("true"), metadata="note"
    )
    assert isinstance(answer, JobPostponed)
    assert "sbatch cannot be started" in answer.reason


# ── disks ────────────────────────────────────────────────────────────────────────────────────────────────────────


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    directory = tmp_path / "small"
    directory.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=1M", "small", directory], check=True)
    yield directory
    subprocess.run(["umount", "--lazy", directory], check=True)


def fill(directory: Path) -> None:
    with (directory / "fill").open("wb", buffering=0) as file:
        try:
            while True:
                file.write(bytes(4096))
        except OSError:
            pass


async def test_disk_that_fills_during_submission_causes_no_error(slurm, job, small_disk) -> None:
    def fills(query: BatchSystemCommand[Any]) -> HostCommandResult | None:
        if query.argv[0] == "sbatch":
            fill(small_disk)
        return None

    target = make_batch_target(small_disk, slurm.env, runner=InterceptingRunner(slurm.env, fills), options=["--hold"])
    started = await start_job(target, job("true"))
    (small_disk / "fill").unlink()
    await target.kill(started, "cancelled")
    assert isinstance(await wait_for_end(target, started), JobLost)


@pytest.mark.parametrize("files", [{}, {"own": "text"}])
@pytest.mark.parametrize("by_slurm", [True, False])
async def test_job_is_postponed_while_disk_is_full(slurm, small_disk, by_slurm, files) -> None:
    plain = LocalTarget(small_disk / "attempts", lease_dir=FailoverLeaseDirectory(small_disk / "failover/hpc"))
    target = make_batch_target(small_disk, slurm.env) if by_slurm else plain
    work = Job(argv=["true"], directory=small_disk / "run", env=ENV, files=files)
    fill(small_disk)
    assert "No space left on device; delete files" in (await target.start(REF, work, metadata="")).reason
    (small_disk / "fill").unlink()
    assert (await wait_for_end(target, await start_job(target, work))).exit_code == 0


async def test_claim_succeeds_if_nfs_reports_failure_for_successful_link(tmp_path, monkeypatch) -> None:
    link = os.link

    def linked_before(source: str, target: str) -> None:
        link(source, target)
        raise FileExistsError

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(os, "link", linked_before)
    assert compute_node_script.claim_attempt(".", "first")
    monkeypatch.setattr(os, "link", link)
    assert not compute_node_script.claim_attempt(".", "second")
    assert [path.name for path in tmp_path.iterdir()] == ["owner"]
