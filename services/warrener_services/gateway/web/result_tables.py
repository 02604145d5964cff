"""Build the table of the arguments and results of a map's items, or of the results of a run's other tasks.

A column is named `argument.NAME`, `result`, or `result.KEY`. Only sorting reads more than one page of tasks.
"""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from warrener.core.ids import RunId
from warrener.core.json_utils import Json, parse_json_object
from warrener.db.rows.run_graphs import TaskValues
from warrener.sdk.encoding import drop_hidden_arguments
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.web.previews import simplify_value

ROWS_PER_PAGE = 50
OTHER_TASKS = "-"
"""Takes the place of a map's name. No task can be called that."""
_MAX_STEPS = 1_000
_MAX_COLUMNS = 8
"""The maximum number of arguments, and of parts of the result."""
_BATCH_SIZE = 500


class ResultTable(NamedTuple):
    """A page of the table for `selected`, which is one of the `maps` or `OTHER_TASKS`. It has `total` rows in all."""

    maps: Sequence[str]
    selected: str
    columns: Sequence[str]
    rows: Sequence[tuple[TaskValues, Mapping[str, Json]]]
    total: int


async def load_result_table(gateway: GatewayContext, run: RunId, name: str, sort: str, offset: int) -> ResultTable:
    """Return a page for the map with this name, or else the first one. `sort` is a column, after `-` for descending."""
    maps: dict[str, list[str]] = {}
    for step, is_call in await gateway.read(lambda tx: tx.graphs.list_steps(run, _MAX_STEPS)):
        # The rounds `score`, `score-2` and so on of a Python workflow share a table.
        maps.setdefault(re.sub(r"-\d+$", "", step) if is_call else step, []).append(step)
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
    return ResultTable([*maps], selected, [*_choose_columns([cells for _, cells in rows])], rows, len(numbers))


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


def _choose_columns(rows: Sequence[Mapping[str, Json]]) -> Iterator[str]:
    """Yield the arguments and then the results. Those that are the same in all rows come last, or not at all."""
    for prefix in ("argument", "result"):
        names = dict.fromkeys(name for row in rows for name in row if name.startswith(prefix))
        constant = [name for name in names if rows[1:] and all(row.get(name) == rows[0].get(name) for row in rows)]
        simple = [name for name in constant if prefix == "result" or not isinstance(rows[0].get(name), (list, dict))]
        yield from [*(name for name in names if name not in constant), *simple][:_MAX_COLUMNS]
