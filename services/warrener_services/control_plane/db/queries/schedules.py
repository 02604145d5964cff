"""SQL queries for deployed workflows, their schedules, and the history of their occurrences.

Old occurrences are compacted into one row per schedule and day, with one bit for each second of the day.
"""

from __future__ import annotations

import re
import zlib
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from functools import lru_cache
from typing import Any

from sqlalchemy import (
    ColumnElement,
    Executable,
    FromClause,
    Text,
    bindparam,
    delete,
    false,
    func,
    insert,
    literal_column,
    select,
    true,
    union_all,
    update,
)

from warrener.formats.timezones import DAY, SECOND
from warrener.model.ids import RunId, get_creation_key
from warrener.model.run_states import RunState
from warrener.scheduling.timetables.schedule import NEVER_DUE
from warrener_services.control_plane.db.queries.base import (
    LIMIT_PARAMETER,
    AnySelect,
    BaseQueries,
    SqlRowListParameter,
    build_select_queued,
    build_shard_condition,
    build_text_parameter,
    select_fields,
    to_shard_tuple,
)
from warrener_services.control_plane.db.rows.schedules import (
    ActiveRunLimitSlot,
    DailyOccurrenceCounts,
    RunOrigin,
    ScheduleOccurrenceRow,
    ScheduleOccurrenceState,
    ScheduleRow,
    WorkflowDeploymentRow,
    build_schedule_name,
)
from warrener_services.control_plane.db.tables import (
    HOLDS_ORIGIN_SLOT,
    IS_GRANT,
    IS_WAITING,
    compacted_occurrences,
    deployed,
    get_field_names,
    occurrences,
    run_commands,
    runs,
    schedule_refreshes,
    schedules,
)

_DAY_BITMAP_BYTES = DAY // SECOND // 8
_OCCURRENCE_KEY = ("schedule", "logical_time", "origin", "origin_type")
_RUN_STATE = func.coalesce(runs.c.state, occurrences.c.run_state)
_OCCURRENCES_WITH_RUNS = occurrences.outerjoin(runs, runs.c.id == occurrences.c.run)
_IS_NOT_MANUAL = occurrences.c.origin_type != "manual"
_HAS_RUN = occurrences.c.run.is_not(None) & _IS_NOT_MANUAL
"""The condition that the schedule or a backfill started a run for an occurrence."""
_SELECT_WAITING = (
    select(occurrences)
    .where(occurrences.c.schedule == bindparam("name"), IS_WAITING)
    .order_by(occurrences.c.logical_time)
    .limit(bindparam("limit"))
)
_SELECT_NEWEST_WAITING = _SELECT_WAITING.order_by(None).order_by(occurrences.c.logical_time.desc())


