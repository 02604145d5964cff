"""Divides the tasks of a run into a few groups, so that a run of any size can be summarized and drawn.

The result depends only on the tasks' names, their dependencies and their `group` fields, and never on their states.
The groups form an acyclic graph.

1. Tasks with the same `group` field are merged. If that would create a cycle, they are merged only within each level.
   A task's *level* is the length of the longest path that leads to it.
2. If the run is then small enough, every other task is a group of its own.
3. Otherwise, the tasks of each level are merged by their names without numbers, or else by the first word of their
   names. If a level still has too many groups, its smallest ones are merged.
4. If there are too many levels, consecutive levels are merged.

A map counts as one task here. Its items belong to the same group as the map.
"""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from pydantic import ConfigDict, TypeAdapter

from warrener.scheduling.critical_paths import build_successor_lists
from warrener.scheduling.joins import ON_FAILED, ON_SKIPPED, ON_SUCCEEDED, EdgeCondition
from warrener.scheduling.task_policy import TaskPolicy

MAX_GROUPS = 60
"""The maximum number of groups in a run."""
MAX_GROUP_EDGES = 100
"""The maximum number of edges between them."""
NO_GROUP = 255
"""The entry in `TaskGrouping.members` for a task number that belongs to no group."""
ON_FINALLY = EdgeCondition("finally")
"""The condition of the edges that lead to `finally` tasks, which wait for all other tasks without depending on them."""

_MAX_UNMERGED_WIDTH = 8
"""The maximum number of connected tasks in one level of a run whose tasks are all shown."""
_LEVEL_WIDTHS = (12, 6, 3, 1)
"""The maximum numbers of groups in one level, in the order in which they are tried."""
_MERGED_LEVELS = 20
"""The number of groups of a run that has too many levels."""
_MAX_REDUNDANT_EDGES = 40
"""In a graph with more edges than this, even conditional edges are left out if longer paths imply them."""
_MAX_COMMON_WORDS_CHARS = 24

_NUMBER = re.compile(r"(?<![a-zA-Z0-9])(?=[a-f]*[0-9])[0-9a-f]{6,}(?![a-zA-Z0-9])|[0-9]+")
"""Matches a word that looks like a hash, or any digits."""
_WORD = re.compile(r"[^-_.]+")


class GroupableTask(NamedTuple):
    """What the grouping needs to know about a task that is not a map item.

    `needs` holds the numbers of its upstream tasks, and `conditions` those conditions that are not `succeeded`.
    """

    n: int
    name: str
    kind: str
    policy: TaskPolicy
    is_map: bool
    needs: Sequence[int]
    conditions: Mapping[int, EdgeCondition]


class TaskGroup(NamedTuple):
    """A group, whose name is unique in its run. `task` and `kind` are set if it is a single task or a single map."""

    name: str
    task: str | None = None
    kind: str | None = None
    is_map: bool = False


class GroupEdge(NamedTuple):
    """A dependency between groups, which are given by their indexes. `upstream` is the lower one."""

    upstream: int
    downstream: int
    condition: EdgeCondition


@dataclass(frozen=True, slots=True)
class TaskGrouping:
    """The groups of a run in topological order. `members[n]` is the index of the group of task number `n`."""

    __pydantic_config__ = ConfigDict(ser_json_bytes="base64", val_json_bytes="base64")

    groups: tuple[TaskGroup, ...] = ()
    edges: tuple[GroupEdge, ...] = ()
    members: bytes = b""

    def to_json(self) -> str:
        """Return the form in which the grouping is stored."""
        return TypeAdapter(TaskGrouping).dump_json(self).decode()

    @staticmethod
    def parse_json(text: str) -> TaskGrouping:
        """Parse the result of `to_json`. Raise `ValueError` if it is corrupt."""
        return TypeAdapter(TaskGrouping).validate_json(text)


class _Part(NamedTuple):
    """Tasks that stay together, as their positions in the list of all tasks. `label` is their `group` field."""

    positions: list[int]
    label: str | None = None


def group_tasks(tasks: Sequence[GroupableTask]) -> TaskGrouping:
    """Divide tasks into at most `MAX_GROUPS` groups, in about linear time.

    Args:
        tasks: All tasks of a run except map items, sorted by number. Dependencies on other numbers are ignored.
    """
    if not tasks:
        return TaskGrouping()
    positions = {task.n: position for position, task in enumerate(tasks)}
    needs = [[positions[n] for n in task.needs if n in positions] for task in tasks]
    parts, edges = next(
        (parts, edges)
        for parts in _iter_candidates(tasks, needs)
        if len(parts) <= MAX_GROUPS and len(edges := _build_edges(tasks, needs, parts)) <= MAX_GROUP_EDGES
    )
    members = bytearray([NO_GROUP]) * (tasks[-1].n + 1)
    for index, part in enumerate(parts):
        for position in part.positions:
            members[tasks[position].n] = index
    return TaskGrouping(tuple(_name_groups(tasks, parts)), tuple(edges), bytes(members))


