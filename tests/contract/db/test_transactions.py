"""Contract tests for store transactions."""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Callable
from datetime import UTC, datetime, timedelta

import pytest

from tests.support.databases import NOW, POSTGRESQL, RUN, SHARDS, StoreFactory, make_run_row
from warrener.core.errors import DependentWriteError, FencedError, StoreRejectedError, StoreUnavailableError
from warrener.formats.timezones import MAX_DATETIME, MIN_DATETIME
from warrener_services.control_plane.db.base import Store, Transaction
from warrener_services.control_plane.db.changes import AttemptChanges, ChangeSet, RunChanges
from warrener_services.control_plane.db.rows.logs_and_messages import StaleReportRow
from warrener_services.control_plane.db.rows.runs import RunFilter
from warrener_services.control_plane.db.rows.suspensions import SuspensionRow
from warrener_services.control_plane.db.store import open_store

on_every_driver = pytest.mark.parametrize("url", ["sqlite", "in memory", "simulated", POSTGRESQL], indirect=True)
"""The two stores for tests run SQLite's queries, and differ from it only in their transactions."""


# The simulated store is omitted because it has its own clock.
@pytest.mark.parametrize("url", ["sqlite", "in memory", POSTGRESQL], indirect=True)
async def test_store_returns_current_time(store: Store) -> None:
    assert abs(await store.now() - datetime.now(UTC)) < timedelta(minutes=1)


@on_every_driver
async def test_exception_rolls_back_transaction(store: Store) -> None:
    row = make_run_row()

    def work(tx: Transaction) -> None:
        tx.write(ChangeSet(runs=RunChanges(new=[row])))
        raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        await store.transact(work)
    assert await store.read(lambda tx: tx.runs.load([row.id])) == {}
    assert await store.transact(lambda tx: 5) == 5


@on_every_driver
async def test_changes_are_written_only_with_current_shard_epochs(store: Store) -> None:
    epochs = await store.transact(lambda tx: tx.shards.acquire(tx.shards.list_all(), "one"))
    await store.transact(lambda tx: tx.write(ChangeSet(epochs=epochs, runs=RunChanges(new=[make_run_row("a")]))))
    await store.transact(lambda tx: tx.shards.acquire(tx.shards.list_all()[:1], "two"))
    with pytest.raises(FencedError):
        await store.transact(lambda tx: tx.write(ChangeSet(epochs=epochs, runs=RunChanges(new=[make_run_row("b")]))))
    others = {shard: epoch for shard, epoch in epochs.items() if shard}
    await store.transact(lambda tx: tx.write(ChangeSet(epochs=others, runs=RunChanges(new=[make_run_row("c")]))))
    assert {run.key for run in await store.read(lambda tx: tx.runs.list(RunFilter()))} == {"a", "c"}


def run_added(key: str) -> Callable[[Transaction], tuple[int, ChangeSet]]:
    """Return a function for `Store.apply` that counts the existing runs and adds one."""
    return lambda tx: (len(tx.runs.list(RunFilter())), ChangeSet(runs=RunChanges(new=[make_run_row(key)])))


@on_every_driver
async def test_each_apply_reads_writes_of_previous_ones(store: Store) -> None:
    assert await asyncio.gather(*(store.apply(run_added(key)) for key in "abcde")) == [0, 1, 2, 3, 4]


# The in-memory store is omitted because its transactions never overlap.
@pytest.mark.parametrize("url", ["sqlite", "simulated", POSTGRESQL], indirect=True)
async def test_writes_that_depend_on_failed_apply_are_rolled_back(store: Store) -> None:
    ends = await asyncio.gather(*(store.apply(run_added(key)) for key in "aabc"), return_exceptions=True)
    assert [type(end) for end in ends] == [int, StoreRejectedError, DependentWriteError, DependentWriteError]
    assert await store.apply(run_added("b")) == 1


@on_every_driver
async def test_repeatedly_cancelled_transaction_releases_its_connection(store_factory: StoreFactory, url: str) -> None:
    """At whatever point a transaction is cancelled, its connection is free when the asyncio task has finished."""
    store = store_factory()
    await store.migrate(shards=SHARDS)
    for moment_s in (0.0, 0.001, 0.003, 0.01, 0.03):
        completed: list[int] = []
        task = asyncio.create_task(
            store.transact(lambda _, completed=completed: (time.sleep(0.05), completed.append(1)))
        )  # type: ignore[misc]
        await asyncio.sleep(moment_s)
        while not task.done():
            task.cancel()
            await asyncio.sleep(0)
        if url.startswith("sqlite") and moment_s:
            assert completed
        if url.startswith("postgresql"):
            assert store._database._engine.pool.checkedout() == 0  # type: ignore[attr-defined]


@pytest.mark.parametrize("url", [POSTGRESQL], indirect=True)
async def test_service_frozen_in_transaction_does_not_block_others_for_long(
    store_factory: StoreFactory, store: Store, url: str
) -> None:
    epochs = await store.transact(lambda tx: tx.shards.acquire(tx.shards.list_all(), "one"))
    started, thaw = threading.Event(), threading.Event()

    def work(tx: Transaction) -> None:
        tx.shards.fence(epochs)
        tx.write(ChangeSet(runs=RunChanges(new=[make_run_row()])))
        started.set()
        thaw.wait(30)

    async def frozen() -> None:
        own = open_store(url)
        try:
            await own.transact(work)
        finally:
            await own.close()

    freezing = asyncio.create_task(asyncio.to_thread(lambda: asyncio.run(frozen())))
    await asyncio.to_thread(started.wait, 10)
    try:
        async with asyncio.timeout(8):
            assert await store.transact(lambda tx: tx.shards.acquire(tx.shards.list_all(), "two")) == dict.fromkeys(
                epochs, 2
            )
    finally:
        thaw.set()
    with pytest.raises(StoreUnavailableError):
        await freezing
    assert await store.read(lambda tx: tx.runs.list(RunFilter())) == []


