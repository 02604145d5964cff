"""A whole storm: a place, traffic on it, the kills, and what the history says at the end.

The storm itself: kill, pause, start again, and wait for new work to start, over and over.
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

from tests.chaos.kill_loop.installations import PLACES, Place
from tests.support.history.checker import check
from tests.support.history.log import History, Line, now_s
from tests.support.history.recorder import Trials
from tests.support.history.report import Verdict
from tests.support.load.clients import Client, clients
from tests.support.load.generator import Load, Shares
from tests.support.load.traffic import Traffic
from tests.support.waiting import until
from warrener.core.errors import StoreUnavailable
from warrener.core.ids import RunId
from warrener.db.base import Store
from warrener.db.store import open_store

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


END_WITHIN_S = 90.0
"""If no run ends for so long after the last kill, those that are open are lost. A backlog takes the time it takes."""

LONG_JOBS = Shares(slow_s=(2.0, 6.0))
"""The slow ones outlive kills of their worker, under their runners."""

_FLAVOURS = {"jobs": 7, "calls": 4, "whole": 3}


@dataclass(frozen=True, slots=True)
class Watched:
    """Traffic on a place, and what can be seen of it: its history, and the store."""

    store: Store
    history: History
    traffic: Traffic
    ways: dict[str, Client]

    async def verdict(self, *, within_s: float = END_WITHIN_S) -> Verdict:
        """Wait until every run has ended, or none for so long; write down what the store has, and judge."""
        left = len(self.traffic.sent)
        with suppress(TimeoutError):  # what is open by then is lost
            while left:
                left = await until(self._open, partial(gt, left), despite=StoreUnavailable, within_s=within_s)
        for run in self.traffic.sent:
            await self._write_down(run)
        self.history.note("ended")
        return check(self.history.path)

    async def _open(self) -> int:
        rows = await self.store.read(lambda tx: tx.runs.load(list(self.traffic.sent)))
        return sum(row.finished_at is None for row in rows.values())

    async def _write_down(self, run: RunId) -> None:
        row, tasks = await self.store.read(lambda tx: (tx.runs.load([run]).get(run), tx.tasks.of_run(run)))
        if row is not None:
            n = self.traffic.sent[run].request.run.params["n"]
            some = [
                [one.name, one.kind, one.state, one.attempt, json.loads(one.output or "null"), one.cause]
                for one in tasks
            ]
            self.history.note("stored", run=run, key=row.key, state=row.state, n=n, tasks=some)


@asynccontextmanager
async def watched(
    place: Place, folder: Path, rng: Random, *, owner: str = "storm", seed: int = 0
) -> AsyncIterator[Watched]:
    """Lend what submits to a place, with a new history in a folder."""
    history = History(folder / "history.jsonl")
    history.note("campaign", name=owner, seed=seed)
    async with open_store(place.settings.store_url) as store, clients(place.settings, owner, rng) as ways:
        yield Watched(store, history, Traffic(ways, history, rng), ways)


async def storm_on(
    where: str, folder: Path, *, kills: int, seed: int, rate: float, within_s: float | None = None
) -> Verdict:
    """Raise a storm on a place below a folder, and judge its history.

    Raises:
        TimeoutError: The storm has not ended `within_s` after its programs were started. They are stopped. Tests need
            this: pytest's timeout raises in whichever task or callback is running, and asyncio can swallow that.
    """
    place = PLACES[where](folder / where)
    await asyncio.to_thread(place.__enter__)
    try:
        ways, strikes, loads = (Random(f"{what} {seed}") for what in ("ways", "strikes", "load"))
        async with asyncio.timeout(within_s), watched(place, folder, ways, seed=seed) as seen:
            load = Load(seen.history.path, loads, LONG_JOBS)
            storm = Storm(place, seen.traffic, strikes, history=seen.history)
            async with seen.traffic.flowing(load.mixed(_FLAVOURS), rate=rate):
                await storm.rage(kills)
            return await seen.verdict()
    finally:
        await asyncio.to_thread(place.__exit__, None, None, None)
