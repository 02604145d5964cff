"""The limits of one run: names with templates, limits that the run keeps, and its key of `concurrency`."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace

from warrener.errors import InvalidWorkflow
from warrener.lanes import Lane, lane_in, limits_in, line_of, site_in
from warrener.rules.limits import MOST_LIMITS, NAME, QUOTA, RUN, Use, uses_of, written
from warrener.values.json_text import Json
from warrener.values.problems import Path, Problem, sentences, show
from warrener.workflows.planning import ParsedTask, TaskPlan
from warrener.workflows.templates.filters import Budget, Effort
from warrener.workflows.templates.templates import render

_LONGEST_KEY = 200


def with_uses(line: Lane, more: Iterable[Use]) -> Lane:
    """Return a line with more limits, in place of those with the same names."""
    uses = {use.name: use for use in (*uses_of(limits_in(line)), *more)}
    return line_of(lane_in(line), written(uses.values()), site_in(line))


def with_limits(tasks: Sequence[TaskPlan], known: Mapping[str, Json], work: Effort) -> tuple[TaskPlan, ...]:
    """Fill in the names of limits; raises InvalidWorkflow.

    A task that names one of the limits which its run keeps takes all of these. So the run never waits for itself, and
    two runs never keep half of them each.
    """
    firsts = {(task.lane, task.open_limits): task.name for task in reversed(tasks)}
    lines = {
        (line, uses): with_uses(line, [_named(use, known, work, ("tasks", name, "limits")) for use in uses])
        for (line, uses), name in firsts.items()
    }
    every = sorted(use for line in lines.values() for use in uses_of(limits_in(line)))
    names = {use.name for use in every if use.keep == RUN}
    if len(names) > MOST_LIMITS:
        raise InvalidWorkflow([f"tasks: a run keeps at most {MOST_LIMITS} limits"])
    kept = {use.name: use._replace(keep=RUN) for use in every if use.name in names}  # the heaviest of each
    for key, line in lines.items():
        if any(use.name in names for use in uses_of(limits_in(line))):
            lines[key] = with_uses(line, kept.values())
    return tuple(replace(task, lane=lines[task.lane, task.open_limits]) for task in tasks)


def cached_behind_kept(tasks: Sequence[ParsedTask]) -> Iterator[Problem]:
    """Yield the cached tasks whose leader could wait for a limit that the run of a follower keeps."""
    cached = [task.plan for task in tasks if any("cache" in part for part in task.data.values())]
    kept = {use.name for task in tasks for use in _uses(task.plan) if use.keep == RUN} if cached else set()
    for task in cached:
        for name in sorted(kept & {use.name for use in _uses(task)})[:1]:
            says = f"a run that keeps the limit {name} could wait for a leader that needs it; write keep: task"
            yield Problem(("tasks", task.name, "cache"), says)


def _uses(task: TaskPlan) -> tuple[Use, ...]:
    return (*uses_of(limits_in(task.lane)), *task.open_limits)


def _named(use: Use, known: Mapping[str, Json], work: Effort, path: Path) -> Use:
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
