"""Builds the plan of a run from a workflow definition and parameters.

Task specs are rendered at submission. A spec that depends on the results of other tasks is stored unresolved (see
`unresolved_spec.py`), and is rendered when those tasks have finished.

This module also renders a run's templated limit names and its `concurrency` key.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from typing import NamedTuple

from warrener.core.errors import InvalidWorkflowError
from warrener.formats.json_utils import Json, dump_json
from warrener.formats.validation_messages import (
    MAX_PROBLEMS,
    JsonPath,
    ValidationProblem,
    describe_value,
    format_problems,
)
from warrener.model.ids import DEFAULT_PROJECT
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import TaskRole
from warrener.scheduling.joins import EdgeCondition
from warrener.scheduling.limits import LIMIT_NAME_PATTERN, QUOTA_PREFIX, LimitUse
from warrener.scheduling.scheduling_key import SchedulingKey
from warrener.scheduling.task_policy import TaskPolicy
from warrener.sdk.encoding import TAG, VALUE, get_tag
from warrener.sdk.storage import build_reference
from warrener.workflows.planning.job_templates import reads_input_size
from warrener.workflows.planning.map_items import (
    ITEM_SOURCE_FIELDS,
    MAX_ITEMS_CHARS,
    ItemChunk,
    bind_item,
    chunk_items,
    has_reader,
    is_table,
    iter_items,
    list_links,
    resolve_matrix,
    resolve_values,
)
from warrener.workflows.planning.unresolved_spec import render_spec, validate_spec
from warrener.workflows.spec.task import format_invalid_limit_name
from warrener.workflows.spec.task_kinds import get_spec_path
from warrener.workflows.templates.compiler import (
    TemplateReferences,
    compile_expression,
    evaluate_condition,
    render_value,
)
from warrener.workflows.templates.filters import (
    TemplateError,
    TemplateOutputBudget,
    check_cpu_limit,
)

MAX_SPEC_BYTES = 512 * 1024
"""The maximum size of a rendered task spec. It must fit into a dispatch message, which is limited to 1 MiB."""
MAX_PLAN_BYTES = 128 * 1024 * 1024
"""The maximum total size of the task specs of one run. A large parameter may be copied into many tasks."""


_MAX_INLINE_BYTES = 16 * 1024
_PARAMETER_PATTERN = re.compile(r"\{\{ *params(?:\.(\w+)|\['([\w-]+)'\]) *\}\}")


class LargeParameters:
    """Builds the references to the large parameters of one run."""

    def __init__(self, params: Mapping[str, Json]) -> None:
        self._params = params
        self._digests: dict[str, str | None] = {}

    def replace(self, node: Json, replaced: set[str]) -> Json:
        """Return unrendered arguments with a reference for each large parameter, and add its name to `replaced`."""
        if isinstance(node, list):
            return [self.replace(item, replaced) for item in node]
        if not isinstance(node, dict):
            return node
        if get_tag(node) != "data":
            return {key: self.replace(item, replaced) for key, item in node.items()}
        found = _PARAMETER_PATTERN.fullmatch(node[VALUE]) if isinstance(node[VALUE], str) else None
        if found is None or (digest := self._get_digest(name := found[1] or found[2])) is None:
            return node
        replaced.add(name)
        return {**node, TAG: "parameter", VALUE: build_reference(digest, "json", parameter=name)}

    def _get_digest(self, name: str) -> str | None:
        if name not in self._digests:
            text = dump_json(self._params.get(name))
            self._digests[name] = hashlib.sha256(text.encode()).hexdigest() if len(text) > _MAX_INLINE_BYTES else None
        return self._digests[name]


@dataclass(frozen=True, slots=True)
class RunAttributes:
    """A run's ID, owner, project and other attributes that are needed to plan it, besides workflow and parameters.

    `priority` and `task_class` override the values of every task.
    """

    id: str
    owner: str
    logical_time: datetime | None = None
    priority: int | None = None
    task_class: str | None = None
    project: str = DEFAULT_PROJECT
    is_throttled: bool = False
    """Whether the run has its own `max_parallel`, against which all of its tasks count."""
    target: str | None = None
    """See `RunRow.target`."""
    has_old_names: bool = False
    """See `RunRow.has_old_names`."""


@dataclass(frozen=True, slots=True)
class TaskPlan:
    """One task of a run, ready to be stored: its dependencies, its scheduling settings and what it executes.

    `n` is the task's number, counted from 0 in definition order, and `needs` holds the numbers of its upstream tasks.
    `spec` is the task spec that is dispatched to a worker, or an unresolved spec if `is_unresolved` is true. Several
    runs may share the spec, so it must never be modified.
    """

    n: int
    name: str
    kind: TaskKind
    scheduling_key: SchedulingKey
    needs: tuple[int, ...]
    spec: dict[str, Json]
    is_unresolved: bool
    priority: int
    slots: int
    policy: TaskPolicy
    spec_json: str
    """The task spec as JSON."""
    conditions: Mapping[int, EdgeCondition] = field(default_factory=dict)
    """The edge conditions by upstream task, as `warrener.scheduling.joins` expects them. `succeeded` is omitted."""
    items: tuple[ItemChunk, ...] = ()
    """The items of a map, if they are known at submission."""
    explicit_fields: frozenset[str] = frozenset()
    templated_limits: tuple[LimitUse, ...] = ()
    uncached_reason: str = ""
    """See `TaskSpec` for `explicit_fields`, `templated_limits` and `uncached_reason`."""
    file_needs: frozenset[int] = frozenset()
    """The earlier tasks that may write a file that this task reads. Some of them may be indirect dependencies."""
    inferred_needs: frozenset[int] = frozenset()
    """The entries of `needs` that follow only from files."""
    temporary_needs: Mapping[str, bool] = field(default_factory=dict)
    """The tasks whose temporary outputs this task may read, by name. True means that each item reads only those of the
    items that it needs."""
    role: TaskRole = TaskRole.TASK
    builder: str = ""
    """The name of the generated task that builds the job's software."""

    @property
    def is_map(self) -> bool:
        """Whether the task has items."""
        return self.is_unresolved and "for_each" in self.spec

    @property
    def spec_path(self) -> JsonPath:
        """The location of the kind-specific fields in the definition as written."""
        return get_spec_path(self.name, self.kind)


