"""Loads the dependencies within a run, down to those between single items."""

from __future__ import annotations

from collections.abc import Sequence

from warrener.model.ids import RunId, TaskRef
from warrener_services.control_plane.runs.layers import DependencyGraph
from warrener_services.scheduler.tick.tick import Tick


def get_dependency_graph(tick: Tick, run: RunId) -> DependencyGraph:
    """Return the dependencies between the tasks of a run, without map items. They are kept until tasks are added."""
    if (graph := tick.state.runs.dependency_graphs.get(run)) is not None:
        return graph
    rows = {row.n: row for row in tick.tx.tasks.list_top_level(run)}
    rows |= {row.n: row for row in tick.tasks.list_changed_in_run(run) if row.parent is None}
    edges = [
        *tick.tx.tasks.list_top_level_needs(run),
        *(e[1:] for e in tick.changes.tasks.new_needs if e[0] == run),
    ]
    graph = tick.state.runs.dependency_graphs[run] = DependencyGraph.from_rows(rows.values(), edges)
    return graph


def get_item_needs(tick: Tick, run: RunId, n: int, index: int) -> Sequence[Sequence[int]]:
    """Return the `needs` of an item of a map, or nothing if the map's current list has no such item."""
    ref = TaskRef(run, n)
    items = tick.maps.get_row(ref)
    if items is None or not 0 <= index < items.size:
        return ()
    known = tick.state.runs.item_needs.setdefault(ref.run, {})
    if items.first + index not in known:
        start, chunk = tick.maps.get_item_chunk(ref, index)
        known.update((number, item.needs) for number, item in enumerate(chunk, items.first + start))
    return known[items.first + index]
