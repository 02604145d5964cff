"""Planning: a workflow and parameters become a run.

Sections are rendered at submission. A section that depends on the ends of other tasks is packed (`packed.py`), and
rendered once these have ended.

The limits of one run: names with templates, and its key of `concurrency`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from typing import NamedTuple

from warrener.core.errors import InvalidWorkflowError
from warrener.core.ids import DEFAULT_PROJECT
from warrener.core.json_utils import Json, dump_json
from warrener.core.kinds import TaskKind
from warrener.core.task_queues import (
    TaskQueue,
    build_ready_queue_name,
    parse_queue_limits,
    parse_queue_site,
    parse_task_queue,
)
from warrener.core.validation import MAX_PROBLEMS, JsonPath, Problem, describe_value, format_problems
from warrener.scheduling.limits import LIMIT_NAME_PATTERN, QUOTA_PREFIX, LimitUse, format_limit_uses, parse_limit_uses
from warrener.workflow.planning.map_items import (
    ITEM_SOURCE_FIELDS,
    MAX_ITEMS_CHARS,
    ItemChunk,
    chunk_items,
    resolve_items,
)
from warrener.workflow.planning.unresolved_spec import build_unresolved_spec, render_spec, validate_spec
from warrener.workflow.spec.control_flow import FIRST_ITERATION_CONTEXT
from warrener.workflow.spec.policy import TaskPolicy
from warrener.workflow.templates.compiler import (
    TemplateReferences,
    compile_expression,
    evaluate_condition,
    render_value,
)
from warrener.workflow.templates.filters import EvaluationBudget, RenderBudget, TemplateError

MAX_SPEC_BYTES = 512 * 1024
"""How long a rendered section may be: it must fit into an order, of which a message carries 1 MiB at most."""
MAX_PLAN_BYTES = 128 * 1024 * 1024
"""How long the sections of one run may be together: a large parameter may stand in many tasks."""
_TASK_COST, _SPEC_COST = 1_000, 25_000
"""The costs of planning a task and of rendering its section, as characters that are looked through in the same time."""


@dataclass(frozen=True, slots=True)
class RunContext:
    """The facts of a run, besides its workflow and parameters.

    `priority` and `task_class` override those of every task. `is_child`: they come from the task that it works for.
    """

    id: str
    owner: str
    logical_time: datetime | None = None
    priority: int | None = None
    task_class: str | None = None
    project: str = DEFAULT_PROJECT
    is_child: bool = False
    retry_class: str | None = None
    """As in `RunRow`."""


@dataclass(frozen=True, slots=True)
class TaskPlan:
    """One task of a run.

    `n` counts from 0 in the order of the definition; `needs` are such numbers.

    `section` is the body of its orders, or, if `templated`, a packed section. Runs share the section: never change it.
    """

    n: int
    name: str
    kind: TaskKind
    task_queue: TaskQueue
    needs: tuple[int, ...]
    section: dict[str, Json]
    is_unresolved: bool
    priority: int
    slots: int
    policy: TaskPolicy
    spec_json: str
    """The section as JSON."""
    policy_json: str
    """The policy as JSON, without fields that have their default."""
    conditions: Mapping[int, str] = field(default_factory=dict)
    """The conditions of its edges, by the needed tasks, as `warrener.scheduling.joins` reads them; without those that say
    `succeeded`."""
    items: tuple[ItemChunk, ...] = ()
    """The items of a map that are known at submission."""
    explicit_fields: frozenset[str] = frozenset()
    templated_limits: tuple[LimitUse, ...] = ()
    """Both as `TaskSpec` has them."""


@dataclass(frozen=True, slots=True)
class RunPlan:
    """A run, ready to be stored. `params` has the defaults filled in; `digest` is that of the definition."""

    name: str
    version: str
    digest: str
    params: dict[str, Json]
    tasks: tuple[TaskPlan, ...]
    size_bytes: int
    """How long the sections are together, as JSON."""
    run: RunContext
    classes: frozenset[str] = frozenset()
    """The classes that its tasks name, with those of the workflows that it runs."""

    def renumber(self, numbers: Mapping[str, int]) -> RunPlan:
        """Return the plan with the numbers that tasks have in their run, by name."""
        if all(numbers[task.name] == task.n for task in self.tasks):
            return self
        new_numbers = [numbers[task.name] for task in self.tasks]
        return replace(self, tasks=tuple(_renumber_task(task, new_numbers, numbers) for task in self.tasks))


def _renumber_task(task: TaskPlan, new_numbers: Sequence[int], numbers: Mapping[str, int]) -> TaskPlan:
    spec, text = task.section, task.spec_json
    if task.is_unresolved:
        spec = {**spec, "ends": {name: numbers[name] for name in spec["ends"]}}
        if "of" in (for_each := spec.get("for_each", {})):
            spec["for_each"] = {**for_each, "of": new_numbers[for_each["of"]], "first": new_numbers[for_each["first"]]}
        text = dump_json(spec)
    return replace(
        task, n=new_numbers[task.n], needs=tuple(new_numbers[n] for n in task.needs), section=spec, spec_json=text,
        conditions={new_numbers[n]: condition for n, condition in task.conditions.items()},
    )  # fmt: skip


class ParsedForEach(NamedTuple):
    """The fields of a task's `for_each`, and the names in the expressions that give its items."""

    fields: dict[str, Json]
    references: TemplateReferences


