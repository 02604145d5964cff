"""SQL queries across runs: what has failed, what is running, and how long tasks take.

None of them may slow down the scheduler, so the only index that exists for them is `runs_failed`, to which a successful
run never writes. Instead, each query examines a bounded number of runs, and tells its caller if there are more.

The index of finished runs begins with the shard, so no single range of it holds the latest runs. They are read in time
slices: a slice ends at the latest time at which some shard has had its share of runs, which bounds its size.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from datetime import datetime
from itertools import islice
from typing import Any

from sqlalchemy import BigInteger, ColumnElement, Select, and_, case, exists, func, or_, select, tuple_, type_coerce

from warrener.core.ids import RunId
from warrener.core.run_states import COUNTS_AS_FAILED, FINAL_RUN_STATES, RunState
from warrener.core.task_kinds import PUBLISH_TASK_NAME, TaskKind
from warrener.core.task_states import AWAITED_RUN_FAILED, FINAL_TASK_STATES, IN_FLIGHT_STATES, TaskFlag, TaskState
from warrener.db.queries.base import BaseQueries
from warrener.db.queries.map_tasks import IS_REPLACED
from warrener.db.rows.monitoring import FinishedTaskTimes, RunCandidate, RunEndPosition, RunFailure, TimedTask
from warrener.db.rows.runs import RunRow
from warrener.db.rows.schedules import WorkflowDeploymentRow
from warrener.db.tables import (
    IS_FAILED,
    IS_IN_FLIGHT,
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
_MAX_FAILED_MAPS = 100
_HAS_FAILED = tasks.c.state.in_(sorted(COUNTS_AS_FAILED)) | (
    (tasks.c.state == TaskState.UPSTREAM_FAILED) & (tasks.c.cause == AWAITED_RUN_FAILED)
)
_IS_MAP = exists().where(maps.c.run == tasks.c.run, maps.c.n == tasks.c.n).correlate(tasks)
_STARTED_AT = func.coalesce(tasks.c.started_at, case((tasks.c.kind == TaskKind.WORKFLOW, tasks.c.dispatched_at)))
"""When the latest attempt started. A task that runs a sub-workflow is dispatched, but no worker starts it."""


class MonitoringQueries(BaseQueries):
    """Read-only queries for the users who monitor an installation."""

    def iter_by_end_time(
        self,
        states: Collection[str] = (),
        since: datetime | None = None,
        until: datetime | None = None,
        before: RunEndPosition | None = None,
    ) -> Iterator[RunCandidate]:
        """Yield the unfinished runs, newest first, and then the finished runs, latest end first.

        Args:
            states: The states that the caller is interested in. Runs in other states may be yielded too.
            since: The earliest end time.
            until: The time before which the runs must have ended. It excludes unfinished runs.
            before: The position after which to continue.
        """
        if until is None and not (states and FINAL_RUN_STATES.issuperset(states)):
            while before is None or before.is_unfinished:
                found = self._list_candidates(build_select_unfinished(before), is_unfinished=True)
                yield from found
                if len(found) < _SLICE_SIZE:
                    break
                before = found[-1].position
        if states and FINAL_RUN_STATES.isdisjoint(states):
            return
        before = None if before is None or before.is_unfinished else before
        while found := self._list_finished(since, until, before, only_failed={*states} == {RunState.FAILED}):
            yield from found
            before = found[-1].position

    def _list_finished(
        self, since: datetime | None, until: datetime | None, before: RunEndPosition | None, *, only_failed: bool
    ) -> list[RunCandidate]:
        if only_failed:
            return self._list_candidates(build_select_finished(since, until, before).where(IS_FAILED))
        share = _SLICE_SIZE // max(1, self._count(select(shards.c.shard)))
        last_of_share = build_select_finished(since, until, before).with_only_columns(runs.c.finished_at)
        last_of_share = last_of_share.where(runs.c.shard == shards.c.shard).offset(share).limit(1)
        slice_start = self._connection.scalar(select(func.max(last_of_share.scalar_subquery())).select_from(shards))
        query = build_select_finished(slice_start or since, until, before)
        return self._list_candidates(query.where(runs.c.shard.in_(self._list_shards())))

    def _list_shards(self) -> Sequence[int]:
        return self._connection.scalars(select(shards.c.shard)).all()

    def _list_candidates(self, query: Select[Any], *, is_unfinished: bool = False) -> list[RunCandidate]:
        rows = self._connection.execute(query)
        return [RunCandidate(RunEndPosition(is_unfinished, at, run), number) for at, run, number in rows]

    def count_progress(self, roots: Collection[RunId]) -> dict[RunId, tuple[int, int]]:
        """Return how many tasks of each run have succeeded, and how many it has, as the summary of a run counts them.

        A map counts as its items, and a task with a child run as the tasks of that run. The tasks that Warrener adds
        are left out, and so are those that had nothing to run, such as switches.
        """
        has_succeeded = tasks.c.state == TaskState.SUCCEEDED
        is_hit = tasks.c.flags.bitwise_and(int(TaskFlag.CACHE_HIT)) != 0
        has_items = exists().where(maps.c.run == tasks.c.run, maps.c.n == tasks.c.n, maps.c.size > 0).correlate(tasks)
        in_list = tasks.c.n.between(maps.c.first, maps.c.first + maps.c.size - 1)
        is_item = exists().where(maps.c.run == tasks.c.run, maps.c.n == tasks.c.parent, in_list).correlate(tasks)
        is_top_level = and_(tasks.c.parent.is_(None), tasks.c.name != PUBLISH_TASK_NAME, ~has_items)
        started_child = and_(runs.c.parent == tasks.c.run, runs.c.parent_n == tasks.c.n, ~is_hit)
        is_empty = and_(tasks.c.parent.is_(None), has_succeeded, tasks.c.attempt == 0, ~is_hit)
        is_counted = and_(or_(is_top_level, is_item), ~is_empty, ~exists().where(started_child).correlate(tasks))
        counts = select(tasks.c.run, func.count(case((has_succeeded, 1))), func.count()).where(is_counted)
        uncreated = select(maps.c.run, maps.c.size - maps.c.created)
        children = select(runs.c.parent, runs.c.parent_n, runs.c.id).join(tasks, started_child).where(~IS_REPLACED)
        children = children.order_by(build_creation_key(runs.c.id))
        succeeded, total, execute = dict.fromkeys(roots, 0), dict.fromkeys(roots, 0), self._connection.execute
        found = [(run, run) for run in roots]  # The runs at one depth, each with the run that it is counted for.
        while found:
            owners = defaultdict[RunId, list[RunId]](list)  # A child run may be one of the roots as well.
            for run, root in found:
                owners[run].append(root)
            rows = [
                *execute(counts.where(self._is_in(tasks.c.run, owners)).group_by(tasks.c.run)),
                *((run, 0, number) for run, number in execute(uncreated.where(self._is_in(maps.c.run, owners)))),
            ]
            for run, done, number in rows:
                for root in owners[run]:
                    succeeded[root] += done
                    total[root] += number
            latest = {(run, n): child for run, n, child in execute(children.where(self._is_in(runs.c.parent, owners)))}
            found = [(child, root) for (run, _), child in latest.items() for root in owners[run]]
        return {run: (succeeded[run], total[run]) for run in roots}

    def find_failure(self, run: RunId) -> RunFailure | None:
        """Return the earliest failure that counts against a run, looking inside its maps and its child runs."""
        failed = select(*tasks.c["n", "name", "kind", "state", "cause", "finished_at"])
        failed = failed.where(tasks.c.run == run, _HAS_FAILED).order_by(tasks.c.finished_at, tasks.c.n)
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
            (tasks.c.finished_at.is_not(None), _STARTED_AT),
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
        started = type_coerce(_STARTED_AT, BigInteger)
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
