"""The `batch` campaign: jobs run on Slurm while workers die, the controller freezes or dies, and responses are lost.

Each trial has its own site with a few attempts. Up to three instances of the site's worker run in separate processes,
often concurrently. Meanwhile, simulated users submit batches a second time and cancel jobs manually. Then a final
worker instance collects the result of each attempt and cleans up all of them.
"""

from __future__ import annotations

import asyncio
import multiprocessing
import os
import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import Any, TypeVar

from scripts.orchestrator.history.checker import check_history
from scripts.orchestrator.history.log import SHELL_PREAMBLE, HistoryLog, append_entry, read_entries
from scripts.orchestrator.history.recorder import TrialRecorder
from scripts.orchestrator.history.report import CampaignReport
from tests.chaos.campaign import CampaignOptions
from tests.support.servers.process import run_server
from tests.support.servers.slurm import SlurmServer
from tests.support.servers.virtual_hosts import VirtualNetwork
from tests.support.waiting import wait_until
from warrener.model.ids import AttemptRef, RunId
from warrener.runtime.logs import configure_logs
from warrener.targets.base import Job, JobActive, JobFinished, JobHandle, JobLost, JobStatusUnknown
from warrener.targets.host_checks import HostCommandResult
from warrener_plugins.hpc.batch.base import BatchSystemCommand
from warrener_plugins.hpc.batch.command_runner import LocalBatchCommandRunner
from warrener_plugins.hpc.batch.job_array_files import JobArrayFileStore
from warrener_plugins.hpc.batch.slurm import SlurmBatchSystem
from warrener_plugins.hpc.batch.submitter import BatchSystemTimings
from warrener_plugins.hpc.batch.target import BatchTarget

T = TypeVar("T")

DESCRIPTION = "jobs run on Slurm while workers die, the controller freezes or dies, and responses are lost"
MINUTES = 10.0
_CONCURRENCY = 4
_END_TIMEOUT_S = 90.0
_REQUEUE_S = 15
"""A killed controller requeues jobs whose launch it has lost. Slurm's default of two minutes would outlast a trial."""
_FAST_TIMEOUTS = BatchSystemTimings(
    batch_window_s=0.1,
    file_poll_s=0.2,
    queue_poll_s=1.0,
    fast_queue_poll_s=0.3,
    report_wait_s=5.0,
    confirm_poll_s=0.7,
    resubmit_delay_s=0.5,
    queries_per_minute=1000,
    updates_per_second=50,
)
_PROCESSES = multiprocessing.get_context("forkserver")


@dataclass(frozen=True, slots=True)
class BatchSite:
    """A site and its attempts. Attempt n runs for `lengths_s[n]` seconds and exits with code n."""

    directory: Path
    history: Path
    env: Mapping[str, str]
    run: RunId
    lengths_s: tuple[float, ...]

    def make_target(self, runner: LocalBatchCommandRunner | None = None) -> BatchTarget:
        return BatchTarget(
            self.directory / "attempts",
            SlurmBatchSystem(),
            runner or LocalBatchCommandRunner(SlurmBatchSystem, self.env),
            _FAST_TIMEOUTS,
            stop_poll_interval_s=0.2,
        )

    def get_ref(self, n: int) -> AttemptRef:
        return AttemptRef(self.run, n, 1)

    def make_job(self, n: int) -> Job:
        env = {
            "PATH": "/usr/bin:/bin", "HISTORY": str(self.history),
            "WARRENER_RUN": self.run, "WARRENER_TASK": str(n), "WARRENER_ATTEMPT": "1",
        }  # fmt: skip
        script = f"{SHELL_PREAMBLE} sleep {self.lengths_s[n]:.2f}; note end; exit {n}"
        hidden = {"PASSWORD": "canary"} if n % 3 == 0 else {}
        return Job(argv=("/bin/sh", "-c", script), directory=self.directory / "run", env=env, secrets=hidden)


class _LossyCommandRunner(LocalBatchCommandRunner):
    """A command runner that loses some responses, either before or after the command has taken effect."""

    def __init__(self, env: Mapping[str, str], rng: Random) -> None:
        super().__init__(SlurmBatchSystem, env)
        self._rng = rng

    async def run(self, command: BatchSystemCommand[T]) -> T:
        draw = self._rng.random()
        if draw > 0.2:
            return await super().run(command)
        if draw > 0.1:
            await super().run(command)
        return command.parse(HostCommandResult(None))


