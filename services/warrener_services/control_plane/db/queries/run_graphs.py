"""SQL queries for the summaries of a run: its task groups, and the counts and times of its tasks.

No column or index exists for these queries, so that they cost the scheduler nothing. A query gets the group of each
task from a parameter that has one byte for each task number, like `TaskGrouping.members`. Most queries read one range
of task numbers, so that the gateway can cache their results and repeat them only where tasks have changed.

A query with a value for each task returns them as arrays in a single row. Fetching a row takes longer than computing
it, and SQLite's driver competes for the interpreter lock once for each row, which slows down an embedded scheduler.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Hashable, Sequence
from contextlib import suppress
from datetime import datetime
from functools import cache
from typing import Any

from sqlalchemy import (
    ARRAY,
    JSON,
    BigInteger,
    ColumnElement,
    Double,
    Integer,
    LargeBinary,
    Table,
    Text,
    and_,
    bindparam,
    case,
    cast,
    func,
    literal,
    literal_column,
    null,
    select,
    type_coerce,
    union_all,
)

from warrener.model.ids import RunId
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import TaskFlag, TaskRole, TaskState, TaskTransition
from warrener.scheduling.joins import ON_EACH, EdgeCondition
from warrener.scheduling.task_policy import parse_policy
from warrener.scheduling.wait_state import parse_wait_state
from warrener_services.control_plane.db.queries.base import AnySelect, BaseQueries
from warrener_services.control_plane.db.queries.map_tasks import IS_COUNTED, IS_HELPER, VISIBLE_STATE
from warrener_services.control_plane.db.queries.monitoring import shorten_message
from warrener_services.control_plane.db.queries.tasks import IS_LISTED, build_group_index, parse_condition
from warrener_services.control_plane.db.rows.run_graphs import (
    AttemptColumns,
    GroupStateCount,
    ItemColumns,
    MapExtent,
    TaskGroupingRow,
    TaskValues,
)
from warrener_services.control_plane.db.tables import (
    attempts,
    audit_entries,
    maps,
    needs,
    restore_points,
    runs,
    task_groupings,
    tasks,
    to_microseconds,
    usage,
)
from warrener_services.control_plane.rules.task_groups import GroupableTask

EDGE_BITS = 32
"""The number of bits for the upstream task and the `each` flag in the result of `list_packed_needs`."""

_NOT_YET = 2**62
"""A stored time that is later than all others."""
NOT_YET_S = 1e12
"""All times of an `AttemptTimes` from this value on stand for infinity."""


def _build_range_condition(table: Table) -> ColumnElement[bool]:
    return and_(table.c.run == bindparam("run"), table.c.n >= bindparam("start"), table.c.n < bindparam("stop"))


def _bind_range(run: RunId, numbers: range) -> dict[str, Any]:
    return {"run": run, "start": numbers.start, "stop": numbers.stop}


def _as_number(column: ColumnElement[Any]) -> ColumnElement[int]:
    return type_coerce(column, BigInteger)


def _has_flag(flag: TaskFlag) -> ColumnElement[bool]:
    return tasks.c.flags.bitwise_and(literal_column(str(flag.value), Integer)) != 0


_STARTED_AT = _as_number(tasks.c.started_at)
_IS_ITEM = (tasks.c.role == TaskRole.ITEM.value) | _has_flag(TaskFlag.MAPPED)
_IS_VISIBLE = IS_LISTED & ~IS_HELPER
_MESSAGE = shorten_message(tasks.c.message)
_SELECT_MAPS = (
    select(maps.c.n, VISIBLE_STATE, *maps.c["first", "size", "created"])
    .join_from(maps, tasks, and_(tasks.c.run == maps.c.run, tasks.c.n == maps.c.n))
    .where(maps.c.run == bindparam("run"), maps.c.size > 0)
)
_SELECT_CACHE_VERSION = select(
    select(func.max(restore_points.c.number)).scalar_subquery(),
    select(func.count()).where(audit_entries.c.run == bindparam("run")).scalar_subquery(),
    select(runs.c.tasks)
    .join(tasks, tasks.c.run == runs.c.id)
    .where(runs.c.id == bindparam("run"), tasks.c.n == 0, (tasks.c.kind == TaskKind.DRIVER.value) | ~IS_COUNTED)
    .scalar_subquery(),
)


class RunGraphQueries(BaseQueries):
    """Read-only queries that summarize the tasks of one run."""

    def get_stored_grouping(self, run: RunId) -> TaskGroupingRow | None:
        return self._fetch_first(TaskGroupingRow, select(task_groupings).where(task_groupings.c.run == run))

    def get_roles(self, run: RunId, numbers: Collection[int]) -> dict[str, str]:
        """Return the roles of some tasks, by task name."""
        query = select(tasks.c.name, tasks.c.role).where(tasks.c.run == run, tasks.c.n.in_(sorted(numbers)))
        return {row.name: row.role for row in self._connection.execute(query)}

    def list_groupable_tasks(self, run: RunId) -> list[GroupableTask]:
        """Return a run's tasks other than map items and helpers, with their dependencies, sorted by number."""
        query = select(tasks.c.n, tasks.c.name, tasks.c.kind, tasks.c.policy, tasks.c.flags)
        query = query.where(tasks.c.run == run, tasks.c.parent.is_(None), IS_COUNTED).order_by(tasks.c.n)
        rows = self._connection.execute(query).all()
        edges = select(*needs.c["upstream", "n", "condition", "cases"])
        edges = edges.where(needs.c.run == run, needs.c.upstream <= (rows[-1].n if rows else -1))
        upstreams = defaultdict[int, list[int]](list)
        conditions = defaultdict[int, dict[int, EdgeCondition]](dict)
        for upstream, n, on, cases in self._connection.execute(edges):
            upstreams[n].append(upstream)
            if on is not None and (condition := parse_condition(on, cases)):
                conditions[n][upstream] = condition
        return [
            GroupableTask(
                n,
                str(name),
                str(kind),
                parse_policy(policy),
                bool(flags & TaskFlag.MAP),
                upstreams.get(n, ()),
                conditions.get(n, {}),
            )
            for n, name, kind, policy, flags in rows
        ]

    def list_packed_needs(self, run: RunId, upstreams: range) -> Sequence[int]:
        """Return the dependencies on some tasks, each as one number so that a great many can be sorted quickly.

        The number is `downstream << EDGE_BITS | upstream << 1 | is_each`.
        """
        is_each = case((needs.c.condition == ON_EACH.on, 1), else_=0)
        packed = cast(needs.c.n, BigInteger) * literal(2**EDGE_BITS, BigInteger) + needs.c.upstream * 2 + is_each
        in_range = needs.c.upstream.between(upstreams.start, upstreams.stop - 1)
        query = select(_build_array(self._dialect, packed)).where(needs.c.run == run, in_range)
        return self._connection.scalar(query) or []

    def list_maps(self, run: RunId) -> list[MapExtent]:
        """Return the maps of a run that have items."""
        return self._fetch_all(MapExtent, _SELECT_MAPS, {"run": run})

    def get_cache_version(self, run: RunId) -> Hashable:
        """Return a value that changes whenever a run may have changed in a way that its row does not show.

        After a backup has been restored, change numbers can be reused. Commands can change a run and then return it to
        its old definition, with additional tasks. A driver adds tasks without changing the definition.
        """
        return tuple(self._connection.execute(_SELECT_CACHE_VERSION, {"run": run}).one())

    def find_changed_blocks(self, run: RunId, since: int, block_size: int) -> dict[int, int]:
        """Return the highest change number in each block of task numbers that has changed after `since`.

        The keys are the task numbers divided by `block_size`. This scans all tasks of the run, but reads only the
        changed ones.
        """
        return self._fetch_dict(_build_select_changed_blocks(block_size), {"run": run, "since": since})

    def count_by_group(self, run: RunId, start: int, members: bytes) -> tuple[list[GroupStateCount], int]:
        """Count tasks by group and state.

        Args:
            run: The run.
            start: The first task number.
            members: The index of the group of that task and each following one. Further tasks are not counted.

        Returns:
            The counts, and the highest change number among the tasks.
        """
        bound = {**_bind_range(run, range(start, start + len(members))), "members": members}
        rows = self._connection.execute(_build_count_by_group(self._dialect), bound).all()
        return [GroupStateCount(*row[1:]) for row in rows], max((row[0] or 0 for row in rows), default=0)

    def list_attempt_times(self, run: RunId, numbers: range, accepted_at: datetime) -> AttemptColumns:
        """Return the times of some tasks' attempts.

        Tasks that are waiting are left out. A task that has ended without an attempt has an entry that takes no time,
        and one that is deferred without an attempt has only infinite times.
        """
        bound = {**_bind_range(run, numbers), "origin": to_microseconds(accepted_at)}
        row = self._connection.execute(_build_attempt_times(self._dialect), bound).one()
        own_numbers, *times_us, states = (values or [] for values in row)
        ready_s, start_s, end_s = ([time_us * 1e-6 for time_us in values] for values in times_us)
        return AttemptColumns(own_numbers, ready_s, start_s, end_s, states)

    def list_items(self, run: RunId, numbers: range) -> ItemColumns:
        """Return those of some tasks that are the work of a run: the items of maps, calls, and single tasks."""
        columns = func.coalesce(tasks.c.parent, tasks.c.n), tasks.c.n, tasks.c.name, VISIBLE_STATE, tasks.c.attempt
        loop_state = case((tasks.c.wait_state.contains('"iteration":'), tasks.c.wait_state))
        query = select(*(_build_array(self._dialect, column) for column in (*columns, loop_state)))
        query = query.where(_build_range_condition(tasks), IS_COUNTED, _IS_VISIBLE)
        row = self._connection.execute(query, _bind_range(run, numbers)).one()
        map_numbers, task_numbers, names, states, attempt_counts, wait_states = (values or [] for values in row)
        samples = [*map(_get_sample, names, wait_states)]
        return ItemColumns(map_numbers, task_numbers, names, states, attempt_counts, samples)

    def list_task_labels(self, run: RunId, numbers: Collection[int]) -> dict[int, tuple[str, str, bool]]:
        """Return the name and the state of a few tasks, and whether they got a cached result, by task number."""
        query = select(tasks.c.n, tasks.c.name, VISIBLE_STATE, _has_flag(TaskFlag.CACHE_HIT))
        rows = self._connection.execute(query.where(tasks.c.run == run, tasks.c.n.in_(sorted(numbers))))
        return {n: (str(name), state, bool(is_cached)) for n, name, state, is_cached in rows}

    def list_latest_usage(self, run: RunId, numbers: range) -> Sequence[tuple[int, str, float | None]]:
        """Return the number, the resource usage as JSON and the run time in seconds of each task that has reported."""
        is_latest = and_(tasks.c.run == usage.c.run, tasks.c.n == usage.c.n, tasks.c.attempt == usage.c.attempt)
        query = select(usage.c.n, usage.c.usage, _to_seconds(_as_number(tasks.c.finished_at) - _STARTED_AT))
        query = query.join_from(usage, tasks, is_latest).where(
            _build_range_condition(usage), usage.c.usage.is_not(None)
        )
        return [(n, text, run_s) for n, text, run_s in self._connection.execute(query, _bind_range(run, numbers))]

    def list_steps(self, run: RunId, limit: int) -> list[tuple[str, bool]]:
        """Return the name of each map that has items, and whether a workflow function has called it."""
        step = _cut_at(self._dialect, tasks.c.name, "[")
        query = select(step, func.min(tasks.c.parent)).where(tasks.c.run == run, _IS_ITEM, IS_COUNTED, _IS_VISIBLE)
        query = query.group_by(step).order_by(func.min(tasks.c.n)).limit(limit)
        return [(name, parent is None) for name, parent in self._connection.execute(query)]

    def list_result_numbers(self, run: RunId, steps: Collection[str]) -> list[int]:
        """Return the numbers of the items of some maps or, without any, of the workflow's other tasks with outputs."""
        is_wanted = _IS_ITEM & _cut_at(self._dialect, tasks.c.name, "[").in_(sorted(steps)) & IS_COUNTED
        if not steps:  # The first task may be a workflow function, which is not counted.
            is_own = ~_IS_ITEM & (tasks.c.role == TaskRole.TASK.value)
            is_wanted = is_own & (IS_COUNTED | (tasks.c.n == 0)) & (tasks.c.output != "null")
        query = select(_build_array(self._dialect, tasks.c.n)).where(tasks.c.run == run, is_wanted, _IS_VISIBLE)
        return sorted(self._connection.scalar(query) or ())

    def list_values(self, run: RunId, numbers: Collection[int], *, with_spec: bool) -> list[TaskValues]:
        """Return the outputs of some tasks, and optionally their specs."""
        spec = tasks.c.spec if with_spec else null()
        query = select(tasks.c.n, tasks.c.name, VISIBLE_STATE, _MESSAGE, spec, tasks.c.output, tasks.c.cause)
        return self._fetch_all(TaskValues, query.where(tasks.c.run == run, tasks.c.n.in_(sorted(numbers))))

    def list_unskipped_specs(self, run: RunId, after: int, limit: int) -> list[tuple[int, str]]:
        """Return the number and the spec of the first tasks after a task number, except for skipped ones."""
        query = select(tasks.c.n, tasks.c.spec).where(tasks.c.run == run, tasks.c.n > after)
        query = query.where(tasks.c.state != TaskState.SKIPPED).order_by(tasks.c.n).limit(limit)
        return [(n, spec) for n, spec in self._connection.execute(query)]

    def list_map_notes(self, run: RunId, limit: int) -> list[str]:
        """Return the warnings of the first maps that have left out parts of their tables."""
        query = select(tasks.c.message).where(tasks.c.run == run, _has_flag(TaskFlag.HAS_NOTE), tasks.c.message != "")
        query = query.where(tasks.c.spec.contains('"for_each":')).order_by(tasks.c.n).limit(limit)
        return [*self._connection.scalars(query)]


