"""Decides which files a task gets from the upstream items to which it is linked."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import islice
from typing import Any

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.messages.files import parse_task_files
from warrener.model.ids import RunId, TaskRef
from warrener.model.task_states import SkipReason, TaskState, TaskTransition
from warrener.workflows.planning.item_builder import ItemResult, LinkedItems, build_items, finish
from warrener.workflows.planning.map_items import ItemLink, MapItem, list_links
from warrener.workflows.planning.unresolved_spec import evaluate_when
from warrener.workflows.templates.filters import TemplateError
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.control_plane.runs.gathered_inputs import select_inputs
from warrener_services.control_plane.runs.required_results import describe_missing_result, is_writer
from warrener_services.control_plane.runs.task_specs import get_unresolved_spec
from warrener_services.scheduler.tick.tick import Tick

_WRITERS_PER_QUERY = 500


def load_linked_items(tick: Tick, run: RunId, fields: Mapping[str, Any]) -> list[LinkedItems | None]:
    """Return what `build_items` needs as `linked`. The result stays usable after this tick."""
    found: list[LinkedItems | None] = []
    for link in list_links(fields):
        ref = TaskRef(run, link.n)
        if not link.is_map:
            found.append(LinkedItems(results=_load_results(tick, run, link, [0])))
        elif (items := tick.maps.get_row(ref)) is None:
            found.append(LinkedItems(()) if link.on is None else None)
        else:
            results = _load_results(tick, run, link, range(items.size if link.splits else 0))
            found.append(LinkedItems(tick.maps.iter_items(ref), results))
    return found


def _load_states(tick: Tick, refs: Sequence[TaskRef]) -> dict[TaskRef, TaskState]:
    states = {ref: state for ref, (state, _) in tick.tx.tasks.get_results(refs).items()}
    return states | {ref: row.state for ref in refs if (row := tick.tasks.get_changed(ref)) is not None}


def _load_results(tick: Tick, run: RunId, link: ItemLink, indexes: Iterable[int]) -> Sequence[ItemResult]:
    items = tick.maps.get_row(TaskRef(run, link.n)) if link.is_map else None
    refs = [TaskRef(run, link.n if items is None else items.first + index) for index in indexes]
    states = _load_states(tick, refs)
    has_files = link.optional_inputs and TaskState.SUCCEEDED in states.values()
    files = tick.tasks.get_files(run, [ref.n for ref in refs]) if has_files else {}
    return [ItemResult(states.get(ref), parse_task_files(files.get(ref.n)).found_paths) for ref in refs]


def gather_inputs(tick: Tick, row: TaskRow) -> bool:
    """Add the files that a task gathers to its spec, and return True, or skip it because an input was not written.

    Raises:
        TaskFailedError: With cause `TEMPLATE`, if its variables have no values, or if skips have emptied a gather.
    """
    unresolved_spec = get_unresolved_spec(row)
    fields = unresolved_spec["gather"]
    try:
        if "files" in fields:
            item = MapItem("", unresolved_spec["item"], files=fields["files"])
        else:
            [item] = finish(build_items(unresolved_spec, {}, load_linked_items(tick, row.run, fields)))
        selected = select_inputs(fields, item, lambda link, indexes: _load_results(tick, row.run, link, indexes))
    except TemplateError as problem:
        raise TaskFailedError(FailureCause.TEMPLATE, f"task '{row.name}': {problem}") from problem
    if selected.skip_reason:
        tick.transition(row, TaskTransition.SKIP, cause=SkipReason.NEED, message=selected.skip_reason)
        return False
    changes = selected.build_spec_fields(unresolved_spec, item)
    if any(unresolved_spec.get(name, {}) != value for name, value in changes.items()):
        tick.tasks.replace_spec(row, row.spec.replace(**changes), templated=True)
        unresolved_spec = get_unresolved_spec(row)
    if selected.error and evaluate_when(unresolved_spec, tick.get_upstream_results(row.run, unresolved_spec)):
        raise TaskFailedError(FailureCause.TEMPLATE, selected.error)
    return True


def check_required_results(tick: Tick, row: TaskRow) -> bool:
    """Return whether the publish task may go on. It fails instead if skips have left out a required result."""
    message = describe_missing_result(row.spec.fields, partial(_iter_writers, tick, row.run))
    if message is None:
        return True
    tasks = map(tick.tasks.get_current, tick.tx.tasks.list_top_level(row.run))
    if any(task.cause == SkipReason.REQUESTED for task in tasks):
        return True  # A user has chosen to go on without a task.
    tick.fail(row, FailureCause.STAGE, message)
    return False


def _iter_writers(tick: Tick, run: RunId, n: int, path: str) -> Iterator[tuple[str, TaskState]]:
    """Yield the name and the state of a task, or of those of its items that write a path."""
    ref = TaskRef(run, n)
    task = tick.tasks.load([ref])[ref]
    items = tick.maps.get_row(ref)
    if items is None:
        if task.state is TaskState.SKIPPED or not task.for_each:
            yield task.name, task.state
        return
    numbered = enumerate(tick.maps.iter_items(ref), items.first)
    writers = ((TaskRef(run, number), item.key) for number, item in numbered if is_writer(item, path))
    while keys := dict(islice(writers, _WRITERS_PER_QUERY)):
        states = _load_states(tick, [*keys])
        yield from ((f"{task.name}[{key}]", states[one]) for one, key in keys.items() if one in states)
