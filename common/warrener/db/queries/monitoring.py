"""SQL queries across runs: what has failed, what is running, and how long tasks take.

None of them may slow down the scheduler, so their indexes cover only exceptions, such as failed runs and tasks, and a
run that succeeds writes to none of them. Where no index helps, a query examines a bounded number of runs, and tells its
caller if there are more.

The index of finished runs begins with the shard, so no single range of it holds the latest runs. They are read in time
slices: a slice ends at the latest time at which some shard has had its share of runs, which bounds its size.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from functools import lru_cache
from heapq import merge
from itertools import islice
from typing import Any

from sqlalchemy import (
    BigInteger,
    ColumnElement,
    Select,
    TextClause,
    and_,
    case,
    exists,
    func,
    or_,
    select,
    tuple_,
    type_coerce,
)

from warrener.core.ids import RunId, get_creation_key
from warrener.core.run_states import COUNTS_AS_FAILED, FINAL_RUN_STATES, RunState
from warrener.core.task_kinds import PUBLISH_TASK_NAME, TaskKind
from warrener.core.task_states import FINAL_TASK_STATES, IN_FLIGHT_STATES, TaskFlag, TaskState
from warrener.db.queries.base import BaseQueries, SqlRowListParameter, build_in_condition
from warrener.db.queries.map_tasks import IS_CACHE_HIT, IS_REPLACED, VISIBLE_STATE
from warrener.db.queries.tasks import HAS_FAILED, STARTED_AT
from warrener.db.rows.monitoring import (
    FinishedTaskTimes,
    RunCandidate,
    RunEndPosition,
    RunFailure,
    RunProgressCounts,
    TimedTask,
)
from warrener.db.rows.runs import RunRow
from warrener.db.rows.schedules import WorkflowDeploymentRow
from warrener.db.tables import (
    IS_CANCELLED,
    IS_FAILED,
    IS_IN_FLIGHT,
    IS_UNSUCCESSFUL,
    alerts,
    build_creation_key,
    maps,
    occurrences,
    runs,
    shards,
    tasks,
    to_microseconds,
)
from warrener.scheduling.alerts import AlertKind, build_incident_key

MAX_EXAMINED_RUNS = 5_000
"""The maximum number of finished runs, and of unfinished runs, whose tasks one query examines."""
MAX_EXAMINED_TASKS = 100_000
"""The number of tasks after which a query examines no further runs."""
_SLICE_SIZE = 5_000
_MIN_SHARD_SHARE = 8
_INDEXED_RUN_STATES = {RunState.FAILED: IS_FAILED, RunState.CANCELLED: IS_CANCELLED}
MAX_COUNTED_TASKS = 300
"""The default for the number of tasks up to which the progress of a run is counted task by task."""
_MAX_FAILED_MAPS = 100
_IS_MAP = exists().where(maps.c.run == tasks.c.run, maps.c.n == tasks.c.n).correlate(tasks)
_IS_RUNNING = VISIBLE_STATE == TaskState.RUNNING
_HAS_STARTED_CHILD = and_(runs.c.parent == tasks.c.run, runs.c.parent_n == tasks.c.n, ~IS_CACHE_HIT)


class MonitoringQueries(BaseQueries):
    """Read-only queries for the users who monitor an installation."""

    def iter_by_end_time(
        self,
        states: Collection[str] = (),
        since: datetime | None = None,
        until: datetime | None = None,
        before: RunEndPosition | None = None,
        expected: int = MAX_EXAMINED_RUNS,
    ) -> Iterator[RunCandidate]:
        """Yield the unfinished runs, newest first, and then the finished runs, latest end first.

        Args:
            states: The states that the caller is interested in. Runs in other states may be yielded too.
            since: The earliest end time.
            until: The time before which the runs must have ended. It excludes unfinished runs.
            before: The position after which to continue.
            expected: About how many runs the caller will take. Fewer are then read in advance.
        """
        size = min(expected, _SLICE_SIZE)
        if until is None and not (states and FINAL_RUN_STATES.issuperset(states)):
            while before is None or before.is_unfinished:
                found = self._list_candidates(build_select_unfinished(before).limit(size), is_unfinished=True)
                yield from found
                if len(found) < size:
                    break
                before = found[-1].position
        before = None if before is None or before.is_unfinished else before
        if not states or RunState.SUCCEEDED in states:
            yield from self._iter_finished(since, until, before, size, None)
        else:
            conditions = [condition for state, condition in _INDEXED_RUN_STATES.items() if state in states]
            yield from merge(
                *(self._iter_finished(since, until, before, size, item) for item in conditions), reverse=True
            )

    def _iter_finished(
        self,
        since: datetime | None,
        until: datetime | None,
        before: RunEndPosition | None,
        size: int,
        state_condition: TextClause | None,
    ) -> Iterator[RunCandidate]:
        """Yield finished runs, latest first, reading at most `size` at a time."""
        while True:
            if state_condition is None:
                query = self._build_select_slice(since, until, before, size)
            else:
                query = build_select_finished(since, until, before).where(state_condition)
            if not (found := self._list_candidates(query.limit(size))):
                return
            yield from found
            before = found[-1].position

    def _build_select_slice(
        self, since: datetime | None, until: datetime | None, before: RunEndPosition | None, size: int
    ) -> Select[Any]:
        """Return a query for the finished runs of all shards in the next time slice, which has about `size` runs."""
        all_shards = self._list_shards()
        share = max(_MIN_SHARD_SHARE, size // max(1, len(all_shards)))
        last_of_share = build_select_finished(since, until, before).with_only_columns(runs.c.finished_at)
        last_of_share = last_of_share.where(runs.c.shard == shards.c.shard).offset(share).limit(1)
        slice_start = self._connection.scalar(select(func.max(last_of_share.scalar_subquery())).select_from(shards))
        return build_select_finished(slice_start or since, until, before).where(runs.c.shard.in_(all_shards))

    def _list_shards(self) -> Sequence[int]:
        return self._connection.scalars(select(shards.c.shard)).all()

    def _list_candidates(self, query: Select[Any], *, is_unfinished: bool = False) -> list[RunCandidate]:
        rows = self._connection.execute(query)
        return [RunCandidate(RunEndPosition(is_unfinished, at, run), number) for at, run, number in rows]

    def count_progress(
        self, roots: Collection[RunRow], max_tasks: int = MAX_COUNTED_TASKS
    ) -> dict[RunId, RunProgressCounts]:
        """Count the tasks of each run as the summary of a run counts them.

        A map counts as its items, and a task with a child run as the tasks of that run. The tasks that Warrener adds
        are left out, and so are those that had nothing to run, such as switches.

        That requires reading each task. If a run has more than `max_tasks` tasks, or its child runs at one depth do
        together, then their counts come from their counters and from indexes instead. Only maps are left out there.
        """
        counts = {root.id: RunProgressCounts() for root in roots}
        level = {root.id: {root.id: root.tasks} for root in roots}  # By root, the runs at one depth with their sizes.
        while level:
            small = {root: sizes for root, sizes in level.items() if sum(sizes.values()) <= max_tasks}
            small_ids = {run for sizes in small.values() for run in sizes}
            large_ids = {run for root in level.keys() - small.keys() for run in level[root]}
            by_task, by_counter = self._count_each_task(small_ids), self._read_counters(large_ids)
            uncreated = self._count_uncreated_items(small_ids | large_ids)
            for root, sizes in level.items():
                for run in sizes:
                    found = (by_task if root in small else by_counter).get(run, RunProgressCounts())
                    counts[root] += found + RunProgressCounts(total=uncreated.get(run, 0))
            children = self._list_latest_children(small_ids)
            level = {
                root: below
                for root, sizes in small.items()
                if (below := {child: size for run in sizes for child, size in children[run].values()})
            }
        return counts

    def _count_each_task(self, ids: Collection[RunId]) -> dict[RunId, RunProgressCounts]:
        """Count the tasks of these runs that users wrote, except for those that have started child runs."""
        if not ids:
            return {}
        query, bound = _build_select_progress(self._dialect)
        rows = self._connection.execute(query, bound.bind_values(ids))
        return {run: RunProgressCounts(*numbers) for run, *numbers in rows}

    def _read_counters(self, ids: Collection[RunId]) -> dict[RunId, RunProgressCounts]:
        """Count the tasks of these runs, except for maps with items, without reading the ordinary ones."""
        if not ids:
            return {}
        execute, in_runs = self._connection.execute, self._is_in(tasks.c.run, ids)
        by_state = select(tasks.c.run, tasks.c.state, func.count()).group_by(tasks.c.run, tasks.c.state)
        states = defaultdict[RunId, Counter[str]](Counter)
        for run, state, number in execute(by_state.where(in_runs, IS_UNSUCCESSFUL)):
            states[run][state] = number
        totals, shard_numbers = {}, set()
        query = select(*runs.c["id", "shard", "tasks", "unfinished"]).where(self._is_in(runs.c.id, ids))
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
        running = Counter(self._connection.scalars(in_flight))
        return {
            run: RunProgressCounts(
                max(0, states[run][TaskState.SUCCEEDED]),
                total,
                sum(states[run][state] for state in COUNTS_AS_FAILED),
                running[run],
            )
            for run, total in totals.items()
        }

    def _count_uncreated_items(self, ids: Collection[RunId]) -> dict[RunId, int]:
        query = select(maps.c.run, func.sum(maps.c.size - maps.c.created)).where(self._is_in(maps.c.run, ids))
        return self._fetch_dict(query.where(maps.c.size > 0).group_by(maps.c.run))

    def _list_latest_children(self, ids: Collection[RunId]) -> Mapping[RunId, Mapping[int, tuple[RunId, int]]]:
        """Return the ID and the number of tasks of the latest child run of each task, by run and task number."""
        is_current = exists().where(_HAS_STARTED_CHILD, ~IS_REPLACED).correlate(runs)
        query = select(*runs.c["parent", "parent_n", "id", "tasks"]).where(self._is_in(runs.c.parent, ids), is_current)
        found = defaultdict[RunId, dict[int, tuple[RunId, int]]](dict)
        for parent, n, child, size in sorted(self._connection.execute(query), key=lambda row: get_creation_key(row.id)):
            found[parent][n] = child, size
        return found

    def find_failure(self, run: RunId) -> RunFailure | None:
        """Return the earliest failure that counts against a run, looking inside its maps and its child runs."""
        failed = select(*tasks.c["n", "name", "kind", "state", "cause", "finished_at"])
        failed = failed.where(tasks.c.run == run, HAS_FAILED).order_by(tasks.c.finished_at, tasks.c.n)
        top_level = failed.where(tasks.c.parent.is_(None), tasks.c.excused.is_not(True))
        found = self._connection.execute(top_level.limit(_MAX_FAILED_MAPS)).all()
        if not found:
            incident = build_incident_key(AlertKind.TASK_FAILED, run)  # The run may not have been planned.
            query = select(alerts.c.text).where(alerts.c.incident == incident).order_by(alerts.c.id.desc())
            reason = self._connection.scalar(query.limit(1))
            return None if reason is None else RunFailure(run, "", "", "rejected", reason)
        # A map fails because of its items. The failed items of the other maps were tolerated.
        items = failed.where(tasks.c.parent.in_([row.n for row in found]), ~IS_REPLACED)
        item, task = self._connection.execute(items.limit(1)).first(), found[0]
        if item is not None and item.finished_at and task.finished_at and item.finished_at <= task.finished_at:
            task = item
        if task.kind == TaskKind.WORKFLOW:
            children = select(runs.c.id, runs.c.state).where(runs.c.parent == run, runs.c.parent_n == task.n)
            child = self._connection.execute(children.order_by(build_creation_key(runs.c.id).desc()).limit(1)).first()
            if child is not None and child.state == RunState.FAILED and (inner := self.find_failure(child.id)):
                return replace(inner, label=f"{task.name}/{inner.label}".removesuffix("/"))
        message = self._connection.scalar(select(tasks.c.message).where(tasks.c.run == run, tasks.c.n == task.n))
        return RunFailure(run, str(task.name), str(task.name), str(task.cause or task.state), str(message or ""))

    def find_later_success(self, run: RunRow) -> RunId | None:
        """Return a top-level run that succeeded after `run` ended, with the same logical time and parameters."""
        if run.logical_time is None or run.finished_at is None:
            return None
        query = select(runs.c.id).where(
            runs.c.workflow == run.workflow,
            runs.c.logical_time == run.logical_time,
            runs.c.project == run.project,
            runs.c.params == run.params,
            runs.c.parent.is_(None),
            runs.c.state == RunState.SUCCEEDED,
            runs.c.finished_at > run.finished_at,
        )
        return self._connection.scalar(query.order_by(runs.c.accepted_at.desc()).limit(1))

    def list_manual_successes(self, deployed: WorkflowDeploymentRow) -> list[tuple[RunId, datetime | None, str]]:
        """Return the ID, logical time and JSON parameters of a workflow's successful runs that users started.

        Only the workflow's latest runs are examined.
        """
        triggered = select(occurrences.c.origin).where(
            occurrences.c.schedule == deployed.schedule, occurrences.c.origin_type == "manual"
        )
        latest = [
            row.id for query in build_select_by_workflow(deployed.workflow) for row in self._connection.execute(query)
        ]
        is_match = and_(
            runs.c.project == deployed.project,
            runs.c.state == RunState.SUCCEEDED,
            runs.c.parent.is_(None),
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
            (tasks.c.finished_at.is_not(None), STARTED_AT),
            (tasks.c.state == TaskState.READY, tasks.c.ready_at),
            (tasks.c.state == TaskState.DISPATCHED, tasks.c.dispatched_at),
            else_=func.coalesce(tasks.c.started_at, tasks.c.dispatched_at, tasks.c.ready_at, accepted_at),
        )
        end = func.coalesce(type_coerce(tasks.c.finished_at, BigInteger), to_microseconds(now))
        query = (
            select(
                *tasks.c["run", "workflow", "name", "state", "attempt", "worker"],
                type_coerce(since, tasks.c.started_at.type),
                tasks.c.finished_at,
            )
            .where(~IS_REPLACED, *(() if workflow is None else (tasks.c.workflow == workflow,)))
            .order_by((end - type_coerce(since, BigInteger)).desc().nulls_last(), tasks.c.run, tasks.c.n)
            .limit(limit)
        )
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

        Returns:
            The tasks, the number of their runs, and whether no tasks were left out.
        """
        ids, is_complete = self._list_latest(workflow, since)
        started = type_coerce(STARTED_AT, BigInteger)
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
        )
        if since is not None:
            query = query.where(tasks.c.finished_at >= since)
        rows: Sequence[Any] = self._connection.execute(query.limit(2 * MAX_EXAMINED_TASKS)).all()
        found = [
            FinishedTaskTimes(flow, name, state != TaskState.SUCCEEDED, bool(hit), _to_s(ran_us), _to_s(queued_us))
            for _, flow, name, state, hit, ran_us, queued_us in rows
        ]
        return found, len({row[0] for row in rows}), is_complete and len(rows) < 2 * MAX_EXAMINED_TASKS

    def _list_oldest_unfinished(self, workflow: str | None) -> tuple[list[RunId], bool]:
        """Return the oldest unfinished runs that have tasks, and whether these are all of them."""
        query = build_select_unfinished(None).where(runs.c.tasks > 0).order_by(None).order_by(runs.c.accepted_at)
        query = query if workflow is None else query.where(runs.c.workflow == workflow)
        found = self._list_candidates(query.limit(MAX_EXAMINED_RUNS + 1), is_unfinished=True)
        ids = _take_within_budget(found[:MAX_EXAMINED_RUNS])
        return ids, len(ids) == len(found)

    def _list_latest(self, workflow: str | None, since: datetime | None = None) -> tuple[list[RunId], bool]:
        """Return the unfinished runs and the latest that ended at or after `since`, and whether these are all."""
        unfinished, is_complete = self._list_oldest_unfinished(workflow)
        if workflow is None:
            finished = [*islice(self.iter_by_end_time(FINAL_RUN_STATES, since), MAX_EXAMINED_RUNS + 1)]
        else:
            finished = []
            for query in build_select_by_workflow(workflow):
                rows = self._connection.execute(query).all()
                matching = [row for row in rows if row.finished_at and (since is None or row.finished_at >= since)]
                finished += [RunCandidate(RunEndPosition(False, at, run), number) for at, run, number in matching]
                # If the oldest run that was read ended before `since`, then so have practically all older ones.
                is_complete &= len(rows) <= MAX_EXAMINED_RUNS or (since is not None and rows[-1] not in matching[-1:])
            finished.sort(reverse=True)
        ids = _take_within_budget(finished[:MAX_EXAMINED_RUNS])
        return [*unfinished, *ids], is_complete and len(ids) == len(finished)


