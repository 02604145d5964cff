"""The `duplicates` campaign: no job may run twice or be lost, whatever fails while it is submitted or running.

Out of every 13 trials, ten call `sbatch` while the Slurm controller is frozen, two kill the active worker of a target,
and one cuts that worker's SSH connection. A trial counts only if its fault affected a job.

Many sites submit during each freeze. They are batch targets in this process with short timeouts, except that one in 50
has the default timeouts and a Slurm cluster with default settings. An unconfirmed batch is nearly always found later,
which would leave the locks untested, so the campaign submits a copy of every fifth batch.

The workers that are killed or cut off are the real workers of a fleet, two per site, and reach Slurm over SSH.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Any, TypeVar

from scripts.orchestrator.history.checker import check_history
from scripts.orchestrator.history.log import HistoryLog, now_s
from scripts.orchestrator.history.recorder import TrialRecorder
from scripts.orchestrator.history.report import CampaignReport
from tests.chaos.campaign import CampaignOptions
from tests.chaos.campaigns.failover import LEASE_S, FailoverCampaign, FailoverGroup, find_repeated_tasks
from tests.chaos.campaigns.slurm import BatchSite, start_attempt, wait_and_record_end
from tests.support.servers.process import run_server
from tests.support.servers.slurm import SlurmServer
from tests.support.servers.virtual_hosts import VirtualNetwork
from tests.support.waiting import wait_until
from warrener.client.async_client import AsyncClient
from warrener.model.ids import RunId
from warrener.targets.base import JobHandle, JobLost
from warrener_plugins.hpc.batch.base import BatchSubmitUnconfirmed, BatchSystemCommand
from warrener_plugins.hpc.batch.command_runner import LocalBatchCommandRunner
from warrener_plugins.hpc.batch.slurm import SlurmBatchSystem
from warrener_plugins.hpc.batch.submitter import DEFAULT_BATCH_TIMEOUTS, BatchSystemTimings
from warrener_plugins.hpc.batch.target import BatchTarget

T = TypeVar("T")

DESCRIPTION = "no job runs twice while Slurm freezes, active workers are killed and SSH connections are cut"
MINUTES = 13.0
_SUBMISSIONS_PER_FREEZE = 70
_MAX_FAILOVER_SITES = 14
_COPY_EVERY = 5
_END_TIMEOUT_S = 240.0
_FAST_TIMEOUTS = BatchSystemTimings(
    batch_window_s=0.1,
    file_poll_s=0.5,
    queue_poll_s=10.0,
    fast_queue_poll_s=2.0,
    confirm_poll_s=1.5,
    resubmit_delay_s=1.0,
    queries_per_minute=1000,
)


class _RecordingCommandRunner(LocalBatchCommandRunner):
    """A command runner that records the calls of `sbatch` and their results."""

    def __init__(self, env: Mapping[str, str]) -> None:
        super().__init__(SlurmBatchSystem, env)
        self.calls: list[BatchSystemCommand[Any]] = []
        self.answers: list[object] = []

    async def run(self, command: BatchSystemCommand[T]) -> T:
        if command.argv[0] != "sbatch":
            return await super().run(command)
        self.calls.append(command)
        answer = await super().run(command)
        self.answers.append(answer)
        return answer


@dataclass(slots=True)
class _ControllerFreezeCampaign(TrialRecorder):
    """Submits jobs to a frozen controller. After the last submission, each freeze lasts for one of `lengths_s`."""

    slurm: SlurmServer
    rng: Random
    timeouts: BatchSystemTimings
    lengths_s: tuple[float, ...]

    async def run_trials(self, trials: int) -> None:
        async with run_server(self.slurm):
            for n, done in enumerate(range(0, trials, _SUBMISSIONS_PER_FREEZE)):
                await self._freeze(min(_SUBMISSIONS_PER_FREEZE, trials - done), self.lengths_s[n % len(self.lengths_s)])

    async def _freeze(self, sites: int, length_s: float) -> None:
        channels = [_RecordingCommandRunner(self.slurm.env) for _ in range(sites)]
        await asyncio.to_thread(self.slurm.controller.freeze)
        trials = asyncio.gather(*map(self._run_trial, channels))
        await wait_until(lambda: all(connection.calls for connection in channels), timeout_s=_END_TIMEOUT_S)
        await asyncio.sleep(length_s)
        self.slurm.controller.thaw()
        ended = await trials
        try:  # Keep the directories until the queue is empty. A copy that finds no directory never tries the lock.
            await wait_until(self._list_queued_jobs, lambda jobs: not jobs, timeout_s=_END_TIMEOUT_S)
        except TimeoutError as error:
            self.record_violation(f"jobs remain in Slurm's queue: {error}", "stuck")
        for target, started in filter(None, ended):
            await target.clean_up(started)

    async def _list_queued_jobs(self) -> list[str]:
        await asyncio.sleep(0.5)
        return (await asyncio.to_thread(self.slurm.run, "squeue", "-h", "-o", "%i")).split()

    async def _run_trial(self, connection: _RecordingCommandRunner) -> tuple[BatchTarget, JobHandle] | None:
        """Submit one job from a new site, and wait for it to finish."""
        run = RunId(f"{self.rng.getrandbits(64):016x}")
        site = BatchSite(self.slurm.directory / "sites" / run, self.history.path, self.slurm.env, run, (0.0,))
        site.directory.mkdir(parents=True)
        target, number = (
            BatchTarget(site.directory / "attempts", SlurmBatchSystem(), connection, self.timeouts),
            self.begin_trial("freeze", run),
        )
        try:
            async with asyncio.timeout(_END_TIMEOUT_S):
                started = await start_attempt(target, site, 0)
                if number % _COPY_EVERY == 0:
                    await LocalBatchCommandRunner(SlurmBatchSystem, site.env).run(connection.calls[-1])
                    self.count("manual_copies")
                end = await wait_and_record_end(target, site, started)
        except TimeoutError:
            self.record_violation(f"{run}: not finished after {_END_TIMEOUT_S:g} s", "lost")
            return None
        self.history.poll()
        if isinstance(end, JobLost) or end.exit_code or all(line["run"] != run for line in self.history.starts):
            self.record_violation(f"{run}: its job did not run to completion: {end}", "lost")
        happened = {
            "frozen_submissions": True,
            "frozen_with_default_waits": self.timeouts == DEFAULT_BATCH_TIMEOUTS,
            "frozen_in_doubt": isinstance(connection.answers[0], BatchSubmitUnconfirmed),
            "frozen_and_repeated": len(connection.calls) > 1,
        }
        self.count(*(name for name, has in happened.items() if has))
        self.end_trial("freeze", run, number)
        return target, started


class _SubmissionFaultCampaign(FailoverCampaign):
    """Kills active workers and cuts their SSH connections, each time while the jobs of a new run are in progress."""

    async def run_at_site(self, site: int, faults: Iterator[str]) -> None:
        """Inject faults at one site until `faults` is exhausted. All sites share that iterator."""
        async with self.group.make_client() as client:
            try:
                for fault in faults:
                    while not await self._inject_fault(client, site, fault):
                        self.count("moments_missed")
            except TimeoutError as error:
                self.record_violation(f"{self.group.get_worker_name(site)}: {error}", "stuck")

    async def _inject_fault(self, client: AsyncClient, site: int, fault: str) -> bool:
        """Run one trial. Return false if the right moment for the fault was missed."""
        worker_group, site_dir = self.group, self.group.get_remote_dir(site)
        await self.wait_for_standby(site)
        earlier = set(site_dir.glob("batches/wr*"))
        job = {"target": worker_group.get_worker_name(site)}
        run = await self.submit(client, {f"t{n}": self.make_job("sleep 1;") | job for n in range(2)})
        moment = self.rng.choice((f"attempts/{run}-*", "batches/wr*", f"attempts/{run}-*/owner"))
        await wait_until(lambda: set(site_dir.glob(moment)) - earlier, timeout_s=_END_TIMEOUT_S)
        await asyncio.sleep(self.rng.choice((0.0, self.rng.uniform(0, 0.3))))
        active_worker = await worker_group.wait_for_active_worker(site)
        if not (attempts := _list_open_attempts(site_dir, run)):
            return False
        if not any(
            worker_group.is_standby(n) for n in range(site, worker_group.size, worker_group.sites) if n != active_worker
        ):
            return False  # The previous cut caused a failover, so no standby worker is left for another one.
        phase = "running" if any((attempt / "owner").exists() for attempt in attempts) else "submitting"
        number = self.begin_trial(fault, f"host-{active_worker}", run=run, phase=phase)
        await (self._kill(site, active_worker) if fault == "active_worker_kills" else self._cut(active_worker))
        self.count(fault, f"{fault}_while_{phase}")
        async with asyncio.timeout(_END_TIMEOUT_S):
            while _list_open_attempts(site_dir, run):
                await asyncio.sleep(0.3)
        self.end_trial(fault, f"host-{active_worker}", number)
        return True

    async def wait_for_standby(self, site: int) -> None:
        """Wait until a site has an active worker and a standby worker."""
        await wait_until(lambda: self._has_standby(site), timeout_s=_END_TIMEOUT_S)

    async def _has_standby(self, site: int) -> bool:
        """Restart the site's workers that have exited, and return whether it has an active and a standby worker."""
        workers = range(site, self.group.size, self.group.sites)
        for n in workers:
            self.group.start(n)
        await asyncio.sleep(0.2)
        active_worker = self.group.read_heartbeat(site).get("host")
        return active_worker is not None and any(
            self.group.is_standby(n) for n in workers if f"host-{n}" != active_worker
        )

    async def _kill(self, site: int, active_worker: int) -> None:
        began_s = now_s()
        self.group.kill(active_worker, wipe_disk=self.rng.random() < 0.5)
        await self.group.wait_for_active_worker(site, excluding=active_worker)
        self.record_metric("taken over after", now_s() - began_s, target=f"host-{active_worker}", goal=LEASE_S + 10)
        self.group.start(active_worker)

    async def _cut(self, active_worker: int) -> None:
        """Reset the SSH connection, either immediately or after dropping responses for a moment."""
        connection = self.group.proxies[active_worker]
        connection.cut("back")
        await asyncio.sleep(self.rng.choice((0.0, self.rng.uniform(0, 2))))
        connection.reset()
        connection.heal()


