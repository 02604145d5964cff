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

from warrener.core.errors import InvalidWorkflow
from warrener.core.ids import DEFAULT_PROJECT
from warrener.core.json_utils import Json, compact
from warrener.core.kinds import Kind
from warrener.core.task_queues import Lane, lane_in, limits_in, line_of, site_in
from warrener.core.validation import ENOUGH, Path, Problem, sentences, show
from warrener.scheduling.limits import NAME, QUOTA, Use, uses_of, written
from warrener.workflow.planning.map_items import MAX_ITEMS_CHARACTERS, SOURCES, Part, cut, items_of
from warrener.workflow.planning.unresolved_spec import pack, render_section, section_body
from warrener.workflow.spec.control_flow import FIRST
from warrener.workflow.spec.policy import Policy
from warrener.workflow.templates.compiler import References, compile_expression, render, truth
from warrener.workflow.templates.filters import Budget, Effort, TemplateProblem

MAX_SECTION_BYTES = 512 * 1024
"""How long a rendered section may be: it must fit into an order, of which a message carries 1 MiB at most."""
MAX_PLAN_BYTES = 128 * 1024 * 1024
"""How long the sections of one run may be together: a large parameter may stand in many tasks."""
_A_TASK, _A_SECTION = 1_000, 25_000
"""The costs of planning a task and of rendering its section, as characters that are looked through in the same time."""


@dataclass(frozen=True, slots=True)
class RunFacts:
    """The facts of a run, besides its workflow and parameters.

    `priority` and `task_class` override those of every task. `is_inner`: they come from the task that it works for.
    """

    id: str
    owner: str
    logical_time: datetime | None = None
    priority: int | None = None
    task_class: str | None = None
    project: str = DEFAULT_PROJECT
    is_inner: bool = False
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
    kind: Kind
    lane: Lane
    needs: tuple[int, ...]
    section: dict[str, Json]
    templated: bool
    priority: int
    weight: int
    policy: Policy
    text: str
    """The section as JSON."""
    policy_text: str
    """The policy as JSON, without fields that have their default."""
    conditions: Mapping[int, str] = field(default_factory=dict)
    """The conditions of its edges, by the needed tasks, as `warrener.scheduling.joins` reads them; without those that say
    `succeeded`."""
    items: tuple[Part, ...] = ()
    """The items of a map that are known at submission."""
    said: frozenset[str] = frozenset()
    open_limits: tuple[Use, ...] = ()
    """Both as `WrittenTask` has them."""


@dataclass(frozen=True, slots=True)
class Plan:
    """A run, ready to be stored. `params` has the defaults filled in; `digest` is that of the definition."""

    name: str
    version: str
    digest: str
    params: dict[str, Json]
    tasks: tuple[TaskPlan, ...]
    size: int
    """How long the sections are together, as JSON."""
    run: RunFacts
    classes: frozenset[str] = frozenset()
    """The classes that its tasks name, with those of the workflows that it runs."""

    def renumbered(self, numbers: Mapping[str, int]) -> Plan:
        """Return the plan with the numbers that tasks have in their run, by name."""
        if all(numbers[task.name] == task.n for task in self.tasks):
            return self
        known = [numbers[task.name] for task in self.tasks]
        return replace(self, tasks=tuple(_renumbered(task, known, numbers) for task in self.tasks))


def _renumbered(task: TaskPlan, known: Sequence[int], numbers: Mapping[str, int]) -> TaskPlan:
    section, text = task.section, task.text
    if task.templated:
        section = {**section, "ends": {name: numbers[name] for name in section["ends"]}}
        if "of" in (each := section.get("for_each", {})):
            section["for_each"] = {**each, "of": known[each["of"]], "first": known[each["first"]]}
        text = compact(section)
    return replace(
        task, n=known[task.n], needs=tuple(known[n] for n in task.needs), section=section, text=text,
        conditions={known[n]: condition for n, condition in task.conditions.items()},
    )  # fmt: skip


class ForEach(NamedTuple):
    """The fields of a task's `for_each`, and the names in the expressions that give its items."""

    fields: dict[str, Json]
    asks: References


@dataclass(frozen=True, slots=True)
class ParsedTask:
    """A task of a definition: the part that all runs share, and the names in its templates."""

    plan: TaskPlan
    asks: References
    body: bool
    """Whether `plan.section` is the body already, without any template."""
    when: str | None = None
    """The expression that decides whether it runs."""
    numbers: Mapping[str, int] = field(default_factory=dict)
    """The tasks in its templates and expressions, by name."""
    each: ForEach | None = None
    repeat: Mapping[str, Json] | None = None
    """How often it runs, as `fields.repeat` packs it."""
    data: Mapping[str, Json] = field(default_factory=dict)
    """As `data.reading.packed_data` gives it."""