@lru_cache
def _build_select_progress(dialect: str) -> tuple[Select[Any], SqlRowListParameter]:
    """Return a query for the ID of each of the bound runs, followed by the fields of `RunProgressCounts`."""
    has_succeeded = tasks.c.state == TaskState.SUCCEEDED
    has_items = exists().where(maps.c.run == tasks.c.run, maps.c.n == tasks.c.n, maps.c.size > 0).correlate(tasks)
    in_list = tasks.c.n.between(maps.c.first, maps.c.first + maps.c.size - 1)
    is_item = exists().where(maps.c.run == tasks.c.run, maps.c.n == tasks.c.parent, in_list).correlate(tasks)
    is_top_level = and_(tasks.c.parent.is_(None), tasks.c.name != PUBLISH_TASK_NAME, ~has_items)
    is_empty = and_(tasks.c.parent.is_(None), has_succeeded, tasks.c.attempt == 0, ~IS_CACHE_HIT)
    has_child = exists().where(_HAS_STARTED_CHILD).correlate(tasks)
    is_counted = and_(or_(is_top_level, is_item), ~is_empty, or_(tasks.c.kind != TaskKind.WORKFLOW, ~has_child))
    succeeded, failed, running = (
        func.count(case((condition, 1)))
        for condition in (has_succeeded, tasks.c.state.in_(sorted(COUNTS_AS_FAILED)), _IS_RUNNING)
    )
    in_runs, bound = build_in_condition(tasks, dialect, ("run",))
    query = select(tasks.c.run, succeeded, func.count(), failed, running).where(in_runs, is_counted)
    return query.group_by(tasks.c.run), bound


