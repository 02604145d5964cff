"""Validates cleanup tasks and derives their dependencies.

A cleanup task names only the task that it cleans up after. Its edges are derived from the graph: it waits for that
task, for every task that depends directly on it, and for the cleanups of downstream tasks. Resources are therefore
cleaned up in the reverse order of their creation.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Container, Iterator, Mapping, Sequence
from dataclasses import replace

from warrener.core.json_utils import Json
from warrener.core.task_kinds import TaskKind
from warrener.core.validation_messages import JsonPath, ValidationProblem
from warrener.scheduling.critical_paths import find_downstream
from warrener.scheduling.joins import ON_FINISHED, ON_STARTED
from warrener.workflows.planning.graph import TaskEdges
from warrener.workflows.spec.task import TaskSpec

_MAX_CLEANUP_EDGES = 200_000
"""The maximum number of derived cleanup edges. Without a limit, a short definition could produce billions."""
_MAX_SEARCH_STEPS = 2_000_000
"""The maximum number of edges that are traversed to determine the order of the cleanups."""


def add_cleanup_edges(
    tasks: Sequence[TaskSpec],
    edges: Sequence[TaskEdges],
    writers: Mapping[int, Collection[int]],
    problems: list[ValidationProblem],
) -> tuple[Sequence[TaskSpec], Sequence[TaskEdges]]:
    """Add the implicit dependencies of cleanup tasks to the task graph, and return the updated tasks and edges.

    `writers` holds, by task number, the tasks that may write its inputs. A cleanup task also waits for those.
    """
    if not any(task.cleanup_of for task in tasks):
        return tasks, edges
    numbers = {task.name: n for n, task in enumerate(tasks)}
    cleanups = {
        n: numbers[task.cleanup_of]
        for n, task in enumerate(tasks)
        if task.cleanup_of is not None and task.cleanup_of in numbers
    }
    problem_count = len(problems)
    problems.extend(_find_unknown_targets(tasks, numbers))
    problems.extend(_validate_cleanups(tasks, edges, cleanups))
    if len(problems) > problem_count:
        return tasks, edges
    successors = _build_successors(edges, set(cleanups))
    earlier = _find_preceding_cleanups(edges, successors, cleanups)
    if earlier is None:
        message = "there are too many paths between the tasks that have cleanups to determine the cleanup order"
        problems.append(ValidationProblem(("tasks",), f"{message}; merge some of the cleanup tasks"))
        return tasks, edges
    edge_count = sum(len(successors[subject]) + len(earlier[subject]) for subject in cleanups.values())
    if edge_count > _MAX_CLEANUP_EDGES:
        message = (
            f"the cleanup tasks have {edge_count:,} dependencies in total, and the maximum is {_MAX_CLEANUP_EDGES:,}"
        )
        problems.append(ValidationProblem(("tasks",), f"{message}; merge some of them"))
        return tasks, edges
    all_edges, all_tasks = list(edges), list(tasks)
    for n, subject in cleanups.items():
        all_edges[n] = {
            **dict.fromkeys((*successors[subject], *earlier[subject], *sorted(writers.get(n, ()))), ON_FINISHED),
            subject: ON_STARTED,
        }
    _mark_has_cleanup(all_tasks, {need for n in cleanups for need in all_edges[n]})
    return all_tasks, all_edges


def _find_preceding_cleanups(
    edges: Sequence[TaskEdges], successors: Mapping[int, Sequence[int]], cleanups: Mapping[int, int]
) -> Mapping[int, list[int]] | None:
    """For each task that has a cleanup task, return the other cleanup tasks that must run before that one.

    These are the cleanup tasks of its nearest downstream tasks.

    Return None if the search exceeds `_MAX_SEARCH_STEPS`.
    """
    cleanups_of: dict[int, list[int]] = defaultdict(list)
    for n, subject in cleanups.items():
        cleanups_of[subject].append(n)
    # Only these tasks can lead to a task that has a cleanup.
    relevant = find_downstream(cleanups_of, edges.__getitem__)
    earlier: dict[int, list[int]] = {}
    steps = 0
    for subject in cleanups_of:
        earlier[subject], seen, stack = [], {subject}, [subject]
        while stack:
            reached = successors[stack.pop()]
            steps += len(reached)
            for n in reached:
                if n in relevant and n not in seen:
                    seen.add(n)
                    if n in cleanups_of:
                        earlier[subject] += cleanups_of[n]
                        steps += len(cleanups_of[n])
                    else:
                        stack.append(n)
        if steps > _MAX_SEARCH_STEPS:
            return None
    return earlier


def find_cache_conflicts(tasks: Sequence[TaskSpec], cached_workflows: Container[str]) -> Iterator[ValidationProblem]:
    """Yield a problem for each task that uses `cache` although it is a cleanup task or has one.

    A cache hit would skip the cleanup, or would reuse something that has already been cleaned up.

    Args:
        tasks: The tasks of a workflow.
        cached_workflows: The names of the sub-workflows that contain a task with `cache`, at any depth.
    """
    cleanup_of = {task.cleanup_of: task.name for task in tasks if task.cleanup_of is not None}
    for task in tasks if cleanup_of else ():
        if task.cleanup_of is not None:
            reason = "a cache hit would leave the resource in place"
        elif task.name in cleanup_of:
            reason = f"a cache hit would reuse something that '{cleanup_of[task.name]}' has already cleaned up"
        else:
            continue
        if "cache" in task.data:
            yield ValidationProblem((*task.task_path, "cache"), f"{reason}; remove cache from this task")
        elif task.kind is TaskKind.WORKFLOW and task.spec["name"] in cached_workflows:
            advice = "move the cached task out of that workflow, or remove its cache"
            yield ValidationProblem(
                (*task.task_path, "workflow"), f"the sub-workflow has a task with cache, and {reason}; {advice}"
            )


def _find_unknown_targets(tasks: Sequence[TaskSpec], numbers: Mapping[str, int]) -> Iterator[ValidationProblem]:
    for task in tasks:
        if task.cleanup_of is not None and task.cleanup_of not in numbers:
            yield ValidationProblem(
                _get_cleanup_path(task), f"there is no task '{task.cleanup_of[:80]}'", task.cleanup_of, numbers
            )


def _validate_cleanups(
    tasks: Sequence[TaskSpec], edges: Sequence[TaskEdges], cleanups: Mapping[int, int]
) -> Iterator[ValidationProblem]:
    """Yield the problems of cleanup tasks, and of tasks that depend on them."""
    for n, target in cleanups.items():
        task, subject = tasks[n], tasks[target]
        if target in cleanups or subject.policy.is_finally:
            yield ValidationProblem(
                _get_cleanup_path(task),
                f"'{subject.name}' is itself a cleanup or finally task, so it cannot have a cleanup",
            )
        if edges[n].keys() - {target} or task.needs:
            yield ValidationProblem(
                task.task_path, f"a cleanup task starts automatically after '{subject.name}' and cannot have needs"
            )
    for n, task_edges in enumerate(edges):
        for need in task_edges.keys() & cleanups.keys():
            yield ValidationProblem(
                tasks[n].task_path, f"cannot depend on '{tasks[need].name}', which is a cleanup task"
            )


def _get_cleanup_path(task: TaskSpec) -> JsonPath:
    return *task.task_path, "cleanup", "of"


def _build_successors(edges: Sequence[TaskEdges], excluded: set[int]) -> Mapping[int, list[int]]:
    """Return the direct dependents of each task by task number, omitting the `excluded` tasks."""
    successors: dict[int, list[int]] = {n: [] for n in range(len(edges))}
    for n, task_edges in enumerate(edges):
        for need in task_edges if n not in excluded else ():
            successors[need].append(n)
    return successors


def _mark_has_cleanup(tasks: list[TaskSpec], cleaned: set[int]) -> None:
    """Set `has_cleanup` in the policy of each task that a cleanup task waits for.

    The flag ensures that the cleanup task is notified when such a task ends, even if it is cancelled.

    Tasks that shared a spec object before still share one afterwards.
    """
    specs: dict[int, dict[str, Json]] = {}
    for n in cleaned:
        task = tasks[n]
        spec = specs.setdefault(id(task.spec), dict(task.spec))
        tasks[n] = replace(task, spec=spec, policy=task.policy.model_copy(update={"has_cleanup": True}))
