"""Packed sections: what a task does, as far as it is decided only once its needs are final.

Three things may be left open: whether the task runs at all (`when`), which case a switch chooses, and templates with
ends of other tasks. A packed section has the text as it was written and the values that were known at submission. It is
computed in one go, so a parameter that looks like a template never becomes one.

A task with `data` stays packed. `passed` says how far it has come with that, and `awaited` has what it has waited for.

The sections of attempts, where those of one task differ: templates with `attempt`, and memory that grows.

Pure, so that a scheduler writes an order by it, and a gateway explains the same attempt afterwards.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from typing import Protocol

from pydantic import ValidationError

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.json_utils import Json
from warrener.core.kinds import TaskKind
from warrener.core.validation import (
    JsonPath,
    Problem,
    convert_validation_error,
    describe_value,
    format_path,
    to_source_path,
)
from warrener.scheduling.retries import FailureNames, RetryPolicy
from warrener.workflow.planning.target_settings import apply_target_settings, parse_target_settings
from warrener.workflow.spec.kinds import KIND_SPECS, LITERAL_FIELDS
from warrener.workflow.spec.policy import TaskPolicy
from warrener.workflow.templates.compiler import (
    TemplateReferences,
    compile_expression,
    evaluate_condition,
    render_value,
)
from warrener.workflow.templates.filters import EvaluationBudget, RenderBudget, TemplateError, to_text

TaskResults = Mapping[str, Mapping[str, Json]]
"""The ends of tasks, by name: `state`, and `output` if the task succeeded."""
_MAP_ONLY_FIELDS = ("for_each", "when", "data", "passed", "waited")
_EMPTY: Mapping[str, Json] = {}


class _TaskPlanLike(Protocol):
    @property
    def name(self) -> str: ...
    @property
    def kind(self) -> TaskKind: ...
    @property
    def section(self) -> Mapping[str, Json]: ...
    @property
    def policy(self) -> TaskPolicy: ...


class ParsedTaskLike(Protocol):
    """A parsed task: its plan, the names in its templates, and the numbers of the tasks among them."""

    @property
    def plan(self) -> _TaskPlanLike: ...
    @property
    def references(self) -> TemplateReferences: ...
    @property
    def task_numbers(self) -> Mapping[str, int]: ...
    @property
    def data(self) -> Mapping[str, Json]: ...


def build_unresolved_spec(
    task: ParsedTaskLike, context: Mapping[str, Mapping[str, Json]], **extra: Json
) -> dict[str, Json]:
    """Pack the section of a task.

    `more`: `when`, if that is still open, `for_each`, and `repeat` with the names of the first iteration as `item`.
    None is left out.
    """
    plan, references, params = task.plan, task.references, context["params"]
    # It stays packed, like one that differs by attempt: its run may go on and end in another way.
    uses_run_status = plan.policy.closes and (references.is_deferred or "made_by" in extra.get("for_each", ()))
    return {
        "template": dict(plan.section),
        "task": plan.name,
        "kind": plan.kind.value,
        "ends": dict(task.task_numbers),
        "known": {
            "params": dict(params)
            if "*" in references.params
            else {name: params[name] for name in sorted(references.params)},
            "run": {name: context["run"][name] for name in sorted(references.run)},
        },
        **({"attempt": True} if references.attempt or plan.policy.retry.change or plan.policy.repeats else {}),
        **({"attempt": True, "so_far": {}} if uses_run_status else {}),
        **({"attempt": True, **task.data} if task.data else {}),
        **{name: value for name, value in extra.items() if value is not None},
    }


def build_item_spec(
    unresolved_spec: Mapping[str, Json], item: Json, *, upstream_item: int | None = None
) -> dict[str, Json]:
    """Return the section of an item with its templates open; `behind`: the number of the item that it follows."""
    fields = unresolved_spec["for_each"]
    spec = {name: value for name, value in unresolved_spec.items() if name not in _MAP_ONLY_FIELDS}
    if "item_data" in spec:
        spec["data"] = spec.pop("item_data")
    spec["item"] = {fields["as"]: item}
    if "when" in fields:
        spec["when"] = fields["when"]
    if upstream_item is not None:  # they stay open: if the other item runs again, its output may be another one
        spec |= {"ends": {**unresolved_spec["ends"], fields["task"]: upstream_item}, "attempt": True}
    return spec


def get_approval_fields(spec: str) -> dict[str, Json]:
    """Return the fields that a task asks a person for; its section may still be packed."""
    parsed: dict[str, Json] = json.loads(spec)
    fields: dict[str, Json] = parsed.get("template", parsed)["fields"]
    return fields


def evaluate_when(
    unresolved_spec: Mapping[str, Json],
    results: TaskResults,
    item: Mapping[str, Json] = _EMPTY,
    *,
    eval_budget: EvaluationBudget,
) -> bool:
    """Tell whether the condition of a task, or of one item, holds. Raises TaskFailed(TEMPLATE) if it has no value.

    `item`: the item by its name in expressions.
    """
    when = unresolved_spec["for_each"].get("when") if item else unresolved_spec.get("when")
    if when is None or (
        "repeat" in unresolved_spec and unresolved_spec["item"]["iteration"] > 1
    ):  # decided before the first
        return True
    try:
        return evaluate_condition(
            when, build_context(unresolved_spec, results, item), RenderBudget(eval_budget=eval_budget)
        )
    except TemplateError as problem:
        raise TaskFailedError(FailureCause.TEMPLATE, f"task '{unresolved_spec['task']}', when: {problem}") from problem


def evaluate_until(
    unresolved_spec: Mapping[str, Json], results: TaskResults, output: Json, *, eval_budget: EvaluationBudget
) -> bool:
    """Tell whether a task with `repeat` is done, by its last output. Raises TaskFailed(TEMPLATE)."""
    until = unresolved_spec["repeat"]["until"]
    if until is None:
        return False
    try:
        return evaluate_condition(
            until, {**build_context(unresolved_spec, results), "output": output}, RenderBudget(eval_budget=eval_budget)
        )
    except TemplateError as problem:
        raise TaskFailedError(
            FailureCause.TEMPLATE, f"task '{unresolved_spec['task']}', repeat.until: {problem}"
        ) from problem


def list_switch_cases(unresolved_spec: Mapping[str, Json]) -> list[str]:
    """Return the cases that a switch may choose."""
    switch = unresolved_spec["template"]
    return sorted({*switch["cases"].values(), switch.get("default")} - {None})


def evaluate_switch(unresolved_spec: Mapping[str, Json], results: TaskResults, *, eval_budget: EvaluationBudget) -> str:
    """Return the case that a switch chooses. Raises TaskFailed(TEMPLATE) if there is none, or it cannot be computed."""
    switch, context, budget = (
        unresolved_spec["template"],
        build_context(unresolved_spec, results),
        RenderBudget(eval_budget=eval_budget),
    )
    cases, default, on = switch["cases"], switch.get("default"), switch.get("on")
    field_name = "on" if on is not None else "cases"
    try:
        if on is None:
            found = next((name for text, name in cases.items() if evaluate_condition(text, context, budget)), default)
            value = "no case holds"
        else:
            value = to_text(compile_expression(on).render(context, budget), budget)
            found = cases.get(value, default)
            value = f"there is no case for {describe_value(value)}"
    except TemplateError as problem:
        raise TaskFailedError(
            FailureCause.TEMPLATE, f"task '{unresolved_spec['task']}', {field_name}: {problem}"
        ) from problem
    if found is None:
        raise TaskFailedError(
            FailureCause.TEMPLATE, f"task '{unresolved_spec['task']}': {value}, and it has no default"
        )
    return str(found)


def resolve_spec(
    unresolved_spec: Mapping[str, Json], results: TaskResults, item: Mapping[str, Json] = _EMPTY, *,
    attempt: int = 1, param_overrides: Mapping[str, Json] = _EMPTY, eval_budget: EvaluationBudget,
) -> dict[str, Json]:  # fmt: skip
    """Return the body of a task's orders; with `packed["attempt"]`, of one attempt.

    `changed` are parameters that this attempt has instead of the run's. Raises TaskFailed(TEMPLATE), which names task,
    field and missing value.
    """
    if "errand" in unresolved_spec.get("passed", ()):
        return {"errand": unresolved_spec["passed"]["errand"]}
    kind, task = TaskKind(unresolved_spec["kind"]), unresolved_spec["task"]
    path: JsonPath = ("tasks", task, kind.value)
    problems: list[Problem] = []
    context = build_context(unresolved_spec, results, item)
    context |= {"params": {**context["params"], **param_overrides}, "attempt": attempt}
    spec = render_spec(kind, unresolved_spec["template"], context, path, problems, eval_budget=eval_budget)
    body = {} if problems else validate_spec(kind, spec, path, problems)
    if "terms" in unresolved_spec and not problems:
        body = apply_target_settings(body, parse_target_settings(unresolved_spec["terms"]), path, problems)
    if problems:
        messages = (f"{format_path(to_source_path(problem.path)[2:])}: {problem.message}" for problem in problems[:5])
        raise TaskFailedError(FailureCause.TEMPLATE, f"task '{task}', {'; '.join(messages)}")
    return body


def build_context(
    unresolved_spec: Mapping[str, Json], results: TaskResults, item: Mapping[str, Json] = _EMPTY
) -> dict[str, Json]:
    """Return the values of all names that the expressions of a packed section may have."""
    values = unresolved_spec["known"]
    if "so_far" in unresolved_spec:
        values = {**values, "run": {**values["run"], **unresolved_spec["so_far"]}}
    if "awaited" in unresolved_spec:
        values = {**values, "awaited": unresolved_spec["awaited"]}
    if "tokens" in unresolved_spec.get("passed", ()):
        values = {**values, "defer_token": unresolved_spec["passed"]["tokens"][-1]}
    return {**values, "tasks": results, **unresolved_spec.get("item", {}), **item}


def render_spec(
    kind: TaskKind, spec: Mapping[str, Json], context: Mapping[str, Json], path: JsonPath, problems: list[Problem], *,
    eval_budget: EvaluationBudget, keep_deferred: bool = False,
) -> dict[str, Json]:  # fmt: skip
    """Fill in the templates of a section. `later`: those with ends of tasks stay as they are."""
    literal, budget = LITERAL_FIELDS[kind], RenderBudget(eval_budget=eval_budget)
    return {
        name: value
        if name in literal
        else render_value(value, context, budget, (*path, name), problems, keep_deferred=keep_deferred)
        for name, value in spec.items()
    }


def validate_spec(kind: TaskKind, spec: Mapping[str, Json], path: JsonPath, problems: list[Problem]) -> dict[str, Json]:
    """Check a rendered section and return it as the body of an order."""
    try:
        return KIND_SPECS[kind].model_validate(spec).to_payload()
    except ValidationError as error:
        problems.extend(problem for problem, _ in convert_validation_error(error, KIND_SPECS[kind], path))
        return {}


def get_memory_bytes(spec: Mapping[str, Json]) -> int | None:
    """Return the memory that the section of a job asks for."""
    resources = spec.get("resources")
    found = resources.get("memory") if isinstance(resources, dict) else None
    return found if isinstance(found, int) else None


def apply_memory_growth(spec: dict[str, Json], retry: RetryPolicy, failures: Iterable[FailureNames]) -> dict[str, Json]:
    """Return a section with the memory that it has grown to; `failed` are the tries before."""
    first = get_memory_bytes(spec)
    grown = None if first is None else retry.compute_amount("memory", first, failures)
    if grown in (None, first):
        return spec
    return {**spec, "resources": {**spec["resources"], "memory": int(grown or 0)}}