class ScheduleOccurrenceQueries(BaseQueries):
    """Queries for schedule occurrences, each of which records whether one scheduled time started a run."""

    def list_waiting(self, schedule: str, limit: int, *, newest_first: bool = False) -> Sequence[ScheduleOccurrenceRow]:
        """Return a schedule's due times that are still waiting to start a run, oldest first unless `newest_first`."""
        query = _SELECT_NEWEST_WAITING if newest_first else _SELECT_WAITING
        return self._fetch_all(ScheduleOccurrenceRow, query, {"name": schedule, "limit": limit})

    def list_history(self, schedule: str, before: datetime, limit: int) -> Sequence[ScheduleOccurrenceRow]:
        """Return the latest `limit` occurrences before a time, plus any others that share the last logical time."""
        query = select(occurrences).where(occurrences.c.schedule == schedule, occurrences.c.logical_time < before)
        query = query.order_by(occurrences.c.logical_time.desc(), occurrences.c.at.desc())
        page = self._fetch_all(ScheduleOccurrenceRow, query.limit(limit))
        if len(page) < limit:
            return page
        return self._fetch_all(ScheduleOccurrenceRow, query.where(occurrences.c.logical_time >= page[-1].logical_time))

    def list_between(
        self, schedule: str, start: datetime, end: datetime, limit: int
    ) -> Sequence[ScheduleOccurrenceRow]:
        """Return the first occurrences with a logical time in `[start, end)`, except manually triggered ones."""
        conditions = occurrences.c.schedule == schedule, _IS_NOT_MANUAL
        query = select(occurrences).where(
            *conditions, occurrences.c.logical_time >= start, occurrences.c.logical_time < end
        )
        return self._fetch_all(ScheduleOccurrenceRow, query.order_by(occurrences.c.logical_time).limit(limit))

    def list_compacted_between(
        self, schedule: str, start: datetime, end: datetime, limit: int
    ) -> dict[datetime, ScheduleOccurrenceState]:
        """Return whether each scheduled time in `[start, end)` started a run or was skipped, from the daily summaries.

        These summaries replace old occurrences. At most `limit` times are returned. Manually triggered occurrences are
        omitted, and so are times that were never due, such as holidays.
        """
        at = compacted_occurrences.c
        found = dict[datetime, ScheduleOccurrenceState]()
        days = select(compacted_occurrences).where(
            at.schedule == schedule, at.day >= _truncate_to_day(start.astimezone(UTC)), at.day < end
        )
        for row in self._connection.execute(days.order_by(at.day).limit(limit)).all():
            started = _decompress_bitmap(row.seconds)
            due = started | _decompress_bitmap(row.skipped_seconds)
            for second in _iter_set_bits(due):
                if len(found) >= limit:
                    return found
                time = row.day + second * SECOND
                if start <= time < end:
                    found[time] = (
                        ScheduleOccurrenceState.STARTED if started >> second & 1 else ScheduleOccurrenceState.SKIPPED
                    )
        return found

    def get_first_scheduled_time(self, schedule: str) -> datetime | None:
        """Return the earliest logical time at which the schedule itself fired, including compacted history."""
        uncompacted = select(occurrences.c.logical_time).where(
            occurrences.c.schedule == schedule, occurrences.c.origin_type == "schedule"
        )
        at = compacted_occurrences.c
        days = select(at.first_clock_at).where(at.schedule == schedule, at.first_clock_at.is_not(None))
        queries = uncompacted.order_by(occurrences.c.logical_time).limit(1), days.order_by(at.day).limit(1)
        return min(filter(None, map(self._connection.scalar, queries)), default=None)

    def filter_with_runs(self, schedule: str, times: Sequence[datetime]) -> set[datetime]:
        """Return the given times for which the schedule or a backfill started a run, including compacted history."""
        conditions = occurrences.c.schedule == schedule, _HAS_RUN
        query = select(occurrences.c.logical_time).where(*conditions, self._is_in(occurrences.c.logical_time, times))
        found = set(self._connection.scalars(query))
        # Read the compacted days second, so that an occurrence compacted in between is seen twice instead of being
        # missed.
        by_day = defaultdict(list)
        for logical_time in times:
            by_day[_truncate_to_day(logical_time)].append(logical_time)
        days = select(compacted_occurrences).where(
            compacted_occurrences.c.schedule == schedule, self._is_in(compacted_occurrences.c.day, by_day)
        )
        for row in self._connection.execute(days):
            seconds = _decompress_bitmap(row.seconds)
            found.update(logical_time for logical_time in by_day[row.day] if seconds & _get_second_bit(logical_time))
        return found

    def filter_failed(self, schedule: str, times: Sequence[datetime]) -> set[datetime]:
        """Return the given times whose runs have all finished and whose last run failed or was cancelled.

        Runs started by the schedule or by a backfill are considered until their occurrences are compacted.
        """
        conditions = occurrences.c.schedule == schedule, _HAS_RUN
        is_active = runs.c.id.is_not(None) & runs.c.finished_at.is_(None)
        finished_at = func.coalesce(runs.c.finished_at, occurrences.c.run_finished_at, occurrences.c.at)
        by_end = is_active, finished_at, occurrences.c.run  # An older run may have been rerun since.
        query = select(occurrences.c.logical_time, _RUN_STATE).select_from(_OCCURRENCES_WITH_RUNS).order_by(*by_end)
        query = query.where(*conditions, self._is_in(occurrences.c.logical_time, times))
        latest = self._fetch_dict(query)
        return {time for time, state in latest.items() if state in (RunState.FAILED, RunState.CANCELLED)}

    def list_times_with_runs(self, schedule: str, start: datetime, end: datetime, limit: int) -> Sequence[datetime]:
        """Return the first logical times in `[start, end)` that have a scheduled or backfilled run."""
        time = occurrences.c.logical_time
        conditions = occurrences.c.schedule == schedule, _HAS_RUN
        query = select(time).distinct().where(*conditions, time >= start, time < end)
        return self._connection.scalars(query.order_by(time).limit(limit)).all()

    def list_compacted_days(self, schedule: str, before: datetime, limit: int) -> Sequence[DailyOccurrenceCounts]:
        """Return a schedule's latest daily summaries, which replace its old occurrences, before the given time."""
        at = compacted_occurrences.c
        query = select_fields(compacted_occurrences, DailyOccurrenceCounts).where(
            at.schedule == schedule, at.day < before
        )
        return self._fetch_all(DailyOccurrenceCounts, query.order_by(at.day.desc()).limit(limit))

    def compact(self, before: datetime, limit: int) -> int:
        """Replace schedule occurrences older than `before` with daily summaries, and return how many were replaced.

        Only one process may call this method at a time.
        """
        is_old = (occurrences.c.at < before) & (occurrences.c.state != ScheduleOccurrenceState.WAITING)
        compacted = 0
        oldest_first = select(occurrences).where(is_old).order_by(occurrences.c.at)
        for oldest in self._fetch_all(ScheduleOccurrenceRow, oldest_first.limit(limit // 10 + 1)):
            day = _truncate_to_day(oldest.logical_time)
            same_day = (
                occurrences.c.schedule == oldest.schedule,
                occurrences.c.logical_time.between(day, day + DAY - DAY.resolution),
            )
            if compacted < limit and (
                rows := self._fetch_all(
                    ScheduleOccurrenceRow, select(occurrences).where(*same_day, is_old).limit(limit)
                )
            ):
                self._compact_day(oldest.schedule, day, rows)
                compacted += len(rows)
        return compacted

    def _compact_day(self, schedule: str, day: datetime, rows: Sequence[ScheduleOccurrenceRow]) -> None:
        delete_day = delete(compacted_occurrences).where(
            compacted_occurrences.c.schedule == schedule, compacted_occurrences.c.day == day
        )
        old = self._connection.execute(delete_day.returning(compacted_occurrences)).one_or_none()
        started, skipped, seconds = (
            (0, 0, 0) if old is None else (old.started, old.skipped, _decompress_bitmap(old.seconds))
        )
        skipped_seconds = 0 if old is None else _decompress_bitmap(old.skipped_seconds)
        clock_times = [old and old.first_clock_at, *(row.logical_time for row in rows if row.origin_type == "schedule")]
        for row in rows:
            started = started + (row.run is not None)
            skipped = skipped + (row.run is None)
            if row.run is not None and row.origin_type != "manual":
                seconds |= _get_second_bit(row.logical_time)
            elif row.run is None and row.reason not in NEVER_DUE:
                skipped_seconds |= _get_second_bit(row.logical_time)
        bitmaps = (zlib.compress(bits.to_bytes(_DAY_BITMAP_BYTES)) for bits in (seconds, skipped_seconds))
        first = min(filter(None, clock_times), default=None)
        self._connection.execute(
            insert(compacted_occurrences).values((schedule, day, started, skipped, *bitmaps, first))
        )
        delete_rows = delete(occurrences).where(*(occurrences.c[name] == bindparam(name) for name in _OCCURRENCE_KEY))
        self._connection.execute(delete_rows, [dict(zip(_OCCURRENCE_KEY, row, strict=False)) for row in rows])


def _truncate_to_day(moment: datetime) -> datetime:
    return moment.replace(hour=0, minute=0, second=0, microsecond=0)


def _get_second_bit(moment: datetime) -> int:
    return 1 << (moment - _truncate_to_day(moment)) // SECOND


def _iter_set_bits(bits: int) -> Iterator[int]:
    """Yield the positions of the set bits in ascending order."""
    return (found.start() for found in re.finditer("1", f"{bits:b}"[::-1]))


def _decompress_bitmap(seconds: bytes) -> int:
    return int.from_bytes(zlib.decompress(seconds))


_SELECT_REFRESHES = select(schedule_refreshes.c.id, schedule_refreshes.c.schedule)
_DEPLOYMENT_COLUMN_COUNT = len(WorkflowDeploymentRow._fields)
_SCHEDULE_COLUMNS = get_field_names(ScheduleRow)[1:]


class ScheduleQueries(BaseQueries):
    """Queries for deployed workflows and their schedules."""

    def postpone(self, name: str, until: datetime) -> None:
        """Keep a schedule from being evaluated before a time, unless a refresh is requested again."""
        self._connection.execute(update(schedules).where(schedules.c.name == name).values(due_at=until))
        self._delete(schedule_refreshes, schedule_refreshes.c.schedule == name)

    def list_refreshes(
        self, shards: Collection[int], limit: int, exclude_owners: Sequence[str] = ()
    ) -> Mapping[int, str]:
        """Return the oldest requests for a scheduler to reload a changed schedule, as schedule names by request ID."""
        query = build_select_queued(_SELECT_REFRESHES, schedule_refreshes, to_shard_tuple(shards))
        if exclude_owners:
            query = query.where(schedules.c.name == schedule_refreshes.c.schedule, _is_not_owned_by(exclude_owners))
        return self._fetch_dict(query, {"limit": limit})

    def list_due(
        self, shards: Collection[int], by: datetime, limit: int, exclude_owners: Sequence[str] = ()
    ) -> Mapping[str, datetime]:
        """Return the due time of each schedule that is due up to `by`, earliest first."""
        query = _build_select_due(to_shard_tuple(shards))
        if exclude_owners:
            query = query.where(_is_not_owned_by(exclude_owners))
        return self._fetch_dict(query, {"by": by, "limit": limit})

    def load(self, names: Collection[str]) -> dict[str, ScheduleRow]:
        query, bound = _build_select_by_names(self._dialect)
        rows = self._fetch_all(_to_schedule_row, query, bound.bind_values(names))
        return {row.name: row for row in rows}

    def is_any_deployed(self) -> bool:
        """Return whether any workflow is deployed, so that a schedule or a trigger could start a run."""
        query = _select_schedules(schedules).where(deployed.c.digest.is_not(None))
        return bool(self._connection.scalar(select(query.exists())))

    def list_projects(self) -> set[str]:
        """Return the visible projects in which a workflow is or was deployed."""
        names = self._connection.scalars(select(schedules.c.name))
        return {*filter(self.is_visible, {name.partition("/")[0] for name in names})}

    def list_by_project(self, project: str, after: str, limit: int) -> Sequence[ScheduleRow]:
        """Return a project's deployed workflows whose names sort after `after`, excluding removed ones."""
        conditions = (
            schedules.c.name.startswith(build_schedule_name(project, ""), autoescape=True),
            schedules.c.name > build_schedule_name(project, after),
        )
        query = _select_schedules(schedules).where(*conditions, deployed.c.digest.is_not(None))
        return self._fetch_all(_to_schedule_row, query.order_by(schedules.c.name).limit(limit))

    def list_versions(self, name: str, limit: int) -> Sequence[WorkflowDeploymentRow]:
        """Return the versions of a deployed workflow, newest first."""
        query = select(deployed).where(deployed.c.schedule == name).order_by(deployed.c.version.desc()).limit(limit)
        return self._fetch_all(WorkflowDeploymentRow, query)

    def get_rule_at(self, name: str, moment: datetime) -> str | None:
        """Return, as JSON, the rule that determined a deployed workflow's scheduled times at the given moment."""
        query = select(deployed.c.rule).where(deployed.c.schedule == name, deployed.c.since <= moment)
        return self._connection.scalars(query.order_by(deployed.c.version.desc()).limit(1)).first()

    def get_latest_rule(self, name: str) -> str | None:
        """Return, as JSON, the last schedule that a workflow has had, even if it has been removed since."""
        query = select(deployed.c.rule).where(deployed.c.schedule == name, deployed.c.rule.is_not(None))
        return self._connection.scalars(query.order_by(deployed.c.version.desc()).limit(1)).first()

    def lock(self, name: str) -> None:
        """Block other transactions from changing this schedule until this transaction commits."""
        self._connection.execute(select(schedules.c.name).where(schedules.c.name == name).with_for_update())

    def deploy(self, version: WorkflowDeploymentRow, shard: int) -> None:
        """Store a new version and make it the current one.

        Raises:
            StoreRejectedError: If a version with this number already exists.
        """
        self.lock(version.schedule)
        self._connection.execute(insert(deployed), version._asdict())
        if version.version > 1:
            self._update(version.schedule, version=version.version)
            return
        row = ScheduleRow(version, version.schedule, shard, version.since)
        self._connection.execute(insert(schedules), {"version": 1, **_get_values(row, _SCHEDULE_COLUMNS)})

    def set_paused(self, name: str, at: datetime | None, reason: str) -> None:
        """Pause a schedule, or resume it if `at` is `None`."""
        self._update(name, paused_at=at, pause_reason=reason)

    def mark_backfilled(self, name: str, until: datetime) -> None:
        """Make a schedule check whether its logical times up to `until` have a run, before it starts one."""
        is_earlier = schedules.c.backfilled_until.is_(None) | (schedules.c.backfilled_until < until)
        self._connection.execute(
            update(schedules).where(schedules.c.name == name, is_earlier).values(backfilled_until=until)
        )

    def _update(self, name: str, **values: Any) -> None:
        self._connection.execute(update(schedules).where(schedules.c.name == name).values(**values))

    def get_active_runs(self, names: Collection[str]) -> Mapping[tuple[str, RunOrigin], Sequence[RunId]]:
        """Return the IDs of these deployed workflows' active runs, oldest first, by workflow and origin.

        The origin is the schedule or trigger that started the run. Manually triggered runs count as the
        schedule's own.
        """
        query, bound = _build_select_active_runs(self._dialect)
        found: dict[tuple[str, RunOrigin], list[RunId]] = {}
        rows = self._connection.execute(query, bound.bind(name.partition("/")[::2] for name in names))
        for run, project, workflow, *origin in sorted(rows, key=lambda row: get_creation_key(row[0])):
            found.setdefault((build_schedule_name(project, workflow), RunOrigin(*origin)), []).append(run)
        return found

    def list_origin_slots(self, names: Collection[str]) -> Sequence[ActiveRunLimitSlot]:
        """Return the runs that use, or wait for, a place under the run limit of a schedule or trigger.

        All runs of these deployed workflows are read from one snapshot. A run that has just been given a place can
        appear twice.
        """
        query, bound = _build_select_slots(self._dialect)
        rows = self._connection.execute(query, bound.bind(name.partition("/")[::2] for name in names))
        found = [
            ActiveRunLimitSlot(run, build_schedule_name(project, workflow), RunOrigin(origin_type, origin_id), *rest)
            for run, project, workflow, origin_type, origin_id, *rest in rows
        ]
        requested = set(names)
        return [slot for slot in found if slot.schedule in requested]


def _get_values(row: object, names: Iterable[str]) -> dict[str, Any]:
    return {name: getattr(row, name) for name in names}


def _to_schedule_row(*values: Any) -> ScheduleRow:
    return ScheduleRow(WorkflowDeploymentRow(*values[:_DEPLOYMENT_COLUMN_COUNT]), *values[_DEPLOYMENT_COLUMN_COUNT:])


def _is_version(name: ColumnElement[str], version: ColumnElement[int]) -> ColumnElement[bool]:
    return (deployed.c.schedule == name) & (deployed.c.version == version)


def _select_schedules(source: FromClause) -> AnySelect:
    query = select(deployed, *(schedules.c[name] for name in _SCHEDULE_COLUMNS))
    return query.select_from(source.join(deployed, _is_version(schedules.c.name, schedules.c.version)))


@lru_cache
def _build_select_due(shards: tuple[int, ...]) -> AnySelect:
    conditions = schedules.c.due_at <= bindparam("by"), build_shard_condition(schedules.c.shard, shards)
    return (
        select(schedules.c.name, schedules.c.due_at)
        .where(*conditions)
        .order_by(schedules.c.due_at)
        .limit(LIMIT_PARAMETER)
    )


def _is_not_owned_by(owners: Sequence[str]) -> ColumnElement[bool]:
    """Return the condition that the current version of a schedule belongs to none of these owners."""
    is_current = _is_version(schedules.c.name, schedules.c.version)
    return select(deployed.c.owner).where(is_current, deployed.c.owner.not_in(owners)).exists()


@lru_cache
def _build_select_by_names(dialect: str) -> tuple[AnySelect, SqlRowListParameter]:
    bound = build_text_parameter(dialect)
    return _select_schedules(bound.table.join(schedules, schedules.c.name == bound.table.c.text)), bound


@lru_cache
def _build_select_slots(dialect: str) -> tuple[Executable, SqlRowListParameter]:
    active, bound = _build_select_active_runs(dialect, "waits_for", "queue_priority")
    origin = runs.c.origin_type, runs.c.origin_id
    more = runs.c.waits_for, runs.c.queue_priority
    # There are few `admit` commands, so they are read for all workflows.
    slot = runs.c.id, runs.c.project, runs.c.workflow, *origin, *more
    grants = select(*slot, true()).select_from(run_commands.join(runs, runs.c.id == run_commands.c.run)).where(IS_GRANT)
    return union_all(active.add_columns(false()), grants), bound


@lru_cache
def _build_select_active_runs(dialect: str, *more_columns: str) -> tuple[AnySelect, SqlRowListParameter]:
    bound = SqlRowListParameter(dialect, {"project": Text(), "workflow": Text()})
    named = (runs.c.project == bound.table.c.project) & (runs.c.workflow == bound.table.c.workflow)
    query = select(*runs.c["id", "project", "workflow", "origin_type", "origin_id", *more_columns])
    query = query.where(HOLDS_ORIGIN_SLOT)
    if dialect != "postgresql":
        return query.select_from(bound.table.join(runs, named)), bound
    # PostgreSQL expects few active runs, and would compare each with every name. OFFSET forces a lookup for each name.
    found = query.where(named).offset(literal_column("0")).lateral()
    return select(found).select_from(bound.table.join(found, true())), bound
