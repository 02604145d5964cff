"""The store on a PostgreSQL primary with a synchronous standby. `scripts/chaos standby` tests a whole fleet."""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import Awaitable, Iterator
from pathlib import Path

import pytest

from tests.support.servers.postgresql import PostgreSQLPair, PostgreSQLServer
from tests.support.servers.proxy import FaultyProxy
from tests.support.waiting import retry_until_success, wait_until
from warrener.core.errors import StoreUnavailableError
from warrener_services.control_plane.db.backup import back_up_store
from warrener_services.control_plane.db.changes import BrokerMessageChanges, ChangeSet
from warrener_services.control_plane.db.failover import PrimaryConnector
from warrener_services.control_plane.db.store import SqlStore, open_store, parse_database_url

pytestmark = [pytest.mark.postgresql, pytest.mark.slow]


@pytest.fixture(scope="module")
def servers() -> Iterator[PostgreSQLPair]:
    with tempfile.TemporaryDirectory(prefix="warrener-standby-") as directory:
        Path(directory).chmod(0o755)
        made = PostgreSQLPair(*(PostgreSQLServer(Path(directory, name)) for name in ("one", "two")))
        try:
            made.primary.start()
            yield made
        finally:
            made.stop()


@pytest.fixture
def pair(servers: PostgreSQLPair) -> PostgreSQLPair:
    servers.rebuild_standby()
    return servers


def get_url(*servers: PostgreSQLServer) -> str:
    return PostgreSQLPair(*servers).url


async def get_port(store: SqlStore) -> int:
    return int(await store.read_raw(lambda connection: connection.exec_driver_sql("SHOW port").scalar_one()))


async def test_store_leaves_a_frozen_primary_when_the_standby_is_promoted(
    pair: PostgreSQLPair, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("warrener_services.control_plane.db.postgresql._STATEMENT_TIMEOUT_S", 3600.0)
    url = get_url(pair.primary, pair.standby)
    async with open_store(url) as store:
        await store.migrate(shards=1)
        pair.primary.pause()
        hanging = asyncio.create_task(store.now())
        await asyncio.to_thread(pair.promote)
        with pytest.raises(StoreUnavailableError):
            await asyncio.wait_for(hanging, 60)
        assert await retry_until_success(lambda: get_port(store), StoreUnavailableError) == pair.primary.port
        assert len(await store.transact(lambda tx: tx.shards.list_all())) == 1
    # A new process also gets past the first host, which still hangs.
    await back_up_store(url, tmp_path)


async def test_store_never_returns_to_a_former_primary(pair: PostgreSQLPair) -> None:
    async with open_store(get_url(pair.standby, pair.primary)) as store:
        assert await get_port(store) == pair.primary.port
        await asyncio.to_thread(pair.promote)
        await wait_until(lambda: get_port(store), lambda port: port == pair.primary.port, ignore=StoreUnavailableError)
        pair.primary.stop()
        try:
            (reason,) = await store._database._connector._search()
            assert "former primary" in reason
            for _ in range(2):  # The first call uses the pooled connection, and the second opens a new one.
                with pytest.raises(StoreUnavailableError):
                    await get_port(store)
        finally:
            pair.primary.start()


async def test_error_without_a_primary_gives_the_reason_for_each_host(pair: PostgreSQLPair, tmp_path: Path) -> None:
    absent = PostgreSQLServer(tmp_path)
    async with open_store(get_url(absent, pair.standby)) as store:
        with pytest.raises(StoreUnavailableError, match=f"{absent.port}: .*{pair.standby.port}: .* a standby"):
            await store.now()


@pytest.mark.parametrize("hosts", [1, 2])
async def test_no_write_is_acknowledged_without_the_standby(pair: PostgreSQLPair, hosts: int) -> None:
    """A retry that finds its rows changes nothing, but the standby may lack those rows. It has to wait too."""
    cancel = "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'"

    async def check(write: Awaitable[object]) -> None:
        task = asyncio.ensure_future(write)
        await wait_until(lambda: task.done() or asyncio.to_thread(pair.primary.sql, cancel))
        with pytest.raises(StoreUnavailableError, match="before the synchronous standby had confirmed"):
            await task

    async with open_store(pair.url if hosts > 1 else pair.primary.url) as store:
        await store.migrate(shards=1)
        pair.standby.pause()
        await check(store.transact(lambda tx: tx.shards.list_all()))
        await check(store.apply(lambda _: (None, ChangeSet())))
        await check(store.apply(lambda _: (None, ChangeSet(messages=BrokerMessageChanges(sent_ids=["absent"])))))
        await store.read(lambda tx: tx.shards.list_all())
        pair.standby.unpause()
        await store.apply(lambda _: (None, ChangeSet()))


async def test_store_takes_another_route_to_the_same_primary(servers: PostgreSQLPair) -> None:
    port = servers.primary.port
    first, second = FaultyProxy(port), FaultyProxy(port)
    url = servers.primary.url.replace(f":{port}/", f":{first.port},malformed..name,127.0.0.1:{second.port}/")
    async with open_store(url) as store:
        async with first:
            await store.now()
        async with second:
            assert await retry_until_success(lambda: get_port(store), StoreUnavailableError) == port


@pytest.mark.parametrize(
    ("suffix", "message"), [("_absent", "does not exist"), ("?sslmode=verify-ca&sslrootcert=/absent", "file /absent")]
)
async def test_connector_translates_its_own_errors(servers: PostgreSQLPair, suffix: str, message: str) -> None:
    """SQLAlchemy 2.0, which Snakemake needs, would let asyncpg's errors crash a service."""
    with pytest.raises(ConnectionError, match=message):
        await PrimaryConnector(parse_database_url(servers.primary.url + suffix)).connect()