def _to_s(microseconds: int | None) -> float | None:
    return None if microseconds is None else max(0, microseconds) / 1e6


def _take_within_budget(candidates: Sequence[RunCandidate]) -> list[RunId]:
    """Return the IDs of the first runs, up to and including the one whose tasks reach `MAX_EXAMINED_TASKS`."""
    ids, total = list[RunId](), 0
    for position, number in candidates:
        if total >= MAX_EXAMINED_TASKS:
            break
        ids.append(position.run)
        total += number
    return ids


def _select_slice(moment: ColumnElement[datetime], before: RunEndPosition | None) -> Select[Any]:
    query = select(moment, runs.c.id, runs.c.tasks).order_by(moment.desc(), runs.c.id.desc()).limit(_SLICE_SIZE)
    return query if before is None else query.where(tuple_(moment, runs.c.id) < (before.at, before.run))


def build_select_unfinished(before: RunEndPosition | None) -> Select[Any]:
    """Return a query for the next unfinished runs, newest first. It uses the index `runs_open`."""
    return _select_slice(runs.c.accepted_at, before).where(runs.c.finished_at.is_(None))


def build_select_finished(since: datetime | None, until: datetime | None, before: RunEndPosition | None) -> Select[Any]:
    """Return a query for the next finished runs, latest first. To use an index, add `IS_FAILED` or the shards."""
    if before is not None and until is not None:  # With two upper bounds, the database may search from the wrong one.
        before, until = (before, None) if before.at < until else (None, until)
    query = _select_slice(runs.c.finished_at, before).where(runs.c.finished_at.is_not(None))
    if since is not None:
        query = query.where(runs.c.finished_at >= since)
    return query if until is None else query.where(runs.c.finished_at < until)


def build_select_by_workflow(workflow: str) -> list[Select[Any]]:
    """Return the queries for a workflow's latest runs without and with a logical time. They use `runs_times`."""
    query = select(*runs.c["finished_at", "id", "tasks"]).where(runs.c.workflow == workflow)
    query = query.order_by(runs.c.logical_time.desc(), runs.c.accepted_at.desc()).limit(MAX_EXAMINED_RUNS + 1)
    return [query.where(runs.c.logical_time.is_(None)), query.where(runs.c.logical_time.is_not(None))]
