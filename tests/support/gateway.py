"""Helpers that run a gateway in the test's event loop and connect clients to it."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import httpx

from tests.support.waiting import wait_until
from warrener.client.async_client import AsyncClient
from warrener.config.settings import Settings
from warrener.core.errors import GatewayUnavailableError
from warrener.model.run_states import FINAL_RUN_STATES, RunState
from warrener_services.control_plane.db.base import Store, Transaction
from warrener_services.control_plane.db.changes import ChangeSet, RunChanges
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.gateway.__main__ import run

WORKFLOW = {
    "workflow": "plots",
    "params": {"day": "monday"},
    "tasks": {"plot": {"argv": ["plot", "{{ params.day }}"]}},
}
TOKEN = "a-token-for-this-test-only-0123456789"
NOW = datetime(2026, 11, 21, 12, tzinfo=UTC)


@asynccontextmanager
async def run_gateway(settings: Settings, *, healthy: bool = True) -> AsyncIterator[AsyncClient]:
    """Run a gateway in the current event loop, and yield a client that is connected to it."""
    async with asyncio.TaskGroup() as tasks:
        server_task = tasks.create_task(run(settings))
        try:
            async with AsyncClient(settings.listen_url, token=settings.token) as client:
                await wait_for_gateway(client, healthy=healthy)
                yield client
        finally:
            server_task.cancel()


async def wait_for_gateway(client: AsyncClient, *, healthy: bool) -> None:
    await wait_until(
        client.get_health, lambda health: health.store or not healthy, ignore=GatewayUnavailableError, timeout_s=90
    )


def make_settings(directory: Path, **overrides: Any) -> Settings:
    return Settings.read(state=directory, broker=f"memory://{directory.name}", shards=16, **overrides)


def make_http_client(settings: Settings) -> httpx.AsyncClient:
    """Return a client for the Unix socket. Without `verify=False`, it would spend 50 ms on loading certificates."""
    path = settings.listen_url.removeprefix("unix:")
    return httpx.AsyncClient(transport=httpx.AsyncHTTPTransport(verify=False, uds=path), base_url="http://gateway")


async def load_run(store: Store, run_id: str) -> RunRow:
    found = await store.read(lambda tx: tx.runs.find_by_prefix(run_id))
    return found[0]


async def set_run_state(store: Store, run_id: str, state: str) -> None:
    def write(tx: Transaction) -> None:
        row = tx.runs.find_by_prefix(run_id)[0]
        row.state = RunState(state)
        row.finished_at = datetime.now(UTC) if state in FINAL_RUN_STATES else None
        tx.write(ChangeSet(runs=RunChanges(updated=[row])))

    await store.transact(write)


def write_secret(path: Path, value: str) -> None:
    """Create a file that only its owner can read, and its parent directories."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.touch(0o600)
    path.write_text(value)
