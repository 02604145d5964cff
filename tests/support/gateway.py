"""A gateway in the loop of a test, and a client of it."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import httpx

from tests.support.waiting import until
from warrener.client.async_client import AsyncClient
from warrener.config.settings import Settings
from warrener.core.errors import GatewayUnavailable
from warrener.core.run_states import FINAL
from warrener.db.base import Changes, Store, Transaction
from warrener.db.rows.runs import RunRow
from warrener_services.gateway.__main__ import run

WORKFLOW = {
    "workflow": "plots",
    "params": {"day": "monday"},
    "tasks": {"plot": {"job": {"argv": ["plot", "{{ params.day }}"]}}},
}
TOKEN = "a-token-for-this-test-only-0123456789"
NOW = datetime(2026, 11, 21, 12, tzinfo=UTC)


@asynccontextmanager
async def running(settings: Settings, *, healthy: bool = True) -> AsyncIterator[AsyncClient]:
    """Run a gateway in this loop, and lend a client of it."""
    async with asyncio.TaskGroup() as tasks:
        program = tasks.create_task(run(settings))
        try:
            async with AsyncClient(settings.listen_url, token=settings.token) as client, asyncio.timeout(90):
                await until_there(client, healthy=healthy)
                yield client
        finally:
            program.cancel()


async def until_there(client: AsyncClient, *, healthy: bool) -> None:
    await until(client.health, lambda health: health.store or not healthy, despite=GatewayUnavailable, within_s=90)


def settings_at(folder: Path, **given: Any) -> Settings:
    return Settings.read(state=folder, broker=f"memory://{folder.name}", shards=16, **given)


def raw_client(settings: Settings) -> httpx.AsyncClient:
    path = settings.listen_url.removeprefix("unix:")
    return httpx.AsyncClient(transport=httpx.AsyncHTTPTransport(uds=path), base_url="http://gateway")


async def load(store: Store, run_id: str) -> RunRow:
    found = await store.read(lambda tx: tx.runs.find(run_id))
    return found[0]


async def set_state(store: Store, run_id: str, state: str) -> None:
    def write(tx: Transaction) -> None:
        row = tx.runs.find(run_id)[0]
        row.state = state
        row.finished_at = datetime.now(UTC) if state in FINAL else None
        tx.write(Changes(runs=[row]))

    await store.transact(write)
