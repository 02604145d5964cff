"""Gateway behavior when the broker or the database is unavailable, and under overload."""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack
from pathlib import Path
from unittest import mock

import pytest

from tests.support.gateway import WORKFLOW, make_http_client, make_settings, run_gateway
from tests.support.waiting import wait_until
from warrener.client.async_client import AsyncClient
from warrener.config.settings import Settings
from warrener.core.errors import OverloadedError
from warrener_services.control_plane.db.base import Store, Transaction
from warrener_services.control_plane.db.changes import ChangeSet, RunChanges


async def test_submit_and_status_work_without_broker(tmp_path: Path) -> None:
    settings = Settings.read(state=tmp_path, broker="amqp://nobody@127.0.0.1:1/")
    async with run_gateway(settings) as client:
        submitted = await client.submit(WORKFLOW, owner="ada")
        assert (await client.get_status(submitted.id)).state == "accepted"
        await submitted.cancel()
        health = await client.get_health()
        assert health.broker is False
        assert "no connection to the broker at 127.0.0.1:1" in health.broker_error


async def test_gateway_returns_503_without_database(tmp_path: Path) -> None:
    settings = make_settings(tmp_path, store="postgresql://nobody@127.0.0.1:1/none")
    async with run_gateway(settings, healthy=False), make_http_client(settings) as raw:
        answer = await raw.post("/api/v1/runs", json={"workflow": WORKFLOW})
        assert (answer.status_code, answer.headers["Retry-After"]) == (503, "2")
        assert "not connected to its database yet" in answer.json()["problems"][0]
        assert (await raw.get("/health")).status_code == 503
        assert (
            await raw.get("/api/v1/workers")
        ).status_code == 503  # A script that waits for workers must not submit yet.


async def start_accepted_runs(store: Store) -> int:
    """Mark the accepted runs as running, as a scheduler would, and return their number."""

    def write(tx: Transaction) -> int:
        rows = [run for run, _ in tx.runs.list_accepted(range(16), 100)]
        for row in rows:
            row.state = "running"
        tx.write(ChangeSet(runs=RunChanges(updated=rows)))
        return len(rows)

    return await store.transact(write)


async def test_submissions_beyond_backlog_are_rejected_with_retry_after(tmp_path: Path) -> None:
    settings = make_settings(tmp_path, backlog=3)
    async with run_gateway(settings) as client, make_http_client(settings) as raw:
        for number in range(3):
            await client.submit(WORKFLOW, key=f"k{number}", owner="ada")
        answer = await raw.post("/api/v1/runs", json={"workflow": WORKFLOW})
        assert (answer.status_code, answer.headers["Retry-After"]) == (429, "5")
        assert "3 accepted runs are waiting for a scheduler" in answer.json()["problems"][0]
        async with AsyncClient(settings.listen_url, overload_timeout_s=1) as short_timeout_client:
            with pytest.raises(OverloadedError, match="WARRENER_BACKLOG"):
                await short_timeout_client.submit(WORKFLOW, owner="ada")
        assert len((await client.list_runs()).runs) == 3


@pytest.mark.slow
async def test_client_submitting_in_loop_backs_off_until_backlog_drains(tmp_path: Path, store: Store) -> None:
    settings = make_settings(tmp_path, backlog=5)
    pauses_s: list[float] = []
    async with (
        run_gateway(settings),
        AsyncClient(settings.listen_url, on_busy=lambda _, pause_s: pauses_s.append(pause_s)) as client,
        asyncio.TaskGroup() as tasks,
    ):

        async def schedule_when_full() -> None:
            await wait_until(lambda: pauses_s)
            while await start_accepted_runs(store):
                await asyncio.sleep(1)

        tasks.create_task(schedule_when_full())
        runs = [await client.submit(WORKFLOW, key=f"k{number}", owner="ada") for number in range(7)]
    assert len({run.id for run in runs}) == 7
    assert pauses_s
    assert 5 <= pauses_s[0] <= 7.5


@pytest.mark.slow
@pytest.mark.usefixtures("client")
async def test_excess_concurrent_submissions_are_rejected_and_succeed_on_retry(settings: Settings) -> None:
    busy = 0

    def count(_error: OverloadedError, _pause_s: float) -> None:
        nonlocal busy
        busy += 1

    async with AsyncExitStack() as clients:
        # A client has 100 connections, and the gateway accepts 64 concurrent submissions. The workflows differ because
        # the client batches runs of the same workflow into one request.
        two = [await clients.enter_async_context(AsyncClient(settings.listen_url, on_busy=count)) for _ in range(2)]
        async with asyncio.timeout(90):
            runs = await asyncio.gather(
                *(two[n % 2].submit({**WORKFLOW, "workflow": f"w{n}"}, key=f"k{n}", owner="ada") for n in range(180))
            )
    assert len({run.id for run in runs}) == 180
    assert busy


@pytest.mark.usefixtures("client")
async def test_incomplete_body_times_out(settings: Settings) -> None:
    with mock.patch("warrener_services.gateway.middleware.request_guard.BODY_TIMEOUT_S", 0.2):
        reader, writer = await asyncio.open_unix_connection(settings.listen_url.removeprefix("unix:"))
        head_of = b"POST /api/v1/runs HTTP/1.1\r\nHost: gateway\r\nContent-Type: application/json\r\n"
        writer.write(head_of + b"Content-Length: 1000\r\n\r\n{")
        async with asyncio.timeout(5):
            head = await reader.readuntil(b"\r\n\r\n")
        assert head.startswith(b"HTTP/1.1 408")
        writer.close()