@dataclass(frozen=True, slots=True)
class RunPlan:
    """A run that is ready to be stored. `params` includes the defaults, and `digest` identifies the definition."""

    name: str
    version: str
    digest: str
    params: dict[str, Json]
    tasks: tuple[TaskPlan, ...]
    size_bytes: int
    """The total size of the task specs as JSON."""
    run: RunAttributes
    classes: frozenset[str] = frozenset()
    """The task classes that the run's tasks use."""


class ParsedForEach(NamedTuple):
    """The fields of a task's `for_each`, the names that its item expressions refer to, and the scope of `when`."""

    fields: dict[str, Json]
    references: TemplateReferences
    is_when_per_item: bool


@dataclass(frozen=True, slots=True)
class ParsedTask:
    """A task of a workflow definition before a run's parameters are filled in.

    It holds the part of the task's plan that all runs share, and the names that its templates use.
    """

    plan: TaskPlan
    references: TemplateReferences
    is_constant: bool
    """Whether `plan.spec` contains no templates, and so is already the final task spec."""
    when: str | None = None
    """The expression that decides whether the task runs."""
    task_numbers: Mapping[str, int] = field(default_factory=dict)
    """The numbers of the tasks that its templates and expressions refer to, by name."""
    for_each: ParsedForEach | None = None
    data: Mapping[str, Json] = field(default_factory=dict)
    """The task's data fields, as returned by `split_map_data`, and `gather` (see `get_item_fields`)."""


def plan_tasks(
    parsed: Sequence[ParsedTask],
    known: dict[str, dict[str, Json]],
    run: RunAttributes,
    problems: list[ValidationProblem],
    *,
    command_params: Mapping[str, Json],
) -> tuple[tuple[TaskPlan, ...], int]:
    """Plan the tasks of a run. Return the task plans and the total size of their specs.

    `known` holds the values of `params` and `run`.
    `command_params` replaces some parameters in the jobs that run a command.

    Raises:
        InvalidWorkflowError: If any task cannot be planned. The details are also added to `problems`.
    """
    tasks = []
    size = 0
    large = LargeParameters(known["params"])
    for_commands = {**known, "params": {**known["params"], **command_params}}
    for task in parsed:
        check_cpu_limit()
        context = for_commands if task.plan.kind is TaskKind.JOB and "function" not in task.plan.spec else known
        planned = _plan_task(_refer_to_large_params(task, large), context, problems, has_old_names=run.has_old_names)
        if run.priority is not None and run.priority != planned.priority:
            planned = replace(planned, priority=run.priority)
        tasks.append(planned)
        size += len(planned.spec_json) + sum(len(text) for _, text in planned.items)
        if size > MAX_PLAN_BYTES:
            message = f"the task specs of this run exceed {MAX_PLAN_BYTES:,} bytes in total; pass large data in files"
            problems.append(ValidationProblem(("tasks",), message))
        if len(problems) > MAX_PROBLEMS or size > MAX_PLAN_BYTES:
            break
    if problems:
        raise InvalidWorkflowError(format_problems(problems))
    return tuple(tasks), size


