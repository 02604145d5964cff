"""Unresolved specs: task specs that can be completed only after the task's dependencies have finished.

Three things may remain open at submission: whether the task runs at all (`when`), which case a switch selects, and
templates that refer to the results of other tasks. An unresolved spec holds the original template text and the values
that were known at submission. It is rendered in a single pass, so a parameter value that looks like a template is never
evaluated as one.

The spec of a task with `data` stays unresolved, because its templates can use values from the task's `TaskWaitState`.

This module also builds the spec of a particular attempt, which can differ from other attempts through templates that
use `attempt` and through memory growth. All functions are pure, so the gateway can later reproduce exactly the spec
that the scheduler dispatched.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager

from pydantic import ValidationError

from warrener.core.caches import TextCache
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.formats.json_utils import Json, dump_json
from warrener.formats.validation_messages import (
    JsonPath,
    ValidationProblem,
    convert_validation_error,
    describe_value,
    format_path,
    to_source_path,
)
from warrener.model.task_kinds import TaskKind
from warrener.scheduling.retries import FailureNames, RetryPolicy
from warrener.workflows.planning.item_paths import UNKNOWN, ItemSelector
from warrener.workflows.planning.job_templates import GATHERED_KEY, GRANTED_KEY, JobRenderer
from warrener.workflows.planning.map_items import MapItem
from warrener.workflows.planning.target_settings import apply_target_settings, parse_target_settings
from warrener.workflows.spec.task_kinds import KIND_SPECS, LAUNCH_FIELD, LITERAL_FIELDS, get_spec_path
from warrener.workflows.templates import TEMPLATE_OPEN
from warrener.workflows.templates.compiler import compile_expression, evaluate_condition, render_value
from warrener.workflows.templates.filters import TemplateError, TemplateOutputBudget, to_text

_EMPTY: Mapping[str, Json] = {}
TaskResults = Mapping[str, Mapping[str, Json]]
"""The results of tasks by name. Each has a `state`, and an `output` if the task succeeded."""
_MAP_ONLY_FIELDS = ("for_each", "when", "data")
_ENTRY_OVERHEAD_CHARS = 500
_resolved_specs = TextCache[str](40_000_000)


def has_templates(unresolved_spec: Mapping[str, Json]) -> bool:
    """Return whether rendering would evaluate a template in the fields of a task's kind, or apply target settings."""
    return "target_settings" in unresolved_spec or _contains(unresolved_spec["template"], TEMPLATE_OPEN)


def may_read_tasks(value: Json) -> bool:
    """Return whether a template or an expression within a value may use the variable `tasks`."""
    return _contains(value, "tasks")


def _contains(value: Json, part: str) -> bool:
    """Return whether any string within a value contains `part`."""
    if isinstance(value, str):
        return part in value
    children = value.values() if isinstance(value, dict) else value if isinstance(value, (list, tuple)) else ()
    return any(_contains(child, part) for child in children)


def build_item_spec(
    unresolved_spec: Mapping[str, Json], item: MapItem, *, upstream_items: Mapping[str, int] = _EMPTY
) -> dict[str, Json]:
    """Derive the unrendered task spec for one item from the spec of its `for_each` task.

    `upstream_items` holds the task number of the matching item of each map that the task follows, by the map's name.
    """
    fields = unresolved_spec["for_each"]
    spec = {name: value for name, value in unresolved_spec.items() if name not in _MAP_ONLY_FIELDS}
    if "item_data" in spec:
        spec["data"] = spec.pop("item_data")
    spec["item"] = item.variables
    if "columns" in fields:
        spec["row"] = fields["as"]
    if "item_params" in fields:
        params = spec["known"]["params"]
        spec["known"] = {**spec["known"], "params": {name: params[name] for name in fields["item_params"]}}
    if item.files or UNKNOWN in item.variables.values():
        gather = {
            name: fields[name] for name in ("links", "alternatives", "optional_gathers", "labels") if name in fields
        }
        spec |= {"gather": {**gather, "files": item.files}, "attempt": True}
    if "when" in fields:
        spec["when"] = fields["when"]
    if "touched" in fields:  # A run with `--touch` also has the items that the named ones need.
        is_named = ItemSelector(**fields["touched"]).matches(item.variables, item.outputs, item.key)
        spec["touch"] = {**spec["touch"], "is_named": is_named}
    # The templates stay unresolved, because the upstream item may be rerun with a different output.
    if upstream_items:
        spec |= {"task_numbers": {**unresolved_spec["task_numbers"], **upstream_items}, "attempt": True}
    return spec


