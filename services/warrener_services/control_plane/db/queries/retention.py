"""SQL queries that find the rows of finished runs, and delete them in bounded batches."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from datetime import datetime
from typing import Any

from sqlalchemy import ColumnElement, Table, bindparam, delete, exists, select, text, update

from warrener.model.ids import RunId
from warrener_services.control_plane.db.queries.base import BaseQueries, build_in_condition
from warrener_services.control_plane.db.queries.run_commands import has_pending_command
from warrener_services.control_plane.db.rows.retention import ExpiredRow, RunOutcomeRow
from warrener_services.control_plane.db.rows.schedules import build_schedule_name
from warrener_services.control_plane.db.tables import (
    alerts,
    attempts,
    audit_entries,
    dead_letters,
    deployed,
    items,
    log_sizes,
    logs,
    maps,
    needs,
    notifications,
    occurrences,
    pilots,
    results,
    run_annotations,
    run_outcomes,
    runs,
    stale_reports,
    task_groupings,
    tasks,
    usage,
    waits,
    worker_crashes,
    workflows,
)

_RUN_CHILD_TABLES = (
    tasks,
    needs,
    task_groupings,
    maps,
    items,
    attempts,
    usage,
    pilots,
    worker_crashes,
    stale_reports,
    audit_entries,
    logs,
    log_sizes,
    run_annotations,
    waits,
)
"""The tables that hold a run's rows, in deletion order.

