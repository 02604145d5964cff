"""SQL queries that count the installation's unfinished work, for its Prometheus gauges.

They read only partial indexes and the rows in them, so their cost does not depend on the number of finished runs.
"""

from __future__ import annotations

from datetime import datetime

from sqlalchemy import false, func, select

from warrener.core.task_queues import TaskQueue
from warrener.db.queries.base import BaseQueries
from warrener.db.scheduling_keys import decode_scheduling_key
from warrener.db.tables import IS_IN_FLIGHT, IS_READY, alerts, dead_letters, runs, tasks


class MetricQueries(BaseQueries):
    """Queries that count across all shards."""

    def count_unfinished_runs(self) -> dict[str, int]:
        """Return the number of unfinished runs in each state."""
        return self._fetch_dict(
            select(runs.c.state, func.count()).where(runs.c.finished_at.is_(None)).group_by(runs.c.state)
        )

    def count_ready_tasks(self) -> list[tuple[TaskQueue, int, datetime | None]]:
        """Return the task queue, the number and the earliest ready time of groups of ready tasks.

        A task queue can occur many times, because the groups are those of the index `tasks_ready`.
        """
        query = select(tasks.c.scheduling_key, func.count(), func.min(tasks.c.ready_at)).where(IS_READY)
        rows = self._connection.execute(query.group_by(tasks.c.shard, tasks.c.scheduling_key))
        return [(decode_scheduling_key(key).task_queue, number, ready_at) for key, number, ready_at in rows]

    def count_in_flight_tasks(self) -> list[tuple[TaskQueue, str, int]]:
        """Return the task queue, the state and the number of groups of in-flight tasks. A pair can occur many times."""
        query = select(tasks.c.scheduling_key, tasks.c.state, func.count()).where(IS_IN_FLIGHT)
        rows = self._connection.execute(query.group_by(tasks.c.shard, tasks.c.scheduling_key, tasks.c.state))
        return [(decode_scheduling_key(key).task_queue, state, number) for key, state, number in rows]

    def count_open_alerts(self) -> list[tuple[str, str | None, int]]:
        """Return the kind, the severity and the number of the alerts that are neither resolved nor acknowledged."""
        query = select(alerts.c.kind, alerts.c.severity, func.count()).where(
            alerts.c.resolved == false(), alerts.c.resolved_at.is_(None), alerts.c.acked_at.is_(None)
        )
        rows = self._connection.execute(query.group_by(alerts.c.kind, alerts.c.severity))
        return [(kind, severity, number) for kind, severity, number in rows]

    def count_dead_letters(self) -> int:
        """Return the number of stored dead letters."""
        return self._count(select(dead_letters.c.id))
