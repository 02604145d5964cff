"""Revises the definition of an existing run by adding tasks or changing the fields of a task.

The comparison functions distinguish the work that a task does from the settings under which it runs. A result remains
valid if only such settings change, for example the priority, the timeout or the number of items that run concurrently.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any, TypeGuard

from warrener.core.errors import InvalidWorkflowError
from warrener.core.json_utils import Json, dump_json
from warrener.core.validation_messages import describe_value, suggest_name
from warrener.workflows.planning.plan import TaskPlan
from warrener.workflows.planning.sub_workflow_validation import list_called_workflows
from warrener.workflows.spec.secrets import find_secret_references
from warrener.workflows.spec.task_kinds import COMMAND_FIELDS, DIRECTORY_FIELDS
from warrener.workflows.spec.workflow import MAX_GENERATOR_TASKS

_ADDABLE_FIELDS = frozenset({"workflow", "description", "tasks", "workflows"})
_MAX_TOTAL_NEEDS = 1_000_000
"""The maximum total number of dependencies of tasks that use `with_generated`. A short output could create billions."""


def add_tasks(definition: Mapping[str, Any], additions: Mapping[str, Json]) -> dict[str, Json]:
    """Return `definition` extended by the tasks and sub-workflows in `additions`.

    Raises:
        InvalidWorkflowError: If a name is already taken, or if `additions` has no tasks or has other fields.
    """
    problems = [
        f"{name}: only tasks and workflows can be added to a run; edit the run to change other fields"
        for name in additions
        if name not in _ADDABLE_FIELDS
    ]
    revised = dict(definition)
    for part in ("tasks", "workflows"):
        added = additions.get(part) or {}
        if not isinstance(added, dict):
            raise InvalidWorkflowError([f"{part}: expected a mapping of names, got {describe_value(added)}"])
        existing = definition.get(part) or {}
        problems += [f"{part}.{name}: {_format_name_conflict(existing[name])}" for name in added if name in existing]
        if added:
            revised[part] = {**existing, **added}
    if not additions.get("tasks"):
        problems.append("tasks: there is nothing to add")
    if problems:
        raise InvalidWorkflowError(problems)
    return revised


def _format_name_conflict(other: Json) -> str:
    if (parent := _get_parent(other)) is None:
        return "the run already uses this name; choose another"
    return (
        f"'{parent[:128]}' has already added a task with this name; choose another, "
        "for example prefixed with the adding task's name"
    )


def update_task_fields(definition: Mapping[str, Any], task: str, fields: Mapping[str, Json]) -> dict[str, Json]:
    """Return the definition with changed fields for one task. A value of None removes the field.

    Raises:
        InvalidWorkflowError: If there is no such task.
    """
    tasks = definition["tasks"]
    if task not in tasks:
        raise InvalidWorkflowError([f"tasks.{task[:80]}: the run has no such task{suggest_name(task, tasks)}"])
    if any(fields.get(name) is not None for name in COMMAND_FIELDS):  # A new command replaces the old one.
        fields = {**dict.fromkeys(COMMAND_FIELDS), **fields}
    changed = {name: value for name, value in {**tasks[task], **fields}.items() if value is not None}
    return {**definition, "tasks": {**tasks, task: changed}}


def add_generated_tasks(definition: Mapping[str, Any], parent: str, additions: Json) -> dict[str, Json]:
    """Return the definition with the tasks that `parent` has generated, replacing any that it generated earlier.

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
    replaced = _find_replaced_tasks(definition, parent, added)
    remaining = {name: task for name, task in definition["tasks"].items() if name not in replaced}
    if (
        sum(
            len(_get_needs(task)) + len(added) for task in remaining.values() if _find_with_generated_need(task, parent)
        )
        > _MAX_TOTAL_NEEDS
    ):
        message = (
            f"the tasks that depend on '{parent}' with with_generated would have more than {_MAX_TOTAL_NEEDS:,} "
            "dependencies in total"
        )
        raise InvalidWorkflowError(
            [f"tasks: {message}; use with_generated in one task, and make the others depend on that task"]
        )
    revised = {
        **definition,
        "tasks": {name: _add_generated_needs(task, parent, replaced, added) for name, task in remaining.items()},
    }
    if not added:
        return revised
    new_workflows = additions.get("workflows")
    if isinstance(new_workflows, dict) and "workflows" in revised:
        used = _collect_workflows(remaining, revised)
        redefined = {name for name, body in new_workflows.items() if used.get(name, body) == body}
        revised["workflows"] = {name: body for name, body in revised["workflows"].items() if name not in redefined}
    return add_tasks(revised, {"workflows": new_workflows, "tasks": added})