def _run_worker_instance(site: BatchSite, seed: str, cancels: frozenset[int]) -> None:
    """Act as one worker instance: start all attempts, cancel those in `cancels`, and record how each one ends."""
    rng = Random(seed)

    async def one(target: BatchTarget, n: int) -> None:
        started = await start_attempt(target, site, n)
        if n in cancels:
            await asyncio.sleep(rng.uniform(0, 3))
            await target.kill(started, "cancelled")
        await wait_and_record_end(target, site, started)

    async def have_all_started() -> None:
        target = site.make_target(_LossyCommandRunner(site.env, rng))
        await asyncio.gather(*(one(target, n) for n in range(len(site.lengths_s))))

    configure_logs("error")
    asyncio.run(have_all_started())


async def start_attempt(target: BatchTarget, site: BatchSite, n: int) -> JobHandle:
    """Start an attempt, and retry for as long as the target postpones it."""
    while True:
        begun = await target.start(site.get_ref(n), site.make_job(n), metadata="note")
        if isinstance(begun, JobHandle):
            return begun
        await asyncio.sleep(begun.retry_after_s)


async def wait_and_record_end(target: BatchTarget, site: BatchSite, started: JobHandle) -> JobFinished | JobLost:
    """Wait for an attempt to end, and record its result in the history."""
    while isinstance(state := (await target.poll([started], 5))[started.ref], JobActive | JobStatusUnknown):
        pass
    append_entry(site.history, "reported", run=site.run, task=started.ref.n, state=_describe_end(state))
    return state


def _describe_end(state: JobFinished | JobLost) -> list[Any]:
    return ["lost", state.reason] if isinstance(state, JobLost) else [state.exit_code, state.stop_reason, state.error]


