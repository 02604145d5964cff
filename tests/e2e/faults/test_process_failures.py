"""Failures of real service processes: rolling restarts, `on_lost`, killed workers, and drains."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys
from collections import Counter
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from random import Random
from typing import Any

import psutil
import pytest
import pytest_asyncio

from scripts.orchestrator.generator import LoadGenerator
from tests.chaos.kill_loop.campaign import LONG_JOBS, observe_traffic
from tests.chaos.kill_loop.installations import MultiProcessInstallation
from tests.support import waiting
from tests.support.sampling import SEED
from tests.support.waiting import wait_until_sync
from warrener import AsyncClient
from warrener.api.admin import WorkerView
from warrener.api.tasks import TaskDetailView
from warrener.core.errors import NotFoundError, UnavailableError

RATE_PER_S = 2.0
WITHIN_S = 120.0  # Generous, because the machine may be busy.
SETTINGS = {"WARRENER_SLOTS": "8", "WARRENER_LOAD_THROTTLE": "false", "WARRENER_HOST": "node7"}
ROLLING = (
    "scheduler", "gateway", "scheduler@2", "gossip", "job_submission", "app", "data_staging", "env_setup",
)  # fmt: skip
READY_LOG_TEXT = {"scheduler": '"scheduling"', "gateway": "", "gossip": ""}
"""The log text that shows that a service is ready, or "" if it logs none. Workers log `worker starts`."""

pytestmark = [pytest.mark.rabbitmq, pytest.mark.postgresql, pytest.mark.slow]


@pytest.fixture(scope="module")
def testbed(testbed: MultiProcessInstallation) -> MultiProcessInstallation:
    """Start every service that these tests stop, and wait until it is ready.

    A service that is stopped before it is ready is killed by the signal instead of exiting cleanly.
    """
    testbed.fleet.start("scheduler@2", "gossip")
    for name in ROLLING:
        if description := READY_LOG_TEXT.get(name.partition("@")[0], "worker starting"):
            wait_for_log(testbed, name, description)
    return testbed


@pytest_asyncio.fixture
async def client(testbed: MultiProcessInstallation) -> AsyncIterator[AsyncClient]:
    async with AsyncClient(testbed.settings.listen_url) as client:
        await until(client.list_workers, lambda found: sum(item.state == "up" for item in found) >= 4)
        yield client


async def until(poll: Callable[[], Any], good: Callable[[Any], Any], within_s: float = WITHIN_S) -> Any:
    """Call `poll` until its result satisfies `good`, ignoring unavailable and not-found errors."""
    return await waiting.wait_until(poll, good, ignore=(UnavailableError, NotFoundError), timeout_s=within_s)


async def wait_for_state(client: AsyncClient, run: str, task: str, *states: str) -> TaskDetailView:
    found: TaskDetailView = await until(lambda: client.get_task(run, task), lambda item: item.state in states)
    return found


async def worker(client: AsyncClient, name: str) -> WorkerView:
    return next(worker for worker in await client.list_workers() if worker.name == name)


def find_sleep_processes(mark: str) -> list[int]:
    """Return the IDs of the `sleep` processes that have `mark` as an argument."""
    found = []
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            try:
                args = (entry / "cmdline").read_bytes().split(b"\0")
            except OSError:
                continue
            if args[:1] == [b"sleep"] and mark.encode() in args:
                found.append(int(entry.name))
    return found


def _is_suspended(pids: list[int]) -> bool:
    return {psutil.Process(pid).status() for pid in pids} == {psutil.STATUS_STOPPED}


def wait_for_log(testbed: MultiProcessInstallation, name: str, description: str, since: int = 0) -> None:
    """Block until the service's log contains the given text."""
    fleet = testbed.fleet
    wait_until_sync(
        lambda: fleet.read_log(name)[since:],
        lambda log: description in log or not fleet.is_running(name),
        timeout_s=WITHIN_S,
    )
    assert description in fleet.read_log(name)[since:]


async def restart(testbed: MultiProcessInstallation, name: str) -> None:
    """Stop a service gracefully, start it again, and wait until it is ready."""
    before = len(testbed.fleet.read_log(name))
    await asyncio.to_thread(testbed.fleet.stop, name)
    assert testbed.fleet.returncode(name) == 0, testbed.fleet.read_log(name)[-2000:]
    log_offset = len(testbed.fleet.read_log(name))
    await asyncio.to_thread(testbed.fleet.restart, name)
    description = READY_LOG_TEXT.get(name.partition("@")[0], "worker starting")
    await asyncio.to_thread(wait_for_log, testbed, name, description, log_offset)
    assert log_offset >= before


