"""SQL queries for shard leases, their epochs, and scheduler heartbeats."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime

from sqlalchemy import bindparam, delete, insert, select, update

from warrener.core.errors import FencedError
from warrener_services.control_plane.db.queries.base import BaseQueries
from warrener_services.control_plane.db.rows.shards import SchedulerHeartbeatRow, ShardLeaseRow
from warrener_services.control_plane.db.tables import schedulers, shards

# Each scheduler runs these statements every second, so they are built only once.
_IS_GIVEN_SHARD = shards.c.shard.in_(bindparam("shard_numbers", expanding=True))
_SELECT_SHARDS = select(shards).order_by(shards.c.shard)
_RENEW_SHARDS = update(shards).where(_IS_GIVEN_SHARD).values(heartbeat=shards.c.heartbeat + 1)
_FENCE = (
    select(shards.c.shard, shards.c.epoch)
    .where(_IS_GIVEN_SHARD)
    .order_by(shards.c.shard)
    # The lock blocks a new leader until this transaction commits, but does not block this scheduler's own lease
    # renewal. SQLite needs no lock, because it has only one writer.
    .with_for_update(read=True, key_share=True)
)
_SELECT_SCHEDULERS = select(schedulers).order_by(schedulers.c.name)
_RECORD_HEARTBEAT = (
    update(schedulers).where(schedulers.c.name == bindparam("scheduler")).values(heartbeat=schedulers.c.heartbeat + 1)
)


class ShardLeaseQueries(BaseQueries):
    """Queries that acquire, renew and release shard leases.

    Acquiring and renewing a lease are conditional on previously read values, so host clocks are never compared.
    """

    def list_all(self) -> Sequence[ShardLeaseRow]:
        return self._fetch_all(ShardLeaseRow, _SELECT_SHARDS)

    def acquire(self, seen: Iterable[ShardLeaseRow], leader: str) -> dict[int, int]:
        """Make `leader` the leader of the shards whose rows are unchanged since `seen`, and return their new epochs."""
        seen_by_shard = {row.shard: row for row in seen}
        self._connection.execute(
            select(shards.c.shard)
            .where(shards.c.shard.in_(sorted(seen_by_shard)))
            .order_by(shards.c.shard)
            .with_for_update()  # Waits for every transaction that has passed `fence`.
        )
        acquired: dict[int, int] = {}
        for row in seen_by_shard.values():
            result = self._connection.execute(
                update(shards)
                .where(shards.c.shard == row.shard, shards.c.epoch == row.epoch, shards.c.heartbeat == row.heartbeat)
                .values(leader=leader, epoch=row.epoch + 1, heartbeat=row.heartbeat + 1, at=None)
            )
            if result.rowcount:
                acquired[row.shard] = row.epoch + 1
        return acquired

    def renew(self, epochs: Mapping[int, int], at: datetime | None = None) -> None:
        """Renew the leases of these shards and record the leader's time. Raise `FencedError` if one was lost."""
        self.fence(epochs)
        self._connection.execute(_RENEW_SHARDS, {"shard_numbers": sorted(epochs), "at": at})

    def release(self, epochs: Mapping[int, int]) -> None:
        """Release these shards, so that another scheduler can acquire them immediately."""
        for shard, epoch in sorted(epochs.items()):
            self._connection.execute(
                update(shards).where(shards.c.shard == shard, shards.c.epoch == epoch).values(leader=None)
            )

    def fence(self, epochs: Mapping[int, int]) -> None:
        """Check that this scheduler still leads these shards at these epochs, and block takeovers until the commit.

        Raises:
            FencedError: If another scheduler has taken over one of the shards.
        """
        found = self._fetch_dict(_FENCE, {"shard_numbers": sorted(epochs)})
        lost = sorted(shard for shard, epoch in epochs.items() if found.get(shard) != epoch)
        if lost:
            raise FencedError(f"another scheduler has taken over shards {', '.join(map(str, lost))}")


class SchedulerHeartbeatQueries(BaseQueries):
    """Queries for the running schedulers, among which the shards are distributed.

    As with shards, a `heartbeat` counter that stops increasing marks a dead scheduler, so host clocks are never
    compared.
    """

    def list_all(self) -> Sequence[SchedulerHeartbeatRow]:
        return self._fetch_all(SchedulerHeartbeatRow, _SELECT_SCHEDULERS)

    def record_heartbeat(self, name: str, instance_id: str) -> None:
        """Register a scheduler, or increment its `heartbeat` if it is already registered."""
        if not self._connection.execute(_RECORD_HEARTBEAT, {"scheduler": name, "instance_id": instance_id}).rowcount:
            self._connection.execute(insert(schedulers), {"name": name, "instance_id": instance_id, "heartbeat": 1})

    def delete_stale(self, seen: Iterable[SchedulerHeartbeatRow]) -> None:
        """Delete the schedulers whose `heartbeat` has not changed since the `seen` rows were read."""
        for row in sorted(seen, key=lambda row: row.name):
            self._connection.execute(
                delete(schedulers).where(
                    schedulers.c.name == row.name,
                    schedulers.c.instance_id == row.instance_id,
                    schedulers.c.heartbeat == row.heartbeat,
                )
            )
