"""Build the tables of arguments and results: for a map's items, for a run's other tasks, and for a workflow's runs.

A column is named `argument.NAME`, `result`, `result.KEY`, or `run.owner`. Only sorting reads more than one page of
tasks.
"""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from itertools import islice
from typing import NamedTuple

from cachetools import LRUCache

from warrener.api.runs import RunPage, RunView
from warrener.core.errors import NotFoundError
from warrener.formats.json_utils import Json, parse_json_object
from warrener.model.ids import RunId, TaskRef
from warrener.model.task_states import TaskState
from warrener.sdk.encoding import drop_hidden_arguments
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.run_graphs import TaskValues
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.routes.runs import get_params
from warrener_services.gateway.web.formatting import format_param
from warrener_services.gateway.web.previews import simplify_value
from warrener_services.gateway.web.run_results import build_run_results, list_published_files

ROWS_PER_PAGE = 50
OTHER_TASKS = "-"
"""Takes the place of a map's name. No task can be called that."""
_MAX_STEPS = 1_000
_MAX_COLUMNS = {"argument": 8, "result": 24}
"""The maximum number of arguments, and of parts of the result."""
_BATCH_SIZE = 500
_MAX_RUN_TASKS = 30
_MAX_RUN_CELLS = 200
_MAX_RUN_REPORTS = 3
_OWNER_COLUMN = "run.owner"
COMPARED_RUNS = 100
"""The number of a workflow's runs that are shown, and sorted, together."""


class ResultTable(NamedTuple):
    """A page of the table for `selected`, which is one of the `maps` or `OTHER_TASKS`. It has `total` rows in all.

    `omitted` counts the columns for which it has no room.
    """

    maps: Sequence[str]
    selected: str
    columns: Sequence[str]
    rows: Sequence[tuple[TaskValues, Mapping[str, Json]]]
    total: int
    omitted: int


class ComparedRun(NamedTuple):
    """A run with the values of its parameters and results, by column, and the paths of its reports."""

    run: RunView
    cells: Mapping[str, Json]
    reports: Sequence[str]


class RunTable(NamedTuple):
    """A page of a workflow's runs. `older` is the cursor of the next page."""

    columns: Sequence[str]
    rows: Sequence[ComparedRun]
    older: str | None
    omitted: int


_compared_runs = LRUCache[tuple[str, datetime | None], ComparedRun](10 * COMPARED_RUNS)


async def load_run_table(gateway: GatewayContext, page: RunPage, sort: str) -> RunTable:
    """Return the parameters and results of some runs. `sort` is a column, after `-` for descending."""
    rows = []
    for run in page.runs:
        with suppress(NotFoundError):  # A run can be deleted at any moment.
            rows.append(await _load_compared_run(gateway, run))
    cells = [row.cells for row in rows]
    columns, omitted = _choose_columns(cells)
    if len(rows) > 1:  # What tells no runs apart would only push their results out of the window.
        candidates = (_OWNER_COLUMN, *columns)
        columns = [name for name in candidates if name.startswith("result") or not _is_constant(name, cells)]
    column = sort.removeprefix("-")
    keys = {row.run.id: key for row in rows if (key := _get_sort_key(row.cells.get(column)))}
    with_value = [row for row in rows if row.run.id in keys]
    with_value.sort(key=lambda row: keys[row.run.id], reverse=sort != column)
    return RunTable(columns, [*with_value, *(row for row in rows if row.run.id not in keys)], page.next, omitted)


async def _load_compared_run(gateway: GatewayContext, run: RunView) -> ComparedRun:
    """Return a run's row. A run that has finished no longer changes, so live updates read it only once."""
    key = (run.id, run.finished_at)
    if (row := _compared_runs.get(key)) is None:
        params = simplify_value(drop_hidden_arguments(await get_params(run.id, gateway)))
        outputs = await gateway.read(lambda tx: _read_outputs(tx, RunId(run.id))) if run.is_finished else {}
        function_output = outputs.get("")
        results = build_run_results(function_output, await list_published_files(gateway, run.id))
        cells = {_OWNER_COLUMN: run.owner, **dict(_flatten("argument", params, depth=2))}
        for task, output in outputs.items():
            cells |= _flatten(f"result.{task}".rstrip("."), simplify_value(output), depth=2)
        shortened = {name: _shorten_cell(name, value) for name, value in islice(cells.items(), _MAX_RUN_CELLS)}
        row = ComparedRun(run, shortened, results.reports[:_MAX_RUN_REPORTS])
        if run.is_finished:
            _compared_runs[key] = row
    return row._replace(run=run)


def _read_outputs(tx: Transaction, run: RunId) -> dict[str, Json]:
    """Return the output of a workflow's function under an empty name, or else those of its last tasks by name."""
    numbers = tx.graphs.list_result_numbers(run, ())
    first = tx.tasks.load([TaskRef(run, 0)]).values()
    has_function = any(task.policy.is_workflow_function for task in first)
    wanted = [0] if has_function else numbers[-_MAX_RUN_TASKS:]
    outputs = {}
    for task in sorted(tx.graphs.list_values(run, wanted, with_spec=False)):
        with suppress(ValueError):
            output = json.loads(task.output or "null")
            if task.state == TaskState.SUCCEEDED and output not in (None, [], {"exit_code": 0}):
                outputs["" if has_function else task.name] = output
    return outputs