@dataclass(frozen=True, slots=True)
class ParsedTask:
    """A task of a definition: the part that all runs share, and the names in its templates."""

    plan: TaskPlan
    references: TemplateReferences
    is_constant: bool
    """Whether `plan.section` is the body already, without any template."""
    when: str | None = None
    """The expression that decides whether it runs."""
    task_numbers: Mapping[str, int] = field(default_factory=dict)
    """The tasks in its templates and expressions, by name."""
    for_each: ParsedForEach | None = None
    repeat: Mapping[str, Json] | None = None
    """How often it runs, as `fields.repeat` packs it."""
    data: Mapping[str, Json] = field(default_factory=dict)
    """As `data.reading.split_map_data` gives it."""


def plan_tasks(
    parsed: Sequence[ParsedTask], known: dict[str, dict[str, Json]], priority: int | None, eval_budget: EvaluationBudget
) -> tuple[tuple[TaskPlan, ...], int]:
    """Plan the tasks of a run, and return how long their sections are together.

    `known` has the values of `params` and `run`. Raises InvalidWorkflow with all problems; `work` has the cost
    afterwards.
    """
    problems: list[Problem] = []
    tasks, size = [], 0
    eval_budget.cost += _TASK_COST * len(parsed)
    for task in parsed:
        planned = _plan_task(task, known, priority, eval_budget, problems)
        tasks.append(planned)
        size += len(planned.spec_json) + sum(len(text) for _, text in planned.items)
        if size > MAX_PLAN_BYTES:
            message = f"the sections of this run have more than {MAX_PLAN_BYTES:,} bytes: pass large data in files"
            problems.append(Problem(("tasks",), message))
        if len(problems) > MAX_PROBLEMS or size > MAX_PLAN_BYTES or (problems and eval_budget.is_exhausted):
            break
    if problems:
        raise InvalidWorkflowError(format_problems(problems))
    return tuple(tasks), size


def validate_constant_templates(
    parsed: Sequence[ParsedTask], eval_budget: EvaluationBudget, problems: list[Problem]
) -> None:
    """Find the problems of templates that give the same in every run; `work` is the budget of the whole definition."""
    for task in parsed:
        references = task.references
        if eval_budget.is_exhausted:
            return
        if not (
            task.is_constant
            or task.when
            or task.for_each
            or references.params
            or references.run
            or references.is_deferred
        ):
            _validate_rendered_spec(task, {"attempt": 1, **FIRST_ITERATION_CONTEXT}, eval_budget, problems)


def validate_constant_conditions(parsed: Sequence[ParsedTask], eval_budget: EvaluationBudget) -> list[Problem]:
    """Find the problems of conditions and lists that are the same in every run; it costs as much as a plan."""
    problems: list[Problem] = []
    for task in parsed:
        if eval_budget.is_exhausted:
            break
        references = task.references if task.for_each is None else task.references | task.for_each.references
        if (task.when or task.for_each) and not (references.params or references.run) and len(problems) <= MAX_PROBLEMS:
            _plan_task(task, {"params": {}, "run": {}}, None, eval_budget, problems)
    return problems


