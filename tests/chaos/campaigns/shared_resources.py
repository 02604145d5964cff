"""The `sharing` campaign: owners, classes, limits and GPUs on two schedulers, while services are killed and frozen.

The kernel verifies mutual exclusion. A job locks a file for each resource that it should hold exclusively: a limit, a
GPU, or its run's concurrency key. If another job holds that lock, the job fails, and so does its run.
"""

from __future__ import annotations

import asyncio
import signal
import sys
import time
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Any

from scripts.orchestrator.history.checker import check_history
from scripts.orchestrator.history.log import SHELL_PREAMBLE, HistoryLog
from scripts.orchestrator.history.report import CampaignReport
from tests.chaos.audit import SubmittingCampaign
from tests.chaos.campaign import CampaignOptions
from tests.support.servers.installation import LocalInstallation
from tests.support.waiting import wait_until
from warrener.client.async_client import AsyncClient
from warrener.core.errors import UnavailableError

DESCRIPTION = "owners, classes, limits and GPUs on two schedulers, while services are killed and frozen"
MINUTES = 8.0
_SCHEDULERS = ("scheduler@1", "scheduler@2")
_WORKERS = {"job_submission@1": "0,1", "job_submission@2": "2,3", "job_submission@3": "4"}
"""The workers, and the GPUs of each."""
_SETTINGS = {
    "WARRENER_LEASE": "15s",
    "WARRENER_SHARD_LEASE": "4s",
    "WARRENER_DISPATCH_TIMEOUT": "15s",
    "WARRENER_SLOTS": "4",
}
_SCHEDULING_POLICY: dict[str, Any] = {
    "classes": {"urgent": {"start_timeout": "1h", "reserve": {"job": 1, "strict": True}}, "batch": {"retries": 0}},
    "shares": {"weights": {"ada": 3, "bob": 2}},
    "quotas": {"eve": {"max_running": 3}},
    "starvation_timeout": "5s",
}
_END_TIMEOUT_S = 300.0


@dataclass(slots=True)
class _SharedResourceCampaign(SubmittingCampaign):
    """Submits the load and injects the faults of the `sharing` campaign."""

    fleet: LocalInstallation
    rng: Random

    def start(self, name: str) -> None:
        command = [sys.executable, "-m", f"warrener_services.{name.partition('@')[0]}"]
        self.fleet.run(name, command, WARRENER_GPUS=_WORKERS.get(name, ""), WARRENER_HOST=f"host-{name[-1]}")

    async def run_trials(self, client: AsyncClient, trials: int) -> None:
        await wait_until(lambda: client.apply({"limits": {"tape": 1}}), ignore=(UnavailableError,), timeout_s=90)
        await client.apply({"limits": {"seat": {"maximum": 3, "rate": "5/1s"}}})
        await client.apply({"policy": _SCHEDULING_POLICY})
        for _ in range(trials):
            for _ in range(4):
                await self._submit_one(client)
            await asyncio.sleep(self.rng.uniform(0, 2))
            await self._inject_fault()
        await self.audit(self.fleet, _END_TIMEOUT_S)
        if taken := [limit.name for limit in await client.get("limits") if limit.used]:
            self.record_violation(f"the limits {taken} are still in use after the campaign", "stuck")

    async def _inject_fault(self) -> None:
        name = self.rng.choice((*_SCHEDULERS, *_SCHEDULERS, *_WORKERS))
        fault = self.rng.choice(("kill", "freeze")) if name in _SCHEDULERS else "kill"
        number = self.begin_trial(fault, name)
        if fault == "kill":
            self.fleet.kill(name)
            self.start(name)
        else:
            self.fleet.signal(name, signal.SIGSTOP)
        await asyncio.sleep(self.rng.uniform(1, 7))
        self.fleet.signal(name, signal.SIGCONT)
        self.end_trial(fault, name, number)

    async def _submit_one(self, client: AsyncClient) -> None:
        rng = self.rng
        top: dict[str, Any] = {"task_class": rng.choice(("urgent", "batch", "batch"))}
        match rng.choice(("limits", "kept", "gpus", "key")):
            case "limits":
                both = ["tape", {"name": "seat", "units": 3}]
                tasks = {
                    "a": self._make_job("-s seat", limits="seat"),
                    "b": self._make_job("tape", "seat", limits=both),
                }
            case "kept":
                limit = {"name": "tape", "keep": "task"}
                tasks = {
                    "a": self._make_job("tape", limits=limit),
                    "b": self._make_job("tape", limits=limit, needs=["a"]),
                }
            case "gpus":
                tasks = {name: self._make_job("gpu-${CUDA_VISIBLE_DEVICES:?}", gpus=1) for name in "abcd"}
            case _:
                top["concurrency"] = {"key": "one"}
                tasks = {"a": self._make_job("key", slots=rng.choice((1, 3)), requires="gpu.count >= 2")}
        await self.submit(client, tasks, rng.choice(("ada", "bob", "eve")), **top)

    def _make_job(self, *locks: str, gpus: int = 0, **fields: Any) -> dict[str, Any]:
        locked = "".join(f"flock -n -E 9 {lock} " for lock in locks) + f"sleep {self.rng.uniform(0.1, 0.8):.2f}"
        script = (
            f'{SHELL_PREAMBLE} cd "$LOCKS" && {locked} && echo "$WARRENER_ATTEMPT" > "$WARRENER_OUTPUT" && note end'
        )
        env = {"HISTORY": str(self.history.path), "LOCKS": str(self.history.path.parent)}
        return {"shell": script, "env": env, **({"resources": {"gpus": gpus}} if gpus else {}), **fields}


async def run_campaign(directory: Path, options: CampaignOptions) -> CampaignReport:
    """Run the campaign in `directory`, and return the report on its history."""
    directory.mkdir(parents=True, exist_ok=True)
    directory.chmod(0o755)
    history, begun = HistoryLog(directory / "history.jsonl"), time.monotonic()
    history.append("campaign", name="sharing", seed=options.seed)
    with LocalInstallation(directory / "fleet", settings=_SETTINGS) as fleet:
        campaign = _SharedResourceCampaign(fleet, Random(options.seed), history=history)
        for name in ("gateway", *_SCHEDULERS, *_WORKERS):
            campaign.start(name)
        async with AsyncClient(f"unix:{fleet.state / 'gateway.sock'}", token="") as client:
            await campaign.run_trials(client, options.trials or (5 if options.short else 80))
    history.append("ended", faults=campaign.trial_count, seconds=round(time.monotonic() - begun, 1))
    return check_history(history.path)
