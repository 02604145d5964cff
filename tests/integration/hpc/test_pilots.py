"""Pilots on a real Slurm cluster with two nodes, which enforces memory by polling."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest

from tests.contract.suites.targets import REF, read_output, start_job, wait_for_end
from tests.support.job_executor_harness import JobExecutorHarness
from tests.support.servers.slurm import SlurmServer
from tests.support.slurm import FAST_TIMEOUTS, make_batch_target
from tests.support.waiting import wait_until
from warrener.model.pilots import PilotConfig
from warrener.targets.base import Job, JobHandle, JobLost, JobResources

WAITS = "touch started; until [ -e go ]; do sleep 0.1; done"
GROWS = "{ head -c 300M /dev/zero; sleep 60; } | tail"
# Slurm loses track of this process, which keeps the output open. If the step is killed, `srun` exits with 0.
ORPHAN = "(setsid sleep 20 &)"
POLLING = {
    "JobAcctGatherType": "jobacct_gather/linux",
    "JobAcctGatherParams": "OverMemoryKill",
    "JobAcctGatherFrequency": 1,
    "KillWait": 10,
}


@pytest.fixture(scope="module")
def slurm() -> Iterator[SlurmServer]:
    with TemporaryDirectory(prefix="warrener-slurm-") as name:
        server = SlurmServer(Path(name), nodes=2, cpus=4, gpus=2, extra_config=POLLING)
        try:
            server.start()
            yield server
        finally:
            server.stop()


class Cluster:
    """A target with pilots, and Slurm's records of its jobs."""

    def __init__(self, slurm: SlurmServer, directory: Path) -> None:
        self.slurm, self.directory, self._count = slurm, directory, 0
        self.restart()

    def restart(self, *options: str, max_count: int = 1, **config: Any) -> None:
        timeouts, pilots = FAST_TIMEOUTS._replace(resubmit_delay_s=30), PilotConfig(max_count, **config)
        self.target: Any = make_batch_target(
            self.directory / "site", self.slurm.env, timeouts, options=options, pilots=pilots
        )

    async def start(self, script: str, **fields: Any) -> JobHandle:
        self._count += 1
        return await start_job(
            self.target, Job(["bash", "-c", script], self.directory, **fields), REF._replace(n=self._count)
        )

    async def finish(self, job: JobHandle) -> Any:
        return await wait_for_end(self.target, job)

    async def get_output(self, job: JobHandle) -> str:
        assert (await self.finish(job)).exit_code == 0
        return (await read_output(self.target, job))["stdout"].strip()

    async def wait_for_status(self, job: JobHandle, text: str) -> Any:
        return (await wait_until(lambda: self.target.poll([job], 0), lambda seen: text in repr(seen)))[job.ref]

    def list_states(self) -> list[str]:
        lines = self.slurm.run("squeue", "-h", "-r", "-t", "all", "-o", "%T %Z").splitlines()
        return [line.split()[0] for line in lines if f"{self.directory}/" in line]


@pytest.fixture
async def cluster(slurm: SlurmServer, tmp_path: Path) -> AsyncIterator[Cluster]:
    yield (cluster := Cluster(slurm, tmp_path))
    await cluster.target.close()
    slurm.run("scancel", "--user=root")


async def test_chain_uses_one_pilot_which_exits_when_the_worker_stops(cluster: Cluster) -> None:
    cluster.restart(max_count=4, idle_s=600)
    ends = [await cluster.finish(await cluster.start("true")) for _ in range(20)]
    assert [end.pilot.jobs for end in ends] == list(range(1, 21))
    await cluster.target.close()
    await wait_until(lambda: cluster.list_states() == ["COMPLETED"])


async def test_pilots_follow_the_backlog_up_to_the_maximum_and_exit_when_idle(cluster: Cluster) -> None:
    cluster.restart(max_count=3, cpus=2, idle_s=1)
    jobs = [await cluster.start(WAITS) for _ in range(20)]
    await cluster.wait_for_status(jobs[-1], "3 of at most 3 running")
    (cluster.directory / "go").touch()
    await wait_until(lambda: cluster.list_states() == ["COMPLETED"] * 3)


async def test_jobs_start_by_priority_and_then_in_order(cluster: Cluster) -> None:
    cluster.restart(cpus=1)
    await cluster.wait_for_status(await cluster.start(WAITS), "phase='running'")
    jobs = [await cluster.start(f"printf {n} >>order", priority=level) for n, level in enumerate((4, 0, 9, 4, 9))]
    (cluster.directory / "go").touch()
    await cluster.finish(jobs[1])
    assert (cluster.directory / "order").read_text() == "24031"


