"""Run the kill loop on an installation under load, and check the history at the end.

Each iteration kills a random service, waits briefly, restarts the service, and waits for new work to start.
"""

from __future__ import annotations

import asyncio
import json
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial
from operator import gt
from pathlib import Path
from random import Random

from scripts.orchestrator.clients import LoadClient, open_load_clients
from scripts.orchestrator.generator import LoadGenerator, LoadMix
from scripts.orchestrator.history.checker import check_history
from scripts.orchestrator.history.log import HistoryEntry, HistoryLog, now_s
from scripts.orchestrator.history.recorder import TrialRecorder
from scripts.orchestrator.history.report import CampaignReport
from scripts.orchestrator.traffic import TrafficDriver
from tests.chaos.kill_loop.installations import INSTALLATIONS, KillableInstallation
from tests.support.waiting import wait_until
from warrener.core.errors import StoreUnavailableError
from warrener.model.ids import RunId
from warrener_services.control_plane.db.base import Store
from warrener_services.control_plane.db.store import open_store

RECOVERY_TIMEOUT_S = 120.0
"""How long to wait for new work after a restart. This only detects a hang; the `kills` campaign reports the speed."""

STARTUP_TIMEOUT_S = 120.0
"""How long to wait for the first task to start. Seven services and two servers start at the same time."""


RESTART_METRIC = "restart to new work, s"


_PROBES = {"app": "calls", "data_staging": "whole", "env_setup": "whole"}
_TRANSPORTS = {"gateway": "gateway"}
_HOLD_JOBS = ("job_submission", "up")


@dataclass(slots=True)
class KillLoop(TrialRecorder):
    """Repeatedly kills and restarts the services of an installation under load."""

    installation: KillableInstallation
    traffic: TrafficDriver
    rng: Random
    pause_s: tuple[float, float] = (0.1, 1.5)
    """The range of pauses between the start of new work and the next kill."""
    downtime_s: tuple[float, float] = (0.0, 1.0)
    """The range of times for which a killed service stays down."""

    async def run(self, kills: int) -> None:
        """Kill and restart a service `kills` times. Stop early if new work no longer starts."""
        if await self.wait_for_start(lambda _line: True, 0.0, within_s=STARTUP_TIMEOUT_S) is None:
            raise SystemExit(
                f"no task started within {STARTUP_TIMEOUT_S:g} s; see the logs in {self.installation.logs}"
            )
        probes = LoadGenerator(self.history.path, self.rng, name="probe")
        for _ in range(kills):
            await asyncio.sleep(self.rng.uniform(*self.pause_s))
            name = self.rng.choice(self.installation.targets)
            trial = self.begin_trial("kill", name)
            took_s = await self._kill_and_restart(name, probes)
            self.record_metric(RESTART_METRIC, took_s, target=name)
            self.end_trial("kill", name, trial)
            if took_s is None:
                return

    async def _kill_and_restart(self, name: str, probes: LoadGenerator) -> float | None:
        """Kill and restart a service, and return the seconds from the restart to its first new work."""
        killed_s = now_s()
        await asyncio.to_thread(self.installation.kill, name)
        async with asyncio.TaskGroup() as tasks:
            probe = probes.make_request(_PROBES.get(name, "jobs"))
            tasks.create_task(self.traffic.submit(probe, _TRANSPORTS.get(name, "")))
            await asyncio.sleep(self.rng.uniform(*self.downtime_s))
            restarted_s = now_s()
            await asyncio.to_thread(self.installation.restart, name)
            if name in _HOLD_JOBS:
                self.history.append("restarted", target=name, host=socket.gethostname())
            return await self._wait_for_new_work(name, killed_s, restarted_s)

    async def _wait_for_new_work(self, name: str, killed_s: float, restarted_s: float) -> float | None:
        """Wait for work that was submitted after the kill to start, and return the seconds since the restart."""
        return await self.wait_for_start(
            lambda line: self._shows_recovery(name, line, killed_s), restarted_s, within_s=RECOVERY_TIMEOUT_S
        )

    def _shows_recovery(self, name: str, line: HistoryEntry, killed_s: float) -> bool:
        """Return whether a start entry proves that the killed service has recovered."""
        sent = self.traffic.sent.get(RunId(line["run"]))
        if sent is None or sent.submitted_s < killed_s:
            return False
        match name:
            case "job_submission":
                return bool(line["kind"] == "job")
            case "app" | "data_staging" | "env_setup":
                return sent.request.workflow_kind == _PROBES[name]
            case "gateway":
                return sent.transport == "gateway"
            case _:
                return True