def identify_item(unresolved_spec: Mapping[str, Json]) -> Mapping[str, Json]:
    """Return the variables that identify an item in the cache. Those that only repeat a row of a matrix do not."""
    variables: Mapping[str, Json] = unresolved_spec.get("item", {})
    name = unresolved_spec.get("row")
    row = variables.get(name) if name else None
    if not isinstance(row, dict):
        return variables
    return {column: value for column, value in variables.items() if column == name or row.get(column) != value}


@contextmanager
def _evaluate_field(task: str, field: str) -> Iterator[TemplateOutputBudget]:
    """Provide the budget for the expressions in a task's field, and convert their errors to `TaskFailedError`."""
    try:
        yield TemplateOutputBudget()
    except TemplateError as problem:
        raise TaskFailedError(FailureCause.TEMPLATE, f"task '{task}', {field}: {problem}") from problem


def evaluate_when(
    unresolved_spec: Mapping[str, Json],
    results: TaskResults,
    item: Mapping[str, Json] = _EMPTY,
) -> bool:
    """Return whether the `when` condition of a task, or of one of its items, is true.

    `item` maps the item's variable name to its value.

    Raises:
        TaskFailedError: With the cause `TEMPLATE`, if the condition cannot be evaluated.
    """
    when = unresolved_spec["for_each"].get("when") if item else unresolved_spec.get("when")
    if when is None:
        return True
    with _evaluate_field(unresolved_spec["task"], "when") as budget:
        return evaluate_condition(when, build_context(unresolved_spec, results, item), budget)


def list_switch_cases(unresolved_spec: Mapping[str, Json]) -> list[str]:
    """Return the names of the cases that a switch can select."""
    switch = unresolved_spec["template"]
    return sorted({*switch["cases"].values(), switch.get("default")} - {None})


def evaluate_switch(unresolved_spec: Mapping[str, Json], results: TaskResults) -> str:
    """Return the case that a switch selects.

    Raises:
        TaskFailedError: With the cause `TEMPLATE`, if no case matches or an expression cannot be evaluated.
    """
    switch = unresolved_spec["template"]
    context = build_context(unresolved_spec, results)
    cases = switch["cases"]
    default = switch.get("default")
    on = switch.get("on")
    with _evaluate_field(unresolved_spec["task"], "cases" if on is None else "on") as budget:
        if on is None:
            found = next((name for text, name in cases.items() if evaluate_condition(text, context, budget)), default)
            value = "no case matches"
        else:
            value = to_text(compile_expression(on).render(context, budget), budget)
            found = cases.get(value, default)
            value = f"there is no case for {describe_value(value)}"
    if found is None:
        raise TaskFailedError(
            FailureCause.TEMPLATE, f"task '{unresolved_spec['task']}': {value}, and the switch has no default"
        )
    return str(found)


def resolve_spec(
    unresolved_spec: Mapping[str, Json], results: TaskResults, item: Mapping[str, Json] = _EMPTY, *,
    attempt: int = 1, granted: Mapping[str, Json] | None = None,
) -> dict[str, Json]:  # fmt: skip
    """Render the remaining templates of a task spec, and return the final spec that is sent to a worker.

    If `unresolved_spec["attempt"]` is set, the result is valid for one attempt only. `granted` has the resources that
    it gets, if they are known already.

    Raises:
        TaskFailedError: With the cause `TEMPLATE`. The message names the task, the field and the missing value.
    """
    kind = TaskKind(unresolved_spec["kind"])
    task = unresolved_spec["task"]
    path = get_spec_path(task, kind)
    problems: list[ValidationProblem] = []
    context = build_context(unresolved_spec, results, item)
    context |= {"attempt": attempt}
    context |= {} if granted is None else {GRANTED_KEY: granted}
    spec = render_spec(kind, unresolved_spec["template"], context, path, problems)
    body = {} if problems else validate_spec(kind, spec, path, problems)
    if "target_settings" in unresolved_spec and not problems:
        body = apply_target_settings(body, parse_target_settings(unresolved_spec["target_settings"]), path, problems)
    if problems:
        messages = (
            f"{format_path(to_source_path(problem.path)[2:]) or kind.value}: {problem.message}"
            for problem in problems[:5]
        )
        raise TaskFailedError(FailureCause.TEMPLATE, f"task '{task}', {'; '.join(messages)}")
    return body | {"resources": dict(granted)} if granted else body