async def test_waiting_jobs_share_a_runner_until_one_has_changed_it(cluster: Cluster) -> None:
    cluster.restart(f"--export=ALL,TMPDIR={cluster.directory}", cpus=1)
    await cluster.wait_for_status(await cluster.start(WAITS), "phase='running'")
    show = 'echo $PPID $(nice) "${TMPDIR%/*}"'
    jobs = [await cluster.start(script) for script in (show, f"{show}; renice -n 19 $PPID >&2", show)]
    jobs += [await cluster.start(show, secrets={"KEY": "hidden"}), await cluster.start(show)]
    (cluster.directory / "go").touch()
    lines = [(await cluster.get_output(job)).split() for job in jobs]
    runners, priorities, parents = zip(*lines, strict=True)
    assert [runners.index(pid) for pid in runners] == [0, 0, 2, 2, 4]
    assert len(set(priorities)) == 1
    assert set(parents) == {str(cluster.directory)}


async def test_ends_are_gathered_while_other_jobs_are_waiting(cluster: Cluster) -> None:
    cluster.restart(cpus=1)
    first = await cluster.start(WAITS)
    await cluster.wait_for_status(first, "phase='running'")
    jobs = [first, *[await cluster.start("true") for _ in range(3)]]
    timeouts = FAST_TIMEOUTS._replace(batch_window_s=3600)
    slow: Any = make_batch_target(cluster.directory / "site", cluster.slurm.env, timeouts, pilots=PilotConfig(1))
    before = await slow.poll(jobs, 0)
    (cluster.directory / "go").touch()
    await cluster.finish(jobs[-1])
    assert await slow.poll(jobs, 0) == before
    await slow.close()


async def test_no_gpu_is_used_twice_at_once(cluster: Cluster) -> None:
    cluster.restart(gpus=2)
    script = "set -e; set -- ${CUDA_VISIBLE_DEVICES//,/ }; mkdir x$$ $@; sleep 0.3; rmdir x$$ $@; echo $#"
    jobs = [await cluster.start(script, resources=JobResources(gpus=int(count))) for count in "11021101"]
    assert "".join([await cluster.get_output(job) for job in jobs]) == "11021101"


async def test_neighbours_outlive_a_job_that_is_too_large_or_is_cancelled_or_kills_its_runner(cluster: Cluster) -> None:
    neighbour, cancelled = await cluster.start(f"{WAITS}; flock -n lock true"), await cluster.start("sleep 600")
    end = await cluster.finish(await cluster.start(GROWS, resources=JobResources(memory_bytes=2**26)))
    assert end.out_of_memory
    await cluster.target.kill(cancelled, "cancelled")
    assert (await cluster.finish(cancelled)).stop_reason == "cancelled"
    escapes = await cluster.start('setsid flock lock sh -c "kill -KILL $PPID; sleep 600"  & wait')
    assert isinstance(await cluster.finish(escapes), JobLost)
    (cluster.directory / "go").touch()
    assert (await cluster.get_output(neighbour), cluster.list_states()) == ("", ["RUNNING"])


async def test_job_that_fits_no_pilot_is_an_ordinary_job(cluster: Cluster) -> None:
    cluster.restart("-p", "main", cpus=1, time_s=600)
    requests = [{"cpus": 2}, {"memory_bytes": 2**32}, {"gpus": 1}, {"nodes": 2}]
    cases: list[Any] = [{"resources": JobResources(**request)} for request in requests]
    cases += [{"timeout_s": 600}, {"options": {"nice": "1"}}, {"options": {"partition": "main"}, "timeout_s": 500}]
    ends = [await cluster.finish(job) for job in [await cluster.start("true", **fields) for fields in cases]]
    assert [(end.exit_code, not end.pilot, bool(end.warning)) for end in ends] == [(0, True, True)] * 6 + [
        (0, False, False)
    ]


@pytest.mark.parametrize("field", ["timeout_s", "expected_max_s"])
async def test_job_waits_for_a_pilot_with_enough_time_left(cluster: Cluster, field: str) -> None:
    cluster.restart(time_s=30, idle_s=600)
    first = await cluster.finish(await cluster.start("sleep 5"))
    assert (await cluster.finish(await cluster.start("true", **{field: 26}))).job_id != first.job_id


async def test_task_that_outlasts_its_pilot_is_repeated_as_an_ordinary_job(cluster: Cluster) -> None:
    cluster.restart(time_s=5)
    job = await cluster.start("trap 'exit 0' TERM; sleep 99 & wait")
    assert (await cluster.finish(job)).can_requeue
    again = await start_job(cluster.target, Job(["true"], cluster.directory), job.ref._replace(attempt=9))
    assert (await cluster.finish(again)).pilot is None