def _get_sample(name: str, wait_state: str | None) -> str:
    if wait_state is not None:
        with suppress(ValueError):
            if (call := parse_wait_state(wait_state).call) and call.iteration:
                return call.iteration
    return name.partition("[")[2].partition("]")[0].partition(",")[0]


def _cut_at(dialect: str, text: ColumnElement[str], character: str) -> ColumnElement[str]:
    """Return the part of a text before a constant character. It has no parameters, so that it can be grouped by."""
    mark = literal_column(f"'{character}'", Text)
    if dialect == "postgresql":
        return func.split_part(text, mark, literal_column("1"), type_=Text)
    return func.substr(text, literal_column("0"), func.instr(text.concat(mark), mark), type_=Text)


def _build_array(dialect: str, value: ColumnElement[Any]) -> ColumnElement[Any]:
    """Return an aggregate that is read as a list of all values. Without any rows, it is empty or `None`."""
    if dialect == "postgresql":
        return func.array_agg(value, type_=ARRAY(value.type, dimensions=1))
    return func.json_group_array(cast(value, value.type), type_=JSON)  # SQLite allows any value in any column.


def _to_seconds(microseconds: ColumnElement[Any]) -> ColumnElement[float]:
    return cast(microseconds, Double) * literal_column("1e-6", Double)


