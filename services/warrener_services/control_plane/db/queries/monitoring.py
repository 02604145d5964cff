"""SQL queries across runs: what has failed, what is running, and how long tasks take.

None of them may slow down the scheduler, so their indexes cover only exceptions, such as failed runs and tasks, and a
run that succeeds writes to none of them. Where no index helps, a query examines a bounded number of runs, and tells its
caller if there are more.

The index of finished runs begins with the shard, so no single range of it holds the latest runs. They are read in time
slices: a slice ends at the latest time at which some shard has had its share of runs, which bounds its size.
"""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Sequence
from datetime import datetime, timedelta
from functools import cached_property, lru_cache
from heapq import merge
from itertools import islice
from typing import Any

from sqlalchemy import (
    BigInteger,
    ColumnElement,
    Executable,
    Select,
    Text,
    TextClause,
    and_,
    bindparam,
    case,
    exists,
    func,
    select,
    text,
    tuple_,
    type_coerce,
)

from warrener.core.errors import FailureCause
from warrener.model.alerts import AlertKind, build_incident_key
from warrener.model.ids import RunId, TaskRef, get_creation_key
from warrener.model.run_states import COUNTS_AS_FAILED, FINAL_RUN_STATES, RunState
from warrener.model.task_states import FINAL_TASK_STATES, IN_FLIGHT_STATES, TaskFlag, TaskState
from warrener.scheduling.scheduling_key import SchedulingKey
from warrener_services.control_plane.db.queries.base import (
    LIMIT_PARAMETER,
    AnySelect,
    BaseQueries,
    SqlRowListParameter,
    build_shard_condition,
    build_task_refs_parameter,
    build_text_parameter,
    select_fields,
    to_shard_tuple,
)
from warrener_services.control_plane.db.queries.map_tasks import (
    IS_CACHE_HIT,
    IS_COUNTED,
    IS_FILE_REQUEST,
    IS_REPLACED,
    VISIBLE_STATE,
    MapTaskQueries,
    limit_to_outside_maps,
)
from warrener_services.control_plane.db.queries.tasks import HAS_FAILED
from warrener_services.control_plane.db.rows.monitoring import (
    NO_RUN_END,
    FailedAttempt,
    FinishedTaskTimes,
    HiddenTaskCount,
    ReadyTaskCount,
    RecentRun,
    RunCandidate,
    RunEndPosition,
    RunFailure,
    RunProgressCounts,
    TimedTask,
)
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.rows.schedules import WorkflowDeploymentRow
from warrener_services.control_plane.db.scheduling_keys import decode_scheduling_key, encode_scheduling_key
from warrener_services.control_plane.db.tables import (
    IS_CANCELLED,
    IS_CONTINUED,
    IS_DELAYED,
    IS_FAILED,
    IS_IN_FLIGHT,
    IS_LINKED,
    IS_READY,
    IS_UNSUCCESSFUL,
    TASK_SORT_COLUMNS,
    alerts,
    attempts,
    build_creation_key,
    build_filter_key,
    maps,
    occurrences,
    runs,
    shards,
    tasks,
    to_microseconds,
)

MAX_EXAMINED_RUNS = 5_000
"""The maximum number of finished runs, and of unfinished runs, whose tasks one query examines."""
MAX_EXAMINED_TASKS = 100_000
"""The number of tasks after which a query examines no further runs."""
_MAX_RUNS_FOR_NAMES = 50_000
_SLICE_SIZE = 5_000
_MIN_SHARD_SHARE = 8
_MICROSECOND = timedelta(microseconds=1)
_INDEXED_RUN_STATES = {RunState.FAILED: IS_FAILED, RunState.CANCELLED: IS_CANCELLED}
MAX_COUNTED_TASKS = 300
"""The default for the number of tasks up to which the progress of a run is counted task by task."""
_MAX_DESCRIBED_FAILURES = 20
_MESSAGE_END_CHARS = 600
_IS_MAP = exists().where(maps.c.run == tasks.c.run, maps.c.n == tasks.c.n).correlate(tasks)
_IS_RUNNING = VISIBLE_STATE == TaskState.RUNNING
_HAS_FAILED_STATE = tasks.c.state.in_(sorted(COUNTS_AS_FAILED))
_IS_HANDLED = and_(_HAS_FAILED_STATE, tasks.c.excused.is_(True), tasks.c.policy.contains('"is_dynamic":true'))
_REPEATED_RUN_FIELDS = ("workflow", "logical_time", "project", "params", "finished_at")
_SELECT_LATER_SUCCESS: Select[RunId] = (
    select(runs.c.id)
    .where(*(runs.c[name] == bindparam(name) for name in _REPEATED_RUN_FIELDS[:-1]))
    .where(runs.c.state == RunState.SUCCEEDED, runs.c.finished_at > bindparam("finished_at"))
    .order_by(runs.c.accepted_at.desc())
    .limit(1)
)
_SELECT_ENDED = select(runs.c.finished_at).where(
    runs.c.finished_at >= bindparam("since"), runs.c.finished_at < bindparam("until")
)
_COUNT_CONTINUED = (
    _SELECT_ENDED.with_only_columns(runs.c.state, func.count()).where(IS_CONTINUED).group_by(runs.c.state)
)
_SELECT_RECENT_RUNS = (
    select_fields(runs, RecentRun)
    .where(build_filter_key(runs.c.workflow) == bindparam("workflow"), runs.c.latest_run.is_(None))
    .order_by(build_filter_key(build_creation_key(runs.c.id)).desc())
    .limit(LIMIT_PARAMETER)
)


