"""Races: a job that may write its output while another one writes or reads the same file. The result would be chance.

Only what is sure is a problem. So names that depend on more than the run are left alone, and tasks with `when`: perhaps
only one of them runs.

`files` follow the opposite rule: a conflict is a problem unless it is certainly harmless, because a task that runs
another task's script succeeds with a wrong result, and renaming a file is easy.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from itertools import combinations, islice, product
from pathlib import PurePosixPath
from typing import NamedTuple

from warrener.core.kinds import Kind
from warrener.core.posix import normalize_path
from warrener.core.validation import Problem
from warrener.scheduling.joins import CASE, SUCCEEDED, Join
from warrener.workflow.planning.graph import Edges, Ways, exclude_one_another
from warrener.workflow.spec.kinds import OPEN, has_scheme
from warrener.workflow.spec.task import WrittenTask
from warrener.workflow.templates.compiler import compile_template

_MOST_WORK = 200_000
"""Beyond so many steps the rest is not examined: then the job that ends last wins."""


class _File(NamedTuple):
    """A file or folder that a task names. Its text may be a template whose value is the same for all tasks of a run."""

    n: int
    text: str
    is_output: bool


def races(
    tasks: Sequence[WrittenTask], edges: Sequence[Edges], ways: Sequence[Ways] | None, groups: Mapping[str, int]
) -> Iterator[Problem]:
    """Yield a problem for each output that another task, or another item of its task, uses at the same time."""
    yield from _conflicting_files(tasks, edges, ways or [{}] * len(tasks), groups)
    yield from _conflicting_destinations(tasks, edges, ways, groups)
    files = list(dict.fromkeys(file for n, task in enumerate(tasks) for file in _files_of(n, task)))
    if ways is None or not any(file.is_output for file in files):
        return
    for file in files:
        task = tasks[file.n]
        if file.is_output and _has_items_at_once(task) and not _take_turns(task, task, groups):
            item = task.for_each.name if task.for_each else task.behind.item if task.behind else ""
            says = f"each item would write {file.text}: let the name tell them apart, as {{{{ {item} }}}} does"
            yield Problem((*task.path, "outputs"), says)
    before = _Before(edges)
    for writer, file in islice(_pairs(files), _MOST_WORK):
        if before.is_tired:
            return
        one, other = tasks[writer.n], tasks[file.n]
        is_sure = not exclude_one_another(ways[writer.n], ways[file.n]) and one.policy.closes == other.policy.closes
        if is_sure and not _take_turns(one, other, groups) and not before.orders(writer.n, file.n):
            says = f"'{one.name}' may write {writer.text} at the same time: let one of the two need the other"
            yield Problem((*other.path, "outputs" if file.is_output else "inputs"), f"{file.text}: {says}")


def _files_of(n: int, task: WrittenTask) -> Iterator[_File]:
    if task.kind is not Kind.JOB or task.when is not None or task.of is not None:
        return
    for field in ("inputs", "outputs"):
        for text in task.section.get(field, ()):
            if OPEN not in text or not compile_template(text).asks.names:
                yield _File(n, normalize_path(text), field == "outputs")


def _conflicting_destinations(
    tasks: Sequence[WrittenTask], edges: Sequence[Edges], ways: Sequence[Ways] | None, groups: Mapping[str, int]
) -> Iterator[Problem]:
    """Yield a problem for each file that stage tasks, or the items of one, would fill from different sources."""
    writers: defaultdict[str, defaultdict[str, list[int]]] = defaultdict(lambda: defaultdict(list))
    for n, task in enumerate(tasks):
        for source, to in _staged_files(task):
            item = task.for_each.name if task.for_each else task.behind.item if task.behind else ""
            varies = OPEN in source and item in compile_template(source).asks.names
            if varies and _has_items_at_once(task) and not _take_turns(task, task, groups):
                says = f"each item would write {to}: let the name tell them apart, as {{{{ {item} }}}} does"
                yield Problem(task.path, says)
            writers[to][source].append(n)
    if ways is None:
        return
    before = _Before(edges)
    rivals = (
        (to, pair)
        for to, by_source in writers.items()
        for some, others in combinations(by_source.values(), 2)
        for pair in product(some, others)
    )
    for to, (n, m) in islice(rivals, _MOST_WORK):
        one, other = tasks[n], tasks[m]
        is_sure = n != m and not exclude_one_another(ways[n], ways[m]) and one.policy.closes == other.policy.closes
        if is_sure and not _take_turns(one, other, groups) and not before.orders(n, m):
            says = f"'{one.name}' may stage another file to {to} at the same time: give each a name of its own"
            yield Problem(other.path, says)


def _staged_files(task: WrittenTask) -> Iterator[tuple[str, str]]:
    """Yield the source and destination of each single file of a stage task whose destination is known for the run."""
    items = task.section.get("items") if task.kind is Kind.STAGE and task.when is None and task.of is None else None
    for item in items if isinstance(items, list) else ():
        source, to = (item.get("from"), item.get("to")) if isinstance(item, dict) else (None, None)
        if not isinstance(source, str) or not isinstance(to, str) or to.endswith("/"):
            continue
        # A template may stand for a directory, which several tasks can fill.
        is_file = not to.endswith("}") and "*" not in source and not source.endswith("/")
        if is_file and (OPEN not in to or not compile_template(to).asks.names):
            yield source, to if has_scheme(to) else normalize_path(to)


def _conflicting_files(
    tasks: Sequence[WrittenTask], edges: Sequence[Edges], ways: Sequence[Ways], groups: Mapping[str, int]
) -> Iterator[Problem]:
    """Yield a problem for each entry of `files` that another task could replace while its own task runs."""
    before, pairs = None, 0
    for path, brought, outputs in _contested_paths(tasks):
        before = before or _Before([_awaited(task, own) for task, own in zip(tasks, edges, strict=True)])
        sides = [*brought, outputs]
        rivals = (
            pair for i in range(len(brought)) for j in range(i + 1, len(sides)) for pair in product(sides[i], sides[j])
        )
        for n, m in rivals:
            one, other, pairs = tasks[n], tasks[m], pairs + 1
            is_safe = (
                one.policy.closes != other.policy.closes
                or exclude_one_another(ways[n], ways[m])
                or _take_turns(one, other, groups)
                or before.orders(n, m)
            )
            if not is_safe or before.is_tired or pairs > _MOST_WORK:
                says = (
                    f"'{other.name}' writes a different {path} into the run directory, and may do so while this task"
                    " runs: rename one of the files, or declare `outputs` to give this task a directory of its own"
                )
                yield Problem((*one.path, "files", path), says)
                break


def _contested_paths(tasks: Sequence[WrittenTask]) -> Iterator[tuple[str, list[list[int]], list[int]]]:
    """Yield each path in `files` that gets several contents, with its tasks by content, and those that output it."""
    brought: defaultdict[str, defaultdict[str, list[int]]] = defaultdict(lambda: defaultdict(list))
    outputs: defaultdict[str, list[int]] = defaultdict(list)
    for n, task in enumerate(tasks):
        if task.kind is not Kind.JOB:
            continue
        if task.section.get("inputs") or task.section.get("outputs"):  # its `files` go to its own directory
            for name in task.section.get("outputs", ()):
                outputs[normalize_path(name)].append(n)
        else:
            for name, content in task.section.get("files", {}).items():
                brought[normalize_path(name)][content].append(n)
    for path, by_content in brought.items():
        if len(by_content) > 1 or path in outputs:
            yield path, list(by_content.values()), outputs.get(path, [])


def _awaited(task: WrittenTask, edges: Edges) -> Edges:
    """Return the edges to tasks that have certainly run to their end when this task starts."""
    if task.policy.join is not Join.ALL_SUCCEEDED:
        return {}
    return {n: on for n, on in edges.items() if on is None or on.partition(":")[0] in (SUCCEEDED, CASE)}


def _pairs(files: Sequence[_File]) -> Iterator[tuple[_File, _File]]:
    """Yield each output with the files of other tasks that are the same, lie in it, or have it in them.

    Thousands of tasks may read one file, so inputs are compared with outputs only.
    """
    named: defaultdict[str, list[_File]] = defaultdict(list)
    written: defaultdict[str, list[_File]] = defaultdict(list)
    for file in files:
        named[file.text].append(file)
        if file.is_output:
            written[file.text].append(file)
    for file in files:
        for other in named[file.text] if file.is_output else ():
            if file.n != other.n and (file.n < other.n or not other.is_output):
                yield file, other
        others = named if file.is_output else written
        for folder in PurePosixPath(file.text).parents:
            for other in others.get(str(folder), ()):
                if file.n != other.n:
                    yield (file, other) if file.is_output else (other, file)


def _has_items_at_once(task: WrittenTask) -> bool:
    if task.for_each is None:
        return task.behind is not None
    over = task.for_each.over
    return task.for_each.max_parallel != 1 and not (isinstance(over, (list, tuple)) and len(over) < 2)  # noqa: PLR2004


def _take_turns(one: WrittenTask, other: WrittenTask, groups: Mapping[str, int]) -> bool:
    """Tell whether a group lets only one of two tasks go on at a time."""
    return any(groups.get(group) == 1 for group in {*one.policy.groups} & {*other.policy.groups})


class _Before:
    """Tells which tasks end before others begin."""

    def __init__(self, edges: Sequence[Edges]) -> None:
        self._edges = edges
        self._needed: dict[int, set[int]] = {}
        self._work = 0

    @property
    def is_tired(self) -> bool:
        return self._work > _MOST_WORK

    def orders(self, one: int, other: int) -> bool:
        """Tell whether one of two tasks needs the other, by itself or by others; also if that takes too long."""
        return one in self._all_needed(other) or other in self._all_needed(one) or self.is_tired

    def _all_needed(self, n: int) -> set[int]:
        if n not in self._needed:
            found, left = self._needed.setdefault(n, set()), [n]
            while left and not self.is_tired:
                needs = self._edges[left.pop()]
                self._work += 1 + len(needs)
                left += needs.keys() - found
                found.update(needs)
        return self._needed[n]
