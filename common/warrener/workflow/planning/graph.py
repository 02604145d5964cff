"""The edges of a workflow: a task needs those that it names, and those whose ends its templates ask for.

Branches: cases that a switch does not have, and joins that would always be skipped.

Circles among the needs of tasks: no task of a circle could ever start.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from functools import reduce
from graphlib import TopologicalSorter
from typing import Any, NamedTuple

from warrener.core.json_utils import Json
from warrener.core.kinds import Kind
from warrener.core.validation import ENOUGH, Path, Problem, printable
from warrener.scheduling.joins import CASE, EACH, OVER, SUCCEEDED, Join
from warrener.workflow.spec import workflow as fields
from warrener.workflow.spec.control_flow import FIRST
from warrener.workflow.spec.data import texts_of
from warrener.workflow.spec.kinds import LITERAL_FIELDS
from warrener.workflow.spec.params import Param, param_problems
from warrener.workflow.spec.secrets import misplaced_secrets
from warrener.workflow.spec.task import WrittenTask
from warrener.workflow.templates.compiler import (
    References,
    Template,
    compile_expression,
    compile_template,
    refused_block,
    texts,
)
from warrener.workflow.templates.evaluator import unknown_name
from warrener.workflow.templates.filters import TemplateProblem

Edges = Mapping[int, str | None]
"""The tasks that a task needs, by their numbers, each with the condition of its edge."""

_Outcomes = frozenset[str]
Ways = Mapping[int, _Outcomes]
"""The ways of a run on which a task can run: the possible outcomes of tasks, by their numbers. Absent: any outcome."""

_MOST_WORK = 2_000_000
"""Beyond so many outcomes times edges a workflow is not examined: a join that never runs does no harm."""


def unknown_case(needed: WrittenTask, condition: str, place: Path) -> Iterator[Problem]:
    """Yield the problems of an edge that waits for a case which its switch does not have."""
    on, _, cases = condition.partition(":")
    if on != CASE or not needed.section:
        return
    if needed.kind is not Kind.SWITCH:
        yield Problem(
            place, f"'{needed.name}' has no cases, because it is no switch; write on: succeeded, failed or done"
        )
        return
    names = _cases_of(needed)
    for case in cases.split(","):
        if case not in names:
            yield Problem(place, f"the switch '{needed.name}' has no case '{case[:80]}'", case, names)


def _cases_of(switch: WrittenTask) -> list[str]:
    default = switch.section.get("default")
    return list(dict.fromkeys([*switch.section["cases"].values(), *([default] if default else [])]))


def ways_of(tasks: Sequence[WrittenTask], edges: Sequence[Edges], problems: list[Problem]) -> Sequence[Ways] | None:
    """Return the ways on which each task can run; None if there are too many.

    A task whose needs exclude one another, so that it would always be skipped, adds a problem. `edges` has no circles.
    """
    forks = {need for own in edges for need, condition in own.items() if condition is not None}
    ways: list[Ways] = [{} for _ in tasks]
    if not forks:
        return ways
    if len(forks) * sum(map(len, edges)) > _MOST_WORK:
        return None
    for n in TopologicalSorter(dict(enumerate(edges))).static_order():
        each = {need: _way(tasks[need], need, condition, ways[need], forks) for need, condition in edges[n].items()}
        if not each:
            continue
        how = tasks[n].policy.join
        if how is Join.ALL_DONE:
            continue
        ways[n] = reduce(_both if how is Join.ALL_SUCCEEDED else _either, each.values())
        for fork, outcomes in ways[n].items():
            if not outcomes:
                named = " and ".join(f"'{tasks[need].name}'" for need, way in each.items() if fork in way)
                says = (
                    f"it would always be skipped: of {named} one at most goes on, as '{tasks[fork].name}' decides; to"
                    " go on after whichever it was, write join: none_failed"
                )
                problems.append(Problem(tasks[n].place, says))
                ways[n] = {}
                break
    return ways


def exclude_one_another(one: Ways, other: Ways) -> bool:
    """Tell whether of two tasks only one can run."""
    return any(one[n].isdisjoint(other[n]) for n in one.keys() & other.keys())


def _way(needed: WrittenTask, n: int, condition: str | None, its_ways: Ways, forks: set[int]) -> Ways:
    """Return the ways on which an edge is kept."""
    own = {n: _outcomes(needed, condition)} if n in forks else {}
    return own if condition == "skipped" else {**its_ways, **own}


def _outcomes(needed: WrittenTask, condition: str | None) -> _Outcomes:
    on, _, cases = (SUCCEEDED if condition in (None, EACH) else condition).partition(":")
    if on == CASE:
        return frozenset(f"{CASE}:{case}" for case in cases.split(","))
    succeeded = [f"{CASE}:{case}" for case in _cases_of(needed)] if needed.kind is Kind.SWITCH else [SUCCEEDED]
    return frozenset({SUCCEEDED: succeeded, "done": [*succeeded, "failed"]}.get(on, [on]))


def _both(one: Ways, other: Ways) -> Ways:
    return {**one, **other, **{n: one[n] & other[n] for n in one.keys() & other.keys()}}


def _either(one: Ways, other: Ways) -> Ways:
    return {n: one[n] | other[n] for n in one.keys() & other.keys()}


def wrong_closing(tasks: Sequence[WrittenTask], closing: Collection[str], edges: Sequence[Edges]) -> Iterator[Problem]:
    """Yield the problems of the tasks for the end of a run: they need each other only, and no other task needs them."""
    if closing and len(closing) == len(tasks):
        yield Problem(("finally",), "every task is for the end of the run; at least one has to come before")
    for task, own in zip(tasks, edges, strict=True) if closing else ():
        ends = task.name in closing
        for need in own:
            other = tasks[need].name
            if ends and other not in closing:
                says = f"it is in finally, and begins once all others have ended: it cannot need '{other}' besides"
                yield Problem(task.place, f"{says}; read tasks.NAME.state in its when")
            elif not ends and other in closing:
                yield Problem(
                    task.place, f"it needs '{other}', which begins after all others: put it into finally, too"
                )


_NAMED = 20
"""How many tasks of a circle a sentence names."""


def find_circle(needs: Sequence[Collection[int]]) -> list[int]:
    """Return the tasks of a circle, the first one again at the end; nothing if there is none.

    `needs` holds, for each task, the numbers of the tasks that it needs. A depth-first walk without recursion.
    """
    done = [False] * len(needs)
    for start in range(len(needs)):
        way: list[int] = []
        on_way: set[int] = set()
        steps = [(start, True)]
        while steps:
            n, entering = steps.pop()
            if not entering:
                on_way.discard(way.pop())
                done[n] = True
            elif n in on_way:
                return [*way[way.index(n) :], n]
            elif not done[n]:
                way.append(n)
                on_way.add(n)
                steps.append((n, False))
                steps.extend((need, True) for need in needs[n])
    return []


def shown_circle(names: Sequence[str]) -> str:
    """Write a circle for people; a long one by both ends."""
    half = _NAMED // 2
    return " → ".join(names if len(names) <= _NAMED else [*names[:half], "…", *names[-half:]])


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
