"""Jobs of an ordinary account on real Slurm clusters that are configured like a computing centre."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from tests.contract.suites.targets import REF, read_output, start_job, wait_for_end
from tests.support.account import get_ordinary_account
from tests.support.job_executor_harness import JobExecutorHarness
from tests.support.servers.slurm import SlurmServer
from tests.support.slurm import FAST_TIMEOUTS, has_slurm, make_batch_target
from tests.support.slurm_centre import run_centre
from tests.support.waiting import wait_until
from warrener.config.settings import Settings
from warrener.core.errors import TaskFailedError
from warrener.core.shell_and_paths import build_script_command
from warrener.model.pilots import PilotConfig
from warrener.targets.base import (
    AfterCommand,
    CheckpointConfig,
    Job,
    JobHandle,
    JobLost,
    JobPostponed,
    JobResources,
)
from warrener.targets.host_checks import HostCommandResult
from warrener.worker.targets import create_provider
from warrener_plugins.hpc.batch.base import BatchJobStatus, BatchSystemCommand, JobArray, JobArrayMember
from warrener_plugins.hpc.batch.command_runner import LocalBatchCommandRunner
from warrener_plugins.hpc.batch.slurm import SlurmBatchSystem
from warrener_services.cli.doctor.targets import run_test_job

KILLS_ITS_RUNNER = "kill -KILL $PPID"
WAITS = "touch started; until [ -e go ]; do sleep 0.1; done"
PRINTS_TIME_LIMIT = "squeue -h -j $SLURM_JOB_ID -o %l"
TIMEOUTS = FAST_TIMEOUTS._replace(report_wait_s=8.0)  # Accounting lags by a few seconds.


class ClusterUser:
    """A batch target whose commands and jobs run as the ordinary account."""

    def __init__(self, slurm: SlurmServer) -> None:
        self._slurm, self._account = slurm, get_ordinary_account()
        self.directory = self._account.make_directory()
        self.commands: list[str] = []
        self.lists_nothing = False
        """Whether `squeue` answers like a controller that has purged or hides all jobs."""
        self.restart()

    def restart(self, *options: str, **timeouts: Any) -> None:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr("os.getuid", lambda: self._account.uid)
            self.target = make_batch_target(
                self.directory / "site", {}, TIMEOUTS._replace(**timeouts), options=options, runner=self
            )

    async def run(self, command: BatchSystemCommand[Any]) -> Any:
        self.commands.append(command.argv[0])
        if command.argv[0] == "squeue" and self.lists_nothing:
            return command.parse(HostCommandResult(0, "JOBID|STATE|"))
        if command.argv[0] == "sbatch":  # This process has written the job's files as root.
            chown = ["chown", "-Rf", self._account.name, str(self.directory)]
            await asyncio.to_thread(subprocess.run, chown, check=False)
        script = command.stdin.replace(sys.executable, str(self._account.python))
        wrapped = replace(command, argv=self._account.wrap_command(*command.argv), stdin=script)
        return await LocalBatchCommandRunner(SlurmBatchSystem, self._slurm.env).run(wrapped)

    def make_job(self, script: str, **fields: Any) -> Job:
        return Job(["bash", "-c", script], self.directory, **fields)

    async def start(self, script: str, n: int = 0, **fields: Any) -> JobHandle:
        return await start_job(self.target, self.make_job(script, **fields), REF._replace(n=n))

    async def get_output(self, job: JobHandle) -> str:
        assert (await wait_for_end(self.target, job)).exit_code == 0
        return (await read_output(self.target, job))["stdout"].strip()

    async def wait_for_status(self, job: JobHandle, text: str) -> Any:
        return (await wait_until(lambda: self.target.poll([job], 0), lambda seen: text in repr(seen)))[job.ref]


@pytest.fixture(scope="module")
def slurm() -> Iterator[SlurmServer]:
    if not has_slurm("slurmdbd", "mariadbd"):
        pytest.skip("Slurm's accounting is not there; as root, run: scripts/setup cluster")
    with run_centre() as server:
        yield server


@pytest.fixture
def user(slurm: SlurmServer) -> Iterator[ClusterUser]:
    yield ClusterUser(slurm)
    slurm.run("scancel", f"--user={get_ordinary_account().name}")


async def test_job_gets_variables_of_hand_written_script(user, monkeypatch) -> None:
    for name, value in {
        "LD_LIBRARY_PATH": "/opt/lib", "BASH_FUNC_module%%": "() { echo loaded $2; }", "WARRENER_TOKEN": "secret",
        "TMPDIR": "/", "OMP_NUM_THREADS": "1", "CUDA_VISIBLE_DEVICES": "5", "SBATCH_PARTITION": "short",
        "SBATCH_EXPORT": "NONE", "SBATCH_ARRAY_INX": "5-9", "SBATCH_OUTPUT": "/no/where", "SBATCH_INPUT": "/no/where",
    }.items():  # fmt: skip
        monkeypatch.setenv(name, value)
    worker = JobExecutorHarness(user.directory, target=user.target)
    script = "module load x; echo $LD_LIBRARY_PATH ${WARRENER_TOKEN-} $TMPDIR $OMP_NUM_THREADS $CUDA_VISIBLE_DEVICES"
    argv = build_script_command(f"{script} $SLURM_JOB_PARTITION")
    await worker.executor.execute(
        worker.make_assignment(argv=argv, resources={"gpus": 1}, env={"OMP_NUM_THREADS": "1"})
    )
    assert worker.output["stdout"] == "loaded x\n/opt/lib /var/tmp 1 0 short\n"


async def test_worker_of_a_fleet_keeps_its_credentials_from_jobs(slurm, tmp_path, monkeypatch) -> None:
    secrets = dict.fromkeys(("AWS_SECRET_ACCESS_KEY", "PGPASSWORD", "SSH_AUTH_SOCK"), "s3cr3t")
    for name, value in {**slurm.env, **secrets, "DATABASE": "postgres://me:s3cr3t@db", "SCRATCH": "/big"}.items():
        monkeypatch.setenv(name, value)
    target = await create_provider(Settings(site_root=tmp_path, target="slurm")).create_target()
    await wait_for_end(target, job := await start_job(target, Job(["env"], tmp_path), REF))
    output = (await read_output(target, job))["stdout"]
    assert ("SCRATCH=/big" in output, "s3cr3t" in output) == (True, False)


async def test_export_option_does_not_remove_the_libraries_of_python(user, monkeypatch) -> None:
    for name in ("LD_LIBRARY_PATH", "OTHER"):
        monkeypatch.setenv(name, "/opt/lib")
    user.restart("--export=NONE")
    assert await user.get_output(await user.start("echo $LD_LIBRARY_PATH ${OTHER-unset}")) == "/opt/lib unset"


async def test_job_can_call_srun_if_worker_runs_in_another_job(user, monkeypatch) -> None:
    for name in ("SLURM_JOB_ID", "SLURM_NTASKS", "SLURM_MEM_PER_NODE", "CUDA_VISIBLE_DEVICES"):
        monkeypatch.setenv(name, "99")
    assert await user.get_output(await user.start("srun echo once $CUDA_VISIBLE_DEVICES")) == "once"


async def test_renamed_job_in_hidden_partition_is_seen_and_cancelled_despite_filters(slurm, user, monkeypatch) -> None:
    with monkeypatch.context() as patch:
        for name in ("SQUEUE_PARTITION", "SQUEUE_NAMES", "SCANCEL_PARTITION", "SBATCH_WAIT"):
            patch.setenv(name, "1")
        user.restart("--partition=secret", "--begin=now+1hour", "--job-name=mine", "--wait")
        job = await user.start("true")
        queued = await user.wait_for_status(job, "queued in Slurm (BeginTime)")
        assert "sacct" not in user.commands
        await user.target.kill(job, "cancelled")
        assert (await wait_for_end(user.target, job)).job_id == queued.job_id != ""
    assert not slurm.run("squeue", "-h", "-p", "secret")


async def test_job_that_only_accounting_lists_waits_and_can_be_cancelled(slurm, user) -> None:
    job = await user.start("true", options={"hold": ""})
    job_id = (await user.wait_for_status(job, "is held")).job_id
    await wait_until(lambda: "PENDING" in slurm.run("sacct", "-j", job_id.partition("_")[0]))
    user.lists_nothing = True
    user.restart(report_wait_s=0)
    seen = await wait_until(lambda: user.target.poll([job], 0), lambda _: user.commands.count("sacct") > 1)
    assert seen[job.ref].phase == "queued"
    await user.target.kill(job, "cancelled")
    assert (await wait_for_end(user.target, job)).never_started
    assert not slurm.run("squeue", "-h", "-t", "pending")


@pytest.mark.parametrize("how", ["option", "SLURM_CLUSTERS", "SBATCH_CLUSTERS"])
async def test_jobs_on_another_cluster_are_followed_after_settings_change(slurm, user, monkeypatch, how: str) -> None:
    with monkeypatch.context() as patch:
        patch.setenv(how, "second")
        user.restart("--hold", *(["-M", "second"] if how == "option" else []))
        runs, cancelled = await asyncio.gather(*(user.start("echo $SLURM_CLUSTER_NAME", n) for n in range(2)))
    user.restart()
    held = await user.wait_for_status(runs, "scontrol --clusters=second release")
    await user.target.kill(cancelled, "cancelled")
    await wait_for_end(user.target, cancelled)
    slurm.run("scontrol", "-M", "second", "release", held.job_id)
    assert await user.get_output(runs) == "second"
    assert "PD" not in slurm.run("squeue", "-M", "second")


async def test_slurm_may_choose_among_clusters(slurm, user) -> None:
    user.restart("-M", "second,trial")
    held = await user.start("true", options={"begin": "now+1hour"})
    await user.wait_for_status(held, "(BeginTime) on the cluster ")
    job = await user.start("echo $SLURM_CLUSTER_NAME", n=1, options={"partition": "short"})
    assert await user.get_output(job) == "trial"
    await user.target.kill(held, "cancelled")
    assert (await wait_for_end(user.target, held)).never_started
    assert "PD" not in slurm.run("squeue", "-M", "all")


async def test_only_limits_that_waiting_resolves_postpone_job(user) -> None:
    with pytest.raises(TaskFailedError, match=r"QOSMaxWallDurationPerJobLimit.*lower its `timeout`"):
        await user.target.start(REF, user.make_job("true", options={"partition": "deny"}, timeout_s=660), metadata="")
    user.restart("--partition=few", "--hold")
    await user.start("true", n=99)
    answer = await user.target.start(REF, user.make_job("true"), metadata="")
    assert isinstance(answer, JobPostponed)
    assert "QOSMaxSubmitJobPerUserLimit" in answer.reason


async def test_jobs_may_request_exactly_the_time_limit(user) -> None:
    cases = [(name, after) for name in ("short", "wall", "deny", "main") for after in (None, AfterCommand(["true"]))]
    jobs = [
        await user.start(PRINTS_TIME_LIMIT, n, options={"partition": partition}, timeout_s=600, after=after)
        for n, (partition, after) in enumerate(cases)
    ]
    assert [await user.get_output(job) for job in jobs] == ["10:00"] * 7 + ["17:00"]
    assert len(list(user.directory.glob("site/batches/*/time-reduced"))) == 3


@pytest.mark.parametrize(("partitions", "is_allowed"), [("main,short", True), ("short,tiny", False)])
async def test_time_limit_is_kept_if_another_partition_allows_it(slurm, partitions: str, is_allowed: bool) -> None:
    slurm.run("scontrol", "create", "PartitionName=tiny", "Nodes=ALL", "MaxTime=1")
    batch = JobArray("a", Path("/a"), 1, "true", ["--time=17"], reduced_time_s=600)
    row = BatchJobStatus(JobArrayMember("a", 0), "7", "7_0", "waiting", "PENDING", "PartitionTimeLimit")
    try:
        command = SlurmBatchSystem([f"--partition={partitions}"]).build_partition_check_command(batch, row)
        assert await LocalBatchCommandRunner(SlurmBatchSystem, slurm.env).run(command) is is_allowed
    finally:
        slurm.run("scontrol", "delete", "PartitionName=tiny")


async def test_job_without_extra_time_is_stopped_early_for_its_checkpoint(user) -> None:
    checkpoint = CheckpointConfig("USR1", grace_s=900)
    script = "trap 'echo saved; exit' USR1; sleep 5 & wait"  # It would finish within its whole timeout.
    job = await user.start(script, options={"partition": "deny"}, timeout_s=6, checkpoint=checkpoint)
    assert (await wait_for_end(user.target, job)).stop_reason == "timeout"
    assert (await read_output(user.target, job))["stdout"] == "saved\n"


async def test_memory_is_requested_per_cpu_if_default_is(user) -> None:
    fields = {"options": {"partition": "percpu"}, "resources": JobResources(cpus=2, memory_bytes=600 * 2**20)}
    with pytest.raises(TaskFailedError, match="Request memory per CPU"):
        await user.start("true", **fields)
    user.restart("--mem-per-cpu=10M")
    assert await user.get_output(await user.start("srun printenv SLURM_MEM_PER_CPU", **fields)) == "300"


async def test_check_explains_a_job_that_is_still_in_its_prolog(slurm, user) -> None:
    def on_wait(reason: str) -> None:
        if reason == "Slurm has started it, and it has not reported yet":
            (slurm.directory / "prolog.done").touch()

    user.restart("--job-name=slow-prolog")
    assert (await run_test_job(user.target, user.make_job("true"), 60, on_wait)).status == "ok"
    assert (slurm.directory / "prolog.done").exists()


async def test_suspended_time_does_not_count(slurm, user) -> None:
    job = await user.start(f"{WAITS}; sleep 0.3", timeout_s=6)
    await wait_until((user.directory / "started").exists)
    job_id = (await user.wait_for_status(job, "running")).job_id
    slurm.run("scontrol", "suspend", job_id)
    assert await user.wait_for_status(job, "suspended") == ("suspended", "suspended by Slurm", job_id, "n1", None)
    await asyncio.sleep(6)  # The suspension must outlast the timeout.
    (user.directory / "go").touch()
    slurm.run("scontrol", "resume", job_id)
    end = await wait_for_end(user.target, job)
    assert (end.exit_code, end.stop_reason) == (0, None)
    assert end.duration_s < 6  # It kept its timeout. Time suggestions are based on this value.


@pytest.mark.parametrize("partition", ["main", "requeue", "grace"])
async def test_preempted_job_is_lost_even_if_it_handles_the_signal(slurm, user, partition: str) -> None:
    script = "trap 'exit 0' TERM; touch started; sleep 99 & wait"
    if partition == "grace":  # Only steps get the first signal.
        script = f"srun bash -c '{WAITS}' || exit 1"
    job = await user.start(script, options={"partition": partition, "exclusive": ""})
    await wait_until((user.directory / "started").exists)
    slurm.run("sbatch", "--partition=urgent", "--exclusive", "--output=/dev/null", "--wrap=true")
    end = await wait_for_end(user.target, job)
    assert isinstance(end, JobLost)
    assert (end.can_requeue, end.node) == (True, "n1")
    if partition != "grace":
        assert "DUE TO PREEMPTION" in (await read_output(user.target, job))["stderr"]


@pytest.mark.parametrize("partition", ["main", "requeue", "grace"])
async def test_preempted_job_saves_its_checkpoint(slurm, user, partition: str) -> None:
    program = f"trap 'sleep 1; echo saved; exit 85' USR1; {WAITS}"
    options, checkpoint = {"partition": partition, "exclusive": ""}, CheckpointConfig("USR1", grace_s=60)
    job = await user.start(f'bash -ec "{program}"; exit', options=options, checkpoint=checkpoint)
    await wait_until((user.directory / "started").exists)
    slurm.run("sbatch", "--partition=urgent", "--exclusive", "--output=/dev/null", "--wrap=true")
    assert (await wait_for_end(user.target, job)).can_requeue
    assert (await read_output(user.target, job))["stdout"] == "saved\n"


@pytest.mark.parametrize("is_preempted", [True, False])
async def test_step_that_exits_with_0_is_a_success_only_without_preemption(slurm, user, is_preempted: bool) -> None:
    script = f"srun bash -c 'trap \"exit 0\" TERM; {WAITS}' 2>/dev/null"
    job = await user.start(script, options={"partition": "grace", "exclusive": ""})
    await wait_until((user.directory / "started").exists)
    if is_preempted:
        slurm.run("sbatch", "--partition=urgent", "--exclusive", "--output=/dev/null", "--wrap=true")
    else:
        (user.directory / "go").touch()
    end = await wait_for_end(user.target, job)
    assert isinstance(end, JobLost) == is_preempted
    assert end.can_requeue if is_preempted else (end.exit_code, end.error) == (0, None)


async def test_accounting_shows_task_run_and_exit_code(slurm, user) -> None:
    end = await wait_for_end(user.target, await user.start("exit 3", name="genome.align[a b]"))
    await wait_until(
        lambda: slurm.run("sacct", "-nPX", "-j", end.job_id, "-o", "JobName,State,ExitCode,NodeList").strip(),
        lambda line: line == f"genome.align.{REF.run}|FAILED|3:0|{end.node}",
    )


async def test_accounting_explains_end_of_purged_job(user) -> None:
    user.lists_nothing = True
    end = await wait_for_end(user.target, await user.start(KILLS_ITS_RUNNER))
    assert isinstance(end, JobLost)
    assert "on node n1" in end.reason


async def test_accounting_outage_only_omits_reason_for_lost_job(slurm, user) -> None:
    slurm.accounting.stop_daemon()
    try:
        assert (await wait_for_end(user.target, await user.start("exit 3"))).exit_code == 3
        user.lists_nothing = True
        user.restart(report_wait_s=1)
        end = await wait_for_end(user.target, await user.start(KILLS_ITS_RUNNER, n=1))
        assert isinstance(end, JobLost)
        assert "no record of how it ended" in end.reason
    finally:
        slurm.accounting.start()


async def test_pilot_takes_no_more_jobs_in_the_grace_time_of_a_preemption(slurm, tmp_path) -> None:
    target = make_batch_target(tmp_path / "site", slurm.env, TIMEOUTS, options=["-pgrace"], pilots=PilotConfig(1))
    job = await start_job(target, Job(["srun", "sh", "-c", WAITS], tmp_path), REF)
    await wait_until((tmp_path / "started").exists)
    slurm.run("sbatch", "--partition=urgent", "--exclusive", "--output=/dev/null", "--wrap=true")
    first = await wait_for_end(target, job)
    again = await wait_for_end(target, await start_job(target, Job(["srun", "true"], tmp_path), REF._replace(n=9)))
    await target.close()
    assert (first.can_requeue, again.exit_code, again.job_id != first.job_id) == (True, 0, True)