def _plan_task(
    task: ParsedTask,
    known: dict[str, dict[str, Json]],
    priority: int | None,
    eval_budget: EvaluationBudget,
    problems: list[Problem],
) -> TaskPlan:
    plan = task.plan
    if task.for_each is not None:
        return _plan_map(task, task.for_each, known, priority, eval_budget, problems)
    if task.is_constant and (priority is None or priority == plan.priority):
        return plan
    spec, templated = (
        (plan.section, False) if task.is_constant else _render_or_defer(task, known, eval_budget, problems)
    )
    text = plan.spec_json if task.is_constant else serialize_spec(spec, ("tasks", plan.name, plan.kind.value), problems)
    if not task.is_constant:
        eval_budget.cost += _SPEC_COST + len(text)
    chosen = plan.priority if priority is None else priority
    return replace(plan, section=spec, is_unresolved=templated, priority=chosen, spec_json=text)


def serialize_spec(spec: Mapping[str, Json], path: JsonPath, problems: list[Problem]) -> str:
    """Return a section as JSON; a section that is too long for an order adds a problem."""
    text = dump_json(spec)
    if size_error := get_spec_size_error(text):
        problems.append(Problem(path, size_error))
    return text


def get_spec_size_error(spec: str) -> str | None:
    """Return the problem of a section that is too long for an order, as JSON in ASCII; None if it fits."""
    if len(spec) <= MAX_SPEC_BYTES:
        return None
    return f"it has {len(spec):,} bytes, and an order carries {MAX_SPEC_BYTES:,} at most: pass large data in files"


def _render_or_defer(
    task: ParsedTask, known: dict[str, dict[str, Json]], eval_budget: EvaluationBudget, problems: list[Problem]
) -> tuple[dict[str, Json], bool]:
    """Render a section. If something is decided later, pack it instead; return whether it is packed.

    Templates that can be rendered now are tried now, for their problems, unless `when` may guard them.
    """
    plan, path, references = task.plan, ("tasks", task.plan.name, task.plan.kind.value), task.references
    guarded = task.when is not None and not _is_true_at_submission(task, known, eval_budget, problems)
    if not guarded:
        context, later = {**known, "attempt": 1, **FIRST_ITERATION_CONTEXT}, references.is_deferred
        rendered = render_spec(
            plan.kind, plan.section, context, path, problems, eval_budget=eval_budget, keep_deferred=later
        )
        body = {} if later else validate_spec(plan.kind, rendered, path, problems)
        if not plan.is_unresolved:
            return body, False
    repeat = {} if task.repeat is None else {"repeat": dict(task.repeat), "item": dict(FIRST_ITERATION_CONTEXT)}
    return build_unresolved_spec(task, known, when=task.when if guarded else None, **repeat), True


def _plan_map(  # noqa: PLR0917 - those of every task, and its items
    task: ParsedTask,
    for_each: ParsedForEach,
    known: dict[str, dict[str, Json]],
    priority: int | None,
    eval_budget: EvaluationBudget,
    problems: list[Problem],
) -> TaskPlan:
    """Plan a task that runs for each item: the items are found now, unless they depend on the ends of other tasks."""
    plan, fields, when = task.plan, dict(for_each.fields), task.when
    path: JsonPath = ("tasks", plan.name)
    follows = "of" in fields  # its items are those of another map
    if (when is not None and follows) or (
        when is not None and fields["as"] in compile_expression(when).references.names
    ):
        fields["when"], when = when, None
    elif when is not None and _is_true_at_submission(task, known, eval_budget, problems):
        when = None
    chunks: tuple[ItemChunk, ...] = ()
    if when is None and not for_each.references.is_deferred and not follows and "made_by" not in fields:
        try:
            items = resolve_items(fields, known, RenderBudget(eval_budget, MAX_ITEMS_CHARS))
        except TemplateError as problem:
            problems.append(Problem((*path, "for_each"), str(problem)))
            return plan
        chunks = tuple(chunk_items(items))
        fields = {name: value for name, value in fields.items() if name not in ITEM_SOURCE_FIELDS} | {
            "size": len(items)
        }
        if items and "when" not in fields:
            _validate_rendered_spec(task, {**known, "attempt": 1, fields["as"]: items[0]}, eval_budget, problems)
    else:
        task = replace(task, references=task.references | for_each.references)
    unresolved_spec = build_unresolved_spec(task, known, when=when, for_each=fields)
    text = serialize_spec(unresolved_spec, (*path, plan.kind.value), problems)
    eval_budget.cost += _SPEC_COST + len(text)
    chosen = plan.priority if priority is None else priority
    return replace(plan, section=unresolved_spec, is_unresolved=True, priority=chosen, spec_json=text, items=chunks)


