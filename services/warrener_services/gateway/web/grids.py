"""Build the grid of samples and steps for a run, and that of runs and tasks for a workflow."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field

from warrener.api.runs import RunPage, RunView
from warrener.core.ids import RunId
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.routes.run_graphs import get_graph
from warrener_services.gateway.run_graphs.graph import STATE_PRECEDENCE, parse_state
from warrener_services.gateway.web.formatting import FAILED_STATES

SAMPLES_PER_PAGE = 50
_MAX_COLUMNS = 24
_MAX_COUNTED_TASKS = 100_000
"""A page of runs ends once they have this many tasks, because each may have to be counted."""


@dataclass
class Cell:
    """The tasks of one row in one column. `task` is the one to open, if that is known."""

    counts: Counter[str] = field(default_factory=Counter)
    task: str | None = None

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
        self.rows, self.columns, self.omitted = rows, [name for name in names if name in kept], len(names) - len(kept)


async def load_sample_grid(gateway: GatewayContext, run: RunView, search: str, offset: int) -> tuple[Grid, int]:
    """Return a page of the samples whose names contain `search`, failed ones first, and the number of all of them."""
    samples, total, counts = await gateway.read(
        lambda tx: tx.graphs.count_by_sample(RunId(run.id), search, offset, SAMPLES_PER_PAGE)
    )
    rows = {sample: Row(run, sample) for sample in samples}
    for count in counts:
        row = rows[count.sample]
        cell = row.cells.setdefault(count.step, Cell())
        cell.counts[parse_state(count.state)] += count.number
        if count.state in FAILED_STATES:
            cell.task, row.note = count.task, row.note or count.error
        elif cell.state not in FAILED_STATES:
            cell.task = count.task if cell.counts.total() == 1 else None
    return Grid([*rows.values()], [count.step for count in counts]), total


async def load_run_grid(gateway: GatewayContext, page: RunPage) -> tuple[Grid, str | None]:
    """Return the groups of tasks in some runs, and the cursor for the older runs."""
    rows, task_count = list[Row](), 0
    for run in page.runs:
        graph = await get_graph(run.id, gateway)
        cells = {
            one.name: Cell(Counter(one.counts or [one.state]), None if one.has_items else one.task)
            for one in graph.groups
        }
        rows.append(Row(run, note=run.failure.error if run.failure else "", cells=cells))
        if (task_count := task_count + sum(graph.counts.values())) >= _MAX_COUNTED_TASKS:
            break
    columns = [name for row in sorted(rows, key=lambda row: -len(row.cells)) for name in row.cells]
    return Grid(rows, columns), page.next if len(rows) == len(page.runs) else rows[-1].run.id
