"""Deletes temporary outputs after their last reader, with the helper task `P[delete][]`.

A file is kept while a reader has not succeeded. If one needs it later, it is created again like any other missing
content (see `recreation.py`).
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence

from warrener.core.cpu_limit import MAX_LONG_STEP_S
from warrener.core.errors import InvalidWorkflowError
from warrener.messages.files import FILES_FIELD, parse_task_files
from warrener.model.ids import RunId, TaskRef
from warrener.model.task_states import FINAL_TASK_STATES, HELPER_ROLES, TaskFlag, TaskRole, TaskState
from warrener_services.control_plane.db.rows.map_tasks import MapTaskRow
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.control_plane.runs.run_admission import get_run_context
from warrener_services.scheduler.lifecycle.dependency_graph import get_dependency_graph, get_item_needs
from warrener_services.scheduler.lifecycle.expansion import add_file_helper, can_add_helpers
from warrener_services.scheduler.state.runs import TemporaryFileGraph
from warrener_services.scheduler.tick.tick import Tick

_DONE_STATES = (TaskState.SUCCEEDED, TaskState.SKIPPED)
_WAIT_FOR_WORKER_S = 60.0
"""How long a deletion holds up its run if the producer's target has no worker any more. The files then stay."""


def delete_temporary_outputs(tick: Tick, finished: Sequence[TaskRow]) -> None:
    """Delete the temporary files that finished tasks have released."""
    runs: dict[RunId, _RunFiles] = {}
    for row in finished:
        is_relevant = (
            row.policy.has_temporary_outputs or row.policy.reads_temporary_files or row.role is TaskRole.RECREATE
        )
        # A task that has failed keeps its own inputs, but not the files from which those were created again.
        has_ended = row.state in _DONE_STATES or row.state is TaskState.FAILED
        if not is_relevant or not has_ended or not can_add_helpers(tick, row.run):
            continue
        if row.run not in runs:
            runs[row.run] = _RunFiles(tick, tick.runs.read_many({row.run})[row.run])
        for producer in runs[row.run].iter_candidates(row):
            if TaskFlag.TEMPORARY_DELETED not in producer.flags and not runs[row.run].is_needed(producer):
                tick.tasks.set_flag(producer, TaskFlag.TEMPORARY_DELETED)
                manifest = parse_task_files(producer.files).outputs
                # If both results are cached, the run that computed them has deleted the files. A linked run also
                # deletes those that an earlier run of its chain has kept.
                files = runs[row.run]
                if manifest and (files.run.continues or files.has_run(producer) or files.has_run(row)):
                    _start_deleting(tick, producer, manifest)


def _start_deleting(tick: Tick, producer: TaskRow, manifest: str) -> None:
    has_worker = tick.state.fleet.list_available_for(producer.project, producer.task_queue, tick.now)
    helper = add_file_helper(
        tick, producer, TaskRole.DELETE, {FILES_FIELD: {"delete_temporary": manifest}}, survives_cancel=True,
        start_timeout_s=None if has_worker else _WAIT_FOR_WORKER_S, start_timeout_from="ready",
    )  # fmt: skip
    tick.update_wait_state(producer, helper=helper.n)


def _is_producer(row: TaskRow) -> bool:
    return row.policy.has_temporary_outputs and row.state is TaskState.SUCCEEDED and not row.for_each


