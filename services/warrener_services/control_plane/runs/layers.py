"""Decides which tasks' outputs a task gets, and in which order, for schedulers, dry runs and run directories."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import cache, cached_property
from graphlib import TopologicalSorter
from typing import TYPE_CHECKING, NamedTuple

from warrener.formats.json_utils import Json
from warrener.messages.files import Layer, parse_task_files
from warrener.model.ids import RunId, TaskRef
from warrener.model.task_states import TaskFlag, TaskRole, TaskState
from warrener.scheduling.joins import ON_EACH, ON_FINISHED, EdgeCondition
from warrener.workflows.planning.map_items import MapItem, list_links, parse_item_chunk
from warrener_services.control_plane.rules.item_pipelines import GraphTask, PipelineStep, find_pipeline_steps

if TYPE_CHECKING:
    from warrener_services.control_plane.db.base import Transaction
    from warrener_services.control_plane.db.rows.tasks import TaskRow

Edge = tuple[int, int, EdgeCondition | None]
"""The upstream task, the dependent task, and the condition."""
ItemNeeds = Callable[[int, int], Sequence[Sequence[int]]]
"""Returns the `MapItem.needs` for the number of a map and the index of an item."""


class UpstreamTask(NamedTuple):
    """A task whose outputs another one gets. Unless `is_whole`, an item gets only those of the items that it needs."""

    n: int
    is_whole: bool
    is_direct: bool


class DependencyGraph:
    """The dependencies between the tasks of a run, without map items and helpers, by task number.

    Args:
        tasks: The `for_each` fields of each task, which are empty unless it is a map.
        edges: The dependencies. Those of other tasks are ignored.
        final_tasks: The `finally` tasks.

    Attributes:
        positions: The position of each task in an order in which they could run.
        maps: The tasks with `for_each`.
    """

    def __init__(
        self, tasks: Mapping[int, Mapping[str, Json]], edges: Iterable[Edge], final_tasks: Collection[int]
    ) -> None:
        self.needs: dict[int, dict[int, bool]] = {n: {} for n in sorted(tasks)}
        """The upstream tasks of each task, each with whether its items need only some of the upstream items."""
        self.numbers: dict[str, int] = {}
        """The numbers of the tasks by name, if the graph was built from rows."""
        self.links = {n: [link.n for link in list_links(fields)] for n, fields in tasks.items() if "links" in fields}
        """The tasks that the `needs` of a map's items refer to."""
        for upstream, n, condition in sorted(edges, key=lambda edge: edge[:2]):
            if n in tasks and upstream in tasks:
                self.needs[n][upstream] = condition in (ON_EACH, ON_FINISHED) and upstream in self.links.get(n, ())
        self.final_tasks = set(final_tasks)
        """The tasks that start after all others."""
        self.publishers = set[int]()
        """The task that publishes, if the run has one."""
        self._ordered_tasks: dict[int, GraphTask] = {}
        self.maps = {n for n, fields in tasks.items() if fields}
        order = sorted(TopologicalSorter(self.needs).static_order(), key=self.final_tasks.__contains__)
        self.positions = {n: position for position, n in enumerate(order)}

    @classmethod
    def from_rows(cls, rows: Collection[TaskRow], edges: Iterable[Edge]) -> DependencyGraph:
        """Return the graph of a run's top-level tasks."""
        tasks = {row.n: row.for_each for row in rows}
        has_driver = any(
            row.policy.is_workflow_function for row in rows
        )  # Its calls come after the task that publishes.
        last = [row.n for row in rows if row.policy.is_finally or (has_driver and row.role is TaskRole.PUBLISH)]
        graph = cls(tasks, edges, last)
        graph.numbers = {row.name: row.n for row in rows}
        graph.publishers = {row.n for row in rows if row.role is TaskRole.PUBLISH}
        by_number = {row.n: row for row in rows}
        graph._ordered_tasks = {n: _to_graph_task(by_number[n]) for n in graph.positions}
        return graph

    @cached_property
    def pipeline_steps(self) -> Mapping[int, PipelineStep]:
        """The maps that belong to a pipeline, if the graph was built from rows."""
        return find_pipeline_steps(self._ordered_tasks, self.needs)

    def list_upstream(self, task: int) -> list[UpstreamTask]:
        """Return the tasks whose outputs a task gets. The outputs of later ones replace those of earlier ones."""
        direct = self.needs.get(task, {})
        is_whole: dict[int, bool] = {}
        pending = [(need, not is_each) for need, is_each in direct.items()]
        if task in self.final_tasks:
            pending += ((n, True) for n in self.positions if n not in self.final_tasks)
        while pending:
            n, whole = pending.pop()
            if n not in is_whole or whole > is_whole[n]:
                is_whole[n] = whole
                pending += ((need, whole or not is_each) for need, is_each in self.needs[n].items())
        return [UpstreamTask(n, is_whole[n], n in direct) for n in sorted(is_whole, key=self.positions.__getitem__)]

    def list_needed_items(self, task: int, index: int, get_needs: ItemNeeds) -> dict[int, Sequence[int]]:
        """Return the indexes of the items from which an item has an edge, by map, unless it needs that whole map."""
        linked = zip(self.links[task], get_needs(task, index), strict=False) if task in self.links else ()
        return {n: indexes for n, indexes in linked if self.needs[task].get(n)}

    def list_upstream_items(self, task: int, index: int, get_needs: ItemNeeds) -> dict[int, list[int]]:
        """Like `list_needed_items`, but with the items that those need in turn."""
        found: dict[int, set[int]] = {}
        pending = [(task, index)]
        while pending:
            for n, indexes in self.list_needed_items(*pending.pop(), get_needs).items():
                pending += ((n, new) for new in indexes if new not in found.get(n, ()))
                found.setdefault(n, set()).update(indexes)
        return {n: sorted(indexes) for n, indexes in found.items()}


