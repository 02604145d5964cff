"""Lets a dry run look past a table that a task would write again, by assuming that it stays the same.

The task then provides the files of its last result, and no longer counts as a writer of the table. It still counts as
the writer of its other outputs, so the tasks that read those depend on it as before. For the files
of a split or a glob, only their names are assumed to stay the same.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress
from itertools import chain

from warrener.api.runs import AssumedTableView
from warrener.core.cpu_limit import CpuTimeLimit
from warrener.core.errors import TaskFailedError
from warrener.workflows.planning.map_items import build_listing, list_links
from warrener.workflows.planning.plan import TaskPlan
from warrener.workflows.planning.unresolved_spec import build_context
from warrener.workflows.spec.globs import to_star_pattern
from warrener.workflows.templates.filters import TemplateError
from warrener_services.control_plane.runs.layers import DependencyGraph
from warrener_services.gateway.dry_run.cache_lookups import CachePredictor
from warrener_services.gateway.dry_run.context import DryRunContext
from warrener_services.gateway.dry_run.paths import may_overlap
from warrener_services.gateway.dry_run.predictions import ANY_FILE, Prediction


class AssumedTables:
    """Makes and records the assumptions about the tables and lists of some `maps`.

    Attributes:
        views: The tables that have been assumed to stay the same, by path.
    """

    def __init__(
        self, dry_run: DryRunContext, graph: DependencyGraph, cache: CachePredictor, maps: Iterable[TaskPlan]
    ) -> None:
        self._graph = graph
        self._cache = cache
        self.views: dict[str, AssumedTableView] = {}
        self._wanted: dict[int, set[str]] = {}
        """The tables that are read downstream of each task."""
        self._assumed: dict[int, set[str]] = {}
        self._patterns: set[str] = set()
        """Those of the wanted paths that stand for the matches of a glob."""
        self._splits: dict[int, set[str]] = {}
        """The patterns of the splits of each task."""
        for task in maps:
            for link in list_links(task.spec.get("for_each", {})) if task.is_unresolved else ():
                if link.splits:
                    self._splits.setdefault(link.n, set()).update(map(to_star_pattern, link.splits.values()))
            files, patterns = _list_sources(dry_run, task)
            self._patterns.update(patterns)
            tables = [*files, *patterns]
            for upstream in graph.list_upstream(task.n) if tables else ():
                self._wanted.setdefault(upstream.n, set()).update(tables)

    def may_write_table(self, task: TaskPlan) -> bool:
        """Return whether a map downstream of a task reads a table, a glob or one of its splits."""
        return task.n in self._wanted or task.n in self._splits

    async def assume(self, task: TaskPlan, prediction: Prediction) -> None:
        """Give a task or an item that is not cached its last result, if it has one and writes a table."""
        tables = [
            table
            for table in sorted(self._wanted.get(task.n, ()))
            if any(path != ANY_FILE and may_overlap(path, table) for path in prediction.writes)
        ]
        splits = sorted(self._splits.get(task.n, ()))
        layer, found = await self._cache.load_last_outputs(prediction) if tables or splits else (None, [])
        if layer:
            prediction.layer = layer
            prediction.last_found = found if splits else ()
            prediction.unchanged = [table for table in tables if table not in self._patterns]
            prediction.same_matches = [table for table in tables if table in self._patterns] + splits
            self._assumed.setdefault(task.n, set()).update(tables, splits)
            for table in (*tables, *splits):
                self.views.setdefault(table, AssumedTableView(path=table, task=prediction.name))

    def list_upstream(self, task: TaskPlan) -> Sequence[str]:
        """Return the assumed tables on which the predictions for a task rest."""
        upstream = self._graph.list_upstream(task.n) if self._assumed else ()
        return sorted({*chain.from_iterable(self._assumed.get(one.n, ()) for one in upstream)})


def _list_sources(dry_run: DryRunContext, task: TaskPlan) -> tuple[Sequence[str], Sequence[str]]:
    """Return the tables and the patterns that give a map its items, unless they depend on the results of tasks."""
    if task.is_unresolved and "source" in task.spec.get("for_each", {}):
        with suppress(TaskFailedError, TemplateError), CpuTimeLimit(dry_run.gateway.cpu_clock):
            source = build_listing(task.spec, build_context(task.spec, {})).source
            if source.in_run:
                return (source.files, ()) if source.files else ((), [to_star_pattern(source.pattern)])
    return (), ()
