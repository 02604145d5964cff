"""Detects file races, in which a task may write a file while another task reads or writes it.

The result of such a race would be nondeterministic. For inputs and outputs, only definite conflicts are reported. File
names that vary within a run are therefore compared only between maps over the same items. Tasks with `when` are
left to `shared_outputs.py`. A reader and a writer are usually already ordered by `file_dependencies.py`.

The opposite rule applies to the `files` of a job that works in the project: a conflict is reported unless it is
definitely harmless. A task that runs another task's script would succeed with a wrong result, and renaming is easy.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import combinations, islice, product
from pathlib import PurePosixPath
from typing import NamedTuple

from warrener.core.shell_and_paths import normalize_path
from warrener.formats.validation_messages import ValidationProblem, has_scheme
from warrener.model.task_kinds import TaskKind
from warrener.workflows.planning.graph import (
    Ancestry,
    Reachability,
    TaskEdges,
    are_mutually_exclusive,
    get_guaranteed_edges,
)
from warrener.workflows.spec.task import TaskSpec
from warrener.workflows.spec.task_kinds import prefers_project_dir
from warrener.workflows.templates import TEMPLATE_OPEN
from warrener.workflows.templates.compiler import compile_template

_MAX_SEARCH_STEPS = 200_000
"""The search stops after this many steps. If a conflict goes undetected, the job that finishes last wins."""


class _FileUse(NamedTuple):
    """A file or directory that a task declares. `text` may be a template that has one value for the whole run."""

    n: int
    text: str
    is_output: bool
    items: str = ""
    """Identifies the task's items, if `text` depends on the item."""


def find_file_conflicts(
    tasks: Sequence[TaskSpec],
    edges: Sequence[TaskEdges],
    reachability: Sequence[Reachability] | None,
    groups: Mapping[str, int],
) -> Iterator[ValidationProblem]:
    """Yield a problem for each file that another task, or another item of the same task, may use concurrently."""
    graph = _TaskConcurrencyAnalyzer(tasks, edges, reachability, groups)
    yield from _find_embedded_conflicts(graph)
    yield from _find_staging_conflicts(graph)
    yield from _find_output_conflicts(graph)


def _find_output_conflicts(graph: _TaskConcurrencyAnalyzer) -> Iterator[ValidationProblem]:
    """Yield a problem for each declared output of a job that overlaps with an input or output of a concurrent job."""
    files = list(dict.fromkeys(file for n, task in enumerate(graph.tasks) for file in _iter_file_uses(n, task)))
    if graph.reachability is None or not any(file.is_output for file in files):
        return
    for file in files:
        task = graph.tasks[file.n]
        if file.is_output and not file.items and task.kind is TaskKind.JOB and graph.has_concurrent_items(task):
            yield ValidationProblem((*task.spec_path, "outputs"), _format_item_conflict(task, file.text))
    ordering = Ancestry(graph.edges, _MAX_SEARCH_STEPS)
    for writer, file in islice(_iter_overlapping_pairs(files), _MAX_SEARCH_STEPS):
        if ordering.is_exhausted:
            return
        first = graph.tasks[writer.n]
        other = graph.tasks[file.n]
        # Two stage tasks may copy the same source, so they are checked separately.
        is_comparable = TaskKind.JOB in (first.kind, other.kind) and (
            writer.items == file.items or not (writer.items and file.items)
        )
        if is_comparable and graph.may_overlap(writer.n, file.n, ordering):
            message = (
                f"'{first.name}' may write {writer.text} at the same time; "
                "make one of the two tasks depend on the other"
            )
            field = () if other.kind is TaskKind.STAGE else ("outputs" if file.is_output else "inputs",)
            advice = f"{_advise_input(writer, file, graph)}, or rename one of the outputs" if file.is_output else ""
            yield ValidationProblem((*other.spec_path, *field), f"{file.text}: {message}{advice}")