def _to_graph_task(row: TaskRow) -> GraphTask:
    policy = row.policy
    return GraphTask(
        path_s=-row.minus_path_s,
        is_map=TaskFlag.MAP in row.flags,
        has_temporary_outputs=policy.has_temporary_outputs,
        reads_temporary_files=policy.reads_temporary_files,
    )


def list_run_layers(tx: Transaction, run: RunId, reader: TaskRow | None = None) -> list[Layer]:
    """Return the outputs of a run's succeeded tasks and items in dependency order, or only those that one task gets."""
    if not (found := tx.tasks.list_committed_files(run)):
        return []
    rows = tx.tasks.list_top_level(run)
    graph = DependencyGraph.from_rows(rows, tx.tasks.list_top_level_needs(run))
    # A map that is rerun keeps the rows of its earlier items.
    started = {row.n for row in rows if row.state is not TaskState.WAITING}
    maps = [m for m in tx.maps.list_with_items(run) if m.n in started]
    items: dict[int, Collection[int]] = {m.n: range(m.first, m.first + m.size) for m in maps}
    is_direct = dict.fromkeys(graph.positions, False)
    if reader is not None:
        upstream = graph.list_upstream(reader.n if reader.parent is None else reader.parent)
        is_direct = {task.n: task.is_direct for task in upstream}
        first = {m.n: m.first for m in maps}
        if reader.parent in first:
            needed = _list_upstream_items(tx, graph, TaskRef(run, reader.parent), reader.n - first[reader.parent])
            linked = (task.n for task in upstream if task.n in first and not task.is_whole)
            items |= {n: {first[n] + index for index in needed.get(n, ())} for n in linked}
    current = ((n if of is None else of, n, text) for n, of, text in found if of is None or n in items.get(of, ()))
    ordered = sorted(
        (graph.positions[task], n, text, is_direct[task]) for task, n, text in current if task in is_direct
    )
    return [
        Layer(n, manifest, direct) for _, n, text, direct in ordered if (manifest := parse_task_files(text).outputs)
    ]


def _list_upstream_items(tx: Transaction, graph: DependencyGraph, task: TaskRef, index: int) -> dict[int, list[int]]:
    @cache
    def load_items(n: int) -> list[MapItem]:
        return [item for chunk in tx.maps.list_chunks(TaskRef(task.run, n)) for item in parse_item_chunk(chunk.items)]

    def get_needs(n: int, position: int) -> Sequence[Sequence[int]]:
        items = load_items(n)
        return items[position].needs if position < len(items) else ()

    return graph.list_upstream_items(task.n, index, get_needs)
