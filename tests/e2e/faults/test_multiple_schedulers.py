"""Several scheduler processes under load: shards are rebalanced and no work is lost when one is killed or frozen."""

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

from scripts.orchestrator.generator import LoadGenerator
from scripts.orchestrator.history.log import HistoryLog, now_s
from tests.chaos.kill_loop.campaign import observe_traffic
from tests.chaos.kill_loop.installations import FAST_SETTINGS, MultiProcessInstallation
from tests.support.load.bulk_deploy import deploy_workflows
from tests.support.sampling import SEED
from tests.support.waiting import wait_until
from warrener.config.settings import Settings
from warrener.core.errors import StoreUnavailableError
from warrener.formats.timezones import SECOND
from warrener_services.control_plane.db.base import Store, Transaction
from warrener_services.control_plane.db.rows.runs import RunFilter

SHARDS = 64
END_WITHIN_S = 60.0
BALANCED_WITHIN_S = 60.0
"""Allows for a busy machine. `test_shard_leases.py` checks how long a takeover takes, with a simulated clock."""
RATE_PER_S = 4.0
IN_FLIGHT = 12
"""The number of task starts to wait for before the next step, enough that every scheduler has some."""
SETTINGS = {
    **FAST_SETTINGS,
    "WARRENER_SHARD_LEASE": f"{Settings.model_fields['shard_lease'].default.total_seconds():g}s",
}
"""The fast test settings, but with the default shard lease."""
SCHEDULERS = ("scheduler", "scheduler@2", "scheduler@3")

pytestmark = [pytest.mark.rabbitmq, pytest.mark.postgresql, pytest.mark.slow]


@pytest.fixture(scope="module")
def testbed(testbed: MultiProcessInstallation) -> MultiProcessInstallation:
    testbed.fleet.start(*SCHEDULERS[1:])
    return testbed


class ShardLeaderObserver:
    """Reads from the database how many shards each scheduler leads, and holds the history of executed tasks."""

    def __init__(self, store: Store, history: HistoryLog) -> None:
        self.store, self.history = store, history

    async def count_shards(self) -> Counter[str | None]:
        try:
            rows = await self.store.read(lambda tx: tx.shards.list_all())
        except StoreUnavailableError:  # The tables have not been created yet.
            return Counter()
        return Counter(row.leader for row in rows)

    async def wait_until_balanced(self, *schedulers: str) -> float:
        """Wait until the shards are spread evenly over these schedulers, and return the elapsed seconds."""
        names, started_s = {program.replace("@", "-") for program in schedulers}, now_s()

        def is_even(spread: Counter[str | None]) -> bool:
            return spread.keys() == names and max(spread.values()) - min(spread.values()) <= 1

        await wait_until(self.count_shards, is_even, timeout_s=BALANCED_WITHIN_S)
        return now_s() - started_s


@asynccontextmanager
async def under_load(
    testbed: MultiProcessInstallation, directory: Path, owner: str
) -> AsyncIterator[ShardLeaderObserver]:
    """Generate traffic for three schedulers, and check on exit that every accepted run finished correctly, once."""
    rng = Random(f"{SEED} {owner}")
    async with observe_traffic(testbed, directory, rng, owner=owner) as seen:
        leaders = ShardLeaderObserver(seen.store, seen.history)
        await leaders.wait_until_balanced(*SCHEDULERS)
        async with seen.traffic.submit_in_background(
            LoadGenerator(seen.history.path, rng).generate_mixed(), rate=RATE_PER_S
        ):
            yield leaders
        verdict = await seen.wait_for_report(within_s=END_WITHIN_S)
        assert not verdict.messages, f"TEST_SEED={SEED}, logs in {testbed.logs}\n" + "\n".join(verdict.messages)
        assert verdict.runs > RATE_PER_S


