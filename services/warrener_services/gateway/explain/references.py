"""List the things that the explanation of a task names as causes, so that a reader can look them up."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import islice

from warrener.api.tasks import ReferenceView
from warrener.core.task_states import FINAL_TASK_STATES, IN_FLIGHT_STATES, TaskState
from warrener.db.rows.tasks import TaskRow
from warrener.events.wait_conditions import DatasetCondition, RunWindowCondition, load_conditions
from warrener_services.gateway.explain.blocked_tasks import RunExplanationContext, is_throttled
from warrener_services.gateway.explanation_formatting import MAX_LISTED_NAMES


def iter_references(
    task: TaskRow,
    upstream: Sequence[TaskRow],
    context: RunExplanationContext,
    project: str,
) -> Iterator[ReferenceView]:
    """Yield what a task is waiting for, most important first. The explanation of a ready task has its own.

    `project` is that of the task's run. The other arguments are those of `explain_task_state`.
    """
    if task.state is TaskState.WAITING:
        blocking = [row for row in upstream if row.state not in FINAL_TASK_STATES]
        if is_throttled(task):
            blocking = [*context.full_groups.get(context.find_full_group(task) or "", ())]
        yield from (ReferenceView(type="task", name=row.name, run=row.run) for row in blocking[:MAX_LISTED_NAMES])
    elif task.state in IN_FLIGHT_STATES:
        if task.worker:
            yield ReferenceView(type="worker", name=task.worker)
        else:
            yield ReferenceView(type="queue", name=task.task_queue)
    elif task.state is TaskState.DEFERRED:
        yield from islice(_iter_awaited(task, context, project), MAX_LISTED_NAMES)


def _iter_awaited(task: TaskRow, context: RunExplanationContext, project: str) -> Iterator[ReferenceView]:
    """Yield the datasets and the other runs for which a deferred task is waiting."""
    wait = context.get_wait(task, task.wait_type)
    for condition in load_conditions(wait) if wait is not None and wait.is_open else ():
        if condition.progress.met is not None:
            continue
        if isinstance(condition, DatasetCondition):
            yield from (ReferenceView(type="dataset", name=path, project=project) for path in condition.paths)
        elif isinstance(condition, RunWindowCondition):
            yield ReferenceView(type="workflow", name=condition.workflow, project=project)
            yield from (ReferenceView(type="run", name=run) for run in condition.progress.awaited_runs)
