"""Tracks output files that an earlier execution left in a run's directory and that nothing will overwrite.

A job or stage task that is rerun removes its own earlier files. That does not cover the items of a replaced list, or a
task that is skipped or fails in the rerun. A later task that reads a whole directory would mistake their files for
current results. Nor does it cover a task whose outputs an earlier task would read when both are rerun. The run
therefore keeps a list of these tasks, which is sent with every job and stage task. The worker removes the files before
it starts the task.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import NamedTuple

from warrener.core.json_utils import dump_json
from warrener.core.task_kinds import TaskKind
from warrener.core.task_states import SkipReason, TaskState
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import TaskRow
from warrener.messages.dispatches import MAX_STALE_RANGES
from warrener_services.scheduler.tick.tick import Tick


class _StaleOutputTaskRange(NamedTuple):
    """A range of task numbers, `first` to `last`, whose outputs are stale up to and including `attempt`."""

    first: int
    last: int
    attempt: int
    after_map: int | None = None
    """The map that must finish before the files are removed, because its new items may copy them as cache hits."""


def mark_replaced_items(run: RunRow, items: Iterable[TaskRow]) -> None:
    """Mark the outputs of these items as stale, because their map is computing a new list."""
    _mark_tasks(run, [(row, None if row.policy.hides_inputs else row.parent) for row in items])


def mark_reopened_tasks(run: RunRow, rows: Iterable[TaskRow]) -> None:
    """Mark the outputs of these tasks as stale, if a task that is rerun before them could take them for its inputs."""
    hiding = (row for row in rows if row.policy.hides_inputs and not row.for_each)
    _mark_tasks(run, [(row, None) for row in hiding if row.state is TaskState.SUCCEEDED])


def _mark_tasks(run: RunRow, tasks: Iterable[tuple[TaskRow, int | None]]) -> None:
    """Mark the outputs of tasks as stale. Each task is paired with the `after_map` of its range."""
    ranges: list[_StaleOutputTaskRange] = []
    for row, after_map in sorted((task for task in tasks if _has_outputs(task[0])), key=lambda task: task[0].n):
        # Tasks that run again share a range only if they have the same attempt, or it would cover their new outputs.
        is_adjacent = ranges and (ranges[-1].last + 1, ranges[-1].after_map) == (row.n, after_map)
        if is_adjacent and (after_map is not None or ranges[-1].attempt == row.attempt):
            ranges[-1] = ranges[-1]._replace(last=row.n, attempt=max(ranges[-1].attempt, row.attempt))
        else:
            ranges.append(_StaleOutputTaskRange(row.n, row.n, row.attempt, after_map))
    if ranges:
        known = _parse_ranges(run)
        starts = {entry.first: entry.last for entry in ranges}
        _store_ranges(run, [*(entry for entry in known if starts.get(entry.first, -1) < entry.last), *ranges])


def mark_ended_task(tick: Tick, row: TaskRow) -> None:
    """Update the run's list of outdated output files, which workers delete, after one of its tasks has finished.

    If a rerun of the task failed or was skipped by a condition, the files of its earlier execution are outdated. If the
    task is a map, the files of its replaced items may now be deleted.
    """
    if row.for_each:
        run = tick.runs.get_for_update(row.run)
        if run is not None and run.stale_outputs is not None:
            _store_ranges(
                run,
                [entry._replace(after_map=None) if entry.after_map == row.n else entry for entry in _parse_ranges(run)],
            )
    if row.first_attempt is None or not _has_outputs(row) or row.state in (TaskState.SUCCEEDED, TaskState.CANCELLED):
        return
    if row.cause == SkipReason.REQUESTED or (row.state is TaskState.FAILED and row.policy.repeats):
        # An operator who skipped the task may rely on its files, and a loop keeps those of its finished iterations.
        return
    if (run := tick.runs.get_for_update(row.run)) is not None:
        ranges, new = _parse_ranges(run), _StaleOutputTaskRange(row.n, row.n, row.first_attempt - 1)
        if ranges and ranges[-1][1:] == (row.n - 1, new.attempt, None):
            new = new._replace(first=ranges.pop().first)
        _store_ranges(run, [*(entry for entry in ranges if entry[:2] != new[:2]), new])


def list_stale_ranges(tick: Tick, row: TaskRow) -> list[tuple[int, int, int]]:
    """Return the tasks whose outdated output files a worker must delete before it starts this task.

    Each entry is a range of task numbers, first and last, and the last attempt whose files are outdated.
    """
    run = tick.runs.read_many({row.run}).get(row.run) if row.kind in (TaskKind.JOB, TaskKind.STAGE) else None
    return [] if run is None else [entry[:3] for entry in _parse_ranges(run) if entry.after_map is None]


def _has_outputs(row: TaskRow) -> bool:
    if row.kind not in (TaskKind.JOB, TaskKind.STAGE):
        return False
    spec = row.parse_spec()
    # A map's reader is a stage task without items.
    return ("items" if row.kind == TaskKind.STAGE else "outputs") in spec.get("template", spec)


def _parse_ranges(run: RunRow) -> list[_StaleOutputTaskRange]:
    return (
        [] if run.stale_outputs is None else [_StaleOutputTaskRange(*entry) for entry in json.loads(run.stale_outputs)]
    )


def _store_ranges(run: RunRow, ranges: list[_StaleOutputTaskRange]) -> None:
    run.stale_outputs = dump_json([list(entry) for entry in ranges[-MAX_STALE_RANGES:]])
