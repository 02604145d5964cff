"""Tests for opening and migrating databases, including unavailable databases and invalid URLs."""

from __future__ import annotations

import asyncio
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from sqlalchemy import delete, event

from tests.support.databases import DAY, NOW, POSTGRESQL, RUN, SHARDS, StoreFactory, make_run_row
from tests.support.servers.postgresql import PostgreSQLServer
from tests.support.servers.proxy import FaultyProxy
from warrener.core.errors import InvalidSettingsError, StoreUnavailableError
from warrener_services.control_plane.db.base import Store, Transaction
from warrener_services.control_plane.db.changes import AttemptChanges, BrokerMessageChanges, ChangeSet, RunChanges
from warrener_services.control_plane.db.postgresql import _APPLY_TIMEOUT_S, PostgresqlBackend
from warrener_services.control_plane.db.rows.logs_and_messages import DeadLetterRow, StaleReportRow
from warrener_services.control_plane.db.store import open_store
from warrener_services.control_plane.db.tables import installation, shards

pytestmark = pytest.mark.new_database


@pytest.mark.slow
async def test_installation_keeps_its_number_of_shards(store_factory: StoreFactory, store: Store) -> None:
    epochs = await store.transact(lambda tx: tx.shards.acquire(tx.shards.list_all(), "one"))
    assert (await store_factory().migrate(shards=99)).shards == SHARDS
    await store.transact(lambda tx: tx.shards.fence(epochs))


@pytest.mark.slow
@pytest.mark.parametrize("url", ["sqlite", POSTGRESQL], indirect=True)
async def test_services_that_start_together_migrate_one_at_a_time(store_factory: StoreFactory, url: str) -> None:
    made = await asyncio.gather(*(store_factory().migrate(shards=number) for number in (3, 5, 7)))
    assert len(set(made)) == 1
    assert len(await store_factory().read(lambda tx: tx.shards.list_all())) == made[0].shards


@pytest.mark.slow
@pytest.mark.parametrize("url", [POSTGRESQL], indirect=True)
async def test_services_that_find_existing_tables_create_one_installation(
    store_factory: StoreFactory, url: str
) -> None:
    def forget(tx: Transaction) -> None:
        for table in (installation, shards):
            tx.runs._connection.execute(delete(table))

    stores = [store_factory() for _ in range(8)]
    await stores[0].migrate(shards=1)
    for _ in range(10):
        await stores[0].transact(forget)
        made = await asyncio.gather(*(store.migrate(shards=n) for n, store in enumerate(stores, 1)))
        assert len(set(made)) == 1


@pytest.mark.slow
@pytest.mark.postgresql
async def test_killed_database_is_unavailable_and_recovers(postgresql: PostgreSQLServer, postgresql_url: str) -> None:
    store = open_store(postgresql_url)
    try:
        await store.migrate(shards=1)
        row = make_run_row(shard=0)

        def work(tx: Transaction) -> None:
            tx.write(ChangeSet(runs=RunChanges(new=[row])))
            postgresql.kill()
            tx.runs.load([row.id])

        try:
            with pytest.raises(StoreUnavailableError):
                await store.transact(work)
            with pytest.raises(StoreUnavailableError):
                await store.read(lambda tx: tx.shards.list_all())
        finally:
            postgresql.start()
        assert await store.read(lambda tx: tx.runs.load([row.id])) == {}
        await store.transact(lambda tx: tx.write(ChangeSet(runs=RunChanges(new=[row]))))
    finally:
        await store.close()


@pytest.mark.slow
@pytest.mark.postgresql
async def test_lost_response_times_out_quickly_and_discards_connection(
    postgresql: PostgreSQLServer, postgresql_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert _APPLY_TIMEOUT_S < 20
    monkeypatch.setattr("warrener_services.control_plane.db.postgresql._APPLY_TIMEOUT_S", 1.0)

    def poll(tx: Transaction) -> tuple[None, ChangeSet]:
        tx.shards.list_all()
        return None, ChangeSet(
            attempts=AttemptChanges(stale_reports=[StaleReportRow(RUN, 0, 1, "w", "why", "{}", NOW)])
        )

    async with FaultyProxy(postgresql.port) as proxy:
        store = open_store(postgresql_url.replace(f":{postgresql.port}/", f":{proxy.port}/"))
        try:
            await store.migrate(shards=1)
            await store.apply(poll)
            assert isinstance(store._database, PostgresqlBackend)
            stored: list[object] = []
            event.listen(store._database._apply_engine.pool, "reset", lambda *_: stored.append(1))
            proxy.cut()
            async with asyncio.timeout(20):
                with pytest.raises(StoreUnavailableError):
                    await store.apply(poll)
            # The connection did not return to the pool, where the next caller would wait for it just as long.
            assert not stored
            proxy.heal()
            await store.apply(poll)
        finally:
            await store.close()


@pytest.mark.parametrize("url", ["nonsense", "mysql://host/db", "sqlite://", "sqlite:///:memory:", "", "postgresql//x"])
def test_invalid_url_error_names_setting(url: str) -> None:
    with pytest.raises(InvalidSettingsError, match=r"^WARRENER_STORE is not a valid database URL; use postgresql://"):
        open_store(url)


async def test_sqlite_file_shrinks_after_purge(tmp_path: Path) -> None:
    path = tmp_path / "store.db"
    store = open_store(f"sqlite:///{path}")
    await store.migrate(shards=SHARDS)
    dead_letters = [
        DeadLetterRow(0, f"m{n}", "no", "x", "k", "t", b"x" * 40_000, {}, NOW - 5 * DAY) for n in range(100)
    ]
    await store.transact(lambda tx: tx.write(ChangeSet(messages=BrokerMessageChanges(dead_letters=dead_letters))))
    for _ in range(4):
        await store.transact(lambda tx: tx.retention.purge_diagnostics(NOW, 500))
    await store.close()  # Closing the store merges the write-ahead log into the database file.
    assert path.stat().st_size < 2_000_000
    with closing(sqlite3.connect(path)) as connection:
        assert connection.execute("PRAGMA freelist_count").fetchone() == (0,)


async def test_service_that_starts_late_does_not_recreate_a_moved_directory(tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path}/state/warrener.db"
    async with open_store(url) as first:
        await first.migrate(shards=1)
        (tmp_path / "state").rename(tmp_path / "moved")
        async with open_store(url) as late:
            with pytest.raises(StoreUnavailableError):
                await late.migrate(shards=1)
    assert not (tmp_path / "state").exists()
