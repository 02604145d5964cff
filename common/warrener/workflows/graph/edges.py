"""The edges of a workflow: a task needs those that it names, and those whose ends its templates ask for."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from warrener.kinds import Kind
from warrener.rules.joins import OVER, Join
from warrener.values.json_text import Json
from warrener.values.problems import ENOUGH, Path, Problem, printable
from warrener.workflows.data.reading import texts_of
from warrener.workflows.fields import workflow as fields
from warrener.workflows.fields.params import Param, param_problems
from warrener.workflows.fields.repeat import FIRST
from warrener.workflows.fields.task_fields import WrittenTask
from warrener.workflows.graph.branches import Edges, unknown_case
from warrener.workflows.graph.circles import find_circle, shown_circle
from warrener.workflows.secrets import misplaced_secrets
from warrener.workflows.sections import LITERAL_FIELDS
from warrener.workflows.templates.expressions import unknown_name
from warrener.workflows.templates.filters import TemplateProblem
from warrener.workflows.templates.templates import (
    References,
    Template,
    compile_expression,
    compile_template,
    refused_block,
    texts,
)


def template_texts(kind: Kind, section: Mapping[str, Json], path: Path) -> list[tuple[Path, str]]:
    """Return the texts of a section that may be templates, with their places."""
    literal = LITERAL_FIELDS[kind]
    return [found for name, value in section.items() if name not in literal for found in texts(value, (*path, name))]


class AskedNames(NamedTuple):
    """The names that a task asks for, and those that the items of its `for_each` ask for."""

    task: References
    items: References = References()


def asked_by(
    task: WrittenTask, workflow: fields.WrittenWorkflow, numbers: Mapping[str, int], problems: list[Problem]
) -> AskedNames:
    """Return the names in the templates and expressions of a task; wrong ones become problems."""
    each = task.for_each
    own = (*FIRST,) if task.repeat is not None else () if each is None else (each.name,)
    found = References()
    for some, more in _texts_of(task):
        found |= _names_in(some, workflow, numbers, problems, *own, *more)
    problems.extend(_wrong_changes(task, found, workflow.params))
    if "cache" in task.data and (found.attempt or task.policy.retry.change):
        says = "its text differs from attempt to attempt, and its key cannot; leave out attempt and retry.change"
        problems.append(Problem((*task.place, "cache"), says))
    if each is None:
        return AskedNames(found)
    place = (*task.place, "for_each")
    sources = [((*place, "over"), each.over), *(((*place, "matrix", name), one) for name, one in each.matrix.items())]
    items: list[_Text] = [(path, text, compile_expression) for path, text in sources if isinstance(text, str)]
    items += [((*place, field), file, compile_template) for field, file in each.files.items()]
    listed = texts(each.lists_with_templates, place)
    items += [(path, text, compile_template) for path, text in listed if "{{" in text]
    return AskedNames(found, _names_in(items, workflow, numbers, problems))


_Text = tuple[Path, str, Callable[[str], Template]]


def _texts_of(task: WrittenTask) -> Iterator[tuple[Sequence[_Text], Sequence[str]]]:
    """Yield the templates and expressions of a task, with the names that only these know."""
    templates = template_texts(task.kind, task.section, task.path)
    late = [name for field, name in (("awaits", "awaited"), ("defer", "defer_token")) if field in task.data]
    yield [(path, text, compile_template) for path, text in templates if "{" in text], late
    for path, text in _expressions(task):
        yield [(path, text, compile_expression)], () if path[2] == "when" else late
    if task.repeat is not None and task.repeat.until is not None:
        yield [((*task.place, "repeat", "until"), task.repeat.until, compile_expression)], ["output"]
    if task.for_each is not None and task.for_each.key is not None:
        yield [((*task.place, "for_each", "key"), task.for_each.key, compile_expression)], ()
    for one in texts_of(task.data):
        yield [((*task.place, *one.path), one.text, one.compiled)], one.names


def _names_in(
    texts: Sequence[_Text], workflow: fields.WrittenWorkflow, numbers: Mapping[str, int], problems: list[Problem],
    *more: str,
) -> References:  # fmt: skip
    """Return the names that templates and expressions ask for; `more`: names that exist besides the usual ones."""
    found = References()
    for path, text, compiled in texts:
        if len(problems) > ENOUGH:
            break
        if refusal := refused_block(text):
            problems.append(Problem(path, refusal))
        elif "{{" in text or compiled is compile_expression:
            try:
                asks = compiled(text).asks
            except TemplateProblem as problem:
                problems.append(Problem(path, str(problem)))
                continue
            problems.extend(_unknown_names(asks, path, workflow.params, numbers))
            problems.extend(Problem(path, unknown_name(name, more)) for name in sorted(asks.names - {*more}))
            problems.extend(misplaced_secrets(asks.params, path, text, workflow.params))
            found |= asks
    return found


def _expressions(task: WrittenTask) -> Iterator[tuple[Path, str]]:
    """Yield the bare expressions of a task, with their places."""
    if task.when is not None:
        yield (*task.place, "when"), task.when
    if task.kind is Kind.SWITCH and task.section:
        on = task.section.get("on")
        if on is None:
            yield from (((*task.path, "cases", text), text) for text in task.section["cases"])
        else:
            yield (*task.path, "on"), on


def _wrong_changes(task: WrittenTask, asks: References, params: Mapping[str, Param]) -> Iterator[Problem]:
    """Yield the problems of the parameters that change from try to try."""
    for cause, values in task.policy.retry.change.items():
        for name, value in values.items():
            path = (*task.place, "retry", "change", cause, name)
            if name not in params:
                yield Problem(path, "the workflow has no such parameter", name, params)
            elif asks.params.isdisjoint({name, "*"}):
                yield Problem(path, f"no template of the task uses params.{name}: the next try would be like the last")
            else:
                yield from param_problems(params[name], value, path)


def _unknown_names(
    asks: References, path: Path, params: Mapping[str, Any], numbers: Mapping[str, int]
) -> list[Problem]:
    strange = [
        Problem(path, f"params.{name}: the workflow has no such parameter", name, params)
        for name in sorted(asks.params)
        if name not in params and name != "*"
    ]
    return strange + [
        Problem(path, f"tasks.{name}: the workflow has no such task", name, numbers)
        for name in sorted(asks.tasks)
        if name not in numbers
    ]


def edges_of(
    task: WrittenTask, asks: References, workflow: fields.WrittenWorkflow, numbers: Mapping[str, int],
    problems: list[Problem],
) -> Edges:  # fmt: skip
    """Return the tasks that a task needs, by their numbers in order, each with the condition of its edge.

    A task of `finally` reads the tasks before it without an edge: they have ended, in whatever way.
    """
    awaited, states = asks.tasks, asks.states
    if task.for_each is not None and (maker := task.for_each.made_by) is not None:
        awaited = awaited | {maker}
        if maker not in numbers:
            says = f"there is no task '{printable(maker)}'"
            problems.append(Problem((*task.place, "for_each", "made_by"), says, maker, numbers))
    if task.policy.closes:
        awaited, states = awaited.intersection(workflow.closing), states.intersection(workflow.closing)
    elif asks.so_far:
        says = f"run.{min(asks.so_far)}: only a task of finally knows how its run went; name this one in finally"
        problems.append(Problem(task.place, says))
    found: dict[int, str | None] = {numbers[name]: None for name in awaited if name in numbers}
    for i, (name, condition) in enumerate(task.needs):
        place = (*task.place, "needs", i)
        if name in numbers:
            found[numbers[name]] = condition
            if condition is not None:
                problems.extend(unknown_case(workflow.tasks[numbers[name]], condition, place))
        elif len(problems) <= ENOUGH:
            problems.append(Problem(place, f"there is no task '{name}'", name, numbers))
    for name in sorted(states - {task.of, *(need.task for need in task.needs)}):
        says = (
            f"tasks.{name}.state: add '{name}' to needs, and say which of its ends are meant: {{task: {name}, on: …}}"
        )
        problems.append(Problem(task.place, says))
    return dict(sorted(found.items())) if len(found) > 1 else found


def with_neutral_adder(task: WrittenTask, edges: Edges, numbers: Mapping[str, int]) -> Edges:
    """Return the edges of a task, so that the task which added it does not satisfy a join over its other needs."""
    adder = numbers.get(task.added_by or "")
    if adder is None or adder not in edges or len(edges) == 1 or task.policy.join not in (Join.ANY, Join.NONE_FAILED):
        return edges
    return {**edges, adder: OVER}


def circle_among(tasks: Sequence[WrittenTask], needs: Sequence[Collection[int]]) -> list[Problem]:
    """Return the problem of tasks that need one another in a circle; none without one."""
    circle = find_circle(needs)
    if not circle:
        return []
    names = shown_circle([tasks[n].name for n in circle])
    return [Problem(tasks[circle[0]].place, f"needs itself in a circle: {names}; remove one of these needs")]
