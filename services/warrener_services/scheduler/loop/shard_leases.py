"""Acquires, renews and releases this scheduler's shard leases.

Each scheduler increments a heartbeat counter in its own row of the `schedulers` table, and is a live member while that
counter changes. Rendezvous hashing over the live members decides which scheduler should lead each shard
(`warrener_services.scheduler.loop.shard_assignment`). The shard's row records the actual leader. A scheduler acquires
its assigned shards once they are free, and releases those that are assigned to others. Shards therefore move as
schedulers start and stop.

Clocks are never compared between hosts. A heartbeat has expired when its counter has not changed for a whole lease, as
measured by the observer's clock. A scheduler with an expired heartbeat is no longer a member, and its shards are free.
A shard that still names this scheduler from a previous process can be acquired immediately.

Acquiring a shard increments its epoch, which fences all writes by the previous leader. If the previous leader's clock
was ahead, the timestamps that it wrote are corrected at the same time.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Hashable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Generic, TypeVar

import structlog

from warrener.core.clock import MAX_CLOCK_SKEW
from warrener.core.errors import FencedError
from warrener_services.control_plane.db.base import Store, Transaction
from warrener_services.control_plane.db.rows.shards import SchedulerHeartbeatRow, ShardLeaseRow
from warrener_services.scheduler.loop.limit_allocator import inherit_allocations
from warrener_services.scheduler.loop.shard_assignment import get_assigned_shards

K = TypeVar("K", bound=Hashable)

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class _ShardLeaseSnapshot:
    """All shard rows, the shards whose lease has expired (`silent`), and the shards assigned to us (`wanted`)."""

    rows: Sequence[ShardLeaseRow]
    silent: frozenset[int]
    wanted: frozenset[int]

    def is_free(self, row: ShardLeaseRow) -> bool:
        return row.shard in self.wanted and (row.leader is None or row.shard in self.silent)


class ShardLeaseManager:
    """Manages the shard leases of one scheduler.

    `name` identifies the scheduler in the installation, and `instance_id` identifies this process.
    """

    def __init__(
        self, store: Store, name: str, instance_id: str, lease: timedelta, now: Callable[[], datetime]
    ) -> None:
        self._store = store
        self._name = name
        self._instance_id = instance_id
        self._now = now
        self._lease_s = lease.total_seconds()
        self._shard_heartbeats: _HeartbeatTracker[int] = _HeartbeatTracker(self._lease_s)
        self._scheduler_heartbeats: _HeartbeatTracker[str] = _HeartbeatTracker(self._lease_s)
        self.epochs: dict[int, int] = {}
        self.others: frozenset[str] = frozenset()
        """The names of the other live schedulers."""
        self.previous_leader_skew = timedelta()
        """How far ahead the clocks of our shards' previous leaders were."""

    @property
    def renew_interval_s(self) -> float:
        """How often `renew` or `acquire` should be called."""
        return self._lease_s / 4

    async def acquire(self) -> dict[int, int]:
        """Acquire all free shards that are assigned to this scheduler, and return their epochs, which may be empty.

        Shards from a previous session that are now assigned to another scheduler are released.
        """
        self.epochs = {}
        snapshot = await self._poll()
        ours = [row for row in snapshot.rows if row.leader == self._name]
        spare = {row.shard: row.epoch for row in ours if row.shard not in snapshot.wanted}
        free = [row for row in snapshot.rows if snapshot.is_free(row) or (row in ours and row.shard not in spare)]
        if spare or free:
            self.epochs = await self._store.transact(lambda tx: self._swap_shards(tx, spare, free))
        return self.epochs

    def _swap_shards(self, tx: Transaction, spare: Mapping[int, int], free: Sequence[ShardLeaseRow]) -> dict[int, int]:
        tx.shards.release(spare)
        taken = tx.shards.acquire(free, self._name) if free else {}
        inherit_allocations(tx, self._name, taken)
        now = self._now()
        skew = {
            row.shard: row.at - now for row in free if row.shard in taken and row.at and row.at - now >= MAX_CLOCK_SKEW
        }
        self.previous_leader_skew = max(skew.values(), default=timedelta())
        if skew:
            tx.tasks.correct_clock_skew(skew, self.previous_leader_skew, now)
        return taken

    async def renew(self) -> bool:
        """Renew the leases, and return whether the shards need rebalancing.

        Raises:
            FencedError: If this scheduler has lost a shard.
        """
        snapshot = await self._poll()
        can_acquire = any(snapshot.is_free(row) and row.shard not in self.epochs for row in snapshot.rows)
        return can_acquire or not self.epochs.keys() <= snapshot.wanted

    async def release(self) -> None:
        """Release all shards, and remove this scheduler from the membership."""
        epochs = dict(self.epochs)
        self.epochs = {}

        def leave(tx: Transaction) -> None:
            tx.shards.release(epochs)
            tx.schedulers.delete_stale(
                [
                    row
                    for row in tx.schedulers.list_all()
                    if (row.name, row.instance_id) == (self._name, self._instance_id)
                ]
            )

        await self._store.transact(leave)

    async def _poll(self) -> _ShardLeaseSnapshot:
        loop = asyncio.get_running_loop()
        requested_s = loop.time()
        rows, schedulers = await self._store.transact(self._send_heartbeat)
        read_s = loop.time()
        silent = self._shard_heartbeats.find_expired(
            {row.shard: (row.epoch, row.heartbeat) for row in rows}, requested_s, read_s
        )
        heartbeats = {row.name: (row.instance_id, row.heartbeat) for row in schedulers if row.name != self._name}
        expired = self._scheduler_heartbeats.find_expired(heartbeats, requested_s, read_s)
        if expired:
            dead = [row for row in schedulers if row.name in expired]
            await self._store.transact(lambda tx: tx.schedulers.delete_stale(dead))
        self._update_peers(frozenset(heartbeats) - expired)
        wanted = get_assigned_shards(self._name, self.others | {self._name}, len(rows))
        return _ShardLeaseSnapshot(rows, frozenset(silent), wanted)

    def _send_heartbeat(self, tx: Transaction) -> tuple[Sequence[ShardLeaseRow], Sequence[SchedulerHeartbeatRow]]:
        schedulers = tx.schedulers.list_all()
        if self.epochs:
            self._check_unique_name(schedulers)
            tx.shards.renew(self.epochs, self._now())
        tx.schedulers.record_heartbeat(self._name, self._instance_id)
        return tx.shards.list_all(), schedulers

    def _check_unique_name(self, schedulers: Sequence[SchedulerHeartbeatRow]) -> None:
        for row in schedulers:
            if row.name == self._name and row.instance_id != self._instance_id:
                raise FencedError(
                    f"another scheduler is also named {self._name}; give each scheduler a unique WARRENER_WORKER"
                )

    def _update_peers(self, others: frozenset[str]) -> None:
        if others != self.others:
            log.info("set of active schedulers changed", others=sorted(others))
        self.others = others


class _HeartbeatTracker(Generic[K]):
    """Tracks how long each heartbeat counter has been unchanged, according to the local clock."""

    def __init__(self, lease_s: float) -> None:
        self._lease_s = lease_s
        self._seen: dict[K, tuple[object, float]] = {}

    def find_expired(self, heartbeats: Mapping[K, object], requested_s: float, read_s: float) -> set[K]:
        """Record the current heartbeat counters, and return the keys whose counter has not changed for a whole lease.

        The counters were read between `requested_s` and `read_s`. A counter is known to be unchanged only from the end
        of the first read that returned its value to the start of the latest read. Measuring it this way keeps a stall
        of this process from looking like a failure of the others.
        """
        known = self._seen
        self._seen = {
            key: known[key] if key in known and known[key][0] == heartbeat else (heartbeat, read_s)
            for key, heartbeat in heartbeats.items()
        }
        return {key for key, (_, since_s) in self._seen.items() if requested_s - since_s >= self._lease_s}
