"""`sites`: jobs with files run by Slurm behind SSH, while all that leads there breaks.

Each run has two jobs. The first one makes a file of chance, and the second one checks it. A full disk or a dead node
may cost a try, and every run has to succeed in the end.
"""

from __future__ import annotations

import asyncio
import subprocess
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Any

from tests.chaos.campaign import Options
from tests.chaos.campaigns.failover import Crew, Takeovers
from tests.support.history.checker import check
from tests.support.history.log import History
from tests.support.history.report import Verdict
from tests.support.servers.process import FleetError, aside
from tests.support.servers.slurm import SlurmServer
from tests.support.servers.virtual_hosts import Hosts

WHAT = "jobs with files by Slurm behind SSH: keepers, connections, the host, Slurm, nodes and the disk break"
MINUTES = 25.0
_END_WITHIN_S = 900.0
"""A job that a killed controller has forgotten is given up after some minutes."""
_DISK_BYTES = 256 * 1024 * 1024
_NODES = ("n1", "n2")
_MAKES = "head -c 1500000 /dev/urandom > data && sha256sum data > sum || exit;"
_WRONG_FILE = 9
_CHECKS = f"sha256sum --status -c sum || exit {_WRONG_FILE};"
_RETRY = {"count": 10, "delay": 3, "backoff": 1, "not_on": [f"exit:{_WRONG_FILE}"]}


@dataclass(slots=True, kw_only=True)
class _Campaign(Takeovers):
    slurm: SlurmServer

    def tasks(self) -> dict[str, Any]:
        return {
            "make": {"job": {**self.job(_MAKES), "outputs": ["data", "sum"]}, "retry": _RETRY},
            "check": {"job": {**self.job(_CHECKS), "inputs": ["data", "sum"]}, "retry": _RETRY, "needs": ["make"]},
        }

    async def trial(self) -> None:
        faults: dict[str, tuple[int, Callable[[], Awaitable[None]]]] = {
            "connection reset": (6, self._reset), "host away": (2, self._drop_host), "disk full": (2, self._fill_disk),
            "cache damaged": (3, self._damage_cache), "controller frozen": (2, self._freeze_controller),
            "controller killed": (1, self._kill_controller), "node down": (1, self._take_node),
        }  # fmt: skip
        if self.rng.random() < 0.2:
            await Takeovers.trial(self)
            return
        (name,) = self.rng.choices(list(faults), [weight for weight, _ in faults.values()])
        number = self.begins(name, "hpc")
        await faults[name][1]()
        await self._a_while()
        self.over(name, "hpc", number)

    async def tend(self) -> None:
        """Do what systemd and admins do, for ever: start workers that have ended, and resume drained nodes."""
        while True:
            await asyncio.sleep(5)
            for n in range(self.crew.size):
                if n != self.struck:
                    self.crew.start(n)
            for node in _NODES:
                await self._set(node, "State=RESUME")

    async def _a_while(self) -> None:
        await asyncio.sleep(self.rng.uniform(0.5, 4))

    async def _reset(self) -> None:
        self.crew.ways[await self.crew.keeper()].reset()

    async def _drop_host(self) -> None:
        await asyncio.to_thread(self.crew.sshd.drop)
        await self._a_while()
        await asyncio.to_thread(self.crew.sshd.start)

    async def _fill_disk(self) -> None:
        filler, piece = self.crew.place / "filler", bytes(8 * 1024 * 1024)
        with filler.open("wb", buffering=0) as file, suppress(OSError):
            for _ in range(_DISK_BYTES // len(piece)):
                await asyncio.to_thread(file.write, piece)
        await self._a_while()
        filler.unlink()

    async def _damage_cache(self) -> None:
        for n, cached in enumerate(list(self.crew.place.glob("inputs/[!.]*"))):
            with suppress(OSError):
                cached.unlink()
                if n % 2:
                    cached.write_text("wrong")

    async def _freeze_controller(self) -> None:
        self.slurm.controller.freeze()
        await self._a_while()
        self.slurm.controller.thaw()

    async def _kill_controller(self) -> None:
        await asyncio.to_thread(self.slurm.controller.kill)
        await self._a_while()
        await asyncio.to_thread(self.slurm.start_controller)

    async def _take_node(self) -> None:
        await self._set(self.rng.choice(_NODES), "State=DOWN", "Reason=trial")

    async def _set(self, node: str, *words: str) -> None:
        with suppress(FleetError):  # it has that state, or the controller is away
            await asyncio.to_thread(self.slurm.run, "scontrol", "update", f"NodeName={node}", *words)


async def carry_out(folder: Path, options: Options) -> Verdict:
    """Carry the campaign out below a folder, and judge its history. Its disk ends with the campaign's namespaces."""
    slurm = SlurmServer(folder / "slurm", nodes=len(_NODES), cpus=32, more={"MessageTimeout": 2}, requeue_s=15)
    crew, begun = Crew(folder, slurm=slurm), time.monotonic()
    crew.place.mkdir(parents=True)
    folder.chmod(0o755)
    mount = ["mount", "-t", "tmpfs", "-o", f"size={_DISK_BYTES}", "scratch", str(crew.place)]
    await asyncio.to_thread(subprocess.run, mount, check=True)
    history = History(folder / "history.jsonl")
    history.note("campaign", name="sites", seed=options.seed)
    with Hosts():
        async with aside(slurm), crew, asyncio.TaskGroup() as beside:
            campaign = _Campaign(history=history, crew=crew, rng=Random(options.seed), slurm=slurm)
            tending = beside.create_task(campaign.tend())
            await campaign.go_through(options.trials or (8 if options.short else 200), _END_WITHIN_S)
            tending.cancel()
    history.note("ended", faults=campaign.number, seconds=round(time.monotonic() - begun, 1))
    return check(history.path)