@cache
def _build_select_changed_blocks(block_size: int) -> AnySelect:
    block = tasks.c.n // literal_column(str(block_size), Integer)
    is_changed = tasks.c.run == bindparam("run"), tasks.c.changed > bindparam("since")
    return select(block, func.max(tasks.c.changed)).where(*is_changed).group_by(block)


@cache
def _build_count_by_group(dialect: str) -> AnySelect:
    group = build_group_index(dialect, bindparam("members", type_=LargeBinary), tasks.c.n - bindparam("start"))
    rows = select(
        group.label("group_index"),
        VISIBLE_STATE.label("state"),
        case((_has_flag(TaskFlag.CACHE_HIT), 1)).label("cached"),
        case((tasks.c.tries > case((tasks.c.state == TaskState.FAILED, 1), else_=0), 1)).label("retried"),
        _STARTED_AT.label("started_at"),
        *tasks.c["ready_at", "finished_at", "changed"],
    ).where(_build_range_condition(tasks))
    task = rows.subquery().c
    run_time = _as_number(task.finished_at) - task.started_at
    queue_time = task.started_at - _as_number(task.ready_at)
    return select(
        func.max(task.changed),
        task.group_index,
        task.state,
        func.count(),
        func.count(task.cached),
        func.count(task.retried),
        type_coerce(func.min(task.started_at), tasks.c.started_at.type),
        func.max(task.finished_at),
        *(
            aggregate
            for duration in (run_time, queue_time)
            for aggregate in (func.count(duration), func.coalesce(func.sum(_to_seconds(duration)), 0.0))
        ),
    ).group_by(task.group_index, task.state)