def _advise_input(first: _FileUse, other: _FileUse, graph: _TaskConcurrencyAnalyzer) -> str:
    """Say what two writers need besides an order, because an output directory replaces the earlier one as a whole."""
    outer = min(other, first, key=lambda file: len(file.text))
    if "*" in outer.text or graph.tasks[outer.n].kind is not TaskKind.JOB:
        return ""
    if first.text == other.text:
        return f" and list {outer.text} in the inputs of the later one too"
    return f" and list {outer.text} in the inputs of '{graph.tasks[outer.n].name}' too"


def _get_item_name(task: TaskSpec) -> str:
    return (task.item_rule.keys or task.item_rule.names)[-1]


def _format_item_conflict(task: TaskSpec, file: str) -> str:
    message = f"every item would write {file}; make the name unique, for example with {{{{ {_get_item_name(task)} }}}}"
    if task.for_each and task.for_each.table and not task.item_rule.keys and not task.inherits_items:
        return f"{message}, or gather all rows in one job with group_by: [] in for_each"
    return message


def _iter_file_uses(n: int, task: TaskSpec) -> Iterator[_FileUse]:
    yield from (_FileUse(n, to, is_output=True) for _, to in _iter_staged_files(task) if not has_scheme(to))
    if task.kind is not TaskKind.JOB or task.when is not None:
        return
    for field in ("inputs", "outputs"):
        for text in task.spec.get(field, ()):
            if TEMPLATE_OPEN not in text or not (names := compile_template(text).references.names):
                yield _FileUse(n, normalize_path(text), field == "outputs")
            elif field == "outputs" and task.for_each is not None and names <= {*task.item_rule.names}:
                items = task.for_each.source_key if task.for_each.has_open_columns else task.item_rule.list_id
                yield _FileUse(n, normalize_path(text), is_output=True, items=items)


def _find_staging_conflicts(graph: _TaskConcurrencyAnalyzer) -> Iterator[ValidationProblem]:
    """Yield a problem for each file that stage tasks, or the items of one task, would copy from different sources."""
    writers: defaultdict[str, defaultdict[str, list[int]]] = defaultdict(lambda: defaultdict(list))
    for n, task in enumerate(graph.tasks):
        for source, to in _iter_staged_files(task):
            variables = task.item_rule.names
            varies = TEMPLATE_OPEN in source and not compile_template(source).references.names.isdisjoint(variables)
            if varies and graph.has_concurrent_items(task):
                yield ValidationProblem(task.spec_path, _format_item_conflict(task, to))
            writers[to][source].append(n)
    if graph.reachability is None:
        return
    ordering = Ancestry(graph.edges, _MAX_SEARCH_STEPS)
    candidates = ((to, pair) for to, by_source in writers.items() for pair in _iter_pairs_across(by_source.values()))
    for to, (n, m) in islice(candidates, _MAX_SEARCH_STEPS):
        if n != m and graph.may_overlap(n, m, ordering):
            message = f"'{graph.tasks[n].name}' may stage another file to {to} at the same time"
            yield ValidationProblem(graph.tasks[m].spec_path, f"{message}; use different destinations")


def _iter_staged_files(task: TaskSpec) -> Iterator[tuple[str, str]]:
    """Yield the source and destination of each single file that a stage task copies to a fixed destination."""
    items = task.spec.get("items") if task.kind is TaskKind.STAGE and task.when is None else None
    for item in items if isinstance(items, list) else ():
        source, to = (item.get("from"), item.get("to")) if isinstance(item, dict) else (None, None)
        if not isinstance(source, str) or not isinstance(to, str) or to.endswith("/"):
            continue
        # A template may expand to a directory, which several tasks can safely write to.
        is_file = not to.endswith("}") and "*" not in source and not source.endswith("/")
        if is_file and (TEMPLATE_OPEN not in to or not compile_template(to).references.names):
            yield source, to if has_scheme(to) else normalize_path(to)


