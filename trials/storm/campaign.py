"""A whole storm: a place, traffic on it, the kills, and what the history says at the end."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial
from operator import gt
from pathlib import Path
from random import Random

from trials.load.clients import Client, clients
from trials.load.requests import Load, Shares
from trials.load.traffic import Traffic
from trials.record.check import check
from trials.record.history import History
from trials.record.verdict import Verdict
from trials.waiting import until
from warrener.errors import StoreUnavailable
from warrener.ids import RunId
from warrener.store import Store
from warrener.stores import open_store

from .places import PLACES, Place
from .storm import Storm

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
