"""Crash points in real processes: a service is killed at an exact point under load, and no work may be lost."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Any

import pytest

import warrener.worker  # noqa: F401 - Registers its crash points.
import warrener_services.gateway.runs.run_commands  # Registers its crash point.
import warrener_services.scheduler.loop.crash_points  # noqa: F401 - Registers its crash points.
from scripts.orchestrator import workflows
from scripts.orchestrator.generator import LoadGenerator
from scripts.orchestrator.history.log import SHELL_PREAMBLE, HistoryLog, now_s
from tests.chaos.kill_loop.campaign import observe_traffic
from tests.chaos.kill_loop.installations import FAST_SETTINGS, MultiProcessInstallation
from tests.simulation.attacker import MALFORMED_BODIES
from tests.support.sampling import SEED, sample
from tests.support.spool import tear_journal
from tests.support.waiting import wait_until
from warrener.broker.base import Message
from warrener.broker.factory import open_broker
from warrener.broker.topology import DISPATCH_EXCHANGE, REPORTS_EXCHANGE
from warrener.client.async_client import AsyncClient
from warrener.core.errors import GatewayUnavailableError
from warrener.messages.dispatches import DispatchBatch
from warrener.messages.reports import ReportBatch
from warrener.messages.submissions import SubmitMessage
from warrener.model.ids import RunId
from warrener.runtime.crash_points import CRASH_POINTS
from warrener_services.control_plane.db.base import Store
from warrener_services.control_plane.db.store import open_store

RUNS = 12
CRASH_WITHIN_S, END_WITHIN_S = 45.0, 40.0
SETTINGS = {**FAST_SETTINGS, "WARRENER_LEASE": "3s", "WARRENER_DISPATCH_TIMEOUT": "6s"}
FIRST_PASS_ONLY = ("scheduler.shards-acquired", "scheduler.loaded", "scheduler.releasing-shards")

pytestmark = [pytest.mark.rabbitmq, pytest.mark.postgresql, pytest.mark.slow]


def get_service_name(point: str) -> str:
    if point.startswith("worker.direct"):
        return "app"
    return "job_submission" if point.startswith("worker.") else point.partition(".")[0]


@dataclass(frozen=True)
class CrashScenario:
    """Drives one run to a crash point that the generated load reaches rarely or never."""

    installation: MultiProcessInstallation
    client: AsyncClient
    store: Store
    point: str

    @asynccontextmanager
    async def crashing(self, times: int = 1) -> AsyncIterator[None]:
        """Arm the crash point, run the block, wait for the service to crash, and restart it."""
        name, fleet = get_service_name(self.point), self.installation.fleet
        await asyncio.to_thread(arm, self.installation, name, f"{self.point}:{times}")
        await wait_until(self.client.list_runs, lambda _: True, ignore=GatewayUnavailableError, timeout_s=END_WITHIN_S)
        yield
        await wait_until(lambda: not fleet.is_running(name), timeout_s=CRASH_WITHIN_S)
        assert fleet.returncode(name) == 137
        await asyncio.to_thread(fleet.restart, name)

    async def submit(self, workflow_kind: str, code: int = 0, **more: Any) -> RunId:
        return RunId((await self.client.submit(getattr(workflows, workflow_kind)(""), {"code": code}, **more)).id)

    async def wait_for_state(self, run: RunId, state: str) -> dict[str, tuple[str, int]]:
        """Wait until the run is in this state, and return the state and attempt number of each task."""
        await wait_until(
            lambda: self.store.read(lambda tx: tx.runs.load([run])[run].state == state), timeout_s=END_WITHIN_S
        )
        return {
            row.name: (row.state, row.attempt) for row in await self.store.read(lambda tx: tx.tasks.list_by_run(run))
        }


async def crash_during_large_run(scenario: CrashScenario) -> None:
    async with scenario.crashing(1 + SEED % 2):
        run = await scenario.submit("large")
    tasks = await scenario.wait_for_state(run, "succeeded")
    assert Counter(tasks.values()) == {("succeeded", 0): 1, ("succeeded", 1): 11, ("skipped", 0): 4_990}


async def crash_during_large_rerun(scenario: CrashScenario) -> None:
    run = await scenario.submit("large", code=3)
    await scenario.wait_for_state(run, "failed")
    async with scenario.crashing():
        linked = await scenario.client.rerun(run, params={"code": 0})
    tasks = await scenario.wait_for_state(RunId(linked.id), "succeeded")
    assert Counter(tasks.values()) == {("succeeded", 0): 1, ("succeeded", 1): 11, ("skipped", 0): 4_990}


async def crash_during_large_cancellation(scenario: CrashScenario) -> None:
    workflow = workflows.large("")
    held = {**workflow, "tasks": {**workflow["tasks"], "first": {"shell": "true", "approve": True}}}
    run = RunId((await scenario.client.submit(held)).id)
    await scenario.wait_for_state(run, "running")
    async with scenario.crashing():
        await scenario.client.cancel(run)
    tasks = await scenario.wait_for_state(run, "cancelled")
    assert Counter(tasks.values()) == {("cancelled", 0): 5_002}


async def crash_during_halt(scenario: CrashScenario) -> None:
    async with scenario.crashing():
        run = await scenario.submit("halts", code=3)
    tasks = await scenario.wait_for_state(run, "failed")
    assert tasks == {"first": ("failed", 1), "t2": ("cancelled", 0), "t1": ("succeeded", 1)}


async def crash_during_approval(scenario: CrashScenario) -> None:
    run = await scenario.submit("approval")
    await scenario.wait_for_state(run, "running")
    async with scenario.crashing():
        with pytest.raises(GatewayUnavailableError):
            await scenario.client.approve(run, "first")
    assert await scenario.wait_for_state(run, "succeeded") == {"first": ("succeeded", 1)}


async def crash_during_continued_job(scenario: CrashScenario) -> None:
    async with scenario.crashing():
        run = await scenario.submit("parts")
    await scenario.wait_for_state(run, "succeeded")
    assert (await scenario.client.get_task(run, "first")).tries == 0


SCENARIOS = [
    ("scheduler.half-written", crash_during_large_run),
    ("scheduler.half-written", crash_during_large_rerun),
    ("scheduler.command-started", crash_during_large_cancellation),
    ("scheduler.command-forwarded", crash_during_halt),
    ("gateway.command-stored", crash_during_approval),
    ("worker.started", crash_during_continued_job),
    ("worker.executed", crash_during_continued_job),
]
_SCENARIO_ONLY_POINTS = {point for point, _ in SCENARIOS if not point.startswith("worker.")}
# Runs do not reach the alert processor's crash points. tests/integration/alerts/test_alert_processor.py covers those.
POINTS = sorted(name for name in CRASH_POINTS.keys() - _SCENARIO_ONLY_POINTS if not name.startswith("gossip."))


@pytest.mark.parametrize(("point", "scenario"), sample(SCENARIOS, 1))
async def test_run_finishes_correctly_despite_crash(
    point: str, scenario: Any, testbed: MultiProcessInstallation
) -> None:
    async with AsyncClient(testbed.settings.listen_url) as client, open_store(testbed.settings.store_url) as store:
        await wait_until(client.list_runs, lambda _: True, ignore=GatewayUnavailableError, timeout_s=END_WITHIN_S)
        await scenario(CrashScenario(testbed, client, store, point))


@pytest.mark.parametrize("point", sample(POINTS, 4))
async def test_crash_under_load_loses_and_duplicates_nothing(
    point: str, testbed: MultiProcessInstallation, tmp_path: Path
) -> None:
    rng = Random(f"{SEED} {point}")
    name, fleet = get_service_name(point), testbed.fleet
    times = 1 if point in FIRST_PASS_ONLY else rng.randint(1, 3)
    context = f"{point}:{times}, TEST_SEED={SEED}, logs in {testbed.logs}"
    await asyncio.to_thread(arm, testbed, name, f"{point}:{times}")
    async with observe_traffic(testbed, tmp_path, rng, owner=point.replace(".", "-")) as seen:
        load, traffic = LoadGenerator(seen.history.path, rng).generate_complex(), seen.traffic
        await publish_malformed_messages(testbed)
        if point == "scheduler.releasing-shards":  # Once the first scheduler leads all shards, start a second.
            # Only a scheduler replies over the broker; the gateway would reply without one.
            await traffic.submit(next(load), "broker")
            await asyncio.to_thread(fleet.start, "scheduler@2")
        async with asyncio.TaskGroup() as tasks:
            sent = 0
            started_s = now_s()
            while sent < RUNS or fleet.is_running(name):
                assert now_s() - started_s < CRASH_WITHIN_S, f"was never there: {context}"
                if sent < 10 * RUNS:
                    tasks.create_task(traffic.submit(next(load)))
                    sent += 1
                await asyncio.sleep(0.05)
            assert fleet.returncode(name) == 137, context
            tear_journal(fleet.state / "site" / "spool" / name.replace("_", "-"), rng)  # Only workers have one.
            await asyncio.to_thread(fleet.restart, name)
        verdict = await seen.wait_for_report(within_s=END_WITHIN_S)
        assert not verdict.messages, f"{context}\n" + "\n".join(verdict.messages)
    if point == "scheduler.releasing-shards":
        await asyncio.to_thread(fleet.stop, "scheduler@2")


def arm(testbed: MultiProcessInstallation, name: str, where: str) -> None:
    """Restart a service with a crash point armed."""
    command = testbed.fleet.command(name)
    testbed.fleet.kill(name)
    testbed.fleet.run(name, command, WARRENER_CRASH_AT=where)


async def publish_malformed_messages(testbed: MultiProcessInstallation) -> None:
    """Send malformed, unsigned messages to the workers and schedulers."""
    broker = open_broker(testbed.settings.broker, name="vandal")
    places = (
        (DISPATCH_EXCHANGE, "job", DispatchBatch.KIND),
        (REPORTS_EXCHANGE, "submissions", SubmitMessage.KIND),
        (REPORTS_EXCHANGE, "0", ReportBatch.KIND),
    )
    try:
        for number, body in enumerate(MALFORMED_BODIES):
            for exchange, key, kind in places:
                # Not mandatory, because the queue may not exist.
                text = Message(exchange, key, kind, body, f"rubbish-{key}-{number}", mandatory=False)
                await broker.publish(text)
    finally:
        await broker.close()


async def test_task_of_dead_worker_is_requeued_within_40_s(testbed: MultiProcessInstallation, tmp_path: Path) -> None:
    fleet = testbed.fleet
    fleet.start("job_submission@2")
    history = HistoryLog(tmp_path / "history.jsonl")
    script = SHELL_PREAMBLE + (
        'if [ "$WARRENER_ATTEMPT" = 1 ]; then echo $$ >"$HISTORY.pid"; sleep 300; fi; '
        # The first attempt must have been suspended or killed by now.
        'if grep "^State:.[^TZ]" "/proc/$(cat "$HISTORY.pid")/status"; then exit 9; fi'
    )
    task = {"shell": script, "env": {"HISTORY": str(history.path)}, "lease": "30s"}
    async with AsyncClient(testbed.settings.listen_url) as client:
        await wait_until(client.list_runs, lambda _: True, ignore=GatewayUnavailableError, timeout_s=END_WITHIN_S)
        run = await client.submit({"workflow": "away", "tasks": {"first": task}})
        await history.wait_for_starts(1)
        holder = (
            "job_submission@2" if await wait_for_worker_name(client, run.id) == "job-submission-2" else "job_submission"
        )
        killed_s = now_s()
        fleet.kill(holder)
        await history.wait_for_starts(2)
        took_s = history.starts[-1]["at"] - killed_s
        fleet.restart(holder)
        await run.wait()
        ended = await client.get_task(run.id, "first")
        first_attempt = Path("/proc", (tmp_path / "history.jsonl.pid").read_text().strip())
        await wait_until(lambda: not first_attempt.exists())
    fleet.stop("job_submission@2")
    print(f"requeued after {took_s:.1f} s")  # noqa: T201 - Useful in the test report.
    assert (ended.state, ended.attempt, ended.tries) == ("succeeded", 2, 0), ended.message
    assert 20 < took_s <= 40


async def wait_for_worker_name(client: AsyncClient, run: str) -> str | None:
    """Wait until the task is recorded as running, and return the name of its worker."""
    task = await wait_until(lambda: client.get_task(run, "first"), lambda task: task.state == "running", timeout_s=60)
    return task.worker