END_TIMEOUT_S = 90.0
"""If no run finishes for this long after the last kill, the rest count as lost. A backlog may take longer in total."""

LONG_JOBS = LoadMix(slow_s=(2.0, 6.0))
"""A mix whose slow jobs outlast a kill of their worker, and keep running under their runners."""

_WORKFLOW_WEIGHTS = {"jobs": 7, "calls": 4, "whole": 3}


@dataclass(frozen=True, slots=True)
class ObservedTraffic:
    """The traffic on an installation, together with the history and the store through which it is observed."""

    store: Store
    history: HistoryLog
    traffic: TrafficDriver
    clients: dict[str, LoadClient]

    async def wait_for_report(self, *, within_s: float = END_TIMEOUT_S) -> CampaignReport:
        """Wait until all runs finish or progress stalls for `within_s`, and return the report on the history."""
        left = len(self.traffic.sent)
        with suppress(TimeoutError):  # Runs that are still unfinished count as lost.
            while left:
                left = await wait_until(
                    self._count_unfinished, partial(gt, left), ignore=StoreUnavailableError, timeout_s=within_s
                )
        for run in self.traffic.sent:
            await self._record_stored_run(run)
        self.history.append("ended")
        return check_history(self.history.path)

    async def _count_unfinished(self) -> int:
        rows = await self.store.read(lambda tx: tx.runs.load(list(self.traffic.sent)))
        return sum(row.finished_at is None for row in rows.values())

    async def _record_stored_run(self, run: RunId) -> None:
        row, tasks = await self.store.read(lambda tx: (tx.runs.load([run]).get(run), tx.tasks.list_by_run(run)))
        if row is not None:
            n = self.traffic.sent[run].request.run.params["n"]
            some = [
                [t.name, t.kind, t.state, t.attempt, json.loads(t.output or "null"), t.cause, t.uncounted_attempts]
                for t in tasks
            ]
            self.history.append("stored", run=run, key=row.key, state=row.state, n=n, tasks=some)


@asynccontextmanager
async def observe_traffic(
    installation: KillableInstallation, directory: Path, rng: Random, *, owner: str = "storm", seed: int = 0
) -> AsyncIterator[ObservedTraffic]:
    """Yield an `ObservedTraffic` for an installation, with a new history in `directory`."""
    history = HistoryLog(directory / "history.jsonl")
    history.append("campaign", name=owner, seed=seed)
    async with (
        open_store(installation.settings.store_url) as store,
        open_load_clients(installation.settings, owner, rng) as load_clients,
    ):
        yield ObservedTraffic(store, history, TrafficDriver(load_clients, history, rng), load_clients)


async def run_kill_loop(
    mode: str, directory: Path, *, kills: int, seed: int, rate: float, within_s: float | None = None
) -> CampaignReport:
    """Run the kill loop on a new installation in `directory`, and return the report on its history.

    Raises:
        TimeoutError: The loop has not ended `within_s` after the services were started. They are stopped. Tests need
            this, because pytest's timeout raises in whichever task or callback is running, and asyncio can swallow
            that.
    """
    installation = INSTALLATIONS[mode](directory / mode)
    await asyncio.to_thread(installation.__enter__)
    try:
        client_rng, fault_rng, loads = (Random(f"{what} {seed}") for what in ("ways", "strikes", "load"))
        async with (
            asyncio.timeout(within_s),
            observe_traffic(installation, directory, client_rng, seed=seed) as observed,
        ):
            load = LoadGenerator(observed.history.path, loads, LONG_JOBS)
            kill_loop = KillLoop(installation, observed.traffic, fault_rng, history=observed.history)
            async with observed.traffic.submit_in_background(load.generate_mixed(_WORKFLOW_WEIGHTS), rate=rate):
                await kill_loop.run(kills)
            return await observed.wait_for_report()
    finally:
        await asyncio.to_thread(installation.__exit__, None, None, None)
