"""What every store promises of shards and schedulers; see warrener/store/shards.py."""

from __future__ import annotations

import asyncio

import pytest

from tests.support.databases import POSTGRESQL, SHARDS, Open
from warrener.core.errors import Fenced
from warrener.db.base import Store, Transaction
from warrener.db.rows.shards import SchedulerRow


async def test_who_takes_a_shard_fences_the_one_before(store: Store) -> None:
    free = await store.read(lambda tx: tx.shards.all())
    assert [(row.shard, row.owner, row.epoch) for row in free] == [(n, None, 0) for n in range(SHARDS)]
    first = await store.transact(lambda tx: tx.shards.take(free, "one"))
    assert first == dict.fromkeys(range(SHARDS), 1)
    assert await store.transact(lambda tx: tx.shards.take(free, "late")) == {}
    await store.transact(lambda tx: tx.shards.keep(first))
    seen = await store.read(lambda tx: tx.shards.all())
    second = await store.transact(lambda tx: tx.shards.take(seen[:1], "two"))
    assert second == {0: 2}
    for refused in (lambda tx: tx.shards.fence(first), lambda tx: tx.shards.keep(first)):
        with pytest.raises(Fenced, match="shards 0 belong"):
            await store.transact(refused)
    await store.transact(lambda tx: tx.shards.fence({1: 1, 2: 1}))
    await store.transact(lambda tx: tx.shards.release(first))
    owners = [row.owner for row in await store.read(lambda tx: tx.shards.all())]
    assert owners == ["two", None, None, None]


async def test_a_beat_keeps_a_shard_from_those_who_saw_it_still(store: Store) -> None:
    epochs = await store.transact(lambda tx: tx.shards.take(tx.shards.all(), "one"))
    seen = await store.read(lambda tx: tx.shards.all())
    await store.transact(lambda tx: tx.shards.keep(epochs))
    assert await store.transact(lambda tx: tx.shards.take(seen, "two")) == {}


@pytest.mark.parametrize("url", [POSTGRESQL], indirect=True)
async def test_who_takes_a_shard_waits_for_the_fenced_commit(opened: Open, store: Store, url: str) -> None:
    epochs = await store.transact(lambda tx: tx.shards.take(tx.shards.all(), "one"))
    other, third = opened(), opened()
    order: list[str] = []
    async with asyncio.TaskGroup() as tasks:

        def work(tx: Transaction) -> None:
            tx.shards.fence(epochs)
            tasks.create_task(take())
            tx.shards._connection.exec_driver_sql("SELECT pg_sleep(0.3)")
            order.append("written")

        async def take() -> None:
            await third.transact(lambda tx: tx.shards.keep(epochs))  # the owner's own beat passes
            order.append("kept")
            await other.transact(lambda tx: tx.shards.take(tx.shards.all(), "two"))
            order.append("taken")

        await store.transact(work)
    assert order == ["kept", "written", "taken"]


async def test_schedulers_that_take_part_beat(store: Store) -> None:
    await store.transact(lambda tx: tx.schedulers.beat("two", "l1"))
    await store.transact(lambda tx: tx.schedulers.beat("one", "l1"))
    assert await store.read(lambda tx: tx.schedulers.all()) == [
        SchedulerRow("one", "l1", 1),
        SchedulerRow("two", "l1", 1),
    ]
    await store.transact(lambda tx: tx.schedulers.beat("two", "l1"))
    await store.transact(lambda tx: tx.schedulers.beat("one", "l2"))  # it was started anew
    assert await store.read(lambda tx: tx.schedulers.all()) == [
        SchedulerRow("one", "l2", 2),
        SchedulerRow("two", "l1", 2),
    ]


async def test_a_scheduler_is_forgotten_only_while_its_beat_stands_still(store: Store) -> None:
    for name in ("one", "two", "three"):
        await store.transact(lambda tx, name=name: tx.schedulers.beat(name, "l1"))
    seen = await store.read(lambda tx: tx.schedulers.all())
    await store.transact(lambda tx: tx.schedulers.beat("two", "l1"))
    await store.transact(lambda tx: tx.schedulers.drop(seen[1:]))
    assert [row.name for row in await store.read(lambda tx: tx.schedulers.all())] == ["one", "two"]
    await store.transact(lambda tx: tx.schedulers.beat("three", "l1"))  # it was only paused, and comes back
    assert [row.name for row in await store.read(lambda tx: tx.schedulers.all())] == ["one", "three", "two"]
