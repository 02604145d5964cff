"""Fixtures that run the store contract tests against every database backend."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from tests.support.databases import POSTGRESQL, SHARDS, StoreFactory, open_database
from warrener.db.base import Store


@pytest.fixture(params=["sqlite", "in memory", "simulated", POSTGRESQL])
def url(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    """Provide the name or URL of an empty database, in the form that `open_database` accepts."""
    if request.param == "postgresql":
        return str(request.getfixturevalue("postgresql_url"))
    return f"sqlite:///{tmp_path / 'store.db'}" if request.param == "sqlite" else request.param


@pytest.fixture
async def store_factory(url: str) -> AsyncIterator[StoreFactory]:
    """Provide a function that opens a new store on the same database each time it is called."""
    made: list[Store] = []
    with open_database(url) as open_once:

        def opened() -> Store:
            made.append(open_once())
            return made[-1]

        yield opened
        for store in made:
            await store.close()


@pytest.fixture
async def store(store_factory: StoreFactory) -> Store:
    store = store_factory()
    await store.migrate(shards=SHARDS)
    return store