async def test_rolling_restart_of_all_services_loses_and_duplicates_nothing(
    testbed: MultiProcessInstallation, tmp_path: Path
) -> None:
    rng = Random(SEED)
    async with observe_traffic(testbed, tmp_path, rng, owner="rolling") as seen:
        load = LoadGenerator(seen.history.path, rng, LONG_JOBS)
        async with seen.traffic.submit_in_background(load.generate_mixed(), rate=RATE_PER_S):
            await seen.history.wait_for_more_starts(5)
            for name in ROLLING:
                await restart(testbed, name)
                await seen.history.wait_for_more_starts(3)
        verdict = await seen.wait_for_report(within_s=WITHIN_S)
        assert not verdict.messages, f"TEST_SEED={SEED}, logs in {testbed.logs}\n" + "\n".join(verdict.messages)
        seen.history.poll()
        started = Counter((line["run"], line["task"]) for line in seen.history.starts if line["kind"] == "job")
        assert [job for job, times in started.items() if times > 1] == [], "a running job was lost, and started again"
        assert verdict.runs > RATE_PER_S * len(ROLLING)


async def test_on_lost_decides_what_happens_to_tasks_of_killed_worker(
    testbed: MultiProcessInstallation, client: AsyncClient, tmp_path: Path
) -> None:
    mark, go = f"11{os.getpid()}.5", tmp_path / "go"
    wait = {"shell": f"while [ ! -e {go} ]; do sleep 0.1; done; echo done"}
    run = await client.submit(
        {
            "workflow": "lost",
            "tasks": {
                "again": {"argv": ["sleep", mark], "lease": "9s"},
                "fails": {**wait, "lease": "9s", "on_lost": "fail"},
                "held": {**wait, "lease": "9s", "on_lost": "hold"},
            },
        }
    )
    for task in ("again", "fails", "held"):
        await wait_for_state(client, run.id, task, "running")
    await until(_sleeping(mark), bool)
    await asyncio.to_thread(testbed.kill, "job_submission")
    try:
        fails = await wait_for_state(client, run.id, "fails", "failed")
        assert fails.cause == "lost"
        again = await wait_for_state(client, run.id, "again", "ready")
        # The first attempt was lost with its worker. Until the worker's death is detected, another attempt may be
        # dispatched to it and time out.
        assert {attempt.cause for attempt in again.attempts} == {"lost"}
        assert _is_suspended(find_sleep_processes(mark)), "its runner suspended it before it was requeued"
        held = await wait_for_state(client, run.id, "held", "unreachable")
        assert "held" in (held.message or "")
        go.touch()
    finally:
        await asyncio.to_thread(testbed.restart, "job_submission")
    assert (await wait_for_state(client, run.id, "held", "succeeded")).attempt == 1
    await wait_for_state(client, run.id, "again", "running")
    assert (await client.get_task(run.id, "fails")).state == "failed"
    await client.cancel(run.id)
    await until(_sleeping(mark), lambda left: not left)


async def test_job_lost_with_its_host_restarts_without_using_retry(
    testbed: MultiProcessInstallation, client: AsyncClient
) -> None:
    mark = f"13{os.getpid()}.5"
    job = {"shell": f"[ $WARRENER_ATTEMPT -gt 1 ] || exec sleep {mark}; echo $WARRENER_ATTEMPT >$WARRENER_OUTPUT"}
    run = await client.submit({"workflow": "restarted", "tasks": {"job": job}})
    (command,) = await until(_sleeping(mark), bool)
    runner = int(Path(f"/proc/{command}/stat").read_text().rpartition(")")[2].split()[1])
    await asyncio.to_thread(testbed.kill, "job_submission")
    for pid in (runner, command):
        os.kill(pid, signal.SIGKILL)
    await asyncio.to_thread(testbed.restart, "job_submission")
    job_view = await wait_for_state(client, run.id, "job", "succeeded")
    assert (job_view.attempt, job_view.tries, job_view.output) == (2, 0, 2)
    assert [attempt.cause for attempt in job_view.attempts][:1] == ["lost"]


def _sleeping(mark: str) -> Callable[[], Any]:
    async def poll() -> list[int]:
        return find_sleep_processes(mark)

    return poll


async def test_stopped_worker_finishes_short_job_and_hands_back_long_ones(
    testbed: MultiProcessInstallation, client: AsyncClient, tmp_path: Path
) -> None:
    fleet = testbed.fleet
    await asyncio.to_thread(fleet.stop, "job_submission")
    # The grace period is 8 s. The leases outlast the test, so only the worker can have the jobs requeued.
    settings = {"WARRENER_KEEP_JOBS": "false", "WARRENER_STOP_TIMEOUT": "18s"}
    fleet.run("replica", fleet.command("job_submission"), **settings)
    first_attempt = f'if [ "$WARRENER_ATTEMPT" = 1 ]; then touch {tmp_path}/$WARRENER_TASK; sleep 601; fi'
    tasks = {
        "short": {"shell": f"touch {tmp_path}/short; until [ -e {tmp_path}/go ]; do sleep 0.1; done"},
        "long": {"shell": first_attempt, "lease": "10m"},
        "stubborn": {"shell": f"trap '' TERM; {first_attempt}", "lease": "10m"},
    }
    run = await client.submit({"workflow": "replaced", "tasks": tasks})
    await waiting.wait_until(lambda: all((tmp_path / name).exists() for name in tasks), timeout_s=WITHIN_S)

    os.kill(fleet.pid("replica"), signal.SIGTERM)
    await asyncio.to_thread(wait_for_log, testbed, "replica", "waiting for running attempts")
    (tmp_path / "go").touch()
    await waiting.wait_until(lambda: not fleet.is_running("replica"), timeout_s=WITHIN_S)
    fleet.restart("job_submission")

    assert fleet.returncode("replica") == 0
    assert find_sleep_processes("601") == []
    done = [await wait_for_state(client, run.id, name, "succeeded") for name in tasks]
    assert [(task.attempt, task.tries) for task in done] == [(1, 0), (2, 0), (2, 0)]


