"""Cleanup tasks.

A cleanup task names the task that it cleans up after. Its edges follow from the graph: it waits for that task, and for
every task that needs that task.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace

from warrener.rules.joins import BEGAN, OVER
from warrener.values.json_text import Json
from warrener.values.problems import Path, Problem
from warrener.workflows.fields.task_fields import WrittenTask

from .branches import Edges

_MOST_WAITING = 200_000
"""The most edges that follow from all of this: a short definition could have billions of them."""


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
    number = sum(len(followers[of]) for of in cleanups.values())
    if number > _MOST_WAITING:
        says = f"the cleanup tasks have {number:,} dependencies in total, and the maximum is {_MOST_WAITING:,}"
        problems.append(Problem(("tasks",), f"{says}: let one of them do the work of several"))
        return tasks, edges
    all_edges, all_tasks = list(edges), list(tasks)
    for n, of in cleanups.items():
        all_edges[n] = {**dict.fromkeys(followers[of], OVER), of: BEGAN}
    _mark_cleaned(all_tasks, {need for n in cleanups for need in all_edges[n]})
    return all_tasks, all_edges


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
