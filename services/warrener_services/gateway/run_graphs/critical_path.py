"""Find the critical path that a run actually took, as opposed to the one that the scheduler expects."""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from warrener.api.run_graphs import TimelinePhase
from warrener.model.task_states import TaskState
from warrener_services.control_plane.db.queries.run_graphs import EDGE_BITS, NOT_YET_S
from warrener_services.control_plane.db.rows.run_graphs import AttemptTimes, MapExtent
from warrener_services.control_plane.rules.task_groups import ON_FINALLY
from warrener_services.gateway.run_graphs.snapshots import BLOCK_SIZE, NO_END, RunSnapshot


class PathSegment(NamedTuple):
    """A period that the task with the number `n` spent in one phase, while it was on the critical path."""

    start_s: float
    end_s: float
    phase: TimelinePhase
    n: int


def list_attempts(snapshot: RunSnapshot, n: int) -> list[AttemptTimes]:
    """Return the attempts of a task in order."""
    block = snapshot.blocks.get(n // BLOCK_SIZE)
    columns = block.times.by_group.get(snapshot.members[n]) if block and block.times else None
    if columns is None:
        return []
    numbers, ready_s, start_s, end_s, states = columns
    rows = range(bisect_left(numbers, n), bisect_right(numbers, n))
    return [AttemptTimes(n, ready_s[row], start_s[row], end_s[row], states[row]) for row in rows]


class CriticalPathFinder:
    """Walks backwards from the end of a run, always to the dependency that ended last before a task became ready."""

    def __init__(self, snapshot: RunSnapshot, needs: Sequence[int], idle_ends_s: Sequence[float]) -> None:
        """Prepare the search.

        Args:
            snapshot: A snapshot with times.
            needs: The sorted result of `list_packed_needs` for all tasks other than map items.
            idle_ends_s: The sorted end times of the long periods in which no task was queued or running.
        """
        self._snapshot = snapshot
        self._needs = needs
        self._idle_ends_s = idle_ends_s
        self._maps = sorted(snapshot.maps, key=lambda extent: extent.first)
        self._maps_by_number = {extent.n: extent for extent in snapshot.maps}
        self._final_groups = {edge.downstream for edge in snapshot.grouping.edges if edge.condition == ON_FINALLY}
        self._ends_s = array("d", [NO_END]) * len(snapshot.members)
        for index, block in snapshot.blocks.items():
            assert block.times is not None
            self._ends_s[index * BLOCK_SIZE : index * BLOCK_SIZE + len(block.members)] = array("d", block.times.ends_s)

    def find(self, duration_s: float) -> list[PathSegment]:
        """Return consecutive segments from the time 0 on.

        They end before `duration_s` if the run has since been waiting for no particular task, as it does when paused.
        """
        segments: list[PathSegment] = []
        n = self._find_last_task()
        cursor_s = duration_s
        visited = set[int]()
        if n is not None and list_attempts(self._snapshot, n)[-1].state != TaskState.FAILED:  # It may await a retry.
            cursor_s = min(cursor_s, self._ends_s[n])
        while n is not None and n not in visited:  # Corrupt rows could form a cycle.
            visited.add(n)
            attempts = list_attempts(self._snapshot, n)
            previous = self._find_predecessor(n, attempts[-1].ready_s)
            begin_s = 0.0 if previous is None else max(0.0, self._ends_s[previous])
            for phase_start_s, phase in self._iter_phase_starts(attempts):
                if (start_s := max(phase_start_s, begin_s)) < cursor_s:
                    segments.append(PathSegment(start_s, cursor_s, phase, n))
                    cursor_s = start_s
            n = previous
        return segments[::-1]

    def _iter_phase_starts(self, attempts: Sequence[AttemptTimes]) -> Iterator[tuple[float, TimelinePhase]]:
        """Yield the start of each phase of a task, latest first."""
        for attempt in reversed(attempts):
            yield attempt.end_s, "waiting"
            yield attempt.start_s, "running"
            yield attempt.ready_s, "queued"
        # A map creates an item only when its queue runs low, so the item has really been queued since the map started.
        first = attempts[0]
        extent = self._find_map(first.n)
        if extent and (opening := list_attempts(self._snapshot, extent.first)):
            resumed = bisect_right(self._idle_ends_s, first.ready_s)
            yield max([opening[0].ready_s, *self._idle_ends_s[resumed - 1 : resumed]]), "queued"
        yield 0.0, "waiting"

    def _find_last_task(self) -> int | None:
        """Return the task that ended last or, if some are unfinished, a running, queued or deferred one."""
        last_s = max(self._ends_s, default=NO_END)
        if last_s == NO_END:
            return None
        candidates = (
            (start_s >= NOT_YET_S, ready_s, -n)
            for block in self._snapshot.blocks.values()
            if block.times is not None and last_s in block.times.ends_s
            for columns in block.times.by_group.values()
            for n, ready_s, start_s, end_s, _ in zip(*columns, strict=True)
            if end_s == last_s
        )
        return -min(candidates)[2]

    def _find_map(self, n: int) -> MapExtent | None:
        """Return the map of which a task is an item."""
        index = bisect_right(self._maps, n, key=lambda extent: extent.first) - 1
        return self._maps[index] if index >= 0 and n < self._maps[index].first + self._maps[index].size else None

    def _find_predecessor(self, n: int, ready_s: float) -> int | None:
        candidates = self._list_upstream(n)
        members = self._snapshot.members
        ends_s = self._ends_s
        if not candidates and members[n] in self._final_groups:
            candidates = [other for other, group in enumerate(members) if group < members[n]]
        latest_s = min(ready_s, NOT_YET_S)
        ended = [other for other in candidates if other < len(ends_s) and NO_END < ends_s[other] <= latest_s]
        return max(ended, key=ends_s.__getitem__, default=None)

    def _list_upstream(self, n: int) -> list[int]:
        """Return the tasks on which a task or an item depends. Maps are replaced by their items."""
        own_map = self._find_map(n)
        lowest = (n if own_map is None else own_map.n) << EDGE_BITS
        first = bisect_left(self._needs, lowest)
        stop = bisect_left(self._needs, lowest + (1 << EDGE_BITS))
        found: list[int] = []
        for packed in self._needs[first:stop]:
            upstream, is_each = divmod(packed - lowest, 2)
            if (extent := self._maps_by_number.get(upstream)) is None:
                found.append(upstream)
            elif is_each and own_map is not None:
                found.append(extent.first + n - own_map.first)
            else:
                found += range(extent.first, extent.first + extent.size)
        return found