def _shorten_cell(name: str, value: Json) -> Json:
    return value if value is None or isinstance(value, (int, float)) else format_param(value, name, 100)


async def load_result_table(gateway: GatewayContext, run: RunId, name: str, sort: str, offset: int) -> ResultTable:
    """Return a page for the map with this name, or else the first one. `sort` is a column, after `-` for descending."""
    maps: dict[str, list[str]] = {}
    for step, is_dynamic in await gateway.read(lambda tx: tx.graphs.list_steps(run, _MAX_STEPS)):
        # The rounds `score`, `score-2` and so on of a Python workflow share a table.
        maps.setdefault(re.sub(r"-\d+$", "", step) if is_dynamic else step, []).append(step)
    selected = next((key for key, steps in maps.items() if name in ("", key, *steps)), OTHER_TASKS)
    numbers = await gateway.read(lambda tx: tx.graphs.list_result_numbers(run, maps.get(selected, ())))

    async def read(batch: Sequence[int], *, with_spec: bool) -> dict[int, tuple[TaskValues, dict[str, Json]]]:
        found = await gateway.read(lambda tx: tx.graphs.list_values(run, batch, with_spec=with_spec))
        return await asyncio.to_thread(
            lambda: {one.n: (one, _get_cells(one, is_item=selected in maps)) for one in found}
        )

    if column := sort.removeprefix("-"):
        keys: dict[int, tuple[bool, float | str]] = {}
        for start in range(0, len(numbers), _BATCH_SIZE):
            batch = await read(numbers[start : start + _BATCH_SIZE], with_spec=column.startswith("argument"))
            keys |= {n: key for n, (_, cells) in sorted(batch.items()) if (key := _get_sort_key(cells.get(column)))}
        numbers = [*sorted(keys, key=keys.__getitem__, reverse=sort != column), *(n for n in numbers if n not in keys)]
    shown = numbers[offset : offset + ROWS_PER_PAGE]
    page = await read(shown, with_spec=selected in maps)
    rows = [page[n] for n in shown if n in page]
    columns, omitted = _choose_columns([cells for _, cells in rows])
    return ResultTable([*maps], selected, columns, rows, len(numbers), omitted)


def _get_cells(task: TaskValues, *, is_item: bool) -> dict[str, Json]:
    spec = parse_json_object(task.spec or "{}")
    result = None
    with suppress(ValueError):
        result = simplify_value(json.loads(task.output or "null"))
    kwargs = drop_hidden_arguments(spec.get("template", spec).get("kwargs") or {})
    arguments = simplify_value(_drop_repeated_row(spec.get("item") or {}) or kwargs)
    cells = dict(_flatten("argument", arguments, depth=2))
    return cells if result in (None, {"exit_code": 0}) else cells | dict(_flatten("result", result, depth=2 * is_item))


def _drop_repeated_row(variables: Mapping[str, Json]) -> Mapping[str, Json]:
    """Return an item's variables without the fields of `item` that are also variables, as those of a table are."""
    row = variables.get("item")
    if not isinstance(row, dict):
        return variables
    own_fields = {name: value for name, value in row.items() if name == "item" or variables.get(name) != value}
    return {**variables, "item": own_fields}


def _flatten(name: str, value: Json, depth: int) -> Iterator[tuple[str, Json]]:
    if depth and isinstance(value, dict):
        for key, item in value.items():
            if key.isprintable() and not key.startswith("__"):
                yield from _flatten(f"{name}.{key[:100]}", item, depth - 1)
    else:
        yield name, value


def _get_sort_key(value: Json) -> tuple[bool, float | str] | None:
    """Return None for a value that comes last in both directions. The numbers in a sample sheet are text."""
    if str(value).lower() in ("none", "nan", "-nan", ""):
        return None
    try:
        return True, float(value)
    except (ValueError, TypeError, OverflowError):
        return False, str(value)[:100]


def _choose_columns(rows: Sequence[Mapping[str, Json]]) -> tuple[list[str], int]:
    """Return the arguments and then the results, and how many more there are. Constant ones come last, if at all."""
    columns = list[str]()
    omitted = 0
    for prefix, limit in _MAX_COLUMNS.items():
        names = dict.fromkeys(name for row in rows for name in row if name.startswith(prefix))
        constant = [name for name in names if rows[1:] and _is_constant(name, rows)]
        simple = [name for name in constant if prefix == "result" or not isinstance(rows[0].get(name), (list, dict))]
        wanted = [*(name for name in names if name not in constant), *simple]
        columns += wanted[:limit]
        omitted += len(wanted[limit:])
    return columns, omitted


def _is_constant(column: str, rows: Sequence[Mapping[str, Json]]) -> bool:
    return all(row.get(column) == rows[0].get(column) for row in rows)
