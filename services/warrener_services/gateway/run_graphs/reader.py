"""Read the summaries of runs, and keep what is needed to read them again cheaply."""

from __future__ import annotations

import asyncio
from array import array
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Hashable, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from datetime import datetime
from functools import partial
from typing import TypeVar

from cachetools import LRUCache

from warrener.api.run_graphs import GroupResourcesView, RunGraphView, RunResourcesView, RunTimelineView
from warrener.core.errors import NotFoundError
from warrener.formats.validation_messages import suggest_name
from warrener.messages.usage_and_progress import ResourceUsage, parse_usage
from warrener.model.ids import RunId, TaskRef
from warrener_services.control_plane.db.base import Store, Transaction
from warrener_services.control_plane.db.rows.run_graphs import ItemColumns, get_revision
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.rows.tasks import GroupMembers
from warrener_services.control_plane.rules.task_groups import NO_GROUP, TaskGroup, TaskGrouping, group_tasks
from warrener_services.gateway.run_graphs.graph import build_graph_view
from warrener_services.gateway.run_graphs.snapshots import (
    RunSnapshot,
    build_members,
    iter_blocks,
    refresh_snapshot,
)
from warrener_services.gateway.run_graphs.timeline import TimelineBuilder, TimelineScope, round_elapsed

_CAPACITY_TASKS = 1_000_000
"""The number of tasks in all cached runs. A task takes about 60 bytes for the timeline, and 150 for the grid."""
_RUN_OVERHEAD_TASKS = 10_000
"""The number of tasks that take as much memory as the views of a run."""
_TIMELINES_PER_RUN = 4


T = TypeVar("T", int, float)

_MAX_TOTAL = 2**63 - 1


def build_resources_view(
    run: str, snapshot: RunSnapshot, reports: Iterable[tuple[int, str, float | None]]
) -> RunResourcesView:
    """Build the view of a run's resource use from the results of `list_latest_usage`."""
    by_group = defaultdict[int, list[tuple[ResourceUsage, float | None]]](list)
    for n, text, run_s in reports:
        if snapshot.members[n] != NO_GROUP and (usage := parse_usage(text)) is not None:
            by_group[snapshot.members[n]].append((usage, usage.run_s or run_s))
    groups = [_build_group_view(snapshot.grouping.groups[index], by_group[index]) for index in sorted(by_group)]
    return RunResourcesView(run=run, groups=groups)


def _combine(combine: Callable[[list[T]], T], values: Iterable[T | None]) -> T | None:
    known = [value for value in values if value is not None]
    return min(combine(known), _MAX_TOTAL) if known else None


def _build_group_view(group: TaskGroup, reports: Sequence[tuple[ResourceUsage, float | None]]) -> GroupResourcesView:
    usages = [usage for usage, _ in reports]
    timed = [(usage.cpu_s, run_s) for usage, run_s in reports if usage.cpu_s is not None and run_s and run_s > 0]
    return GroupResourcesView(
        group=group.name,
        task=None if group.is_map else group.task,
        measured=len(usages),
        cpu_s=_combine(sum, (usage.cpu_s for usage in usages)),
        mean_cpus=sum(cpu_s for cpu_s, _ in timed) / sum(run_s for _, run_s in timed) if timed else None,
        requested_cpus=_combine(max, (usage.requested.cpus for usage in usages)),
        peak_memory_bytes=_combine(max, (usage.memory_bytes for usage in usages)),
        requested_memory_bytes=_combine(max, (usage.requested.memory_bytes for usage in usages)),
        read_bytes=_combine(sum, (usage.read_bytes for usage in usages)),
        written_bytes=_combine(sum, (usage.written_bytes for usage in usages)),
    )


