"""The `failover` campaign: workers with the same name take over the jobs of an SSH host from each other.

Each worker appears to be on its own host: it cannot see the processes of the others, and it has its own network path to
the jobs. The active worker is killed, frozen, or cut off from the SSH host only. Once a standby worker has taken over,
the previous worker is restored and must exit.
"""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import signal
import sys
import time
from collections import defaultdict
from contextlib import AsyncExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, Self

from scripts.orchestrator.history.checker import check_history
from scripts.orchestrator.history.log import SHELL_PREAMBLE, HistoryLog, now_s, read_entries
from scripts.orchestrator.history.report import CampaignReport
from tests.chaos.audit import SubmittingCampaign
from tests.chaos.campaign import CampaignOptions
from tests.support.servers.installation import LocalInstallation
from tests.support.servers.proxy import FaultyProxy
from tests.support.servers.slurm import SlurmServer
from tests.support.servers.sshd import SshServer
from tests.support.waiting import wait_until
from warrener.client.async_client import AsyncClient

DESCRIPTION = "workers with the same name take over the jobs of an SSH host from each other"
MINUTES = 30.0
NAME = "hpc"
LEASE_S = 6.0
_UNSHARE_PREFIX = ("unshare", "--pid", "--fork", "--kill-child", "--mount-proc")
_PATH = os.pathsep.join(str(Path(__file__).parents[3] / item) for item in ("", "common", "services", "plugins"))
_RECONNECT_TIMEOUT_S = 100.0
"""After repeated disconnections, a worker reconnects only once per minute. Only then does it learn that it must exit.
"""
_END_TIMEOUT_S = 120.0


