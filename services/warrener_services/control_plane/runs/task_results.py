"""Loads the results of finished tasks in the form in which expressions and templates see them."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.formats.json_utils import Json, dump_json
from warrener.model.ids import RunId, TaskRef
from warrener.model.task_states import TaskState
from warrener.sdk.encoding import PREVIEW, parse_output
from warrener.workflows.planning.plan import MAX_SPEC_BYTES
from warrener.workflows.planning.unresolved_spec import TaskResults
from warrener_services.control_plane.db.rows.map_tasks import MapTaskRow
from warrener_services.control_plane.db.rows.tasks import TaskRow

if TYPE_CHECKING:
    from warrener_services.control_plane.db.base import Transaction

_NO_TASKS: Mapping[TaskRef, TaskRow] = {}
_NO_MAPS: Mapping[TaskRef, MapTaskRow] = {}
_MAX_MAP_OUTPUT_BYTES = 4 * MAX_SPEC_BYTES
"""The maximum size of a map's output in its own row. It allows for commas and escapes around the items."""
PREVIEW_ALLOWANCE = 8
"""Outputs of up to this multiple of a size limit are read, because their previews do not count against it."""
_ITEM_PREVIEW_BYTES = 1024
_PAGE_ITEMS = 1_000


def load_task_results(
    tx: Transaction, run: RunId, unresolved_spec: Mapping[str, Any], dirty_tasks: Mapping[TaskRef, TaskRow] = _NO_TASKS,
    dirty_maps: Mapping[TaskRef, MapTaskRow] = _NO_MAPS,
) -> TaskResults:  # fmt: skip
    """Load the states and outputs of the upstream tasks that a task's unrendered templates refer to.

    `dirty_tasks` and `dirty_maps` hold finished tasks and changed maps that have not been written to the database yet.

    Raises:
        TaskFailedError: With the cause `TEMPLATE`, if the outputs of a map are too large in total.
    """
    numbers = unresolved_spec["task_numbers"]
    refs = {name: TaskRef(run, n) for name, n in numbers.items()}
    found = tx.tasks.get_results([ref for ref in refs.values() if ref not in dirty_tasks])
    found |= {ref: (dirty_tasks[ref].state, dirty_tasks[ref].output) for ref in refs.values() if ref in dirty_tasks}
    # A succeeded task always has an output, even if it is JSON null. A map has none, because its items hold them.
    maps = {**tx.maps.load([ref for ref, (_, output) in found.items() if output is None])}
    maps |= {ref: dirty_maps[ref] for ref, (_, output) in found.items() if output is None and ref in dirty_maps}
    results: dict[str, dict[str, Json]] = {}
    for name, ref in refs.items():
        if ref not in found:
            continue
        (state, output) = found[ref]
        row = maps[ref] if ref in maps and maps[ref].size else None
        results[name] = (
            _build_task_result(name, state, output)
            if row is None
            else _build_map_result(tx, name, state, row, dirty_tasks)
        )
    return results


def format_output_page(tx: Transaction, row: MapTaskRow, start: int) -> tuple[str, int | None]:
    """Return the part of the JSON text of a map's output that begins at an item, and the start of the next part."""
    end = min(start + _PAGE_ITEMS, row.created)
    refs = [TaskRef(row.run, row.first + index) for index in range(start, end)]
    found = tx.tasks.get_results(refs)
    results = (found.get(ref, (None, None)) for ref in refs)
    text = ",".join(output if state is TaskState.SUCCEEDED and output else "null" for state, output in results)
    return ("," if start else "[") + text + ("]" if end == row.created else ""), None if end == row.created else end


def _build_task_result(name: str, state: TaskState, output: str | None) -> dict[str, Json]:
    if state is not TaskState.SUCCEEDED:
        return {"state": state.value}
    length = len(output or "")
    if length > _MAX_MAP_OUTPUT_BYTES:
        raise _build_too_long_error(f"the items of '{name}'", length)
    value = parse_output(output)
    # The task may be a map without item rows, because its list was empty or its output was set manually or copied from
    # an earlier run.
    states = {"states": [state.value] * len(value)} if isinstance(value, list) else {}
    return {"state": state.value, "output": value, **states}


def _build_map_result(
    tx: Transaction,
    name: str,
    state: TaskState,
    row: MapTaskRow,
    dirty_tasks: Mapping[TaskRef, TaskRow],
) -> dict[str, Json]:
    """Return the state and output of a `for_each` task, as templates see them.

    The output is the list of the items' outputs in order, with null for items that have none.
    """
    length = tx.tasks.get_output_length(row.run, range(row.first, row.first + row.created))
    with_previews = MAX_SPEC_BYTES + row.created * _ITEM_PREVIEW_BYTES
    _check_length(name, row.created, length, min(with_previews, PREVIEW_ALLOWANCE * MAX_SPEC_BYTES))
    items = range(row.first, row.first + row.created)
    results = {n: (state, output) for n, state, output in tx.maps.list_item_results(row)}
    results |= {
        task.n: (task.state, task.output) for task in dirty_tasks.values() if task.run == row.run and task.n in items
    }
    in_order = [results[n] for n in sorted(results)]  # Items that are not stored yet come in the order of their ends.
    outputs = [output if state is TaskState.SUCCEEDED and output else "null" for state, output in in_order]
    outputs = [dump_json(parse_output(output)) if f'"{PREVIEW}"' in output else output for output in outputs]
    _check_length(name, len(outputs), sum(map(len, outputs)), MAX_SPEC_BYTES)
    states = [state.value for state, _ in in_order]
    return {"state": state.value, "output": json.loads(f"[{','.join(outputs)}]"), "states": states}


def _check_length(name: str, items: int, length: int, maximum: int) -> None:
    if length > maximum:
        raise _build_too_long_error(f"the {items:,} items of '{name}'", length)


def _build_too_long_error(items: str, length: int) -> TaskFailedError:
    message = f"the outputs of {items} have {length:,} bytes, and the maximum for a task spec is {MAX_SPEC_BYTES:,}"
    return TaskFailedError(FailureCause.TEMPLATE, f"{message}; write the results to files instead")
