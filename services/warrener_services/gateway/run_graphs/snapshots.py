"""A snapshot of a run's tasks that is cheap to keep up to date.

The task numbers of a run are divided into blocks. A refresh asks the database which blocks have tasks with new change
numbers, and reads only those again. It does not even ask while the run remains finished. Reading block by block also
lets the event loop serve other requests in between, on PostgreSQL.
"""

from __future__ import annotations

from array import array
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from typing import NamedTuple

from warrener.db.base import Transaction
from warrener.db.rows.run_graphs import AttemptTimes, GroupStateCount, MapExtent
from warrener.db.rows.runs import RunRow
from warrener.scheduling.task_groups import NO_GROUP, TaskGrouping

BLOCK_SIZE = 4_096
"""The number of task numbers in a block. Reading one takes a few milliseconds."""
NO_END = float("-inf")
"""The end time of a task that has had no attempt."""


class AttemptColumns(NamedTuple):
    """The fields of many `AttemptTimes` as compact columns, sorted by task and attempt."""

    numbers: Sequence[int]
    ready_s: Sequence[float]
    start_s: Sequence[float]
    end_s: Sequence[float]
    states: Sequence[str]


@dataclass(frozen=True, slots=True)
class BlockTimes:
    """The attempts of one block by group, and the end of each task's last attempt by its offset in the block."""

    by_group: Mapping[int, AttemptColumns]
    ends_s: Sequence[float]


@dataclass(frozen=True, slots=True)
class TaskBlock:
    """What is known about one block of task numbers. Its `times` are read only when they are first needed."""

    members: bytes
    counts: Sequence[GroupStateCount]
    times: BlockTimes | None = None


@dataclass(frozen=True, slots=True)
class RunSnapshot:
    """The state of a run's tasks at one time. It is immutable, so other threads can use it.

    Attributes:
        grouping: The run's groups.
        members: The group of each task number. Unlike in the grouping, a map's items take the place of the map.
            Replaced items and helper tasks have no group.
        maps: The maps that have items.
        blocks: The blocks that have tasks in any group, by their first task number divided by `BLOCK_SIZE`.
        cursor: A change number. All changes up to it are included.
        finished_at: When the run ended, if it had ended before the snapshot was taken.
    """

    grouping: TaskGrouping
    members: bytes = b""
    maps: Sequence[MapExtent] = ()
    blocks: Mapping[int, TaskBlock] = field(default_factory=dict)
    cursor: int = 0
    finished_at: datetime | None = None

    def get_group(self, n: int) -> int:
        """Return the index of the group of a task or a map."""
        return self.grouping.members[n] if n < len(self.grouping.members) else NO_GROUP

    def iter_columns(self, group: int) -> Iterator[AttemptColumns]:
        """Yield the attempts of a group, block by block."""
        for block in self.blocks.values():
            if block.times is not None and group in block.times.by_group:
                yield block.times.by_group[group]


def build_members(grouping: TaskGrouping, maps: Iterable[MapExtent]) -> bytes:
    """Return `RunSnapshot.members`."""
    members = bytearray(grouping.members)
    for extent in maps:
        if extent.n < len(grouping.members):
            stop = extent.first + extent.size
            members.extend(bytes([NO_GROUP]) * (stop - len(members)))
            members[extent.first : stop] = grouping.members[extent.n : extent.n + 1] * extent.size
            members[extent.n] = NO_GROUP
    return bytes(members)


def iter_blocks(members: bytes) -> Iterator[tuple[int, range]]:
    """Yield the index and the task numbers of each block that has tasks in any group."""
    for index, start in enumerate(range(0, len(members), BLOCK_SIZE)):
        numbers = range(start, min(start + BLOCK_SIZE, len(members)))
        if members.count(NO_GROUP, numbers.start, numbers.stop) < len(numbers):
            yield index, numbers


def refresh_snapshot(tx: Transaction, run: RunRow, old: RunSnapshot, *, with_times: bool) -> RunSnapshot:
    """Return a current snapshot of a run. It is `old` itself if nothing has changed.

    Args:
        tx: The transaction.
        run: The run, as read in this transaction or before it.
        old: An earlier snapshot, or an empty one with the run's grouping.
        with_times: Whether all blocks must have their `times`.
    """
    finished_at = run.finished_at if run.is_finished else None
    maps, changed = old.maps, dict[int, int]()
    if finished_at is None or finished_at != old.finished_at:
        maps = tx.graphs.list_maps(run.id)
        if old.blocks:
            changed = tx.graphs.find_changed_blocks(run.id, old.cursor, BLOCK_SIZE)
    members, blocks, cursor = build_members(old.grouping, maps), {}, max([old.cursor, *changed.values()])
    for index, numbers in iter_blocks(members):
        own_members, block = members[numbers.start : numbers.stop], old.blocks.get(index)
        if block is None or index in changed or block.members != own_members:
            counts, last_change = tx.graphs.count_by_group(run.id, numbers.start, own_members)
            block, cursor = TaskBlock(own_members, counts), max(cursor, last_change)
        if with_times and block.times is None:
            attempts = tx.graphs.list_attempt_times(run.id, numbers, run.accepted_at) if block.counts else []
            block = replace(block, times=_build_block_times(attempts, members, numbers))
        blocks[index] = block
    new = RunSnapshot(old.grouping, members, maps, blocks, cursor, finished_at)
    return old if new == old else new


def _build_block_times(attempts: Iterable[AttemptTimes], members: bytes, numbers: range) -> BlockTimes:
    by_group = defaultdict[int, list[tuple[int, float, float, float, str]]](list)
    ends_s, states = array("d", [NO_END]) * len(numbers), dict[str, str]()
    for n, ready_s, start_s, end_s, state in attempts:
        if (group := members[n]) == NO_GROUP:
            continue
        offset = n - numbers.start
        earliest_s, ends_s[offset] = ends_s[offset], end_s
        times = ready_s, start_s, end_s
        # A requeued task keeps the time at which it first became ready, and a worker's own clock determines the start.
        if not earliest_s <= ready_s <= start_s <= end_s:
            started_s = min(max(start_s, earliest_s), end_s)
            times = min(max(ready_s, earliest_s), started_s), started_s, end_s
        by_group[group].append((n, *times, states.setdefault(state, state)))
    columns = {}
    for group, rows in by_group.items():
        own_numbers, ready, start, end, own_states = zip(*rows, strict=True)
        columns[group] = AttemptColumns(
            array("i", own_numbers), array("d", ready), array("d", start), array("d", end), own_states
        )
    return BlockTimes(columns, ends_s)