@dataclass(slots=True)
class _SlurmCampaign(TrialRecorder):
    slurm: SlurmServer
    directory: Path
    rng: Random
    controller_kills: int = 0
    """How often the controller was killed. A killed controller may forget the jobs that it had just accepted."""
    sites: list[BatchSite] = field(default_factory=list)

    async def run_trial(self, seed: str) -> None:
        rng = Random(seed)
        lengths_s = tuple(rng.choice((0.0, 0.5, rng.uniform(0, 5))) for _ in range(rng.randint(1, 6)))
        run = RunId("".join(rng.choices("0123456789abcdef", k=16)))
        site = BatchSite(self.directory / "sites" / run, self.history.path, self.slurm.env, run, lengths_s)
        cancels = frozenset(n for n in range(len(lengths_s)) if rng.random() < 0.15)
        cancelled_manually = rng.random() < 0.2
        site.directory.mkdir(parents=True)
        self.sites.append(site)
        number, controller_kills = (
            self.begin_trial("jobs", run, cancels=sorted(cancels), manual=cancelled_manually),
            self.controller_kills,
        )
        operators = [asyncio.create_task(self._submit_again(site, rng))] if rng.random() < 0.5 else []
        operators += [asyncio.create_task(self._cancel_manually(site, rng))] if cancelled_manually else []
        await self._run_worker_instances(site, rng, cancels)
        try:
            async with asyncio.timeout(_END_TIMEOUT_S):
                await self._run_final_instance(site)
            await asyncio.gather(*operators)
            await self._check_attempts(
                site,
                cancels,
                cancelled_manually=cancelled_manually,
                controller_was_killed=self.controller_kills > controller_kills,
            )
        except TimeoutError:
            self.record_violation(f"{run}: not finished after {_END_TIMEOUT_S:g} s", "stuck")
        finally:
            for operator in operators:
                operator.cancel()
        self.end_trial("jobs", run, number)

    async def _run_worker_instances(self, site: BatchSite, rng: Random, cancels: frozenset[int]) -> None:
        """Start worker instances, which may overlap in time, and kill each at a random moment."""

        async def one(number: int) -> None:
            await asyncio.sleep(rng.uniform(0, 3))
            process = _PROCESSES.Process(
                target=_run_worker_instance, args=(site, f"{site.run} {number}", cancels), daemon=True
            )
            process.start()
            await asyncio.to_thread(process.join, rng.uniform(0.2, 6))
            process.kill()
            await asyncio.to_thread(process.join)

        await asyncio.gather(*(one(number) for number in range(rng.randint(1, 3))))

    async def _run_final_instance(self, site: BatchSite) -> None:
        target = site.make_target()
        await target.list_jobs()
        started = await asyncio.gather(*(start_attempt(target, site, n) for n in range(len(site.lengths_s))))
        await asyncio.gather(*(wait_and_record_end(target, site, start) for start in started))
        for start in started:
            await target.clean_up(start)

    async def _submit_again(self, site: BatchSite, rng: Random) -> None:
        """Submit the first batch that appears a second time, as a user or a retry after a lost response would."""
        await wait_until((site.directory / "batches").exists)
        for batch_dir in await wait_until(lambda: list(JobArrayFileStore(site.directory / "batches").iter_batches())):
            await asyncio.sleep(rng.uniform(0, 2))
            await LocalBatchCommandRunner(SlurmBatchSystem, site.env).run(
                SlurmBatchSystem().build_submit_command(batch_dir.batch)
            )

    async def _cancel_manually(self, site: BatchSite, rng: Random) -> None:
        await asyncio.sleep(rng.uniform(0.5, 5))
        rows = await LocalBatchCommandRunner(SlurmBatchSystem, site.env).run(SlurmBatchSystem().build_status_command())
        names = {batch_dir.batch.name for batch_dir in JobArrayFileStore(site.directory / "batches").iter_batches()}
        if not isinstance(rows, JobStatusUnknown) and (ours := [row for row in rows if row.member.batch in names]):
            row = rng.choice(ours)
            await LocalBatchCommandRunner(SlurmBatchSystem, site.env).run(
                SlurmBatchSystem().build_cancel_command({row.batch_id: [row.member.index_in_batch]})
            )

    async def _check_attempts(
        self, site: BatchSite, cancels: frozenset[int], *, cancelled_manually: bool, controller_was_killed: bool
    ) -> None:
        lines = [line for line in read_entries(self.history.path) if line.get("run") == site.run]
        for n in range(len(site.lengths_s)):
            starts = sum(line["what"] == "start" and line["task"] == str(n) for line in lines)
            ends = [line["state"] for line in lines if line["what"] == "reported" and line["task"] == n]
            if why := _find_attempt_problem(
                n, starts, ends, may_end=n in cancels or cancelled_manually or controller_was_killed
            ):
                self.record_violation(f"{site.run}, attempt {n}: {why}")
        # Ignore hidden files. An instance that was killed while writing them leaves them behind, and they are removed
        # after an hour.
        left = [str(path) for path in (site.directory / "attempts").glob("[!.]*")]
        left += [str(path) for path in (site.directory / "batches").glob("wr*")]
        if left:
            self.record_violation(f"{site.run}: left behind: {', '.join(left)}")

    async def break_controller(self, trials: asyncio.Future[Any]) -> None:
        """Freeze the controller, or kill and restart it, until the trials are done. Leave it running at the end."""
        while not trials.done():
            await asyncio.sleep(self.rng.uniform(1, 8))
            if self.rng.random() < 0.7:
                number = self.begin_trial("freeze", "slurmctld")
                await asyncio.to_thread(self.slurm.controller.freeze)
                await asyncio.sleep(self.rng.choice((0.5, 2, 3, 5)))
                self.slurm.controller.thaw()
                self.history.append("thawed", trial=number)
            else:
                self.begin_trial("kill", "slurmctld")
                self.controller_kills += 1
                await asyncio.to_thread(self.slurm.controller.kill)
                await asyncio.sleep(self.rng.uniform(0, 3))
                await asyncio.to_thread(self.slurm.start_controller)
            await _resume_node(self.slurm.env)


async def _resume_node(env: Mapping[str, str]) -> None:
    """Resume the node. A controller that has forgotten jobs reuses their IDs, and then drains the node."""
    back = ("scontrol", "update", "NodeName=n1", "State=RESUME")
    await LocalBatchCommandRunner(SlurmBatchSystem, env).run(
        BatchSystemCommand(back, lambda answer: answer, timeout_s=5)
    )


