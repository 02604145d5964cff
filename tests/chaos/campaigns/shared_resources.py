"""`sharing`: owners, classes, limits and GPUs on two schedulers, while programs are killed and frozen.

The kernel is the judge. A job locks a file for each thing that it is to have alone: a limit, a GPU, the key of its run.
If another job has that lock, it fails, and so does its run.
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

from tests.chaos.audit import Submitting
from tests.chaos.campaign import Options
from tests.support.history.checker import check
from tests.support.history.log import SHELL_START, History
from tests.support.history.report import Verdict
from tests.support.servers.installation import Fleet
from tests.support.waiting import until
from warrener.client.async_client import AsyncClient
from warrener.core.errors import Unavailable

WHAT = "owners, classes, limits and GPUs on two schedulers, while programs are killed and frozen"
MINUTES = 8.0
_SCHEDULERS = ("scheduler@1", "scheduler@2")
_WORKERS = {"job_submission@1": "0,1", "job_submission@2": "2,3", "job_submission@3": "4"}
"""With their GPUs."""
_SETTINGS = {
    "WARRENER_LEASE": "15s",
    "WARRENER_SHARD_LEASE": "4s",
    "WARRENER_ORDER_TIMEOUT": "15s",
    "WARRENER_SLOTS": "4",
}
_FILE: dict[str, Any] = {
    "classes": {"urgent": {"grace": "1h", "reserve": {"job": 1, "strict": True}}, "batch": {"retry": 0}},
    "shares": {"weights": {"ada": 3, "bob": 2}},
    "quotas": {"eve": {"max_running": 3}},
    "max_pass": "5s",
}
_END_WITHIN_S = 300.0


@dataclass(slots=True)
class _Sharing(Submitting):
    """The load and the faults of this campaign."""

    fleet: Fleet
    rng: Random

    def start(self, name: str) -> None:
        command = [sys.executable, "-m", f"warrener_services.{name.partition('@')[0]}"]
        self.fleet.run(name, command, WARRENER_GPUS=_WORKERS.get(name, ""), WARRENER_HOST=f"host-{name[-1]}")

    async def go_through(self, client: AsyncClient, trials: int) -> None:
        await until(lambda: client.set_limit("tape", 1), despite=(Unavailable,), within_s=90)
        await client.set_limit("seat", 3, rate="5/1s")
        await client.apply_scheduling(_FILE, after=0)
        for _ in range(trials):
            for _ in range(4):
                await self._submit_one(client)
            await asyncio.sleep(self.rng.uniform(0, 2))
            await self._strike()
        await self.audit(self.fleet, _END_WITHIN_S)
        if taken := [one.name for one in await client.limits() if one.used]:
            self.wrong(f"{taken} are taken after the end", "stuck")

    async def _strike(self) -> None:
        name = self.rng.choice((*_SCHEDULERS, *_SCHEDULERS, *_WORKERS))
        fault = self.rng.choice(("kill", "freeze")) if name in _SCHEDULERS else "kill"
        number = self.begins(fault, name)
        if fault == "kill":
            self.fleet.kill(name)
            self.start(name)
        else:
            self.fleet.signal(name, signal.SIGSTOP)
        await asyncio.sleep(self.rng.uniform(1, 7))
        self.fleet.signal(name, signal.SIGCONT)
        self.over(fault, name, number)

    async def _submit_one(self, client: AsyncClient) -> None:
        rng = self.rng
        top: dict[str, Any] = {"class": rng.choice(("urgent", "batch", "batch"))}
        match rng.choice(("limits", "kept", "gpus", "key")):
            case "limits":
                both = ["tape", {"name": "seat", "weight": 3}]
                tasks = {"a": self._job("-s seat", limits="seat"), "b": self._job("tape", "seat", limits=both)}
            case "kept":
                limit = {"name": "tape", "keep": "task"}
                tasks = {"a": self._job("tape", limits=limit), "b": self._job("tape", limits=limit, needs=["a"])}
            case "gpus":
                tasks = {name: self._job("gpu-${CUDA_VISIBLE_DEVICES:?}", gpus=1) for name in "abcd"}
            case _:
                top["concurrency"] = {"key": "one"}
                tasks = {"a": self._job("key", weight=rng.choice((1, 3)), requires="gpu.count >= 2")}
        await self.submit(client, tasks, rng.choice(("ada", "bob", "eve")), **top)

    def _job(self, *locks: str, gpus: int = 0, **fields: Any) -> dict[str, Any]:
        locked = "".join(f"flock -n -E 9 {lock} " for lock in locks) + f"sleep {self.rng.uniform(0.1, 0.8):.2f}"
        script = f'{SHELL_START} cd "$LOCKS" && {locked} && echo "$WARRENER_ATTEMPT" > "$WARRENER_OUTPUT" && note end'
        env = {"HISTORY": str(self.history.path), "LOCKS": str(self.history.path.parent)}
        return {"job": {"shell": script, "env": env, **({"resources": {"gpus": gpus}} if gpus else {})}, **fields}


async def carry_out(folder: Path, options: Options) -> Verdict:
    """Carry the campaign out below a folder, and judge its history."""
    folder.mkdir(parents=True, exist_ok=True)
    folder.chmod(0o755)
    history, begun = History(folder / "history.jsonl"), time.monotonic()
    history.note("campaign", name="sharing", seed=options.seed)
    with Fleet(folder / "fleet", settings=_SETTINGS) as fleet:
        campaign = _Sharing(fleet, Random(options.seed), history=history)
        for name in ("gateway", *_SCHEDULERS, *_WORKERS):
            campaign.start(name)
        async with AsyncClient(f"unix:{fleet.state / 'gateway.sock'}", token="") as client:
            await campaign.go_through(client, options.trials or (5 if options.short else 80))
    history.note("ended", faults=campaign.number, seconds=round(time.monotonic() - begun, 1))
    return check(history.path)
