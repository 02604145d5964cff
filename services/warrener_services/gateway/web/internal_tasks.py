"""Leave out the tasks that Warrener adds to a workflow, to build software and to publish, unless they have failed.

Their own pages remain, and the reason for a wait or the critical path may link to them.
"""

from __future__ import annotations

from warrener.api.run_graphs import RunGraphView, RunTimelineView
from warrener.api.tasks import TaskDependenciesView
from warrener.core.task_kinds import GENERATED_TASK_PREFIX
from warrener_services.gateway.web.formatting import FAILED_STATES


def is_hidden_task(name: str | None, state: str) -> bool:
    """Return whether the pages leave out a task in this state."""
    return name is not None and name.startswith(GENERATED_TASK_PREFIX) and state not in FAILED_STATES


def hide_in_graph(graph: RunGraphView) -> RunGraphView:
    """Return a graph without the groups of the hidden tasks. Its totals stay, to agree with those of lists."""
    hidden = {group.name for group in graph.groups if is_hidden_task(group.task, group.state)}
    groups = [group for group in graph.groups if group.name not in hidden]
    edges = [edge for edge in graph.edges if edge.upstream not in hidden and edge.downstream not in hidden]
    return graph.model_copy(update={"groups": groups, "edges": edges})


def hide_in_dependencies(view: TaskDependenciesView) -> TaskDependenciesView:
    """Return a task's dependencies without the hidden tasks."""
    upstream = [task for task in view.upstream if not is_hidden_task(task.name, task.state)]
    downstream = [task for task in view.downstream if not is_hidden_task(task.name, task.state)]
    counts = {
        "upstream_count": view.upstream_count - len(view.upstream) + len(upstream),
        "downstream_count": view.downstream_count - len(view.downstream) + len(downstream),
    }
    return view.model_copy(update={"upstream": upstream, "downstream": downstream, **counts})


def hide_in_timeline(timeline: RunTimelineView) -> RunTimelineView:
    """Return a timeline without the rows of the hidden tasks. Its critical path still has their times."""
    rows = [row for row in timeline.rows if not is_hidden_task(row.task, row.state)]
    return timeline.model_copy(update={"rows": rows})