def add_to_run_group(tasks: Sequence[TaskPlan]) -> tuple[TaskPlan, ...]:
    """Return the tasks as members of the group "", which the `max_parallel` of their run limits."""
    distinct = {
        id(task.policy): task.policy for task in tasks if not task.policy.is_workflow_function
    }  # Many share one policy.
    policies = {key: policy.model_copy(update={"groups": ("", *policy.groups)}) for key, policy in distinct.items()}
    return tuple(replace(task, policy=policies.get(id(task.policy), task.policy)) for task in tasks)


def _refer_to_large_params(task: ParsedTask, large: LargeParameters) -> ParsedTask:
    """Replace the large parameters in a function's arguments with references, which its worker downloads."""
    spec = task.plan.spec
    used = task.references.params
    if not used or "kwargs" not in spec:
        return task
    replaced: set[str] = set()
    spec = {**spec, "kwargs": large.replace(spec["kwargs"], replaced)}
    if not replaced:
        return task
    others = dump_json([spec, task.when, dict(task.data), task.for_each and task.for_each.fields])
    unused = {name for name in replaced if not re.search(rf"params\W+{re.escape(name)}\b", others)}
    return replace(task, plan=replace(task.plan, spec=spec), references=replace(task.references, params=used - unused))


def validate_constant_templates(parsed: Sequence[ParsedTask], problems: list[ValidationProblem]) -> None:
    """Render the templates that have the same value in every run, and add their errors to `problems`."""
    for task in parsed:
        references = task.references
        check_cpu_limit()
        if not (
            task.is_constant
            or task.when
            or task.for_each
            or "gather" in task.data
            or references.params
            or references.run
            or references.is_deferred
        ):
            _validate_rendered_spec(task, {"attempt": 1}, problems)


def validate_constant_conditions(parsed: Sequence[ParsedTask]) -> list[ValidationProblem]:
    """Return the errors in `when` conditions and `for_each` lists that are the same in every run.

    This takes as long as planning a run.
    """
    problems: list[ValidationProblem] = []
    for task in parsed:
        references = task.references if task.for_each is None else task.references | task.for_each.references
        if (task.when or task.for_each) and not (references.params or references.run) and len(problems) <= MAX_PROBLEMS:
            _plan_task(task, {"params": {}, "run": {}}, problems)
    return problems


def _plan_task(
    task: ParsedTask,
    known: dict[str, dict[str, Json]],
    problems: list[ValidationProblem],
    *,
    has_old_names: bool = False,
) -> TaskPlan:
    if task.for_each is not None:
        return _plan_map(task, task.for_each, known, problems, has_old_names=has_old_names)
    if task.is_constant:
        return task.plan
    spec, is_unresolved = _render_or_defer(task, known, problems)
    text = serialize_spec(spec, task.plan.spec_path, problems)
    return replace(task.plan, spec=spec, is_unresolved=is_unresolved, spec_json=text)


def serialize_spec(spec: Mapping[str, Json], path: JsonPath, problems: list[ValidationProblem]) -> str:
    """Return a task spec as JSON, and add a problem if it is too large to dispatch."""
    text = dump_json(spec)
    if size_error := get_spec_size_error(text):
        problems.append(ValidationProblem(path, size_error))
    return text


def get_spec_size_error(spec: str) -> str | None:
    """Return an error message if a task spec, given as ASCII JSON, is too large to dispatch, and otherwise None."""
    if len(spec) <= MAX_SPEC_BYTES:
        return None
    return f"the task spec has {len(spec):,} bytes, and the maximum is {MAX_SPEC_BYTES:,}; pass large data in files"