def resolve_spec_once(
    unresolved_spec: Mapping[str, Json], results: TaskResults, *, attempt: int = 1,
    granted: Mapping[str, Json] | None = None,
) -> str:  # fmt: skip
    """Return the result of `resolve_spec` as JSON, and raise its errors.

    Recent results are kept by a digest of everything that goes into them. A task's cache lookup, its dispatch, and the
    same task in a dry run or a later run therefore share one rendering.
    """
    source = dump_json([*map(unresolved_spec.get, ("kind", "template", "target_settings"))])
    used_results = results if results and may_read_tasks(unresolved_spec["template"]) else _EMPTY
    context = {"defer_token": "", **build_context(unresolved_spec, used_results)}
    key = hashlib.sha256((source + dump_json([context, attempt, granted])).encode()).hexdigest()
    if (known := _resolved_specs.get(key)) is not None:
        return known
    text = dump_json(resolve_spec(unresolved_spec, results, attempt=attempt, granted=granted))
    _resolved_specs.put(key, text, min_chars=len(text) + _ENTRY_OVERHEAD_CHARS)
    return text


def build_context(
    unresolved_spec: Mapping[str, Json], results: TaskResults, item: Mapping[str, Json] = _EMPTY
) -> dict[str, Json]:
    """Return the variables, such as `params`, `run` and `tasks`, with which a task's templates are rendered."""
    values = unresolved_spec["known"]
    if "run_status" in unresolved_spec:
        values = {**values, "run": {**values["run"], **unresolved_spec["run_status"]}}
    if gathered := unresolved_spec.get("gathered"):
        lists: dict[str, Json] = {name: [] for name in unresolved_spec.get("gather", {}).get("labels", ())}
        lists |= {name: [file[name] for file in files] for files in gathered.values() if files for name in files[0]}
        values = {**values, **lists, GATHERED_KEY: gathered}
    return {**values, "tasks": results, **unresolved_spec.get("item", {}), **item}


def render_spec(
    kind: TaskKind,
    spec: Mapping[str, Json],
    context: Mapping[str, Json],
    path: JsonPath,
    problems: list[ValidationProblem],
    *,
    keep_deferred: bool = False,
) -> dict[str, Json]:
    """Render the templates in a task spec. With `keep_deferred`, templates that need task results are kept as is."""
    literal = LITERAL_FIELDS[kind]
    budget = TemplateOutputBudget()
    if kind is TaskKind.JOB:
        renderer = JobRenderer(spec, context, budget, path, problems, keep_deferred)
        rendered = renderer.render()
        context = renderer.context
    else:
        rendered = {
            name: value
            if name in literal
            else render_value(value, context, budget, (*path, name), problems, keep_deferred=keep_deferred)
            for name, value in spec.items()
        }
    if rendered.pop(LAUNCH_FIELD, None) is not None:
        from warrener.workflows.planning.user_data import find_escapes

        problems.extend(find_escapes(kind, spec, context, context.get(GATHERED_KEY, {}), path))
    return rendered


def validate_spec(
    kind: TaskKind, spec: Mapping[str, Json], path: JsonPath, problems: list[ValidationProblem]
) -> dict[str, Json]:
    """Validate a rendered task spec, and return it in the JSON form that is sent to a worker."""
    try:
        return KIND_SPECS[kind].model_validate(spec).to_payload()
    except ValidationError as error:
        problems.extend(problem for problem, _ in convert_validation_error(error, KIND_SPECS[kind], path))
        return {}


def get_memory_bytes(spec: Mapping[str, Json]) -> int | None:
    """Return the amount of memory that a job spec requests, if any."""
    resources = spec.get("resources")
    found = resources.get("memory") if isinstance(resources, dict) else None
    return found if isinstance(found, int) else None


def apply_memory_growth(spec: dict[str, Json], retry: RetryPolicy, failures: Iterable[FailureNames]) -> dict[str, Json]:
    """Return the spec with its memory request increased by the retry policy. `failures` lists the earlier attempts."""
    first = get_memory_bytes(spec)
    grown = None if first is None else retry.compute_amount("memory", first, failures)
    if grown in (None, first):
        return spec
    return replace_memory(spec, int(grown or 0))


def replace_memory(spec: Mapping[str, Json], memory_bytes: int) -> dict[str, Json]:
    """Return a rendered job spec that requests this much memory."""
    return {**spec, "resources": {**spec.get("resources", {}), "memory": memory_bytes}}
