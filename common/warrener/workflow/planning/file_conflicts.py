"""Detects file races, in which a task may write a file while another task reads or writes it.

The result of such a race would be nondeterministic. For inputs and outputs, only definite conflicts are reported. File
names that vary within a run are therefore ignored, and so are tasks with `when`, because only one of them may run.

The opposite rule applies to a job's `files`: a conflict is reported unless it is definitely harmless. A task that runs
another task's script would succeed with a wrong result, and renaming a file is easy.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from itertools import combinations, islice, product
from pathlib import PurePosixPath
from typing import NamedTuple

from warrener.core.kinds import TaskKind
from warrener.core.posix import normalize_path
from warrener.core.validation import Problem, has_scheme
from warrener.scheduling.joins import ON_CASE, ON_SUCCEEDED, JoinMode
from warrener.workflow.planning.graph import Reachability, TaskEdges, are_mutually_exclusive
from warrener.workflow.spec.task import TaskSpec
from warrener.workflow.templates import TEMPLATE_OPEN
from warrener.workflow.templates.compiler import compile_template

_MAX_SEARCH_STEPS = 200_000
"""The search stops after this many steps. If a conflict goes undetected, the job that finishes last wins."""


class _FileUse(NamedTuple):
    """A file or directory that a task declares. `text` may be a template that has one value for the whole run."""

    n: int
    text: str
    is_output: bool


def find_file_conflicts(
    tasks: Sequence[TaskSpec],
    edges: Sequence[TaskEdges],
    reachability: Sequence[Reachability] | None,
    groups: Mapping[str, int],
) -> Iterator[Problem]:
    """Yield a problem for each output that another task, or another item of the same task, may use concurrently."""
    yield from _find_embedded_conflicts(tasks, edges, reachability or [{}] * len(tasks), groups)
    yield from _conflicting_destinations(tasks, edges, reachability, groups)
    files = list(dict.fromkeys(file for n, task in enumerate(tasks) for file in _iter_file_uses(n, task)))
    if reachability is None or not any(file.is_output for file in files):
        return
    for file in files:
        task = tasks[file.n]
        if file.is_output and _has_parallel_items(task) and not _are_serialized(task, task, groups):
            item = task.for_each.name if task.for_each else task.chain.item_name if task.chain else ""
            message = f"every item would write {file.text}; make the name unique, for example with {{{{ {item} }}}}"
            yield Problem((*task.spec_path, "outputs"), message)
    ordering = _TaskOrdering(edges)
    for writer, file in islice(_iter_overlapping_pairs(files), _MAX_SEARCH_STEPS):
        if ordering.is_exhausted:
            return
        first, other = tasks[writer.n], tasks[file.n]
        is_certain = (
            not are_mutually_exclusive(reachability[writer.n], reachability[file.n])
            and first.policy.is_finally == other.policy.is_finally
        )
        if is_certain and not _are_serialized(first, other, groups) and not ordering.has_ordering(writer.n, file.n):
            message = (
                f"'{first.name}' may write {writer.text} at the same time; "
                "make one of the two tasks depend on the other"
            )
            yield Problem((*other.spec_path, "outputs" if file.is_output else "inputs"), f"{file.text}: {message}")


def _iter_file_uses(n: int, task: TaskSpec) -> Iterator[_FileUse]:
    if task.kind is not TaskKind.JOB or task.when is not None or task.cleanup_of is not None:
        return
    for field in ("inputs", "outputs"):
        for text in task.spec.get(field, ()):
            if TEMPLATE_OPEN not in text or not compile_template(text).references.names:
                yield _FileUse(n, normalize_path(text), field == "outputs")


def _conflicting_destinations(
    tasks: Sequence[TaskSpec],
    edges: Sequence[TaskEdges],
    reachability: Sequence[Reachability] | None,
    groups: Mapping[str, int],
) -> Iterator[Problem]:
    """Yield a problem for each file that stage tasks, or the items of one task, would copy from different sources."""
    writers: defaultdict[str, defaultdict[str, list[int]]] = defaultdict(lambda: defaultdict(list))
    for n, task in enumerate(tasks):
        for source, to in _staged_files(task):
            item = task.for_each.name if task.for_each else task.chain.item_name if task.chain else ""
            varies = TEMPLATE_OPEN in source and item in compile_template(source).references.names
            if varies and _has_parallel_items(task) and not _are_serialized(task, task, groups):
                says = f"every item would write {to}; make the name unique, for example with {{{{ {item} }}}}"
                yield Problem(task.spec_path, says)
            writers[to][source].append(n)
    if reachability is None:
        return
    ordering = _TaskOrdering(edges)
    rivals = (
        (to, pair)
        for to, by_source in writers.items()
        for some, others in combinations(by_source.values(), 2)
        for pair in product(some, others)
    )
    for to, (n, m) in islice(rivals, _MAX_SEARCH_STEPS):
        first, other = tasks[n], tasks[m]
        is_sure = (
            n != m
            and not are_mutually_exclusive(reachability[n], reachability[m])
            and first.policy.is_finally == other.policy.is_finally
        )
        if is_sure and not _are_serialized(first, other, groups) and not ordering.has_ordering(n, m):
            says = f"'{first.name}' may stage another file to {to} at the same time; use different destinations"
            yield Problem(other.spec_path, says)


def _staged_files(task: TaskSpec) -> Iterator[tuple[str, str]]:
    """Yield the source and destination of each single file that a stage task copies to a fixed destination."""
    items = (
        task.spec.get("items")
        if task.kind is TaskKind.STAGE and task.when is None and task.cleanup_of is None
        else None
    )
    for item in items if isinstance(items, list) else ():
        source, to = (item.get("from"), item.get("to")) if isinstance(item, dict) else (None, None)
        if not isinstance(source, str) or not isinstance(to, str) or to.endswith("/"):
            continue
        # A template may expand to a directory, which several tasks can safely write to.
        is_file = not to.endswith("}") and "*" not in source and not source.endswith("/")
        if is_file and (TEMPLATE_OPEN not in to or not compile_template(to).references.names):
            yield source, to if has_scheme(to) else normalize_path(to)


def _find_embedded_conflicts(
    tasks: Sequence[TaskSpec],
    edges: Sequence[TaskEdges],
    reachability: Sequence[Reachability],
    groups: Mapping[str, int],
) -> Iterator[Problem]:
    """Yield a problem for each entry of `files` that another task could overwrite while its own task is running."""
    ordering, pairs = None, 0
    for path, embedded, outputs in _find_contested_paths(tasks):
        ordering = ordering or _TaskOrdering(
            [_get_guaranteed_edges(task, task_edges) for task, task_edges in zip(tasks, edges, strict=True)]
        )
        sides = [*embedded, outputs]
        candidates = (
            pair for i in range(len(embedded)) for j in range(i + 1, len(sides)) for pair in product(sides[i], sides[j])
        )
        for n, m in candidates:
            first, other, pairs = tasks[n], tasks[m], pairs + 1
            is_safe = (
                first.policy.is_finally != other.policy.is_finally
                or are_mutually_exclusive(reachability[n], reachability[m])
                or _are_serialized(first, other, groups)
                or ordering.has_ordering(n, m)
            )
            if not is_safe or ordering.is_exhausted or pairs > _MAX_SEARCH_STEPS:
                message = (
                    f"'{other.name}' may write a different {path} to the run directory while this task runs; "
                    "rename one of the files, or declare `outputs` to give this task its own directory"
                )
                yield Problem((*first.spec_path, "files", path), message)
                break


def _find_contested_paths(tasks: Sequence[TaskSpec]) -> Iterator[tuple[str, list[list[int]], list[int]]]:
    """Yield each path in `files` that may receive different contents.

    Each result holds the path, the tasks that embed it (grouped by content), and the tasks that declare it as an
    output.
    """
    embedded: defaultdict[str, defaultdict[str, list[int]]] = defaultdict(lambda: defaultdict(list))
    outputs: defaultdict[str, list[int]] = defaultdict(list)
    for n, task in enumerate(tasks):
        if task.kind is not TaskKind.JOB:
            continue
        # The job's `files` are written to its own directory.
        if task.spec.get("inputs") or task.spec.get("outputs"):
            for name in task.spec.get("outputs", ()):
                outputs[normalize_path(name)].append(n)
        else:
            for name, content in task.spec.get("files", {}).items():
                embedded[normalize_path(name)][content].append(n)
    for path, by_content in embedded.items():
        if len(by_content) > 1 or path in outputs:
            yield path, list(by_content.values()), outputs.get(path, [])


def _get_guaranteed_edges(task: TaskSpec, edges: TaskEdges) -> TaskEdges:
    """Return the edges to the tasks that are guaranteed to have completed when this task starts."""
    if task.policy.join is not JoinMode.ALL_SUCCEEDED:
        return {}
    return {n: on for n, on in edges.items() if on is None or on.partition(":")[0] in (ON_SUCCEEDED, ON_CASE)}


def _iter_overlapping_pairs(files: Sequence[_FileUse]) -> Iterator[tuple[_FileUse, _FileUse]]:
    """Yield each output paired with each file of another task that equals it, is inside it or contains it.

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


