"""Fixtures for a real gateway: uvicorn on a Unix socket, a SQLite file, and the in-process broker."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import httpx
import pytest

from tests.support.gateway import make_http_client, make_settings, run_gateway
from warrener.client.async_client import AsyncClient
from warrener.config.settings import Settings
from warrener_services.control_plane.db.base import Store
from warrener_services.control_plane.db.store import open_store


@pytest.fixture
def settings(tmp_path: Path) -> Settings:
    return make_settings(tmp_path)


@pytest.fixture
async def client(settings: Settings) -> AsyncIterator[AsyncClient]:
    async with run_gateway(settings) as client:
        yield client


@pytest.fixture
async def store(settings: Settings) -> AsyncIterator[Store]:
    """Provide a separate connection to the gateway's database, like the one that a scheduler has."""
    store = open_store(settings.store_url)
    yield store
    await store.close()


@pytest.fixture
async def raw(settings: Settings, client: AsyncClient) -> AsyncIterator[httpx.AsyncClient]:
    async with make_http_client(settings) as http:
        yield http
