"""A snapshot of a run's tasks that is cheap to keep up to date.

The task numbers of a run are divided into blocks. A refresh asks the database which blocks have tasks with new change
numbers, and reads only those again. It does not even ask while the run remains finished. Reading block by block also
lets the event loop serve other requests in between, on PostgreSQL.
"""

from __future__ import annotations

import sys
from array import array
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from itertools import compress, groupby, repeat
from operator import eq

from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.run_graphs import AttemptColumns, GroupStateCount, ItemColumns, MapExtent
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.rules.task_groups import NO_GROUP, TaskGrouping

BLOCK_SIZE = 4_096
"""The number of task numbers in a block. Reading one takes a few milliseconds."""
NO_END = float("-inf")
"""The end time of a task that has had no attempt."""
_NO_ATTEMPTS = AttemptColumns((), (), (), (), ())


@dataclass(frozen=True, slots=True)
class BlockTimes:
    """The attempts of one block by group, and the end of each task's last attempt by its offset in the block."""

    by_group: Mapping[int, AttemptColumns]
    ends_s: Sequence[float]


@dataclass(frozen=True, slots=True)
class TaskBlock:
    """What is known about one block of task numbers. Its `times` and `items` are read when they are first needed."""

    members: bytes
    counts: Sequence[GroupStateCount]
    times: BlockTimes | None = None
    items: ItemColumns | None = None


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

    def count_tasks_without_times(self) -> int:
        """Return about how many tasks a timeline would have to read."""
        return sum(count.number for block in self.blocks.values() if block.times is None for count in block.counts)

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


def refresh_snapshot(
    tx: Transaction, run: RunRow, old: RunSnapshot, *, with_times: bool, with_items: bool
) -> RunSnapshot:
    """Return a current snapshot of a run. It is `old` itself if nothing has changed.

    Args:
        tx: The transaction.
        run: The run, as read in this transaction or before it.
        old: An earlier snapshot, or an empty one with the run's grouping.
        with_times: Whether all blocks must have their `times`.
        with_items: Whether all blocks must have their `items`.
    """
    finished_at = run.finished_at if run.is_finished else None
    maps = old.maps
    changed = dict[int, int]()
    if finished_at is None or finished_at != old.finished_at:
        maps = tx.graphs.list_maps(run.id)
        if old.blocks:
            changed = tx.graphs.find_changed_blocks(run.id, old.cursor, BLOCK_SIZE)
    members = build_members(old.grouping, maps)
    blocks = {}
    cursor = max([old.cursor, *changed.values()])
    for index, numbers in iter_blocks(members):
        own_members = members[numbers.start : numbers.stop]
        block = old.blocks.get(index)
        if block is None or index in changed or block.members != own_members:
            counts, last_change = tx.graphs.count_by_group(run.id, numbers.start, own_members)
            block = TaskBlock(own_members, counts)
            cursor = max(cursor, last_change)
        if with_times and block.times is None:
            attempts = tx.graphs.list_attempt_times(run.id, numbers, run.accepted_at) if block.counts else _NO_ATTEMPTS
            block = replace(block, times=_build_block_times(attempts, members, numbers))
        if with_items and block.items is None:
            block = replace(block, items=_build_block_items(tx.graphs.list_items(run.id, numbers)))
        blocks[index] = block
    new = RunSnapshot(old.grouping, members, maps, blocks, cursor, finished_at)
    return old if new == old else new


def _build_block_items(items: ItemColumns) -> ItemColumns:
    """Sort the tasks that have a sample. Equal texts are shared, because the result stays in memory."""
    order = sorted(compress(range(len(items.numbers)), items.samples), key=items.numbers.__getitem__)
    map_numbers, numbers, names, states, attempts, samples = ItemColumns._make(
        [column[row] for row in order] for column in items
    )
    states = [*map(sys.intern, states)]
    samples = [*map(sys.intern, samples)]
    return ItemColumns(array("i", map_numbers), array("i", numbers), names, states, array("i", attempts), samples)


def _build_block_times(attempts: AttemptColumns, members: bytes, numbers: range) -> BlockTimes:
    """Split attempts by group. It works on whole columns, because a loop over the attempts is several times slower."""
    groups = [members[n] for n in attempts.numbers]
    attempts = _order_times(attempts)
    by_group = {}
    ends_s = dict[int, float]()
    for group, same in groupby(sorted(range(len(groups)), key=groups.__getitem__), key=groups.__getitem__):
        if group == NO_GROUP:
            continue
        rows = [*same]
        own = attempts
        if len(rows) < len(groups):
            own = AttemptColumns._make([column[row] for row in rows] for column in attempts)
        own_numbers, ready_s, start_s, end_s, states = own
        times_s = array("d", ready_s), array("d", start_s), array("d", end_s)
        by_group[group] = AttemptColumns(array("i", own_numbers), *times_s, tuple(map(sys.intern, states)))
        ends_s.update(zip(own_numbers, end_s, strict=True))
    return BlockTimes(by_group, array("d", map(ends_s.get, numbers, repeat(NO_END))))


def _order_times(attempts: AttemptColumns) -> AttemptColumns:
    """Adjust times so that each attempt becomes ready, starts and ends in that order, and after the previous attempt.

    A requeued task keeps the time at which it first became ready, and a worker's own clock determines the start.
    """
    numbers = attempts.numbers
    end_s = attempts.end_s
    start_s = _cap_times(attempts.start_s, end_s)
    ready_s = [*attempts.ready_s]
    for row in compress(range(1, len(numbers)), map(eq, numbers[1:], numbers)):
        start_s[row] = min(max(start_s[row], end_s[row - 1]), end_s[row])
        ready_s[row] = max(ready_s[row], end_s[row - 1])
    return attempts._replace(ready_s=_cap_times(ready_s, start_s), start_s=start_s)


def _cap_times(times_s: Iterable[float], limits_s: Iterable[float]) -> list[float]:
    pairs = zip(times_s, limits_s, strict=True)
    return [time_s if time_s < limit_s else limit_s for time_s, limit_s in pairs]  # noqa: FURB136 - `min` is slower
