"""SQL statements that fail a run which a scheduler cannot process. They work whatever its rows contain."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from datetime import datetime
from typing import Any, NamedTuple

from sqlalchemy import ColumnElement, Text, case, cast, func, insert, literal, select, update

from warrener.core.errors import FailureCause
from warrener.model.ids import RunId
from warrener.model.run_states import FINAL_RUN_STATES, RunState
from warrener.model.task_states import FINAL_TASK_STATES, TaskState
from warrener.scheduling.task_policy import parse_policy
from warrener.scheduling.wait_state import parse_wait_state
from warrener_services.control_plane.db.change_writer import take_change_number
from warrener_services.control_plane.db.queries.base import BaseQueries
from warrener_services.control_plane.db.rows.events import EventProcessorInboxType
from warrener_services.control_plane.db.scheduling_keys import decode_scheduling_key
from warrener_services.control_plane.db.tables import (
    driver_processes,
    history,
    inbox_items,
    maps,
    results,
    retained_limits,
    run_commands,
    runs,
    tasks,
    wakeups,
)

_ENCODED_COLUMNS: Mapping[str, tuple[Callable[[Any], object], object]] = {
    "scheduling_key": (decode_scheduling_key, tasks.c.kind),
    "policy": (parse_policy, "{}"),
    "wait_state": (parse_wait_state, None),
}
"""The columns without which a task cannot be read, each with its parser and a valid value."""
_IS_UNFINISHED = tasks.c.state.not_in(sorted(FINAL_TASK_STATES))


class AbortedRun(NamedTuple):
    """The names that an alert about an aborted run needs."""

    workflow: str
    owner: str
    project: str


class RunAbortQueries(BaseQueries):
    """Fails runs without building their row objects, and without the scheduler's usual transitions."""

    def get_shards(self, ids: Collection[RunId]) -> dict[RunId, int]:
        """Return the shards of those of the runs that are stored."""
        return self._fetch_dict(select(runs.c.id, runs.c.shard).where(self._is_in(runs.c.id, ids)))

    def fail(self, run: RunId, message: str, now: datetime) -> AbortedRun | None:
        """Fail a run and its first unfinished task, and cancel its other tasks. Return None if the run had finished."""
        self._end_tasks(run, message, now)
        self._connection.execute(update(maps).where(maps.c.run == run).values(is_open=False))
        for table in (retained_limits, history, driver_processes):
            self._delete(table, table.c.run == run)
        self._delete(results, (results.c.run == run) & results.c.output.is_(None))  # Its cache leases.
        statement = update(runs).where(runs.c.id == run, runs.c.state.not_in(sorted(FINAL_RUN_STATES)))
        statement = statement.values(
            state=RunState.FAILED,
            finished_at=now,
            unfinished=0,
            failed=runs.c.failed + case((runs.c.unfinished > 0, 1), else_=0),
            cancelled=runs.c.cancelled + case((runs.c.unfinished > 0, runs.c.unfinished - 1), else_=0),
            **dict.fromkeys(("paused_at", "waits_for_env", "not_before", "expires_at", "waits_for")),
        )
        names = self._connection.execute(statement.returning(*runs.c[AbortedRun._fields])).first()
        return None if names is None else AbortedRun(*map(str, names))

    def delete_pending_work(self, run: RunId) -> bool:
        """Delete the commands and wakeups of a run, and return whether it had any."""
        return sum(self._delete(table, table.c.run == run) for table in (run_commands, wakeups)) > 0

    def clear_invalid_values(self, run: RunId) -> bool:
        """Replace the values of a run's tasks that cannot be decoded, and return whether there were any.

        Otherwise the run could be neither shown nor continued.
        """
        has_invalid_values = False
        for name, (parse, replacement) in _ENCODED_COLUMNS.items():
            column = tasks.c[name]
            query = select(column).where(tasks.c.run == run, column.is_not(None)).distinct()
            for value in self._connection.scalars(query).all():
                try:
                    parse(value)
                except ValueError:
                    has_invalid_values = True
                    self._update_tasks(run, column == value, **{name: replacement})
        return has_invalid_values

    def _end_tasks(self, run: RunId, message: str, now: datetime) -> None:
        # The event processor closes the waits of these tasks.
        # It is told about all of them, because their policies may not show which ones it knows.
        items = select(
            literal(EventProcessorInboxType.TASK_ENDED.value, Text),
            tasks.c.run + "/" + cast(tasks.c.n, Text),
            literal("", Text),
            literal(now, inbox_items.c.at.type),
        ).where(tasks.c.run == run, _IS_UNFINISHED)
        self._connection.execute(insert(inbox_items).from_select(["type", "subject", "body", "at"], items))

        first = self._connection.scalar(select(func.min(tasks.c.n)).where(tasks.c.run == run, _IS_UNFINISHED))
        fields = {"message": message, "finished_at": now, "due_at": None, "wait_type": None, "excused": None}
        self._update_tasks(run, tasks.c.n == first, state=TaskState.FAILED, cause=FailureCause.ERROR, **fields)
        self._update_tasks(run, _IS_UNFINISHED, state=TaskState.CANCELLED, cause=FailureCause.CANCELLED, **fields)

    def _update_tasks(self, run: RunId, condition: ColumnElement[bool], **fields: Any) -> int:
        statement = update(tasks).where(tasks.c.run == run, condition)
        statement = statement.values(changed=take_change_number(self._connection), **fields)
        return self._connection.execute(statement).rowcount