class FailoverGroup:
    """A scheduler, a gateway, and several workers with the same name that run jobs on one SSH host.

    With several `sites`, each site is a target on that host with its own name and directory. Worker n belongs to site n
    % sites.
    """

    def __init__(self, directory: Path, size: int = 3, slurm: SlurmServer | None = None, sites: int = 1) -> None:
        settings = {"WARRENER_LEASE": f"{LEASE_S:g}s", "WARRENER_SHARD_LEASE": "4s", "WARRENER_DISPATCH_TIMEOUT": "15s"}
        self._scheme = "slurm+ssh" if slurm else "ssh"
        login: dict[str, Any] = {"SetEnv": f"SLURM_CONF={slurm.env['SLURM_CONF']}"} if slurm else {}
        self.remote_dir, self.size, self.sites = directory / "there", size, sites
        self.fleet = LocalInstallation(directory / "fleet", settings={**settings, "PYTHONPATH": _PATH})
        self.sshd, self._directory = SshServer(directory / "sshd", MaxStartups="100", **login), directory
        self.proxies: list[FaultyProxy] = []
        self._exit = AsyncExitStack()

    async def __aenter__(self) -> Self:
        self._directory.mkdir(parents=True, exist_ok=True)
        self._directory.chmod(0o755)
        async with AsyncExitStack() as starting:
            starting.callback(self.sshd.stop)
            await asyncio.to_thread(self.sshd.start)
            self.proxies = [await starting.enter_async_context(FaultyProxy(self.sshd.port)) for _ in range(self.size)]
            known = (self.sshd.client / "known_hosts").read_text()
            ports = [known.replace(str(self.sshd.port), str(proxy.port), 1) for proxy in self.proxies]
            (self.sshd.client / "known_hosts").write_text("".join(ports))
            starting.enter_context(self.fleet)
            self.fleet.start("scheduler", "gateway")
            for n in range(self.size):
                self.start(n)
                # `unshare` ignores SIGTERM, so a graceful stop would take the whole grace period.
                starting.callback(self.kill, n)
            self._exit = starting.pop_all()
        return self

    async def __aexit__(self, *exc_info: object) -> None:
        await self._exit.aclose()

    def make_client(self) -> AsyncClient:
        return AsyncClient(f"unix:{self.fleet.state / 'gateway.sock'}", token="")

    def get_worker_name(self, n: int) -> str:
        return NAME if self.sites == 1 else f"{NAME}{n % self.sites}"

    def get_remote_dir(self, n: int) -> Path:
        return self.remote_dir if self.sites == 1 else self.remote_dir / self.get_worker_name(n)

    def start(self, n: int) -> None:
        """Start worker `n` unless it is already running."""
        name = f"candidate@{n}"
        if self.fleet.was_started(name) and self.fleet.is_running(name):
            return
        self.fleet.run(
            name, [*_UNSHARE_PREFIX, sys.executable, "-m", "warrener_services.job_submission"],
            WARRENER_WORKER=self.get_worker_name(n),
            WARRENER_TARGET_NAME="" if self.sites == 1 else self.get_worker_name(n),
            WARRENER_HOST=f"host-{n}", WARRENER_SLOTS="50",
            WARRENER_SSH=str(self.sshd.client), WARRENER_TARGET_PYTHON=sys.executable,
            WARRENER_TARGET=f"{self._scheme}://127.0.0.1:{self.proxies[n].port}{self.get_remote_dir(n)}",
        )  # fmt: skip

    def kill(self, n: int, *, wipe_disk: bool = False) -> None:
        """Send SIGKILL to worker `n`. With `wipe_disk`, also delete its spool."""
        self.fleet.kill(f"candidate@{n}")
        if wipe_disk:
            shutil.rmtree(self.fleet.state / "site" / "spool" / self.get_worker_name(n), ignore_errors=True)

    def freeze(self, n: int) -> None:
        self.fleet.signal(f"candidate@{n}", signal.SIGSTOP)

    def thaw(self, n: int) -> None:
        self.fleet.signal(f"candidate@{n}", signal.SIGCONT)

    def has_ended(self, n: int) -> bool:
        return not self.fleet.is_running(f"candidate@{n}")

    def read_log(self, n: int) -> str:
        return self.fleet.read_log(f"candidate@{n}")

    def read_heartbeat(self, site: int = 0) -> dict[str, Any]:
        """Return the last heartbeat that the site's active worker wrote, or an empty dict if there is none."""
        try:
            heartbeat: dict[str, Any] = json.loads((self._get_heartbeat_dir(site) / "heartbeat").read_text())
        except (OSError, ValueError):
            return {}
        return heartbeat

    def is_standby(self, n: int) -> bool:
        """Return whether worker `n` is running and has recently checked the active worker's heartbeat."""
        try:
            checked_s = (self._get_heartbeat_dir(n) / "standbys" / f"host-{n}").stat().st_mtime
        except OSError:
            return False
        return not self.has_ended(n) and time.time() - checked_s < LEASE_S / 3

    async def wait_for_active_worker(self, site: int = 0, *, excluding: int | None = None) -> int:
        """Wait until a worker other than `excluding` is active, and return its number."""
        heartbeat = await wait_until(
            partial(self.read_heartbeat, site),
            lambda heartbeat: heartbeat.get("host", f"host-{excluding}") != f"host-{excluding}",
            timeout_s=60,
        )
        return int(heartbeat["host"].removeprefix("host-"))

    def _get_heartbeat_dir(self, n: int) -> Path:
        return self.get_remote_dir(n) / "failover" / self.get_worker_name(n)


