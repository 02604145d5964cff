"""Extends the definition of a run by the tasks that its `generates_tasks` tasks return."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

from warrener.core.errors import InvalidWorkflowError
from warrener.core.json_utils import Json
from warrener.core.validation_messages import describe_value
from warrener.scheduling.critical_paths import find_downstream
from warrener.workflows.planning.sub_workflow_validation import list_called_workflows
from warrener.workflows.spec.secrets import find_secret_references

_MAX_TOTAL_NEEDS = 1_000_000
"""The maximum total number of dependencies of tasks that use `with_generated`. A short output could create billions."""


def _format_name_conflict(other: Json) -> str:
    if (parent := _get_parent(other)) is None:
        return "the run already uses this name; choose another"
    return (
        f"'{parent[:128]}' has already added a task with this name; choose another, "
        "for example prefixed with the adding task's name"
    )


def add_generated_tasks(definition: Mapping[str, Any], parent: str, additions: Json) -> dict[str, Json]:
    """Return the definition with the tasks that `parent` has generated.

    Each generated task depends on `parent`. Tasks that depend on `parent` with `with_generated` also depend on the
    generated tasks.

    Raises:
        InvalidWorkflowError: If the generated tasks cannot be added.
    """
    if not isinstance(additions, dict) or not isinstance(additions.get("tasks"), dict):
        raise InvalidWorkflowError([f"expected {{tasks: …}}, got {describe_value(additions)}"])
    if (named := find_secret_references(additions)) and (new := named - find_secret_references(definition)):
        message = (
            "added tasks can use only secrets that the workflow itself references, "
            f"and it does not reference {min(new)}"
        )
        raise InvalidWorkflowError(
            [f"tasks: {message}; declare a parameter of type secret, and use that in the added task"]
        )
    added = {name: _attach_to_parent(task, parent) for name, task in additions["tasks"].items()}
    existing = definition["tasks"]
    followers = (task for task in existing.values() if _find_with_generated_need(task, parent))
    if sum(len(_get_needs(task)) + len(added) for task in followers) > _MAX_TOTAL_NEEDS:
        message = (
            f"the tasks that depend on '{parent}' with with_generated would have more than {_MAX_TOTAL_NEEDS:,} "
            "dependencies in total"
        )
        raise InvalidWorkflowError(
            [f"tasks: {message}; use with_generated in one task, and make the others depend on that task"]
        )
    if not added:
        return dict(definition)
    workflows = additions.get("workflows") or {}
    if not isinstance(workflows, dict):
        raise InvalidWorkflowError([f"workflows: expected a mapping of names, got {describe_value(workflows)}"])
    bodies = definition.get("workflows") or {}
    used = find_downstream(list_called_workflows(definition), lambda name: list_called_workflows(bodies[name]))
    problems = [f"tasks.{name}: {_format_name_conflict(existing[name])}" for name in added if name in existing]
    problems += [
        f"workflows.{name}: the run already uses this name; choose another"
        for name, body in workflows.items()
        if name in used and bodies[name] != body
    ]
    if problems:
        raise InvalidWorkflowError(problems)
    tasks = {name: _add_generated_needs(task, parent, added) for name, task in existing.items()}
    extended = {**definition, "tasks": tasks | added}
    return extended | ({"workflows": bodies | workflows} if workflows else {})


def find_generators(definition: Mapping[str, Any]) -> set[str]:
    """Return the names of the tasks that have added tasks to a definition."""
    return {parent for task in definition["tasks"].values() if (parent := _get_parent(task)) is not None}


def remove_generated_tasks(definition: Mapping[str, Any]) -> dict[str, Json]:
    """Return a definition without its generated tasks, and without the dependencies on them."""
    added = {name for name, task in definition["tasks"].items() if _get_parent(task) is not None}
    tasks = {name: _remove_needs(task, added) for name, task in definition["tasks"].items() if name not in added}
    return {**definition, "tasks": tasks}


def is_extension_of(extended: Mapping[str, Any], original: Mapping[str, Any]) -> bool:
    """Return whether `extended` equals `original` plus generated tasks and their sub-workflows."""
    has_workflows = (original.get("workflows") or {}).items() <= (extended.get("workflows") or {}).items()
    return has_workflows and remove_generated_tasks(extended) | {"workflows": None} == {**original, "workflows": None}


def has_tasks(output: Json) -> bool:
    """Return whether a task's output lists tasks to add to the run."""
    return isinstance(output, dict) and bool(output.get("tasks"))


# ── Helpers for raw tasks, which may be malformed because they are validated later ──────────────────────────


def _attach_to_parent(task: Json, parent: str) -> Json:
    if not isinstance(task, dict):
        return task
    needs = task.get("needs", [])
    is_missing_parent = isinstance(needs, list) and parent not in needs
    return {**task, "needs": [parent, *needs] if is_missing_parent else needs, "generated_by": parent}


def _add_generated_needs(task: Json, parent: str, added: Collection[str]) -> Json:
    """If a task depends on `parent` with `with_generated`, make it depend on the generated tasks with the same `on`."""
    if (need_spec := _find_with_generated_need(task, parent)) is None:
        return task
    new_needs = ({"task": name, "on": need_spec["on"]} if "on" in need_spec else name for name in added)
    return {**task, "needs": [*task["needs"], *new_needs]}


def _remove_needs(task: Json, names: Collection[str]) -> Json:
    needs = _get_needs(task)
    return {**task, "needs": [need for need in needs if _get_need_name(need) not in names]} if needs else task


def _get_need_name(need: Json) -> str:
    return str(need.get("task") if isinstance(need, dict) else need)


def _find_with_generated_need(task: Json, parent: str) -> dict[str, Json] | None:
    """Return the task's dependency on `parent` that has `with_generated` set, if there is one."""
    long = (need for need in _get_needs(task) if isinstance(need, dict))
    return next((need for need in long if need.get("task") == parent and need.get("with_generated") is True), None)


def _get_needs(task: Json) -> list[Json]:
    needs = task.get("needs") if isinstance(task, dict) else None
    return needs if isinstance(needs, list) else []


def _get_parent(task: Json) -> str | None:
    parent = task.get("generated_by") if isinstance(task, dict) else None
    return parent if isinstance(parent, str) else None