def add_all_generated_tasks(definition: Mapping[str, Any], outputs: Mapping[str, Json]) -> dict[str, Json]:
    """Return the definition extended by the tasks that its `generates_tasks` tasks list in their `outputs`.

    Raises:
        InvalidWorkflowError: If the generated tasks cannot be added.
    """
    extended = dict(definition)
    pending = [name for name, task in extended["tasks"].items() if _is_generator(task)]
    for _ in range(MAX_GENERATOR_TASKS):  # Additional generators are rejected when the whole definition is validated.
        if pending and has_tasks(output := outputs.get(parent := pending.pop(0))):
            extended = add_generated_tasks(extended, parent, output)
            pending += [name for name, task in output["tasks"].items() if _is_generator(task)]
    return extended


def restore_generated_tasks(revised: Mapping[str, Any], previous: Mapping[str, Any]) -> dict[str, Json]:
    """Copy the generated tasks from the previous definition to a revised one, if their generators still exist.

    Tasks and sub-workflows that the revised definition declares itself override generated ones of the same name.

    Raises:
        InvalidWorkflowError: If the generated tasks cannot be added.
    """
    own, inner = revised.get("tasks"), revised.get("workflows", {})
    if not isinstance(own, dict) or not isinstance(inner, dict):
        return dict(revised)  # This is reported when the whole definition is validated.
    declared, outputs = group_generated_tasks(revised), dict[str, Json]()
    for parent, added in group_generated_tasks(previous).items():
        tasks = {name: task for name, task in added.items() if name not in own} | declared.get(parent, {})
        workflows = {name: body for name, body in _collect_workflows(tasks, previous).items() if name not in inner}
        outputs[parent] = {"tasks": tasks, "workflows": workflows}
    return add_all_generated_tasks(revised, outputs)


def group_generated_tasks(definition: Mapping[str, Any]) -> dict[str, dict[str, Json]]:
    """Return the generated tasks of a definition, grouped by the task that generated them."""
    found: dict[str, dict[str, Json]] = {}
    for name, task in definition["tasks"].items():
        if (parent := _get_parent(task)) is not None:
            found.setdefault(parent, {})[name] = task
    return found


def is_extension_of(extended: Mapping[str, Any], original: Mapping[str, Any]) -> bool:
    """Return whether `extended` equals `original` plus generated tasks and their sub-workflows."""
    added = {name for tasks in group_generated_tasks(extended).values() for name in tasks}
    tasks = {name: _remove_needs(task, added) for name, task in extended["tasks"].items() if name not in added}
    has_workflows = (original.get("workflows") or {}).items() <= (extended.get("workflows") or {}).items()
    return has_workflows and {**extended, "tasks": tasks, "workflows": None} == {**original, "workflows": None}


def has_tasks(output: Json) -> TypeGuard[dict[str, Json]]:
    """Return whether a task's output lists new tasks to add to the run. A manually set output may not list any."""
    return isinstance(output, dict) and "tasks" in output


def _find_replaced_tasks(definition: Mapping[str, Any], parent: str, added: Mapping[str, Json]) -> set[str]:
    """Return the previously generated tasks to remove when the task `parent` generates the tasks `added` instead.

    These are all tasks that `parent` generated earlier. If one of them no longer generates tasks itself, its own
    generated tasks are removed too, recursively.
    """
    by_parent = group_generated_tasks(definition)
    found = {*by_parent.pop(parent, ())}
    pending = [name for name in found if not _is_generator(added.get(name))]
    while pending:
        orphans = by_parent.pop(pending.pop(), {})
        found.update(orphans)
        pending += orphans
    return found


def _collect_workflows(tasks: Mapping[str, Json], definition: Mapping[str, Any]) -> dict[str, Json]:
    """Return the sub-workflows that the given tasks run, directly or indirectly."""
    bodies, found = definition.get("workflows") or {}, dict[str, Json]()
    pending = list_called_workflows({"tasks": tasks})
    while pending:
        name = pending.pop()
        if name not in found and isinstance(bodies.get(name), dict):
            found[name] = bodies[name]
            pending += list_called_workflows(bodies[name])
    return found


# ── Helpers for raw tasks, which may be malformed because they are validated later ──────────────────────────


