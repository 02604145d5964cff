"""SQL queries for tasks, their dependencies, their earlier attempts, and their average run times."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from dataclasses import asdict
from datetime import datetime, timedelta
from functools import lru_cache
from operator import attrgetter
from typing import Any, Literal

from pydantic import TypeAdapter
from sqlalchemy import (
    BigInteger,
    BindParameter,
    ColumnElement,
    Executable,
    Integer,
    LargeBinary,
    and_,
    bindparam,
    case,
    exists,
    func,
    literal,
    literal_column,
    or_,
    select,
    text,
    true,
    tuple_,
    type_coerce,
    union_all,
)

from warrener.model.ids import RunId, TaskRef, WorkerName, get_creation_key, get_run_shard
from warrener.model.run_states import COUNTS_AS_FAILED
from warrener.model.task_kinds import MAP_GROUP_SUFFIX, TaskKind
from warrener.model.task_states import (
    AWAITED_RUN_FAILED,
    FINAL_TASK_STATES,
    IN_FLIGHT_STATES,
    DeferredWaitType,
    TaskFlag,
    TaskRole,
    TaskState,
)
from warrener.scheduling.joins import EdgeCondition
from warrener.scheduling.ordering import HeldSortKey, TaskSortKey
from warrener.scheduling.resource_suggestions import (
    HISTORY_DAYS,
)
from warrener.scheduling.scheduling_key import SchedulingKey
from warrener.scheduling.task_policy import parse_policy
from warrener.scheduling.wait_state import INITIAL_WAIT_STATE, parse_wait_state
from warrener_services.control_plane.db.queries import ready_queues
from warrener_services.control_plane.db.queries.base import (
    LIMIT_PARAMETER,
    AnyRow,
    AnySelect,
    BaseQueries,
    Parameters,
    SqlRowListParameter,
    build_in_condition,
    build_shard_condition,
    build_task_refs_parameter,
    build_text_parameter,
    to_shard_tuple,
)
from warrener_services.control_plane.db.queries.map_tasks import (
    IS_CACHE_HIT,
    IS_COUNTED,
    IS_FILE_REQUEST,
    IS_HELPER,
    IS_HIDDEN,
    IS_REPLACED,
    VISIBLE_STATE,
    MapTaskQueries,
    limit_to_outside_maps,
)
from warrener_services.control_plane.db.rows.runs import RunExclusionFilter, RunRow
from warrener_services.control_plane.db.rows.tasks import (
    LARGE_COLUMNS,
    AttemptUsageRow,
    EndedAttemptRow,
    GroupMembers,
    PilotRow,
    TaskChangeCursor,
    TaskDurationRow,
    TaskFilter,
    TaskOutputRow,
    TaskRow,
)
from warrener_services.control_plane.db.scheduling_keys import decode_scheduling_key, encode_scheduling_key
from warrener_services.control_plane.db.tables import (
    IS_DELAYED,
    IS_HELD,
    IS_IN_FLIGHT,
    IS_READY,
    IS_UNSUCCESSFUL,
    attempts,
    build_creation_key,
    get_field_names,
    logs,
    maps,
    needs,
    pilots,
    resource_suggestions,
    restore_points,
    run_times,
    tasks,
    to_microseconds,
    usage,
)
from warrener_services.control_plane.db.tables import shards as all_shards
from warrener_services.control_plane.rules.stored_spec import StoredSpec

_SELECT_PILOTS = select(pilots).where(pilots.c.run == bindparam("run"))
_COLUMN_NAMES = get_field_names(TaskRow)
_COLUMNS = tuple(tasks.c[name] for name in _COLUMN_NAMES)
_SMALL_COLUMNS = _COLUMNS[: -len(LARGE_COLUMNS)]
_OMITTED_FROM_LISTS = {"spec": "''", "wait_state": "NULL"}
_LIST_COLUMNS = (
    *(
        literal_column(_OMITTED_FROM_LISTS[column.name]) if column.name in _OMITTED_FROM_LISTS else column
        for column in _SMALL_COLUMNS
    ),
    tasks.c.message,
)
_SELECT_SMALL = select(*_SMALL_COLUMNS)
"""A query for tasks without their `message` and `output` columns, which can be large."""
_NEXT_HELD_GROUPS = select(func.min(tasks.c.groups)).where(
    tasks.c.run == bindparam("run"), IS_HELD, tasks.c.groups > bindparam("after")
)
_SELECT_HELD = (
    select(tasks.c.groups, *_SMALL_COLUMNS)
    .where(
        tasks.c.run == bindparam("run"), IS_HELD, tasks.c.groups == _NEXT_HELD_GROUPS.correlate(None).scalar_subquery()
    )
    .order_by(*(tasks.c[name] for name in HeldSortKey._fields))
    .limit(LIMIT_PARAMETER)
)
_get_held_sort_key = attrgetter(*HeldSortKey._fields)
_SELECT_ATTEMPTS = (
    select(attempts)
    .where(attempts.c.run == bindparam("run"), attempts.c.n == bindparam("n"))
    .order_by(attempts.c.attempt)
)
_SELECT_BY_RUN = select(*_COLUMNS).where(tasks.c.run == bindparam("run")).order_by(tasks.c.n)
_parse_state = lru_cache(TaskState)  # Calling an enum is slow.
_parse_role = lru_cache(TaskRole)
_parse_flags = lru_cache(TaskFlag)
_MAX_SAMPLED_TASKS = 200
"""The size of a run up to which reading all of its tasks is cheaper than searching the indexes of its shard."""
_NAMES_ADAPTER = TypeAdapter(list[str])
_DISPLAY_ORDER = (
    TaskState.FAILED,
    TaskState.EXPIRED,
    TaskState.RUNNING,
    TaskState.SUSPENDED,
    TaskState.QUEUED,
    TaskState.DEFERRED,
    TaskState.UNREACHABLE,
    TaskState.CANCELLING,
    TaskState.DISPATCHED,
    TaskState.READY,
    TaskState.WAITING,
    TaskState.CANCELLED,
    TaskState.UPSTREAM_FAILED,
    TaskState.SKIPPED,
    TaskState.SUCCEEDED,
)
_DISPLAY_RANK = case(
    {state.value: n for n, state in enumerate(_DISPLAY_ORDER)}, value=tasks.c.state, else_=len(TaskState)
)
_COUNTS_AS_FAILED = tasks.c.state.in_(sorted(COUNTS_AS_FAILED))
IS_LISTED = and_(~IS_REPLACED, ~IS_HIDDEN)
"""The condition that users see a task."""
_IS_SPENT = ~IS_COUNTED & (tasks.c.n > 0) & tasks.c.state.in_([TaskState.SUCCEEDED, TaskState.CANCELLED])
"""A workflow function's timers, and its reads of the time and the state, matter only while they wait."""
_SELECT_FAILED_CHILDREN = select(*_COLUMNS).where(
    tasks.c.run == bindparam("run"), IS_UNSUCCESSFUL, _COUNTS_AS_FAILED, tasks.c.parent.is_not(None), IS_LISTED
)
_SELECT_FIRST_FAILED_CHILDREN = _SELECT_FAILED_CHILDREN.order_by(_DISPLAY_RANK, tasks.c.n).limit(LIMIT_PARAMETER)
HAS_FAILED = and_(
    IS_UNSUCCESSFUL,
    tasks.c.state.in_(sorted({*COUNTS_AS_FAILED, TaskState.UPSTREAM_FAILED})),
    (tasks.c.state != TaskState.UPSTREAM_FAILED) | (tasks.c.cause == AWAITED_RUN_FAILED),
)
"""`TaskRow.has_failed` in SQL, in a form that uses the index `tasks_unsuccessful`."""
_IS_OPEN = tasks.c.state.not_in(sorted({*FINAL_TASK_STATES, TaskState.CANCELLING}))
_STARTED_STATES = sorted({*TaskState} - FINAL_TASK_STATES - {TaskState.WAITING})

