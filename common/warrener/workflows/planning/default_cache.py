"""Decides which tasks are cached although they do not ask for it, and which upstream tasks are part of their keys.

A job that declares outputs is cached by default, unless a cached result could differ from that of a fresh run. Where a
task's own `cache` field would be an error, the default is silently off, and a dry run shows the reason.

The key covers files and values that pass between tasks. A `needs` that passes neither stands for a side effect, such as
a row in a database. If the upstream task is cached, its result's identity becomes part of the key (`cache.after`).
Otherwise it runs every time, and so must the task that needs it.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from graphlib import TopologicalSorter

from warrener.formats.json_utils import Json
from warrener.formats.validation_messages import has_scheme
from warrener.model.task_kinds import TaskKind
from warrener.scheduling.joins import ON_EACH, JoinMode
from warrener.workflows.planning.graph import TaskEdges, TaskTemplateReferences
from warrener.workflows.spec.data_fields import ResultCacheSpec, apply_data_settings, find_attempt_variable
from warrener.workflows.spec.task import TaskSpec
from warrener.workflows.spec.workflow import WorkflowSpec
from warrener.workflows.templates import TEMPLATE_OPEN
from warrener.workflows.templates.compiler import TemplateReferences
from warrener.workflows.templates.filters import check_cpu_limit

_DECISION_KINDS = (TaskKind.SWITCH, TaskKind.APPROVE)


def apply_default_cache(
    workflow: WorkflowSpec,
    edges: Sequence[TaskEdges],
    references: Sequence[TaskTemplateReferences],
    writers: Mapping[int, Collection[int]],
) -> list[TaskSpec]:
    """Return the tasks of a valid workflow, with `cache` or `uncached_reason` set where the default applies.

    Args:
        workflow: The workflow.
        edges: The dependencies of each task, which must not contain a cycle.
        references: The names that each task's templates refer to.
        writers: The tasks that write a file that a task reads, by the number of the reading task.
    """
    tasks = list(workflow.tasks)
    if not any("cache" in task.data or _is_candidate(task, workflow) for task in tasks):
        return tasks
    numbers = {task.name: n for n, task in enumerate(tasks)}
    requested = workflow.default_cache if isinstance(workflow.default_cache, dict) else {}
    default = ResultCacheSpec.model_validate({"scope": "task", **requested}).model_dump(mode="json", exclude_none=True)
    needs: dict[int, list[int]] = {}
    for n in TopologicalSorter(dict(enumerate(edges))).static_order():
        check_cpu_limit()
        task = tasks[n]
        used = references[n].task
        needs[n] = _list_working_needs(task, tasks, numbers, needs)
        if "cache" not in task.data and not _is_candidate(task, workflow):
            continue
        effects = [
            tasks[m] for m in needs[n] if _may_have_side_effects(tasks[m], used, writes_input=m in writers.get(n, ()))
        ]
        cache = task.data.get("cache")
        if cache is None:
            reason = _find_conflict(task, references[n], workflow)
            reason = reason or _find_uncached_need(effects)
            if reason:
                tasks[n] = replace(task, uncached_reason=reason)
                continue
            cache = {**default, "is_default": True}
        if cache["key"] == "auto" and (after := sorted(need.name for need in effects if "cache" in need.data)):
            cache = {**cache, "after": after}
        if cache is not task.data.get("cache"):
            tasks[n] = _set_cache(task, cache)
    return tasks


def _is_candidate(task: TaskSpec, workflow: WorkflowSpec) -> bool:
    """Return whether the default applies to a task that has no `cache` of its own."""
    if task.uncached_reason or task.kind not in (TaskKind.JOB, TaskKind.CALL):
        return False
    is_command = task.kind is TaskKind.JOB and "function" not in task.spec
    return bool(workflow.default_cache not in (None, False) or (is_command and task.spec.get("outputs")))


def _list_working_needs(
    task: TaskSpec, tasks: Sequence[TaskSpec], numbers: Mapping[str, int], known: Mapping[int, Sequence[int]]
) -> list[int]:
    """Return the tasks in `needs`. A switch or an approval does no work, so its own needs take its place."""
    found: list[int] = []
    for need in task.needs:
        n = numbers[need.task]
        found += known[n] if tasks[n].kind in _DECISION_KINDS else [n]
    return list(dict.fromkeys(found))


def _may_have_side_effects(need: TaskSpec, used: TemplateReferences, *, writes_input: bool) -> bool:
    """Return whether a task may depend on an upstream task through something other than a file or a value."""
    if need.kind is TaskKind.STAGE:
        return not is_incoming_stage(need.spec)
    if need.kind is TaskKind.ENV or (writes_input and need.spec.get("outputs")):
        return False
    return not ("cache" in need.data and need.name in used.tasks and not need.spec.get("outputs"))


def is_incoming_stage(spec: Mapping[str, Json]) -> bool:
    """Return whether the spec of a stage task, which may be unresolved, only copies files into the run."""
    return all(map(_is_incoming, spec.get("template", spec).get("items", ())))


def _is_incoming(item: Json) -> bool:
    to = item.get("to") if isinstance(item, dict) else None
    return isinstance(to, str) and not has_scheme(to) and not to.startswith(TEMPLATE_OPEN)


def _find_conflict(task: TaskSpec, used: TaskTemplateReferences, workflow: WorkflowSpec) -> str:
    """Return the first feature of a task that rules out caching it by default, or an empty string."""
    policy = task.policy
    variable = find_attempt_variable(task.spec)
    conflicts = {
        "the workflow's defaults have cache: false": workflow.default_cache is False,
        "it is a finally task": policy.is_finally,
        "it has defer": "defer" in task.data,
        "it has join: any": policy.join is JoinMode.ANY,
        "it depends on the outcome of another task": any(
            need.condition not in (None, ON_EACH) and not need.condition.cases for need in task.needs if need.condition
        ),
        "it uses attempt": used.varies_by_attempt,
        "it uses run.id": "id" in used.task.run,
        f"it uses {variable}": variable is not None,
    }
    return next((reason for reason, applies in conflicts.items() if applies), "")


def _find_uncached_need(effects: Sequence[TaskSpec]) -> str:
    for need in effects:
        if "cache" not in need.data:
            detail = "is not cached" if need.spec.get("outputs") else "declares no outputs"
            return f"it needs {need.name}, which {detail}"
    return ""


def _set_cache(task: TaskSpec, cache: Mapping[str, Json]) -> TaskSpec:
    return replace(
        task,
        spec=dict(apply_data_settings(task.spec, task.kind, {"cache": cache})),
        data={**task.data, "cache": cache},
        policy=task.policy.model_copy(update={"uses_events": True}),
    )