class _RunFiles:
    """Finds the producers and readers of a run's temporary files, for one step of a tick."""

    def __init__(self, tick: Tick, run: RunRow) -> None:
        self._tick = tick
        self.run = run
        self._graph = _load_graph(tick, run)
        self._rows: dict[int, TaskRow] = {}
        self._is_read: dict[int, bool] = {}
        self._has_run: dict[int, bool] = {}
        self._swept: set[str] = set()

    def load(self, numbers: Sequence[int]) -> list[TaskRow]:
        """Return the current rows of those of these tasks that exist."""
        unknown = [n for n in numbers if n not in self._rows]
        self._rows |= {row.n: row for row in self._tick.tasks.find_all(self.run.id, unknown)}
        return [self._tick.tasks.get_current(self._rows[n]) for n in numbers if n in self._rows]

    def get(self, n: int | None) -> TaskRow | None:
        return None if n is None else next(iter(self.load([n])), None)

    def get_helper(self, producer: TaskRow) -> TaskRow | None:
        return self.get(producer.wait_state.helper)

    def _locate(self, row: TaskRow) -> tuple[str, int | None]:
        """Return the name of a row's task in the definition, and its index if it is an item or the helper of one."""
        if row.role in HELPER_ROLES and (producer := self.get(row.parent)) is not None:
            row = producer
        items = None if row.parent is None else self._tick.maps.get_row(TaskRef(row.run, row.parent))
        return row.name.partition("[")[0], None if items is None else row.n - items.first

    def _list_rows(self, name: str, index: int | None) -> list[TaskRow]:
        """Return a task, or the existing items of a map: all of them, or the one with the given index."""
        if (task := self.get(self._graph.numbers.get(name))) is None:
            return []
        if not task.for_each:
            return [task]
        if (items := self._tick.maps.get_row(task.ref)) is None or task.state is TaskState.WAITING:
            return []
        indexes = range(items.created)
        return self.load([items.first + i for i in (indexes if index is None else [index]) if i in indexes])

    def iter_candidates(self, finished: TaskRow) -> Iterator[TaskRow]:
        """Yield the producers whose files may no longer be needed because a task has finished.

        An item releases only the items that it needs. Everything else is examined when its map has finished.
        """
        pending = [self._locate(finished)]
        seen: set[tuple[str, int | None]] = set()
        while pending:
            name, index = step = pending.pop()
            if step in seen or name in self._swept:
                continue
            seen.add(step)
            self._swept.update([name] if index is None else ())
            if name in self._graph.readers:
                yield from filter(_is_producer, self._list_rows(name, index))
            for writer, is_by_item in self._graph.writers.get(name, {}).items():
                if index is None:
                    pending.append((writer, None))
                elif is_by_item:
                    pending += ((writer, needed) for needed in self._list_needed(name, index, writer))

    def _list_needed(self, reader: str, index: int, writer: str) -> Sequence[int]:
        """Return the indexes of the items of one map that an item of another one needs."""
        n = self._graph.numbers.get(reader, -1)
        upstream = self._graph.numbers.get(writer)
        links = get_dependency_graph(self._tick, self.run.id).links.get(n, ())
        needs = zip(links, get_item_needs(self._tick, self.run.id, n, index), strict=False)
        return next((indexes for of, indexes in needs if of == upstream), ())

    def _list_readers(self, reader: TaskRow, items: MapTaskRow, writer: str, index: int) -> Sequence[int]:
        """Return the indexes of the items of a map that need an item of another one."""
        if (key := (items.first, writer)) not in self._graph.item_readers:
            found = self._graph.item_readers[key] = {}
            for own in range(items.size):
                for needed in self._list_needed(reader.name, own, writer):
                    found.setdefault(needed, []).append(own)
        return self._graph.item_readers[key].get(index, ())

    def has_run(self, row: TaskRow) -> bool:
        """Return whether a finished task, or any of its items, was executed."""
        if row.n not in self._has_run:
            rows = self._list_rows(row.name, None) if row.for_each else [row]
            self._has_run[row.n] = any(
                r.state is TaskState.SUCCEEDED and TaskFlag.CACHE_HIT not in r.flags for r in rows
            )
        return self._has_run[row.n]

    def is_needed(self, producer: TaskRow) -> bool:
        """Return whether the temporary outputs of a producer may still be read, or are being worked on."""
        helper = self.get_helper(producer)
        if helper is not None and helper.state not in FINAL_TASK_STATES:
            return helper.role is not TaskRole.DELETE
        if helper is not None and any(map(self._may_row_run, self.load(helper.wait_state.waiters))):
            return True  # They were created again for a job that only names them, and is not among the readers.
        name, index = self._locate(producer)
        readers = self._graph.readers.get(name, {})
        return any(self._may_run(reader, name, index if is_by_item else None) for reader, is_by_item in readers.items())

    def _may_run(self, name: str, writer: str, index: int | None) -> bool:
        """Return whether a task, or a reader of an item of `writer` in it, may still run or be recreated."""
        task = self.get(self._graph.numbers.get(name))
        if task is None or task.state is TaskState.SKIPPED:
            return task is None
        if index is not None and task.for_each:
            items = self._tick.maps.get_row(task.ref)
            if items is None:
                return task.state is not TaskState.SUCCEEDED
            readers = (self._list_rows(name, n) for n in reversed(self._list_readers(task, items, writer, index)))
            return any(not rows or self._may_row_run(rows[0]) for rows in readers)
        if task.n not in self._is_read:
            rows = self._list_rows(name, None) if task.state is TaskState.SUCCEEDED else [task]
            self._is_read[task.n] = any(map(self._may_row_run, rows))
        return self._is_read[task.n]

    def _may_row_run(self, row: TaskRow) -> bool:
        helper = self.get_helper(row)
        is_recreated = helper is not None and helper.role is TaskRole.RECREATE and helper.state not in FINAL_TASK_STATES
        return row.state not in _DONE_STATES or is_recreated


def _load_graph(tick: Tick, run: RunRow) -> TemporaryFileGraph:
    """Return who reads whose temporary outputs in a run. This comes from its plan, which generated tasks can extend."""
    known = tick.state.runs.temporary_graphs
    if (graph := known.get(run.id)) is not None and graph.source == (run.digest, run.params):
        return graph
    try:
        with tick.cpu.step(run, MAX_LONG_STEP_S):
            definition = tick.runs.load_definition(run.digest, tick.runs.require_definition(run.digest))
            plan = definition.plan(json.loads(run.params), run=get_run_context(run))
    except InvalidWorkflowError:  # The step has raised an alert about the CPU limit. An empty graph deletes nothing.
        known[run.id] = TemporaryFileGraph((run.digest, run.params), {}, {}, {}, {})
        return known[run.id]
    writers = {task.name: task.temporary_needs for task in plan.tasks if task.temporary_needs}
    readers: dict[str, dict[str, bool]] = {task.name: {} for task in plan.tasks if task.policy.has_temporary_outputs}
    for reader, needs in writers.items():
        for writer, is_by_item in needs.items():
            readers[writer][reader] = is_by_item
    names = writers.keys() | readers.keys()
    numbers = tick.tx.tasks.get_numbers_by_name(run.id, names)
    numbers |= {row.name: row.n for row in tick.tasks.list_changed_in_run(run.id) if row.name in names}
    graph = TemporaryFileGraph((run.digest, run.params), writers, readers, numbers, {})
    if len(numbers) == len(names):
        known[run.id] = graph
    return graph
