"""Build the grid of samples and steps for a run, and that of runs and tasks for a workflow."""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from itertools import chain, compress
from typing import NamedTuple

from warrener.api.run_graphs import RunGraphView
from warrener.api.runs import RunView
from warrener.model.run_states import RunState
from warrener.model.task_kinds import get_function_name, get_map_name
from warrener.model.task_states import TaskState
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.run_graphs import ItemColumns
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.rows.schedules import build_schedule_name
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.queries.runs import build_listed_run_views, find_run
from warrener_services.gateway.routes.run_graphs import get_graph
from warrener_services.gateway.run_graphs.graph import STATE_PRECEDENCE
from warrener_services.gateway.web.formatting import FAILED_STATES
from warrener_services.gateway.web.internal_tasks import hide_in_graph

SAMPLES_PER_PAGE = 50
_RUNS_PER_PAGE = 30
_MAX_COLUMNS = 24
_MAX_COUNTED_TASKS = 100_000
"""A page of runs ends once they have this many tasks, because each may have to be counted."""


class _Item(NamedTuple):
    n: int
    name: str
    state: TaskState
    is_reused: bool


@dataclass
class Cell:
    """The tasks of one row in one column. `task` is the one to open, or else `prefix` starts the names of all.

    `reused` counts those that have succeeded without running, because a result of the cache or an earlier run held.
    """

    counts: Counter[str] = field(default_factory=Counter)
    task: str | None = None
    prefix: str = ""
    reused: int = 0

    @property
    def state(self) -> str:
        """The state to show. Unlike in the graph, a failure hides the tasks that are still running."""
        return next((state for state in (*FAILED_STATES, *STATE_PRECEDENCE) if self.counts[state]), "skipped")


@dataclass
class Row:
    """A run, or one of its samples. `note` is the error of one of its tasks."""

    run: RunView
    sample: str | None = None
    note: str = ""
    cells: dict[str, Cell] = field(default_factory=dict)


class Grid:
    """A page of rows. Of too many columns, those with failures are preferred, and `omitted` counts the rest."""

    def __init__(self, rows: Sequence[Row], columns: Sequence[str]) -> None:
        failed = {name for row in rows for name, cell in row.cells.items() if cell.state in FAILED_STATES}
        names = dict.fromkeys(columns)
        kept = {*sorted(names, key=lambda name: name not in failed)[:_MAX_COLUMNS]}
        self.rows = rows
        self.columns = [name for name in names if name in kept]
        self.omitted = len(names) - len(kept)
        self.has_reused = any(cell.reused for row in rows for cell in row.cells.values())


def may_have_samples(graph: RunGraphView, *, has_function: bool) -> bool:
    """Return whether a run has items, or a workflow function that has called something more than once."""
    if any(group.has_items for group in graph.groups):
        return True
    return has_function and any(not one.task or one.task != get_function_name(one.task) for one in graph.groups)


async def load_sample_grid(gateway: GatewayContext, run: RunView, search: str, offset: int) -> tuple[Grid, int]:
    """Return a page of the samples whose names contain `search`, failed ones first, and the number of all of them."""
    stored = await gateway.read(lambda tx: find_run(tx, run.id))
    blocks = await gateway.graphs.list_items(stored)
    samples = await asyncio.to_thread(_sort_samples, blocks, search)
    rows = {sample: Row(run, sample) for sample in samples[offset : offset + SAMPLES_PER_PAGE]}
    cells = await asyncio.to_thread(_group_items, blocks, rows)
    first_failures: dict[str, int] = {}
    for (sample, step), items in cells.items():
        cell = rows[sample].cells[step] = Cell(Counter(item.state for item in items))
        cell.reused = sum(item.is_reused for item in items)
        start, key, rest = items[0].name.partition(f"[{sample}")
        cell.prefix = start + key + rest[:1] if key else step  # Such as `align[A,`.
        if failed := next((item for item in items if item.state in FAILED_STATES), None):
            cell.task = failed.name
            first_failures.setdefault(sample, failed.n)
        elif len(items) == 1:
            cell.task = items[0].name
    failed_rows = {n: rows[sample] for sample, n in first_failures.items()}
    for task in await gateway.read(lambda tx: tx.graphs.list_values(stored.id, failed_rows, with_spec=False)):
        failed_rows[task.n].note = task.error
    return Grid([*rows.values()], [step for _, step in cells]), len(samples)


