"""Contract tests for shard leases and scheduler heartbeats."""

from __future__ import annotations

import asyncio

import pytest

from tests.support.databases import POSTGRESQL, SHARDS, StoreFactory
from warrener.core.errors import FencedError
from warrener_services.control_plane.db.base import Store, Transaction
from warrener_services.control_plane.db.rows.shards import SchedulerHeartbeatRow


async def test_acquiring_shard_fences_previous_leader(store: Store) -> None:
    free = await store.read(lambda tx: tx.shards.list_all())
    assert [(row.shard, row.leader, row.epoch) for row in free] == [(n, None, 0) for n in range(SHARDS)]
    first = await store.transact(lambda tx: tx.shards.acquire(free, "one"))
    assert first == dict.fromkeys(range(SHARDS), 1)
    assert await store.transact(lambda tx: tx.shards.acquire(free, "late")) == {}
    await store.transact(lambda tx: tx.shards.renew(first))
    seen = await store.read(lambda tx: tx.shards.list_all())
    second = await store.transact(lambda tx: tx.shards.acquire(seen[:1], "two"))
    assert second == {0: 2}
    for refused in (lambda tx: tx.shards.fence(first), lambda tx: tx.shards.renew(first)):
        with pytest.raises(FencedError, match="has taken over shards 0"):
            await store.transact(refused)
    await store.transact(lambda tx: tx.shards.fence({1: 1, 2: 1}))
    await store.transact(lambda tx: tx.shards.release(first))
    owners = [row.leader for row in await store.read(lambda tx: tx.shards.list_all())]
    assert owners == ["two", None, None, None]


async def test_renewal_prevents_takeover_based_on_earlier_read(store: Store) -> None:
    epochs = await store.transact(lambda tx: tx.shards.acquire(tx.shards.list_all(), "one"))
    seen = await store.read(lambda tx: tx.shards.list_all())
    await store.transact(lambda tx: tx.shards.renew(epochs))
    assert await store.transact(lambda tx: tx.shards.acquire(seen, "two")) == {}


@pytest.mark.parametrize("url", [POSTGRESQL], indirect=True)
async def test_shard_takeover_waits_for_commit_of_previous_leader(
    store_factory: StoreFactory, store: Store, url: str
) -> None:
    epochs = await store.transact(lambda tx: tx.shards.acquire(tx.shards.list_all(), "one"))
    other, third = store_factory(), store_factory()
    sequence: list[str] = []
    async with asyncio.TaskGroup() as tasks:

        def work(tx: Transaction) -> None:
            tx.shards.fence(epochs)
            tasks.create_task(take())
            tx.shards._connection.exec_driver_sql("SELECT pg_sleep(0.3)")
            sequence.append("written")

        async def take() -> None:
            await third.transact(lambda tx: tx.shards.renew(epochs))  # The leader's own lease renewal is not blocked.
            sequence.append("kept")
            await other.transact(lambda tx: tx.shards.acquire(tx.shards.list_all(), "two"))
            sequence.append("taken")

        await store.transact(work)
    assert sequence == ["kept", "written", "taken"]


async def test_scheduler_heartbeats_are_recorded(store: Store) -> None:
    await store.transact(lambda tx: tx.schedulers.record_heartbeat("two", "l1"))
    await store.transact(lambda tx: tx.schedulers.record_heartbeat("one", "l1"))
    assert await store.read(lambda tx: tx.schedulers.list_all()) == [
        SchedulerHeartbeatRow("one", "l1", 1),
        SchedulerHeartbeatRow("two", "l1", 1),
    ]
    await store.transact(lambda tx: tx.schedulers.record_heartbeat("two", "l1"))
    # The scheduler has restarted with a new instance ID.
    await store.transact(lambda tx: tx.schedulers.record_heartbeat("one", "l2"))
    assert await store.read(lambda tx: tx.schedulers.list_all()) == [
        SchedulerHeartbeatRow("one", "l2", 2),
        SchedulerHeartbeatRow("two", "l1", 2),
    ]


async def test_scheduler_is_deleted_only_if_its_heartbeat_has_not_advanced(store: Store) -> None:
    for name in ("one", "two", "three"):
        await store.transact(lambda tx, name=name: tx.schedulers.record_heartbeat(name, "l1"))
    seen = await store.read(lambda tx: tx.schedulers.list_all())
    await store.transact(lambda tx: tx.schedulers.record_heartbeat("two", "l1"))
    await store.transact(lambda tx: tx.schedulers.delete_stale(seen[1:]))
    assert [row.name for row in await store.read(lambda tx: tx.schedulers.list_all())] == ["one", "two"]
    # The scheduler was only paused, and now returns.
    await store.transact(lambda tx: tx.schedulers.record_heartbeat("three", "l1"))
    assert [row.name for row in await store.read(lambda tx: tx.schedulers.list_all())] == ["one", "three", "two"]
