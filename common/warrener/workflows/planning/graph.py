"""Builds and validates the dependency graph of a workflow.

A task depends on the tasks in its `needs`, and on the tasks whose results its templates refer to. The
dependencies that follow from files are added by `file_dependencies.py`. The checks detect
dependency cycles, dependencies on cases that a switch does not have, and joins that would always be skipped.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cached_property, partial, reduce
from graphlib import CycleError, TopologicalSorter
from typing import Any, NamedTuple

from jinja2 import nodes

from warrener.formats.json_utils import Json
from warrener.formats.validation_messages import MAX_PROBLEMS, JsonPath, ValidationProblem
from warrener.model.task_kinds import TaskKind
from warrener.scheduling.joins import (
    ON_ANY_PRODUCER,
    ON_DONE,
    ON_EACH,
    ON_FAILED,
    ON_FINISHED,
    ON_NOT_FAILED,
    ON_SKIPPED,
    ON_SUCCEEDED,
    EdgeCondition,
    JoinMode,
)
from warrener.workflows.planning.job_templates import (
    can_use_job_variables,
    compile_command_template,
    compile_request_template,
)
from warrener.workflows.spec import workflow as fields
from warrener.workflows.spec.control_flow import RESERVED_NAMES
from warrener.workflows.spec.data_fields import iter_data_templates
from warrener.workflows.spec.job_files import FILE_FIELDS, OUTPUT_LIST_FIELDS, list_file_locations
from warrener.workflows.spec.secrets import find_misplaced_secrets
from warrener.workflows.spec.task import TaskSpec
from warrener.workflows.spec.task_kinds import JOB_VARIABLES, LITERAL_FIELDS, SIZED_FIELDS
from warrener.workflows.templates.compiler import (
    NO_REFERENCES,
    Template,
    TemplateReferences,
    compile_expression,
    compile_template,
    get_statement_error,
    iter_strings,
)
from warrener.workflows.templates.evaluator import format_unknown_name
from warrener.workflows.templates.filters import TemplateError

TaskEdges = Mapping[int, EdgeCondition | None]
"""Maps the number of each upstream task to the condition of the edge."""

_Outcomes = frozenset[EdgeCondition]
"""The ways in which a task can end, each as the narrowest condition that it satisfies."""
Reachability = Mapping[int, _Outcomes]
"""The conditions under which a task can run: the outcomes that upstream tasks must have, by task number.

A task that is not listed may have any outcome.
"""

ITEM_CHAIN_ADVICE = (
    "but the items of a task are independent of each other; write these steps as a loop in a Python workflow, in which "
    "each call gets the result of the one before"
)
MAX_SEARCH_STEPS = 5_000_000
"""The maximum number of edges that are traversed to find out how tasks are ordered."""
_PATH_FIELDS = (*FILE_FIELDS, *OUTPUT_LIST_FIELDS, "produced", "log", "wildcards")
_MAX_REACHABILITY_COST = 2_000_000
"""The limit on the number of branching tasks times the number of edges, above which branches are not analyzed.