@dataclass(slots=True)
class _CachedRun:
    """What is known about one run. All of it is discarded when `key` changes."""

    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    size: int = 0
    key: tuple[str, Hashable, bool] | None = None
    snapshot: RunSnapshot = field(default_factory=lambda: RunSnapshot(TaskGrouping()))
    roles: dict[str, str] = field(default_factory=dict)
    """The roles of the tasks that are groups by themselves, by name."""
    needs: Sequence[int] | None = None
    resources: RunResourcesView | None = None
    timelines: LRUCache[tuple[TimelineScope, float], RunTimelineView] = field(
        default_factory=lambda: LRUCache(_TIMELINES_PER_RUN)
    )


class RunGraphReader:
    """Reads the graphs, timelines and resource use of runs for one gateway.

    Every result is current: the cache only saves reading tasks that have not changed. Concurrent requests for one run
    take turns, so that only the first does the work. Lengthy computations run in threads.
    """

    def __init__(self, store: Store) -> None:
        self._store = store
        self._runs = LRUCache[RunId, _CachedRun](_CAPACITY_TASKS, getsizeof=lambda cached: cached.size)

    async def get_graph(self, run: RunRow) -> RunGraphView:
        """Return the groups of a run with their counts, and the edges between them."""
        async with self._open(run) as cached:
            view = build_graph_view(run.id, await self._refresh(run, cached))
            # The tasks of a large run are written in several steps, so some may have had no rows so far.
            if names := [group.task for group in view.groups if group.task and group.task not in cached.roles]:
                cached.roles |= await self._store.read(partial(_get_roles, run.id, names))
            groups = [group.model_copy(update={"role": cached.roles.get(group.task or "")}) for group in view.groups]
            return view.model_copy(update={"groups": groups})

    def count_tasks_without_times(self, run: RunId) -> int:
        """Return about how many tasks the run's timeline would have to read, as of the latest `get_graph`."""
        cached = self._runs.get(run)
        return 0 if cached is None else cached.snapshot.count_tasks_without_times()

    async def find_group(self, run: RunRow, name: str) -> GroupMembers | None:
        """Return the tasks of the group with this name in a run's graph, or `None` if it has no such group."""
        async with self._open(run) as cached:
            grouping = cached.snapshot.grouping
        names = [group.name for group in grouping.groups]
        if name not in names:
            return None
        maps = await self._store.read(lambda tx: tx.graphs.list_maps(run.id))
        return GroupMembers(build_members(grouping, maps), names.index(name))

    async def list_items(self, run: RunRow) -> list[ItemColumns]:
        """Return the items of a run's maps and the calls in its loops, in the order of their numbers."""
        async with self._open(run) as cached:
            snapshot = await self._refresh(run, cached, with_items=True)
        return [block.items for block in snapshot.blocks.values() if block.items is not None]

    async def get_timeline(
        self, run: RunRow, now: datetime, *, group: str = "", from_s: float | None = None, to_s: float | None = None
    ) -> RunTimelineView:
        """Return the timeline of a run.

        Args:
            run: The run.
            now: The current time.
            group: The name of a group whose tasks to show.
            from_s: The start of the window, in seconds since the run was accepted.
            to_s: The end of the window.

        Raises:
            NotFoundError: If the run's graph has no such group.
        """
        if run.is_finished and run.finished_at is not None:
            elapsed_s = (run.finished_at - run.accepted_at).total_seconds()
        else:
            elapsed_s = round_elapsed((now - run.accepted_at).total_seconds())
        async with self._open(run) as cached:
            names = [entry.name for entry in cached.snapshot.grouping.groups]
            if group and group not in names:
                raise NotFoundError(
                    f"the graph of run {run.id} has no group {group[:80]!r}{suggest_name(group, names)}"
                )
            scope = TimelineScope(names.index(group) if group else None, from_s, to_s)
            snapshot = await self._refresh(run, cached, with_times=True)
            if (view := cached.timelines.get((scope, elapsed_s))) is not None:
                return view
            if cached.needs is None:
                needs = await self._store.read(partial(_list_needs, run.id, snapshot.grouping))
                cached.needs = await asyncio.to_thread(lambda: array("q", sorted(needs)))
            builder = await asyncio.to_thread(TimelineBuilder, run, snapshot, cached.needs, scope, elapsed_s)
            labels = await self._store.read(lambda tx: tx.graphs.list_task_labels(run.id, builder.list_task_numbers()))
            limits = await self._store.read(partial(_list_limits, run.id, builder.list_critical_numbers()))
            view = await asyncio.to_thread(builder.build, build_graph_view(run.id, snapshot), labels, limits)
            cached.timelines[scope, elapsed_s] = view
            return view

    async def get_resources(self, run: RunRow) -> RunResourcesView:
        """Return the resources that each group of a run used and requested. Any change rereads all reports."""
        async with self._open(run) as cached:
            snapshot = await self._refresh(run, cached)
            if cached.resources is None:
                reports: list[tuple[int, str, float | None]] = []
                for _, numbers in iter_blocks(snapshot.members):
                    reports += await self._store.read(partial(_list_usage, run.id, numbers))
                cached.resources = await asyncio.to_thread(build_resources_view, run.id, snapshot, reports)
            return cached.resources

    @asynccontextmanager
    async def _open(self, run: RunRow) -> AsyncIterator[_CachedRun]:
        """Lock the cache entry of a run, and make sure that it has the run's current grouping."""
        cached = self._runs.get(run.id) or _CachedRun()
        cached.size = min(_RUN_OVERHEAD_TASKS + run.tasks, _CAPACITY_TASKS)
        self._runs[run.id] = cached
        async with cached.lock:
            version = await self._store.read(lambda tx: tx.graphs.get_cache_version(run.id))
            key = (get_revision(run), version, run.tasks > 0)
            if cached.key != key:
                cached.snapshot = RunSnapshot(await self._load_grouping(run))
                cached.key = key
                cached.needs = None
                cached.resources = None
                cached.timelines.clear()
            yield cached

    async def _load_grouping(self, run: RunRow) -> TaskGrouping:
        if not run.tasks:
            return TaskGrouping()
        stored = await self._store.read(lambda tx: tx.graphs.get_stored_grouping(run.id))
        if stored is not None and stored.revision == get_revision(run):
            with suppress(ValueError):
                return TaskGrouping.parse_json(stored.grouping)
        tasks = await self._store.read(lambda tx: tx.graphs.list_groupable_tasks(run.id))
        return await asyncio.to_thread(group_tasks, tasks)

    async def _refresh(
        self, run: RunRow, cached: _CachedRun, *, with_times: bool = False, with_items: bool = False
    ) -> RunSnapshot:
        old = cached.snapshot
        cached.snapshot = await self._store.read(
            lambda tx: refresh_snapshot(tx, run, old, with_times=with_times, with_items=with_items)
        )
        if cached.snapshot is not old:
            cached.resources = None
            cached.timelines.clear()
        return cached.snapshot


def _get_roles(run: RunId, names: Sequence[str], tx: Transaction) -> dict[str, str]:
    return tx.graphs.get_roles(run, tx.tasks.get_numbers_by_name(run, names).values())


def _list_limits(run: RunId, numbers: Sequence[int], tx: Transaction) -> dict[int, list[str]]:
    """Return the names of the limits that a few tasks use, by task number."""
    rows = tx.tasks.load([TaskRef(run, n) for n in numbers])
    return {ref.n: [use.name for use in row.limits] for ref, row in rows.items()}


def _list_needs(run: RunId, grouping: TaskGrouping, tx: Transaction) -> list[int]:
    return [need for _, numbers in iter_blocks(grouping.members) for need in tx.graphs.list_packed_needs(run, numbers)]


def _list_usage(run: RunId, numbers: range, tx: Transaction) -> Sequence[tuple[int, str, float | None]]:
    return tx.graphs.list_latest_usage(run, numbers)
