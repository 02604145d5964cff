"""The storm itself: kill, pause, start again, and wait for new work to start, over and over."""

from __future__ import annotations

import asyncio
import socket
from dataclasses import dataclass
from random import Random

from trials.load.requests import Load
from trials.load.traffic import Traffic
from trials.record.history import Line, now_s
from trials.record.trials import Trials
from warrener.ids import RunId

from .places import Place

NEW_WORK_WITHIN_S = 30.0
"""How long to wait for new work after a restart; a program that needs longer is given up."""

BEGUN_WITHIN_S = 120.0
"""How long to wait for the first work of all: seven programs and two servers start at once."""


RESTART = "restart to new work, s"


_PROBES = {"app": "calls", "data_staging": "whole", "env_setup": "whole"}
_WAYS = {"gateway": "gateway"}
_HOLD_JOBS = ("job_submission", "up")


@dataclass(slots=True)
class Storm(Trials):
    """Kills the programs of a place under its traffic."""

    place: Place
    traffic: Traffic
    rng: Random
    calm_s: tuple[float, float] = (0.1, 1.5)
    """Between new work's start and the next kill."""
    away_s: tuple[float, float] = (0.0, 1.0)
    """How long a killed program stays away."""

    async def rage(self, kills: int) -> None:
        """Kill so many times; gives up when new work does not start any more."""
        if await self.first_start(lambda _line: True, 0.0, within_s=BEGUN_WITHIN_S) is None:
            raise SystemExit(f"nothing started within {BEGUN_WITHIN_S:g} s; see the logs in {self.place.logs}")
        probes = Load(self.history.path, self.rng, name="probe")
        for _ in range(kills):
            await asyncio.sleep(self.rng.uniform(*self.calm_s))
            name = self.rng.choice(self.place.targets)
            trial = self.begins("kill", name)
            took_s = await self._strike(name, probes)
            self.figure(RESTART, took_s, target=name)
            self.over("kill", name, trial)
            if took_s is None:
                return

    async def _strike(self, name: str, probes: Load) -> float | None:
        """Kill a program and start it again; return how soon after that it did new work."""
        killed_s = now_s()
        await asyncio.to_thread(self.place.kill, name)
        async with asyncio.TaskGroup() as tasks:
            probe = probes.one(_PROBES.get(name, "jobs"))
            tasks.create_task(self.traffic.one(probe, _WAYS.get(name, "")))
            await asyncio.sleep(self.rng.uniform(*self.away_s))
            again_s = now_s()
            await asyncio.to_thread(self.place.again, name)
            if name in _HOLD_JOBS:
                self.history.note("again", target=name, host=socket.gethostname())
            return await self._new_start(name, killed_s, again_s)

    async def _new_start(self, name: str, killed_s: float, again_s: float) -> float | None:
        """Wait for the first start of work that was asked for after the kill; return the seconds since the restart."""
        return await self.first_start(
            lambda line: self._proves(name, line, killed_s), again_s, within_s=NEW_WORK_WITHIN_S
        )

    def _proves(self, name: str, line: Line, killed_s: float) -> bool:
        """Tell whether a start proves that a program which was killed works again."""
        sent = self.traffic.sent.get(RunId(line["run"]))
        if sent is None or sent.asked_s < killed_s:
            return False
        match name:
            case "job_submission":
                return bool(line["kind"] == "job")
            case "app" | "data_staging" | "env_setup":
                return sent.request.flavour == _PROBES[name]
            case "gateway":
                return sent.way == "gateway"
            case _:
                return True