@pytest.mark.parametrize("url", ["sqlite", POSTGRESQL], indirect=True)
async def test_reader_sees_consistent_snapshot_during_concurrent_writes(store: Store, url: str) -> None:
    first_read_done, written = threading.Event(), threading.Event()

    def work(tx: Transaction) -> tuple[int, int]:
        before = len(tx.runs.list(RunFilter()))
        first_read_done.set()
        assert written.wait(30)
        return before, len(tx.runs.list(RunFilter()))

    async def read() -> tuple[int, int]:
        own = open_store(url)
        try:
            return await own.read(work)
        finally:
            await own.close()

    reading = asyncio.create_task(asyncio.to_thread(lambda: asyncio.run(read())))
    await asyncio.to_thread(first_read_done.wait, 30)
    await store.transact(lambda tx: tx.write(ChangeSet(runs=RunChanges(new=[make_run_row()]))))
    written.set()
    assert await reading == (0, 0)


@pytest.mark.parametrize("url", ["sqlite", POSTGRESQL], indirect=True)
async def test_readers_do_not_wait_for_writers(store: Store, url: str) -> None:
    row, started, proceed = make_run_row(), asyncio.Event(), threading.Event()
    loop = asyncio.get_running_loop()

    def work(tx: Transaction) -> None:
        tx.write(ChangeSet(runs=RunChanges(new=[row])))
        loop.call_soon_threadsafe(started.set)
        if "sqlite" in url:
            proceed.wait(10)
        else:
            tx.runs._connection.exec_driver_sql("SELECT pg_sleep(0.5)")

    async with asyncio.TaskGroup() as tasks:
        writing = tasks.create_task(store.transact(work))
        await started.wait()
        assert await store.read(lambda tx: tx.runs.load([row.id])) == {}
        assert not writing.done()
        proceed.set()
    assert row.id in await store.read(lambda tx: tx.runs.load([row.id]))


@pytest.mark.parametrize("moment", [datetime.min.replace(tzinfo=UTC), datetime.max.replace(tzinfo=UTC)])
async def test_timestamp_that_cannot_be_read_back_is_rejected_on_write(store: Store, moment: datetime) -> None:
    with pytest.raises(StoreRejectedError, match="outside the range that can be stored"):
        await store.transact(lambda tx: tx.write(ChangeSet(runs=RunChanges(new=[make_run_row(logical_time=moment)]))))
    with pytest.raises(StoreRejectedError, match="outside the range that can be stored"):
        await store.transact(lambda tx: tx.suspensions.set(SuspensionRow("host", "h", "me", "", moment)))


@pytest.mark.parametrize(("stored", "read"), [(-(2**62), MIN_DATETIME), (2**62, MAX_DATETIME)])
async def test_out_of_range_timestamp_is_clamped_on_read(store: Store, stored: int, read: datetime) -> None:
    run = make_run_row()
    await store.transact(lambda tx: tx.write(ChangeSet(runs=RunChanges(new=[run]))))
    await store.transact(lambda tx: tx.runs._connection.exec_driver_sql(f"UPDATE runs SET logical_time = {stored}"))
    assert [row.logical_time for row in await store.read(lambda tx: tx.runs.list(RunFilter()))] == [read]


@pytest.mark.parametrize("url", [POSTGRESQL], indirect=True)
@pytest.mark.parametrize(("n", "reason"), [(0, "a\0b"), (10**12, "fine")])
async def test_value_that_column_cannot_store_is_rejected(store: Store, url: str, n: int, reason: str) -> None:
    with pytest.raises(StoreRejectedError):
        await store.transact(
            lambda tx: tx.write(
                ChangeSet(attempts=AttemptChanges(stale_reports=[StaleReportRow(RUN, n, 1, "w", reason, "{}", NOW)]))
            )
        )
    await store.read(lambda tx: tx.shards.list_all())


@pytest.mark.parametrize("url", [POSTGRESQL], indirect=True)
async def test_only_a_commit_sends_its_notice_and_a_listener_learns_of_its_lost_connection(
    store: Store, store_factory: StoreFactory, postgresql
) -> None:
    notices = asyncio.Queue[int]()
    listening = asyncio.create_task(store_factory().listen(notices.put_nowait))
    is_listener = "FROM pg_stat_activity WHERE query LIKE 'LISTEN%' AND state = 'idle'"
    while not await asyncio.to_thread(postgresql.sql, f"SELECT pid {is_listener}"):
        assert not listening.done()

    async def add(key: str, shard: int) -> None:
        await store.apply(lambda _: (None, ChangeSet(notified_shard=shard, runs=RunChanges(new=[make_run_row(key)]))))

    await add("first", 0)
    with pytest.raises(StoreRejectedError):
        await add("first", 1)
    await add("second", 2)
    assert [await notices.get(), await notices.get()] == [0, 2]
    postgresql.sql(f"SELECT pg_terminate_backend(pid) {is_listener}")
    with pytest.raises(StoreUnavailableError):
        await listening
