"""Sum up the resources that the tasks of a run used and requested."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from typing import TypeVar

from warrener.api.run_graphs import GroupResourcesView, RunResourcesView
from warrener.messages.usage_and_progress import ResourceUsage, parse_usage
from warrener.scheduling.task_groups import NO_GROUP, TaskGroup
from warrener_services.gateway.run_graphs.snapshots import RunSnapshot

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
