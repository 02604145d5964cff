"""The limits of one run: names with templates, and its key of `concurrency`."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace

from warrener.errors import InvalidWorkflow
from warrener.lanes import Lane, lane_in, limits_in, line_of, site_in
from warrener.rules.limits import NAME, QUOTA, Use, uses_of, written
from warrener.values.json_text import Json
from warrener.values.problems import Path, Problem, sentences, show
from warrener.workflows.planning import TaskPlan
from warrener.workflows.templates.filters import Budget, Effort
from warrener.workflows.templates.templates import render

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
