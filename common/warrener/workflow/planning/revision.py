"""Revisions of a definition: a run that goes on gets further tasks, or other fields for one of them.

The form of a task: its work, and the terms under which that is done.

A result stays right when only the terms change, such as the priority, the timeout, or how many items go on at once.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any, TypeGuard

from warrener.core.errors import InvalidWorkflow
from warrener.core.json_utils import Json
from warrener.core.validation import meant, show
from warrener.workflow.planning.plan import TaskPlan
from warrener.workflow.planning.sub_workflows import called_by
from warrener.workflow.spec.secrets import references_in
from warrener.workflow.spec.workflow import MAX_ADDING

_ADDED = frozenset({"workflow", "description", "tasks", "workflows"})
_MOST_NEEDS = 1_000_000
"""The most needs of a run whose tasks wait for added ones: a short output could lead to billions of them."""


def with_more(definition: Mapping[str, Any], more: Mapping[str, Json]) -> dict[str, Json]:
    """Return a definition with the tasks and workflows of another one; raises InvalidWorkflow for names it has."""
    problems = [
        f"{name}: only tasks and workflows can be added to a run; change it for the rest"
        for name in more
        if name not in _ADDED
    ]
    revised = dict(definition)
    for part in ("tasks", "workflows"):
        added = more.get(part) or {}
        if not isinstance(added, dict):
            raise InvalidWorkflow([f"{part}: expected a mapping of names, got {show(added)}"])
        there = definition.get(part) or {}
        problems += [f"{part}.{name}: {_taken_by(there[name])}" for name in added if name in there]
        if added:
            revised[part] = {**there, **added}
    if not more.get("tasks"):
        problems.append("tasks: there is nothing to add")
    if problems:
        raise InvalidWorkflow(problems)
    return revised


def _taken_by(other: Json) -> str:
    if (parent := _parent_of(other)) is None:
        return "the run has one of this name; choose another"
    return f"'{parent[:128]}' has added one of this name; choose another, which may begin with that of the adding task"


def with_fields(definition: Mapping[str, Any], task: str, fields: Mapping[str, Json]) -> dict[str, Json]:
    """Return a definition whose task has other fields; null takes one away. Raises InvalidWorkflow."""
    tasks = definition["tasks"]
    if task not in tasks:
        raise InvalidWorkflow([f"tasks.{task[:80]}: the run has no such task{meant(task, tasks)}"])
    changed = {name: value for name, value in {**tasks[task], **fields}.items() if value is not None}
    return {**definition, "tasks": {**tasks, task: changed}}


def with_added(definition: Mapping[str, Any], parent: str, more: Json) -> dict[str, Json]:
    """Return a definition with the tasks that one of its tasks adds; those that it added before are taken away.

    Each of them needs that task. Tasks that need it `with_added` need them, too. Raises InvalidWorkflow.
    """
    if not isinstance(more, dict) or not isinstance(more.get("tasks"), dict):
        raise InvalidWorkflow([f"expected {{tasks: …}}, got {show(more)}"])
    if (named := references_in(more)) and (new := named - references_in(definition)):
        says = f"added tasks can only use secrets that the workflow itself names, and it does not name {min(new)}"
        raise InvalidWorkflow([f"tasks: {says}; declare a parameter of type secret, and use that in the added task"])
    added = {name: _behind(task, parent) for name, task in more["tasks"].items()}
    before = _replaced(definition, parent, added)
    kept = {name: task for name, task in definition["tasks"].items() if name not in before}
    if sum(len(_needs_of(task)) + len(added) for task in kept.values() if _waits(task, parent)) > _MOST_NEEDS:
        says = f"those that need '{parent}' with_added would have more than {_MOST_NEEDS:,} needs together"
        raise InvalidWorkflow([f"tasks: {says}; let one task wait for the added ones, and the others for it"])
    revised = {**definition, "tasks": {name: _waiting_for(task, parent, before, added) for name, task in kept.items()}}
    if not added:
        return revised
    brought = more.get("workflows")
    if isinstance(brought, dict) and "workflows" in revised:
        used = _workflows_of(kept, revised)
        anew = {name for name, body in brought.items() if used.get(name, body) == body}
        revised["workflows"] = {name: body for name, body in revised["workflows"].items() if name not in anew}
    return with_more(revised, {"workflows": brought, "tasks": added})


def with_all_added(definition: Mapping[str, Any], outputs: Mapping[str, Json]) -> dict[str, Json]:
    """Return a definition as it is once tasks have succeeded with these outputs; raises InvalidWorkflow."""
    grown = dict(definition)
    left = [name for name, task in grown["tasks"].items() if _adds(task)]
    for _ in range(MAX_ADDING):  # more are refused when the whole is checked
        if left and has_tasks(output := outputs.get(parent := left.pop(0))):
            grown = with_added(grown, parent, output)
            left += [name for name, task in output["tasks"].items() if _adds(task)]
    return grown


def with_added_of(mended: Mapping[str, Any], former: Mapping[str, Any]) -> dict[str, Json]:
    """Return a mended definition with the tasks that were added to the former one, by tasks that still add.

    Its own tasks and workflows win over added ones of the same name. Raises InvalidWorkflow.
    """
    own, inner = mended.get("tasks"), mended.get("workflows", {})
    if not isinstance(own, dict) or not isinstance(inner, dict):
        return dict(mended)  # told when the whole is checked
    written, outputs = added_in(mended), dict[str, Json]()
    for parent, added in added_in(former).items():
        tasks = {name: task for name, task in added.items() if name not in own} | written.get(parent, {})
        workflows = {name: body for name, body in _workflows_of(tasks, former).items() if name not in inner}
        outputs[parent] = {"tasks": tasks, "workflows": workflows}
    return with_all_added(mended, outputs)


def added_in(definition: Mapping[str, Any]) -> dict[str, dict[str, Json]]:
    """Return the added tasks of a definition, by the tasks that added them."""
    found: dict[str, dict[str, Json]] = {}
    for name, task in definition["tasks"].items():
        if (parent := _parent_of(task)) is not None:
            found.setdefault(parent, {})[name] = task
    return found


def has_grown_from(grown: Mapping[str, Any], first: Mapping[str, Any]) -> bool:
    """Tell whether a definition is another one with added tasks, and with their workflows."""
    added = {name for tasks in added_in(grown).values() for name in tasks}
    tasks = {name: _without_needs(task, added) for name, task in grown["tasks"].items() if name not in added}
    has_workflows = (first.get("workflows") or {}).items() <= (grown.get("workflows") or {}).items()
    return has_workflows and {**grown, "tasks": tasks, "workflows": None} == {**first, "workflows": None}


def has_tasks(output: Json) -> TypeGuard[dict[str, Json]]:
    """Tell whether an output speaks of tasks to add; one that a person has given need not."""
    return isinstance(output, dict) and "tasks" in output


def _replaced(definition: Mapping[str, Any], parent: str, added: Mapping[str, Json]) -> set[str]:
    """Return the tasks that a task added before, with all that stem from those that add no more."""
    by_parent = added_in(definition)
    found = {*by_parent.pop(parent, ())}
    left = [name for name in found if not _adds(added.get(name))]
    while left:
        orphans = by_parent.pop(left.pop(), {})
        found.update(orphans)
        left += orphans
    return found


def _workflows_of(tasks: Mapping[str, Json], definition: Mapping[str, Any]) -> dict[str, Json]:
    """Return the workflows of a definition that these tasks run, by themselves or by others."""
    bodies, found = definition.get("workflows") or {}, dict[str, Json]()
    left = called_by({"tasks": tasks})
    while left:
        name = left.pop()
        if name not in found and isinstance(bodies.get(name), dict):
            found[name] = bodies[name]
            left += called_by(bodies[name])
    return found


# ── one task: it may be anything yet, and its problems are told when the whole is checked ───────────────────────


def _behind(task: Json, parent: str) -> Json:
    if not isinstance(task, dict):
        return task
    needs = task.get("needs", [])
    lacks = isinstance(needs, list) and parent not in needs
    return {**task, "needs": [parent, *needs] if lacks else needs, "added_by": parent}


def _waiting_for(task: Json, parent: str, before: Collection[str], added: Collection[str]) -> Json:
    """Let a task that needs another one `with_added` need what that one has added, with the same `on`."""
    if (waits := _waits(task, parent)) is None:
        return task
    names = map(_needed, task["needs"])
    others = (need for need, name in zip(task["needs"], names, strict=True) if name not in before and name not in added)
    more = ({"task": name, "on": waits["on"]} if "on" in waits else name for name in added)
    return {**task, "needs": [*others, *more]}


def _without_needs(task: Json, names: Collection[str]) -> Json:
    needs = _needs_of(task)
    return {**task, "needs": [need for need in needs if _needed(need) not in names]} if needs else task


def _needed(need: Json) -> str:
    return str(need.get("task") if isinstance(need, dict) else need)


def _waits(task: Json, parent: str) -> dict[str, Json] | None:
    """Return the need by which a task waits for another one `with_added`."""
    long = (need for need in _needs_of(task) if isinstance(need, dict))
    return next((need for need in long if need.get("task") == parent and need.get("with_added") is True), None)


def _needs_of(task: Json) -> list[Json]:
    needs = task.get("needs") if isinstance(task, dict) else None
    return needs if isinstance(needs, list) else []


def _adds(task: Json) -> bool:
    return isinstance(task, dict) and task.get("adds") is True


def _parent_of(task: Json) -> str | None:
    parent = task.get("added_by") if isinstance(task, dict) else None
    return parent if isinstance(parent, str) else None


_TERMS = {
    "timeout_s", "lease_s", "grace_s", "deadline_s", "expect_s", "retry", "on_lost", "on_site_lost", "group", "groups",
    "run_site", "portable", "task_class", "retry_class", "within", "requires", "prefer", "spread", "together",
    "grace_from", "deadline_at",
}  # fmt: skip
_BOUNDS = ("max_parallel", "tolerate", "on_failure")


def has_other_form(one: TaskPlan, other: TaskPlan) -> bool:
    """Tell whether two plans of a task differ in anything."""
    ours, theirs = (
        (*_course(task), task.lane, task.text, task.priority, task.weight, task.policy_text) for task in (one, other)
    )
    return ours != theirs


def has_other_work(one: TaskPlan, other: TaskPlan) -> bool:
    """Tell whether two plans of a task differ in more than their terms."""
    ours, theirs = ((*_course(task), _section(task), task.policy.model_dump(exclude=_TERMS)) for task in (one, other))
    return ours != theirs


def has_other_course(one: TaskPlan, other: TaskPlan) -> bool:
    """Tell whether two plans of a task differ in their kind, their needs or their items."""
    return _course(one) != _course(other)


def list_of(packed: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields of a packed section that say what its items are, and what they are called."""
    return {name: value for name, value in packed.get("for_each", {}).items() if name not in _BOUNDS}


def _course(task: TaskPlan) -> tuple[object, ...]:
    return task.kind, task.templated, {need: task.conditions.get(need) for need in task.needs}, task.items


def _section(task: TaskPlan) -> str:
    """Return a section without the bounds of a map. It is a text, because to Python 1 is the same as true."""
    return repr({**task.section, "for_each": list_of(task.section)}) if task.templated else task.text
