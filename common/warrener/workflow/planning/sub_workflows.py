"""Workflows within a workflow: `workflows` at its top, each a definition of its own that tasks can run."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from warrener.core.json_utils import Json
from warrener.core.validation import Path, Problem, show
from warrener.workflow.planning.graph import find_circle, shown_circle
from warrener.workflow.spec.params import Param

DEEPEST = 20
"""How deep workflows may run one another."""


Calls = Mapping[str, Sequence[str]]
"""The names of the workflows that each workflow runs."""


def called_by(body: Mapping[str, Any]) -> list[str]:
    """Return the names of the workflows that the tasks of a definition run."""
    tasks = body.get("tasks")
    every = tasks.values() if isinstance(tasks, dict) else ()
    names = [task["workflow"] for task in every if isinstance(task, dict) and isinstance(task.get("workflow"), str)]
    return list(dict.fromkeys(names))


def with_code(bodies: Json, code: Json, problems: list[Problem]) -> Json:
    """Return the workflows within another one, each with the code of that one."""
    if not isinstance(bodies, dict):
        return bodies
    inner = {name: body for name, body in bodies.items() if isinstance(body, dict)}
    problems.extend(
        Problem(("workflows", name, "code"), "only the outermost workflow has code; those within it share that")
        for name, body in inner.items()
        if body.get("code", code) != code
    )
    return bodies | {name: {**body, "code": code} for name, body in inner.items()} if code else bodies


def in_turn(bodies: Mapping[str, Json], called: Calls, problems: list[Problem]) -> list[str]:
    """Return the names of workflows, each after those that it runs; nothing if they run one another in a circle."""
    names = [name for name, body in bodies.items() if isinstance(body, dict)]
    problems.extend(
        Problem(("workflows", name), f"expected a mapping with tasks:, got {show(body)}")
        for name, body in bodies.items()
        if not isinstance(body, dict)
    )
    numbers = {name: n for n, name in enumerate(names)}
    calls = [[numbers[one] for one in called[name] if one in numbers] for name in names]
    if circle := find_circle(calls):
        way = shown_circle([names[n] for n in circle])
        problems.append(Problem(("workflows", names[circle[0]]), f"runs itself in a circle: {way}"))
        return []
    depth: dict[int, int] = {}
    ordered: list[str] = []
    left = list(reversed(range(len(names))))
    while left:
        n = left[-1]
        if open_ones := [one for one in calls[n] if one not in depth]:
            left.extend(open_ones)
            continue
        left.pop()
        if n not in depth:
            depth[n] = 1 + max((depth[one] for one in calls[n]), default=0)
            ordered.append(names[n])
    if depth and max(depth.values()) > DEEPEST:
        problems.append(Problem(("workflows",), f"they run one another more than {DEEPEST} levels deep"))
    return ordered


def composed(name: str, bodies: Mapping[str, Any], called: Calls) -> dict[str, Json]:
    """Return the definition of an inner workflow by itself, with those that it runs in turn."""
    reached: dict[str, Json] = {}
    left = list(called[name])
    while left:
        one = left.pop()
        if one in bodies and one not in reached:
            reached[one] = bodies[one]
            left.extend(called.get(one, ()))
    inner = {other: body for other, body in bodies.items() if other in reached}
    return {"workflow": name, **bodies[name]} | ({"workflows": inner} if inner else {})


def wrong_params(given: Mapping[str, Json], specs: Mapping[str, Param], path: Path) -> Iterator[Problem]:
    """Yield the parameters that an inner workflow does not have, or lacks."""
    for name in given:
        if name not in specs:
            yield Problem((*path, name), "that workflow has no such parameter", name, specs)
    for name, spec in specs.items():
        if spec.required and name not in given:
            yield Problem(path, f"'{name}' is required, and none was given")
