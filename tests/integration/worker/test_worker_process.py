"""A user-defined worker as a separate process on RabbitMQ: signals, crash points, redelivery and broker outages."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import sys
from collections.abc import AsyncIterator
from datetime import UTC, datetime
from pathlib import Path
from random import Random

import pytest

from tests.support.servers.process import list_descendants
from tests.support.servers.rabbitmq import RabbitMQNode
from tests.support.spool import list_spooled, tear_journal
from tests.support.worker_harness import FakeScheduler
from warrener.broker.rabbitmq.broker import RabbitMQBroker
from warrener.messages.reports import AttemptOutcome
from warrener.messages.signing import create_keys, read_keys
from warrener.model.task_kinds import TaskKind

pytestmark = pytest.mark.rabbitmq

PROGRAM = """
import asyncio
from warrener import task

@task(worker="app")
def double(x): return 2 * x

@task(worker="app")
async def nap(s):
    await asyncio.sleep(s)
    return "rested"
"""


@contextlib.asynccontextmanager
async def run_fake_scheduler(url: str, directory: Path) -> AsyncIterator[FakeScheduler]:
    create_keys(directory / "keys")
    keys = read_keys(directory / "keys")
    broker = RabbitMQBroker.connect(url, name="owner")
    scheduler = FakeScheduler(broker)  # type: ignore[arg-type]  # Only `get_queue` needs a MemoryBroker.
    scheduler.signer, scheduler.key = keys.signer, keys.claims
    try:
        await scheduler.listen()
        try:
            yield scheduler
        finally:
            await scheduler.close()
    finally:
        await broker.close()


@contextlib.asynccontextmanager
async def run_worker(
    url: str, directory: Path, scheduler: FakeScheduler, **env: str
) -> AsyncIterator[asyncio.subprocess.Process]:
    settings = {"BROKER": url, "STATE": str(directory), "WORKER": "w1", "SLOTS": "4", "STOP_TIMEOUT": "10s"}
    (directory / "program.py").write_text(PROGRAM)
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-m", "warrener_services.cli", "serve", "app", "program",
        cwd=directory, stdout=asyncio.subprocess.DEVNULL,
        env={**os.environ, **{f"WARRENER_{name}": value for name, value in settings.items()}, **env},
    )  # fmt: skip
    try:
        async with asyncio.timeout(30):
            await scheduler.next_heartbeat(
                lambda heartbeat: heartbeat.state == "up" and heartbeat.instance_id != scheduler.previous
            )
            scheduler.previous = scheduler.instance_id
            yield process
    finally:
        if process.returncode is None:
            process.kill()
        await process.wait()


async def dispatch_call(scheduler: FakeScheduler, n: int, function: str, *, once: bool = False, **args: object) -> None:
    made = scheduler.make_dispatch(
        n, kind=TaskKind.CALL, app="" if once else "app", body={"function": f"app.{function}", "args": args}
    )
    await scheduler.send_dispatches(made, task_queue="call.app", claim=once, issued_at=datetime.now(UTC))


@pytest.mark.slow
async def test_sigterm_to_all_processes_stops_worker_after_running_call_finishes(amqp_url: str, tmp_path: Path) -> None:
    async with (
        run_fake_scheduler(amqp_url, tmp_path) as scheduler,
        run_worker(amqp_url, tmp_path, scheduler) as process,
    ):
        await dispatch_call(scheduler, 0, "double", x=21)
        assert (await scheduler.next_report()).output == 42
        await dispatch_call(scheduler, 1, "nap", s=2.0)
        await scheduler.grant(await scheduler.next_claims())  # The worker claims a direct call after one second.
        for pid in (*list_descendants(process.pid), process.pid):  # As systemd stops a service.
            os.kill(pid, signal.SIGTERM)
        report = await scheduler.next_report()
        assert (report.output, report.token) == ("rested", scheduler.make_token(report))
        await scheduler.next_heartbeat(lambda heartbeat: heartbeat.state == "leaving")
        assert await process.wait() == 0


@pytest.mark.slow
@pytest.mark.parametrize("point", ["worker.direct-executed", "worker.direct-reported"])
async def test_direct_call_of_dead_worker_is_redelivered_and_claimed(amqp_url: str, tmp_path: Path, point: str) -> None:
    async with run_fake_scheduler(amqp_url, tmp_path) as scheduler:
        async with run_worker(amqp_url, tmp_path, scheduler, WARRENER_CRASH_AT=point) as process:
            await dispatch_call(scheduler, 0, "double", x=4)
            assert await process.wait() == 137
        async with run_worker(amqp_url, tmp_path, scheduler):
            claims = await scheduler.next_claims()
            assert claims.claims[0].token is not None
            await scheduler.grant(claims)
            while (report := await scheduler.next_report()).token != scheduler.make_token(report):
                assert point == "worker.direct-reported"
            assert report.output == 8


@pytest.mark.slow
@pytest.mark.parametrize("point", ["worker.spooled", "worker.reported", "worker.receipt-received"])
async def test_restarted_worker_reports_spooled_result(amqp_url: str, tmp_path: Path, point: str) -> None:
    async with run_fake_scheduler(amqp_url, tmp_path) as scheduler:
        async with run_worker(amqp_url, tmp_path, scheduler, WARRENER_CRASH_AT=point) as process:
            await dispatch_call(scheduler, 0, "double", x=4, once=True)
            await scheduler.grant(await scheduler.next_claims())
            old = scheduler.instance_id
            if point == "worker.receipt-received":
                await scheduler.send_receipts(await scheduler.next_report())
            assert await process.wait() == 137
        spool = tmp_path / "site" / "spool" / "w1"
        assert tear_journal(spool, Random(point))
        async with run_worker(amqp_url, tmp_path, scheduler):
            while (reports := await scheduler.next_reports()).instance_id != old:
                pass
            assert reports.reports[0].outcome is AttemptOutcome.SUCCEEDED
            await scheduler.send_receipts(reports.reports[0], instance_id=old)
            async with asyncio.timeout(20):
                while list_spooled(spool):
                    await scheduler.request_heartbeats()
                    await scheduler.next_heartbeat()


@pytest.mark.slow
async def test_result_survives_broker_outage(rabbitmq: RabbitMQNode, amqp_url: str, tmp_path: Path) -> None:
    async with (
        run_fake_scheduler(amqp_url, tmp_path) as scheduler,
        run_worker(amqp_url, tmp_path, scheduler) as process,
    ):
        await dispatch_call(scheduler, 0, "nap", s=1.0, once=True)
        await scheduler.grant(await scheduler.next_claims())
        await scheduler.next_heartbeat(lambda heartbeat: bool(heartbeat.attempts))
        rabbitmq.kill()
        rabbitmq.start()
        assert (await scheduler.next_report()).output == "rested"
        assert process.returncode is None
