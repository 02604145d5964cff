"""The form of a task: its work, and the terms under which that is done.

A result stays right when only the terms change, such as the priority, the timeout, or how many items go on at once.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from warrener.workflows.planning import TaskPlan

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