Skipping the analysis is harmless: it only leaves tasks undetected that would always be skipped.
"""


def validate_switch_cases(upstream: TaskSpec, condition: EdgeCondition, path: JsonPath) -> Iterator[ValidationProblem]:
    """Yield a problem if an edge depends on a case that the upstream task does not have."""
    if not condition.cases or not upstream.spec:
        return
    if upstream.kind is not TaskKind.SWITCH:
        yield ValidationProblem(
            path, f"'{upstream.name}' is not a switch, so it has no cases; use on: succeeded, failed or done"
        )
        return
    names = _list_cases(upstream)
    for case in condition.cases:
        if case not in names:
            yield ValidationProblem(path, f"the switch '{upstream.name}' has no case '{case[:80]}'", case, names)


def _list_cases(switch: TaskSpec) -> list[str]:
    default = switch.spec.get("default")
    return list(dict.fromkeys([*switch.spec["cases"].values(), *([default] if default else [])]))


def compute_reachability(
    tasks: Sequence[TaskSpec], edges: Sequence[TaskEdges], problems: list[ValidationProblem]
) -> Sequence[Reachability] | None:
    """For each task, return the outcomes that its upstream tasks must have for it to run.

    The result is None if the graph is too large to analyze.

    A problem is added for each task that would always be skipped because its dependencies are mutually exclusive.
    `edges` must not contain a cycle.
    """
    forks = {
        need
        for task_edges in edges
        for need, condition in task_edges.items()
        if condition not in (None, ON_ANY_PRODUCER, ON_NOT_FAILED)
    }
    reachability: list[Reachability] = [{} for _ in tasks]
    if not forks:
        return reachability
    if len(forks) * sum(map(len, edges)) > _MAX_REACHABILITY_COST:
        return None
    for n in TopologicalSorter(dict(enumerate(edges))).static_order():
        by_upstream = {
            need: _get_edge_reachability(tasks[need], need, condition, reachability[need], forks)
            for need, condition in edges[n].items()
        }
        if not by_upstream:
            continue
        join = tasks[n].policy.join
        if join is JoinMode.ALL_DONE:
            continue
        reachability[n] = reduce(
            _intersect_reachability if join is JoinMode.ALL_SUCCEEDED else _union_reachability, by_upstream.values()
        )
        for fork, outcomes in reachability[n].items():
            if not outcomes:
                named = " and ".join(
                    f"'{tasks[need].name}'"
                    for need, edge_reachability in by_upstream.items()
                    if fork in edge_reachability
                )
                message = (
                    f"the task would always be skipped: {named} are mutually exclusive branches of "
                    f"'{tasks[fork].name}'; to run after whichever branch is taken, set join: none_failed"
                )
                problems.append(ValidationProblem(tasks[n].task_path, message))
                reachability[n] = {}
                break
    return reachability


def are_mutually_exclusive(first: Reachability, second: Reachability) -> bool:
    """Return whether two tasks require contradictory outcomes of an upstream task, so that at most one can run."""
    return any(first[n].isdisjoint(second[n]) for n in first.keys() & second.keys())


def _get_edge_reachability(
    upstream: TaskSpec, n: int, condition: EdgeCondition | None, upstream_reachability: Reachability, forks: set[int]
) -> Reachability:
    """Return the outcomes that upstream tasks must have for one dependency to be satisfied."""
    if condition in (ON_ANY_PRODUCER, ON_NOT_FAILED):
        return {}
    outcomes = {n: _get_outcomes(upstream, condition)} if n in forks else {}
    return outcomes if condition == ON_SKIPPED else {**upstream_reachability, **outcomes}


def _get_outcomes(upstream: TaskSpec, condition: EdgeCondition | None) -> _Outcomes:
    if condition is not None and condition.cases:
        return frozenset(EdgeCondition("case", (case,)) for case in condition.cases)
    is_switch = upstream.kind is TaskKind.SWITCH
    succeeded = [EdgeCondition("case", (case,)) for case in _list_cases(upstream)] if is_switch else [ON_SUCCEEDED]
    if condition is None or condition in (ON_EACH, ON_FINISHED):
        return frozenset(succeeded)
    return frozenset([*succeeded, ON_FAILED] if condition == ON_DONE else [condition])


def _intersect_reachability(first: Reachability, second: Reachability) -> Reachability:
    return {**first, **second, **{n: first[n] & second[n] for n in first.keys() & second.keys()}}


def _union_reachability(first: Reachability, second: Reachability) -> Reachability:
    return {n: first[n] | second[n] for n in first.keys() & second.keys()}


def validate_finally_tasks(
    tasks: Sequence[TaskSpec], finally_tasks: Collection[str], edges: Sequence[TaskEdges]
) -> Iterator[ValidationProblem]:
    """Check that `finally` tasks depend only on each other, and that no other task depends on them."""
    if finally_tasks and all(task.policy.is_finally for task in tasks):
        yield ValidationProblem(("finally",), "all tasks are in finally; at least one must be a regular task")
    for task, task_edges in zip(tasks, edges, strict=True) if finally_tasks else ():
        is_finally = task.name in finally_tasks
        for need in task_edges:
            upstream_name = tasks[need].name
            if is_finally and upstream_name not in finally_tasks:
                message = (
                    "a finally task starts after all regular tasks have finished, "
                    f"so it cannot depend on '{upstream_name}'"
                )
                yield ValidationProblem(
                    task.task_path, f"{message}; use tasks.NAME.state in its when condition instead"
                )
            elif not is_finally and upstream_name in finally_tasks:
                yield ValidationProblem(
                    task.task_path,
                    f"cannot depend on the finally task '{upstream_name}'; add this task to finally too",
                )


class Ancestry:
    """Answers whether one task depends on another, directly or indirectly, in a graph without cycles."""

    def __init__(self, edges: Sequence[Collection[int]], max_steps: int = MAX_SEARCH_STEPS) -> None:
        self._edges = edges
        self._remaining_steps = max_steps
        self._answers: defaultdict[int, dict[int, bool]] = defaultdict(dict)

    @property
    def is_exhausted(self) -> bool:
        """Whether the searches have traversed too many edges."""
        return self._remaining_steps < 0

    @cached_property
    def _depths(self) -> dict[int, int]:
        depths: dict[int, int] = {}
        for n in TopologicalSorter(dict(enumerate(self._edges))).static_order():
            depths[n] = 1 + max(map(depths.__getitem__, self._edges[n]), default=0)
        return depths

    def is_before(self, first: int, other: int) -> bool:
        """Return whether `other` depends on `first`. Once there have been too many steps, the answer is always no."""
        if first in self._edges[other]:
            return True
        if not self._edges[other] or self.is_exhausted or self._depths[first] >= self._depths[other]:
            return False
        answers = self._answers[first]
        depth = self._depths[first]
        pending = [other]
        seen = {other}
        while pending:
            n = pending.pop()
            needs = self._edges[n]
            if answers.get(n) or first in needs:
                answers[other] = True
                return True
            if n not in answers:
                self._remaining_steps -= len(needs)
                new = [need for need in needs if need not in seen and self._depths[need] > depth]
                seen.update(new)
                pending += new
        answers.update(dict.fromkeys(seen, False))
        return False


_MAX_CYCLE_NAMES = 20
"""The maximum number of task names that an error message shows for a cycle."""


def find_cycle(needs: Sequence[Collection[int]]) -> list[int]:
    """Return the task numbers of a cycle, with the first repeated at the end, or an empty list if there is no cycle.

    `needs` holds the numbers of the upstream tasks of each task. The search is depth-first and does not use recursion.
    """
    sorter = TopologicalSorter[int](dict.fromkeys(range(len(needs)), ()))
    for n, upstream in enumerate(needs):
        for need in upstream:
            sorter.add(need, n)  # The edges are reversed, so that each task of the cycle needs the next one.
    try:
        sorter.prepare()
    except CycleError as error:
        return list(error.args[1])
    return []


def format_cycle(names: Sequence[str]) -> str:
    """Format a cycle for an error message. The middle of a long cycle is omitted."""
    half = _MAX_CYCLE_NAMES // 2
    return " → ".join(names if len(names) <= _MAX_CYCLE_NAMES else [*names[:half], "…", *names[-half:]])


def list_spec_templates(kind: TaskKind, spec: Mapping[str, Json], path: JsonPath) -> list[tuple[JsonPath, str]]:
    """Return the strings in a task spec that may be templates, with their paths."""
    found: list[tuple[JsonPath, str]] = []
    for name, value in spec.items():
        if kind is TaskKind.JOB and name in FILE_FIELDS:
            found += zip(((*path, *location) for location in list_file_locations(spec, name)), value, strict=True)
        elif name not in LITERAL_FIELDS[kind]:
            found += iter_strings(value, (*path, name))
    return found


_ITEM_FILE_PATTERN = re.compile(r"(?!(?:params|tasks|run)\.)[\w./-]{1,200}\.(?:txt|tsv|csv|jsonl|list)")


class TaskTemplateReferences(NamedTuple):
    """The names that a task's templates refer to, and the names that its `for_each` item sources refer to."""

    task: TemplateReferences
    items: TemplateReferences = NO_REFERENCES
    varies_by_attempt: bool = False
    """Whether the task uses `attempt` for more than its requests, which are no part of a cache key."""


