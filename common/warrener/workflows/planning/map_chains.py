"""Finds the tasks that run for the items of another task, and gives them that task's `for_each`.

A task without a `for_each` of its own takes over the items of a map if it depends on the map with `each: true`, or if
one of its inputs is an output of the map and uses the same item variable. This is decided before any other dependency,
because the task's templates cannot be validated until its variables are known.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from warrener.core.task_kinds import TaskKind
from warrener.core.validation_messages import JsonPath, ValidationProblem, format_name
from warrener.scheduling.joins import ON_EACH, JoinMode
from warrener.workflows.planning.path_patterns import (
    ItemScope,
    PathIndex,
    PathParser,
    PathPattern,
    compare_paths,
    is_same_item,
)
from warrener.workflows.spec.control_flow import ForEachSpec
from warrener.workflows.spec.declared_paths import DeclaredPath, list_declared_paths
from warrener.workflows.spec.task import TaskSpec
from warrener.workflows.templates import TEMPLATE_OPEN
from warrener.workflows.templates.compiler import compile_template
from warrener.workflows.templates.filters import TemplateError, check_cpu_limit

_NOT_INHERITED: Final = {"key": None, "max_parallel": None, "tolerate": 0, "on_failure": "wait"}


def describe_unexplained_item(text: str) -> str:
    """Return the error message for an input that uses an item variable although the task has no items."""
    return (
        f"{text[:200]} uses an item variable, but the task has no for_each, and no earlier task with for_each writes "
        "this path; give the task a for_each, or write the path exactly as in the outputs of that task"
    )


def inherit_items(tasks: Sequence[TaskSpec], problems: list[ValidationProblem]) -> tuple[TaskSpec, ...]:
    """Return the tasks, with a `for_each` for each one that runs for the items of another task."""
    return _ChainBuilder(tasks, problems).build()


class _ChainBuilder:
    """Passes items downstream, starting from the tasks that have their own `for_each`."""

    def __init__(self, tasks: Sequence[TaskSpec], problems: list[ValidationProblem]) -> None:
        self._tasks, self._problems = list(tasks), problems
        self._maps = [n for n, task in enumerate(tasks) if task.for_each is not None]
        variables = {name for task in tasks if task.for_each is not None for name in task.for_each.variables}
        self._scope, self._parser = ItemScope(0, frozenset({"item", *variables})), PathParser(None)
        self._explicit: defaultdict[str, list[int]] = defaultdict(list)
        self._readers: defaultdict[PathPattern, list[tuple[int, DeclaredPath]]] = defaultdict(list)
        self._unexplained: dict[int, tuple[DeclaredPath, str]] = {}
        self._first_followed: dict[int, str] = {}
        for n, task in enumerate(tasks):
            followed = [need.task for need in task.needs if need.condition == ON_EACH]
            for name in followed:
                self._explicit[name].append(n)
            if task.for_each is None and not followed:
                self._add_reader(n, task)
        self._index = PathIndex(self._readers)

    def _add_reader(self, n: int, task: TaskSpec) -> None:
        for path in list_declared_paths(task, "inputs"):
            try:
                names = compile_template(path.text).references.names if TEMPLATE_OPEN in path.text else frozenset()
            except TemplateError:
                continue  # This is reported when the templates are validated.
            if used := names & self._scope.variables:
                self._unexplained.setdefault(n, (path, min(used)))
                for pattern in self._parser.parse(path.text, self._scope):
                    self._readers[pattern].append((n, path))

    def build(self) -> tuple[TaskSpec, ...]:
        self._pass_downstream(self._maps if self._explicit or self._readers else [])
        for n, (path, variable) in self._unexplained.items():
            if self._tasks[n].for_each is None:
                self._problems.append(ValidationProblem(path.location, describe_unexplained_item(path.text)))
                # With placeholder items, the task and those that follow it are not reported again.
                self._inherit(n, ForEachSpec.model_validate({"as": variable}))
                self._pass_downstream([n])
        for task in self._tasks if self._explicit else ():
            for n in self._explicit.pop(task.name, ()):  # An unknown name is reported with the other dependencies.
                message = f"'{format_name(task.name)}' has no for_each; remove each"
                self._problems.append(ValidationProblem((*self._tasks[n].task_path, "needs"), message))
        return tuple(self._tasks)

    def _pass_downstream(self, maps: Sequence[int]) -> None:
        pending = [*maps]
        for upstream in map(self._tasks.__getitem__, pending):  # The list grows while it is being traversed.
            check_cpu_limit()
            assert upstream.for_each is not None
            for n, location in self._iter_followers(upstream):
                task = self._tasks[n]
                if message := self._get_error(n, upstream):
                    self._problems.append(ValidationProblem(location, message))
                if task.for_each is None:
                    self._first_followed[n] = upstream.name
                    self._inherit(n, upstream.for_each)
                    pending.append(n)

    def _iter_followers(self, upstream: TaskSpec) -> Iterator[tuple[int, JsonPath]]:
        for n in self._explicit.pop(upstream.name, ()):
            yield n, (*self._tasks[n].task_path, "needs")
        for output in list_declared_paths(upstream, "outputs") if self._readers else ():
            for written in self._parser.parse(output.text, self._scope):
                for read in self._index.iter_candidates(written):
                    if is_same_item(read, written) and compare_paths(read, written):
                        yield from ((n, path.location) for n, path in self._readers[read])

    def _get_error(self, n: int, upstream: TaskSpec) -> str | None:
        task, name = self._tasks[n], format_name(upstream.name)
        is_single = task.kind in (TaskKind.SWITCH, TaskKind.APPROVE) or task.policy.generates_tasks or task.repeat
        if is_single or (task.for_each is not None and not task.inherits_items):
            return (
                f"the task runs for each item of '{name}', so it cannot have for_each, "
                "repeat or generates_tasks, or be a switch"
            )
        if task.policy.join is JoinMode.ANY and len(task.needs) > 1:
            return f"with join: any, the task could start before '{name}' has any items; use another join"
        if n in self._first_followed and task.for_each and upstream.for_each:
            first = format_name(self._first_followed[n])
            if task.for_each.source_key != upstream.for_each.source_key:
                return (
                    f"the task would run for the items of both '{first}' and '{name}', which have different for_each; "
                    "give it a for_each of its own"
                )
        return None

    def _inherit(self, n: int, for_each: ForEachSpec) -> None:
        task = self._tasks[n]
        inherited = for_each.model_copy(update=_NOT_INHERITED)
        self._tasks[n] = replace(task, spec=dict(task.spec), for_each=inherited, inherits_items=True)