def _render_or_defer(
    task: ParsedTask,
    known: dict[str, dict[str, Json]],
    problems: list[ValidationProblem],
) -> tuple[dict[str, Json], bool]:
    """Render a task spec, or build an unresolved spec if it depends on values that are known only later.

    Return the spec and whether it is unresolved. Templates that can already be rendered are evaluated now to find
    errors early, unless `when` may prevent the task from running.
    """
    plan = task.plan
    path = task.plan.spec_path
    references = task.references
    guarded = task.when is not None and not _is_true_at_submission(task, known, problems)
    if not guarded and "gather" not in task.data:
        context = {**known, "attempt": 1}
        is_deferred = references.is_deferred
        rendered = render_spec(plan.kind, plan.spec, context, path, problems, keep_deferred=is_deferred)
        body = {} if is_deferred else validate_spec(plan.kind, rendered, path, problems)
        if not plan.is_unresolved:
            return body, False
    return _build_unresolved_spec(task, known, when=task.when if guarded else None), True


def _plan_map(
    task: ParsedTask,
    for_each: ParsedForEach,
    known: dict[str, dict[str, Json]],
    problems: list[ValidationProblem],
    *,
    has_old_names: bool,
) -> TaskPlan:
    """Plan a `for_each` task. A list is resolved now, and a matrix checked, unless it needs the results of tasks."""
    plan = task.plan
    fields = dict(for_each.fields)
    when = task.when
    if when is not None and for_each.is_when_per_item:
        fields["when"], when = when, None  # The condition is evaluated for each item.
    elif when is not None and _is_true_at_submission(task, known, problems):
        when = None
    # Variables from other maps may multiply the items.
    has_sources = any(link.sources for link in list_links(fields))
    is_known = when is None and not for_each.references.is_deferred and not has_sources
    budget = TemplateOutputBudget(MAX_ITEMS_CHARS)
    chunks: tuple[ItemChunk, ...] = ()
    first: Mapping[str, Json] | None = None
    try:
        if is_known and "matrix" in fields and is_table(fields):
            matrix = resolve_matrix(fields, known, budget)
            if fields.keys().isdisjoint(("table", "group_by")):
                first = next((bind_item(fields, row.cells) for row in matrix.to_table().rows), None)
        elif is_known and fields.keys() & {"over", "matrix"}:
            items = [*iter_items(fields, resolve_values(fields, known, budget), known, has_old_names=has_old_names)]
            chunks = tuple(chunk_items(items))
            fields = {name: value for name, value in fields.items() if name not in ITEM_SOURCE_FIELDS}
            fields["size"] = len(items)
            first = items[0].variables if items else None
    except TemplateError as problem:
        problems.append(ValidationProblem(("tasks", plan.name, "for_each"), str(problem)))
        return plan
    if first is not None and "when" not in fields:
        _validate_rendered_spec(task, {**known, "attempt": 1, **first}, problems)
    if "size" not in fields:
        if for_each.references.params and "*" not in task.references.params:
            fields["item_params"] = sorted(task.references.params)  # A long list must not be copied to each item.
        task = replace(task, references=task.references | for_each.references)
    unresolved_spec = _build_unresolved_spec(task, known, when=when, for_each=fields)
    # The lists of a matrix are not dispatched, except to the worker that reads a table.
    is_dispatched = "matrix" not in fields or "table" in fields
    text = serialize_spec(unresolved_spec, task.plan.spec_path, problems if is_dispatched else [])
    return replace(plan, spec=unresolved_spec, is_unresolved=True, spec_json=text, items=chunks)


def _build_unresolved_spec(
    task: ParsedTask, context: Mapping[str, Mapping[str, Json]], **extra: Json
) -> dict[str, Json]:
    """Bundle a task's unrendered spec with the values that are already known, so that it can be rendered later.

    `extra` may contain `when` (if it is still undecided) and `for_each`. Values of None are omitted.
    """
    plan = task.plan
    references = task.references
    params = context["params"]
    # Such a spec stays unresolved, like one that varies by attempt, because the run may be resumed and end differently.
    uses_run_status = plan.policy.is_finally and (references.is_deferred or has_reader(extra.get("for_each", {})))
    # The same holds for a job with an environment, which may be rebuilt in another directory.
    builder = plan.builder
    needs_size = plan.kind is TaskKind.JOB and "inputs" in references.names and reads_input_size(plan.spec)
    return {
        "template": {**plan.spec, "environment": f"{{{{ tasks['{builder}'].output }}}}"}
        if builder
        else dict(plan.spec),
        "task": plan.name,
        "kind": plan.kind.value,
        **({"builder": builder} if builder else {}),
        "task_numbers": dict(task.task_numbers),
        "known": {
            "params": dict(params)
            if "*" in references.params
            else {name: params[name] for name in sorted(references.params)},
            "run": {name: context["run"][name] for name in sorted(references.run)},
        },
        **({"attempt": True} if references.attempt else {}),
        **(
            {"attempt": True, "reads_resources": True}
            if "resources" in references.names and plan.kind is TaskKind.JOB
            else {}
        ),
        **({"attempt": True, "reads_input_size": True} if needs_size else {}),
        **({"attempt": True, "run_status": {}} if uses_run_status else {}),
        **({"attempt": True, **task.data} if task.data or builder else {}),
        **{name: value for name, value in extra.items() if value is not None},
    }


