"""Run one campaign: start an installation, submit load, inject faults, and check the history."""

from __future__ import annotations

import asyncio
import re
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field, fields
from pathlib import Path
from random import Random

from scripts.orchestrator.clients import open_load_clients
from scripts.orchestrator.generator import LoadGenerator, LoadRequest
from scripts.orchestrator.history.checker import check_history
from scripts.orchestrator.history.log import HistoryEntry, HistoryLog, now_s
from scripts.orchestrator.history.recorder import TrialRecorder
from scripts.orchestrator.history.report import CampaignReport
from scripts.orchestrator.traffic import TrafficDriver
from tests.chaos.audit import DatabaseInspector, audit_installation
from tests.chaos.installation import FAST_SETTINGS, ChaosInstallation, ReplicatedServer
from tests.support.waiting import wait_until

_POLL_INTERVAL_S = 0.05
END_TIMEOUT_S = 150.0
"""How long the runs may take to finish after the last fault. Runs that are still unfinished then count as lost."""


@dataclass(frozen=True, slots=True)
class CampaignOptions:
    """The command-line options. The campaign's plan provides defaults for those that are not set."""

    seed: int = 1
    trials: int | None = None
    short: bool = False
    minutes: float = 1.0
    lease_s: float | None = None
    serf: bool = True


@dataclass(slots=True)
class Campaign(TrialRecorder):
    """The state and the helpers that a campaign's fault injector uses."""

    options: CampaignOptions
    installation: ChaosInstallation
    traffic: TrafficDriver
    load: LoadGenerator
    rng: Random
    inspector: DatabaseInspector

    def get_trial_count(self, full: int, short: int) -> int:
        """Return the number of trials: `--trials` if given, otherwise the default for a full or short run."""
        return self.options.trials or (short if self.options.short else full)

    def get_mail_delay_s(self, phrase: str, since_s: float) -> float | None:
        """Return the seconds from `since_s` to the first email that contains `phrase` as whole words, or `None`."""
        has_workers = re.compile(rf"\b{re.escape(phrase)}\b").search
        moments = [line["at"] for line in self.history.mails if line["at"] >= since_s and has_workers(line["text"])]
        return min(moments) - since_s if moments else None

    async def wait_for_new_work(self, since_s: float, *, kind: str = "", host: str = "") -> float | None:
        """Wait for the start of work that was submitted after `since_s`, and return the delay, or `None` on timeout.

        `kind` restricts this to jobs or calls. With `host`, any start on that host counts, whenever the work was
        submitted.
        """

        def is_new_work(line: HistoryEntry) -> bool:
            if kind and line["kind"] != kind:
                return False
            if host:
                return bool(line["host"] == host)
            return self.traffic.get_submitted_s(line["run"]) >= since_s - 1

        return await self.wait_for_start(is_new_work, since_s)

    async def time_until(self, condition: Callable[[], Awaitable[bool]], *, within_s: float) -> float | None:
        """Wait until `condition` is true, and return how long that took, or `None` on timeout."""
        started_s = now_s()
        try:
            await wait_until(condition, timeout_s=within_s)
        except TimeoutError:
            return None
        return now_s() - started_s

    async def warm_up(self, *kinds: str) -> None:
        """Wait until every worker of these kinds has started a task. Before that, a fault would have no effect."""
        expected = {
            (kind, worker_host.name)
            for kind in kinds or ("job", "call")
            for worker_host in self.installation.worker_hosts
        }
        started_s = now_s()
        while expected:
            expected -= {(line["kind"], line["host"]) for line in self.history.poll()}
            if now_s() - started_s > 150:
                raise SystemExit(
                    f"no task started on {sorted(expected)}; see the logs in {self.installation.directory}"
                )
            await asyncio.sleep(_POLL_INTERVAL_S)


@dataclass(frozen=True, slots=True)
class CampaignPlan:
    """The definition of a campaign: its faults, the size of its fleet, and its load (`rate` is in runs per second)."""

    inject_faults: Callable[[Campaign], Awaitable[None]]
    description: str
    minutes: float
    """The duration of the full campaign on two idle cores."""
    worker_hosts: int = 4
    short_worker_hosts: int = 3
    scheduler_hosts: int = 2
    replicated: ReplicatedServer | None = None
    slots: int = 4
    rate: float = 8.0
    load: Callable[[LoadGenerator, CampaignOptions], Iterator[LoadRequest]] = lambda load, _: load.generate_mixed()
    settings: Mapping[str, str] = field(default_factory=lambda: FAST_SETTINGS)
    short_settings: Mapping[str, str] = field(default_factory=dict)
    prepare: Callable[[Path], None] = lambda _directory: None
    """Called with the campaign's directory before anything starts."""
    get_host_env: Callable[[Path, str], Mapping[str, str]] = lambda _directory, _host: {}
    forbids_retries: bool = False
    """Whether it is a violation if any task needs a second attempt."""
    end_timeout_s: float = END_TIMEOUT_S


async def run_campaign(name: str, plan: CampaignPlan, directory: Path, options: CampaignOptions) -> CampaignReport:
    """Run a campaign in `directory`, and return the report on its history."""
    worker_hosts = plan.short_worker_hosts if options.short else plan.worker_hosts
    settings = {**plan.settings, **(plan.short_settings if options.short else {})}
    installation = ChaosInstallation(
        directory,
        worker_hosts=worker_hosts,
        scheduler_hosts=plan.scheduler_hosts,
        slots=plan.slots,
        serf=options.serf,
        replicated=plan.replicated,
        settings=settings,
        get_host_env=plan.get_host_env,
    )
    history = HistoryLog(installation.history)
    directory.mkdir(parents=True, exist_ok=True)
    history.append(
        "campaign", name=name, seed=options.seed, single=plan.forbids_retries, options=_options_to_dict(options)
    )
    plan.prepare(directory)
    await asyncio.to_thread(installation.__enter__)
    try:
        await _run_load_and_faults(plan, installation, history, options)
    finally:
        await asyncio.to_thread(installation.__exit__, None, None, None)
    return check_history(history.path)


async def _run_load_and_faults(
    plan: CampaignPlan, installation: ChaosInstallation, history: HistoryLog, options: CampaignOptions
) -> None:
    client_rng, load_rng, fault_rng = (Random(f"{what} {options.seed}") for what in ("ways", "loads", "strikes"))
    async with (
        _open_inspector(installation) as inspector,
        open_load_clients(installation.settings, "chaos", client_rng) as load_clients,
    ):
        traffic = TrafficDriver(load_clients, history, client_rng)
        load = LoadGenerator(history.path, load_rng)
        campaign = Campaign(options, installation, traffic, load, fault_rng, inspector, history=history)
        begun = time.monotonic()
        if plan.rate:
            async with traffic.submit_in_background(plan.load(load, options), rate=plan.rate):
                await campaign.warm_up()
                await plan.inject_faults(campaign)
        else:
            await plan.inject_faults(campaign)
        with suppress(TimeoutError):
            await inspector.wait_for_all_runs(plan.end_timeout_s)
        await audit_installation(installation, history, inspector)
        history.append("ended", faults=campaign.trial_count, seconds=round(time.monotonic() - begun, 1))


def _options_to_dict(options: CampaignOptions) -> dict[str, object]:
    return {field.name: getattr(options, field.name) for field in fields(options)}


@asynccontextmanager
async def _open_inspector(installation: ChaosInstallation) -> AsyncIterator[DatabaseInspector]:
    inspector = DatabaseInspector(installation.postgresql.url)
    try:
        yield inspector
    finally:
        await inspector.close()
