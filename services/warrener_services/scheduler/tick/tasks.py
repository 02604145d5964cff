"""Tracks the tasks that one tick creates or changes."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from datetime import datetime
from typing import Any, NamedTuple

from warrener.formats.json_utils import Json
from warrener.model.ids import RunId, TaskRef
from warrener.model.task_states import (
    TaskFlag,
    TaskRole,
    TaskState,
    TaskTransition,
    can_transition,
)
from warrener.scheduling.wait_state import LastAwaitRecord
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.changes import TaskChanges
from warrener_services.control_plane.db.rows.results import ResultCacheEntryRow
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.rows.tasks import ConditionalTaskUpdate, TaskRow
from warrener_services.control_plane.rules.stored_spec import StoredSpec
from warrener_services.scheduler.state.scheduler_state import SchedulerState

_MAX_CACHED_ITEMS = 4_000
_MAX_CACHED_ITEM_CHARS = 4_000


class PendingQuery(NamedTuple):
    """A question about the inputs of a job that has yet to be sent to a worker.

    Attributes:
        row: The job.
        fields: Those of its `InputQuery`.
        expected: The cached result that the job will probably reuse.
        placement: Decides which workers can answer it, together with the job's upload (`code`) and its `gpus`.
    """

    row: TaskRow
    fields: dict[str, Json]
    expected: ResultCacheEntryRow | None
    placement: tuple[Any, ...]
    code: Json
    gpus: Json

    @property
    def group(self) -> tuple[Any, ...]:
        """A value that is equal for the queries that one helper can answer."""
        return self.placement, self.code, self.gpus


class DependencyResult(NamedTuple):
    """What a task of a linked run needs to know about one of its dependencies.

    Attributes:
        ticket: A text that is equal for tasks that have the results of the same executions.
        finished_at: When the task and all of its items had finished, if they have.
        is_forced: Whether a user has selected the task or one of its items.
    """

    ticket: str
    finished_at: datetime | None
    is_forced: bool


class TickTasks:
    """A tick's view of the tasks, which overlays its uncommitted changes on the in-memory state and the database.

    There is only one object for each task, so pass every row that was read from the database through `get_current`.
    States change through `Tick.transition`.
    """

    def __init__(self, state: SchedulerState, tx: Transaction) -> None:
        self._state = state
        self._tx = tx
        self.new: dict[TaskRef, TaskRow] = {}
        self.changed: dict[TaskRef, ConditionalTaskUpdate] = {}
        self.finished: list[TaskRow] = []
        """The tasks that finished in this tick, in order. They may have been reopened since."""
        self.finished_by_ref: dict[TaskRef, TaskRow] = {}
        self.overdue: dict[TaskRef, tuple[TaskRow, str | None]] = {}
        """The tasks that became ready after their start deadline, each with the name of its last dependency."""
        self.new_helpers: dict[RunId, list[TaskRow]] = {}
        """The helper tasks that this tick has added, in ascending order."""
        self.input_queries: dict[TaskRef, PendingQuery] = {}
        """The jobs that have begun to wait for the digests of their inputs."""
        self.ancestors: dict[TaskRef, Any] = {}
        """The upstream manifests of the maps whose items have needed them in this tick."""
        self.results: dict[tuple[TaskRef, datetime | None], DependencyResult] = {}
        """The results of the dependencies that tasks of linked runs have compared in this tick."""
        self.has_run_regular_task: dict[RunId, bool] = {}
        """What the `finally` tasks of linked runs have found out in this tick about the runs of their chains."""
        self.await_tickets: dict[tuple[RunId, LastAwaitRecord], str] = {}
        """The tickets of the waits for `awaits` conditions that began in this tick. Equal waits share a ticket."""
        self._loaded: dict[TaskRef, TaskRow] = {}
        self._files: dict[RunId, dict[int, str]] = {}
        self._propagated = self._counted = 0  # Positions in `finished`.
        self._runs_with_new_tasks: set[RunId] = set()  # The runs that already had tasks and got more in this tick.

    def get_current(self, loaded: TaskRow) -> TaskRow:
        """Return the in-memory object of a task that was just read from the database, so that there is only one."""
        return self._get_known(loaded.ref) or self._state.find(loaded.ref) or loaded

    def _get_known(self, ref: TaskRef) -> TaskRow | None:
        return self.get_changed(ref) or self._state.runs.succeeded_items.get(ref)

    def get_changed(self, ref: TaskRef) -> TaskRow | None:
        """Return a task if this tick has created or changed it, otherwise None."""
        change = self.changed.get(ref)
        return change.row if change is not None else self.new.get(ref)

    def load(self, refs: Collection[TaskRef]) -> dict[TaskRef, TaskRow]:
        """Return the current rows of those of some tasks that exist. Each is read only once in a tick."""
        if unknown := [ref for ref in refs if ref not in self._loaded and self._get_known(ref) is None]:
            self._loaded |= self._tx.tasks.load(unknown)
        rows = (self._get_known(ref) or self._loaded.get(ref) for ref in refs)
        return {row.ref: self.get_current(row) for row in rows if row is not None}

    def find(self, run: RunId, n: int | None) -> TaskRow | None:
        """Return the current row of a task, if it exists."""
        return None if n is None else next(iter(self.find_all(run, [n])), None)

    def find_all(self, run: RunId, numbers: Iterable[int]) -> list[TaskRow]:
        """Return the current rows of those of a run's tasks that exist."""
        return [*self.load([TaskRef(run, n) for n in numbers]).values()]

    def get_files(self, run: RunId, numbers: Collection[int], read_ahead: int = 0) -> dict[int, str]:
        """Return the `files` of those of some tasks that have succeeded. Later calls also read those that follow."""
        read_ahead *= run in self._files  # Most ticks start only one task.
        stored = self._files.setdefault(run, {}) if numbers else {}
        changed = {n: row for n in numbers if (row := self._get_known(TaskRef(run, n))) is not None}
        if unknown := [
            m for n in numbers if n not in changed and n not in stored for m in range(n, n + read_ahead + 1)
        ]:
            stored |= dict.fromkeys(unknown, "") | self._tx.tasks.get_files(run, unknown)
        texts = {n: stored[n] for n in numbers if n not in changed}
        texts |= {n: row.files or "" for n, row in changed.items() if row.state is TaskState.SUCCEEDED}
        return {n: text for n, text in texts.items() if text}

    def list_changed_in_run(self, run: RunId) -> list[TaskRow]:
        """Return the tasks of a run that this tick has created or changed."""
        changed = [change.row for ref, change in self.changed.items() if ref.run == run]
        return changed + [row for row in self.new.values() if row.run == run]

    def list_by_run(self, run: RunId) -> list[TaskRow]:
        """Return all tasks of a run, including this tick's changes."""
        stored = [self.get_current(loaded) for loaded in self._tx.tasks.list_by_run(run)]
        return stored or [row for row in self.new.values() if row.run == run]

    def list_cancellable(self, run: RunRow, stored: Sequence[TaskRow], limit: int) -> list[TaskRow]:
        """Return a run's cancellable tasks: those in `stored`, plus any in memory that the query may have missed.

        `stored` is the result of a database query for at most `limit` tasks.
        """
        rows = {row.ref: row for row in map(self.get_current, stored)}
        if run.tasks > limit:
            known = (*self._state.attempts.in_flight.values(), *self._state.ready_queues.rows.values())
            rows |= {row.ref: row for row in known if row.run == run.id}
        if not stored or run.id in self._runs_with_new_tasks:
            rows |= {row.ref: row for row in self.new.values() if row.run == run.id}
        return [row for row in rows.values() if can_transition(row.state, TaskTransition.CANCEL)]

    def insert(self, row: TaskRow) -> None:
        """Add a task to a run that is already expanded."""
        self.new[row.ref] = row
        self._runs_with_new_tasks.add(row.run)

    def mark_dirty(self, row: TaskRow) -> None:
        """Mark a task to be saved, and remember its stored state and attempt. Call this before changing either."""
        if row.ref not in self.new and row.ref not in self.changed:
            self.changed[row.ref] = ConditionalTaskUpdate(row, row.state, row.attempt)

    def mark_key_changed(self, row: TaskRow) -> None:
        """Also save the scheduling key of a task that is marked as dirty."""
        if (change := self.changed.get(row.ref)) is not None:
            change.key_changed = True

    def replace_spec(self, row: TaskRow, spec: StoredSpec, *, templated: bool) -> None:
        """Replace a task's spec. `templated` says whether the new spec still has unrendered templates."""
        row.spec = spec
        row.templated = templated
        self.mark_dirty(row)
        if (change := self.changed.get(row.ref)) is not None:
            change.spec_changed = True

    def set_flag(self, row: TaskRow, flag: TaskFlag, *, value: bool = True) -> None:
        """Set or clear a flag of a task."""
        self.mark_dirty(row)
        row.flags = row.flags | flag if value else row.flags & ~flag

    def add_finished(self, row: TaskRow) -> None:
        self.finished.append(row)
        self.finished_by_ref[row.ref] = row

    def take_unpropagated(self) -> list[TaskRow]:
        """Return the tasks that finished since the last call, whose results must be applied to their successors."""
        rows = self.finished[self._propagated :]
        self._propagated = len(self.finished)
        return rows

    def take_uncounted(self) -> list[TaskRow]:
        """Return the tasks that finished since the last call, which must be added to the counts of their runs."""
        rows = self.finished[self._counted :]
        self._counted = len(self.finished)
        return rows

    def is_counted(self, row: TaskRow) -> bool:
        """Return whether a finished task is already included in its run's counts."""
        return not any(row is entry for entry in self.finished[self._counted :])

    def finalize(self, changes: TaskChanges) -> None:
        changes.new = list(self.new.values())
        changes.updated = list(self.changed.values())
        cached = self._state.runs.succeeded_items
        for ref in self.changed:
            cached.pop(ref, None)
        if len(cached) > _MAX_CACHED_ITEMS:
            cached.clear()
        cached.update((row.ref, row) for row in self.finished if _is_worth_caching(row))


def _is_worth_caching(row: TaskRow) -> bool:
    """Return whether the items of another map will soon need the row of a finished task, and it is small."""
    is_followed = row.role is TaskRole.ITEM and row.fanout > 0 and row.state is TaskState.SUCCEEDED
    return is_followed and len(row.spec.text) + len(row.output or "") <= _MAX_CACHED_ITEM_CHARS