@cache
def _build_attempt_times(dialect: str) -> AnySelect:
    """Return a query for the `AttemptColumns` of a range of tasks, with times in microseconds."""

    def select_times(
        table: Table, position: ColumnElement[int], state: ColumnElement[str], *times: ColumnElement[Any]
    ) -> AnySelect:
        # A missing time is replaced by the next one, so that its phase takes no time.
        filled = (func.coalesce(*times[index:], literal_column(str(_NOT_YET))) for index in range(len(times)))
        offsets = (_as_number(time) - bindparam("origin", type_=BigInteger) for time in filled)
        columns = position.label("position"), table.c.n, *offsets, type_coerce(state, Text)
        return select(*columns).where(_build_range_condition(table))

    outcome = case(
        (attempts.c.transition.in_([TaskTransition.SUCCEED, TaskTransition.REPEAT]), TaskState.SUCCEEDED.value),
        (attempts.c.transition == TaskTransition.CONFIRM_CANCEL, TaskState.CANCELLED.value),
        # A dispatch that no worker claimed did not fail.
        (attempts.c.started_at.is_(None), TaskState.EXPIRED.value),
        else_=TaskState.FAILED.value,
    )
    earlier = select_times(attempts, attempts.c.attempt, outcome, *attempts.c["ready_at", "started_at", "ended_at"])
    has_no_attempt = and_(tasks.c.state == TaskState.DEFERRED, tasks.c.started_at.is_(None))
    ready_at = case((~has_no_attempt, _as_number(tasks.c.ready_at)))
    latest = select_times(tasks, tasks.c.attempt + 1, tasks.c.state, ready_at, _STARTED_AT, tasks.c.finished_at)
    latest = latest.where(VISIBLE_STATE != TaskState.WAITING)
    _position, *columns = union_all(earlier, latest).order_by("n", "position").subquery().c
    return select(*(_build_array(dialect, column) for column in columns))
