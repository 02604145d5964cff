"""Copies the scheduler's worker registry into the `workers` table, from which the gateway lists the workers.

Every scheduler receives every heartbeat, so one writer is enough. It is the leader of `WORKER_TABLE_SHARD`, whose epoch
fences the writes. The table is written outside of the ticks, because no scheduling decision depends on it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from datetime import datetime, timedelta
from functools import partial

import structlog

from warrener.core.clock import Clock
from warrener.core.errors import StoreRejectedError
from warrener.model.ids import InstanceId, WorkerName
from warrener_services.control_plane.db.base import Store, Transaction
from warrener_services.control_plane.db.rows.workers import WORKER_TABLE_SHARD, WorkerRow
from warrener_services.scheduler.engine import SchedulerEngine

log = structlog.get_logger(__name__)

REFRESH_INTERVAL = timedelta(seconds=10)
"""How old a stored heartbeat may become before it is replaced by a newer one that changes nothing important.

This must be less than `HEARTBEAT_OVERDUE_AFTER`, or readers would consider healthy workers overdue.
"""
_WRITE_INTERVAL_S = 0.25


class WorkerTableWriter:
    """Keeps the `workers` table up to date for as long as this scheduler holds one epoch of `WORKER_TABLE_SHARD`."""

    def __init__(self, engine: SchedulerEngine, store: Store, clock: Clock, epoch: int) -> None:
        self._engine = engine
        self._store = store
        self._clock = clock
        self._epoch = epoch
        self._started_at = clock.now()
        self._purge_at = self._started_at
        self._written: dict[WorkerName, WorkerRow] = {}
        self._inherited: dict[WorkerName, InstanceId] | None = None
        """The instance of each worker in the rows that earlier writers have left, once these have been read."""

    async def run(self, committed: asyncio.Event) -> None:
        """Write changes until cancelled. `committed` is set after each tick, and is cleared here."""
        while True:
            await committed.wait()
            await asyncio.sleep(_WRITE_INTERVAL_S)
            committed.clear()
            await self.write_changes()

    async def write_changes(self) -> None:
        """Write the rows that have changed or are due for a refresh, if there are any.

        Raises:
            FencedError: If another scheduler has become the writer.
        """
        now = self._clock.now()
        if self._inherited is None:
            stored = await self._store.read(lambda tx: tx.workers.list_recent(now))
            self._inherited = {row.name: row.instance_id for row in stored}
        # The previous writer may have stored something newer than the heartbeats from before this session. That is
        # impossible for an instance's last heartbeat, which is never repeated.
        rows = [
            row
            for row in self._engine.state.fleet.list_rows()
            if row.last_heartbeat_at >= self._started_at
            or (row.state == "leaving" and self._inherited.get(row.name) == row.instance_id)
        ]
        due = [row for row in rows if _needs_write(row, self._written.get(row.name), now)]
        if not due:
            return
        try:
            await self._store.transact(partial(self._write, rows=due, now=now))
        except StoreRejectedError as error:  # Heartbeats are untrusted input, and must not stop the scheduler.
            log.error("database rejected worker rows", reason=str(error))
        self._written = {row.name: self._written.get(row.name, row) for row in rows} | {row.name: row for row in due}

    def _write(self, tx: Transaction, rows: Sequence[WorkerRow], now: datetime) -> None:
        tx.shards.fence({WORKER_TABLE_SHARD: self._epoch})
        tx.workers.save(rows)
        if now >= self._purge_at:
            self._purge_at = now + REFRESH_INTERVAL
            # Leave room for as many stopped workers as running ones.
            tx.workers.purge(now, 2 * self._engine.state.fleet.max_workers)


def _needs_write(row: WorkerRow, stored: WorkerRow | None, now: datetime) -> bool:
    """Return whether to replace a stored row. Measurements that differ in every heartbeat wait for the next refresh."""
    if row is stored:
        return False
    if stored is None or now - stored.last_heartbeat_at >= REFRESH_INTERVAL:
        return True
    return stored != row._replace(
        load=stored.load,
        gossip_load=stored.gossip_load,
        disk_free_mib=stored.disk_free_mib,
        last_heartbeat_at=stored.last_heartbeat_at,
    )