def _validate_rendered_spec(task: ParsedTask, context: Mapping[str, Json], problems: list[ValidationProblem]) -> None:
    """Add the problems that the task's spec would have if it were rendered with `context`."""
    plan = task.plan
    path = task.plan.spec_path
    is_deferred = task.references.is_deferred
    found: list[ValidationProblem] = []
    spec = render_spec(plan.kind, plan.spec, context, path, found, keep_deferred=is_deferred)
    if not is_deferred and not found:
        validate_spec(plan.kind, spec, path, found)
    problems.extend(found)


def _is_true_at_submission(task: ParsedTask, known: Mapping[str, Json], problems: list[ValidationProblem]) -> bool:
    """Return whether a task's `when` condition is already known to be true at submission."""
    assert task.when is not None
    if "gather" in task.data or compile_expression(task.when).references.is_deferred:
        return False
    try:
        return evaluate_condition(task.when, known, TemplateOutputBudget())
    except TemplateError as problem:
        problems.append(ValidationProblem(("tasks", task.plan.name, "when"), str(problem)))
        return False


_MAX_CONCURRENCY_KEY_LENGTH = 200


def add_limits(key: SchedulingKey, extra: Iterable[LimitUse]) -> SchedulingKey:
    """Return a copy of a task's scheduling key with more concurrency limits, which replace those of the same name."""
    uses = {use.name: use for use in (*key.limits, *extra)}
    return key._replace(limits=tuple(sorted(uses.values())))


def resolve_limits(tasks: Sequence[TaskPlan], context: Mapping[str, Json]) -> tuple[TaskPlan, ...]:
    """Render the templated limit names of all tasks. Raise `InvalidWorkflowError` if a name is invalid."""
    first_task_names = {(task.scheduling_key, task.templated_limits): task.name for task in reversed(tasks)}
    keys = {
        (key, uses): add_limits(key, [_resolve_limit(use, context, ("tasks", name, "limits")) for use in uses])
        for (key, uses), name in first_task_names.items()
    }
    return tuple(replace(task, scheduling_key=keys[task.scheduling_key, task.templated_limits]) for task in tasks)


def _resolve_limit(use: LimitUse, context: Mapping[str, Json], path: JsonPath) -> LimitUse:
    """Render the templates in the name of a concurrency limit. Raise `InvalidWorkflowError` if it is invalid."""
    name = _render_name(use.name, context, path)
    if not LIMIT_NAME_PATTERN.fullmatch(name) or name.startswith(QUOTA_PREFIX):
        raise InvalidWorkflowError(format_problems([ValidationProblem(path, format_invalid_limit_name(name))]))
    return use._replace(name=name)


def render_concurrency_key(template: str, context: Mapping[str, Json]) -> str:
    """Render a run's concurrency key. Raise `InvalidWorkflowError` if the key is invalid.

    An empty key is rejected, because unrelated runs would share it.
    """
    key = _render_name(template, context, ("concurrency", "key"))
    if not key.strip() or len(key) > _MAX_CONCURRENCY_KEY_LENGTH or not key.isprintable():
        message = f"expected text of 1 to {_MAX_CONCURRENCY_KEY_LENGTH} characters, got {describe_value(key)}"
        raise InvalidWorkflowError([f"concurrency.key: {message}"])
    return key


def _render_name(template: str, context: Mapping[str, Json], path: JsonPath) -> str:
    problems: list[ValidationProblem] = []
    value = render_value(template, context, TemplateOutputBudget(), path, problems)
    if not isinstance(value, (str, int)):
        problems.append(ValidationProblem(path, f"expected text or a whole number, got {describe_value(value)}"))
    if problems:
        raise InvalidWorkflowError(format_problems(problems))
    return str(value)