def collect_references(
    task: TaskSpec, workflow: fields.WorkflowSpec, numbers: Mapping[str, int], problems: list[ValidationProblem]
) -> TaskTemplateReferences:
    """Return the names that a task's templates and expressions refer to. Invalid names are added to `problems`."""
    for_each = task.for_each
    variables = task.item_rule.names
    found = NO_REFERENCES
    varies = False
    for templates, extra_names in _iter_task_templates(task):
        used = _collect_template_references(task, templates, workflow, numbers, problems, *variables, *extra_names)
        found |= used
        varies = varies or (used.attempt and not all(_is_request(task, path) for path, _, _ in templates))
    if "cache" in task.data and varies:
        message = (
            "a cached task must be the same in every attempt; with cache, use attempt only in resources, timeout and "
            "target_options"
        )
        problems.append(ValidationProblem((*task.task_path, "cache"), message))
    if for_each is None or task.inherits_items:
        return TaskTemplateReferences(found, varies_by_attempt=varies)
    for_each_path = (*task.task_path, "for_each")
    if varies and "attempt" in for_each.matrix:
        message = "{{ attempt }} is the number of a task's attempt, and not this value; choose another name"
        problems.append(ValidationProblem((*for_each_path, "matrix", "attempt"), message))
    sources = [
        ((*for_each_path, "over"), for_each.over),
        *(((*for_each_path, "matrix", name), values) for name, values in for_each.matrix.items()),
    ]
    file = for_each.over
    if isinstance(file, str) and _ITEM_FILE_PATTERN.fullmatch(file):
        field = "json_lines" if file.endswith(".jsonl") else "table" if file.endswith("sv") else "lines"
        message = f"to use each line of a file as an item, write for_each: {{{field}: {file}}}"
        problems.append(ValidationProblem(for_each_path, message))
        return TaskTemplateReferences(found, varies_by_attempt=varies)
    items: list[_TemplateSource] = [
        (path, text, compile_template if text == for_each.glob else compile_expression)
        for path, text in sources
        if isinstance(text, str)
    ]
    items += [((*for_each_path, field), file, compile_template) for field, file in for_each.files]
    listed = iter_strings(for_each.templated_lists, for_each_path)
    items += [(path, text, compile_template) for path, text in listed if "{{" in text]
    return TaskTemplateReferences(found, _collect_template_references(task, items, workflow, numbers, problems), varies)


