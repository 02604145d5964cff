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

from tests.chaos.kill_loop.campaign import observe_traffic
from tests.chaos.kill_loop.installations import FAST_SETTINGS, MultiProcessInstallation
from tests.support.history.log import HistoryLog, now_s
from tests.support.load.bulk_deploy import deploy_workflows
from tests.support.load.generator import LoadGenerator
from tests.support.sampling import SEED
from tests.support.waiting import wait_until
from warrener.config.settings import Settings
from warrener.core.errors import StoreUnavailableError
from warrener.core.timezones import SECOND
from warrener.db.base import Store, Transaction
from warrener.db.rows.runs import RunFilter

SHARDS = 64
MOVED_WITHIN_S, END_WITHIN_S = 10.0, 60.0
JOINED_WITHIN_S = 60.0  # with the start of a process, on a machine that may be busy
RATE_PER_S = 4.0
IN_FLIGHT = 12
"""How much work starts before the next step: some of it under every scheduler."""
SETTINGS = {
    **FAST_SETTINGS,
    "WARRENER_SHARD_LEASE": f"{Settings.model_fields['shard_lease'].default.total_seconds():g}s",
}
"""With the lease that people have."""
THREE = ("scheduler", "scheduler@2", "scheduler@3")

pytestmark = [pytest.mark.rabbitmq, pytest.mark.postgresql, pytest.mark.slow]


@pytest.fixture(scope="module")
def testbed(testbed: MultiProcessInstallation) -> MultiProcessInstallation:
    testbed.fleet.start(*THREE[1:])
    return testbed


class ShardLeaderObserver:
    """Who owns how many shards, as the store has it; and the history of the work that they order."""

    def __init__(self, store: Store, history: HistoryLog) -> None:
        self.store, self.history = store, history

    async def spread(self) -> Counter[str | None]:
        try:
            rows = await self.store.read(lambda tx: tx.shards.list_all())
        except StoreUnavailableError:  # nobody has made the tables yet
            return Counter()
        return Counter(row.owner for row in rows)

    async def even_over(self, *programs: str, within_s: float) -> float:
        """Wait until these own everything, each as much as the others; return how long that took."""
        names, started_s = {program.replace("@", "-") for program in programs}, now_s()

        def is_even(spread: Counter[str | None]) -> bool:
            return spread.keys() == names and max(spread.values()) - min(spread.values()) <= 1

        await wait_until(self.spread, is_even, timeout_s=within_s)
        return now_s() - started_s


@asynccontextmanager
async def under_load(
    testbed: MultiProcessInstallation, directory: Path, owner: str
) -> AsyncIterator[ShardLeaderObserver]:
    """Three schedulers with traffic; in the end everything that was accepted must have ended as it should, once."""
    rng = Random(f"{SEED} {owner}")
    async with observe_traffic(testbed, directory, rng, owner=owner) as seen:
        owners = ShardLeaderObserver(seen.store, seen.history)
        await owners.even_over(*THREE, within_s=JOINED_WITHIN_S)
        async with seen.traffic.submit_in_background(
            LoadGenerator(seen.history.path, rng).generate_mixed(), rate=RATE_PER_S
        ):
            yield owners
        verdict = await seen.wait_for_report(within_s=END_WITHIN_S)
        assert not verdict.messages, f"TEST_SEED={SEED}, logs in {testbed.logs}\n" + "\n".join(verdict.messages)
        assert verdict.runs > RATE_PER_S


async def test_the_shards_of_a_killed_scheduler_move_within_10_s(
    testbed: MultiProcessInstallation, tmp_path: Path
) -> None:
    async with under_load(testbed, tmp_path, "killed") as owners:
        await owners.history.wait_for_more_starts(IN_FLIGHT)
        await asyncio.to_thread(testbed.kill, "scheduler@2")
        took_s = await owners.even_over("scheduler", "scheduler@3", within_s=MOVED_WITHIN_S)
        print(f"moved within {took_s:.1f} s")  # noqa: T201 - worth having in the report
        await owners.history.wait_for_more_starts(IN_FLIGHT)
        await asyncio.to_thread(testbed.restart, "scheduler@2")
        await owners.even_over(*THREE, within_s=JOINED_WITHIN_S)


