"""Orders the jobs that declare the same output, if it is not known beforehand whether both of them will run.

Without conditions, `file_conflicts.py` refuses such jobs. With `when`, they are usually alternatives, but nothing keeps
both conditions from being true. Parameters may also make two paths equal. The later job then waits for the earlier one,
as in a shell script, and its worker refuses it if it would drop the other's files.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import chain, combinations, product
from typing import NamedTuple

from jinja2 import nodes

from warrener.model.task_kinds import TaskKind
from warrener.scheduling.critical_paths import find_downstream
from warrener.workflows.planning.graph import Ancestry, TaskEdges, are_mutually_exclusive, compute_reachability
from warrener.workflows.planning.path_patterns import PathIndex, PathParser, PathPattern, has_unknowns
from warrener.workflows.spec.declared_paths import list_declared_paths
from warrener.workflows.spec.task import TaskSpec
from warrener.workflows.templates.compiler import compile_expression
from warrener.workflows.templates.filters import check_cpu_limit


class _Comparison(NamedTuple):
    """A condition of the form `subject == value`, or its negation."""

    subject: str
    value: object
    is_equal: bool


def order_shared_outputs(
    tasks: Sequence[TaskSpec], edges: Sequence[TaskEdges], parser: PathParser
) -> dict[int, set[int]]:
    """Return the further jobs that each job must wait for, given the `edges` of a graph without cycles."""
    order = Ancestry(edges)
    pairs = [
        (first, later)
        for first, later in dict.fromkeys(_iter_sharing_pairs(tasks, parser))
        if tasks[first].policy.is_finally == tasks[later].policy.is_finally
        if not (order.is_before(first, later) or order.is_before(later, first))
        if not _are_alternatives(tasks[first], tasks[later])
    ]
    reachability = compute_reachability(tasks, edges, []) if pairs else None
    added = defaultdict[int, set[int]](set)
    for first, later in pairs:
        check_cpu_limit()
        if reachability is not None and are_mutually_exclusive(reachability[first], reachability[later]):
            continue
        if later not in find_downstream({first}, lambda n: [*edges[n], *added.get(n, ())]):
            added[later].add(first)
    return dict(added)


def _iter_sharing_pairs(tasks: Sequence[TaskSpec], parser: PathParser) -> Iterator[tuple[int, int]]:
    """Yield the jobs with a common output in their written order. A directory comes before the paths inside it."""
    # The jobs without a condition that spell a path alike form one group. They are known to be ordered.
    groups = defaultdict[PathPattern, dict[str | int, list[int]]](dict)
    for n, task in enumerate(tasks):
        for path in list_declared_paths(task, "outputs") if task.kind is TaskKind.JOB else ():
            for pattern in parser.parse(path.text, task.item_rule.variables):
                groups[pattern].setdefault(path.text if task.when is None else n, []).append(n)
    index = PathIndex(groups)
    for pattern, writers in groups.items():
        check_cpu_limit()
        inside = (one for one in index.iter_candidates(pattern) if _may_replace(pattern, one))
        inner_writers = [n for one in inside for group in groups[one].values() for n in group]
        equal = (sorted(pair) for some, others in combinations(writers.values(), 2) for pair in product(some, others))
        for first, later in chain(equal, product(chain(*writers.values()), inner_writers)):
            has_condition = tasks[first].when is not None or tasks[later].when is not None
            if first != later and (has_condition or not has_unknowns(pattern)):
                yield first, later


def _may_replace(outer: PathPattern, inner: PathPattern) -> bool:
    """Return whether an output is inside a directory that another one names, or whose last part is `*`."""
    prefix = (*outer[:-1],) if (*outer[-2:],) == ("/", "*") else (*outer, "/")
    is_deeper = inner.count("/") > outer.count("/")
    return is_deeper and (*inner[: len(prefix)],) == prefix


def _are_alternatives(first: TaskSpec, other: TaskSpec) -> bool:
    """Return whether two conditions plainly exclude each other. Maps with such conditions need not take turns."""
    if first.when is None or other.when is None:
        return False
    one = _parse_comparison(compile_expression(first.when).pieces[0])
    another = _parse_comparison(compile_expression(other.when).pieces[0])
    if one.subject != another.subject:
        return False
    if one.value == another.value:
        return one.is_equal != another.is_equal
    return one.is_equal and another.is_equal


def _parse_comparison(condition: object) -> _Comparison:
    match condition:
        case nodes.Not(node=negated):
            found = _parse_comparison(negated)
            return found._replace(is_equal=not found.is_equal)
        case nodes.Compare(
            expr=subject, ops=[nodes.Operand(op="eq" | "ne" as operator, expr=nodes.Const() as constant)]
        ):
            return _Comparison(repr(subject), constant.value, is_equal=operator == "eq")
    return _Comparison(repr(condition), value=True, is_equal=True)