def _is_request(task: TaskSpec, path: JsonPath) -> bool:
    """Return whether a template is in one of the fields that say what a job asks of its target."""
    return task.kind is TaskKind.JOB and path[: len(task.spec_path) + 1] in [(*task.spec_path, n) for n in SIZED_FIELDS]


_TemplateSource = tuple[JsonPath, str, Callable[[str], Template]]


def list_free_names(task: TaskSpec) -> list[str]:
    """Return the names in a task's valid templates and expressions that can only be item variables."""
    found: set[str] = set()
    for templates, extra_names in _iter_task_templates(task):
        for _, text, compile_text in templates:
            with suppress(TemplateError):
                found |= compile_text(text).references.names.difference(extra_names)
    return sorted(found.difference(RESERVED_NAMES))


def list_inserted_names(task: TaskSpec) -> list[str]:
    """Return the item variables that are a whole template outside a task's paths, as `rate` is in `{{ rate }}`."""
    found: set[str] = set()
    for path, text in list_spec_templates(task.kind, task.spec, ()):
        with suppress(TemplateError):
            pieces = compile_template(text).pieces if "{{" in text and path[0] not in _PATH_FIELDS else ()
            found.update(piece.name for piece in pieces if isinstance(piece, nodes.Name))
    return sorted(found.difference(RESERVED_NAMES))


