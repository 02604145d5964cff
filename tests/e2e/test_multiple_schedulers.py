"""Several schedulers as real processes under load: they spread, one is killed, frozen, comes back; nothing is lost."""

from __future__ import annotations

import asyncio
import os
import signal
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import datetime
from pathlib import Path
from random import Random

import pytest

from tests.chaos.kill_loop.campaign import watched
from tests.chaos.kill_loop.installations import PACE, FleetPlace
from tests.support.history.log import History, now_s
from tests.support.load.bulk_deploy import deploy
from tests.support.load.generator import Load
from tests.support.sampling import SEED
from tests.support.waiting import until
from warrener.config.settings import Settings
from warrener.core.errors import StoreUnavailable
from warrener.core.timezones import SECOND
from warrener.db.base import Store, Transaction
from warrener.db.rows.runs import RunFilter

SHARDS = 64
MOVED_WITHIN_S, END_WITHIN_S = 10.0, 60.0
JOINED_WITHIN_S = 60.0  # with the start of a process, on a machine that may be busy
RATE_PER_S = 4.0
IN_FLIGHT = 12
"""How much work starts before the next step: some of it under every scheduler."""
SETTINGS = {**PACE, "WARRENER_SHARD_LEASE": f"{Settings.model_fields['shard_lease'].default.total_seconds():g}s"}
"""With the lease that people have."""
THREE = ("scheduler", "scheduler@2", "scheduler@3")

pytestmark = [pytest.mark.rabbitmq, pytest.mark.postgresql, pytest.mark.slow]


@pytest.fixture(scope="module")
def place(place: FleetPlace) -> FleetPlace:
    place.fleet.start(*THREE[1:])
    return place


class Owners:
    """Who owns how many shards, as the store has it; and the history of the work that they order."""

    def __init__(self, store: Store, history: History) -> None:
        self.store, self.history = store, history

    async def spread(self) -> Counter[str | None]:
        try:
            rows = await self.store.read(lambda tx: tx.shards.all())
        except StoreUnavailable:  # nobody has made the tables yet
            return Counter()
        return Counter(row.owner for row in rows)

    async def even_over(self, *programs: str, within_s: float) -> float:
        """Wait until these own everything, each as much as the others; return how long that took."""
        names, begun_s = {program.replace("@", "-") for program in programs}, now_s()

        def is_even(spread: Counter[str | None]) -> bool:
            return spread.keys() == names and max(spread.values()) - min(spread.values()) <= 1

        await until(self.spread, is_even, within_s=within_s)
        return now_s() - begun_s


@asynccontextmanager
async def under_load(place: FleetPlace, folder: Path, owner: str) -> AsyncIterator[Owners]:
    """Three schedulers with traffic; in the end everything that was accepted must have ended as it should, once."""
    rng = Random(f"{SEED} {owner}")
    async with watched(place, folder, rng, owner=owner) as seen:
        owners = Owners(seen.store, seen.history)
        await owners.even_over(*THREE, within_s=JOINED_WITHIN_S)
        async with seen.traffic.flowing(Load(seen.history.path, rng).mixed(), rate=RATE_PER_S):
            yield owners
        verdict = await seen.verdict(within_s=END_WITHIN_S)
        assert not verdict.complaints, f"TEST_SEED={SEED}, logs in {place.logs}\n" + "\n".join(verdict.complaints)
        assert verdict.runs > RATE_PER_S


async def test_the_shards_of_a_killed_scheduler_move_within_10_s(place: FleetPlace, tmp_path: Path) -> None:
    async with under_load(place, tmp_path, "killed") as owners:
        await owners.history.goes_on(IN_FLIGHT)
        await asyncio.to_thread(place.kill, "scheduler@2")
        took_s = await owners.even_over("scheduler", "scheduler@3", within_s=MOVED_WITHIN_S)
        print(f"moved within {took_s:.1f} s")  # noqa: T201 - worth having in the report
        await owners.history.goes_on(IN_FLIGHT)
        await asyncio.to_thread(place.again, "scheduler@2")
        await owners.even_over(*THREE, within_s=JOINED_WITHIN_S)


async def test_a_frozen_scheduler_is_fenced_and_joins_again(place: FleetPlace, tmp_path: Path) -> None:
    async with under_load(place, tmp_path, "frozen") as owners:
        await owners.history.goes_on(IN_FLIGHT)
        begins = len(place.fleet.log_of("scheduler@3"))
        os.kill(place.fleet.pid("scheduler@3"), signal.SIGSTOP)
        try:
            await owners.even_over("scheduler", "scheduler@2", within_s=MOVED_WITHIN_S)
            await owners.history.goes_on(IN_FLIGHT)
        finally:
            os.kill(place.fleet.pid("scheduler@3"), signal.SIGCONT)
        took_s = await owners.even_over(*THREE, within_s=JOINED_WITHIN_S)
        said = place.fleet.log_of("scheduler@3")[begins:]
        (told,) = [line for line in said.splitlines() if "beginning again from the store" in line][:1]
        assert "belong to another scheduler by now" in told or "is not available" in told, told
        print(f"back within {took_s:.1f} s: {told}")  # noqa: T201


async def test_a_fourth_scheduler_gets_its_share_and_gives_it_back(place: FleetPlace, tmp_path: Path) -> None:
    async with under_load(place, tmp_path, "fourth") as owners:
        await asyncio.to_thread(place.fleet.start, "scheduler@4")
        try:
            came_s = await owners.even_over(*THREE, "scheduler@4", within_s=JOINED_WITHIN_S)
            await owners.history.goes_on(IN_FLIGHT)
        finally:
            await asyncio.to_thread(place.fleet.stop, "scheduler@4")
        left_s = await owners.even_over(*THREE, within_s=JOINED_WITHIN_S)
        print(f"joined within {came_s:.1f} s, left within {left_s:.1f} s")  # noqa: T201


async def test_each_second_has_one_run_while_two_schedulers_are_killed(place: FleetPlace, tmp_path: Path) -> None:
    tasks = {"choose": {"switch": {"cases": {"true": "yes"}}}}
    workflows = [
        {"workflow": f"beat-{n}", "schedule": {"every": "1s", "overlap": "allow"}, "tasks": tasks} for n in range(9)
    ]
    async with under_load(place, tmp_path, "timed") as owners:
        store = owners.store
        names = await deploy(store, workflows, began := await store.now())
        for name in THREE[1:]:
            await owners.history.goes_on(IN_FLIGHT)
            await asyncio.to_thread(place.kill, name)
        await owners.even_over("scheduler", within_s=JOINED_WITHIN_S)
        for name in THREE[1:]:
            await asyncio.to_thread(place.again, name)
        await owners.even_over(*THREE, within_s=JOINED_WITHIN_S)
        ended = await store.now()
        seconds = [began.replace(microsecond=0) + n * SECOND for n in range(1, (ended - began) // SECOND)]

        def fired(tx: Transaction) -> list[list[datetime]]:
            runs = [tx.runs.list(RunFilter(workflow=one["workflow"], limit=1_000)) for one in workflows]
            return [sorted(run.logical_time for run in its)[: len(seconds)] for its in runs]

        await until(lambda: store.read(fired), lambda found: found == [seconds] * len(names), within_s=END_WITHIN_S)
        for name in names:
            await store.transact(lambda tx, name=name: tx.schedules.pause(name, ended, "done"))