async def test_shards_of_killed_scheduler_are_taken_over(testbed: MultiProcessInstallation, tmp_path: Path) -> None:
    async with under_load(testbed, tmp_path, "killed") as leaders:
        await leaders.history.wait_for_more_starts(IN_FLIGHT)
        await asyncio.to_thread(testbed.kill, "scheduler@2")
        took_s = await leaders.wait_until_balanced("scheduler", "scheduler@3")
        print(f"moved within {took_s:.1f} s")  # noqa: T201 - Useful in the test report.
        await leaders.history.wait_for_more_starts(IN_FLIGHT)
        await asyncio.to_thread(testbed.restart, "scheduler@2")
        await leaders.wait_until_balanced(*SCHEDULERS)


async def test_frozen_scheduler_is_fenced_and_rejoins(testbed: MultiProcessInstallation, tmp_path: Path) -> None:
    async with under_load(testbed, tmp_path, "frozen") as leaders:
        await leaders.history.wait_for_more_starts(IN_FLIGHT)
        begins = len(testbed.fleet.read_log("scheduler@3"))
        os.kill(testbed.fleet.pid("scheduler@3"), signal.SIGSTOP)
        try:
            await leaders.wait_until_balanced("scheduler", "scheduler@2")
            await leaders.history.wait_for_more_starts(IN_FLIGHT)
        finally:
            os.kill(testbed.fleet.pid("scheduler@3"), signal.SIGCONT)
        took_s = await leaders.wait_until_balanced(*SCHEDULERS)
        text = testbed.fleet.read_log("scheduler@3")[begins:]
        (log_line,) = [line for line in text.splitlines() if "reloading state from the database" in line][:1]
        assert "another scheduler has taken over" in log_line or "is not available" in log_line, log_line
        print(f"back within {took_s:.1f} s: {log_line}")  # noqa: T201


async def test_shards_are_rebalanced_when_fourth_scheduler_joins_and_leaves(
    testbed: MultiProcessInstallation, tmp_path: Path
) -> None:
    async with under_load(testbed, tmp_path, "fourth") as leaders:
        await asyncio.to_thread(testbed.fleet.start, "scheduler@4")
        try:
            arrived_s = await leaders.wait_until_balanced(*SCHEDULERS, "scheduler@4")
            await leaders.history.wait_for_more_starts(IN_FLIGHT)
        finally:
            await asyncio.to_thread(testbed.fleet.stop, "scheduler@4")
        left_s = await leaders.wait_until_balanced(*SCHEDULERS)
        print(f"joined within {arrived_s:.1f} s, left within {left_s:.1f} s")  # noqa: T201


async def test_each_occurrence_has_one_run_while_two_schedulers_are_killed(
    testbed: MultiProcessInstallation, tmp_path: Path
) -> None:
    tasks = {"choose": {"switch": {"cases": {"true": "yes"}}}}
    workflows = [
        {"workflow": f"beat-{n}", "schedule": {"every": "1s", "overlap": "allow"}, "tasks": tasks} for n in range(9)
    ]
    async with under_load(testbed, tmp_path, "timed") as leaders:
        store = leaders.store
        names = await deploy_workflows(store, workflows, began := await store.now())
        for name in SCHEDULERS[1:]:
            await leaders.history.wait_for_more_starts(IN_FLIGHT)
            await asyncio.to_thread(testbed.kill, name)
        await leaders.wait_until_balanced("scheduler")
        for name in SCHEDULERS[1:]:
            await asyncio.to_thread(testbed.restart, name)
        await leaders.wait_until_balanced(*SCHEDULERS)
        ended = await store.now()
        seconds = [began.replace(microsecond=0) + n * SECOND for n in range(1, (ended - began) // SECOND)]

        def list_logical_times(tx: Transaction) -> list[list[datetime]]:
            runs = [tx.runs.list(RunFilter(workflow=workflow["workflow"], limit=1_000)) for workflow in workflows]
            return [sorted(run.logical_time for run in its)[: len(seconds)] for its in runs]

        await wait_until(
            lambda: store.read(list_logical_times),
            lambda found: found == [seconds] * len(names),
            timeout_s=END_WITHIN_S,
        )
        for name in names:
            await store.transact(lambda tx, name=name: tx.schedules.set_paused(name, ended, "done"))
