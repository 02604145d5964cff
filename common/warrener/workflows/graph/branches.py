"""Branches: cases that a switch does not have, and joins that would always be skipped."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import reduce
from graphlib import TopologicalSorter

from warrener.kinds import Kind
from warrener.rules.joins import CASE, EACH, SUCCEEDED, Join
from warrener.values.problems import Path, Problem
from warrener.workflows.fields.task_fields import WrittenTask

Edges = Mapping[int, str | None]
"""The tasks that a task needs, by their numbers, each with the condition of its edge."""

_Outcomes = frozenset[str]
Ways = Mapping[int, _Outcomes]
"""The ways of a run on which a task can run: the possible outcomes of tasks, by their numbers. Absent: any outcome."""

_MOST_WORK = 2_000_000
"""Beyond so many outcomes times edges a workflow is not examined: a join that never runs does no harm."""


def unknown_case(needed: WrittenTask, condition: str, place: Path) -> Iterator[Problem]:
    """Yield the problems of an edge that waits for a case which its switch does not have."""
    on, _, cases = condition.partition(":")
    if on != CASE or not needed.section:
        return
    if needed.kind is not Kind.SWITCH:
        yield Problem(
            place, f"'{needed.name}' has no cases, because it is no switch; write on: succeeded, failed or done"
        )
        return
    names = _cases_of(needed)
    for case in cases.split(","):
        if case not in names:
            yield Problem(place, f"the switch '{needed.name}' has no case '{case[:80]}'", case, names)


def _cases_of(switch: WrittenTask) -> list[str]:
    default = switch.section.get("default")
    return list(dict.fromkeys([*switch.section["cases"].values(), *([default] if default else [])]))


def ways_of(tasks: Sequence[WrittenTask], edges: Sequence[Edges], problems: list[Problem]) -> Sequence[Ways] | None:
    """Return the ways on which each task can run; None if there are too many.

    A task whose needs exclude one another, so that it would always be skipped, adds a problem. `edges` has no circles.
    """
    forks = {need for own in edges for need, condition in own.items() if condition is not None}
    ways: list[Ways] = [{} for _ in tasks]
    if not forks:
        return ways
    if len(forks) * sum(map(len, edges)) > _MOST_WORK:
        return None
    for n in TopologicalSorter(dict(enumerate(edges))).static_order():
        each = {need: _way(tasks[need], need, condition, ways[need], forks) for need, condition in edges[n].items()}
        if not each:
            continue
        how = tasks[n].policy.join
        if how is Join.ALL_DONE:
            continue
        ways[n] = reduce(_both if how is Join.ALL_SUCCEEDED else _either, each.values())
        for fork, outcomes in ways[n].items():
            if not outcomes:
                named = " and ".join(f"'{tasks[need].name}'" for need, way in each.items() if fork in way)
                says = (
                    f"it would always be skipped: of {named} one at most goes on, as '{tasks[fork].name}' decides; to"
                    " go on after whichever it was, write join: none_failed"
                )
                problems.append(Problem(tasks[n].place, says))
                ways[n] = {}
                break
    return ways


def exclude_one_another(one: Ways, other: Ways) -> bool:
    """Tell whether of two tasks only one can run."""
    return any(one[n].isdisjoint(other[n]) for n in one.keys() & other.keys())


def _way(needed: WrittenTask, n: int, condition: str | None, its_ways: Ways, forks: set[int]) -> Ways:
    """Return the ways on which an edge is kept."""
    own = {n: _outcomes(needed, condition)} if n in forks else {}
    return own if condition == "skipped" else {**its_ways, **own}


def _outcomes(needed: WrittenTask, condition: str | None) -> _Outcomes:
    on, _, cases = (SUCCEEDED if condition in (None, EACH) else condition).partition(":")
    if on == CASE:
        return frozenset(f"{CASE}:{case}" for case in cases.split(","))
    succeeded = [f"{CASE}:{case}" for case in _cases_of(needed)] if needed.kind is Kind.SWITCH else [SUCCEEDED]
    return frozenset({SUCCEEDED: succeeded, "done": [*succeeded, "failed"]}.get(on, [on]))


def _both(one: Ways, other: Ways) -> Ways:
    return {**one, **other, **{n: one[n] & other[n] for n in one.keys() & other.keys()}}


def _either(one: Ways, other: Ways) -> Ways:
    return {n: one[n] | other[n] for n in one.keys() & other.keys()}


def wrong_closing(tasks: Sequence[WrittenTask], closing: Collection[str], edges: Sequence[Edges]) -> Iterator[Problem]:
    """Yield the problems of the tasks for the end of a run: they need each other only, and no other task needs them."""
    if closing and len(closing) == len(tasks):
        yield Problem(("finally",), "every task is for the end of the run; at least one has to come before")
    for task, own in zip(tasks, edges, strict=True) if closing else ():
        ends = task.name in closing
        for need in own:
            other = tasks[need].name
            if ends and other not in closing:
                says = f"it is in finally, and begins once all others have ended: it cannot need '{other}' besides"
                yield Problem(task.place, f"{says}; read tasks.NAME.state in its when")
            elif not ends and other in closing:
                yield Problem(
                    task.place, f"it needs '{other}', which begins after all others: put it into finally, too"
                )