@pytest.mark.parametrize("command", ["scancel", "scancel --full --signal=KILL", "scontrol requeue"])
async def test_end_of_a_pilot_loses_only_its_running_jobs(cluster: Cluster, command: str) -> None:
    cluster.restart(cpus=1)
    running = await cluster.start(f"trap 'exit 0' TERM; flock lock bash -c '{WAITS}'")
    waiting = await cluster.start("flock -n lock echo free")
    job_id = (await cluster.wait_for_status(running, "phase='running'")).job_id
    await wait_until((cluster.directory / "started").exists)
    cluster.slurm.run(*command.split(), job_id)
    assert (await cluster.finish(running)).can_requeue
    assert await cluster.get_output(waiting) == "free"
    await wait_until(lambda: "PENDING" not in cluster.list_states())


async def test_job_is_not_lost_with_the_files_of_its_pilot(cluster: Cluster) -> None:
    job = await cluster.start(f"{WAITS}; echo done")
    await wait_until((cluster.directory / "started").exists)
    (cluster.directory / "site/pilots").rename(cluster.directory / "purged")
    cluster.restart()
    assert (await cluster.target.poll([job], 0))[job.ref].phase == "running"
    (cluster.directory / "go").touch()
    assert await cluster.get_output(job) == "done"


async def test_projects_never_share_a_pilot(cluster: Cluster) -> None:
    a, b, again = [(await cluster.finish(await cluster.start("true", project=name))).job_id for name in "aba"]
    assert a == again != b


async def test_restarted_worker_reuses_only_pilots_that_have_its_variables(cluster: Cluster, monkeypatch) -> None:
    seen = []
    for seed in "112":
        monkeypatch.setenv("SEED", seed)
        cluster.restart(idle_s=600)
        seen.append(await cluster.get_output(await cluster.start("echo $SEED")))
    assert (seen, len(cluster.list_states())) == (["1", "1", "2"], 2)


async def test_pending_pilot_is_explained_and_is_cancelled_when_the_work_ends(cluster: Cluster) -> None:
    cluster.restart("--begin=now+1hour")
    await cluster.wait_for_status(job := await cluster.start("true"), "queued in Slurm (BeginTime)")
    await cluster.target.kill(job, "cancelled")
    assert (await cluster.finish(job)).never_started
    await wait_until(lambda: cluster.list_states() == ["CANCELLED"])


@pytest.mark.parametrize(
    ("option", "message", "job_count"),
    [("--partition=nowhere", "Invalid partition name", 0), ("--export=ALL,BASH_ENV={}/profile", "broken profile", 4)],
)
async def test_pilot_that_cannot_start_fails_its_jobs_with_the_reason(cluster, option, message, job_count) -> None:
    (cluster.directory / "profile").write_text("echo broken profile >&2; exit 1")
    cluster.restart(option.format(cluster.directory), cpus=4, memory_bytes=2**30)
    for _ in range(2):
        end = await cluster.finish(await cluster.start("true"))
        assert end.stop_reason == "rejected"
        assert message in end.error
        assert "`--pilots cpus=4,memory=1024MiB,gpus=0,time=240m`" in end.error
    assert len(cluster.list_states()) == job_count  # Slurm also records a request that excluded both nodes.


async def test_pilot_above_a_limit_is_explained_and_runs_when_it_is_raised(cluster: Cluster) -> None:
    cluster.slurm.run("scontrol", "update", "PartitionName=main", "MaxTime=1")
    try:
        cluster.restart(cpus=1, time_s=600)
        job = await cluster.start("echo ran")
        reason = (await cluster.wait_for_status(job, "PartitionTimeLimit")).reason
    finally:
        cluster.slurm.run("scontrol", "update", "PartitionName=main", "MaxTime=INFINITE")
    assert "Waiting is unlikely to help" in reason
    assert "time=10m`. Check these values" in reason
    assert await cluster.get_output(job) == "ran"
    assert len(cluster.list_states()) == 1


@pytest.mark.parametrize(
    "script",
    [
        GROWS,
        f"trap 'exit 0' TERM; {GROWS} & wait",
        f"srun bash -c '{GROWS}' || exit 1",
        pytest.param(f"srun bash -c '{ORPHAN}; {GROWS}' >/dev/null 2>&1", id="orphan"),
    ],
)
async def test_ordinary_job_that_polling_kills_for_its_memory_has_the_cause_oom(slurm, tmp_path, script: str) -> None:
    target = make_batch_target(tmp_path / "site", slurm.env, FAST_TIMEOUTS._replace(report_wait_s=3600))
    worker = JobExecutorHarness(tmp_path, target=target)
    failed = await worker.expect_failure(worker.make_assignment(script, resources={"memory": "64Mi"}))
    assert failed.cause == "oom", (failed, worker.output)


