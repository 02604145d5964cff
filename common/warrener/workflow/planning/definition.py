"""The definition of a workflow: parsed once, and planned for each of its runs.

`Definition.parse` finds every problem of a definition at once. `Definition.plan` fills in the parameters of a run and
renders what is known at submission.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from datetime import UTC
from functools import partial
from typing import Any, Self, TypeVar

from warrener.core.errors import InvalidWorkflow
from warrener.core.json_utils import Json, compact, in_letters
from warrener.core.kinds import WITHOUT_WORKERS, Kind
from warrener.core.lru_cache import Recent
from warrener.core.task_queues import limits_in
from warrener.core.validation import Path, Problem, dotted, in_order, not_json, printable, sentences, show
from warrener.scheduling.limits import Use, uses_of
from warrener.workflow.planning.cleanup_tasks import cached_with_cleanup, with_aftermath
from warrener.workflow.planning.file_conflicts import races
from warrener.workflow.planning.graph import (
    AskedNames,
    Edges,
    asked_by,
    circle_among,
    edges_of,
    template_texts,
    ways_of,
    with_neutral_adder,
    wrong_closing,
)
from warrener.workflow.planning.plan import (
    ForEach,
    ParsedTask,
    Plan,
    RunFacts,
    TaskPlan,
    concurrency_key,
    plan_tasks,
    resolve_limit,
    section_text,
    try_fixed,
    try_fixed_courses,
    with_limits,
)
from warrener.workflow.planning.sub_workflows import called_by, composed, in_turn, with_code, wrong_params
from warrener.workflow.planning.unresolved_spec import section_body
from warrener.workflow.spec import workflow as fields
from warrener.workflow.spec.data import packed_data
from warrener.workflow.spec.params import Param, fill_params
from warrener.workflow.spec.policy import Policy
from warrener.workflow.spec.schedule import misfit_params, read_schedule, unfit_params
from warrener.workflow.spec.secrets import secrets_set_by_data, separate_secrets
from warrener.workflow.spec.task import WrittenTask, family_of, inner_definition
from warrener.workflow.spec.template_checks import constant_date_formats, unrendered_templates
from warrener.workflow.spec.triggers import own_loops, read_trigger
from warrener.workflow.templates.compiler import OPEN, RUN_FIELDS, References
from warrener.workflow.templates.filters import Effort, TemplateProblem, check_cpu_limit

T = TypeVar("T")


_CACHED_TEXT = 512 * 1024
"""Definitions with at most so many characters of JSON are kept parsed; submissions repeat their workflow.

