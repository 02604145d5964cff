"""Refuses a task whose output directory would replace the files that another task of its run has put there.

An output directory replaces an earlier one as a whole, so a job must get the earlier files as inputs in order to keep
them. Only certain losses are reported here. A path without a final `/` may be a file, for example. The job worker
checks the other cases when the files are known.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import islice
from typing import NamedTuple

from warrener.formats.validation_messages import ValidationProblem
from warrener.model.task_kinds import TaskKind
from warrener.scheduling.joins import ON_EACH
from warrener.workflows.planning.graph import (
    Ancestry,
    TaskEdges,
    are_mutually_exclusive,
    compute_reachability,
    get_guaranteed_edges,
)
from warrener.workflows.planning.path_patterns import (
    Overlap,
    PathIndex,
    PathParser,
    PathPattern,
    compare_paths,
    has_unknowns,
)
from warrener.workflows.spec.declared_paths import DeclaredPath, list_declared_paths
from warrener.workflows.spec.task import TaskSpec
from warrener.workflows.spec.task_kinds import prefers_project_dir
from warrener.workflows.templates import TEMPLATE_OPEN

_MAX_COMPARISONS = 200_000
"""What is not found within this many pairs of outputs is left to the job worker."""


class _Output(NamedTuple):
    n: int
    path: DeclaredPath
    pattern: PathPattern


def find_replaced_directories(tasks: Sequence[TaskSpec], edges: Sequence[TaskEdges]) -> Iterator[ValidationProblem]:
    """Yield a problem for each output directory that would drop files of another task, or of another item."""
    parser = PathParser(None)
    outputs = [
        _Output(n, path, pattern)
        for n, task in enumerate(tasks)
        for path in list_declared_paths(task, "outputs")
        for pattern in parser.parse(path.text, task.item_rule.variables)
    ]
    for output in outputs:
        if _is_shared_by_items(tasks[output.n], output):
            message = f"every item would replace {output.path.text[:200]} as a whole; give each its own directory"
            yield ValidationProblem(output.path.location, message)
    pairs = [pair for pair in islice(_iter_candidates(outputs), _MAX_COMPARISONS) if _contains(*pair)]
    if not pairs:
        return
    order = _TaskOrder(tasks, edges)
    reported = set[_Output]()
    for outer, inner in pairs:
        task = tasks[outer.n]
        other = tasks[inner.n]
        if task.kind is not TaskKind.JOB or outer in reported or inner.path.text in other.spec.get("temporary", ()):
            continue
        if _is_in_project(task) and _is_in_project(other):
            continue
        name = outer.path.text[:200]
        if order.has_succeeded_before(inner.n, outer.n) and not _may_get(task, inner.pattern, parser):
            advice = f"list {name} in inputs too, or give each task its own outputs"
        elif order.run_in_any_order(outer.n, inner.n):  # This is no race if `max_parallel` is 1.
            advice = f"add '{other.name}' to needs and {name} to inputs"
        else:
            continue
        reported.add(outer)
        loss = f"{name} is replaced as a whole, which would drop what '{other.name}' has written there"
        yield ValidationProblem(outer.path.location, f"{loss}; {advice}")


class _TaskOrder:
    """Answers how two tasks are ordered. Each answer is no if the graph is too large to tell."""

    def __init__(self, tasks: Sequence[TaskSpec], edges: Sequence[TaskEdges]) -> None:
        self._tasks = tasks
        self._order = Ancestry(edges)
        self._success_order = Ancestry([*map(_list_succeeded, tasks, edges)])
        self._reachability = compute_reachability(tasks, edges, [])

    def has_succeeded_before(self, first: int, other: int) -> bool:
        return self._success_order.is_before(first, other)

    def run_in_any_order(self, n: int, m: int) -> bool:
        """Return whether both tasks run, and neither waits for the other."""
        first = self._tasks[n]
        other = self._tasks[m]
        if first.when is not None or other.when is not None or first.policy.is_finally != other.policy.is_finally:
            return False
        if self._order.is_before(n, m) or self._order.is_before(m, n) or self._order.is_exhausted:
            return False
        reachability = self._reachability
        return reachability is not None and not are_mutually_exclusive(reachability[n], reachability[m])


def _is_in_project(task: TaskSpec) -> bool:
    return task.kind is TaskKind.JOB and prefers_project_dir(task.spec.get("workdir"), task.spec.get("function"))


def _is_shared_by_items(task: TaskSpec, output: _Output) -> bool:
    if task.kind is not TaskKind.JOB or task.for_each is None or task.for_each.group_by == () or task.when is not None:
        return False
    has_one_item = isinstance(task.for_each.over, (list, tuple)) and len(task.for_each.over) <= 1
    is_fixed_directory = output.path.text.endswith("/") and not has_unknowns(output.pattern)
    return is_fixed_directory and TEMPLATE_OPEN not in output.path.text and not (has_one_item or _is_in_project(task))


def _iter_candidates(outputs: Sequence[_Output]) -> Iterator[tuple[_Output, _Output]]:
    by_pattern = defaultdict[PathPattern, list[_Output]](list)
    for output in outputs:
        by_pattern[output.pattern].append(output)
    index = PathIndex(by_pattern)
    for outer in (output for output in outputs if "*" not in output.pattern):
        for pattern in index.iter_candidates(outer.pattern):
            yield from ((outer, inner) for inner in by_pattern[pattern])


def _contains(outer: _Output, inner: _Output) -> bool:
    """Return whether an output is certainly a directory, and has the output of another task."""
    if outer.n == inner.n:
        return False
    if outer.pattern == inner.pattern:
        return outer.path.text.endswith("/") or inner.path.text.endswith("/")
    return (*inner.pattern[: len(outer.pattern) + 1],) == (*outer.pattern, "/")


def _list_succeeded(task: TaskSpec, edges: TaskEdges) -> list[int]:
    """Return the upstream tasks that have succeeded when a task starts, or whose items have for its items."""
    return [*get_guaranteed_edges(task, edges), *(n for n, condition in edges.items() if condition == ON_EACH)]


def _may_get(task: TaskSpec, output: PathPattern, parser: PathParser) -> bool:
    """Return whether a job may get the files of an upstream output."""
    inputs = list_declared_paths(task, "inputs")
    if not inputs:
        return not _is_in_project(task)
    for path in inputs:
        for pattern in parser.parse(path.text, task.item_rule.variables):
            is_parameter = not isinstance(pattern, str) and len(pattern) == 1  # It may be a list of any paths.
            if is_parameter or compare_paths(pattern, output) is not Overlap.NONE:
                return True
    return False