def _has_parallel_items(task: TaskSpec) -> bool:
    if task.for_each is None:
        return task.chain is not None
    over = task.for_each.over
    return task.for_each.max_parallel != 1 and not (isinstance(over, (list, tuple)) and len(over) < 2)  # noqa: PLR2004


def _are_serialized(first: TaskSpec, other: TaskSpec, groups: Mapping[str, int]) -> bool:
    """Return whether a group limit prevents the two tasks from running at the same time."""
    return any(groups.get(group) == 1 for group in {*first.policy.groups} & {*other.policy.groups})


class _TaskOrdering:
    """Determines which tasks must finish before other tasks start."""

    def __init__(self, edges: Sequence[TaskEdges]) -> None:
        self._edges = edges
        self._ancestors: dict[int, set[int]] = {}
        self._steps = 0

    @property
    def is_exhausted(self) -> bool:
        return self._steps > _MAX_SEARCH_STEPS

    def has_ordering(self, first: int, other: int) -> bool:
        """Return whether one of the tasks depends on the other, even indirectly, or the search budget is exhausted."""
        return first in self._get_ancestors(other) or other in self._get_ancestors(first) or self.is_exhausted

    def _get_ancestors(self, n: int) -> set[int]:
        if n not in self._ancestors:
            found, pending = self._ancestors.setdefault(n, set()), [n]
            while pending and not self.is_exhausted:
                needs = self._edges[pending.pop()]
                self._steps += 1 + len(needs)
                pending += needs.keys() - found
                found.update(needs)
        return self._ancestors[n]
