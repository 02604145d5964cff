"""The `pools` campaign: one worker pool is rotated, revoked and added again under load, with the real commands.

The pools `lab` and `west` each serve a project with their own name, and both serve the project `shared`. Only `lab` is
disturbed. Every run must succeed in a pool of its project, and no task of `west` may need a second attempt.
"""

from __future__ import annotations

import asyncio
import itertools
import operator
import os
import re
import shutil
import subprocess
import sys
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from scripts.orchestrator.history.checker import check_history
from scripts.orchestrator.history.log import HistoryLog
from scripts.orchestrator.history.recorder import TrialRecorder
from scripts.orchestrator.history.report import CampaignReport
from tests.chaos.audit import DatabaseInspector
from tests.chaos.campaign import END_TIMEOUT_S, CampaignOptions
from tests.support.gateway import wait_for_gateway
from tests.support.servers.installation import LocalInstallation
from tests.support.servers.process import ServerError
from tests.support.waiting import wait_until
from warrener.client.async_client import AsyncClient
from warrener.model.pools import get_worker_pool

DESCRIPTION = "one of two worker pools is rotated, revoked and added again under load"
MINUTES = 4.0
_POOLS_BY_PROJECT = {"lab": {"lab"}, "west": {"west"}, "shared": {"lab", "west"}}
_WORKER_MODULES = {"job": "warrener_services.job_submission", "call": "warrener serve app tests.support.load.app"}
_WORKFLOW = {
    "workflow": "pools",
    "tasks": {
        "job": {"argv": ["sleep", "1"]},
        "call": {"call": {"function": "load.plain", "args": {"n": 1, "seconds": 1}}},
    },
}