class MonitoringQueries(BaseQueries):
    """Read-only queries for the users who monitor an installation."""

    def iter_by_end_time(
        self,
        states: Collection[str] = (),
        since: datetime | None = None,
        until: datetime | None = None,
        before: RunEndPosition | None = None,
        expected: int = MAX_EXAMINED_RUNS,
    ) -> Iterator[RunEndPosition]:
        """Yield the unfinished runs, newest first, and then the finished runs, latest end first.

        Args:
            states: The states that the caller is interested in. Runs in other states may be yielded too.
            since: The earliest end time.
            until: The time before which the runs must have ended. It excludes unfinished runs.
            before: The position after which to continue.
            expected: About how many runs the caller will take. Fewer are then read in advance.
        """
        size = min(expected, _SLICE_SIZE)
        if before is None or before.is_unfinished:
            if until is None and not (states and FINAL_RUN_STATES.issuperset(states)):
                has_finished = not states or not FINAL_RUN_STATES.isdisjoint(states)
                as_of, ended = self._list_ended_meanwhile(before, since) if has_finished else (NO_RUN_END, [])
                yield from merge(self._iter_unfinished(before, size, as_of), ended, reverse=True)
                until = as_of + _MICROSECOND
            before = None
        if not states or RunState.SUCCEEDED in states:
            yield from self._iter_finished(since, until, before, size, None)
        else:
            conditions = [condition for state, condition in _INDEXED_RUN_STATES.items() if state in states]
            yield from merge(
                *(self._iter_finished(since, until, before, size, item) for item in conditions), reverse=True
            )

    def get_latest_end(self) -> datetime:
        """Return the latest time at which a run has ended, or a time before all runs if none has."""
        in_shard = select(func.max(runs.c.finished_at))
        in_shard = in_shard.where(runs.c.shard == shards.c.shard, runs.c.finished_at.is_not(None))
        return self._connection.scalar(select(func.max(in_shard.scalar_subquery())).select_from(shards)) or NO_RUN_END

    def _list_ended_meanwhile(
        self, before: RunEndPosition | None, since: datetime | None
    ) -> tuple[datetime, list[RunEndPosition]]:
        """Return `as_of` for a list, and its remaining runs that have ended since then, positioned as if unfinished.

        If too many runs have ended, the list continues in the current order, and may repeat some of them.
        """
        if before is not None:
            query = select(*runs.c["accepted_at", "id"]).limit(MAX_EXAMINED_RUNS + 1)
            first_end = max(before.as_of + _MICROSECOND, since or NO_RUN_END)
            query = query.where(runs.c.shard.in_(self._shards), runs.c.finished_at >= first_end)
            ended = self._list_positions(query, before.as_of)
            if len(ended) <= MAX_EXAMINED_RUNS:
                return before.as_of, sorted((position for position in ended if position < before), reverse=True)
        return self.get_latest_end(), []

    def _iter_unfinished(self, before: RunEndPosition | None, size: int, as_of: datetime) -> Iterator[RunEndPosition]:
        """Yield unfinished runs, newest first, reading at most `size` at a time."""
        while True:
            found = self._list_positions(build_select_unfinished(before).limit(size), as_of)
            yield from found
            if len(found) < size:
                return
            before = found[-1]

    def _iter_finished(
        self,
        since: datetime | None,
        until: datetime | None,
        before: RunEndPosition | None,
        size: int,
        state_condition: TextClause | None,
    ) -> Iterator[RunEndPosition]:
        """Yield finished runs, latest first, reading at most `size` at a time."""
        while True:
            if state_condition is None:
                query = self._build_select_slice(since, until, before, size)
            else:
                query = build_select_finished(since, until, before).where(state_condition)
            if not (found := self._list_positions(query.limit(size))):
                return
            yield from found
            before = found[-1]

    def _build_select_slice(
        self, since: datetime | None, until: datetime | None, before: RunEndPosition | None, size: int
    ) -> AnySelect:
        """Return a query for the finished runs of all shards in the next time slice, which has about `size` runs."""
        share = max(_MIN_SHARD_SHARE, size // max(1, len(self._shards)))
        last_of_share = build_select_finished(since, until, before).with_only_columns(runs.c.finished_at)
        last_of_share = last_of_share.where(runs.c.shard == shards.c.shard).offset(share).limit(1)
        last_of_share = self._filter_visible(last_of_share, runs.c.project)
        slice_start = self._connection.scalar(select(func.max(last_of_share.scalar_subquery())).select_from(shards))
        return build_select_finished(slice_start or since, until, before).where(runs.c.shard.in_(self._shards))

    @cached_property
    def _shards(self) -> tuple[int, ...]:
        return to_shard_tuple(self._connection.scalars(select(shards.c.shard)).all())

    def _list_positions(self, query: AnySelect, as_of: datetime | None = None) -> list[RunEndPosition]:
        """Return the positions for a query of times and IDs. With `as_of`, they are those of unfinished runs."""
        rows = self._connection.execute(self._filter_visible(query, runs.c.project)).all()
        return [RunEndPosition(as_of is not None, at, run, as_of or NO_RUN_END) for at, run in rows]

    def _add_sizes(self, positions: Sequence[RunEndPosition]) -> list[RunCandidate]:
        """Read the numbers of tasks of some runs. The queries for positions leave them out, to read only an index."""
        keys = (get_creation_key(position.run) for position in positions)
        sizes = self._fetch_dict(
            select(runs.c.id, runs.c.tasks).where(self._is_in(build_creation_key(runs.c.id), keys))
        )
        return [RunCandidate(position, sizes.get(position.run, 0)) for position in positions]

    def count_progress(
        self, rows: Collection[RunRow], max_tasks: int = MAX_COUNTED_TASKS
    ) -> dict[RunId, RunProgressCounts]:
        """Count the tasks of each run, for its progress.

        A map counts as its items. The tasks that read a map's items are left out, and so are those that had nothing to
        run, such as switches. The task that publishes files counts, because a run would otherwise look complete while
        that task is running, or after it has failed.

        That requires reading each task other than the items. If a run has more than `max_tasks` of those, its counts
        come from its counters and from indexes instead. Only maps are left out there.
        """
        ids = [run.id for run in rows]
        if not ids:
            return {}
        map_queries = MapTaskQueries(self._connection)
        map_rows = map_queries.list_with_items(*ids)
        item_counts = Counter[RunId]()
        for row in map_rows:
            item_counts[row.run] += row.created
        small = {run.id for run in rows if run.task_count - item_counts[run.id] <= max_tasks}
        counts = dict.fromkeys(ids, RunProgressCounts()) | self._count_top_level(small)
        counts |= self._read_counters({*ids} - small)
        for ref, items in map_queries.count_items([row for row in map_rows if row.run in small]).items():
            states = Counter(items.counts)
            failed = sum(states[state] for state in COUNTS_AS_FAILED)
            running = states[TaskState.RUNNING]
            counts[ref.run] += RunProgressCounts(states[TaskState.SUCCEEDED], states.total(), failed, running)
        for row in map_rows:
            counts[row.run] += RunProgressCounts(total=row.size - row.created)
        return counts

    def _count_top_level(self, ids: Collection[RunId]) -> dict[RunId, RunProgressCounts]:
        """Count the top-level tasks of these runs one by one, except for maps with items."""
        if not ids:
            return {}
        query, bound = _build_select_progress(self._dialect)
        counts = defaultdict[RunId, RunProgressCounts](RunProgressCounts)
        for run, *numbers in self._connection.execute(query, bound.bind_values(ids)):
            counts[run] += RunProgressCounts(*numbers)
        return counts

    def _read_counters(self, ids: Collection[RunId]) -> dict[RunId, RunProgressCounts]:
        """Count the tasks of these runs, except for maps with items, without reading the ordinary ones."""
        if not ids:
            return {}
        execute = self._connection.execute
        in_runs = self._is_in(tasks.c.run, ids)
        by_state = select(tasks.c.run, tasks.c.state, func.count(), func.count(case((_IS_HANDLED, 1))))
        by_state = by_state.where(in_runs, IS_UNSUCCESSFUL, ~IS_FILE_REQUEST, IS_COUNTED)
        states = defaultdict[RunId, Counter[str]](Counter)
        handled = Counter[RunId]()
        for run, state, number, handled_number in execute(by_state.group_by(tasks.c.run, tasks.c.state)):
            states[run][state] = number
            handled[run] += handled_number
        totals = {}
        shard_numbers = set()
        uncounted = select(func.count()).select_from(tasks).where(tasks.c.run == runs.c.id, ~IS_COUNTED)
        open_drivers = uncounted.where(tasks.c.n == 0, tasks.c.finished_at.is_(None)).scalar_subquery()
        open_timers = uncounted.where(tasks.c.n != 0, IS_DELAYED).scalar_subquery()
        visible = runs.c.tasks - func.coalesce(runs.c.hidden_tasks, 0)
        query = select(runs.c.id, runs.c.shard, visible, runs.c.unfinished - open_drivers - open_timers)
        query = query.where(self._is_in(runs.c.id, ids))
        for run, shard, total, unfinished in execute(query):
            states[run][TaskState.SUCCEEDED] = total - unfinished - states[run].total()
            totals[run] = total
            shard_numbers.add(shard)
        state_of_map = select(tasks.c.state).where(tasks.c.run == maps.c.run, tasks.c.n == maps.c.n).scalar_subquery()
        for run, state in execute(
            select(maps.c.run, state_of_map).where(self._is_in(maps.c.run, totals), maps.c.size > 0)
        ):
            states[run][state] -= 1
            totals[run] -= 1
        in_flight = select(tasks.c.run).where(IS_IN_FLIGHT, tasks.c.shard.in_(sorted(shard_numbers)), _IS_RUNNING)
        running = Counter(self._connection.scalars(in_flight.where(~IS_FILE_REQUEST, IS_COUNTED)))
        return {
            run: RunProgressCounts(
                max(0, states[run][TaskState.SUCCEEDED]),
                total,
                sum(states[run][state] for state in COUNTS_AS_FAILED) - handled[run],
                running[run],
                handled[run],
            )
            for run, total in totals.items()
        }

    def find_failure(self, run: RunId) -> RunFailure | None:
        """Return the earliest failure that counts against a run, looking inside its maps."""
        return self.find_failures([run]).get(run)

    def find_failures(self, ids: Collection[RunId]) -> dict[RunId, RunFailure]:
        """Do what `find_failure` does for several runs."""
        if not ids:
            return {}
        query, bound = _build_select_first_failures(self._dialect)
        numbers = self._connection.execute(query, bound.bind_values(ids)).all()
        refs = [TaskRef(run, n) for run, *candidates in numbers for n in candidates if n is not None]
        query, bound = _build_select_failed_tasks(self._dialect)
        rows = {(row.run, row.n): row for row in self._connection.execute(query, bound.bind(refs))}
        first = []
        for run, top_level, item_number in numbers:
            if (task := rows.get((run, top_level))) is not None:
                item = rows.get((run, item_number))
                is_item_first = item and item.finished_at and task.finished_at and item.finished_at <= task.finished_at
                first.append(item if item and is_item_first else task)
        found = self._find_rejections({*ids} - {task.run for task in first})
        for task in first:
            found[task.run] = RunFailure(str(task.name), str(task.cause or task.state), str(task.message or ""))
        return found

    def describe_failures(self, run: RunId) -> list[str]:
        """Return a line for each failure that counts against a run, so that an application's user can correct all."""
        query = select(*tasks.c["n", "parent", "name", "state", "cause", "message"])
        query = query.where(tasks.c.run == run, HAS_FAILED).order_by(tasks.c.n + 0).limit(_MAX_DESCRIBED_FAILURES + 1)
        top_level = self._connection.execute(query.where(*_build_top_level_conditions())).all()
        items = self._connection.execute(query.where(*_build_item_conditions())).all()
        maps = {item.parent for item in items}
        rows = [row for row in (*top_level, *items) if row.n not in maps]
        names = self._spell_out_numbers(run, [str(row.name) for row in rows])
        failures = [
            RunFailure(name, str(row.cause or row.state), str(row.message or ""))
            for name, row in zip(names, rows, strict=True)
        ]
        lines = [*dict.fromkeys(one.describe_for_user() for one in failures or self._find_rejections([run]).values())]
        is_partial = len(rows) > _MAX_DESCRIBED_FAILURES
        return [*lines[:_MAX_DESCRIBED_FAILURES], "Further steps have failed too."] if is_partial else lines

    def _spell_out_numbers(self, run: RunId, names: Sequence[str]) -> list[str]:
        """Write an index as in `fit[item 1]` for `fit[0]`, and a number from the user's data as in `fit[no. 17]`.

        A number is taken for an index if the same map also has the item 0, and the neighbour of that number. The
        item 0 without a neighbour is usually the only one, and needs no number.
        """
        matches = [re.fullmatch(r"^(.+)\[([0-9]{1,18})\]", name) for name in names]
        siblings = {one[0]: {f"{one[1]}[0]", f"{one[1]}[{abs(int(one[2]) - 1)}]"} for one in matches if one}
        if not siblings:
            return [*names]
        is_sibling = self._is_in(tasks.c.name, set[str]().union(*siblings.values()))
        existing = {*self._connection.scalars(select(tasks.c.name).where(tasks.c.run == run, is_sibling))}
        spelled = []
        for name, match in zip(names, matches, strict=True):
            if match is None:
                spelled.append(name)
            elif siblings[name] <= existing:
                spelled.append(f"{match[1]}[item {int(match[2]) + 1}]")
            elif match[2] == "0":
                spelled.append(match[1])
            else:
                spelled.append(f"{match[1]}[no. {match[2]}]")
        return spelled

    def _find_rejections(self, ids: Collection[RunId]) -> dict[RunId, RunFailure]:
        """Return why each of these runs could not be planned, for those that could not."""
        if not ids:
            return {}
        by_incident = {build_incident_key(AlertKind.TASK_FAILED, run): run for run in ids}
        query = select(alerts.c.incident, alerts.c.text).where(self._is_in(alerts.c.incident, by_incident))
        reasons = self._fetch_dict(query.order_by(alerts.c.id))
        return {by_incident[key]: RunFailure("", "rejected", text) for key, text in reasons.items()}

    def find_later_success(self, run: RunRow) -> RunId | None:
        """Return a run that succeeded after `run` ended, with the same logical time and parameters."""
        if run.logical_time is None or run.finished_at is None:
            return None
        return self._connection.scalar(
            _SELECT_LATER_SUCCESS, {name: getattr(run, name) for name in _REPEATED_RUN_FIELDS}
        )

    def count_finished_runs(self, since: datetime, until: datetime, limit: int) -> dict[RunState, int] | None:
        """Count the runs that ended in a time range by state, or return `None` if there are more than `limit`.

        A chain counts once, as its latest run. The others are subtracted, so that each count reads only an index.
        """
        bound = {"since": since, "until": until, "limit": limit + 1}
        total, failed, cancelled = self._connection.execute(self._count_finished_query, bound).one()
        if total > limit:
            return None
        continued = self._fetch_dict(self._filter_visible(_COUNT_CONTINUED, runs.c.project), bound)
        counts = {
            RunState.SUCCEEDED: total - failed - cancelled,
            RunState.FAILED: failed,
            RunState.CANCELLED: cancelled,
        }
        return {state: max(0, number - continued.get(state, 0)) for state, number in counts.items()}

    @cached_property
    def _count_finished_query(self) -> AnySelect:
        return _build_count_finished(self._filter_visible(_SELECT_ENDED, runs.c.project), self._shards)

    def count_unfinished_by_workflow(self) -> Counter[str]:
        """Count the unfinished runs of each workflow."""
        # OFFSET keeps the database from merging the queries, and then reading all runs in the order of their workflows.
        query = select(runs.c.workflow).where(runs.c.finished_at.is_(None)).offset(0)
        unfinished = self._filter_visible(query, runs.c.project).subquery()
        return Counter(self._fetch_dict(select(unfinished.c.workflow, func.count()).group_by(unfinished.c.workflow)))

    def list_workflow_names(self, limit: int) -> Sequence[str]:
        """Return the names of the workflows that have runs. It needs one index lookup per workflow, not per run.

        No index has the workflows of a project, so a limited transaction examines each project's latest runs instead.
        """
        if self.visible_projects is not None:
            latest = select(runs.c.workflow).order_by(build_filter_key(build_creation_key(runs.c.id)).desc())
            names = set[str]()
            for project in self.visible_projects:
                rows = latest.where(build_filter_key(runs.c.project) == project).limit(_MAX_RUNS_FOR_NAMES).subquery()
                names.update(self._connection.scalars(select(rows).distinct()))
            return sorted(names, key=str)[:limit]
        found = select(func.min(runs.c.workflow).label("name")).cte("found", recursive=True)
        following = select(func.min(runs.c.workflow)).where(runs.c.workflow > found.c.name).scalar_subquery()
        found = found.union_all(select(following).where(found.c.name.is_not(None)))
        return self._connection.scalars(select(found.c.name).where(found.c.name.is_not(None)).limit(limit)).all()

    def list_run_projects(self) -> Sequence[str]:
        """Return the visible projects that have runs. It needs one index lookup per project."""
        project = build_filter_key(runs.c.project)
        found = select(func.min(project).label("name")).cte("found", recursive=True)
        following = select(func.min(project)).where(project > found.c.name).scalar_subquery()
        found = found.union_all(select(following).where(found.c.name.is_not(None)))
        return [*filter(self.is_visible, self._connection.scalars(select(found).where(found.c.name.is_not(None))))]

    def list_recent_runs(self, workflow: str, limit: int) -> Sequence[RecentRun]:
        """Return the newest runs of a workflow, without those that a linked run continues."""
        query = self._filter_visible(_SELECT_RECENT_RUNS, runs.c.project)
        return self._fetch_all(RecentRun, query, {"workflow": workflow, "limit": limit})

    def count_ready(self) -> Sequence[ReadyTaskCount]:
        """Count the ready tasks by shard and scheduling key. For all projects, this reads only `tasks_ready`."""
        group = tasks.c.shard, tasks.c.scheduling_key
        query = select(*group, func.count(), func.min(tasks.c.ready_at)).where(IS_READY).group_by(*group)
        rows = self._connection.execute(self._filter_visible(query, tasks.c.project))
        return [ReadyTaskCount(shard, decode_scheduling_key(key), *rest) for shard, key, *rest in rows]

    def find_first_ready(self, count: ReadyTaskCount) -> TaskRef | None:
        """Return the first of the visible tasks that `count_ready` has counted together."""
        query = select(tasks.c.run, tasks.c.n).order_by(*map(text, TASK_SORT_COLUMNS)).limit(1)
        query = query.where(
            IS_READY, tasks.c.shard == count.shard, tasks.c.scheduling_key == encode_scheduling_key(count.key)
        )
        return next(iter(self._fetch_all(TaskRef, self._filter_visible(query, tasks.c.project))), None)

    def count_hidden_tasks(self) -> Sequence[HiddenTaskCount]:
        """Count the tasks that `count_ready` and `count_in_flight` leave out. A pair can occur several times."""
        if self.visible_projects is None:
            return []
        group = tasks.c.project, tasks.c.scheduling_key
        query = select(*group, func.count()).group_by(tasks.c.shard, *reversed(group))
        query = query.where(tasks.c.project.not_in(sorted(self.visible_projects)))
        return [
            HiddenTaskCount(project, decode_scheduling_key(key), in_flight, number)
            for in_flight, condition in ((False, IS_READY), (True, IS_IN_FLIGHT))
            for project, key, number in self._connection.execute(query.where(condition))
        ]

    def count_in_flight(self) -> Sequence[tuple[SchedulingKey, str, int]]:
        """Return the numbers of the tasks in flight by scheduling key and state. A pair can occur several times."""
        group = tasks.c.scheduling_key, tasks.c.state
        query = select(*group, func.count()).where(IS_IN_FLIGHT).group_by(tasks.c.shard, *group)
        rows = self._connection.execute(self._filter_visible(query, tasks.c.project))
        return [(decode_scheduling_key(key), state, number) for key, state, number in rows]

    def list_failed_attempts(self, since: datetime, limit: int) -> Sequence[FailedAttempt]:
        """Return the latest attempts that failed or were lost on a worker, whether or not they were retried."""
        is_same_task = tasks.c.run == attempts.c.run, tasks.c.n == attempts.c.n
        names = (select(tasks.c[name]).where(*is_same_task).scalar_subquery() for name in ("workflow", "name"))
        earlier = select(
            attempts.c.run, *names, *attempts.c["worker", "ended_at", "cause"], shorten_message(attempts.c.message)
        )
        earlier = earlier.where(
            attempts.c.ended_at >= since,
            attempts.c.worker.is_not(None),
            attempts.c.cause != FailureCause.CANCELLED,
            ~exists().where(*is_same_task, IS_FILE_REQUEST),
            (attempts.c.cause != FailureCause.LOST) | attempts.c.started_at.is_not(None),
        )
        final = select(
            *tasks.c["run", "workflow", "name", "worker", "finished_at", "cause"], shorten_message(tasks.c.message)
        )
        final = final.where(IS_FAILED, tasks.c.finished_at >= since, tasks.c.worker.is_not(None), ~IS_FILE_REQUEST)
        earlier = self._filter_visible(earlier, select(tasks.c.project).where(*is_same_task).scalar_subquery())
        final = self._filter_visible(final, tasks.c.project)
        found = [
            *self._fetch_all(FailedAttempt, earlier.order_by(attempts.c.ended_at.desc()).limit(limit)),
            *self._fetch_all(FailedAttempt, final.order_by(tasks.c.finished_at.desc()).limit(limit)),
        ]
        return sorted(found, key=lambda attempt: attempt.at, reverse=True)[:limit]

    def count_successes_by_worker(self, since: datetime) -> tuple[dict[str, int], set[RunId]]:
        """Count the attempts that have succeeded at or after `since`, by worker, and return the runs that were read.

        No index has the workers of succeeded tasks, so only the latest runs are examined.
        """
        ids, _ = self._list_latest(None, since)
        succeeded = select(tasks.c.worker).where(
            self._is_in(tasks.c.run, ids),
            tasks.c.state == TaskState.SUCCEEDED,
            tasks.c.finished_at >= since,
            tasks.c.worker.is_not(None),
            ~IS_CACHE_HIT,
            ~IS_FILE_REQUEST,
        )
        rows = succeeded.limit(2 * MAX_EXAMINED_TASKS).subquery()
        return self._fetch_dict(select(rows.c.worker, func.count()).group_by(rows.c.worker)), {*ids}

    def list_manual_successes(self, deployed: WorkflowDeploymentRow) -> list[tuple[RunId, datetime | None, str]]:
        """Return the ID, logical time and JSON parameters of a workflow's successful runs that users started.

        Only the workflow's latest runs are examined.
        """
        triggered = select(occurrences.c.run).where(
            occurrences.c.schedule == deployed.schedule, occurrences.c.origin_type == "manual"
        )
        latest = [
            row.id for query in build_select_by_workflow(deployed.workflow) for row in self._connection.execute(query)
        ]
        is_match = and_(
            runs.c.project == deployed.project,
            runs.c.state == RunState.SUCCEEDED,
            runs.c.is_backfill.is_not(True),
            runs.c.origin_type.is_(None) | runs.c.id.in_(triggered),
        )
        query = select(*runs.c["id", "logical_time", "params"]).where(self._is_in(runs.c.id, latest), is_match)
        return [(run, at, params) for run, at, params in self._connection.execute(query.order_by(runs.c.accepted_at))]

    def list_longest_tasks(
        self, states: Collection[TaskState], workflow: str | None, now: datetime, limit: int
    ) -> tuple[list[TimedTask], bool]:
        """Return the tasks that have been in these states longest, and whether all relevant runs were examined.

        All tasks in flight are examined. Other unfinished tasks come from the oldest unfinished runs, and finished
        tasks from the latest runs.
        """
        accepted_at = select(runs.c.accepted_at).where(runs.c.id == tasks.c.run).scalar_subquery()
        since = case(
            (tasks.c.finished_at.is_not(None), tasks.c.started_at),
            (tasks.c.state == TaskState.READY, tasks.c.ready_at),
            (tasks.c.state == TaskState.DISPATCHED, tasks.c.dispatched_at),
            else_=func.coalesce(tasks.c.started_at, tasks.c.dispatched_at, tasks.c.ready_at, accepted_at),
        )
        end = func.coalesce(type_coerce(tasks.c.finished_at, BigInteger), to_microseconds(now))
        query = (
            select(
                *tasks.c["run", "workflow", "name", "state"],
                tasks.c.attempt - tasks.c.uncounted_attempts,
                tasks.c.worker,
                type_coerce(since, tasks.c.started_at.type),
                tasks.c.finished_at,
            )
            .where(~IS_REPLACED, ~IS_FILE_REQUEST, *(() if workflow is None else (tasks.c.workflow == workflow,)))
            .order_by((end - type_coerce(since, BigInteger)).desc().nulls_last(), tasks.c.run, tasks.c.n)
            .limit(limit)
        )
        query = self._filter_visible(query, tasks.c.project)
        scopes: list[tuple[Collection[TaskState], Any]] = [(IN_FLIGHT_STATES.intersection(states), IS_IN_FLIGHT)]
        is_complete = True
        for group, list_runs in (
            ({*states} - IN_FLIGHT_STATES - FINAL_TASK_STATES, self._list_oldest_unfinished),
            (FINAL_TASK_STATES.intersection(states), self._list_latest),
        ):
            if group:
                ids, has_all = list_runs(workflow)
                scopes.append((group, self._is_in(tasks.c.run, ids)))
                is_complete &= has_all
        found = [
            task
            for group, scope in scopes
            if group
            for task in self._fetch_all(TimedTask, query.where(scope, tasks.c.state.in_(sorted(group))))
        ]
        found.sort(key=lambda task: (task.since is None, task.since and task.since - (task.finished_at or now)))
        return found[:limit], is_complete

    def list_task_times(
        self, workflow: str | None, since: datetime | None
    ) -> tuple[list[FinishedTaskTimes], int, bool]:
        """Return the tasks and map items of the latest runs that succeeded or failed at or after `since`.

        A chain counts as one run, with the latest execution of each task.

        Returns:
            The tasks, the number of their runs, and whether no tasks were left out.
        """
        ids, is_complete = self._list_latest(workflow, since)
        started = type_coerce(tasks.c.started_at, BigInteger)
        query = select(
            *tasks.c["run", "workflow", "name", "state"],
            tasks.c.flags.bitwise_and(int(TaskFlag.CACHE_HIT)),
            type_coerce(tasks.c.finished_at, BigInteger) - started,
            started - type_coerce(tasks.c.ready_at, BigInteger),
        ).where(
            self._is_in(tasks.c.run, ids),
            tasks.c.state.in_([TaskState.SUCCEEDED, *sorted(COUNTS_AS_FAILED)]),
            ~_IS_MAP,
            ~IS_REPLACED,
            ~IS_FILE_REQUEST,
        )
        if since is not None:
            query = query.where(tasks.c.finished_at >= since)
        rows: Sequence[Any] = self._connection.execute(query.limit(2 * MAX_EXAMINED_TASKS)).all()
        is_complete &= len(rows) < 2 * MAX_EXAMINED_TASKS
        first_runs = self._fetch_dict(select(*runs.c["id", "first_run"]).where(IS_LINKED, self._is_in(runs.c.id, ids)))
        found: dict[tuple[RunId, str], FinishedTaskTimes] = {}
        if first_runs:
            rows = sorted(rows, key=lambda row: get_creation_key(row.run))
        for run, flow, name, state, hit, ran_us, queued_us in rows:
            key = first_runs.get(run, run), name
            has_failed = state != TaskState.SUCCEEDED
            if not hit or key not in found or found[key].has_failed:
                found[key] = FinishedTaskTimes(flow, name, has_failed, bool(hit), _to_s(ran_us), _to_s(queued_us))
        return [*found.values()], len({chain for chain, _ in found}), is_complete

    def _list_oldest_unfinished(self, workflow: str | None) -> tuple[list[RunId], bool]:
        """Return the oldest unfinished runs that have tasks, and whether these are all of them."""
        query = build_select_unfinished(None).where(runs.c.tasks > 0).order_by(None).order_by(runs.c.accepted_at)
        query = query if workflow is None else query.where(runs.c.workflow == workflow)
        found = self._add_sizes(self._list_positions(query.limit(MAX_EXAMINED_RUNS + 1), NO_RUN_END))
        ids = _take_within_budget(found[:MAX_EXAMINED_RUNS])
        return ids, len(ids) == len(found)

    def _list_latest(self, workflow: str | None, since: datetime | None = None) -> tuple[list[RunId], bool]:
        """Return the unfinished runs and the latest that ended at or after `since`, and whether these are all."""
        unfinished, is_complete = self._list_oldest_unfinished(workflow)
        if workflow is None:
            finished = self._add_sizes([*islice(self.iter_by_end_time(FINAL_RUN_STATES, since), MAX_EXAMINED_RUNS + 1)])
        else:
            finished = []
            for query in build_select_by_workflow(workflow):
                rows = self._connection.execute(self._filter_visible(query, runs.c.project)).all()
                matching = [row for row in rows if row.finished_at and (since is None or row.finished_at >= since)]
                finished += [RunCandidate(RunEndPosition(False, at, run), number) for at, run, number in matching]
                # If the oldest run that was read ended before `since`, then so have practically all older ones.
                is_complete &= len(rows) <= MAX_EXAMINED_RUNS or (since is not None and rows[-1] not in matching[-1:])
            finished.sort(reverse=True)
        ids = _take_within_budget(finished[:MAX_EXAMINED_RUNS])
        return [*unfinished, *ids], is_complete and len(ids) == len(finished)


@lru_cache
def _build_select_progress(dialect: str) -> tuple[Executable, SqlRowListParameter]:
    """Return a query for the ID of each of the bound runs, followed by the fields of `RunProgressCounts`."""
    has_succeeded = tasks.c.state == TaskState.SUCCEEDED
    has_items = exists().where(maps.c.run == tasks.c.run, maps.c.n == tasks.c.n, maps.c.size > 0).correlate(tasks)
    is_overridden = tasks.c.flags.bitwise_and(int(TaskFlag.OVERRIDDEN)) != 0
    is_empty = and_(has_succeeded, tasks.c.attempt == 0, ~IS_CACHE_HIT, ~is_overridden)
    succeeded, failed, running, handled = (
        func.count(case((condition, 1))) for condition in (has_succeeded, _HAS_FAILED_STATE, _IS_RUNNING, _IS_HANDLED)
    )
    query = select(tasks.c.run, succeeded, func.count(), failed - handled, running, handled)
    query = query.where(tasks.c.parent.is_(None), ~has_items, ~is_empty, IS_COUNTED)
    return limit_to_outside_maps(dialect, query.group_by(tasks.c.run))


@lru_cache
def _build_select_first_failures(dialect: str) -> tuple[AnySelect, SqlRowListParameter]:
    """Return a query for each bound run, with the numbers of its first failed task and its first failed map item."""
    bound = build_text_parameter(dialect)
    # The sums keep the database from reading the tasks of the run, or of all runs, in this order until one matches.
    order = type_coerce(tasks.c.finished_at, BigInteger) + 0, tasks.c.n + 0
    failed = select(tasks.c.n).where(tasks.c.run == bound.table.c.text, HAS_FAILED).order_by(*order).limit(1)
    top_level = failed.where(*_build_top_level_conditions())
    item = failed.where(*_build_item_conditions())
    return select(bound.table.c.text, top_level.scalar_subquery(), item.scalar_subquery()), bound


def _build_top_level_conditions() -> list[ColumnElement[bool]]:
    """Return the conditions under which a failed task outside of maps counts against its run."""
    return [tasks.c.parent.is_(None), tasks.c.excused.is_not(True)]


def _build_item_conditions() -> list[ColumnElement[Any]]:
    """Return the conditions under which a failed item counts against its run. Those of other maps were tolerated."""
    parent = tasks.alias("map_task")
    has_map_failed = parent.c.state.in_(sorted(COUNTS_AS_FAILED)) & parent.c.excused.is_not(True)
    of_map = select(has_map_failed).where(parent.c.run == tasks.c.run, parent.c.n == tasks.c.parent).correlate(tasks)
    return [of_map.scalar_subquery(), ~IS_REPLACED, ~IS_FILE_REQUEST]


@lru_cache
def _build_select_failed_tasks(dialect: str) -> tuple[AnySelect, SqlRowListParameter]:
    """Return a query for the bound tasks."""
    bound = build_task_refs_parameter(dialect)
    query = select(*tasks.c["run", "n", "name", "state", "cause", "finished_at", "message"])
    return query.join(bound.table, and_(tasks.c.run == bound.table.c.run, tasks.c.n == bound.table.c.n)), bound


@lru_cache
def _build_count_finished(ended: AnySelect, all_shards: tuple[int, ...]) -> AnySelect:
    """Return a query for the numbers of all, failed and cancelled runs among those that `ended` selects."""
    conditions = build_shard_condition(runs.c.shard, all_shards), IS_FAILED, IS_CANCELLED
    parts = (ended.where(condition).limit(LIMIT_PARAMETER).subquery() for condition in conditions)
    return select(*(select(func.count()).select_from(part).scalar_subquery() for part in parts))


def shorten_message(message: ColumnElement[str]) -> ColumnElement[str]:
    """Return the beginning and the end of a long message, which are all that `summarize_error` needs."""
    length = func.length(message)
    size = _MESSAGE_END_CHARS
    ends = func.substr(message, 1, size, type_=Text).concat("\n").concat(func.substr(message, length - size))
    return case((length > 2 * size, ends), else_=message)


def _to_s(microseconds: int | None) -> float | None:
    return None if microseconds is None else max(0, microseconds) / 1e6


def _take_within_budget(candidates: Sequence[RunCandidate]) -> list[RunId]:
    """Return the IDs of the first runs, up to and including the one whose tasks reach `MAX_EXAMINED_TASKS`."""
    ids = list[RunId]()
    total = 0
    for position, number in candidates:
        if total >= MAX_EXAMINED_TASKS:
            break
        ids.append(position.run)
        total += number
    return ids


def _select_slice(moment: ColumnElement[datetime], before: RunEndPosition | None) -> AnySelect:
    query = select(moment, runs.c.id).order_by(moment.desc(), runs.c.id.desc()).limit(_SLICE_SIZE)
    return query if before is None else query.where(tuple_(moment, runs.c.id) < (before.at, before.run))


def build_select_unfinished(before: RunEndPosition | None) -> AnySelect:
    """Return a query for the next unfinished runs, newest first. It uses the index `runs_open`."""
    return _select_slice(runs.c.accepted_at, before).where(runs.c.finished_at.is_(None))


def build_select_finished(since: datetime | None, until: datetime | None, before: RunEndPosition | None) -> AnySelect:
    """Return a query for the next finished runs, latest first. To use an index, add `IS_FAILED` or the shards."""
    if before is not None and until is not None:  # With two upper bounds, the database may search from the wrong one.
        before, until = (before, None) if before.at < until else (None, until)
    query = _select_slice(runs.c.finished_at, before).where(runs.c.finished_at.is_not(None))
    if since is not None:
        query = query.where(runs.c.finished_at >= since)
    return query if until is None else query.where(runs.c.finished_at < until)


def build_select_by_workflow(workflow: str) -> list[AnySelect]:
    """Return the queries for a workflow's latest runs without and with a logical time. They use `runs_times`."""
    query = select(*runs.c["finished_at", "id", "tasks"]).where(runs.c.workflow == workflow)
    query = query.order_by(runs.c.logical_time.desc(), runs.c.accepted_at.desc()).limit(MAX_EXAMINED_RUNS + 1)
    return [query.where(runs.c.logical_time.is_(None)), query.where(runs.c.logical_time.is_not(None))]
