"""Tasks, their needs, and their earlier attempts.

The run times of tasks.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterable, Sequence
from dataclasses import fields
from datetime import datetime, timedelta
from functools import lru_cache
from typing import Any

from sqlalchemy import (
    ColumnElement,
    Connection,
    Integer,
    Select,
    Text,
    and_,
    bindparam,
    case,
    delete,
    func,
    literal_column,
    or_,
    select,
    text,
    tuple_,
)
from sqlalchemy.dialects import postgresql, sqlite

from warrener.core.ids import RunId, TaskRef, WorkerName
from warrener.core.task_queues import Lane
from warrener.core.task_states import FINAL, State
from warrener.db.batch_parameters import Rows, one_of, texts
from warrener.db.queries import ready_queues
from warrener.db.queries.maps import IS_REPLACED
from warrener.db.queries.shards import among, owned
from warrener.db.rows.runs import Exclusion
from warrener.db.rows.tasks import HEAVY, AttemptRow, Count, LastChange, RunTime, TaskFilter, TaskRow, UsageRow
from warrener.db.tables import (
    IS_IN_FLIGHT,
    IS_READY,
    attempts,
    incarnations,
    maps,
    needs,
    run_times,
    runs,
    tasks,
    to_microseconds,
    usage,
)
from warrener.db.tables import shards as all_shards
from warrener.scheduling.ordering import Turn
from warrener.workflow.spec.policy import MAP_GROUP_SUFFIX, policy_of

_NAMES = tuple(field.name for field in fields(TaskRow) if field.init)
_COLUMNS = tuple(tasks.c[name] for name in _NAMES)
_LIGHT = _COLUMNS[: -len(HEAVY)]
_LISTED = (*(literal_column("''") if one is tasks.c.section else one for one in _LIGHT), tasks.c.message)
_GROUP_POLICY = literal_column("""CASE WHEN policy LIKE '%"group%' THEN policy END""", Text)
"""The policy of a task if it may name a group. A run has few different ones, and only those are read."""
_OF_RUN = select(*_COLUMNS).where(tasks.c.run == bindparam("run")).order_by(tasks.c.n)
_STATES = {state.value: state for state in State}
_SHOWN_FIRST = (
    State.FAILED, State.EXPIRED, State.RUNNING, State.DEFERRED, State.UNREACHABLE, State.CANCELLING, State.ORDERED,
    State.READY, State.WAITING, State.CANCELLED, State.UPSTREAM_FAILED, State.SKIPPED, State.SUCCEEDED,
)  # fmt: skip
_FOLDED = or_(tasks.c.parent.is_(None), and_(tasks.c.state.in_([State.FAILED, State.EXPIRED]), ~IS_REPLACED))
_OPEN = sorted({*State} - FINAL - {State.CANCELLING})
_BEGUN = sorted({*State} - FINAL - {State.WAITING})

_MOST_GROUPS = 100
"""How many full groups a query leaves out: a statement may not grow without a bound."""

_SET_BACK_READY = text(
    "UPDATE tasks SET ready_at = ready_at - :ahead, queued_at = queued_at - :ahead, due_at = due_at - :ahead"
    " WHERE state = 'ready' AND shard IN :shards AND ready_at > :now"
).bindparams(bindparam("shards", expanding=True))
_SET_BACK_RETRIES = text(
    "UPDATE tasks SET due_at = due_at - :ahead WHERE state = 'waiting' AND shard IN :shards AND due_at > :now"
    " AND EXISTS (SELECT 1 FROM attempts AS last WHERE last.run = tasks.run AND last.n = tasks.n"
    " AND last.attempt = tasks.attempt AND last.ended_at > :now)"
).bindparams(bindparam("shards", expanding=True))
"""Sets back only graces and retries that begin in the future. Long ones from a correct clock stay."""


class SqlTasks:
    """Queries over `tasks`, `needs`, `attempts` and `usage`."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self.unreadable: dict[TaskRef, str] = {}

    def load(self, refs: Collection[TaskRef]) -> dict[TaskRef, TaskRow]:
        if not refs:
            return {}
        query, given = _by_refs(self._connection.dialect.name, _NAMES)
        return {row.ref: row for row in self._read(self._connection.execute(query, given.bind(refs)))}

    def of_run(self, run: RunId, *, folded: bool = False) -> Sequence[TaskRow]:
        return self._read(self._connection.execute(_OF_RUN.where(_FOLDED) if folded else _OF_RUN, {"run": run}))

    def output_length(self, run: RunId, numbers: range | None = None) -> int:
        query = select(func.sum(func.length(tasks.c.output))).where(_of_run(run, numbers))
        if numbers is None:
            query = query.where(~IS_REPLACED)
        return int(self._connection.scalar(query) or 0)

    def first_of_run(self, run: RunId, limit: int) -> Sequence[TaskRow]:
        place = case({state.value: n for n, state in enumerate(_SHOWN_FIRST)}, value=tasks.c.state, else_=len(State))
        query = select(*_COLUMNS).where(tasks.c.run == run, _FOLDED)
        return self._select(query.order_by(place, tasks.c.n).limit(limit))

    def counts_of_run(self, run: RunId) -> dict[str, int]:
        query = select(tasks.c.state, func.count()).where(tasks.c.run == run, ~IS_REPLACED).group_by(tasks.c.state)
        return {state: number for state, number in self._connection.execute(query)}  # noqa: C416 - dict() of rows is not typed

    def groups(self, run: RunId) -> dict[str, list[Count]]:
        alike = (tasks.c.parent, _GROUP_POLICY, tasks.c.state)
        query = select(*alike, func.count(), func.min(tasks.c.started_at), func.max(tasks.c.finished_at))
        query = query.where(tasks.c.run == run, ~IS_REPLACED).group_by(*alike).order_by(func.min(tasks.c.n))
        names = {one.n: one.name for one in self._connection.execute(_maps(run))}
        found: dict[str, list[Count]] = {"": []}
        for parent, policy, *count in self._connection.execute(query):
            for group in sorted({"", names.get(parent, ""), *_groups_in(policy)}):
                found.setdefault(group, []).append(Count(*count))
        return found

    def page(self, run: RunId, which: TaskFilter) -> tuple[Sequence[TaskRow], int | None]:
        query = select(*_LISTED).where(tasks.c.run == run, ~IS_REPLACED).order_by(tasks.c.n).limit(which.limit + 1)
        given: dict[str, Any] = {}
        if which.group:
            belongs, given = self._in_group(run, which.group)
            query = query.where(belongs)
        if which.states:
            query = query.where(tasks.c.state.in_(sorted(which.states)))
        if which.after is not None:
            query = query.where(tasks.c.n > which.after)
        if which.since is not None:
            query = query.where(tasks.c.changed > which.since)
        rows = self._connection.execute(query, given).all()
        return self._read(rows[: which.limit]), rows[-2].n if len(rows) > which.limit else None

    def _in_group(self, run: RunId, group: str) -> tuple[ColumnElement[bool], dict[str, Any]]:
        """Return the condition that a task of a run belongs to a group, and its parameters."""
        policies = self._connection.scalars(select(_GROUP_POLICY).where(tasks.c.run == run).distinct())
        names_it, given = one_of(self._connection, tasks.c.policy, [p for p in policies if group in _groups_in(p)])
        its_map = self._connection.scalar(_maps(run).where(tasks.c.name == group))
        return names_it if its_map is None else or_(tasks.c.parent == its_map, names_it), given

    def last_change(self, run: RunId) -> LastChange:
        questions = (
            select(func.max(tasks.c.changed)).where(tasks.c.run == run),
            select(func.count()).where(tasks.c.run == run, tasks.c.parent.is_not(None), IS_REPLACED),
            select(func.max(incarnations.c.number)),
            select(runs.c.brought_back_at).where(runs.c.id == run),
        )
        number, *era = self._connection.execute(select(*(one.scalar_subquery() for one in questions))).one()
        return LastChange(number or 0, " ".join(map(str, (run, *era))))

    def open_of_run(self, run: RunId, limit: int, numbers: range | None = None) -> Sequence[TaskRow]:
        return self._select(_light().where(_of_run(run, numbers), tasks.c.state.in_(_OPEN)).limit(limit))

    def begun_of_run(self, run: RunId, limit: int) -> Sequence[TaskRow]:
        query = _light().where(tasks.c.run == run, tasks.c.state.in_(_BEGUN))
        return self._select(query.order_by(tasks.c.n).limit(limit))

    def ready_of_run(self, run: RunId, limit: int, numbers: range | None = None) -> Sequence[TaskRow]:
        return self._select(_light().where(_of_run(run, numbers), IS_READY).limit(limit))

    def held_of_run(
        self, run: RunId, limit: int, full: Sequence[str] = (), numbers: range | None = None
    ) -> Sequence[TaskRow]:
        is_held = (tasks.c.state == State.WAITING, tasks.c.unmet == 0, tasks.c.due_at.is_(None))
        names = [json.dumps(group, ensure_ascii=False) for group in full[:_MOST_GROUPS]]
        has_room = [~tasks.c.policy.contains(name, autoescape=True) for name in names]
        return self._select(_light().where(_of_run(run, numbers), *is_held, *has_room).limit(limit))

    def open_of_map(self, ref: TaskRef, limit: int) -> Sequence[TaskRow]:
        ours = (tasks.c.run == ref.run, tasks.c.parent == ref.n)
        return self._select(_light().where(*ours, tasks.c.state.in_(_OPEN)).limit(limit))

    def numbers(self, run: RunId) -> Collection[int]:
        return frozenset(self._connection.scalars(select(tasks.c.n).where(tasks.c.run == run)))

    def done_by_kind(self, runs: Collection[RunId], kinds: Collection[str]) -> set[RunId]:
        if not runs:
            return set()
        given = texts(self._connection.dialect.name)
        query = select(tasks.c.run).join(given.table, tasks.c.run == given.table.c.text).distinct()
        done = query.where(tasks.c.state == State.SUCCEEDED, tasks.c.kind.in_(sorted(kinds)))
        return set(self._connection.scalars(done, given.bind((run,) for run in runs)))

    def lines_of_run(self, run: RunId) -> set[Lane]:
        return set(self._connection.scalars(select(tasks.c.lane).where(tasks.c.run == run).distinct()))

    def first_together(self, run: RunId) -> WorkerName | None:
        says = tasks.c.policy.contains('"together":{'), ~tasks.c.policy.contains('"together":{"with"')
        done = tasks.c.run == run, tasks.c.state == State.SUCCEEDED, tasks.c.worker.is_not(None)
        found: WorkerName | None = self._connection.scalar(select(tasks.c.worker).where(*done, *says).limit(1))
        return found

    def numbers_by_name(self, run: RunId, names: Collection[str]) -> dict[str, int]:
        query = select(tasks.c.name, tasks.c.n).where(tasks.c.run == run, tasks.c.name.in_(sorted(names)))
        if any("[" in name for name in names):  # only items are replaced, and ticks ask for other tasks
            query = query.where(~IS_REPLACED)
        return {name: n for name, n in self._connection.execute(query)}  # noqa: C416 - dict() of rows is not typed

    def needs_of_run(self, run: RunId) -> Sequence[tuple[int, int, str | None]]:
        query = select(needs.c.upstream, needs.c.n, needs.c.condition).where(needs.c.run == run)
        return [(upstream, n, condition) for upstream, n, condition in self._connection.execute(query)]

    def needs_of(self, ref: TaskRef) -> Sequence[tuple[int, str | None]]:
        query = select(needs.c.upstream, needs.c.condition).where(needs.c.run == ref.run, needs.c.n == ref.n)
        return [(upstream, condition) for upstream, condition in self._connection.execute(query)]

    def names_needed(self, ref: TaskRef) -> Sequence[str]:
        needed = select(needs.c.upstream).where(needs.c.run == ref.run, needs.c.n == ref.n)
        query = select(tasks.c.name).where(tasks.c.run == ref.run, tasks.c.n.in_(needed)).order_by(tasks.c.n)
        return self._connection.scalars(query).all()

    def successors(self, refs: Collection[TaskRef]) -> Sequence[tuple[int, str | None, TaskRow]]:
        if not refs:
            return []
        query, given = _successors(self._connection.dialect.name)
        rows = self._connection.execute(query, given.bind(refs)).all()
        tasks_of = {task.ref: task for task in self._read(row[2:] for row in rows)}
        return [(row[0], row[1], tasks_of[ref]) for row in rows if (ref := TaskRef(row.run, row.n)) in tasks_of]

    def ends(self, refs: Collection[TaskRef]) -> dict[TaskRef, tuple[State, str | None]]:
        if not refs:
            return {}
        query, given = _by_refs(self._connection.dialect.name, ("run", "n", "state", "output"))
        rows = self._connection.execute(query, given.bind(refs))
        return {TaskRef(run, n): (State(state), output) for run, n, state, output in rows}

    def in_flight(self, shards: Collection[int]) -> Sequence[TaskRow]:
        return self._select(_light().where(IS_IN_FLIGHT, tasks.c.shard.in_(sorted(shards))))

    def ready(self, shards: Collection[int], lane: Lane, limit: int) -> Sequence[TaskRow]:
        if not shards:
            return []
        query = ready_queues.first(self._connection.dialect.name, owned(shards), _LIGHT)
        return self._read(self._connection.execute(query, {"lane": lane, "limit": limit}))

    def ahead(self, row: TaskRow, lines: Collection[Lane], limit: int) -> Sequence[tuple[RunId, str]]:
        turn = [tasks.c[name] for name in Turn._fields]
        is_before = tuple_(*turn) < tuple(getattr(row, name) for name in Turn._fields)
        in_lines, given = one_of(self._connection, tasks.c.lane, lines)
        is_waiting = IS_READY, tasks.c.shard.in_(select(all_shards.c.shard)), in_lines
        some = select(*turn, tasks.c.name).where(*is_waiting, is_before).limit(limit).subquery()
        query = select(some.c.run, some.c.name).order_by(*(some.c[name] for name in Turn._fields))
        return [(run, name) for run, name in self._connection.execute(query, given)]

    def at_workers(self, workers: Collection[str]) -> Sequence[TaskRow]:
        theirs, given = one_of(self._connection, tasks.c.worker, workers)
        return self._read(self._connection.execute(select(*_LISTED).where(IS_IN_FLIGHT, theirs), given))

    def ready_lanes(self, shards: Collection[int]) -> Sequence[Lane]:
        return list(self._connection.scalars(ready_queues.lanes(owned(shards)))) if shards else []

    def lift(self, shards: Collection[int], now: datetime, limit: int) -> set[Lane]:
        if not shards:
            return set()
        statement = ready_queues.lift(self._connection.dialect.name, owned(shards))
        given = {"before": ready_queues.lifted_before(now), "limit": limit}
        return set(self._connection.scalars(statement, given))

    def due(
        self, shards: Collection[int], now: datetime, limit: int, exclude: Exclusion | None = None
    ) -> Sequence[TaskRow]:
        query = _due(owned(shards))
        if exclude is not None:
            query = query.where(tasks.c.owner.not_in(exclude.owners), tasks.c.workflow.not_in(exclude.workflows))
        return self._read(self._connection.execute(query, {"now": now, "limit": limit}))

    def set_back(self, shards: Collection[int], ahead: timedelta, now: datetime) -> int:
        given = {"shards": sorted(shards), "now": to_microseconds(now), "ahead": ahead // ahead.resolution}
        return sum(
            self._connection.execute(statement, given).rowcount for statement in (_SET_BACK_READY, _SET_BACK_RETRIES)
        )

    def attempts(self, ref: TaskRef) -> Sequence[AttemptRow]:
        rows = self._connection.execute(
            select(attempts).where(attempts.c.run == ref.run, attempts.c.n == ref.n).order_by(attempts.c.attempt)
        )
        return [AttemptRow(**row) for row in rows.mappings()]

    def usage(self, refs: Collection[TaskRef]) -> Sequence[UsageRow]:
        if not refs:
            return []
        given = _refs(self._connection.dialect.name)
        key = given.table.c
        query = select(usage).join(given.table, and_(usage.c.run == key.run, usage.c.n == key.n))
        rows = self._connection.execute(query.order_by(*usage.primary_key.columns), given.bind(refs))
        return [UsageRow(**row) for row in rows.mappings()]

    def _select(self, query: Select[Any]) -> Sequence[TaskRow]:
        return self._read(self._connection.execute(query))

    def _read(self, rows: Iterable[Sequence[Any]]) -> list[TaskRow]:
        found: list[TaskRow] = []
        for row in rows:
            try:
                found.append(_task(row))
            except ValueError as error:
                self.unreadable[TaskRef(row[0], row[1])] = str(error)
        return found


def _of_run(run: RunId, numbers: range | None) -> ColumnElement[bool]:
    """Return the condition that a task belongs to a run, and has one of these numbers if any are given."""
    if numbers is None:
        return tasks.c.run == run
    return and_(tasks.c.run == run, tasks.c.n >= numbers.start, tasks.c.n < numbers.stop)


def _maps(run: RunId) -> Select[Any]:
    """Select the numbers and names of the maps of a run."""
    numbers = select(maps.c.n).where(maps.c.run == run)
    return select(tasks.c.n, tasks.c.name).where(tasks.c.run == run, tasks.c.n.in_(numbers))


def _groups_in(policy: str | None) -> Collection[str]:
    """Return the groups that a policy names; a damaged one names none."""
    try:
        said = policy_of(policy or "{}")
    except ValueError:
        return ()
    return (*(group for group in said.groups if not group.endswith(MAP_GROUP_SUFFIX)), said.group or "")


def _light() -> Select[Any]:
    """Select all columns but messages and outputs, which may be large; such rows come without them."""
    return select(*_LIGHT)


@lru_cache  # to build a statement takes longer than to run it
def _by_refs(dialect: str, names: tuple[str, ...]) -> tuple[Select[Any], Rows]:
    given = _refs(dialect)
    is_given = and_(tasks.c.run == given.table.c.run, tasks.c.n == given.table.c.n)
    return select(*(tasks.c[name] for name in names)).join(given.table, is_given), given


@lru_cache
def _successors(dialect: str) -> tuple[Select[Any], Rows]:
    given = _refs(dialect)
    query = (
        select(needs.c.upstream, needs.c.condition, *_COLUMNS)
        .select_from(given.table)
        .join(needs, and_(needs.c.run == given.table.c.run, needs.c.upstream == given.table.c.n))
        .join(tasks, and_(tasks.c.run == needs.c.run, tasks.c.n == needs.c.n))
    )
    return query, given


@lru_cache
def _due(shards: tuple[int, ...]) -> Select[Any]:
    now, limit = bindparam("now", type_=tasks.c.due_at.type), bindparam("limit", type_=Integer())
    return _light().where(tasks.c.due_at <= now, among(tasks.c.shard, shards)).order_by(tasks.c.due_at).limit(limit)


def _task(row: Sequence[Any]) -> TaskRow:
    task = TaskRow(*row)
    task.state = _STATES.get(task.state) or State(task.state)  # the enumeration takes long, and tells what is wrong
    return task


@lru_cache
def _refs(dialect: str) -> Rows:
    return Rows(dialect, {"run": Text(), "n": Integer()})


class SqlRunTimes:
    """Queries over `run_times`."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def of(self, workflow: str, limit: int) -> dict[str, float]:
        query = select(run_times.c.task, run_times.c.mean_s).where(run_times.c.workflow == workflow)
        rows = self._connection.execute(query.order_by(run_times.c.at.desc()).limit(limit))
        return {task: mean_s for task, mean_s in rows}  # noqa: C416 - dict() of rows is not typed

    def of_all(self, workflows: Collection[str], limit: int) -> dict[str, dict[str, float]]:
        among, given = one_of(self._connection, run_times.c.workflow, workflows)
        query = select(run_times.c.workflow, run_times.c.task, run_times.c.mean_s).where(among)
        rows = self._connection.execute(query.limit(limit + 1), given).all()
        found: dict[str, dict[str, float]] = {workflow: {} for workflow in workflows}
        for workflow, task, mean_s in rows:
            found[workflow][task] = mean_s
        return found if len(rows) <= limit else {}

    def keep(self, rows: Sequence[RunTime]) -> None:
        if not rows:
            return
        insert = postgresql.insert if self._connection.dialect.name == "postgresql" else sqlite.insert
        statement = insert(run_times)
        statement = statement.on_conflict_do_update(
            index_elements=["workflow", "task"],
            set_={"mean_s": statement.excluded.mean_s, "at": statement.excluded["at"]},
        )
        in_turn = sorted(rows, key=lambda row: (row.workflow, row.task))  # two schedulers must lock rows in one order
        self._connection.execute(
            statement,
            [{"workflow": row.workflow, "task": row.task, "mean_s": row.mean_s, "at": row.at} for row in in_turn],
        )

    def forget(self, before: datetime, limit: int) -> int:
        key = (run_times.c.workflow, run_times.c.task)
        old = select(*key).where(run_times.c.at < before).limit(limit)
        return self._connection.execute(delete(run_times).where(tuple_(*key).in_(old))).rowcount