Tasks are deleted first, because a run with missing tasks cannot be retried.
"""

MAX_OUTCOMES = 10_000
"""The number of run outcomes that are kept per workflow after the runs have been deleted from the database."""

_VACUUM_BATCH_PAGES = 500
"""The maximum number of 4 KiB pages that one incremental vacuum frees."""

_IS_UNUSED_DEFINITION = ~exists().where(runs.c.digest == workflows.c.digest) & ~exists().where(
    deployed.c.digest == workflows.c.digest
)

_UPDATE_RUN_OCCURRENCE = update(occurrences).where(
    occurrences.c.schedule == bindparam("name"),
    occurrences.c.logical_time == bindparam("time"),
    occurrences.c.run == bindparam("id"),
)

_TABLES = {table.name: table for table in (*_RUN_CHILD_TABLES, runs)}


class RunRetentionQueries(BaseQueries):
    """Queries that delete the rows of finished runs."""

    def find_expired_rows(self, shard: int, before: datetime, limit: int) -> Sequence[ExpiredRow]:
        """Return about `limit` rows of a shard's runs that finished before the given time, earliest first.

        Runs with pending commands are skipped, and a chain is kept as long as its latest run. A run's own row comes
        after all of its other rows.
        """
        finished = self._connection.execute(
            select(runs.c.id, runs.c.tasks)
            .where(runs.c.shard == shard, runs.c.finished_at.is_not(None), runs.c.finished_at < before)
            .where(~has_pending_command(), ~_is_needed_by_chain(before))
            .order_by(runs.c.finished_at, runs.c.id)
            .limit(limit)
        ).all()
        run_ids: list[RunId] = []
        expected = 0
        for run, number in finished:
            expected += number + 1
            if run_ids and expected > limit:
                break
            run_ids.append(run)
        found: list[ExpiredRow] = []
        for table in _RUN_CHILD_TABLES:
            left = limit - len(found)
            found += self._read_keys(table, table.c.run, run_ids, left + 1)
            if len(found) > limit:
                return found[:limit]  # A later call returns the remaining rows and the runs themselves.
        return [*found, *self._read_keys(runs, runs.c.id, run_ids, len(run_ids))]

    def delete_rows(self, rows: Sequence[ExpiredRow], before: datetime) -> None:
        """Delete these rows of runs that finished before `before`, unless their run has been retried meanwhile.

        Workflow definitions are not deleted.
        """
        finished = self._lock_finished_runs({row.run for row in rows}, before)
        run_ids = [row.run for row in rows if row.table == runs.name and row.run in finished]
        self._update_occurrences(run_ids)
        self._save_outcomes(run_ids)
        if run_ids:  # A cached result without a `ttl` lasts as long as the last run that used it.
            is_held = self._is_in(results.c.holder_run, run_ids)
            self._connection.execute(delete(results).where(is_held, results.c.due_at.is_(None)))
        for name, table in _TABLES.items():
            keys = [row.key for row in rows if row.table == name and row.run in finished]
            if keys:
                found, bound = build_in_condition(table, self._dialect, (*table.primary_key.columns.keys(),))
                self._connection.execute(delete(table).where(found), bound.bind(keys))

    def delete_runs(self, ids: Collection[RunId], now: datetime) -> bool:
        """Delete finished runs, and the alerts that quote them. Return False instead if one is still needed."""
        if self._lock_finished_runs(ids, now) != set(ids):
            return False
        self._update_occurrences(ids)
        self._save_outcomes(ids)
        for table in _RUN_CHILD_TABLES:
            self._delete(table, self._is_in(table.c.run, ids))
        for run in ids:
            self._delete(alerts, alerts.c.subject.contains(run))
            self._delete(notifications, notifications.c.content.contains(run), notifications.c.ended_at.is_not(None))
        self._delete(runs, self._is_in(runs.c.id, ids))
        return True

    def _update_occurrences(self, run_ids: Collection[RunId]) -> None:
        """Copy the final states of runs that are about to be deleted into their schedules' history.

        A task may wait for the runs of a period that reaches back further than runs are kept.
        """
        condition = self._is_in(runs.c.id, run_ids)
        query = select(*runs.c["id", "project", "workflow", "logical_time", "state", "finished_at"])
        updates = [
            {
                "name": build_schedule_name(project, name),
                "time": time,
                "id": run,
                "run_state": state,
                "run_finished_at": end,
            }
            for run, project, name, time, state, end in self._connection.execute(query.where(condition))
            if time is not None
        ]
        if updates:
            self._connection.execute(_UPDATE_RUN_OCCURRENCE, updates)

    def _save_outcomes(self, run_ids: Collection[RunId]) -> None:
        """Record the runs' outcomes, so that tasks that await these runs behave the same after they are deleted."""
        condition = self._is_in(runs.c.id, run_ids)
        rows = [
            {
                "run": run.id, "workflow": build_schedule_name(run.project, run.workflow), "state": run.state,
                "time": run.logical_time or run.first_accepted_at or run.accepted_at, "finished_at": run.finished_at,
            }
            for run in self._connection.execute(select(runs).where(condition, runs.c.latest_run.is_(None)))
        ]  # fmt: skip
        self._upsert(run_outcomes, rows)
        for workflow in sorted({row["workflow"] for row in rows}):
            self._trim_outcomes(workflow)

    def get_outcome(self, run: RunId) -> RunOutcomeRow | None:
        """Return the outcome of a deleted run, if it is still known."""
        query = select(run_outcomes).where(run_outcomes.c.run == run, run_outcomes.c.state.is_not(None))
        row = self._fetch_first(RunOutcomeRow, query)
        return row if row is not None and self.is_visible(row.workflow.partition("/")[0]) else None

    def _trim_outcomes(self, workflow: str) -> None:
        """Keep only the newest `MAX_OUTCOMES` recorded outcomes of a workflow's deleted runs.

        One row without a state remains, to mark the time up to which outcomes are unknown.
        """
        at = run_outcomes.c
        newest_first = select(at.time, at.run).where(at.workflow == workflow).order_by(at.time.desc(), at.run.desc())
        if (last := self._connection.execute(newest_first.offset(MAX_OUTCOMES).limit(1)).first()) is not None:
            self._connection.execute(update(run_outcomes).where(at.run == last.run).values(state=None))
            older = at.workflow == workflow, at.time <= last.time, (at.time < last.time) | (at.run < last.run)
            self._delete(run_outcomes, *older)

    def list_unused_definitions(self, limit: int) -> Sequence[str]:
        """Return the digests of definitions that no run uses. This scans all runs, so call it infrequently."""
        query = select(workflows.c.digest).where(_IS_UNUSED_DEFINITION).order_by(workflows.c.digest).limit(limit)
        return self._connection.scalars(query).all()

    def delete_definitions(self, digests: Sequence[str]) -> int:
        """Delete these workflow definitions if they are still unused, and return how many were deleted.

        No run can be added until the transaction commits.
        """
        if self._dialect == "postgresql":
            # A process that adds a run writes its definition first. The lock waits until all such transactions have
            # committed.
            self._connection.execute(text(f"LOCK TABLE {workflows.name} IN SHARE ROW EXCLUSIVE MODE"))
        condition = self._is_in(workflows.c.digest, digests)
        return self._delete(workflows, condition, _IS_UNUSED_DEFINITION)

    def purge_diagnostics(self, before: datetime, limit: int) -> int:
        """Delete old stale reports, dead letters, alerts and notifications, and return their number."""
        deleted = 0
        for table, is_old in (
            (stale_reports, stale_reports.c.at < before),
            (dead_letters, dead_letters.c.at < before),
            (alerts, alerts.c.at < before),  # This includes unprocessed alerts.
            (notifications, (notifications.c.opened_at < before) & notifications.c.ended_at.is_not(None)),
        ):
            # IDs increase over time, so checking the lowest ones is enough and no index on the timestamp is needed.
            oldest = select(table.c.id).order_by(table.c.id).limit(limit).subquery()
            deleted += self._delete(table, table.c.id.in_(select(oldest.c.id)), is_old)
        if self._dialect == "sqlite":
            self._vacuum_incrementally()
        return deleted

    def _vacuum_incrementally(self) -> None:
        """Shrink the SQLite file by a limited number of free pages, to avoid blocking other processes for long."""
        free = self._connection.exec_driver_sql("PRAGMA freelist_count").scalar_one()
        for _ in range(min(free, _VACUUM_BATCH_PAGES)):
            # Python's sqlite3 executes only one step of this statement regardless of its argument, and each step frees
            # one page.
            self._connection.exec_driver_sql("PRAGMA incremental_vacuum(1)")

    def _read_keys(
        self, table: Table, run_column: ColumnElement[Any], run_ids: Collection[RunId], limit: int
    ) -> list[ExpiredRow]:
        if not run_ids:
            return []
        key_columns = table.primary_key.columns
        query = select(run_column.label("run_id"), *key_columns).where(self._is_in(run_column, run_ids))
        rows = self._connection.execute(query.order_by(*key_columns).limit(limit))
        return [ExpiredRow(table.name, run, tuple(key)) for run, *key in rows]

    def _lock_finished_runs(self, ids: Collection[RunId], before: datetime) -> set[str]:
        """Return those of the runs that may still be deleted, and lock them until the commit.

        Runs that have a pending command, or whose chain has been continued since `before`, are left out.
        """
        condition = self._is_in(runs.c.id, ids)
        query = select(runs.c.id).where(condition, runs.c.finished_at < before)
        query = query.where(~has_pending_command(), ~_is_needed_by_chain(before))
        return set(self._connection.scalars(query.order_by(runs.c.id).with_for_update(of=runs)))


def _is_needed_by_chain(before: datetime) -> ColumnElement[bool]:
    """Return the SQL condition that a run belongs to a chain whose latest run has not finished before this time."""
    latest = runs.alias("latest")
    is_recent = latest.c.finished_at.is_(None) | (latest.c.finished_at >= before)
    return exists().where(latest.c.id == runs.c.latest_run, is_recent)
