"""Tests for how schedulers acquire, keep and release shards, with a manual clock and a real SQLite database."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Callable
from datetime import UTC, datetime, timedelta

import pytest

from tests.support.scheduler_harness import memory_store
from warrener.core.errors import FencedError
from warrener_services.control_plane.db.base import Store
from warrener_services.scheduler.loop.shard_leases import ShardLeaseManager

SHARDS = 16
LEASE_S = 6.0
NOW = datetime(2026, 12, 1, tzinfo=UTC)


class Schedulers:
    """Several schedulers that share one database and one clock."""

    def __init__(self, store: Store) -> None:
        self.now_s = 0.0
        self._store = store
        self._instance_count = 0
        self.up: dict[str, ShardLeaseManager] = {}

    def start(self, *names: str) -> None:
        for name in names:
            self._instance_count += 1
            self.up[name] = ShardLeaseManager(
                self._store, name, f"life-{self._instance_count}", timedelta(seconds=LEASE_S), lambda: NOW
            )

    async def rounds(self, number: int = 3) -> None:
        """Advance the clock `number` times, and have each scheduler renew and acquire shards as its session would."""
        for _ in range(number):
            self.now_s += LEASE_S / 4
            for item in self.up.values():
                if not item.epochs or await item.renew():
                    await item.acquire()

    def owned(self) -> dict[str, set[int]]:
        return {name: set(item.epochs) for name, item in self.up.items()}

    async def assert_even(self) -> None:
        owners = Counter(row.leader for row in await self._store.read(lambda tx: tx.shards.list_all()))
        assert {name: len(shards) for name, shards in self.owned().items()} == dict(owners)
        assert max(owners.values()) - min(owners.values()) <= 1
        assert sum(owners.values()) == SHARDS


@pytest.fixture
async def store() -> AsyncIterator[Store]:
    with memory_store() as store:
        await store.migrate(shards=SHARDS)
        yield store


@pytest.fixture
async def schedulers(store: Store, monkeypatch: pytest.MonkeyPatch) -> Schedulers:
    made = Schedulers(store)
    monkeypatch.setattr(asyncio.get_running_loop(), "time", lambda: made.now_s)
    return made


async def test_first_scheduler_acquires_all_shards(schedulers: Schedulers) -> None:
    schedulers.start("a")
    assert set(await schedulers.up["a"].acquire()) == set(range(SHARDS))


async def test_joining_schedulers_get_equal_share(schedulers: Schedulers) -> None:
    for number, name in enumerate("abcd"):
        schedulers.start(name)
        await schedulers.rounds()
        await schedulers.assert_even()
        assert len(schedulers.up) == number + 1


async def test_stopping_scheduler_releases_its_shards_immediately(schedulers: Schedulers) -> None:
    schedulers.start("a", "b", "c")
    await schedulers.rounds()
    await schedulers.up.pop("b").release()
    # The second round moves the shards that rendezvous hashing reassigns among the remaining schedulers.
    await schedulers.rounds(2)
    await schedulers.assert_even()


async def test_shards_of_dead_scheduler_move_after_its_lease_expires(schedulers: Schedulers) -> None:
    schedulers.start("a", "b", "c")
    await schedulers.rounds()
    before = schedulers.owned()
    lost = schedulers.up.pop("b")
    await schedulers.rounds(3)  # The lease has not expired yet.
    assert schedulers.owned() == {"a": before["a"], "c": before["c"]}
    await schedulers.rounds(3)  # After 9 s in total, the lease has expired and the shards have moved.
    await schedulers.assert_even()
    with pytest.raises(FencedError):
        await lost.renew()


async def test_frozen_scheduler_is_fenced_and_rejoins(schedulers: Schedulers) -> None:
    schedulers.start("a", "b", "c")
    await schedulers.rounds()
    frozen = schedulers.up.pop("c")
    previous_shards = set(frozen.epochs)
    await schedulers.rounds(6)
    with pytest.raises(FencedError, match="another scheduler has taken over"):
        await frozen.renew()
    await frozen.acquire()  # Its old session has ended, and a new one starts.
    schedulers.up["c"] = frozen
    await schedulers.rounds()
    await schedulers.assert_even()
    assert set(frozen.epochs) == previous_shards  # Rendezvous hashing is stateless, so the same shards come back.


async def test_frozen_scheduler_does_not_consider_others_dead(schedulers: Schedulers) -> None:
    schedulers.start("a", "b")
    await schedulers.rounds()
    frozen = schedulers.up.pop("a")
    for _ in range(3):
        await schedulers.rounds(1)
    # The frozen scheduler has now neither renewed its lease nor seen the others for almost a full lease period.
    schedulers.now_s += LEASE_S - 4.6
    await schedulers.up["b"].renew()
    await frozen.renew()
    assert frozen.others == {"b"}


async def test_stall_after_reading_does_not_make_others_look_dead(
    schedulers: Schedulers, store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    schedulers.start("a", "b")
    await schedulers.rounds()
    transact = store.transact

    async def slow(work: Callable[..., object]) -> object:
        result = await transact(work)
        schedulers.now_s += 10 * LEASE_S  # The process stalls after reading the rows and before evaluating them.
        return result

    with monkeypatch.context() as patch:
        patch.setattr(store, "transact", slow)
        assert await schedulers.up["a"].renew() is False
    assert schedulers.up["a"].others == {"b"}


async def test_restarted_scheduler_regains_its_shards_immediately(schedulers: Schedulers) -> None:
    schedulers.start("a", "b")
    await schedulers.rounds()
    previous_shards = set(schedulers.up["a"].epochs)
    schedulers.start("a")  # Simulate `kill -9` and a restart.
    await schedulers.rounds(1)
    assert set(schedulers.up["a"].epochs) == previous_shards


async def test_duplicate_scheduler_name_is_reported(schedulers: Schedulers) -> None:
    schedulers.start("a")
    await schedulers.rounds()
    first = schedulers.up["a"]
    schedulers.start("a")
    await schedulers.rounds(1)
    with pytest.raises(
        FencedError, match="another scheduler is also named a; give each scheduler a unique WARRENER_WORKER"
    ):
        await first.renew()


async def test_schedulers_beyond_shard_count_stand_by(schedulers: Schedulers) -> None:
    names = [f"s{n}" for n in range(SHARDS + 2)]
    schedulers.start(*names)
    await schedulers.rounds(4)
    assert sorted(len(shards) for shards in schedulers.owned().values()) == [0, 0] + [1] * SHARDS


async def test_shards_do_not_move_while_schedulers_are_stable(schedulers: Schedulers, store: Store) -> None:
    schedulers.start("a", "b", "c")
    await schedulers.rounds()
    before = [row.epoch for row in await store.read(lambda tx: tx.shards.list_all())]
    await schedulers.rounds(10)
    assert [row.epoch for row in await store.read(lambda tx: tx.shards.list_all())] == before