def _find_attempt_problem(n: int, starts: int, ends: list[list[Any]], *, may_end: bool) -> str:
    """Describe what is wrong with the reported results of an attempt, or return an empty string."""
    if any(end[0] != ends[0][0] for end in ends):
        return f"its result was reported inconsistently: {ends}"
    first_end = ends[0]
    if first_end == [n, None, None]:
        return "" if starts == 1 else f"it finished normally, but ran {starts} times"
    return (
        ""
        if (may_end or first_end[0] == "lost") and starts <= 1
        else f"it ran {starts} times, and was reported as {first_end}"
    )


async def run_campaign(directory: Path, options: CampaignOptions) -> CampaignReport:
    """Run the campaign in `directory`, and return the report on its history."""
    directory.mkdir(parents=True, exist_ok=True)
    directory.chmod(0o755)
    history = HistoryLog(directory / "history.jsonl")
    history.append("campaign", name="batch", seed=options.seed)
    _PROCESSES.set_forkserver_preload([__name__])
    slurm = SlurmServer(directory / "slurm", cpus=64, extra_config={"MessageTimeout": 2}, requeue_s=_REQUEUE_S)
    rng, left = Random(f"batch {options.seed}"), iter(range(options.trials or (8 if options.short else 200)))
    begun = time.monotonic()
    with VirtualNetwork():
        async with run_server(slurm):
            campaign = _SlurmCampaign(slurm=slurm, directory=directory, rng=rng, history=history)

            async def some() -> None:
                for number in left:
                    await campaign.run_trial(f"{options.seed} {number}")

            trials = asyncio.gather(*(some() for _ in range(_CONCURRENCY)))
            await asyncio.gather(trials, campaign.break_controller(trials))
            await _check_for_leftovers(campaign)
        history.append("ended", faults=campaign.trial_count, seconds=round(time.monotonic() - begun, 1))
    return check_history(history.path)


async def _check_for_leftovers(campaign: _SlurmCampaign) -> None:
    """Wait until no job of the trials is pending in Slurm and none of their processes is left.

    For minutes after it was killed, a controller may report a finished job as running. It may also requeue such a job,
    which the worker then cancels when it handles its next job.
    """
    sites = str(campaign.directory / "sites").encode()

    async def rest() -> list[str]:
        rows = await LocalBatchCommandRunner(SlurmBatchSystem, campaign.slurm.env).run(
            SlurmBatchSystem().build_status_command()
        )
        if isinstance(rows, JobStatusUnknown):
            return [rows.reason]
        waiting = [row for row in rows if row.phase in ("waiting", "held")]
        for site in campaign.sites:
            submitted = dict(JobArrayFileStore(site.directory / "batches").list_recent_ids())
            if any(row.member.batch in submitted for row in waiting):
                await _run_one_more_job(site)
        return [row.id for row in waiting] + await asyncio.to_thread(_find_processes, sites)

    try:
        await wait_until(rest, lambda found: not found, timeout_s=60)
    except TimeoutError as error:
        campaign.record_violation(f"left behind: {error}", "stuck")


async def _run_one_more_job(site: BatchSite) -> None:
    """Run one more job with a new worker instance, because a worker queries Slurm only while it has a job."""
    target, ref = site.make_target(), site.get_ref(len(site.lengths_s))
    job = Job(argv=("/bin/true",), directory=site.directory / "run", env={})

    async def is_over(started: JobHandle) -> bool:
        await _resume_node(site.env)
        return isinstance((await target.poll([started], 5))[ref], JobFinished | JobLost)

    if isinstance(started := await target.start(ref, job, metadata="note"), JobHandle):
        await wait_until(lambda: is_over(started))
        await target.clean_up(started)


def _find_processes(marker: bytes) -> list[str]:
    found = []
    for entry in Path("/proc").glob("[0-9]*"):
        try:
            line = (entry / "cmdline").read_bytes()
            if marker in line + (entry / "environ").read_bytes() and int(entry.name) != os.getpid():
                found.append(line.replace(b"\0", b" ").decode(errors="replace"))
        except OSError:
            continue
    return found