async def test_drained_worker_finishes_running_tasks_and_stays_drained_after_restart(
    testbed: MultiProcessInstallation, client: AsyncClient, tmp_path: Path
) -> None:
    go = tmp_path / "go"
    tasks = {"job": {"shell": f"while [ ! -e {go} ]; do sleep 0.1; done"}}
    first = await client.submit({"workflow": "first", "tasks": tasks})
    await wait_for_state(client, first.id, "job", "running")
    output = await asyncio.to_thread(warrener, testbed, "pause", "worker/job-submision")
    assert (output.returncode, "did you mean 'job-submission'?" in output.stderr) == (2, True)
    await asyncio.to_thread(warrener, testbed, "pause", "worker/job-submission", "--reason", "new disk")
    draining = await until(
        lambda: worker(client, "job-submission"), lambda item: item.state == "draining" and not item.free
    )
    assert draining.note.endswith(": new disk")
    waiting = asyncio.create_task(asyncio.to_thread(warrener, testbed, "pause", "worker/job-submission", "--wait"))
    second = await client.submit({"workflow": "second", "tasks": tasks})
    await wait_for_state(client, second.id, "job", "ready")
    why = await until(lambda: client.explain_run(second.id), lambda view: view.tasks[0].is_stuck)
    assert (
        "no worker for kind job is accepting tasks (job-submission is draining: drained by" in why.tasks[0].explanation
    )
    go.touch()
    await wait_for_state(client, first.id, "job", "succeeded")
    assert (await waiting).returncode == 0
    for name in ("job_submission", "scheduler", "scheduler@2"):
        await restart(testbed, name)
    await until(lambda: worker(client, "job-submission"), lambda item: item.state == "drained" and item.limit == 0)
    assert (await client.get_task(second.id, "job")).state == "ready"
    await asyncio.to_thread(warrener, testbed, "resume", "worker/job-submission")
    await wait_for_state(client, second.id, "job", "succeeded")


async def test_call_that_kills_its_worker_fails_as_poison_after_three_crashes(
    testbed: MultiProcessInstallation, client: AsyncClient
) -> None:
    call = {"call": {"function": "load.die", "once": True}, "retries": 5}
    run = await client.submit({"workflow": "poison", "tasks": {"die": call}})
    crashes = 0

    async def poll() -> TaskDetailView:
        nonlocal crashes
        if not testbed.fleet.is_running("app"):
            crashes += 1
            await asyncio.to_thread(testbed.restart, "app")
        return await client.get_task(run.id, "die")

    task = await until(poll, lambda item: item.state == "failed")
    assert (task.cause, task.tries, crashes) == ("poison", 0, 3)
    assert "workers crashed 3 times while running this task (app)" in task.message
    fine = await client.submit({"workflow": "fine", "tasks": {"f": {"argv": ["true"]}}})
    await wait_for_state(client, fine.id, "f", "succeeded")


async def test_worker_on_host_without_free_memory_withholds_slots_and_reports_it(
    testbed: MultiProcessInstallation, client: AsyncClient
) -> None:
    name, low_memory_settings = (
        "job_submission@3",
        {"WARRENER_FREE_MEMORY_LOW": "1", "WARRENER_FREE_MEMORY_CRITICAL": "0.999"},
    )
    command = [sys.executable, "-m", "warrener_services.job_submission"]
    await asyncio.to_thread(
        lambda: testbed.fleet.run(name, command, WARRENER_LOAD_THROTTLE="true", **low_memory_settings)
    )
    try:
        found = await until(
            client.list_workers, lambda all_: any(item.name == "job-submission-3" and item.withheld for item in all_)
        )
        one = next(item for item in found if item.name == "job-submission-3")
        assert (one.slots, one.withheld, one.free, one.state) == (8, 8, 0, "up")
        assert one.note == "8 slots withheld because of high host load (WARRENER_LOAD_THROTTLE)"
    finally:
        await asyncio.to_thread(testbed.fleet.stop, name)


def warrener(testbed: MultiProcessInstallation, *args: str) -> subprocess.CompletedProcess[str]:
    environment = {**os.environ, **testbed.fleet.settings}
    command = [sys.executable, "-m", "warrener_services.cli", *args]
    return subprocess.run(command, capture_output=True, text=True, env=environment, timeout=WITHIN_S, check=False)
