"""Build the view of a run's graph from a snapshot."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence

from warrener.api.run_graphs import GroupEdgeView, RunGraphView, TaskGroupView
from warrener.model.task_states import FINAL_TASK_STATES, TaskState
from warrener_services.control_plane.db.rows.run_graphs import GroupStateCount, MapExtent
from warrener_services.control_plane.rules.task_groups import TaskGroup
from warrener_services.gateway.run_graphs.snapshots import RunSnapshot

STATE_PRECEDENCE = (
    TaskState.RUNNING,
    TaskState.SUSPENDED,
    TaskState.QUEUED,
    TaskState.UNREACHABLE,
    TaskState.CANCELLING,
    TaskState.DISPATCHED,
    TaskState.READY,
    TaskState.DEFERRED,
    TaskState.WAITING,
    TaskState.FAILED,
    TaskState.EXPIRED,
    TaskState.CANCELLED,
    TaskState.UPSTREAM_FAILED,
    TaskState.SUCCEEDED,
    TaskState.SKIPPED,
)
"""A group has the first of these states that any of its tasks has."""


def build_graph_view(run: str, snapshot: RunSnapshot) -> RunGraphView:
    """Build the view of a run's groups and the edges between them."""
    counts = defaultdict[int, list[GroupStateCount]](list)
    maps = defaultdict[int, list[MapExtent]](list)
    for block in snapshot.blocks.values():
        for count in block.counts:
            counts[count.group].append(count)
    for extent in snapshot.maps:
        maps[snapshot.get_group(extent.n)].append(extent)
    groups = [
        _build_group_view(group, snapshot.members.count(index), counts[index], maps[index])
        for index, group in enumerate(snapshot.grouping.groups)
    ]
    edges = [
        GroupEdgeView(upstream=groups[upstream].name, downstream=groups[downstream].name, condition=on, cases=[*cases])
        for upstream, downstream, (on, cases) in snapshot.grouping.edges
    ]
    totals = sum((Counter(group.counts) for group in groups), Counter[str]())
    cached = sum(group.cached for group in groups)
    return RunGraphView(run=run, counts=_sort_counts(totals), cached=cached, groups=groups, edges=edges)


def _sort_counts(counts: Mapping[str, int]) -> dict[str, int]:
    return {state.value: counts[state] for state in TaskState if counts.get(state, 0) > 0}


def _build_group_view(
    group: TaskGroup, size: int, counts: Sequence[GroupStateCount], maps: Sequence[MapExtent]
) -> TaskGroupView:
    by_state = Counter[str]()
    for count in counts:
        by_state[TaskState(count.state)] += count.number
    for extent in maps:
        if extent.state in FINAL_TASK_STATES:
            by_state[TaskState.CANCELLED] += extent.size - extent.created
    # The remaining tasks have no rows yet. They are items, or tasks of a large run that is still being written.
    by_state[TaskState.WAITING] += max(0, size - by_state.total())
    state = next((state for state in STATE_PRECEDENCE if by_state[state]), TaskState.WAITING)
    if group.task is not None and maps and (maps[0].state in FINAL_TASK_STATES or state in FINAL_TASK_STATES):
        state = TaskState(maps[0].state)  # A map may tolerate failed items.
    ran = sum(count.ran for count in counts)
    started = sum(count.started for count in counts)
    return TaskGroupView(
        **group._asdict(),
        has_items=bool(maps),
        state=state,
        size=size,
        counts=_sort_counts(by_state),
        uncreated=sum(extent.size - extent.created for extent in maps),
        cached=sum(count.cached for count in counts),
        retried=sum(count.retried for count in counts),
        first_start=min((count.first_start for count in counts if count.first_start), default=None),
        last_end=max((count.last_end for count in counts if count.last_end), default=None),
        mean_run_s=max(0, sum(count.run_s for count in counts) / ran) if ran else None,
        mean_queue_s=max(0, sum(count.queue_s for count in counts) / started) if started else None,
    )