@dataclass(slots=True)
class FailoverCampaign(SubmittingCampaign):
    """Submits the load, injects the faults and audits the results of the `failover` campaign."""

    group: FailoverGroup
    rng: Random
    faulted_worker: int | None = None
    """The worker that the current trial has killed, frozen or cut off."""

    async def submit_forever(self) -> None:
        """Submit runs until cancelled."""
        async with self.group.make_client() as client:
            while True:
                await self.submit(client, self.make_tasks())
                await asyncio.sleep(self.rng.uniform(0.5, 4))

    def make_tasks(self) -> dict[str, Any]:
        """Return the tasks of the next run."""
        return {f"t{n}": self.make_job() for n in range(self.rng.randint(1, 4))}

    def make_job(self, work: str = "") -> dict[str, Any]:
        length_s = self.rng.choice((0.0, 1.0, self.rng.uniform(0, 12)))
        script = (
            f'{SHELL_PREAMBLE} sleep {length_s:.2f}; {work} echo "$WARRENER_ATTEMPT" > "$WARRENER_OUTPUT" && note end'
        )
        return {"argv": ["sh", "-c", script], "env": {"HISTORY": str(self.history.path)}}

    async def run_trial(self) -> None:
        """Kill, freeze or cut off the active worker, and restore it after another worker has taken over."""
        worker_group, rng = self.group, self.rng
        active_worker = await worker_group.wait_for_active_worker()
        others = set(range(worker_group.size)) - {active_worker}
        await wait_until(lambda: any(map(worker_group.is_standby, others)), timeout_s=_RECONNECT_TIMEOUT_S)
        await asyncio.sleep(rng.uniform(0, 4))
        fault = rng.choice(("kill", "kill", "freeze", "cut"))
        self.faulted_worker = active_worker
        number, began_s = self.begin_trial(fault, f"host-{active_worker}"), now_s()
        if fault == "cut":
            worker_group.proxies[active_worker].cut()
        elif fault == "freeze":
            worker_group.freeze(active_worker)
        else:
            worker_group.kill(active_worker, wipe_disk=rng.random() < 0.5)
        await worker_group.wait_for_active_worker(excluding=active_worker)
        self.record_metric("taken over after", now_s() - began_s, target=f"host-{active_worker}", goal=LEASE_S + 20)
        await asyncio.sleep(rng.choice((0.0, rng.uniform(0, 3))))
        if fault == "freeze":
            worker_group.thaw(active_worker)
        worker_group.proxies[active_worker].heal()
        try:
            await wait_until(lambda: worker_group.has_ended(active_worker), timeout_s=_RECONNECT_TIMEOUT_S)
        except TimeoutError:
            self.record_violation(f"host-{active_worker} is still running after the failover ({fault})", "stuck")
            worker_group.kill(active_worker)
        worker_group.start(active_worker)
        self.faulted_worker = None
        self.end_trial(fault, f"host-{active_worker}", number)

    async def run_trials(self, trials: int, end_within_s: float) -> None:
        """Run the given number of trials under load, and audit the results."""
        working = asyncio.create_task(self.submit_forever())
        for _ in range(trials):
            await self.run_trial()
        working.cancel()
        await asyncio.wait({working})
        await self.audit(self.group.fleet, end_within_s)


def find_repeated_tasks(history: Path) -> list[str]:
    """Describe each task that ran in more than one attempt."""
    attempts = defaultdict(set)
    for line in read_entries(history):
        if line["what"] == "start":
            attempts[line["run"], line["task"]].add(line["attempt"])
    return [f"{run}/{task}: attempts {sorted(some)} all ran" for (run, task), some in attempts.items() if len(some) > 1]


async def run_campaign(directory: Path, options: CampaignOptions) -> CampaignReport:
    """Run the campaign in `directory`, and return the report on its history."""
    directory.mkdir(parents=True, exist_ok=True)
    history = HistoryLog(directory / "history.jsonl")
    history.append("campaign", name="failover", seed=options.seed)
    begun = time.monotonic()
    async with FailoverGroup(directory) as worker_group:
        campaign = FailoverCampaign(history=history, group=worker_group, rng=Random(options.seed))
        await campaign.run_trials(options.trials or (5 if options.short else 200), _END_TIMEOUT_S)
        for message in find_repeated_tasks(history.path):
            campaign.record_violation(message, "duplicated")
    history.append("ended", faults=campaign.trial_count, seconds=round(time.monotonic() - begun, 1))
    report = check_history(history.path)
    if not report.failures:
        shutil.rmtree(worker_group.remote_dir, ignore_errors=True)
    return report