async def test_job_fails_if_srun_stops_waiting_for_a_cancelled_step(cluster: Cluster) -> None:
    job = await cluster.start(f"srun bash -c '{ORPHAN}; scancel $SLURM_JOB_ID.$SLURM_STEP_ID; sleep 60'")
    assert (await cluster.finish(job)).exit_code == -9


async def test_step_that_is_killed_for_its_memory_affects_only_its_own_job_in_a_pilot(cluster: Cluster) -> None:
    neighbour = await cluster.start(f"{WAITS}; echo done")
    await wait_until((cluster.directory / "started").exists)
    job = await cluster.start(f"srun --mem=64 bash -c '{ORPHAN}; {GROWS}' >/dev/null 2>&1")
    assert (await cluster.finish(job)).can_requeue
    (cluster.directory / "go").touch()
    assert await cluster.get_output(neighbour) == "done"
    assert await cluster.get_output(await cluster.start("srun sleep 2; echo later")) == "later"
    assert cluster.list_states() == ["RUNNING"]


async def test_task_whose_pilot_is_killed_for_its_memory_is_repeated_as_an_ordinary_job(cluster: Cluster) -> None:
    cluster.restart(cpus=1, memory_bytes=2**28)
    # Unlike the runner, Slurm counts shared pages once for each process.
    job = await cluster.start("""perl -e '$a = "x" x 5e7; fork; fork; fork; sleep 99'""")
    assert (await cluster.finish(job)).can_requeue
    again = await start_job(cluster.target, Job(["true"], cluster.directory), job.ref._replace(attempt=9))
    assert (await cluster.finish(again)).pilot is None


@pytest.mark.parametrize("end", ["exit 1", "kill -KILL $PPID"])
async def test_steps_end_with_their_job_and_not_with_its_neighbour(cluster: Cluster, end: str) -> None:
    neighbour = await cluster.start(f"srun sh -c '{WAITS}; flock -n lock echo free'")
    await wait_until((cluster.directory / "started").exists)
    script = f"srun flock lock sh -c 'touch held; sleep 99' & until [ -e held ]; do sleep 0.1; done; {end}"
    await cluster.finish(await cluster.start(script))
    (cluster.directory / "go").touch()
    assert await cluster.get_output(neighbour) == "free"


async def test_one_broken_node_does_not_fail_the_jobs_of_many_pilots(cluster: Cluster) -> None:
    (cluster.directory / "profile").write_text("[ $SLURMD_NODENAME = n2 ] || exit 1")
    cluster.restart(f"--export=ALL,BASH_ENV={cluster.directory}/profile", max_count=4, cpus=1)
    jobs = await asyncio.gather(*(cluster.start("echo $SLURMD_NODENAME") for _ in range(4)))
    assert [await cluster.get_output(job) for job in jobs] == ["n2"] * 4


@pytest.mark.parametrize(
    "damage",
    ["truncate -s0 pilots/*/queues/*/*", "rm -r attempts/*/request pilots/*/queues", "rm -r pilots events batches"],
)
async def test_waiting_job_runs_although_its_queue_is_damaged(cluster: Cluster, damage: str) -> None:
    cluster.restart(cpus=1)
    await cluster.wait_for_status(await cluster.start(f"{WAITS}; cd site; {damage}"), "phase='running'")
    waiting = await cluster.start("echo ran")
    (cluster.directory / "go").touch()
    assert await cluster.get_output(waiting) == "ran"


async def test_job_that_deletes_its_files_is_lost_without_waiting_for_its_pilot(cluster: Cluster) -> None:
    cluster.restart(idle_s=600)
    await cluster.wait_for_status(job := await cluster.start(f"{WAITS}; rm -r site/attempts/*"), "phase='running'")
    (cluster.directory / "go").touch()
    assert (await cluster.finish(job)).reason == "the job's files were deleted on the cluster"


async def test_job_has_a_pilot_when_it_is_accepted_although_an_outdated_one_has_just_ended(cluster: Cluster) -> None:
    await cluster.finish(await cluster.start("true"))
    await cluster.target.close()
    await wait_until(lambda: cluster.list_states() == ["COMPLETED"])
    cluster.restart(cpus=1)
    await cluster.start("touch ran")
    await wait_until((cluster.directory / "ran").exists)


async def test_target_that_was_only_opened_leaves_the_pilots_of_its_worker_alone(cluster: Cluster) -> None:
    await cluster.finish(await cluster.start("true"))
    await Cluster(cluster.slurm, cluster.directory).target.close()
    assert not list(cluster.directory.rglob("drain"))