def _iter_task_templates(task: TaskSpec) -> Iterator[tuple[Sequence[_TemplateSource], Sequence[str]]]:
    """Yield groups of a task's templates and expressions, each with the extra names that are defined only there."""
    templates = list_spec_templates(task.kind, task.spec, task.spec_path)
    runtime_names = [name for field, name in (("awaits", "awaited"), ("defer", "defer_token")) if field in task.data]
    for path, text in templates:
        location = path[len(task.spec_path) :]
        if "{" not in text:
            continue
        if task.kind is TaskKind.JOB and can_use_job_variables(location):
            yield (
                [
                    (
                        path,
                        text,
                        partial(
                            compile_command_template, task.spec, location, has_auto_memory=bool(task.policy.auto_memory)
                        ),
                    )
                ],
                [*runtime_names, *JOB_VARIABLES],
            )
        elif task.kind is TaskKind.JOB and location[0] in SIZED_FIELDS:
            yield [(path, text, partial(compile_request_template, task.spec))], [*runtime_names, "inputs"]
        else:
            yield [(path, text, compile_template)], runtime_names
    for path, text in _iter_expressions(task):
        yield [(path, text, compile_expression)], () if path[2] == "when" else runtime_names
    if task.for_each is not None and task.for_each.key is not None:
        yield [((*task.task_path, "for_each", "key"), task.for_each.key, compile_expression)], ()
    for template in iter_data_templates(task.data):
        yield [((*task.task_path, *template.path), template.text, template.compile_text)], template.names


def _collect_template_references(
    task: TaskSpec,
    texts: Sequence[_TemplateSource],
    workflow: fields.WorkflowSpec,
    numbers: Mapping[str, int],
    problems: list[ValidationProblem],
    *extra_names: str,
) -> TemplateReferences:
    """Return the names that the templates refer to. `extra_names` are valid in addition to the standard names."""
    found = NO_REFERENCES
    for path, text, compile_text in texts:
        if len(problems) > MAX_PROBLEMS:
            break
        if error_text := get_statement_error(text):
            problems.append(ValidationProblem(path, error_text))
        elif "{{" in text or compile_text is compile_expression:
            try:
                references = compile_text(text).references
            except TemplateError as problem:
                problems.append(ValidationProblem(path, str(problem)))
                continue
            problems.extend(_find_unknown_names(references, path, workflow.params, numbers))
            problems.extend(
                ValidationProblem(path, format_unknown_name(name, extra_names))
                for name in sorted(references.names - {*extra_names})
            )
            problems.extend(find_misplaced_secrets(references.params, path, text, workflow.params, task))
            found |= references
    return found


def _iter_expressions(task: TaskSpec) -> Iterator[tuple[JsonPath, str]]:
    """Yield the expressions of a task that are written without braces, with their paths."""
    if task.when is not None:
        yield (*task.task_path, "when"), task.when
    if task.kind is TaskKind.SWITCH and task.spec:
        on = task.spec.get("on")
        if on is None:
            yield from (((*task.spec_path, "cases", text), text) for text in task.spec["cases"])
        else:
            yield (*task.spec_path, "on"), on


def _find_unknown_names(
    references: TemplateReferences, path: JsonPath, params: Mapping[str, Any], numbers: Mapping[str, int]
) -> list[ValidationProblem]:
    unknown_params = [
        ValidationProblem(path, f"params.{name}: the workflow has no such parameter", name, params)
        for name in sorted(references.params)
        if name not in params and name != "*"
    ]
    return unknown_params + [
        ValidationProblem(path, f"tasks.{name}: the workflow has no such task", name, numbers)
        for name in sorted(references.tasks)
        if name not in numbers
    ]