def plan_tasks(
    parsed: Sequence[ParsedTask], known: dict[str, dict[str, Json]], priority: int | None, work: Effort
) -> tuple[tuple[TaskPlan, ...], int]:
    """Plan the tasks of a run, and return how long their sections are together.

    `known` has the values of `params` and `run`. Raises InvalidWorkflow with all problems; `work` has the cost
    afterwards.
    """
    problems: list[Problem] = []
    tasks, size = [], 0
    work.done += _A_TASK * len(parsed)
    for task in parsed:
        planned = _plan_task(task, known, priority, work, problems)
        tasks.append(planned)
        size += len(planned.text) + sum(len(text) for _, text in planned.items)
        if size > MAX_PLAN_BYTES:
            says = f"the sections of this run have more than {MAX_PLAN_BYTES:,} bytes: pass large data in files"
            problems.append(Problem(("tasks",), says))
        if len(problems) > ENOUGH or size > MAX_PLAN_BYTES or (problems and work.is_spent):
            break
    if problems:
        raise InvalidWorkflow(sentences(problems))
    return tuple(tasks), size


def try_fixed(parsed: Sequence[ParsedTask], work: Effort, problems: list[Problem]) -> None:
    """Find the problems of templates that give the same in every run; `work` is the budget of the whole definition."""
    for task in parsed:
        asks = task.asks
        if work.is_spent:
            return
        if not (task.body or task.when or task.each or asks.params or asks.run or asks.later):
            _try_section(task, {"attempt": 1, **FIRST}, work, problems)


def try_fixed_courses(parsed: Sequence[ParsedTask], work: Effort) -> list[Problem]:
    """Find the problems of conditions and lists that are the same in every run; it costs as much as a plan."""
    problems: list[Problem] = []
    for task in parsed:
        if work.is_spent:
            break
        asks = task.asks if task.each is None else task.asks | task.each.asks
        if (task.when or task.each) and not (asks.params or asks.run) and len(problems) <= ENOUGH:
            _plan_task(task, {"params": {}, "run": {}}, None, work, problems)
    return problems


def _plan_task(
    task: ParsedTask, known: dict[str, dict[str, Json]], priority: int | None, work: Effort, problems: list[Problem]
) -> TaskPlan:
    plan = task.plan
    if task.each is not None:
        return _plan_map(task, task.each, known, priority, work, problems)
    if task.body and (priority is None or priority == plan.priority):
        return plan
    section, templated = (plan.section, False) if task.body else _section(task, known, work, problems)
    text = plan.text if task.body else section_text(section, ("tasks", plan.name, plan.kind.value), problems)
    if not task.body:
        work.done += _A_SECTION + len(text)
    chosen = plan.priority if priority is None else priority
    return replace(plan, section=section, templated=templated, priority=chosen, text=text)


def section_text(section: Mapping[str, Json], path: Path, problems: list[Problem]) -> str:
    """Return a section as JSON; a section that is too long for an order adds a problem."""
    text = compact(section)
    if refusal := too_long(text):
        problems.append(Problem(path, refusal))
    return text


def too_long(section: str) -> str | None:
    """Return the problem of a section that is too long for an order, as JSON in ASCII; None if it fits."""
    if len(section) <= MAX_SECTION_BYTES:
        return None
    return (
        f"it has {len(section):,} bytes, and an order carries {MAX_SECTION_BYTES:,} at most: pass large data in files"
    )


def _section(
    task: ParsedTask, known: dict[str, dict[str, Json]], work: Effort, problems: list[Problem]
) -> tuple[dict[str, Json], bool]:
    """Render a section. If something is decided later, pack it instead; return whether it is packed.

    Templates that can be rendered now are tried now, for their problems, unless `when` may guard them.
    """
    plan, place, asks = task.plan, ("tasks", task.plan.name, task.plan.kind.value), task.asks
    guarded = task.when is not None and not _holds_now(task, known, work, problems)
    if not guarded:
        context, later = {**known, "attempt": 1, **FIRST}, asks.later
        rendered = render_section(plan.kind, plan.section, context, place, problems, work=work, later=later)
        body = {} if later else section_body(plan.kind, rendered, place, problems)
        if not plan.templated:
            return body, False
    repeat = {} if task.repeat is None else {"repeat": dict(task.repeat), "item": dict(FIRST)}
    return pack(task, known, when=task.when if guarded else None, **repeat), True


