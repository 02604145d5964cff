"""Lists the manifests of a task's upstream tasks, from which its worker selects the inputs.

The scheduler never reads a manifest. It sends their digests as *layers*, in an order in which the tasks could have
run. An item of a linked map gets only the items that it needs, directly or not. If there would be too many layers, a
helper task first merges them into one manifest, a page at a time. That of a large map is shared by all its readers.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from functools import partial
from itertools import chain
from typing import Literal, NamedTuple

from warrener.files.manifest import NO_TASK
from warrener.messages.files import MAX_LAYERS, UNKNOWN_MANIFEST, Layer, parse_task_files
from warrener.model.ids import RunId, TaskRef
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import FILE_REQUEST_ROLES, FINAL_TASK_STATES, HELPER_ROLES
from warrener.scheduling.wait_state import MergedManifest
from warrener_services.control_plane.db.rows.map_tasks import MapTaskRow
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.scheduler.lifecycle.dependency_graph import get_dependency_graph, get_item_needs
from warrener_services.scheduler.tick.tick import Tick

MAX_UNMERGED_ITEMS = 32
"""The number of items up to which a map's readers get the manifests of the single items."""
_PAGE_SIZE = MAX_LAYERS - 1
_NO_FILES: Mapping[int, str] = {}
_READ_AHEAD = 50
"""The items of a map tend to start together, and in order."""


class PendingMerge(NamedTuple):
    """The next step of a merge, whose result goes into a field of the wait state of `owner`, and covers `end` parts."""

    owner: TaskRow
    field: Literal["merged_inputs", "merged_outputs"]
    layers: list[Layer]
    end: int


class _Ancestors(NamedTuple):
    """The layers of a top-level task. A `MapTaskRow` stands for the needed items of that map."""

    layers: list[Layer | tuple[MapTaskRow, bool]]
    merges: list[PendingMerge]


def reads_upstream_files(row: TaskRow) -> bool:
    """Return whether a task can get the outputs of its upstream tasks."""
    return (row.kind in (TaskKind.JOB, TaskKind.STAGE) and row.role not in FILE_REQUEST_ROLES) or row.is_worker_call


def list_layers(
    tick: Tick, row: TaskRow, assumed: Mapping[int, str] = _NO_FILES
) -> tuple[list[Layer], list[PendingMerge]]:
    """Return the layers of a task, and the merges that are missing for them. Each of those is an unknown manifest.

    `assumed` has the `files` of top-level tasks that have not finished yet, by task number.
    """
    if not reads_upstream_files(row):
        return [], []
    task = (tick.tasks.find(row.run, row.parent) if row.role in HELPER_ROLES else None) or row
    if task.policy.is_dynamic or task.policy.is_workflow_function:  # A driver selects the files of its calls itself.
        call = task.wait_state.call
        return [Layer(NO_TASK, call.manifest, is_direct=True)] if call and call.manifest else [], []
    if not tick.runs.read(row.run).has_files and not assumed:
        return [], []
    if task.parent is None:
        ancestors = _list_ancestors(tick, task.ref, assumed)
        needed = {}
    else:
        if (parent := TaskRef(row.run, task.parent)) not in tick.tasks.ancestors:
            tick.tasks.ancestors[parent] = _list_ancestors(tick, parent, _NO_FILES)
        ancestors = tick.tasks.ancestors[parent]
        items = tick.maps.get_row(parent)
        index = -1 if items is None else task.n - items.first
        graph = get_dependency_graph(tick, row.run)
        needed = graph.list_upstream_items(task.parent, index, partial(get_item_needs, tick, row.run))
    wanted = {
        found[0].n: [found[0].first + n for n in needed.get(found[0].n, ()) if n < found[0].created]
        for found in ancestors.layers
        if not isinstance(found, Layer)
    }
    numbers = [*chain.from_iterable(wanted.values())]
    layers = list[Layer]()
    manifests = _load_manifests(tick, row.run, numbers, _READ_AHEAD // max(1, len(numbers)))
    for found in ancestors.layers:
        if isinstance(found, Layer):
            layers.append(found)
        else:
            layers += (Layer(n, manifests[n], found[1]) for n in wanted[found[0].n] if n in manifests)
    merges = ancestors.merges
    if len(layers) > _PAGE_SIZE:
        merged = row.wait_state.merged_inputs or MergedManifest()
        done = [Layer(NO_TASK, merged.manifest, is_direct=True)] if merged.manifest else []
        if not merges and merged.count < len(layers):
            page = layers[merged.count : merged.count + _PAGE_SIZE]
            merges = [PendingMerge(row, "merged_inputs", [*done, *page], merged.count + len(page))]
        layers = [Layer(NO_TASK, UNKNOWN_MANIFEST)] if merges else done
    return layers, merges


def _list_ancestors(tick: Tick, ref: TaskRef, assumed: Mapping[int, str]) -> _Ancestors:
    graph = get_dependency_graph(tick, ref.run)
    upstream = graph.list_upstream(ref.n)
    numbers = [task.n for task in upstream]
    maps = _load_maps(tick, ref.run, graph.maps.intersection(numbers))
    manifests = _load_manifests(tick, ref.run, [n for n in numbers if n not in maps and n not in assumed])
    manifests |= _list_manifests(assumed)
    found = _Ancestors([], [])
    for n, is_whole, is_direct in upstream:
        if n not in maps:
            found.layers.extend([Layer(n, manifests[n], is_direct)] if n in manifests else [])
        elif is_whole and (task := tick.tasks.find(ref.run, n)) is not None and task.state in FINAL_TASK_STATES:
            _add_whole_map(tick, found, task, maps[n], is_direct=is_direct)
        else:  # A task that was skipped as a whole has not waited for the items of its upstream maps.
            found.layers.append((maps[n], is_direct))
    return found


def _add_whole_map(tick: Tick, found: _Ancestors, task: TaskRow, items: MapTaskRow, *, is_direct: bool) -> None:
    merged = task.wait_state.merged_outputs or MergedManifest()
    done = [Layer(task.n, merged.manifest, is_direct)] if merged.manifest else []
    for start in range(merged.count, items.created, _PAGE_SIZE):
        end = min(start + _PAGE_SIZE, items.created)
        manifests = _load_manifests(tick, task.run, range(items.first + start, items.first + end))
        page = [Layer(n, manifest, is_direct) for n, manifest in sorted(manifests.items())]
        if items.created <= MAX_UNMERGED_ITEMS:
            done += page
        elif page:
            found.merges.append(PendingMerge(task, "merged_outputs", [*done, *page], end))
            found.layers.append(Layer(task.n, UNKNOWN_MANIFEST))
            return
        else:
            tick.update_wait_state(task, merged_outputs=MergedManifest(end, merged.manifest))
    found.layers.extend(done)


def _load_maps(tick: Tick, run: RunId, numbers: Iterable[int]) -> dict[int, MapTaskRow]:
    """Return the rows of those of some tasks that are maps with items."""
    return {n: row for n in numbers if (row := tick.maps.get_row(TaskRef(run, n))) is not None}


def _load_manifests(tick: Tick, run: RunId, numbers: Collection[int], read_ahead: int = 0) -> dict[int, str]:
    """Return the manifests of those of some tasks that have succeeded with outputs."""
    return _list_manifests(tick.tasks.get_files(run, numbers, read_ahead))


def _list_manifests(texts: Mapping[int, str]) -> dict[int, str]:
    return {n: manifest for n, text in texts.items() if (manifest := parse_task_files(text).outputs)}