def _list_open_attempts(site_dir: Path, run: str) -> list[Path]:
    return [path for path in site_dir.glob(f"attempts/{run}-*") if not (path / "exit.json").exists()]


async def _run_failover_faults(directory: Path, history: HistoryLog, rng: Random, cuts: int) -> None:
    slurm, sites = SlurmServer(directory / "slurm", cpus=64), min(_MAX_FAILOVER_SITES, 3 * cuts)
    faults = iter(("active_worker_kills", "active_worker_kills", "ssh_cuts") * cuts)
    async with run_server(slurm), FailoverGroup(directory, 2 * sites, slurm, sites) as worker_group:
        faults_campaign = _SubmissionFaultCampaign(history=history, group=worker_group, rng=rng)
        await asyncio.gather(*map(faults_campaign.wait_for_standby, range(sites)))
        await asyncio.gather(*(faults_campaign.run_at_site(site, faults) for site in range(sites)))
        await faults_campaign.audit(worker_group.fleet, _END_TIMEOUT_S)
    for message in find_repeated_tasks(history.path):
        faults_campaign.record_violation(message, "duplicated")


async def run_campaign(directory: Path, options: CampaignOptions) -> CampaignReport:
    """Run the campaign in `directory`, and return the report on its history."""
    directory.mkdir(parents=True, exist_ok=True)
    directory.chmod(0o755)
    history = HistoryLog(directory / "history.jsonl")
    history.append("campaign", name="duplicates", seed=options.seed)
    cuts, begun = math.ceil((options.trials or (13 if options.short else 1300)) / 13), time.monotonic()
    rngs, as_usual = [Random(f"doubles {options.seed} {n}") for n in range(3)], math.ceil(cuts / 5)
    # With more concurrent jobs, a small host cannot launch them within the message timeout, and Slurm holds them.
    fast_slurm = SlurmServer(directory / "quick", cpus=12, extra_config={"MessageTimeout": 2, "MinJobAge": 2})
    quick = _ControllerFreezeCampaign(fast_slurm, rngs[0], _FAST_TIMEOUTS, (3.0, 5.0, 2.0, 4.0, 1.0), history=history)
    usual = _ControllerFreezeCampaign(
        SlurmServer(directory / "usual", cpus=64), rngs[1], DEFAULT_BATCH_TIMEOUTS, (25.0,), history=history
    )
    with VirtualNetwork():
        await asyncio.gather(usual.run_trials(as_usual), quick.run_trials(10 * cuts - as_usual))
        await _run_failover_faults(directory, history, rngs[2], cuts)
    history.append("ended", faults=13 * cuts, seconds=round(time.monotonic() - begun, 1))
    return check_history(history.path)