def _plan_map(  # noqa: PLR0917 - those of every task, and its items
    task: ParsedTask, each: ForEach, known: dict[str, dict[str, Json]], priority: int | None, work: Effort,
    problems: list[Problem],
) -> TaskPlan:  # fmt: skip
    """Plan a task that runs for each item: the items are found now, unless they depend on the ends of other tasks."""
    plan, fields, when = task.plan, dict(each.fields), task.when
    place: Path = ("tasks", plan.name)
    follows = "of" in fields  # its items are those of another map
    if (when is not None and follows) or (when is not None and fields["as"] in compile_expression(when).asks.names):
        fields["when"], when = when, None
    elif when is not None and _holds_now(task, known, work, problems):
        when = None
    parts: tuple[Part, ...] = ()
    if when is None and not each.asks.later and not follows and "made_by" not in fields:
        try:
            items = items_of(fields, known, Budget(work, MAX_ITEMS_CHARACTERS))
        except TemplateProblem as problem:
            problems.append(Problem((*place, "for_each"), str(problem)))
            return plan
        parts = tuple(cut(items))
        fields = {name: value for name, value in fields.items() if name not in SOURCES} | {"size": len(items)}
        if items and "when" not in fields:
            _try_section(task, {**known, "attempt": 1, fields["as"]: items[0]}, work, problems)
    else:
        task = replace(task, asks=task.asks | each.asks)
    packed = pack(task, known, when=when, for_each=fields)
    text = section_text(packed, (*place, plan.kind.value), problems)
    work.done += _A_SECTION + len(text)
    chosen = plan.priority if priority is None else priority
    return replace(plan, section=packed, templated=True, priority=chosen, text=text, items=parts)


def _try_section(task: ParsedTask, context: Mapping[str, Json], work: Effort, problems: list[Problem]) -> None:
    """Find the problems that a section would have with these values."""
    plan, place = task.plan, ("tasks", task.plan.name, task.plan.kind.value)
    later = task.asks.later
    found: list[Problem] = []
    section = render_section(plan.kind, plan.section, context, place, found, work=work, later=later)
    if not later and not found:
        section_body(plan.kind, section, place, found)
    problems.extend(found)


def _holds_now(task: ParsedTask, known: Mapping[str, Json], work: Effort, problems: list[Problem]) -> bool:
    """Tell whether the condition of a task is known to be true at submission."""
    assert task.when is not None
    if compile_expression(task.when).asks.later:
        return False
    try:
        return truth(task.when, known, Budget(work=work))
    except TemplateProblem as problem:
        problems.append(Problem(("tasks", task.plan.name, "when"), str(problem)))
        return False


_LONGEST_KEY = 200


def with_uses(line: Lane, more: Iterable[Use]) -> Lane:
    """Return a line with more limits, in place of those with the same names."""
    uses = {use.name: use for use in (*uses_of(limits_in(line)), *more)}
    return line_of(lane_in(line), written(uses.values()), site_in(line))


def with_limits(tasks: Sequence[TaskPlan], known: Mapping[str, Json], work: Effort) -> tuple[TaskPlan, ...]:
    """Fill in the names of limits; raises InvalidWorkflow."""
    firsts = {(task.lane, task.open_limits): task.name for task in reversed(tasks)}
    lines = {
        (line, uses): with_uses(line, [resolve_limit(use, known, work, ("tasks", name, "limits")) for use in uses])
        for (line, uses), name in firsts.items()
    }
    return tuple(replace(task, lane=lines[task.lane, task.open_limits]) for task in tasks)


def resolve_limit(use: Use, known: Mapping[str, Json], work: Effort, path: Path) -> Use:
    """Fill in the templates in the name of one limit; raises InvalidWorkflow."""
    name = _rendered(use.name, known, work, path)
    if not NAME.fullmatch(name) or name.startswith(QUOTA):
        says = f"{show(name)} is no name of a limit: up to 64 letters and digits, with . _ : - between them"
        raise InvalidWorkflow(sentences([Problem(path, says)]))
    return use._replace(name=name)


def concurrency_key(template: str, known: Mapping[str, Json], work: Effort) -> str:
    """Return the key of a run; raises InvalidWorkflow. An empty one would be shared by runs that have nothing alike."""
    key = _rendered(template, known, work, ("concurrency", "key"))
    if not key.strip() or len(key) > _LONGEST_KEY or not key.isprintable():
        raise InvalidWorkflow([f"concurrency.key: expected a text of 1 to {_LONGEST_KEY} characters, got {show(key)}"])
    return key


def _rendered(template: str, known: Mapping[str, Json], work: Effort, path: Path) -> str:
    problems: list[Problem] = []
    value = render(template, known, Budget(work=work), path, problems)
    if not isinstance(value, (str, int)):
        problems.append(Problem(path, f"expected text or a whole number, got {show(value)}"))
    if problems:
        raise InvalidWorkflow(sentences(problems))
    return str(value)
