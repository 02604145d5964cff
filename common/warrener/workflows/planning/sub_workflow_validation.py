"""Validates and orders sub-workflows: the definitions under the top-level `workflows` key, which tasks can run."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from graphlib import TopologicalSorter
from typing import Any

from warrener.core.json_utils import Json
from warrener.core.task_kinds import TaskKind
from warrener.core.validation_messages import JsonPath, ValidationProblem, describe_value
from warrener.scheduling.critical_paths import find_downstream
from warrener.workflows.planning.graph import find_cycle, format_cycle
from warrener.workflows.spec.directory import WORKFLOW_DIRECTORY_FIELDS
from warrener.workflows.spec.params import ParamSpec

MAX_NESTING_DEPTH = 20
"""The maximum nesting depth of sub-workflows."""


CallGraph = Mapping[str, Sequence[str]]
"""Maps each workflow name to the names of the sub-workflows that it runs."""


def list_called_workflows(body: Mapping[str, Any]) -> list[str]:
    """Return the names of the sub-workflows that the tasks of a definition run."""
    tasks = body.get("tasks")
    task_values = tasks.values() if isinstance(tasks, dict) else ()
    names = [
        task["workflow"] for task in task_values if isinstance(task, dict) and isinstance(task.get("workflow"), str)
    ]
    return list(dict.fromkeys(names))


def propagate_shared_fields(bodies: Json, outer: Mapping[str, Json], problems: list[ValidationProblem]) -> Json:
    """Return the sub-workflows, each with the upload and the directory of the top-level workflow `outer`."""
    if not isinstance(bodies, dict):
        return bodies
    inner = {name: body for name, body in bodies.items() if isinstance(body, dict)}
    problems.extend(
        ValidationProblem(
            ("workflows", name, field), f"allowed only in the top-level workflow; sub-workflows share its {field}"
        )
        for name, body in inner.items()
        for field in ("code", "directory")
        if field in body and body[field] != outer.get(field)
    )
    problems.extend(
        ValidationProblem(("workflows", name, "tasks", task_name), "a driver is allowed only in the top-level workflow")
        for name, body in inner.items()
        if isinstance(body.get("tasks"), dict)
        for task_name, task in body["tasks"].items()
        if isinstance(task, dict) and TaskKind.DRIVER in task
    )
    shared = {field: outer[field] for field in ("code", *WORKFLOW_DIRECTORY_FIELDS) if outer.get(field)}
    return bodies | {name: {**body, **shared} for name, body in inner.items()} if shared else bodies


def sort_sub_workflows(
    bodies: Mapping[str, Json], call_graph: CallGraph, problems: list[ValidationProblem]
) -> list[str]:
    """Return the sub-workflow names, each after the workflows that it runs, or an empty list if there is a cycle."""
    names = [name for name, body in bodies.items() if isinstance(body, dict)]
    problems.extend(
        ValidationProblem(("workflows", name), f"expected a mapping with tasks:, got {describe_value(body)}")
        for name, body in bodies.items()
        if not isinstance(body, dict)
    )
    numbers = {name: n for n, name in enumerate(names)}
    calls = [[numbers[callee] for callee in call_graph[name] if callee in numbers] for name in names]
    if cycle := find_cycle(calls):
        chain = format_cycle([names[n] for n in cycle])
        problems.append(ValidationProblem(("workflows", names[cycle[0]]), f"the sub-workflows form a cycle: {chain}"))
        return []
    depth: dict[int, int] = {}
    for n in TopologicalSorter(dict(enumerate(calls))).static_order():
        depth[n] = 1 + max((depth[callee] for callee in calls[n]), default=0)
    if depth and max(depth.values()) > MAX_NESTING_DEPTH:
        problems.append(
            ValidationProblem(("workflows",), f"sub-workflows are nested more than {MAX_NESTING_DEPTH} levels deep")
        )
    return [names[n] for n in depth]


def build_sub_definition(name: str, bodies: Mapping[str, Any], call_graph: CallGraph) -> dict[str, Json]:
    """Return a standalone definition of a sub-workflow, including the sub-workflows that it runs in turn."""
    reached = find_downstream(call_graph[name], lambda callee: call_graph.get(callee, ()))
    inner = {other: body for other, body in bodies.items() if other in reached}
    return {"workflow": name, **bodies[name]} | ({"workflows": inner} if inner else {})


def validate_call_params(
    given: Mapping[str, Json], specs: Mapping[str, ParamSpec], path: JsonPath
) -> Iterator[ValidationProblem]:
    """Yield a problem for each unknown or missing parameter in a call of a sub-workflow."""
    for name in given:
        if name not in specs:
            yield ValidationProblem((*path, name), "the sub-workflow has no such parameter", name, specs)
    for name, spec in specs.items():
        if spec.required and name not in given:
            yield ValidationProblem(path, f"'{name}' is required, and none was given")