def _attach_to_parent(task: Json, parent: str) -> Json:
    if not isinstance(task, dict):
        return task
    needs = task.get("needs", [])
    is_missing_parent = isinstance(needs, list) and parent not in needs
    return {**task, "needs": [parent, *needs] if is_missing_parent else needs, "generated_by": parent}


def _add_generated_needs(task: Json, parent: str, replaced: Collection[str], added: Collection[str]) -> Json:
    """If a task depends on `parent` with `with_generated`, make it depend on the generated tasks with the same `on`."""
    if (need_spec := _find_with_generated_need(task, parent)) is None:
        return task
    names = map(_get_need_name, task["needs"])
    others = (
        need for need, name in zip(task["needs"], names, strict=True) if name not in replaced and name not in added
    )
    new_needs = ({"task": name, "on": need_spec["on"]} if "on" in need_spec else name for name in added)
    return {**task, "needs": [*others, *new_needs]}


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


def _is_generator(task: Json) -> bool:
    return isinstance(task, dict) and task.get("generates_tasks") is True


def _get_parent(task: Json) -> str | None:
    parent = task.get("generated_by") if isinstance(task, dict) else None
    return parent if isinstance(parent, str) else None


_RESULT_NEUTRAL_FIELDS = {
    "timeout_s",
    "lease_s",
    "start_timeout_s",
    "deadline_s",
    "expected_duration_s",
    "retries",
    "auto_memory",
    "on_lost",
    "on_site_lost",
    "group",
    "groups",
    "run_site",
    "allows_cross_site",
    "is_confinable",
    "task_class",
    "retry_class",
    "queue_order",
    "requires",
    "prefer",
    "spread",
    "together",
    "start_timeout_from",
    "job_requires",
    "deadline_at",
}
_MAP_LIMIT_FIELDS = ("max_parallel", "tolerate", "on_failure")


def has_plan_changed(first: TaskPlan, second: TaskPlan) -> bool:
    """Return whether two plans of a task differ in any way."""
    first_key, second_key = (
        (*_get_structure_key(task), task.scheduling_key, task.spec_json, task.priority, task.slots, task.policy)
        for task in (first, second)
    )
    return first_key != second_key


def has_work_changed(first: TaskPlan, second: TaskPlan) -> bool:
    """Return whether two plans of a task differ in a way that can affect its result."""
    # Where results are published cannot affect them. Neither can a directory that only one plan has, unless the task
    # uses it, in which case `needs_directory` differs.
    has_directories = all("directory" in _get_kind_spec(task) for task in (first, second))
    ignored = {"results_dir"} if has_directories else DIRECTORY_FIELDS - {"needs_directory"}
    first_key, second_key = (
        (
            *_get_structure_key(task),
            _get_spec_key(task, ignored),
            task.policy.model_dump(exclude=_RESULT_NEUTRAL_FIELDS),
        )
        for task in (first, second)
    )
    return first_key != second_key


def has_structure_changed(first: TaskPlan, second: TaskPlan) -> bool:
    """Return whether two plans of a task differ in their kind, their dependencies or their items."""
    return _get_structure_key(first) != _get_structure_key(second)


def get_item_source(unresolved_spec: Mapping[str, Any]) -> dict[str, Any]:
    """Return the `for_each` fields of a task spec that determine its items and their names.

    Settings such as `max_parallel`, which only control how the items run, are omitted.
    """
    return {name: value for name, value in unresolved_spec.get("for_each", {}).items() if name not in _MAP_LIMIT_FIELDS}


def _get_structure_key(task: TaskPlan) -> tuple[object, ...]:
    return task.kind, task.is_unresolved, {need: task.conditions.get(need) for need in task.needs}, task.items


def _get_kind_spec(task: TaskPlan) -> Mapping[str, Json]:
    """Return the kind-specific fields of a task, whether or not they are rendered."""
    fields: Mapping[str, Json] = task.spec["template"] if task.is_unresolved else task.spec
    return fields


def _get_spec_key(task: TaskPlan, ignored: Collection[str]) -> str:
    """Return a task's spec as a string for comparison, without the `for_each` settings that cannot affect results.

    The `ignored` fields of its section are left out too. Strings are compared instead of dictionaries, because
    `1 == True` in Python.
    """
    fields = {name: value for name, value in _get_kind_spec(task).items() if name not in ignored}
    return (
        repr({**task.spec, "template": fields, "for_each": get_item_source(task.spec)})
        if task.is_unresolved
        else dump_json(fields)
    )
