"""Build the view of a run's timeline from a snapshot.

A large group is shown as a band: the mean number of its queued and running attempts in each bucket of time. These
numbers are exact, and need only the sorted times at which attempts became ready, started and ended: the number of
running attempts is the number that have started minus the number that have ended, and likewise for queued attempts.
"""

from __future__ import annotations

import heapq
import math
from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import accumulate, chain, compress, groupby, pairwise
from operator import attrgetter, lt

from warrener.api.run_graphs import (
    CriticalGroupView,
    CriticalPathView,
    RunGraphView,
    RunTimelineView,
    TimelineBandView,
    TimelineBarView,
    TimelinePhase,
    TimelineRowView,
    TimeSpanView,
)
from warrener.model.task_states import TaskState
from warrener_services.control_plane.db.queries.run_graphs import NOT_YET_S
from warrener_services.control_plane.db.rows.run_graphs import AttemptColumns, AttemptTimes
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.gateway.run_graphs.critical_path import CriticalPathFinder, PathSegment, list_attempts
from warrener_services.gateway.run_graphs.snapshots import RunSnapshot

MAX_TASK_ROWS = 60
"""The maximum number of tasks that get their own rows."""
_MAX_BUCKETS = 280
_MAX_BAND_VALUES = 3_600
"""The maximum number of buckets in one band, and in all bands together."""
_MAX_DRAWN_ATTEMPTS = 240
"""The number of attempts that all rows can show as bars. A row with more than its share shows a band."""
_MAX_PATH_BARS = 160
_MIN_GAP_S = 5.0
_MAX_GAPS = 8
_MIN_WINDOW_S = 0.001

Span = tuple[float, float]
TaskLabels = Mapping[int, tuple[str, str, bool]]
"""The result of `list_task_labels`."""
TaskLimits = Mapping[int, Sequence[str]]
"""The names of the limits that tasks use, by task number."""


@dataclass(frozen=True, slots=True)
class TimelineScope:
    """The part of a timeline to show: optionally one group, by index, and optionally the bounds of a time window."""

    group: int | None = None
    from_s: float | None = None
    to_s: float | None = None


