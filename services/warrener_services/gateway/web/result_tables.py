"""Build the tables of arguments and results: for a map's items, for a run's other tasks, and for a workflow's runs.

A column is named `argument.NAME`, `result`, `result.KEY`, or `run.owner`. Only sorting reads more than one page of
tasks.
"""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from itertools import groupby, islice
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
from warrener_services.gateway.web.formatting import format_param, shorten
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
_MAX_RUN_CELLS = 100
"""The maximum number of a run's parameters, and of parts of its results, that are kept."""
_MAX_DEPTH = 6
"""The number of levels of nested dictionaries whose keys become columns."""
_MAX_ARGUMENT_CHARS = 1_000
_MAX_CELL_CHARS = 100
_SHORT_CELL_CHARS = 40
_PART_ENDS = (re.compile(r"(?<=/)"), re.compile(r"(?<=[/_.,:= -])"))
"""Where a long argument is divided: between directories or, if that leaves too much, between words."""
_MAX_RUN_REPORTS = 3
_OWNER_COLUMN = "run.owner"
COMPARED_RUNS = 100
"""The number of a workflow's runs that are shown, and sorted, together."""


class CellText(NamedTuple):
    """What a cell shows, and the text from which that was shortened."""

    short: str
    whole: str


class ResultTable(NamedTuple):
    """A page of the table for `selected`, which is one of the `maps` or `OTHER_TASKS`. It has `total` rows in all.

    `omitted` counts the columns for which it has no room. `texts` has what each row shows, by column.
    """

    maps: Sequence[str]
    selected: str
    columns: Sequence[str]
    rows: Sequence[tuple[TaskValues, Mapping[str, Json]]]
    total: int
    omitted: int
    texts: Sequence[Mapping[str, CellText]]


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
    texts: Sequence[Mapping[str, CellText]]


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
    rows = [*with_value, *(row for row in rows if row.run.id not in keys)]
    texts = await asyncio.to_thread(_format_cells, columns, [row.cells for row in rows])
    return RunTable(columns, rows, page.next, omitted, texts)


async def _load_compared_run(gateway: GatewayContext, run: RunView) -> ComparedRun:
    """Return a run's row. A run that has finished no longer changes, so live updates read it only once."""
    key = (run.id, run.finished_at)
    if (row := _compared_runs.get(key)) is None:
        params = simplify_value(drop_hidden_arguments(await get_params(run.id, gateway)))
        outputs = await gateway.read(lambda tx: _read_outputs(tx, RunId(run.id))) if run.is_finished else {}
        function_output = outputs.get("")
        results = build_run_results(function_output, await list_published_files(gateway, run.id))
        parts = dict[str, Json]()
        for task, output in outputs.items():
            parts |= _flatten(f"result.{task}".rstrip("."), simplify_value(output))
        cells = [
            (_OWNER_COLUMN, run.owner),
            *islice(_flatten("argument", params), _MAX_RUN_CELLS),
            *islice(parts.items(), _MAX_RUN_CELLS),
        ]
        shortened = {name: _shorten_cell(name, value) for name, value in cells}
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
    return value if value in (None, "") or isinstance(value, (int, float)) else _format_cell(name, value)


def _format_cell(column: str, value: Json) -> str:
    if value in (None, ""):
        return ""
    if isinstance(value, float):
        return f"{value:.15g}"
    return format_param(value, column, _MAX_ARGUMENT_CHARS if column.startswith("argument") else _MAX_CELL_CHARS)


def _format_cells(columns: Sequence[str], rows: Sequence[Mapping[str, Json]]) -> list[dict[str, CellText]]:
    """Return the texts of each row by column. A long argument is reduced to the parts in which the rows differ."""
    formatted: list[dict[str, CellText]] = [{} for _ in rows]
    for column in columns:
        texts = [_format_cell(column, row.get(column)) for row in rows]
        differences = _abbreviate({*texts} - {""}) if column.startswith("argument") else {}
        limit = _MAX_CELL_CHARS if differences or len(columns) == 1 else _SHORT_CELL_CHARS
        for cells, text in zip(formatted, texts, strict=True):
            cells[column] = CellText(shorten(differences.get(text, text), limit), text)
    return formatted


def _abbreviate(texts: Collection[str]) -> dict[str, str]:
    """Return a distinct short form for each text, such as `…/2026/…`, or nothing if none is needed or possible."""
    if all(len(text) <= _SHORT_CELL_CHARS for text in texts):
        return {}
    if len(texts) == 1:
        return {text: "…" + text[1 - _SHORT_CELL_CHARS :] for text in texts}
    best = dict[str, str]()
    for pattern in _PART_ENDS:
        parts = {text: pattern.split(text) for text in texts}
        shared = set.intersection(*map(set, parts.values()))
        short = {text: _omit_parts(parts[text], shared) for text in texts}
        if len({*short.values()}) == len(texts):
            best = short
            if all(len(text) <= _SHORT_CELL_CHARS for text in short.values()):
                break
    return best


def _omit_parts(parts: Sequence[str], omitted: Collection[str]) -> str:
    text = separator = ""
    for is_omitted, group in groupby(filter(None, parts), key=omitted.__contains__):
        joined = "".join(group)
        if is_omitted:
            text += "…"
            separator = joined[-1]
        else:
            text += separator + joined
    return text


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
    texts = await asyncio.to_thread(_format_cells, columns, [cells for _, cells in rows])
    return ResultTable([*maps], selected, columns, rows, len(numbers), omitted, texts)


def _get_cells(task: TaskValues, *, is_item: bool) -> dict[str, Json]:
    spec = parse_json_object(task.spec or "{}")
    result = None
    with suppress(ValueError):
        result = simplify_value(json.loads(task.output or "null"))
    kwargs = drop_hidden_arguments(spec.get("template", spec).get("kwargs") or {})
    arguments = simplify_value(_drop_repeated_row(spec.get("item") or {}) or kwargs)
    cells = dict(_flatten("argument", arguments))
    if result not in (None, {"exit_code": 0}):
        cells |= _flatten("result", result, _MAX_DEPTH if is_item else 0)  # Other tasks have no keys in common.
    return cells


def _drop_repeated_row(variables: Mapping[str, Json]) -> Mapping[str, Json]:
    """Return an item's variables without the fields of `item` that are also variables, as those of a table are."""
    row = variables.get("item")
    if not isinstance(row, dict):
        return variables
    own_fields = {name: value for name, value in row.items() if name == "item" or variables.get(name) != value}
    return {**variables, "item": own_fields}


def _flatten(name: str, value: Json, depth: int = _MAX_DEPTH) -> Iterator[tuple[str, Json]]:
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
        return False, str(value)[:_MAX_ARGUMENT_CHARS]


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