def _sort_samples(blocks: Sequence[ItemColumns], search: str) -> list[str]:
    """Return the samples that contain `search`: failed ones, blocked ones, those that have run, and the others."""
    samples = dict.fromkeys(chain.from_iterable(block.samples for block in blocks), 3)
    if any(map(_has_reused, blocks)):  # Otherwise, rows would move whenever a task starts.
        for block in blocks:
            samples |= dict.fromkeys(compress(block.samples, block.attempts), 2)
    for rank, states in ((1, {TaskState.UPSTREAM_FAILED}), (0, {*FAILED_STATES})):
        for block in blocks:
            samples |= dict.fromkeys(compress(block.samples, map(states.__contains__, block.states)), rank)
    search = search.casefold()
    return sorted((sample for sample in samples if search in sample.casefold()), key=samples.__getitem__)


def _has_reused(block: ItemColumns) -> bool:
    return (TaskState.SUCCEEDED, 0) in zip(block.states, block.attempts, strict=True)


def _group_items(blocks: Sequence[ItemColumns], samples: Collection[str]) -> dict[tuple[str, str], list[_Item]]:
    """Return the items of some samples by sample and step, in the order of the maps."""
    found = chain.from_iterable(
        compress(zip(*block, strict=True), map(samples.__contains__, block.samples)) for block in blocks
    )
    cells = defaultdict[tuple[str, str], list[_Item]](list)
    for _, n, name, state, attempt, sample in sorted(found):
        step = get_map_name(name) if "[" in name else get_function_name(name)
        cells[sample, step].append(_Item(n, name, TaskState(state), state == TaskState.SUCCEEDED and not attempt))
    return cells


async def load_run_grid(
    gateway: GatewayContext, project: str, workflow: str, before: str | None
) -> tuple[Grid, str | None]:
    """Return the groups of tasks in a workflow's runs, the latest day first, and the `before` of the next page.

    A schedule's day that has succeeded since no longer shows its earlier failures.
    """

    def list_runs(tx: Transaction) -> tuple[list[RunView], str | None]:
        last = find_run(tx, before) if before else None
        found = tx.runs.list_by_logical_time(workflow, last, _RUNS_PER_PAGE + 1)
        page = found[:_RUNS_PER_PAGE]
        cursor = page[-1].id if len(found) > len(page) else None
        if tx.schedules.get_latest_rule(build_schedule_name(project, workflow)) is not None:
            page = _drop_repeated_failures(page, last)
        return build_listed_run_views(tx, page), cursor

    runs, older = await gateway.read(list_runs)
    rows = list[Row]()
    task_count = 0
    for run in runs:
        graph = hide_in_graph(await get_graph(run.id, gateway))
        cells = {
            one.name: Cell(Counter(one.counts or [one.state]), None if one.has_items else one.task)
            for one in graph.groups
        }
        rows.append(Row(run, note=run.failure.error if run.failure else "", cells=cells))
        if (task_count := task_count + sum(graph.counts.values())) >= _MAX_COUNTED_TASKS:
            break
    columns = [name for row in sorted(rows, key=lambda row: -len(row.cells)) for name in row.cells]
    return Grid(rows, columns), older if len(rows) == len(runs) else rows[-1].run.id


def _drop_repeated_failures(runs: Sequence[RunRow], previous: RunRow | None) -> list[RunRow]:
    """Leave out the unsuccessful runs that precede a success for the same logical time. `runs` has the latest first."""
    succeeded = {previous.logical_time} if previous and previous.state == RunState.SUCCEEDED else set()
    kept = []
    for run in runs:
        has_failed = run.state in (RunState.FAILED, RunState.CANCELLED)
        if not (has_failed and run.logical_time and run.logical_time in succeeded):
            kept.append(run)
        if run.state == RunState.SUCCEEDED:
            succeeded.add(run.logical_time)
    return kept