def _find_embedded_conflicts(graph: _TaskConcurrencyAnalyzer) -> Iterator[ValidationProblem]:
    """Yield a problem for each inline file of a job (`files`) that another task could overwrite while the job runs."""
    embedded: defaultdict[str, defaultdict[str, list[int]]] = defaultdict(lambda: defaultdict(list))
    outputs: defaultdict[str, list[int]] = defaultdict(list)
    for n, task in enumerate(graph.tasks):
        if task.kind is TaskKind.JOB and prefers_project_dir(task.spec.get("workdir"), task.spec.get("function")):
            for name in task.spec.get("outputs", ()):
                outputs[normalize_path(name)].append(n)
            for name, content in task.spec.get("files", {}).items():
                embedded[normalize_path(name)][content].append(n)
    if not embedded:
        return
    ordering = Ancestry([*map(get_guaranteed_edges, graph.tasks, graph.edges)], _MAX_SEARCH_STEPS)
    pairs = 0
    for path, by_content in embedded.items():
        for n, m in _iter_pairs_across([*by_content.values(), outputs[path]]):
            pairs += 1
            if (n != m and graph.may_overlap(n, m, ordering)) or ordering.is_exhausted or pairs > _MAX_SEARCH_STEPS:
                message = (
                    f"'{graph.tasks[m].name}' may write a different {path} to the project while this task runs; "
                    "rename one of the files, or set workdir: private"
                )
                yield ValidationProblem((*graph.tasks[n].spec_path, "files", path), message)
                break


def _iter_pairs_across(groups: Iterable[Sequence[int]]) -> Iterator[tuple[int, int]]:
    """Yield each pair of tasks that belong to two different groups."""
    return (pair for some, others in combinations(groups, 2) for pair in product(some, others))


def _iter_overlapping_pairs(files: Sequence[_FileUse]) -> Iterator[tuple[_FileUse, _FileUse]]:
    """Yield the pairs of an output file and another task's input or output whose paths overlap.

    Two paths overlap if they are equal, or if one is a directory that contains the other.

    Thousands of tasks may read the same file, so inputs are compared only with outputs.
    """
    uses_by_path: defaultdict[str, list[_FileUse]] = defaultdict(list)
    outputs_by_path: defaultdict[str, list[_FileUse]] = defaultdict(list)
    for file in files:
        uses_by_path[file.text].append(file)
        if file.is_output:
            outputs_by_path[file.text].append(file)
    for file in files:
        for other in uses_by_path[file.text] if file.is_output else ():
            if file.n != other.n and (file.n < other.n or not other.is_output):
                yield file, other
        others = uses_by_path if file.is_output else outputs_by_path
        for directory in PurePosixPath(file.text).parents:
            for other in others.get(str(directory), ()):
                if file.n != other.n:
                    yield (file, other) if file.is_output else (other, file)


class _TaskConcurrencyAnalyzer(NamedTuple):
    """Determines which tasks can run at the same time. `reachability` is None if the graph is too large to analyze."""

    tasks: Sequence[TaskSpec]
    edges: Sequence[TaskEdges]
    reachability: Sequence[Reachability] | None
    groups: Mapping[str, int]

    def may_overlap(self, n: int, m: int, ordering: Ancestry) -> bool:
        """Return whether the tasks with the numbers `n` and `m` might run at the same time, or False if unknown."""
        first = self.tasks[n]
        other = self.tasks[m]
        return not (
            first.policy.is_finally != other.policy.is_finally
            or (self.reachability is not None and are_mutually_exclusive(self.reachability[n], self.reachability[m]))
            or self._are_serialized(first, other)
            or ordering.is_before(n, m)
            or ordering.is_before(m, n)
            or ordering.is_exhausted
        )

    def has_concurrent_items(self, task: TaskSpec) -> bool:
        """Return whether a task has `for_each`, and several of its items may run at the same time."""
        if task.for_each is None or task.for_each.group_by == () or self._are_serialized(task, task):
            return False
        over = task.for_each.over
        return not isinstance(over, (list, tuple)) or len(over) > 1

    def _are_serialized(self, first: TaskSpec, other: TaskSpec) -> bool:
        """Return whether the `max_parallel` of their run or map lets only one of the tasks run at a time."""
        return any(self.groups.get(group) == 1 for group in {*first.policy.groups} & {*other.policy.groups})
