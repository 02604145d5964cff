"""The ends of tasks, as expressions and templates see them."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from warrener.core.errors import Cause, TaskFailed
from warrener.core.ids import RunId, TaskRef
from warrener.core.json_utils import Json
from warrener.core.task_states import State
from warrener.db.base import Transaction
from warrener.db.rows.maps import MapRow
from warrener.db.rows.tasks import TaskRow
from warrener.workflow.planning.plan import MAX_SECTION_BYTES
from warrener.workflow.planning.unresolved_spec import Ends
from warrener.workflow.templates.filters import Effort

_NO_TASKS: Mapping[TaskRef, TaskRow] = {}
_NO_MAPS: Mapping[TaskRef, MapRow] = {}
_LONGEST_LIST = 4 * MAX_SECTION_BYTES
"""How long the output of a map from a rescue file is for templates: commas and escapes come on top of its items."""
_A_BYTE = 20
"""The cost of reading a byte of outputs, as characters that are looked through in the same time."""


def ends_of(
    tx: Transaction, run: RunId, packed: Mapping[str, Any], fresh: Mapping[TaskRef, TaskRow] = _NO_TASKS,
    fresh_maps: Mapping[TaskRef, MapRow] = _NO_MAPS, *, work: Effort,
) -> Ends:  # fmt: skip
    """Return the ends that a packed section asks for.

    `fresh` tasks have ended, and `fresh_maps` have changed, but the store does not know it yet. Raises
    TaskFailed(TEMPLATE) if the outputs of a map are too long together. `work` has the cost afterwards.
    """
    numbers = packed["ends"]
    refs = {name: TaskRef(run, n) for name, n in numbers.items()}
    found = tx.tasks.ends([ref for ref in refs.values() if ref not in fresh])
    found |= {ref: (fresh[ref].state, fresh[ref].output) for ref in refs.values() if ref in fresh}
    # A succeeded task has an output, be it null; a map leaves that to its items.
    maps = {**tx.maps.load([ref for ref, (_, output) in found.items() if output is None])}
    maps |= {ref: fresh_maps[ref] for ref, (_, output) in found.items() if output is None and ref in fresh_maps}
    return {
        name: _of_map(tx, name, found[ref][0], maps[ref], fresh, work)
        if ref in maps and maps[ref].size
        else _of_task(name, *found[ref], work)
        for name, ref in refs.items()
        if ref in found
    }


def _of_task(name: str, state: State, output: str | None, work: Effort) -> dict[str, Json]:
    if state is not State.SUCCEEDED:
        return {"state": state.value}
    length = len(output or "")
    work.done += _A_BYTE * length
    if length > _LONGEST_LIST:
        raise _too_long(f"the items of '{name}'", length)
    value = None if output is None else json.loads(output)
    # A map without items of its own: it had none, or a person, or an earlier run, has given it its output.
    states = {"states": [state.value] * len(value)} if isinstance(value, list) else {}
    return {"state": state.value, "output": value, **states}


def _of_map(  # noqa: PLR0917 - a map, and where its items are
    tx: Transaction, name: str, state: State, row: MapRow, fresh: Mapping[TaskRef, TaskRow], work: Effort
) -> dict[str, Json]:
    """Return the end of a map: a list of outputs in the order of its items, null where there is none."""
    length = tx.tasks.output_length(row.run, range(row.first, row.first + row.made))
    work.done += _A_BYTE * length
    _check_length(name, row.made, length)
    items = range(row.first, row.first + row.made)
    ends = {n: (state, output) for n, state, output in tx.maps.ends(row)}
    ends |= {one.n: (one.state, one.output) for one in fresh.values() if one.run == row.run and one.n in items}
    outputs = [output if state is State.SUCCEEDED and output else "null" for state, output in ends.values()]
    _check_length(name, len(outputs), sum(map(len, outputs)))
    states = [state.value for state, _ in ends.values()]
    return {"state": state.value, "output": json.loads(f"[{','.join(outputs)}]"), "states": states}


def _check_length(name: str, items: int, length: int) -> None:
    if length > MAX_SECTION_BYTES:
        raise _too_long(f"the {items:,} items of '{name}'", length)


def _too_long(items: str, length: int) -> TaskFailed:
    says = f"the outputs of {items} have {length:,} bytes, and an order carries {MAX_SECTION_BYTES:,} at most"
    return TaskFailed(Cause.TEMPLATE, f"{says}: let the items write files, and read those")