def _iter_candidates(tasks: Sequence[GroupableTask], needs: Sequence[Sequence[int]]) -> Iterator[list[_Part]]:
    """Yield ever coarser divisions of the tasks, each in topological order. The last one is always small enough."""
    levels = _merge_declared(tasks, needs)
    if sum(map(len, levels)) <= MAX_GROUPS and _is_narrow(tasks, needs, levels):
        yield [part for level in levels for part in level]
    if len(levels) <= MAX_GROUPS:
        for width in _LEVEL_WIDTHS:
            yield [part for level in levels for part in _merge_similar(tasks, level, width)]
    step = -(-len(levels) // _MERGED_LEVELS)
    yield [
        _join(part for level in levels[start : start + step] for part in level) for start in range(0, len(levels), step)
    ]


def _is_narrow(
    tasks: Sequence[GroupableTask], needs: Sequence[Sequence[int]], levels: Sequence[Sequence[_Part]]
) -> bool:
    """Return whether no level has many parts. Parts without edges do not count, because they can be drawn as a grid."""
    connected = {need for own in needs for need in own} | {position for position, own in enumerate(needs) if own}
    has_finally = any(task.policy.is_finally for task in tasks)
    widths = (sum(has_finally or not connected.isdisjoint(part.positions) for part in level) for level in levels)
    return max(widths) <= _MAX_UNMERGED_WIDTH


def _merge_declared(tasks: Sequence[GroupableTask], needs: Sequence[Sequence[int]]) -> list[list[_Part]]:
    """Merge the tasks that have the same `group`, without creating cycles. Return the resulting parts by level."""
    labels = [task.policy.group for task in tasks]
    task_levels = _compute_levels(needs)
    parts = [_Part([position]) for position in range(len(tasks))]
    levels = task_levels
    split: set[str | None] = set()
    while any(labels):
        by_key: dict[Hashable, _Part] = {}
        for position, (task, label) in enumerate(zip(tasks, labels, strict=True)):
            key = (
                position if label is None else (label, task.policy.is_finally, label in split and task_levels[position])
            )
            by_key.setdefault(key, _Part([], label)).positions.append(position)
        parts = list(by_key.values())
        owners = _index_parts(parts)
        part_needs = [
            {owners[need] for position in part.positions for need in needs[position]} - {index}
            for index, part in enumerate(parts)
        ]
        levels = _compute_levels(part_needs)
        cyclic = {parts[index].label for index in _find_cyclic(part_needs, levels)} - {None} - split
        if not cyclic:
            break
        split |= cyclic
    by_level = defaultdict[tuple[bool, int], list[_Part]](list)
    for part, level in zip(parts, levels, strict=True):
        by_level[tasks[part.positions[0]].policy.is_finally, level].append(part)
    return [by_level[key] for key in sorted(by_level)]


def _index_parts(parts: Sequence[_Part]) -> dict[int, int]:
    """Return the index of each task's part, by the task's position."""
    return {position: index for index, part in enumerate(parts) for position in part.positions}


def _compute_levels(needs: Sequence[Sequence[int]] | Sequence[set[int]]) -> list[int]:
    """Return the length of the longest path to each node, or -1 if the node is in a cycle or depends on one."""
    successors = build_successor_lists(needs)
    unmet = [len(own) for own in needs]
    levels = [-1] * len(needs)
    current = [node for node, count in enumerate(unmet) if not count]
    level = 0
    while current:
        following = []
        for node in current:
            levels[node] = level
            for successor in successors[node]:
                unmet[successor] -= 1
                if not unmet[successor]:
                    following.append(successor)
        current = following
        level = level + 1
    return levels


def _find_cyclic(needs: Sequence[set[int]], levels: Sequence[int]) -> list[int]:
    """Return the nodes that are in a cycle, or on a path between two cycles."""
    if -1 not in levels:
        return []
    reverse_levels = _compute_levels(build_successor_lists(needs))
    return [node for node, level in enumerate(levels) if level == reverse_levels[node] == -1]


def _join(parts: Iterable[_Part]) -> _Part:
    first, *others = parts
    return _Part([position for part in (first, *others) for position in part.positions]) if others else first


def _get_first_word(name: str) -> str:
    return "".join(_WORD.findall(_NUMBER.sub("", name))[:1])


def _merge_similar(tasks: Sequence[GroupableTask], level: Sequence[_Part], width: int) -> list[_Part]:
    """Merge the parts of one level that have similar names, into at most `width` parts."""

    def merge_by(get_key: Callable[[str], str], *, keep_maps: bool) -> list[_Part]:
        by_key = defaultdict[Hashable, list[_Part]](list)
        for part in level:
            task = tasks[part.positions[0]]
            is_own_group = keep_maps and (task.is_map or part.label is not None)
            by_key[part.positions[0] if is_own_group else get_key(task.name)].append(part)
        return [_join(parts) for parts in by_key.values()]

    merged = merge_by(lambda name: _NUMBER.sub("#", name), keep_maps=True)
    if len(merged) > width:
        merged = merge_by(_get_first_word, keep_maps=True)
    if len(merged) > width:
        merged = merge_by(_get_first_word, keep_maps=False)
    if len(merged) <= width:
        return merged
    merged.sort(key=lambda part: -len(part.positions))
    largest = [part for part in merged[: width - 1] if len(part.positions) > 1]
    return [*largest, _join(merged[len(largest) :])]


def _build_edges(
    tasks: Sequence[GroupableTask], needs: Sequence[Sequence[int]], parts: Sequence[_Part]
) -> list[GroupEdge]:
    """Return the edges between parts. An edge has a condition only if all of its dependencies have the same one."""
    owners = _index_parts(parts)
    conditions: dict[tuple[int, int], EdgeCondition] = {}
    for position, task in enumerate(tasks):
        downstream = owners[position]
        for need in needs[position]:
            if (upstream := owners[need]) < downstream:
                condition = task.conditions.get(tasks[need].n, ON_SUCCEEDED) if task.conditions else ON_SUCCEEDED
                if conditions.setdefault((upstream, downstream), condition) != condition:
                    conditions[upstream, downstream] = ON_SUCCEEDED
    final = {index for index, part in enumerate(parts) if tasks[part.positions[0]].policy.is_finally}
    last = {*range(len(parts))} - final - {upstream for upstream, downstream in conditions if downstream not in final}
    first = final - {downstream for upstream, downstream in conditions if upstream in final}
    conditions |= {(upstream, downstream): ON_FINALLY for upstream in last for downstream in first}
    edges = [GroupEdge(*pair, condition) for pair, condition in sorted(conditions.items())]
    conditional = [edge for edge in edges if edge.condition.cases or edge.condition in (ON_FAILED, ON_SKIPPED)]
    return sorted({*_remove_implied_edges(edges), *(conditional if len(edges) <= _MAX_REDUNDANT_EDGES else ())})


def _remove_implied_edges(edges: Sequence[GroupEdge]) -> list[GroupEdge]:
    """Return the transitive reduction of sorted edges."""
    reachable = defaultdict[int, set[int]](set)
    kept = []
    for edge in sorted(edges, key=lambda edge: (-edge.upstream, edge.downstream)):
        if edge.downstream not in reachable[edge.upstream]:
            reachable[edge.upstream] |= {edge.downstream, *reachable[edge.downstream]}
            kept.append(edge)
    return sorted(kept)


def _name_groups(tasks: Sequence[GroupableTask], parts: Sequence[_Part]) -> Iterator[TaskGroup]:
    """Yield the group for each part.

    A group has the name of a `group` field or of a task only if it has exactly those tasks, so that a name never
    selects different tasks in different places.
    """
    declared = Counter(filter(None, (task.policy.group for task in tasks)))
    used = {*declared, *(task.name for task in tasks)}
    for part in parts:
        members = [tasks[position] for position in part.positions]
        first = members[0]
        label = part.label
        if len(members) == 1:
            name = first.name
            is_exact = first.name not in declared or label == first.name
            is_exact = is_exact and declared[name] <= 1
        elif label is not None:
            name = label
            is_exact = declared[label] == len(members)
        else:
            name = _describe_names([task.name for task in members])
            is_exact = False
        if not is_exact:
            candidates = [
                name,
                *(f"{name} ({number})" for number in range(1 if name in declared else 2, MAX_GROUPS + 2)),
            ]
            name = next(candidate for candidate in candidates if candidate not in used)
        used.add(name)
        yield TaskGroup(name, first.name, first.kind, first.is_map) if len(members) == 1 else TaskGroup(name)


def _describe_names(names: Sequence[str]) -> str:
    """Return a name for several tasks: the words that their names have in common, or else the first and last name."""
    common = dict.fromkeys(_WORD.findall(names[0]))
    for name in names:
        if not common:
            break
        words = _WORD.findall(name)
        common = {word: None for word in common if word in words}
    chosen = [*common][:1]
    for word in [*common][1:]:
        if _NUMBER.search(word) or len("_".join([*chosen, word])) > _MAX_COMMON_WORDS_CHARS:
            break
        chosen.append(word)
    if not chosen:
        return f"{names[0]} … {names[-1]}"
    separator = re.search(r"[-_.]", names[0])
    return (separator[0] if separator else "").join(chosen)
