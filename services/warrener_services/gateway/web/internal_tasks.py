"""Leave out the tasks that Warrener adds to a workflow, to build software and to publish, unless they have failed.

Their own pages remain, and the reason for a wait or the critical path may link to them.
"""

from __future__ import annotations

from warrener.api.run_graphs import RunGraphView, RunTimelineView, TaskGroupView
from warrener.api.tasks import TaskDependenciesView, TaskView
from warrener.model.task_states import BUILD_ROLES, TaskRole
from warrener_services.gateway.web.formatting import FAILED_STATES

_INTERNAL_ROLES = BUILD_ROLES | {TaskRole.PUBLISH}


def is_hidden_task(task: TaskView | TaskGroupView) -> bool:
    """Return whether the pages leave out a task, or a group that consists of one."""
    return task.role in _INTERNAL_ROLES and task.state not in FAILED_STATES


def hide_in_graph(graph: RunGraphView) -> RunGraphView:
    """Return a graph without the groups of the hidden tasks. Its totals stay, to agree with those of lists."""
    hidden = {group.name for group in graph.groups if is_hidden_task(group)}
    groups = [group for group in graph.groups if group.name not in hidden]
    edges = [edge for edge in graph.edges if edge.upstream not in hidden and edge.downstream not in hidden]
    return graph.model_copy(update={"groups": groups, "edges": edges})


def hide_in_dependencies(view: TaskDependenciesView) -> TaskDependenciesView:
    """Return a task's dependencies without the hidden tasks."""
    upstream = [task for task in view.upstream if not is_hidden_task(task)]
    downstream = [task for task in view.downstream if not is_hidden_task(task)]
    counts = {
        "upstream_count": view.upstream_count - len(view.upstream) + len(upstream),
        "downstream_count": view.downstream_count - len(view.downstream) + len(downstream),
    }
    return view.model_copy(update={"upstream": upstream, "downstream": downstream, **counts})


def hide_in_timeline(timeline: RunTimelineView, graph: RunGraphView) -> RunTimelineView:
    """Return a timeline without the tasks that are hidden in the whole `graph`. Its critical path keeps their times."""
    hidden = {group.task for group in graph.groups if is_hidden_task(group)}
    rows = [row for row in timeline.rows if row.task not in hidden]
    return timeline.model_copy(update={"rows": rows})
