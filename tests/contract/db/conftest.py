"""Fixtures that run the store contract tests against every database backend."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from tests.support.databases import POSTGRESQL, SHARDS, StoreFactory, open_database
from tests.support.servers.external import POSTGRESQL_URL
from tests.support.servers.postgresql import PostgreSQLServer
from warrener_services.control_plane.db.base import Store

_DELETE_ALL_ROWS = """
SET session_replication_role = replica;  -- Ignore foreign keys.
DO $$ DECLARE name text; BEGIN
  FOR name IN SELECT tablename FROM pg_tables WHERE schemaname = 'public' AND tablename NOT LIKE '%version' LOOP
    EXECUTE format('DELETE FROM %I', name);
  END LOOP;
END $$;
SELECT setval(oid, 1, false) FROM pg_class WHERE relkind = 'S'
"""


@pytest.fixture(scope="session")
def reused_database(postgresql: PostgreSQLServer) -> str:
    """Provide a database that keeps its tables between tests, because creating them takes longer than most tests."""
    return postgresql.create_database("reused")


@pytest.fixture(params=["sqlite", POSTGRESQL])
def url(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    """Provide the name or URL of a database without rows, in the form that `open_database` accepts."""
    if request.param != "postgresql":
        return f"sqlite:///{tmp_path / 'store.db'}" if request.param == "sqlite" else request.param
    if os.environ.get(POSTGRESQL_URL) or request.node.get_closest_marker("new_database"):
        return request.getfixturevalue("postgresql_url")
    url = request.getfixturevalue("reused_database")
    request.getfixturevalue("postgresql").sql(_DELETE_ALL_ROWS, "reused")
    return url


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
