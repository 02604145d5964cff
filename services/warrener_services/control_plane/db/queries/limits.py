"""SQL queries for concurrency and rate limits, their allocation to schedulers, and fair-share usage."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from datetime import datetime
from functools import cache

from sqlalchemy import ColumnElement, Insert, TextClause, bindparam, delete, func, insert, select, text

from warrener.scheduling.limits import SchedulerLimitShare, StartRateLimit, get_limit_project
from warrener.scheduling.scheduling_key import SchedulingKey
from warrener_services.control_plane.db.queries.base import AnyRow, BaseQueries, SqlRowListParameter
from warrener_services.control_plane.db.rows.limits import (
    FairShareUsageRow,
    LimitedTaskCount,
    LimitRow,
    RetainedLimitUnitsRow,
    TaskUsingLimit,
    TokenBucketRow,
)
from warrener_services.control_plane.db.scheduling_keys import (
    LIMITS_SEPARATOR,
    decode_scheduling_key,
    encode_scheduling_key,
)
from warrener_services.control_plane.db.tables import (
    IS_IN_FLIGHT,
    IS_READY,
    TASK_SORT_COLUMNS,
    buckets,
    limit_allocations,
    limits,
    retained_limits,
    share_usage,
    tasks,
)

_HAS_LIMITS = tasks.c.scheduling_key.contains(LIMITS_SEPARATOR)
_SELECT_LIMITS = select(limits).order_by(limits.c.name)
_DELETE_OTHER_ALLOCATIONS = delete(limit_allocations).where(
    limit_allocations.c.scheduler.not_in(bindparam("remaining", expanding=True))
)


class LimitQueries(BaseQueries):
    """Queries for the installation's limits."""

    def list_all(self) -> Sequence[LimitRow]:
        """Return all limits, sorted by name."""
        rows = (row for row in self._connection.execute(_SELECT_LIMITS) if self.is_visible(row.name))
        return [LimitRow(row.name, row.maximum, row.by, row.reason, row.at, _to_start_rate(row)) for row in rows]

    def is_visible(self, name: str) -> bool:
        """Return whether a limit is shared, or belongs to one of the projects that this transaction can see."""
        return self.visible_projects is None or get_limit_project(name) in (None, *self.visible_projects)

    def get_maximums(self) -> dict[str, int]:
        """Return the maximum of each limit, by name."""
        return {limit.name: limit.maximum for limit in self.list_all()}

    def set(self, limit: LimitRow) -> None:
        """Store a limit, replacing any earlier one with the same name."""
        self.remove(limit.name)
        values = {"name": limit.name, "maximum": limit.maximum, "by": limit.by, "reason": limit.reason, "at": limit.at}
        self._connection.execute(insert(limits), values | (limit.rate._asdict() if limit.rate else {}))

    def remove(self, name: str) -> bool:
        """Delete a limit, and return whether it existed."""
        return bool(self._delete(limits, limits.c.name == name))

    def count_limited_tasks(self) -> Sequence[LimitedTaskCount]:
        """Count the in-flight and the ready tasks that are subject to limits, by ready queue."""
        return [
            *self._count_by_ready_queue(IS_IN_FLIGHT, in_flight=True),
            *self._count_by_ready_queue(IS_READY, in_flight=False),
        ]

    def count_in_flight(self, shards: Collection[int]) -> Sequence[LimitedTaskCount]:
        """Count the in-flight tasks of these shards that are subject to limits, by ready queue."""
        return self._count_by_ready_queue(IS_IN_FLIGHT, tasks.c.shard.in_(sorted(shards)), in_flight=True)

    def _count_by_ready_queue(
        self, *conditions: ColumnElement[bool] | TextClause, in_flight: bool
    ) -> Sequence[LimitedTaskCount]:
        query = (
            select(tasks.c.scheduling_key, func.count())
            .where(*conditions, _HAS_LIMITS)
            .group_by(tasks.c.scheduling_key)
        )
        return [
            LimitedTaskCount(decode_scheduling_key(key), in_flight, number)
            for key, number in self._connection.execute(query)
        ]

    def list_tasks(self, keys: Collection[SchedulingKey], limit: int, *, in_flight: bool) -> Sequence[TaskUsingLimit]:
        """Return the first in-flight tasks, or the first ready tasks, that belong to these ready queues."""
        since = tasks.c.dispatched_at if in_flight else tasks.c.ready_at
        order = (since,) if in_flight else map(text, TASK_SORT_COLUMNS)
        query = select(tasks.c.run, tasks.c.name, since).where(IS_IN_FLIGHT if in_flight else IS_READY)
        query = query.where(self._is_in(tasks.c.scheduling_key, map(encode_scheduling_key, keys)))
        query = self._filter_visible(query, tasks.c.project)
        return self._fetch_all(TaskUsingLimit, query.order_by(*order).limit(limit))

    def list_retained(self, shards: Collection[int] | None = None) -> Sequence[RetainedLimitUnitsRow]:
        """Return the units of concurrency limits that tasks have kept after their attempts ended, oldest first.

        `shards` restricts the result to the tasks of those shards.
        """
        conditions = () if shards is None else (retained_limits.c.shard.in_(sorted(shards)),)
        query = select(retained_limits).where(*conditions).order_by(retained_limits.c.at)
        return self._fetch_all(RetainedLimitUnitsRow, query)

    def get_buckets(self, names: Collection[str]) -> Mapping[str, TokenBucketRow]:
        """Return the token buckets of these limits, by name. A missing bucket is full."""
        rows = self._fetch_all(TokenBucketRow, select(buckets).where(self._is_in(buckets.c.name, names)))
        return {row.name: row for row in rows}

    def save_buckets(self, rows: Sequence[TokenBucketRow], /) -> None:
        self._upsert(buckets, [row._asdict() for row in rows])

    def list_share_usage(
        self, since: datetime | None = None, *, exclude_scheduler: str = ""
    ) -> Sequence[FairShareUsageRow]:
        """Return the fair-share usage written since the given time, except that of `exclude_scheduler`."""
        query = select(share_usage).where(
            share_usage.c.scheduler != exclude_scheduler, *(() if since is None else (share_usage.c.at >= since,))
        )
        return self._fetch_all(FairShareUsageRow, query)

    def purge(self, now: datetime, usage_before: datetime) -> None:
        """Delete full token buckets, and fair-share usage that was last written before `usage_before`."""
        self.lock()
        self._delete(buckets, buckets.c.full_at < now)
        self._delete(share_usage, share_usage.c.at < usage_before)

    def lock(self) -> None:
        """Keep other schedulers from changing how the limits are divided among them, until the commit."""
        self._lock_installation()

    def get_allocations(self, names: Collection[str]) -> Mapping[str, Mapping[str, SchedulerLimitShare]]:
        """Return each scheduler's share of these concurrency limits, by limit name and scheduler."""
        found: dict[str, dict[str, SchedulerLimitShare]] = defaultdict(dict)
        query = select(limit_allocations).where(self._is_in(limit_allocations.c.name, names))
        for name, scheduler, *allocation in self._connection.execute(query):
            found[name][scheduler] = SchedulerLimitShare(*allocation)
        return found

    def save_allocations(self, scheduler: str, allocations: Mapping[str, SchedulerLimitShare]) -> None:
        """Replace a scheduler's shares of the given concurrency limits. A share that is empty is deleted."""
        if not allocations:
            return
        is_given = self._is_in(limit_allocations.c.name, allocations)
        self._delete(limit_allocations, limit_allocations.c.scheduler == scheduler, is_given)
        if rows := [
            (name, scheduler, *allocation)
            for name, allocation in sorted(allocations.items())
            if allocation.size or allocation.wanted
        ]:
            statement, new = _build_allocation_insert(self._dialect)
            self._connection.execute(statement, new.bind(rows))

    def delete_other_allocations(self, schedulers: Collection[str]) -> None:
        """Delete the shares of concurrency limits that belong to any scheduler except the given ones."""
        self._connection.execute(_DELETE_OTHER_ALLOCATIONS, {"remaining": sorted(schedulers)})

    def get_scheduler_allocations(self, scheduler: str) -> Mapping[str, SchedulerLimitShare]:
        """Return a scheduler's share of each concurrency limit, by limit name."""
        query = select(limit_allocations).where(limit_allocations.c.scheduler == scheduler)
        return {name: SchedulerLimitShare(*allocation) for name, _, *allocation in self._connection.execute(query)}


@cache
def _build_allocation_insert(dialect: str) -> tuple[Insert, SqlRowListParameter]:
    columns = [*limit_allocations.c]
    new = SqlRowListParameter(dialect, {column.name: column.type for column in columns})
    return insert(limit_allocations).from_select(columns, select(*new.table.c)), new


def _to_start_rate(row: AnyRow) -> StartRateLimit | None:
    return StartRateLimit(row.starts, row.per_s, row.burst) if row.starts and row.per_s and row.burst else None