@dataclass(slots=True, kw_only=True)
class _PoolCampaign(TrialRecorder):
    installation: LocalInstallation
    inspector: DatabaseInspector
    keys_by_run: dict[str, str] = field(default_factory=dict)

    def run_command(self, *args: str) -> subprocess.CompletedProcess[str]:
        """Run `warrener admin`, and append its output to `commands.log`."""
        command, env = (
            [sys.executable, "-m", "warrener", "admin", *args],
            os.environ | self.installation.settings,
        )
        done = subprocess.run(command, env=env, capture_output=True, text=True, timeout=120, check=False)
        with (self.installation.directory / "commands.log").open("a") as log:
            log.write(f"$ warrener admin {' '.join(args)}\n{done.stdout}{done.stderr}")
        if done.returncode:
            raise ServerError(done.stderr)
        return done

    def add_pool(self, pool: str) -> None:
        self.run_command("set", f"pool/{pool}", f"projects=[{pool}, shared]")
        self.start_workers(pool, self.run_command("pools", "rotate", pool))
        self.run_command("pools", "rotate", pool, "--finish")

    def start_workers(self, pool: str, printed: subprocess.CompletedProcess[str]) -> None:
        """Import the user that a command has printed, and restart the pool's workers with its URL."""
        installation, state = self.installation, self.installation.directory / pool
        (state / "keys").mkdir(parents=True, exist_ok=True)
        shutil.copy(installation.state / "keys" / "dispatch.pub", state / "keys")
        (state / "user.json").write_text(printed.stdout)
        installation.rabbitmq.ctl("import_definitions", str(state / "user.json"))
        (url,) = re.findall(r"WARRENER_BROKER=(\S+)", printed.stderr)
        for kind, module in _WORKER_MODULES.items():
            if installation.was_started(name := f"{kind}-{pool}"):
                installation.stop(name)
            # Both pools use the same names for their workers, their host and their site.
            settings = {
                "WARRENER_WORKER": kind,
                "WARRENER_BROKER": url,
                "WARRENER_STATE": str(state),
                "WARRENER_STORE": "",
            }
            installation.run(name, [sys.executable, "-m", *module.split()], **settings)

    def delete_user(self, printed: subprocess.CompletedProcess[str]) -> None:
        self.installation.rabbitmq.ctl("delete_user", *re.findall(r"delete_user (\S+)", printed.stdout))

    async def submit_forever(self, client: AsyncClient) -> None:
        for number, project in enumerate(itertools.cycle(_POOLS_BY_PROJECT)):
            run = await client.submit(_WORKFLOW, project=project)
            key = self.keys_by_run[run.id] = f"{project}-{number}"
            self.history.append("submitted", key=key, expected=["succeeded"])
            self.history.append("accepted", key=key, run=run.id)
            await asyncio.sleep(0.4)

    async def count_results(self, worker: str) -> int:
        rows = await self.inspector.fetch_rows(
            "SELECT 1 FROM tasks WHERE state = 'succeeded' AND worker LIKE $1", worker
        )
        assert rows is not None
        return len(rows)

    async def wait_for_results(self, pool: str, number: int = 3) -> None:
        """Wait until each worker of a pool has finished some more tasks."""
        for worker in (f"{pool}.{kind}" for kind in _WORKER_MODULES):
            wanted = await self.count_results(worker) + number
            await wait_until(partial(self.count_results, worker), partial(operator.le, wanted), timeout_s=END_TIMEOUT_S)

    async def rotate(self) -> None:
        trial = self.begin_trial("rotation", "lab")
        await asyncio.to_thread(lambda: self.start_workers("lab", self.run_command("pools", "rotate", "lab")))
        await self.wait_for_results("lab")
        await asyncio.to_thread(lambda: self.delete_user(self.run_command("pools", "rotate", "lab", "--finish")))
        await self.wait_for_results("lab")
        self.end_trial("rotation", "lab", trial)

    async def revoke(self) -> None:
        """Revoke the pool, and check that its workers achieve nothing although they are still connected."""
        trial = self.begin_trial("revocation", "lab")
        printed = await asyncio.to_thread(self.run_command, "pools", "revoke", "lab")
        await self.wait_for_results("west")
        before = await self.count_results("lab.%")
        await self.wait_for_results("west", 10)
        if accepted := await self.count_results("lab.%") - before:
            self.record_violation(f"{accepted} results of a revoked pool were applied")
        await asyncio.to_thread(self.run_command, "pools", "list")
        await asyncio.to_thread(self.delete_user, printed)
        await asyncio.to_thread(self.add_pool, "lab")
        await self.wait_for_results("lab")
        self.end_trial("revocation", "lab", trial)

    async def audit(self) -> None:
        for run, state in (
            await self.inspector.fetch_rows("SELECT id, state FROM runs WHERE finished_at IS NOT NULL") or ()
        ):
            if run in self.keys_by_run:
                self.history.append("notified", key=self.keys_by_run[run], state=state)
        query = "SELECT run, project, worker, attempt FROM tasks WHERE state = 'succeeded'"
        for run, project, worker, attempt in await self.inspector.fetch_rows(query) or ():
            self.count(f"tasks of {project} in the pool {get_worker_pool(worker)}")
            if get_worker_pool(worker) not in _POOLS_BY_PROJECT[project] or (project == "west" and attempt > 1):
                self.record_violation(f"run {run} of the project {project} had its attempt {attempt} on {worker}")


async def run_campaign(directory: Path, options: CampaignOptions) -> CampaignReport:
    """Run the campaign in `directory`, and return the report on its history."""
    address = f"unix:{directory / 'gateway.sock'}"
    settings = {
        "WARRENER_LISTEN": address,
        "WARRENER_GATEWAY": address,
        "WARRENER_SLOTS": "4",
        "WARRENER_SHARDS": "4",
        "PYTHONPATH": str(Path(__file__).parents[3]),
    }
    with LocalInstallation(directory, settings=settings) as installation:
        history, inspector = HistoryLog(directory / "history.jsonl"), DatabaseInspector(installation.store_url)
        history.append("campaign", name="pools", seed=options.seed, witness="events")
        campaign = _PoolCampaign(history=history, installation=installation, inspector=inspector)
        installation.start("scheduler@1", "scheduler@2", "gateway")
        async with AsyncClient(address) as client, asyncio.TaskGroup() as tasks:
            await wait_for_gateway(client, healthy=True)
            for pool in ("lab", "west"):
                await asyncio.to_thread(campaign.add_pool, pool)
            load = tasks.create_task(campaign.submit_forever(client))
            await campaign.wait_for_results("lab")
            for number in range(options.trials or (2 if options.short else 10)):
                await (campaign.revoke() if number % 2 else campaign.rotate())
            load.cancel()
        with suppress(TimeoutError):
            await inspector.wait_for_all_runs(END_TIMEOUT_S)
        await campaign.audit()
        await inspector.close()
        history.append("ended")
    return check_history(history.path)