def round_elapsed(elapsed_s: float) -> float:
    """Round the age of an unfinished run down to two digits, so that an idle run's timeline seldom changes."""
    step_s = 10 ** max(0, math.floor(math.log10(max(elapsed_s, 1))) - 1)
    return float(max(0, elapsed_s // step_s * step_s))


class _Activity:
    """The sorted times at which some attempts became ready, started, ended and failed."""

    def __init__(self, blocks: Iterable[AttemptColumns]) -> None:
        self.ready_s, self.start_s, self.end_s, self.failed_s = (list[float]() for _ in range(4))
        for block in blocks:
            self.ready_s += block.ready_s
            self.start_s += block.start_s
            self.end_s += block.end_s
            if TaskState.FAILED.value in block.states:
                self.failed_s += compress(block.end_s, map(TaskState.FAILED.value.__eq__, block.states))
        for times in (self.ready_s, self.start_s, self.end_s, self.failed_s):
            times.sort()

    @property
    def has_begun(self) -> bool:
        return bool(self.ready_s) and self.ready_s[0] < NOT_YET_S

    def build_band(self, edges_s: Sequence[float]) -> TimelineBandView:
        ready, started, ended = (_count_past(times, edges_s) for times in (self.ready_s, self.start_s, self.end_s))
        # A failure exactly at the end of the window belongs to the last bucket.
        failed = [
            *(bisect_left(self.failed_s, edge) for edge in edges_s[:-1]),
            bisect_right(self.failed_s, edges_s[-1]),
        ]
        return TimelineBandView(
            queued=[round(max(0, before - after), 3) for before, after in zip(ready, started, strict=True)],
            running=[round(max(0, before - after), 3) for before, after in zip(started, ended, strict=True)],
            failed=[after - before for before, after in pairwise(failed)],
        )


def _count_past(times_s: Sequence[float], edges_s: Sequence[float]) -> list[float]:
    """Return the mean number of the sorted times that have passed, for each bucket."""
    positions = [bisect_left(times_s, edge_s) for edge_s in edges_s]
    return [
        first + (end_s * (stop - first) - math.fsum(times_s[first:stop])) / (end_s - start_s)
        for (first, stop), (start_s, end_s) in zip(pairwise(positions), pairwise(edges_s), strict=True)
    ]


def _find_idle_periods(activities: Sequence[_Activity], duration_s: float) -> list[Span]:
    """Return the periods of at least `_MIN_GAP_S` in which no attempt was queued or running."""
    # No attempt is active between the k-th end and the (k + 1)-th beginning, if they come in that order.
    ends_s = [0.0, *sorted(chain.from_iterable(activity.end_s for activity in activities))]
    beginnings_s = [*sorted(chain.from_iterable(activity.ready_s for activity in activities)), duration_s]
    periods = compress(zip(ends_s, beginnings_s, strict=True), map(lt, ends_s, beginnings_s))
    return [
        (start_s, min(end_s, duration_s))
        for start_s, end_s in periods
        if min(end_s, duration_s) - start_s >= _MIN_GAP_S
    ]


def choose_gaps(idle: Iterable[Span], window: Span) -> list[Span]:
    """Return the idle periods that are worth folding: each is more than half as long as all the time that remains."""
    clipped = ((max(start_s, window[0]), min(end_s, window[1])) for start_s, end_s in idle)
    longest = heapq.nlargest(_MAX_GAPS, clipped, key=lambda span: span[1] - span[0])
    lengths_s = [end_s - start_s for start_s, end_s in longest if end_s - start_s >= _MIN_GAP_S]
    count = 0
    for index, (length_s, folded_s) in enumerate(zip(lengths_s, accumulate(lengths_s), strict=True)):
        if _MIN_WINDOW_S <= window[1] - window[0] - folded_s < 2 * length_s:
            count = index + 1
    return sorted(longest[:count])


def _build_bucket_edges(window: Span, gaps: Sequence[Span], count: int) -> list[float]:
    """Divide the window into about `count` buckets of equal length, and one for each gap."""
    bounds = [window[0], *chain.from_iterable(gaps), window[1]]
    busy = [*zip(bounds[::2], bounds[1::2], strict=True)]
    width_s = sum(end_s - start_s for start_s, end_s in busy) / count
    edges = {*bounds}
    for start_s, end_s in busy:
        steps = max(1, round((end_s - start_s) / width_s))
        edges.update(start_s + (end_s - start_s) * step / steps for step in range(steps))
    return sorted(edges)


class TimelineBuilder:
    """Builds a timeline in two steps, because the names of its tasks can be read only once they have been chosen.

    Both steps take time linear in the number of attempts, so call them in a thread.
    """

    def __init__(
        self, run: RunRow, snapshot: RunSnapshot, needs: Sequence[int], scope: TimelineScope, elapsed_s: float
    ) -> None:
        """Analyse a run and choose its rows.

        Args:
            run: The run.
            snapshot: A snapshot with times.
            needs: See `CriticalPathFinder`.
            scope: The part of the timeline to show.
            elapsed_s: The time from the acceptance of the run to its end, or to about now.
        """
        self._run = run
        self._snapshot = snapshot
        self._scope = scope
        self._activities = [_Activity(snapshot.iter_columns(index)) for index in range(len(snapshot.grouping.groups))]
        last_events_s = (
            times[stop - 1]
            for activity in self._activities
            for times in (activity.ready_s, activity.start_s, activity.end_s)
            if (stop := bisect_left(times, NOT_YET_S))
        )
        self._duration_s = max([0.0, elapsed_s, *last_events_s])
        idle = _find_idle_periods(self._activities, self._duration_s)
        self._path = CriticalPathFinder(snapshot, needs, [end_s for _, end_s in idle]).find(self._duration_s)
        self._path_by_group = {
            group: [*segments] for group, segments in groupby(self._path, lambda segment: snapshot.members[segment.n])
        }
        self._window = self._choose_window()
        self._gaps = choose_gaps(idle, self._window)
        self._groups, self._tasks, self._omitted = self._choose_rows()
        buckets = min(_MAX_BUCKETS, _MAX_BAND_VALUES // max(1, len(self._groups) + len(self._tasks) // 4))
        self._edges_s = _build_bucket_edges(self._window, self._gaps, buckets)

    def list_task_numbers(self) -> set[int]:
        """Return the tasks whose labels `build` needs."""
        return {*self._tasks, *self.list_critical_numbers()}

    def list_critical_numbers(self) -> list[int]:
        """Return the tasks whose limits `build` needs: the first one on the critical path in each group."""
        return [segments[0].n for segments in self._path_by_group.values()]

    def build(self, graph: RunGraphView, labels: TaskLabels, limits: TaskLimits) -> RunTimelineView:
        """Build the view, given the graph of the same snapshot."""
        rows = [self._build_group_row(graph, index) for index in self._groups]
        rows += [self._build_task_row(n, labels) for n in self._tasks if n in labels]
        return RunTimelineView(
            run=self._run.id,
            accepted_at=self._run.accepted_at,
            duration_s=self._duration_s,
            is_finished=self._run.is_finished,
            group="" if self._scope.group is None else graph.groups[self._scope.group].name,
            window=_build_span(*self._window),
            gaps=[_build_span(*gap) for gap in self._gaps],
            bucket_edges_s=self._edges_s,
            rows=rows,
            omitted=self._omitted,
            critical_path=self._build_critical_path(graph, labels, limits),
        )

    def _choose_window(self) -> Span:
        """Return the requested window. By default, it covers the run or the chosen group."""
        start_s = 0.0
        end_s = self._duration_s
        scope = self._scope
        if scope.group is not None and (activity := self._activities[scope.group]).has_begun:
            start_s = max(0, activity.ready_s[0])
            end_s = activity.end_s[-1]
        start_s = min(start_s if scope.from_s is None else scope.from_s, self._duration_s - _MIN_WINDOW_S)
        end_s = min(end_s if scope.to_s is None else scope.to_s, self._duration_s)
        return max(0, start_s), max(end_s, max(0, start_s) + _MIN_WINDOW_S)

    def _choose_rows(self) -> tuple[Sequence[int], Sequence[int], int]:
        """Return the groups and the tasks that get rows, and the number of the chosen group's tasks that get none."""
        members = self._snapshot.members
        groups = range(len(self._activities))
        if (group := self._scope.group) is not None:
            tasks, omitted = self._choose_tasks(group)
            return [group] if members.count(group) > 1 or not tasks else [], tasks, omitted
        if sum(map(members.count, groups)) > MAX_TASK_ROWS:
            return groups, [], 0
        return [], sorted((n for n, index in enumerate(members) if index in groups), key=members.__getitem__), 0

    def _choose_tasks(self, group: int) -> tuple[list[int], int]:
        """Choose among a group's tasks in the window: first critical ones, then failed ones, then the slowest."""
        critical = {segment.n for segment in self._path_by_group.get(group, ())}
        (from_s, to_s) = self._window
        failed = TaskState.FAILED.value
        ranks: dict[int, tuple[bool, bool, float, float]] = {}
        for columns in self._snapshot.iter_columns(group):
            for n, ready_s, start_s, end_s, state in zip(*columns, strict=True):
                if ready_s <= to_s and end_s >= from_s:
                    run_s = min(end_s, to_s) - max(start_s, from_s)
                    rank = n in critical, state == failed, run_s, start_s
                    ranks[n] = max(rank, ranks[n]) if n in ranks else rank
        chosen = heapq.nlargest(MAX_TASK_ROWS, ranks, key=ranks.__getitem__)
        return sorted(chosen, key=lambda n: (ranks[n][3], n)), len(ranks) - len(chosen)

    def _build_group_row(self, graph: RunGraphView, index: int) -> TimelineRowView:
        group = graph.groups[index]
        activity = self._activities[index]
        is_single = group.task is not None and not group.has_items
        attempts = list_attempts(self._snapshot, self._snapshot.members.find(index)) if is_single else None
        row = TimelineRowView(
            name=group.name,
            task=group.task if is_single else None,
            state=group.state,
            size=group.size,
            is_cached=group.cached == group.size,
        )
        return self._fill_row(row, activity, attempts, self._path_by_group.get(index, ()))

    def _build_task_row(self, n: int, labels: TaskLabels) -> TimelineRowView:
        name, state, is_cached = labels[n]
        attempts = list_attempts(self._snapshot, n)
        activity = _Activity([AttemptColumns(*zip(*attempts, strict=True))] if attempts else [])
        path = self._path_by_group.get(self._snapshot.members[n], ())
        row = TimelineRowView(name=name, task=name, state=TaskState(state), is_cached=is_cached)
        return self._fill_row(row, activity, attempts, [segment for segment in path if segment.n == n])

    def _fill_row(
        self,
        row: TimelineRowView,
        activity: _Activity,
        attempts: Sequence[AttemptTimes] | None,
        path: Sequence[PathSegment],
    ) -> TimelineRowView:
        """Add the times to a row. `attempts` is given if the row is a single task."""
        fields: dict[str, object] = {"critical": _build_span(path[0].start_s, path[-1].end_s) if path else None}
        if activity.start_s and activity.start_s[0] < NOT_YET_S:
            fields["span"] = _build_span(activity.start_s[0], min(activity.end_s[-1], self._duration_s))
        if attempts is not None and len(attempts) * (len(self._groups) + len(self._tasks)) <= _MAX_DRAWN_ATTEMPTS:
            fields["bars"] = [
                bar
                for bar in _iter_bars(attempts, self._duration_s)
                if bar.start_s <= self._window[1] and bar.end_s >= self._window[0]
            ]
        elif activity.has_begun:
            fields["band"] = activity.build_band(self._edges_s)
        return row.model_copy(update=fields)

    def _build_critical_path(self, graph: RunGraphView, labels: TaskLabels, limits: TaskLimits) -> CriticalPathView:
        groups = []
        for index, segments in self._path_by_group.items():
            is_one_task = segments[0].n == segments[-1].n and segments[0].n in labels
            task = labels[segments[0].n][0] if is_one_task else None
            name = graph.groups[index].name
            used = limits.get(segments[0].n, [])
            groups.append(CriticalGroupView(group=name, task=task, limits=used, **_sum_phases(segments)))
        from_s, to_s = self._window
        rest = PathSegment(self._path[-1].end_s if self._path else 0, self._duration_s, "waiting", -1)
        path = [*self._path, rest]
        visible = [segment for segment in path if max(segment.start_s, from_s) < min(segment.end_s, to_s)]
        if len(visible) > _MAX_PATH_BARS:
            merged = _keep_longest_phases((segment[:3] for segment in visible), self._edges_s)
            bars = [TimelineBarView(start_s=start_s, end_s=end_s, phase=phase) for start_s, end_s, phase in merged]
        else:
            bars = [self._build_path_bar(segment) for segment in visible]
        return CriticalPathView(
            **_sum_phases(path),
            tasks=len({*map(attrgetter("n"), self._path)}),
            groups=groups,
            bars=bars,
        )

    def _build_path_bar(self, segment: PathSegment) -> TimelineBarView:
        """Return the bar of a segment. A running one has the state of its attempt, so that failures stand out."""
        attempts = list_attempts(self._snapshot, segment.n) if segment.phase == "running" else []
        states = (TaskState(item.state) for item in attempts if item.start_s <= segment.start_s < item.end_s)
        return TimelineBarView(
            start_s=segment.start_s, end_s=segment.end_s, phase=segment.phase, state=next(states, None)
        )


def _build_span(start_s: float, end_s: float) -> TimeSpanView:
    return TimeSpanView(start_s=start_s, end_s=end_s)


def _sum_phases(segments: Iterable[PathSegment]) -> dict[str, float]:
    """Return the fields of a `PhaseTimesView`."""
    totals_s = defaultdict[str, float](float)
    for start_s, end_s, phase, _ in segments:
        totals_s[phase] += end_s - start_s
    return {f"{phase}_s": total_s for phase, total_s in totals_s.items()}


def _iter_bars(attempts: Sequence[AttemptTimes], now_s: float) -> Iterator[TimelineBarView]:
    """Yield the bars of one task. An attempt that has ended always has a `running` bar, even if it took no time."""
    previous_end_s = math.inf
    for number, (_, ready_s, start_s, end_s, state) in enumerate(attempts, start=1):
        if previous_end_s < ready_s:
            yield TimelineBarView(start_s=previous_end_s, end_s=min(ready_s, now_s), phase="waiting")
        if ready_s < start_s:
            yield TimelineBarView(
                start_s=min(ready_s, now_s), end_s=min(start_s, now_s), phase="queued", attempt=number
            )
        if start_s < NOT_YET_S:
            yield TimelineBarView(
                start_s=start_s, end_s=min(end_s, now_s), phase="running", state=TaskState(state), attempt=number
            )
        previous_end_s = end_s


def _keep_longest_phases(
    bars: Iterable[tuple[float, float, TimelinePhase]], edges_s: Sequence[float]
) -> list[tuple[float, float, TimelinePhase]]:
    """Replace consecutive bars by the phase that is longest in each bucket."""
    totals: list[dict[TimelinePhase, float]] = [defaultdict(float) for _ in edges_s[1:]]
    for start_s, end_s, phase in bars:
        index = max(0, bisect_right(edges_s, start_s) - 1)
        while index < len(totals) and edges_s[index] < end_s:
            totals[index][phase] += min(end_s, edges_s[index + 1]) - max(start_s, edges_s[index])
            index += 1
    longest = [(max(total, key=total.__getitem__), index) for index, total in enumerate(totals) if total]
    merged = ((phase, [index for _, index in same]) for phase, same in groupby(longest, key=lambda pair: pair[0]))
    return [(edges_s[indexes[0]], edges_s[indexes[-1] + 1], phase) for phase, indexes in merged]