async def test_a_frozen_scheduler_is_fenced_and_joins_again(testbed: MultiProcessInstallation, tmp_path: Path) -> None:
    async with under_load(testbed, tmp_path, "frozen") as owners:
        await owners.history.wait_for_more_starts(IN_FLIGHT)
        begins = len(testbed.fleet.read_log("scheduler@3"))
        os.kill(testbed.fleet.pid("scheduler@3"), signal.SIGSTOP)
        try:
            await owners.even_over("scheduler", "scheduler@2", within_s=MOVED_WITHIN_S)
            await owners.history.wait_for_more_starts(IN_FLIGHT)
        finally:
            os.kill(testbed.fleet.pid("scheduler@3"), signal.SIGCONT)
        took_s = await owners.even_over(*THREE, within_s=JOINED_WITHIN_S)
        text = testbed.fleet.read_log("scheduler@3")[begins:]
        (reported,) = [line for line in text.splitlines() if "beginning again from the store" in line][:1]
        assert "belong to another scheduler by now" in reported or "is not available" in reported, reported
        print(f"back within {took_s:.1f} s: {reported}")  # noqa: T201


async def test_a_fourth_scheduler_gets_its_share_and_gives_it_back(
    testbed: MultiProcessInstallation, tmp_path: Path
) -> None:
    async with under_load(testbed, tmp_path, "fourth") as owners:
        await asyncio.to_thread(testbed.fleet.start, "scheduler@4")
        try:
            came_s = await owners.even_over(*THREE, "scheduler@4", within_s=JOINED_WITHIN_S)
            await owners.history.wait_for_more_starts(IN_FLIGHT)
        finally:
            await asyncio.to_thread(testbed.fleet.stop, "scheduler@4")
        left_s = await owners.even_over(*THREE, within_s=JOINED_WITHIN_S)
        print(f"joined within {came_s:.1f} s, left within {left_s:.1f} s")  # noqa: T201


async def test_each_second_has_one_run_while_two_schedulers_are_killed(
    testbed: MultiProcessInstallation, tmp_path: Path
) -> None:
    tasks = {"choose": {"switch": {"cases": {"true": "yes"}}}}
    workflows = [
        {"workflow": f"beat-{n}", "schedule": {"every": "1s", "overlap": "allow"}, "tasks": tasks} for n in range(9)
    ]
    async with under_load(testbed, tmp_path, "timed") as owners:
        store = owners.store
        names = await deploy_workflows(store, workflows, began := await store.now())
        for name in THREE[1:]:
            await owners.history.wait_for_more_starts(IN_FLIGHT)
            await asyncio.to_thread(testbed.kill, name)
        await owners.even_over("scheduler", within_s=JOINED_WITHIN_S)
        for name in THREE[1:]:
            await asyncio.to_thread(testbed.restart, name)
        await owners.even_over(*THREE, within_s=JOINED_WITHIN_S)
        ended = await store.now()
        seconds = [began.replace(microsecond=0) + n * SECOND for n in range(1, (ended - began) // SECOND)]

        def fired(tx: Transaction) -> list[list[datetime]]:
            runs = [tx.runs.list(RunFilter(workflow=one["workflow"], limit=1_000)) for one in workflows]
            return [sorted(run.logical_time for run in its)[: len(seconds)] for its in runs]

        await wait_until(
            lambda: store.read(fired), lambda found: found == [seconds] * len(names), timeout_s=END_WITHIN_S
        )
        for name in names:
            await store.transact(lambda tx, name=name: tx.schedules.pause(name, ended, "done"))
