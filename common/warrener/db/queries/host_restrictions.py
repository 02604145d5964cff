"""SQL queries for host quarantines, and for the worker crashes that tasks are suspected of causing."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from sqlalchemy import Connection, select

from warrener.db.rows.host_restrictions import WorkerCrashRow
from warrener.db.tables import quarantines, tasks, worker_crashes
from warrener.scheduling.fleet.quarantine import HostQuarantine

_CRASH_COLUMNS = ("run", "n", "attempt", "shard", "worker", "instance_id", "at")
# Schedulers poll with this query, so it is built once.
_SELECT_QUARANTINES = select(quarantines).order_by(quarantines.c.host)


class HostRestrictionQueries:
    """Queries for host quarantines and worker crashes."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def list_quarantines(self) -> Sequence[HostQuarantine]:
        rows = self._connection.execute(_SELECT_QUARANTINES)
        return [
            HostQuarantine(row.host, row.failure_count, row.quarantine_count, row.until, row.reason, row.at)
            for row in rows
        ]

    def list_worker_crashes(self, shards: Collection[int]) -> Sequence[WorkerCrashRow]:
        """Return the worker crashes that unfinished tasks are suspected of causing, sorted by attempt."""
        rows = self._connection.execute(
            select(*(worker_crashes.c[name] for name in _CRASH_COLUMNS))
            .join(tasks, (tasks.c.run == worker_crashes.c.run) & (tasks.c.n == worker_crashes.c.n))
            .where(worker_crashes.c.shard.in_(sorted(shards)), tasks.c.finished_at.is_(None))
            .order_by(worker_crashes.c.run, worker_crashes.c.n, worker_crashes.c.attempt)
        )
        return [WorkerCrashRow(*row) for row in rows]