def build_edges(
    task: TaskSpec, references: TemplateReferences, workflow: fields.WorkflowSpec, numbers: Mapping[str, int],
    problems: list[ValidationProblem],
) -> TaskEdges:  # fmt: skip
    """Return the upstream tasks of a task in numerical order, each with the condition of its edge.

    A `finally` task can read the results of regular tasks without an edge, because they have all finished by then.
    """
    referenced = references.tasks
    states = references.states
    if task.policy.is_finally:
        referenced = referenced.intersection(workflow.finally_tasks)
        states = states.intersection(workflow.finally_tasks)
    elif references.run_status:
        message = f"run.{min(references.run_status)}: available only in finally tasks; add this task to finally"
        problems.append(ValidationProblem(task.task_path, message))
    found: dict[int, EdgeCondition | None] = {numbers[name]: None for name in referenced if name in numbers}
    for i, (name, condition) in enumerate(task.needs):
        need_path = (*task.task_path, "needs", i)
        if name in numbers:
            found[numbers[name]] = condition
            if condition is not None:
                problems.extend(validate_switch_cases(workflow.tasks[numbers[name]], condition, need_path))
        elif len(problems) <= MAX_PROBLEMS:
            problems.append(ValidationProblem(need_path, f"there is no task '{name}'", name, numbers))
    for name in sorted(states - {need.task for need in task.needs}):
        message = f"tasks.{name}.state: add '{name}' to needs, with the outcome to wait for: {{task: {name}, on: …}}"
        problems.append(ValidationProblem(task.task_path, message))
    return dict(sorted(found.items())) if len(found) > 1 else found


def get_guaranteed_edges(task: TaskSpec, edges: TaskEdges) -> TaskEdges:
    """Return the edges to the tasks that are guaranteed to have succeeded when this task starts."""
    if task.policy.join is not JoinMode.ALL_SUCCEEDED:
        return {}
    return {n: on for n, on in edges.items() if on is None or on.cases}


def add_waiting_edges(
    tasks: Sequence[TaskSpec],
    edges: Sequence[TaskEdges],
    numbers: Mapping[str, int],
    waits: Mapping[int, Collection[int]],
) -> tuple[list[TaskSpec], list[TaskEdges]]:
    """Make jobs wait for their `waits` and for the builds of their environments, without changing any join's result."""
    tasks = [*tasks]
    edges = [*edges]
    for n, task in enumerate(tasks):
        awaited = sorted(waits.get(n, ()))
        if task.environment:
            awaited.append(numbers[task.environment])
        if not awaited:
            continue
        if not edges[n] and task.policy.join is not JoinMode.ALL_SUCCEEDED:  # It would skip the job for these edges.
            policy = task.policy.model_copy(update={"join": JoinMode.ALL_SUCCEEDED})
            tasks[n] = replace(task, spec=dict(task.spec), policy=policy)
        edges[n] = {**edges[n], **dict.fromkeys(awaited, ON_FINISHED)}
    return tasks, edges


def find_cycle_problems(tasks: Sequence[TaskSpec], needs: Sequence[Collection[int]]) -> list[ValidationProblem]:
    """Return a problem if the dependencies contain a cycle, and otherwise an empty list."""
    cycle = find_cycle(needs)
    if not cycle:
        return []
    first = tasks[cycle[0]]
    if len({*cycle}) == 1 and first.for_each is not None:
        return [
            ValidationProblem(first.task_path, f"dependency cycle: the task depends on itself, {ITEM_CHAIN_ADVICE}")
        ]
    names = format_cycle([tasks[n].name for n in cycle])
    return [ValidationProblem(first.task_path, f"dependency cycle: {names}; remove one of these dependencies")]