Those with workflows within them have no more: a scheduler reads them again for each task that begins such a workflow.
"""
MOST_WITHIN = 1_000_000
"""The most tasks of a run and of all runs within it, as far as its definition tells their number."""
_KEPT_TEXT = 4 * 1024 * 1024
"""Of all of them together, in characters; parsed, they take ten to twenty times as much."""


@contextmanager
def _as_invalid_workflow() -> Iterator[None]:
    """Report an exceeded CPU limit, which can interrupt any part of the parser, as a problem of the workflow."""
    try:
        yield
    except TemplateProblem as problem:
        raise InvalidWorkflow([f"workflow: {problem}"]) from problem


@dataclass(frozen=True, slots=True, eq=False)
class Definition:
    """A workflow that passed its checks. Read-only; the same object may come back for the same definition."""

    name: str
    version: str
    digest: str
    definition: dict[str, Json]
    params: Mapping[str, Param]
    closing: int | None
    """How many tasks begin once all others have ended; None: none."""
    on_failure: str | None
    groups: Mapping[str, int]
    """How many tasks of each group may go on at once in a run; "" is for all of them."""
    children: Mapping[str, Definition]
    """The workflows that its tasks run, by name."""
    whole: int
    """How many tasks it has with those of the workflows that it runs, as far as it tells."""
    limits: frozenset[Use]
    """The limits of its tasks, with those of the workflows that it runs; for a name with templates, its family."""
    classes: frozenset[str]
    """The same for classes."""
    concurrency: fields.Concurrency | None
    uses_cache: bool
    """Whether one of its tasks has `cache`, including the tasks of the workflows that it runs."""
    unbounded_groups: frozenset[str]
    """The groups without a `max` that its tasks name, including the tasks of the workflows that it runs."""
    _tasks: tuple[ParsedTask, ...] = field(repr=False)

    @classmethod
    def parse(
        cls, definition: Mapping[str, Json], *, place: Callable[[Path], str] = dotted, converts: bool = True
    ) -> Definition:
        """Check a definition of at most `fields.MAX_BYTES`; raises InvalidWorkflow with all its problems.

        `place` writes the place of a problem; by default `tasks.plot.job.argv[2]`. `converts`: whether the
        converters of this host are put in; never for a definition that has grown from a stored one.
        """
        if not isinstance(definition, Mapping):
            raise InvalidWorkflow([f"a workflow is a mapping with workflow: and tasks:, not {show(definition)}"])
        problems = list(not_json(dict(definition)))
        if problems:
            raise InvalidWorkflow(sentences(problems, place))
        text = in_letters(dict(definition))
        if converts and '"framework"' in text and not fields.too_large(text):
            from warrener.workflow.planning.converters import with_converters

            text = in_letters(definition := with_converters(json.loads(text), problems))
            if problems:
                raise InvalidWorkflow(sentences(problems, place))
        if says := fields.too_large(text):
            raise InvalidWorkflow([f"{place(())}: {says}"])
        if definition.get("workflows") and (length := len(compact(dict(definition)))) > _CACHED_TEXT:
            says = f"a workflow with others within it has {_CACHED_TEXT:,} characters at most, this one {length:,}"
            raise InvalidWorkflow([f"{place(('workflows',))}: {says}"])
        if place is dotted and len(text) <= _CACHED_TEXT:
            return _parse_again(text)
        return cls._parse(json.loads(text), place, Effort())

    @classmethod
    def read(cls, text: str) -> Definition:
        """Check a definition that is JSON text; raises InvalidWorkflow with all its problems."""
        return _read_again(text) if len(text) <= _CACHED_TEXT else cls.parse(json.loads(text))

    @classmethod
    def accepted(cls, text: str) -> Definition:
        """Read a stored definition, without repeating the expensive checks that it passed when it was submitted."""
        return (
            _read_accepted(text)
            if len(text) <= _CACHED_TEXT
            else cls._parse(json.loads(text), dotted, Effort(), accepted=True)
        )

    @classmethod
    @_as_invalid_workflow()
    def _parse(
        cls,
        definition: dict[str, Any],
        place: Callable[[Path], str],
        work: Effort,
        known: Mapping[str, Definition] | None = None,
        *,
        accepted: bool = False,
    ) -> Self:
        """Check a definition, and keep it; `known`: the workflows within it, if they were checked before.

        `work` is one budget for the constant templates of the definition and of all its sub-workflows.
        """
        problems: list[Problem] = []
        inner, told = definition.get("workflows") or {}, list[str]()
        children: Mapping[str, Definition]
        if known is None:
            children, told = _children(
                with_code(inner, definition.get("code"), problems), problems, place, work, accepted=accepted
            )
        else:
            children = {name: known[name] for name in inner if name in known}
        workflow = fields.read(definition, problems)
        tasks = _parse_tasks(workflow, problems, children, inner if isinstance(inner, dict) else ()) if workflow else ()
        if not accepted:
            problems.extend(constant_date_formats(definition))
            problems.extend(() if problems or workflow is None else unrendered_templates(definition))
            try_fixed(tasks, work, problems)
            _check_starts(definition, None if told else workflow, problems, is_inner=known is not None)
        problems.extend(_inner_concurrency(children))
        whole = _whole(tasks, children)
        if known is None and whole > MOST_WITHIN and not accepted:
            says = f"with the workflows that it runs, it has {whole:,} tasks; {MOST_WITHIN:,} are taken at most"
            problems.append(Problem(("workflows",), says))
        if problems or told or workflow is None:
            raise InvalidWorkflow([*sentences(in_order(problems, definition), place), *told])
        closing = sum(task.plan.policy.closes for task in tasks) or None
        return cls(
            workflow.name, workflow.version, _digest(definition, children), definition, workflow.params, closing,
            workflow.on_failure, workflow.groups, children, whole, _limits(tasks, children),
            _classes(tasks, children), workflow.concurrency, _uses_cache(workflow.tasks, children),
            _unbounded_groups(tasks, children), tasks,
        )  # fmt: skip

    @property
    def task_names(self) -> tuple[str, ...]:
        return tuple(task.plan.name for task in self._tasks)

    @property
    def written(self) -> Sequence[TaskPlan]:
        """The tasks as they are without the parameters of a run."""
        return [task.plan for task in self._tasks]

    def plan(self, params: Mapping[str, Json], *, run: RunFacts, work: Effort | None = None) -> Plan:
        """Plan a run; raises InvalidWorkflow with all problems of its parameters and their use.

        `work` has the cost afterwards.
        """
        filled = fill_params(self.params, params)
        known: dict[str, dict[str, Json]] = {"params": filled, "run": self._run_fields(run)}
        work = work or Effort()
        try:
            tasks, size = plan_tasks(self._tasks, known, run.priority, work)
        except TemplateProblem as problem:  # the CPU limit can interrupt any template
            raise InvalidWorkflow([f"workflow: {problem}"]) from problem
        if any(use.name.endswith("*") for use in self.limits):
            tasks = with_limits(tasks, known, work)
        return Plan(self.name, self.version, self.digest, filled, tasks, size, run, self.classes)

    def inner(self, task: str, workflow: str, params: Mapping[str, Json], run: RunFacts, work: Effort) -> Definition:
        """Return the definition for the inner run of a task, including what that run inherits.

        Args:
            task: The name of the calling task, or of its map.
            workflow: The name of the sub-workflow.
            params: The parameters of the enclosing run.
            run: The facts of the enclosing run.
            work: Counts the cost of templates.

        Raises:
            InvalidWorkflow: There is no such sub-workflow, or it is not valid with the inherited settings.
        """
        if workflow not in self.children:
            raise InvalidWorkflow([f"its run was changed, and has no workflow {workflow} any more"])

        def resolve(use: Use) -> Use:
            if OPEN not in use.name:
                return use
            known = {"params": fill_params(self.params, params), "run": self._run_fields(run)}
            return resolve_limit(use, known, work, ("tasks", task, "limits"))

        written = self.definition["tasks"].get(task, {})
        inner = inner_definition(self.definition, written, self.children[workflow].definition, resolve)
        return Definition.accepted(compact(inner))

    def key_of(self, params: Mapping[str, Json], run: RunFacts, work: Effort) -> str:
        """Return the key of `concurrency` for a run, which has no id yet; raises InvalidWorkflow."""
        assert self.concurrency is not None
        facts = {name: value for name, value in self._run_fields(run).items() if name != "id"}
        return concurrency_key(self.concurrency.key, {"params": fill_params(self.params, params), "run": facts}, work)

    def problems_of_every_run(self) -> list[Problem]:
        """Return the problems that `plan` would find in conditions and lists, whatever the parameters of the run."""
        work = Effort()
        problems = try_fixed_courses(self._tasks, work)
        for name, child in self.children.items():
            within = try_fixed_courses(child._tasks, work)  # noqa: SLF001
            problems += [replace(problem, path=("workflows", name, *problem.path)) for problem in within]
        return problems

    def _run_fields(self, run: RunFacts) -> dict[str, Json]:
        moment = run.logical_time.astimezone(UTC).isoformat() if run.logical_time else None
        return dict(zip(RUN_FIELDS, (run.id, moment, run.owner, self.name), strict=True))


_parse_again = Recent(lambda text: Definition._parse(json.loads(text), dotted, Effort()), characters=_KEPT_TEXT)  # noqa: SLF001
_read_again = Recent(lambda text: Definition.parse(json.loads(text)), characters=_KEPT_TEXT)

_read_accepted = Recent(
    lambda text: Definition._parse(json.loads(text), dotted, Effort(), accepted=True),  # noqa: SLF001
    characters=_KEPT_TEXT,
)


def _check_starts(
    definition: Mapping[str, Json], workflow: fields.WrittenWorkflow | None, problems: list[Problem], *, is_inner: bool
) -> None:
    """Check the schedule and the trigger of a workflow."""
    if is_inner:
        outer = (name for name in ("schedule", "on", "datasets") if name in definition)
        problems.extend(Problem((name,), "only the outermost workflow has one") for name in outer)
        return
    if (schedule := read_schedule(definition, problems)) is not None and workflow is not None:
        problems.extend(unfit_params(schedule, workflow.params))
    if (trigger := read_trigger(definition, problems)) and workflow is not None:
        problems.extend(misfit_params(trigger["params"], workflow.params, ("on", "params")))
    if workflow is not None and not problems:
        problems.extend(own_loops(definition, trigger))


def _limits(tasks: Sequence[ParsedTask], children: Mapping[str, Definition]) -> frozenset[Use]:
    own = {use for lane in {task.plan.lane for task in tasks} for use in uses_of(limits_in(lane))}
    own.update(use._replace(name=family_of(use.name)) for task in tasks for use in task.plan.open_limits)
    return frozenset(own).union(*(child.limits for child in children.values()))


def _uses_cache(tasks: Sequence[WrittenTask], children: Mapping[str, Definition]) -> bool:
    return any(
        children[task.section["name"]].uses_cache if task.kind is Kind.WORKFLOW else "cache" in task.data
        for task in tasks
    )


def _unbounded_groups(tasks: Sequence[ParsedTask], children: Mapping[str, Definition]) -> frozenset[str]:
    own = frozenset(filter(None, (task.plan.policy.group for task in tasks)))
    return own.union(*(child.unbounded_groups for child in children.values()))


def _classes(tasks: Sequence[ParsedTask], children: Mapping[str, Definition]) -> frozenset[str]:
    own = frozenset(task.plan.policy.task_class for task in tasks) - {""}
    return own.union(*(child.classes for child in children.values()))


def _inner_concurrency(children: Mapping[str, Definition]) -> Iterator[Problem]:
    """Yield a problem for each sub-workflow with `concurrency`: it could wait for its own parent."""
    for name, child in children.items():
        if child.concurrency is not None:
            yield Problem(("workflows", name, "concurrency"), "only the outermost workflow has it; use limits here")


def _digest(definition: dict[str, Any], children: Mapping[str, Definition]) -> str:
    """Return the name of a definition: a hash of its content and the order of its tasks, whatever its layout.

    The workflows within it are named by their own digests.
    """
    inner = {"workflows": {name: child.digest for name, child in children.items()}} if children else {}
    named: list[Any] = [{**definition, **inner}, list(definition["tasks"])]
    if cases := _ordered_cases(definition["tasks"]):
        named.append(cases)
    canonical = json.dumps(named, sort_keys=True, ensure_ascii=False, separators=(",", ":"))
    return hashlib.sha256(canonical.encode()).hexdigest()


def _ordered_cases(tasks: Mapping[str, Any]) -> dict[str, list[str]]:
    """Return the cases of each switch that takes the first true one."""
    switches = {name: task["switch"] for name, task in tasks.items() if "switch" in task}
    return {name: list(switch["cases"]) for name, switch in switches.items() if "on" not in switch}


# ── parsing: the part that all runs share ───────────────────────────────────────────────────────────────────────


def _children(
    bodies: Json, problems: list[Problem], place: Callable[[Path], str], work: Effort, *, accepted: bool
) -> tuple[dict[str, Definition], list[str]]:
    """Parse the workflows within a definition; return them, and the sentences of their problems."""
    if not isinstance(bodies, dict):
        return {}, []  # told with the other fields of the top
    found: dict[str, Definition] = {}
    told: list[str] = []
    calls = {name: called_by(body) for name, body in bodies.items() if isinstance(body, dict)}
    for name in in_turn(bodies, calls, problems):
        inner = partial(lambda name, path: place(("workflows", name, *path)), name)
        try:  # they share their parts: a hundred copies would take a gigabyte
            found[name] = Definition._parse(composed(name, bodies, calls), inner, work, found, accepted=accepted)  # noqa: SLF001
        except InvalidWorkflow as error:
            told.extend(problem for problem in error.problems if problem not in told)
    return found, told


def _whole(tasks: Sequence[ParsedTask], children: Mapping[str, Definition]) -> int:
    """Return how many tasks there are with those within; a list that is found later counts as one item."""
    whole = len(tasks)
    for task in tasks:
        if task.plan.kind is Kind.WORKFLOW:
            over = None if task.each is None else task.each.fields.get("over")
            items = len(over) if isinstance(over, (list, tuple)) else 1
            whole += items * children[str(task.plan.section["name"])].whole
    return whole


def _wrong_child(
    task: WrittenTask, children: Mapping[str, Definition], inner: Container[str], groups: Mapping[str, int]
) -> Iterator[Problem]:
    """Yield the problems of a task that runs a workflow; `inner` also names those that did not pass their checks."""
    name = task.section["name"]
    if name in inner and name not in children:
        yield Problem((*task.place, "workflow"), f"its workflow {printable(name)} has a problem, named beside this one")
    elif name not in children:
        says = f"there is no workflow {show(name).removeprefix('the text ')} in workflows:"
        yield Problem((*task.place, "workflow"), says, str(name), children)
    else:
        yield from wrong_params(task.section["params"], children[name].params, (*task.place, "params"))
        for group in sorted(children[name].unbounded_groups & groups.keys())[:1]:
            says = f"a task of {printable(name)} names the group '{printable(group)}', whose max holds in this run only"
            advice = "give that workflow its own entry in groups:, or share a limit between the two"
            yield Problem((*task.place, "workflow"), f"{says}; {advice}")


def _parse_tasks(
    workflow: fields.WrittenWorkflow, problems: list[Problem], children: Mapping[str, Definition], inner: Container[str]
) -> tuple[ParsedTask, ...]:
    numbers = {task.name: n for n, task in enumerate(workflow.tasks)}
    asks = _by_section(workflow.tasks, lambda n: asked_by(workflow.tasks[n], workflow, numbers, problems), problems)
    edges = [
        edges_of(task, asked.task | asked.items, workflow, numbers, problems)
        for task, asked in zip(workflow.tasks, asks, strict=True)
    ]
    problems.extend(circle_among(workflow.tasks, edges))
    for task in workflow.tasks:
        if task.kind is Kind.JOB:
            problems.extend(separate_secrets(task.section, workflow.params, task.path))
        elif task.kind is Kind.WORKFLOW:
            problems.extend(_wrong_child(task, children, inner, workflow.groups))
            if (child := children.get(task.section["name"])) is not None:
                task.section["digest"] = child.digest
                given, path = task.section["params"], (*task.place, "params")
                problems.extend(secrets_set_by_data(given, child.params, path, workflow.params))
    if not problems:
        ways = ways_of(workflow.tasks, edges, problems)
        problems.extend(cached_with_cleanup(workflow.tasks, {name for name, one in children.items() if one.uses_cache}))
        problems.extend(wrong_closing(workflow.tasks, workflow.closing, edges))
        if not problems:
            problems.extend(races(workflow.tasks, edges, ways, workflow.groups))
    if problems:
        return ()
    edges = [with_neutral_adder(task, own, numbers) for task, own in zip(workflow.tasks, edges, strict=True)]
    tasks, all_edges = with_aftermath(workflow.tasks, edges, problems)
    parsed = _by_section(tasks, lambda n: _parsed(n, tasks[n], asks[n], numbers, problems), problems)
    return tuple(_named(like, n, tasks[n].name, all_edges[n]) for n, like in enumerate(parsed))


def _by_section(tasks: Sequence[WrittenTask], make: Callable[[int], T], problems: list[Problem]) -> list[T]:
    """Make a value for each task by its number; only once for tasks that share a section without problems."""
    made: dict[int, T] = {}
    found: list[T] = []
    for n, task in enumerate(tasks):
        check_cpu_limit()
        section, before = id(task.section), len(problems)
        one = made[section] if section in made else make(n)
        if len(problems) == before:
            made[section] = one
        found.append(one)
    return found


def _named(like: ParsedTask, n: int, name: str, edges: Edges) -> ParsedTask:
    """Return a task with its name and needs; it may share its section with others."""
    conditions = {need: condition for need, condition in edges.items() if condition is not None}
    plan = replace(like.plan, n=n, name=name, needs=tuple(edges), conditions=conditions)
    return ParsedTask(plan, like.asks, like.body, like.when, like.numbers, like.each, like.repeat, like.data)


def _parsed(
    n: int, task: WrittenTask, asked: AskedNames, numbers: Mapping[str, int], problems: list[Problem]
) -> ParsedTask:
    section, asks, each = task.section, asked.task, task.for_each
    plain = task.when is None and each is None and task.repeat is None and not task.data
    data = packed_data(task.data, None if each is None else each.name, [task.behind.task] if task.behind else [])
    constant = plain and asks == References() and task.kind not in WITHOUT_WORKERS
    if constant:
        section = section_body(task.kind, section, task.path, problems)
    plan = TaskPlan(
        n,
        task.name,
        task.kind,
        task.lane,
        (),
        section,
        asks.later or asks.attempt or task.kind in WITHOUT_WORKERS or _differs(task.policy),
        task.priority,
        task.weight,
        task.policy,
        section_text(section, task.path, problems),
        task.policy.model_dump_json(exclude_defaults=True),
        said=task.said,
        open_limits=task.open_limits,
    )
    named = {name: numbers[name] for name in sorted(asks.tasks | asked.items.tasks)}
    if task.behind is not None:
        followed = task.behind.task
        named.pop(followed, None)  # each item has an end of its own
        places = {
            "as": task.behind.item, "task": followed, "of": numbers[followed], "first": numbers[task.behind.first],
        }  # fmt: skip
        return ParsedTask(
            plan, asks, body=False, when=task.when, numbers=named, each=ForEach(places, References()), data=data
        )
    found = None
    if each is not None:
        written = each.model_dump(by_alias=True, exclude_defaults=True)
        templated = {"templated": True} if each.lists_with_templates else {}
        found = ForEach({"as": each.name, **written, **templated}, asked.items)
    repeat = None if task.repeat is None else task.repeat.packed()
    return ParsedTask(plan, asks, constant and not _has_templates(task), task.when, named, found, repeat, data)


def _differs(policy: Policy) -> bool:
    """Tell whether what a task is told may differ from attempt to attempt."""
    return bool(policy.retry.change) or policy.repeats or policy.dispatched


def _has_templates(task: WrittenTask) -> bool:
    return any("{{" in text for _, text in template_texts(task.kind, task.section, ()))