def _validate_rendered_spec(
    task: ParsedTask, context: Mapping[str, Json], eval_budget: EvaluationBudget, problems: list[Problem]
) -> None:
    """Find the problems that a section would have with these values."""
    plan, path = task.plan, ("tasks", task.plan.name, task.plan.kind.value)
    later = task.references.is_deferred
    found: list[Problem] = []
    spec = render_spec(plan.kind, plan.section, context, path, found, eval_budget=eval_budget, keep_deferred=later)
    if not later and not found:
        validate_spec(plan.kind, spec, path, found)
    problems.extend(found)


def _is_true_at_submission(
    task: ParsedTask, known: Mapping[str, Json], eval_budget: EvaluationBudget, problems: list[Problem]
) -> bool:
    """Tell whether the condition of a task is known to be true at submission."""
    assert task.when is not None
    if compile_expression(task.when).references.is_deferred:
        return False
    try:
        return evaluate_condition(task.when, known, RenderBudget(eval_budget=eval_budget))
    except TemplateError as problem:
        problems.append(Problem(("tasks", task.plan.name, "when"), str(problem)))
        return False


_MAX_CONCURRENCY_KEY_LENGTH = 200


def add_limits(ready_queue: TaskQueue, extra: Iterable[LimitUse]) -> TaskQueue:
    """Return a line with more limits, in place of those with the same names."""
    uses = {use.name: use for use in (*parse_limit_uses(parse_queue_limits(ready_queue)), *extra)}
    return build_ready_queue_name(
        parse_task_queue(ready_queue), format_limit_uses(uses.values()), parse_queue_site(ready_queue)
    )


def resolve_limits(
    tasks: Sequence[TaskPlan], context: Mapping[str, Json], eval_budget: EvaluationBudget
) -> tuple[TaskPlan, ...]:
    """Fill in the names of limits; raises InvalidWorkflow."""
    first_task_names = {(task.task_queue, task.templated_limits): task.name for task in reversed(tasks)}
    ready_queues = {
        (ready_queue, uses): add_limits(
            ready_queue, [resolve_limit(use, context, eval_budget, ("tasks", name, "limits")) for use in uses]
        )
        for (ready_queue, uses), name in first_task_names.items()
    }
    return tuple(replace(task, task_queue=ready_queues[task.task_queue, task.templated_limits]) for task in tasks)


def resolve_limit(
    use: LimitUse, context: Mapping[str, Json], eval_budget: EvaluationBudget, path: JsonPath
) -> LimitUse:
    """Fill in the templates in the name of one limit; raises InvalidWorkflow."""
    name = _render_name(use.name, context, eval_budget, path)
    if not LIMIT_NAME_PATTERN.fullmatch(name) or name.startswith(QUOTA_PREFIX):
        message = (
            f"{describe_value(name)} is no name of a limit: up to 64 letters and digits, with . _ : - between them"
        )
        raise InvalidWorkflowError(format_problems([Problem(path, message)]))
    return use._replace(name=name)


def render_concurrency_key(template: str, context: Mapping[str, Json], eval_budget: EvaluationBudget) -> str:
    """Return the key of a run; raises InvalidWorkflow. An empty one would be shared by runs that have nothing alike."""
    key = _render_name(template, context, eval_budget, ("concurrency", "key"))
    if not key.strip() or len(key) > _MAX_CONCURRENCY_KEY_LENGTH or not key.isprintable():
        raise InvalidWorkflowError(
            [
                f"concurrency.key: expected a text of 1 to {_MAX_CONCURRENCY_KEY_LENGTH} characters, "
                f"got {describe_value(key)}"
            ]
        )
    return key


def _render_name(template: str, context: Mapping[str, Json], eval_budget: EvaluationBudget, path: JsonPath) -> str:
    problems: list[Problem] = []
    value = render_value(template, context, RenderBudget(eval_budget=eval_budget), path, problems)
    if not isinstance(value, (str, int)):
        problems.append(Problem(path, f"expected text or a whole number, got {describe_value(value)}"))
    if problems:
        raise InvalidWorkflowError(format_problems(problems))
    return str(value)