_CORRECT_READY_TIMES = text(
    "UPDATE tasks SET ready_at = ready_at - :ahead, queued_at = queued_at - :ahead, due_at = due_at - :ahead"
    " WHERE state = 'ready' AND shard IN :shards AND ready_at > :now"
).bindparams(bindparam("shards", expanding=True))
_CORRECT_RETRY_TIMES = text(
    "UPDATE tasks SET due_at = due_at - :ahead WHERE state = 'waiting' AND shard IN :shards AND due_at > :now"
    " AND EXISTS (SELECT 1 FROM attempts AS last WHERE last.run = tasks.run AND last.n = tasks.n"
    " AND last.attempt = tasks.attempt AND last.ended_at > :now)"
).bindparams(bindparam("shards", expanding=True))
"""These corrections apply only to start timeouts and retry delays that begin in the future.

Long ones that were set with a correct clock are left unchanged.
"""


class TaskQueries(BaseQueries):
    """Queries for tasks and their dependencies.

    A map item is replaced when its map gets a new list. Its row remains, but counts, pages, collapsed lists and lookups
    by name omit it.
    """

    def load(self, refs: Collection[TaskRef]) -> dict[TaskRef, TaskRow]:
        if not refs:
            return {}
        query, bound = _build_select_by_refs(self._dialect, _COLUMN_NAMES)
        return {row.ref: row for row in self._select(query, bound.bind(refs))}

    def find_driver(self, run: RunId) -> TaskRow | None:
        """Return a run's driver task, or None if it has none or is not expanded yet."""
        return next((row for row in self.load([TaskRef(run, 0)]).values() if row.kind == TaskKind.DRIVER), None)

    def list_by_run(self, run: RunId, *, collapse_maps: bool = False) -> Sequence[TaskRow]:
        """Return a run's tasks, sorted by number. With `collapse_maps`, map items are included only if they failed."""
        if not collapse_maps:
            return self._select(_SELECT_BY_RUN, {"run": run})
        rows = [*self._list_visible_top_level(run), *self._select(_SELECT_FAILED_CHILDREN, {"run": run})]
        return sorted(rows, key=lambda row: row.n)

    def _list_visible_top_level(self, run: RunId, limit: int | None = None) -> Sequence[TaskRow]:
        query, bound = _build_select_visible_top_level(self._dialect, has_limit=limit is not None)
        return self._select(query, {**bound.bind_values([run]), "limit": limit})

    def list_outputs(self, run_ids: Collection[RunId]) -> Sequence[TaskOutputRow]:
        """Return the outputs of the succeeded tasks of these runs, except map items, sorted by task number."""
        if not run_ids:
            return []
        query, bound = _build_select_outputs(self._dialect)
        return self._fetch_all(TaskOutputRow, query, bound.bind_values(run_ids))

    def get_output_length(self, run: RunId, numbers: range | None = None) -> int:
        """Return the total length in characters of the outputs of a run's tasks, or of those in `numbers`."""
        query = select(func.sum(func.length(tasks.c.output))).where(_build_run_condition(run, numbers))
        if numbers is None:
            query = query.where(~IS_REPLACED)
        return int(self._connection.scalar(query) or 0)

    def list_for_display(self, run: RunId, limit: int) -> Sequence[TaskRow]:
        """Return the tasks of a run that are most relevant to a user: failed tasks first, then running ones.

        Map items are included only if they failed.
        """
        failed_children = self._select(_SELECT_FIRST_FAILED_CHILDREN, {"run": run, "limit": limit})
        rows = [*self._list_visible_top_level(run, limit), *failed_children]
        return sorted(rows, key=lambda row: (_DISPLAY_ORDER.index(row.state), row.n))[:limit]

    def count_by_state(self, run: RunId) -> dict[str, int]:
        """Return the number of a run's tasks in each state, including the items of its maps."""
        counts, _ = self.count_outside_maps(run)
        maps_of_run = MapTaskQueries(self._connection)
        for items in maps_of_run.count_items(maps_of_run.list_with_items(run)).values():
            counts.update(items.counts)
        return counts

    def count_outside_maps(self, run: RunId) -> tuple[Counter[str], int]:
        """Return the number of a run's tasks other than map items in each state, and how many got a cached result."""
        query, bound = _build_count_outside_maps(self._dialect)
        counts = Counter[str]()
        cached_count = 0
        for state, number, cached in self._connection.execute(query, bound.bind_values([run])):
            counts[state] += number
            cached_count += cached
        return counts, cached_count

    def list_page(self, run: RunId, criteria: TaskFilter) -> tuple[Sequence[TaskRow], int | None]:
        """Return a page of tasks without their specs and outputs, and the `after` value for the next page, if any."""
        query = self._build_select_listed(run, criteria).order_by(tasks.c.n).limit(criteria.limit + 1)
        rows = self._connection.execute(query).all()
        return _parse_rows(rows[: criteria.limit]), rows[-2].n if len(rows) > criteria.limit else None

    def list_sorted(
        self, run: RunId, criteria: TaskFilter, sort: Literal["number", "state", "duration"], offset: int, now: datetime
    ) -> Sequence[TaskRow]:
        """Return tasks without their specs and outputs, skipping the first `offset`.

        The order `state` is failed tasks, then tasks in flight, then all others, each by number. The order `duration`
        is longest first, and is the only one that has to read all tasks.
        """
        query = self._build_select_listed(run, criteria)
        order = [tasks.c.n.asc()]
        if sort == "duration":
            end = func.coalesce(type_coerce(tasks.c.finished_at, BigInteger), to_microseconds(now))
            order.insert(0, (end - type_coerce(tasks.c.started_at, BigInteger)).desc().nulls_last())
        selections: list[ColumnElement[bool]] = [true()]
        if sort == "state":
            failed = select(tasks.c.n).where(tasks.c.run == run, IS_UNSUCCESSFUL, _COUNTS_AS_FAILED)
            in_flight = select(tasks.c.n).where(
                IS_IN_FLIGHT, _is_in_run_of_shard(get_creation_key(run), get_run_shard(run))
            )
            others = tasks.c.state.not_in(sorted({*COUNTS_AS_FAILED, *IN_FLIGHT_STATES}))
            selections = [tasks.c.n.in_(failed.correlate(None)), tasks.c.n.in_(in_flight.correlate(None)), others]
        found: list[TaskRow] = []
        for selection in selections:
            part = query.where(selection)
            rows = self._select(part.order_by(*order).offset(offset).limit(criteria.limit - len(found)))
            found += rows
            if len(found) == criteria.limit:
                break
            offset = 0 if rows or not offset else offset - self._count(part)
        return found

    def _build_select_listed(self, run: RunId, criteria: TaskFilter) -> AnySelect:
        query = select(*_LIST_COLUMNS).where(tasks.c.run == run, IS_LISTED, IS_COUNTED)
        if criteria.group:
            query = query.where(self._build_group_condition(run, criteria.group))
        if criteria.states:
            query = query.where(VISIBLE_STATE.in_(sorted(criteria.states)))
        if criteria.after is not None:
            query = query.where(tasks.c.n > criteria.after)
        if criteria.since is not None:
            query = query.where(tasks.c.changed > criteria.since)
        if criteria.search:
            query = query.where(tasks.c.name.icontains(criteria.search, autoescape=True))
        if criteria.has_note:
            query = query.where(tasks.c.flags.bitwise_and(int(TaskFlag.HAS_NOTE)) != 0, tasks.c.message != "")
        return query

    def list_adjacent(self, ref: TaskRef, limit: int, *, is_upstream: bool) -> tuple[Sequence[TaskRow], int]:
        """Return some of the tasks that a task depends on, or that depend on it, and the number of all of them.

        Failed tasks come first, and succeeded ones last.
        """
        own, other = (needs.c.n, needs.c.upstream) if is_upstream else (needs.c.upstream, needs.c.n)
        numbers = select(other).where(needs.c.run == ref.run, own == ref.n)
        state = select(_DISPLAY_RANK).where(tasks.c.run == ref.run, tasks.c.n == other).scalar_subquery()
        refs = [TaskRef(ref.run, n) for n in self._connection.scalars(numbers.order_by(state, other).limit(limit))]
        rows = self.load(refs)
        return [rows[item] for item in refs if item in rows], len(refs) if len(refs) < limit else self._count(numbers)

    def _build_group_condition(self, run: RunId, group: str | GroupMembers) -> ColumnElement[bool]:
        """Return the condition that a task of a run belongs to a group."""
        if isinstance(group, GroupMembers):
            first = group.members.find(group.group)
            last = group.members.rfind(group.group)
            members = literal(group.members[first : last + 1], LargeBinary)
            # PostgreSQL rejects an index that is out of range, and may test the conditions in any order.
            in_range = tasks.c.n.between(first, last)
            index = case((in_range, build_group_index(self._dialect, members, tasks.c.n - first)))
            return and_(in_range, index == group.group)
        names_group = self._build_in_groups_condition(
            tasks.c.run == run, () if group.endswith(MAP_GROUP_SUFFIX) else {group}
        )
        map_number = self._connection.scalar(_select_maps(run).where(tasks.c.name == group))
        return names_group if map_number is None else or_(tasks.c.parent == map_number, names_group)

    def _build_in_groups_condition(self, scope: ColumnElement[bool], groups: Collection[str]) -> ColumnElement[bool]:
        """Return the condition that a task within `scope` has one of these groups."""
        combinations = self._connection.scalars(select(tasks.c.groups).where(scope).distinct())
        matching = [entry for entry in combinations if any(group in groups for group in _parse_names(entry))]
        return self._is_in(tasks.c.groups, matching)

    def get_change_cursor(self, run: RunId) -> TaskChangeCursor:
        subqueries = (
            select(func.max(tasks.c.changed)).where(tasks.c.run == run),
            select(func.count()).where(tasks.c.run == run, tasks.c.parent.is_not(None), IS_REPLACED),
            select(func.max(restore_points.c.number)),
        )
        number, *era = self._connection.execute(select(*(subquery.scalar_subquery() for subquery in subqueries))).one()
        return TaskChangeCursor(number or 0, " ".join(map(str, (run, *era))))

    def list_open(self, run: RunId, limit: int, numbers: range | None = None) -> Sequence[TaskRow]:
        """Return a run's tasks that are neither finished nor being cancelled, optionally only those in `numbers`."""
        return self._select(_SELECT_SMALL.where(_build_run_condition(run, numbers), _IS_OPEN).limit(limit))

    def list_started(self, run: RunId, limit: int) -> Sequence[TaskRow]:
        """Return a run's first tasks that are neither waiting nor finished."""
        query = _SELECT_SMALL.where(tasks.c.run == run, tasks.c.state.in_(_STARTED_STATES))
        return self._select(query.order_by(tasks.c.n).limit(limit))

    def list_ready_by_run(self, run: RunId, limit: int, numbers: range | None = None) -> Sequence[TaskRow]:
        return self._select(_SELECT_SMALL.where(_build_run_condition(run, numbers), IS_READY).limit(limit))

    def list_held(self, run: RunId, limit: int, full_groups: Sequence[str] = ()) -> Sequence[TaskRow]:
        """Return a run's most urgent tasks that are waiting only for a pause to end or for capacity in their groups.

        Tasks that belong to one of the `full_groups` are omitted. Each combination of groups costs at most one query.
        """
        bound = {"run": run, "after": "", "limit": limit}
        found: list[AnyRow] = []
        while page := self._connection.execute(_SELECT_HELD, bound).all():
            found += (row for row in page if {*full_groups}.isdisjoint(_parse_names(row[0])))
            bound["after"] = page[0][0]
        return _parse_rows(row[1:] for row in sorted(found, key=_get_held_sort_key)[:limit])

    def list_open_items(self, ref: TaskRef, limit: int) -> Sequence[TaskRow]:
        """Return a map's items that are neither finished nor being cancelled."""
        conditions = (tasks.c.run == ref.run, tasks.c.parent == ref.n)
        return self._select(_SELECT_SMALL.where(*conditions, _IS_OPEN).limit(limit))

    def list_numbers(self, run: RunId) -> Collection[int]:
        """Return the numbers of all stored tasks of a run."""
        return frozenset(self._connection.scalars(select(tasks.c.n).where(tasks.c.run == run)))

    def has_attempts(self, run: RunId, ignored: Collection[int]) -> bool:
        """Return whether a task or a map item of a run has had an attempt.

        The `ignored` tasks and their items do not count. Neither do helpers, builds and the readers of maps.
        """
        query = select(tasks.c.n).where(
            tasks.c.run == run,
            tasks.c.attempt > 0,
            tasks.c.kind != TaskKind.ENV,
            ~IS_HELPER,
            ~IS_HIDDEN,
            func.coalesce(tasks.c.parent, tasks.c.n).not_in(sorted(ignored)),
        )
        return self._connection.scalar(query.limit(1)) is not None

    def filter_runs_with_success(self, runs: Collection[RunId], kinds: Collection[str]) -> set[RunId]:
        """Return those of the runs in which a task of one of these kinds has succeeded, other than a helper."""
        if not runs:
            return set()
        bound = build_text_parameter(self._dialect)
        query = select(tasks.c.run).join(bound.table, tasks.c.run == bound.table.c.text).distinct()
        done = query.where(tasks.c.state == TaskState.SUCCEEDED, tasks.c.kind.in_(sorted(kinds)))
        done = done.where(~IS_HELPER)
        return set(self._connection.scalars(done, bound.bind_values(runs)))

    def list_run_scheduling_keys(self, run: RunId) -> set[SchedulingKey]:
        """Return the scheduling keys of all tasks of a run."""
        query = select(tasks.c.scheduling_key).where(tasks.c.run == run).distinct()
        return set(map(decode_scheduling_key, self._connection.scalars(query)))

    def find_affinity_worker(self, run: RunId) -> WorkerName | None:
        """Return the worker on which a run's tasks with a `together` rule should run, or `None` if none is fixed yet.

        It is the worker of the first succeeded task whose `together` rule names no other task (`with`).
        """
        done = tasks.c.run == run, tasks.c.state == TaskState.SUCCEEDED, tasks.c.worker.is_not(None)
        query = select(tasks.c.worker, tasks.c.policy).where(*done).group_by(tasks.c.worker, tasks.c.policy)
        rows = self._connection.execute(query.order_by(func.min(tasks.c.n))).all()
        return next((worker for worker, policy in rows if parse_policy(policy).sets_affinity), None)

    def get_numbers_by_name(self, run: RunId, names: Collection[str]) -> dict[str, int]:
        """Return the task number for each of these names that exists in the run. This scans all of its tasks."""
        has_items = any("[" in name for name in names)  # Only map items can be replaced, and ticks look up other tasks.
        query = _build_select_by_names(skip_replaced=has_items)
        return self._fetch_dict(query, {"run": run, "names": sorted(names)})

    def get_all_numbers(self, run: RunId) -> dict[str, int]:
        """Return the numbers of all tasks of a run by name, without the items of replaced lists."""
        return self._fetch_dict(select(tasks.c.name, tasks.c.n).where(tasks.c.run == run, ~IS_REPLACED))

    def list_unfinished(self, run: RunId, limit: int) -> Sequence[TaskRow]:
        """Return the first unfinished tasks of a run that users see."""
        is_unfinished = tasks.c.state.not_in(sorted(FINAL_TASK_STATES))
        return self._select(_SELECT_BY_RUN.where(is_unfinished, ~IS_FILE_REQUEST).limit(limit), {"run": run})

    def list_failed(self, run: RunId, limit: int) -> Sequence[TaskRow]:
        """Return the failed tasks that count against a run, earliest first, followed by its failed map items."""
        # An item is always excused, because its map decides whether the failure counts.
        counts = or_(tasks.c.excused.is_not(True), and_(tasks.c.parent.is_not(None), IS_LISTED))
        query = select(*_LIST_COLUMNS).where(tasks.c.run == run, HAS_FAILED, counts)
        return self._select(query.order_by(tasks.c.parent.is_not(None), tasks.c.finished_at, tasks.c.n).limit(limit))

    def list_active_sample(self, run: RunRow, limit: int) -> Sequence[TaskRow]:
        """Return up to `limit` tasks of a run that are ready, as many that are in flight, and as many that are delayed.

        A task is delayed if it is deferred or waits for a time. The cost does not depend on the size of the run.
        """
        query = _build_select_active_sample(is_small=run.tasks <= _MAX_SAMPLED_TASKS)
        return self._select(query, {"run": run.id, "shard": run.shard, "key": get_creation_key(run.id), "limit": limit})

    def has_external_work(self, run: RunId) -> bool:
        """Return whether a run has a deferred task whose work is done by an external system."""
        is_external = tasks.c.wait_type == DeferredWaitType.CALLBACK.value
        return bool(self._connection.scalar(select(exists().where(IS_DELAYED, tasks.c.run == run, is_external))))

    def list_possibly_started(self, run_ids: Collection[RunId], since: datetime, limit: int) -> Sequence[TaskRow]:
        """Return up to `limit` tasks of these runs that a worker has started, or that were dispatched after `since`.

        The cost depends on the number of tasks in flight in the runs' shards, and not on the size of the runs.
        """
        query = select(*_LIST_COLUMNS).where(
            IS_IN_FLIGHT,
            tasks.c.shard.in_(sorted({*map(get_run_shard, run_ids)})),
            build_creation_key(tasks.c.run).in_(sorted(map(get_creation_key, run_ids))),
            or_(tasks.c.state != TaskState.DISPATCHED.value, tasks.c.dispatched_at > since),
        )
        return self._select(query.limit(limit))

    def list_upstream(self, run: RunId, numbers: Collection[int], limit: int) -> dict[int, list[TaskRow]]:
        """Return up to `limit` dependencies of each of these tasks, sorted by number. Unfinished ones are preferred."""
        if not numbers:
            return {}
        finished_at = select(tasks.c.finished_at).where(tasks.c.run == run, tasks.c.n == needs.c.upstream)
        order = finished_at.scalar_subquery().is_not(None), needs.c.upstream
        rank = func.row_number().over(partition_by=needs.c.n, order_by=order).label("rank")
        ranked = (
            select(needs.c.n, needs.c.upstream, rank)
            .where(needs.c.run == run, needs.c.n.in_(sorted(numbers)))
            .subquery()
        )
        query = select(ranked.c.n, ranked.c.upstream).where(ranked.c.rank <= limit).order_by(ranked.c.upstream)
        edges = [(n, TaskRef(run, upstream)) for n, upstream in self._connection.execute(query)]
        rows = self.load({ref for _, ref in edges})
        found = dict[int, list[TaskRow]]()
        for n, ref in edges:
            if ref in rows:
                found.setdefault(n, []).append(rows[ref])
        return found

    def list_run_needs(self, run: RunId) -> Sequence[tuple[int, int, EdgeCondition | None]]:
        """Return `(upstream, n, condition)` for each dependency in a run."""
        query = select(needs.c.upstream, needs.c.n, needs.c.condition, needs.c.cases).where(needs.c.run == run)
        return [(upstream, n, parse_condition(on, cases)) for upstream, n, on, cases in self._connection.execute(query)]

    def list_top_level(self, run: RunId) -> Sequence[TaskRow]:
        """Return the tasks of a run that are neither map items nor helpers, without `message` and `output`."""
        return self._select(_SELECT_SMALL.where(tasks.c.run == run, tasks.c.parent.is_(None)))

    def list_builders(self, run: RunId) -> Sequence[TaskRow]:
        """Return the tasks that build the environments of a run's jobs."""
        return self._select(select(*_COLUMNS).where(tasks.c.run == run, tasks.c.role == TaskRole.BUILDER))

    def list_top_level_needs(self, run: RunId) -> Sequence[tuple[int, int, EdgeCondition | None]]:
        """Return those of `list_run_needs` that do not lead to a map item."""
        query = select(needs.c.upstream, needs.c.n, needs.c.condition, needs.c.cases).where(
            needs.c.run == run, tasks.c.run == run, tasks.c.n == needs.c.n, tasks.c.parent.is_(None)
        )
        return [(upstream, n, parse_condition(on, cases)) for upstream, n, on, cases in self._connection.execute(query)]

    def list_committed_files(self, run: RunId) -> Sequence[tuple[int, int | None, str]]:
        """Return the number, the map and the `files` column of each succeeded task and item that has files."""
        query = select(tasks.c.n, tasks.c.parent, tasks.c.files).where(
            tasks.c.run == run,
            tasks.c.state == TaskState.SUCCEEDED,
            tasks.c.files.is_not(None),
            ~IS_HELPER,
        )
        return self._connection.execute(query).all()

    def get_files(self, run: RunId, numbers: Sequence[int]) -> dict[int, str]:
        """Return the `files` column of those of some tasks that have succeeded, and have a value in it."""
        query, bound = _build_select_by_refs(self._dialect, ("n", "state", "files"))
        rows = self._connection.execute(query, bound.bind((run, n) for n in numbers)).all()
        return {n: text for n, state, text in rows if text is not None and state == TaskState.SUCCEEDED}

    def filter_with_logs(self, refs: Collection[TaskRef]) -> set[int]:
        """Return the numbers of those of some tasks that have printed anything, in any attempt."""
        query, bound = _build_select_with_logs(self._dialect)
        return set(self._connection.scalars(query, bound.bind(refs))) if refs else set()

    def list_needs(self, ref: TaskRef) -> Sequence[tuple[int, EdgeCondition | None]]:
        """Return `(upstream, condition)` for each dependency of a task."""
        query = select(needs.c.upstream, needs.c.condition, needs.c.cases).where(
            needs.c.run == ref.run, needs.c.n == ref.n
        )
        return [(upstream, parse_condition(on, cases)) for upstream, on, cases in self._connection.execute(query)]

    def list_upstream_names(self, ref: TaskRef, limit: int = 1_000) -> Sequence[str]:
        """Return the names of a task's first dependencies, sorted by task number."""
        needed = select(needs.c.upstream).where(needs.c.run == ref.run, needs.c.n == ref.n)
        needed = needed.order_by(needs.c.upstream).limit(limit)
        query = select(tasks.c.name).where(tasks.c.run == ref.run, tasks.c.n.in_(needed)).order_by(tasks.c.n)
        return self._connection.scalars(query).all()

    def list_successors(self, refs: Collection[TaskRef]) -> Sequence[tuple[int, EdgeCondition | None, TaskRow]]:
        """Return `(upstream number, condition, downstream task)` for every dependency on one of these tasks."""
        if not refs:
            return []
        query, bound = _build_select_successors(self._dialect)
        rows = self._connection.execute(query, bound.bind(refs)).all()
        return [(row[0], parse_condition(row[1], row[2]), _decode_columns(TaskRow(*row[3:]))) for row in rows]

    def get_results(self, refs: Collection[TaskRef]) -> dict[TaskRef, tuple[TaskState, str | None]]:
        """Return the state and the output of each of these tasks."""
        if not refs:
            return {}
        query, bound = _build_select_by_refs(self._dialect, ("run", "n", "state", "output"))
        rows = self._connection.execute(query, bound.bind(refs))
        return {TaskRef(run, n): (TaskState(state), output) for run, n, state, output in rows}

    def list_in_flight(self, shards: Collection[int]) -> Sequence[TaskRow]:
        return self._select(_SELECT_SMALL.where(IS_IN_FLIGHT, tasks.c.shard.in_(sorted(shards))))

    def list_ready(self, shards: Collection[int], key: SchedulingKey, limit: int) -> Sequence[TaskRow]:
        """Return the first tasks of a ready queue, in dispatch order."""
        if not shards:
            return []
        query = ready_queues.build_select_first_ready(self._dialect, to_shard_tuple(shards), _SMALL_COLUMNS)
        return self._select(query, {"key": encode_scheduling_key(key), "limit": limit})

    def list_ahead_of(self, row: TaskRow, keys: Collection[SchedulingKey], limit: int) -> Sequence[tuple[RunId, str]]:
        """Return the run ID and name of each ready task that is ahead of the given task, in dispatch order.

        Args:
            row: A ready task.
            keys: The keys of the ready queues to search, in all shards.
            limit: The maximum number of tasks. If there are more, an arbitrary subset is returned.
        """
        columns = {**tasks.c, "run_creation_key": build_creation_key(tasks.c.run).label("run_creation_key")}
        sort_columns = [columns[name] for name in TaskSortKey._fields]
        is_before = tuple_(*sort_columns) < tuple(row.sort_key)
        in_queues = self._is_in(tasks.c.scheduling_key, map(encode_scheduling_key, keys))
        is_waiting = IS_READY, tasks.c.shard.in_(select(all_shards.c.shard)), in_queues
        some = select(*sort_columns, tasks.c.run, tasks.c.name).where(*is_waiting, is_before).limit(limit).subquery()
        query = select(some.c.run, some.c.name).order_by(*(some.c[name] for name in TaskSortKey._fields))
        return [(run, name) for run, name in self._connection.execute(query)]

    def list_by_workers(self, workers: Collection[str]) -> Sequence[TaskRow]:
        """Return the in-flight tasks on these workers, without their specs."""
        return self._select(select(*_LIST_COLUMNS).where(IS_IN_FLIGHT, self._is_in(tasks.c.worker, workers)))

    def list_ready_queues(self, shards: Collection[int]) -> Sequence[SchedulingKey]:
        if not shards:
            return []
        query = ready_queues.build_select_ready_queues(to_shard_tuple(shards))
        return [self._decode_ready_queue(key) for key in self._connection.scalars(query).all()]

    def _decode_ready_queue(self, key: str) -> SchedulingKey:
        try:
            return decode_scheduling_key(key)
        except ValueError:
            # Raise the same error for one of the queue's tasks, so that the scheduler can tell which run is affected.
            self._select(_SELECT_SMALL.where(IS_READY, tasks.c.scheduling_key == key).limit(1))
            raise

    def age_priorities(self, shards: Collection[int], now: datetime, limit: int) -> set[SchedulingKey]:
        """Raise the priority of ready tasks that have waited long enough by one level, and return their ready queues.

        The most overdue tasks are promoted first. The update is executed immediately and needs no epoch check, because
        the level depends only on the row's age and not on which process writes it.
        """
        if not shards:
            return set()
        statement = ready_queues.build_age_priorities(self._dialect, to_shard_tuple(shards))
        bound = {"before": ready_queues.compute_ageing_cutoff(now), "limit": limit}
        return set(map(decode_scheduling_key, self._connection.scalars(statement, bound)))

    def list_due(
        self, shards: Collection[int], now: datetime, limit: int, exclude: RunExclusionFilter | None = None
    ) -> Sequence[TaskRow]:
        """Return the tasks whose `due_at` has passed, earliest first."""
        query = _build_select_due(to_shard_tuple(shards))
        if exclude is not None:
            query = query.where(tasks.c.owner.not_in(exclude.owners), tasks.c.workflow.not_in(exclude.workflows))
        return self._select(query, {"now": now, "limit": limit})

    def find_next_timer(self, shards: Collection[int], after: datetime, until: datetime) -> datetime | None:
        """Return the earliest `due_at` in a period, among the tasks that are not at a worker."""
        query = _build_select_next_timer(to_shard_tuple(shards))
        due_at: datetime | None = self._connection.execute(query, {"after": after, "until": until, "limit": 1}).scalar()
        return due_at

    def correct_clock_skew(self, shards: Collection[int], skew: timedelta, now: datetime) -> int:
        """Move back the task timers that were set by a scheduler whose clock was ahead, and return how many changed.

        Without this correction, start timeouts and retry delays would expire late.
        """
        bound = {"shards": sorted(shards), "now": to_microseconds(now), "ahead": skew // skew.resolution}
        return sum(
            self._connection.execute(statement, bound).rowcount
            for statement in (_CORRECT_READY_TIMES, _CORRECT_RETRY_TIMES)
        )

    def list_attempts(self, ref: TaskRef) -> Sequence[EndedAttemptRow]:
        return self._fetch_all(EndedAttemptRow, _SELECT_ATTEMPTS, ref._asdict())

    def list_attempts_by_task(self, run: RunId, numbers: Collection[int]) -> dict[int, list[EndedAttemptRow]]:
        """Return the ended attempts of several tasks of a run, oldest first. Tasks without any are left out."""
        query = select(attempts).where(attempts.c.run == run, attempts.c.n.in_(sorted(numbers)))
        found: dict[int, list[EndedAttemptRow]] = {}
        for row in self._fetch_all(EndedAttemptRow, query.order_by(attempts.c.attempt)) if numbers else ():
            found.setdefault(row.n, []).append(row)
        return found

    def list_pilots(self, run: RunId) -> Sequence[PilotRow]:
        """Return the pilot jobs that have run tasks of a run."""
        return self._fetch_all(PilotRow, _SELECT_PILOTS, {"run": run})

    def list_usage(self, refs: Collection[TaskRef]) -> Sequence[AttemptUsageRow]:
        """Return the recorded usage and progress of these tasks' attempts, sorted by run, task and attempt."""
        if not refs:
            return []
        bound = build_task_refs_parameter(self._dialect)
        key = bound.table.c
        query = select(usage).join(bound.table, and_(usage.c.run == key.run, usage.c.n == key.n))
        return self._fetch_all(AttemptUsageRow, query.order_by(*usage.primary_key), bound.bind(refs))

    def _select(self, query: Executable, parameters: Parameters = None) -> Sequence[TaskRow]:
        return _parse_rows(self._connection.execute(query, parameters).all())


def _build_run_condition(run: RunId, numbers: range | None) -> ColumnElement[bool]:
    """Return the condition that a task belongs to a run and, if `numbers` is given, has one of those numbers."""
    if numbers is None:
        return tasks.c.run == run
    return and_(tasks.c.run == run, tasks.c.n >= numbers.start, tasks.c.n < numbers.stop)


def _is_in_run_of_shard(creation_key: str | BindParameter[Any], shard: int | BindParameter[Any]) -> ColumnElement[bool]:
    """Return the condition that a task belongs to a run, for a query that is to use an index of the run's shard.

    A comparison of the run's ID would make the database read all of the run's tasks by their primary key.
    """
    return and_(tasks.c.shard == shard, build_creation_key(tasks.c.run) == creation_key)


def build_group_index(dialect: str, members: ColumnElement[bytes], offset: ColumnElement[int]) -> ColumnElement[int]:
    """Return the byte at an offset of `members`. It is exact up to 127, and larger than that for all other bytes."""
    if dialect == "postgresql":
        return func.get_byte(members, offset, type_=Integer)
    # SQLite gives no number for a zero byte.
    return func.coalesce(func.unicode(func.substr(members, offset + 1, 1)), 0, type_=Integer)


def _select_maps(run: RunId) -> AnySelect:
    """Return a query for the numbers and names of a run's map tasks."""
    numbers = select(maps.c.n).where(maps.c.run == run)
    return select(tasks.c.n, tasks.c.name).where(tasks.c.run == run, tasks.c.n.in_(numbers))


def _parse_names(text: str) -> Sequence[str]:
    """Parse a column that holds a JSON array of names, such as `groups`. A corrupt value has no names."""
    try:
        return _NAMES_ADAPTER.validate_json(text)
    except ValueError:
        return ()


@lru_cache  # Building the statement takes longer than running it.
def _build_select_by_refs(dialect: str, names: tuple[str, ...]) -> tuple[AnySelect, SqlRowListParameter]:
    bound = build_task_refs_parameter(dialect)
    is_given = and_(tasks.c.run == bound.table.c.run, tasks.c.n == bound.table.c.n)
    return select(*(tasks.c[name] for name in names)).join(bound.table, is_given), bound


@lru_cache
def _build_select_visible_top_level(dialect: str, *, has_limit: bool) -> tuple[Executable, SqlRowListParameter]:
    query = select(*_COLUMNS).where(tasks.c.parent.is_(None), ~_IS_SPENT)
    if has_limit:
        query = query.order_by(_DISPLAY_RANK, tasks.c.n).limit(LIMIT_PARAMETER)
    return limit_to_outside_maps(dialect, query)


@lru_cache
def _build_count_outside_maps(dialect: str) -> tuple[Executable, SqlRowListParameter]:
    cached = func.count(case((IS_CACHE_HIT & tasks.c.parent.is_(None), 1)))
    query = select(VISIBLE_STATE.label("visible_state"), func.count(tasks.c.n), cached)
    return limit_to_outside_maps(dialect, query.where(IS_LISTED, IS_COUNTED).group_by(VISIBLE_STATE))


@lru_cache
def _build_select_with_logs(dialect: str) -> tuple[AnySelect, SqlRowListParameter]:
    bound = build_task_refs_parameter(dialect)
    has_log = exists().where(logs.c.run == bound.table.c.run, logs.c.n == bound.table.c.n)
    return select(bound.table.c.n).where(has_log), bound


@lru_cache
def _build_select_outputs(dialect: str) -> tuple[AnySelect, SqlRowListParameter]:
    is_wanted, bound = build_in_condition(tasks, dialect, ("run",))
    items = select(maps.c.size).where(maps.c.run == tasks.c.run, maps.c.n == tasks.c.n).scalar_subquery()
    query = select(*tasks.c["run", "n", "name", "output"], items).where(is_wanted)
    return query.where(tasks.c.parent.is_(None), tasks.c.state == TaskState.SUCCEEDED.value).order_by(tasks.c.n), bound


@lru_cache
def _build_select_by_names(*, skip_replaced: bool) -> Executable:
    """Return a query for the names and numbers of the tasks `:names`."""
    query = select(tasks.c.name, tasks.c.n)
    query = query.where(tasks.c.run == bindparam("run"), tasks.c.name.in_(bindparam("names", expanding=True)))
    return query.where(~IS_REPLACED) if skip_replaced else query


@lru_cache
def _build_select_active_sample(*, is_small: bool) -> Executable:
    in_run = tasks.c.run == bindparam("run")
    scope = in_run if is_small else _is_in_run_of_shard(bindparam("key"), bindparam("shard"))
    parts = (
        select(*_COLUMNS).where(*conditions).limit(LIMIT_PARAMETER).subquery()
        for conditions in ((IS_READY, scope), (IS_IN_FLIGHT, scope), (IS_DELAYED, in_run))
    )
    return union_all(*(select(part) for part in parts))


@lru_cache
def _build_select_successors(dialect: str) -> tuple[AnySelect, SqlRowListParameter]:
    bound = build_task_refs_parameter(dialect)
    query = (
        select(needs.c.upstream, needs.c.condition, needs.c.cases, *_COLUMNS)
        .select_from(bound.table)
        .join(needs, and_(needs.c.run == bound.table.c.run, needs.c.upstream == bound.table.c.n))
        .join(tasks, and_(tasks.c.run == needs.c.run, tasks.c.n == needs.c.n))
    )
    return query, bound


@lru_cache
def _build_select_due(shards: tuple[int, ...]) -> AnySelect:
    now = bindparam("now", type_=tasks.c.due_at.type)
    return (
        _SELECT_SMALL.where(tasks.c.due_at <= now, build_shard_condition(tasks.c.shard, shards))
        .order_by(tasks.c.due_at)
        .limit(LIMIT_PARAMETER)
    )


@lru_cache
def _build_select_next_timer(shards: tuple[int, ...]) -> AnySelect:
    due_at = tasks.c.due_at
    is_in_period = due_at > bindparam("after", type_=due_at.type), due_at < bindparam("until", type_=due_at.type)
    has_no_worker = text("state IN ('waiting', 'deferred', 'ready')")
    query = select(due_at).where(*is_in_period, has_no_worker, build_shard_condition(tasks.c.shard, shards))
    return query.order_by(due_at).limit(LIMIT_PARAMETER)


def parse_condition(on: str | None, cases: str | None) -> EdgeCondition | None:
    """Parse the columns `condition` and `cases` of a dependency."""
    if on is None:
        return None
    return EdgeCondition(on, () if cases is None else tuple(_parse_names(cases)))


def _parse_rows(rows: Iterable[Sequence[Any]]) -> list[TaskRow]:
    return [_decode_columns(TaskRow(*row)) for row in rows]


def _decode_columns(row: TaskRow) -> TaskRow:
    """Replace the stored values in a row that was just read by the objects that they encode.

    Raises:
        ValueError: If a value cannot be decoded.
    """
    task: Any = row
    task.scheduling_key = decode_scheduling_key(task.scheduling_key)
    task.spec = StoredSpec(task.spec)
    task.policy = parse_policy(task.policy)
    task.state = _parse_state(task.state)
    task.role = _parse_role(task.role)
    task.flags = _parse_flags(task.flags)
    task.wait_type = None if task.wait_type is None else DeferredWaitType(task.wait_type)
    task.wait_state = INITIAL_WAIT_STATE if task.wait_state is None else parse_wait_state(task.wait_state)
    return row


class TaskDurationQueries(BaseQueries):
    """Queries for the average run times of tasks, and for the requests that their earlier runs suggest.

    The averages only affect the order in which tasks start, so concurrent writers may simply overwrite each other.
    """

    def get_means(self, workflow: str, limit: int) -> dict[str, float]:
        """Return the average run times of a workflow's tasks in seconds, by name, for the `limit` latest entries."""
        query = select(run_times.c.task, run_times.c.mean_s).where(run_times.c.workflow == workflow)
        return self._fetch_dict(query.order_by(run_times.c.at.desc()).limit(limit))

    def get_means_by_workflow(self, workflows: Collection[str], limit: int) -> dict[str, dict[str, float]]:
        """Return the average run times for several workflows, or nothing if there are more than `limit` in total."""
        condition = self._is_in(run_times.c.workflow, workflows)
        query = select(run_times.c.workflow, run_times.c.task, run_times.c.mean_s).where(condition)
        rows = self._connection.execute(query.limit(limit + 1)).all()
        found: dict[str, dict[str, float]] = {workflow: {} for workflow in workflows}
        for workflow, task, mean_s in rows:
            found[workflow][task] = mean_s
        return found if len(rows) <= limit else {}

    def get_suggestion(self, row: TaskRow) -> tuple[int, int] | None:
        """Return the memory in bytes and the time in seconds to request for a task, or `None` without a history."""
        history = resource_suggestions.c
        query = select(func.max(history.memory_bytes), func.max(history.time_s)).where(
            history.project == row.project, history.workflow == row.workflow, history.task == row.history_name
        )
        days = self._connection.execute(query.group_by(history.day).order_by(history.day.desc()).limit(HISTORY_DAYS))
        valid = [day for day in days if all(isinstance(amount, int) and amount > 0 for amount in day)]
        return (max(day[0] for day in valid), max(day[1] for day in valid)) if valid else None

    def save(self, rows: Sequence[TaskDurationRow]) -> None:
        """Insert or replace average run times. Each task may appear at most once in `rows`."""
        # All schedulers must lock rows in the same order.
        self._upsert(run_times, [asdict(row) for row in sorted(rows, key=lambda row: (row.workflow, row.task))])

    def purge(self, before: datetime, limit: int) -> int:
        """Delete up to `limit` run times and as many suggestions older than `before`, and return their number."""
        key = (run_times.c.workflow, run_times.c.task)
        old = select(*key).where(run_times.c.at < before).limit(limit)
        outdated = select(resource_suggestions).where(resource_suggestions.c.day < before).limit(limit)
        count = self._delete(resource_suggestions, tuple_(*resource_suggestions.c).in_(outdated))
        return count + self._delete(run_times, tuple_(*key).in_(old))
