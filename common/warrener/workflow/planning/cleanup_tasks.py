"""Cleanup tasks.

A cleanup task names the task that it cleans up after. Its edges follow from the graph: it waits for that task, for
every task that needs that task, and for the cleanups of downstream tasks. So what was created last is cleaned up first.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container, Iterator, Mapping, Sequence
from dataclasses import replace

from warrener.core.json_utils import Json
from warrener.core.kinds import Kind
from warrener.core.validation import Path, Problem
from warrener.scheduling.graph import all_behind
from warrener.scheduling.joins import BEGAN, OVER
from warrener.workflow.planning.graph import Edges
from warrener.workflow.spec.task import WrittenTask

_MOST_WAITING = 200_000
"""The most edges that follow from all of this: a short definition could have billions of them."""
_MAX_SEARCH_STEPS = 2_000_000
"""The maximum number of edges that are followed to find the order of cleanups."""


def with_aftermath(
    tasks: Sequence[WrittenTask], edges: Sequence[Edges], problems: list[Problem]
) -> tuple[Sequence[WrittenTask], Sequence[Edges]]:
    """Return the tasks and their edges, including the edges of cleanup tasks."""
    if not any(task.of for task in tasks):
        return tasks, edges
    numbers = {task.name: n for n, task in enumerate(tasks)}
    cleanups = {n: numbers[task.of] for n, task in enumerate(tasks) if task.of is not None and task.of in numbers}
    told = len(problems)
    problems.extend(_unknown(tasks, numbers))
    problems.extend(_wrong(tasks, edges, cleanups))
    if len(problems) > told:
        return tasks, edges
    followers = _followers(edges, set(cleanups))
    earlier = _earlier_cleanups(edges, followers, cleanups)
    if earlier is None:
        says = "there are too many paths between tasks with a cleanup to put their cleanups in order"
        problems.append(Problem(("tasks",), f"{says}: let one cleanup do the work of several"))
        return tasks, edges
    number = sum(len(followers[of]) + len(earlier[of]) for of in cleanups.values())
    if number > _MOST_WAITING:
        says = f"the cleanup tasks have {number:,} dependencies in total, and the maximum is {_MOST_WAITING:,}"
        problems.append(Problem(("tasks",), f"{says}: let one of them do the work of several"))
        return tasks, edges
    all_edges, all_tasks = list(edges), list(tasks)
    for n, of in cleanups.items():
        all_edges[n] = {**dict.fromkeys((*followers[of], *earlier[of]), OVER), of: BEGAN}
    _mark_cleaned(all_tasks, {need for n in cleanups for need in all_edges[n]})
    return all_tasks, all_edges


def _earlier_cleanups(
    edges: Sequence[Edges], followers: Mapping[int, Sequence[int]], cleanups: Mapping[int, int]
) -> Mapping[int, list[int]] | None:
    """Return, for each task with a cleanup, the cleanups of the nearest downstream tasks; None if too costly."""
    cleanups_of: dict[int, list[int]] = defaultdict(list)
    for n, of in cleanups.items():
        cleanups_of[of].append(n)
    relevant = all_behind(cleanups_of, edges.__getitem__)  # no other task leads to a task with a cleanup
    earlier: dict[int, list[int]] = {}
    steps = 0
    for of in cleanups_of:
        earlier[of], seen, stack = [], {of}, [of]
        while stack:
            reached = followers[stack.pop()]
            steps += len(reached)
            for n in reached:
                if n in relevant and n not in seen:
                    seen.add(n)
                    if n in cleanups_of:
                        earlier[of] += cleanups_of[n]
                        steps += len(cleanups_of[n])
                    else:
                        stack.append(n)
        if steps > _MAX_SEARCH_STEPS:
            return None
    return earlier


def cached_with_cleanup(tasks: Sequence[WrittenTask], cached_workflows: Container[str]) -> Iterator[Problem]:
    """Yield a problem for each cleanup that a cache hit would make wrong.

    Args:
        tasks: The tasks of a workflow.
        cached_workflows: The names of the sub-workflows that have a task with `cache`, at any depth.
    """
    cleanup_of = {task.of: task.name for task in tasks if task.of is not None}
    for task in tasks if cleanup_of else ():
        if task.of is not None:
            why = "a cache hit would leave the resource in place"
        elif task.name in cleanup_of:
            why = f"a cache hit would stand for something that '{cleanup_of[task.name]}' has already cleaned up"
        else:
            continue
        if "cache" in task.data:
            yield Problem((*task.place, "cache"), f"{why}; remove cache from this task")
        elif task.kind is Kind.WORKFLOW and task.section["name"] in cached_workflows:
            advice = "move the cached task out of that workflow, or remove its cache"
            yield Problem((*task.place, "workflow"), f"its workflow has a task with cache, and {why}; {advice}")


def _unknown(tasks: Sequence[WrittenTask], numbers: Mapping[str, int]) -> Iterator[Problem]:
    for task in tasks:
        if task.of is not None and task.of not in numbers:
            yield Problem(_place(task), f"there is no task '{task.of[:80]}'", task.of, numbers)


def _wrong(tasks: Sequence[WrittenTask], edges: Sequence[Edges], cleanups: Mapping[int, int]) -> Iterator[Problem]:
    """Yield the problems of cleanup tasks, and of tasks that need them."""
    for n, target in cleanups.items():
        task, of = tasks[n], tasks[target]
        if target in cleanups or of.policy.closes:
            yield Problem(_place(task), f"'{of.name}' belongs to the end of the run itself")
        if edges[n].keys() - {target} or task.needs:
            yield Problem(task.place, f"it begins by itself after '{of.name}', and can need no other task")
    for n, own in enumerate(edges):
        for need in own.keys() & cleanups.keys():
            yield Problem(tasks[n].place, f"it needs '{tasks[need].name}', which belongs to the end of the run")


def _place(task: WrittenTask) -> Path:
    return *task.place, "cleanup", "of"


def _followers(edges: Sequence[Edges], without: set[int]) -> Mapping[int, list[int]]:
    """Return the tasks that need each task, by their numbers."""
    followers: dict[int, list[int]] = {n: [] for n in range(len(edges))}
    for n, own in enumerate(edges):
        for need in own if n not in without else ():
            followers[need].append(n)
    return followers


def _mark_cleaned(tasks: list[WrittenTask], cleaned: set[int]) -> None:
    """Mark the tasks that a clean-up waits for: it has to hear of their end also if they are cancelled.

    Tasks that shared their section still do.
    """
    sections: dict[int, dict[str, Json]] = {}
    for n in cleaned:
        task = tasks[n]
        section = sections.setdefault(id(task.section), dict(task.section))
        tasks[n] = replace(task, section=section, policy=task.policy.model_copy(update={"cleaned": True}))
