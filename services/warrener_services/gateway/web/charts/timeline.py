"""Draw the timeline of a run as a Gantt chart.

Horizontal positions are percentages, so the chart fills any width without scaling its text.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from itertools import groupby, pairwise
from typing import NamedTuple
from urllib.parse import urlencode

from markupsafe import Markup

from warrener.api.links import build_run_path, build_task_path
from warrener.api.run_graphs import (
    CriticalGroupView,
    RunTimelineView,
    TimelineBandView,
    TimelineBarView,
    TimelineRowView,
    TimeSpanView,
)
from warrener.model.task_states import TaskState
from warrener_services.gateway.web.charts.common import build_tasks_path, format_time, render_chart
from warrener_services.gateway.web.charts.time_axis import TimeAxis

_MIN_BAR_PERCENT = 0.25
_RUNNING_HEIGHT = 24
_QUEUED_HEIGHT = 8
"""The heights of the two halves of a band in pixels. Each half is scaled to its own peak."""
_MAX_CONTRIBUTIONS = 4
_STOPPED_STATES = {TaskState.CANCELLED, TaskState.EXPIRED, TaskState.SKIPPED, TaskState.UPSTREAM_FAILED}


class _Shape(NamedTuple):
    """A rectangle with its position and width in percent, its CSS class and its tooltip."""

    x: float
    width: float
    appearance: str = ""
    title: str = ""


class _Band(NamedTuple):
    """The SVG paths of a band, in a coordinate system that is 1,000 units wide and has its baseline at 0."""

    running: str
    queued: str
    failed: str


class _Row(NamedTuple):
    view: TimelineRowView
    path: str
    appearance: str
    bars: Sequence[_Shape]
    band: _Band | None
    critical: _Shape | None
    duration: str
    peak: str
    description: str


class _Contribution(NamedTuple):
    """The time that the critical path spent in one phase in one group or task. `cause` may explain it."""

    seconds: float
    phase: str
    name: str
    path: str
    cause: str


def render_timeline(timeline: RunTimelineView, base_path: str | None) -> Markup:
    """Return the HTML for a run's Gantt chart, with its summary and legend.

    A group's name links to the timeline of its tasks, and each section of the axis links to that window.

    Args:
        timeline: The timeline.
        base_path: The prefix of all links, or `None` for a self-contained file.
    """
    window = timeline.window
    path = timeline.critical_path
    is_growing = not timeline.is_finished and window.end_s >= timeline.duration_s
    axis = TimeAxis(
        window.start_s, window.end_s, [(gap.start_s, gap.end_s) for gap in timeline.gaps], is_growing=is_growing
    )
    phases = {"running": path.running_s, "queued": path.queued_s, "waiting": path.waiting_s}
    return render_chart(
        "timeline.html",
        base_path,
        timeline=timeline,
        phases=[(phase, seconds, _format_share(seconds, path.total_s)) for phase, seconds in phases.items()],
        contributions=_list_contributions(timeline),
        ticks=axis.list_ticks(),
        sections=[*_iter_sections(timeline, axis)],
        gaps=[_build_shape(axis, gap, title=format_time(gap.end_s - gap.start_s)) for gap in timeline.gaps],
        now=axis.locate(timeline.duration_s) if is_growing else None,
        path_bars=[_build_bar(axis, bar, min_width=0) for bar in path.bars],
        rows=[_build_row(timeline, row, axis) for row in timeline.rows],
        moves=_list_moves(timeline),
        window_text=f"{axis.format_time(window.start_s)} to {axis.format_time(window.end_s)}",
        tasks_path=build_tasks_path(timeline.run, timeline.group, None),
    )


def _build_path(run: str, group: str = "", window: tuple[float, float] | None = None) -> str:
    query = {"view": "timeline", **({"group": group} if group else {})}
    if window is not None:
        query |= {
            name: f"{time_s:.4f}".rstrip("0").rstrip(".")
            for name, time_s in zip(("from_s", "to_s"), window, strict=True)
        }
    return f"{build_run_path(run)}?{urlencode(query)}"


def _format_share(part: float, whole: float) -> str:
    text = f"{part / whole if whole else 0:.0%}"
    return {"0%": "<1%", "100%": ">99%"}.get(text, text) if 0 < part < whole else text


def _list_contributions(timeline: RunTimelineView) -> list[_Contribution]:
    """Return the largest parts of the critical path, leaving out those below a twentieth of the run."""
    found = [
        _Contribution(
            seconds,
            phase,
            part.task or part.group,
            build_task_path(timeline.run, part.task) if part.task else _build_path(timeline.run, part.group),
            _describe_cause(timeline, part, phase),
        )
        for part in timeline.critical_path.groups
        for phase, seconds in (("running", part.running_s), ("queued", part.queued_s), ("waiting", part.waiting_s))
        if seconds > timeline.duration_s / 20
    ]
    return sorted(found, key=lambda contribution: -contribution.seconds)[:_MAX_CONTRIBUTIONS]


def _describe_cause(timeline: RunTimelineView, part: CriticalGroupView, phase: str) -> str:
    """Return what is known about why a part of the critical path was queued or waiting, or an empty string."""
    if phase == "queued":
        # What held back a task is not recorded, so this names everything that it needed.
        noun = "limit" if len(part.limits) == 1 else "limits"
        return f"for the {noun} {', '.join(part.limits)} or a worker" if part.limits else ""
    if phase != "waiting" or part.task is None:
        return ""
    bars = next((row.bars for row in timeline.rows if row.task == part.task), [])
    after_failures_s = sum(
        bar.end_s - bar.start_s
        for previous, bar in pairwise(bars)
        if previous.state is TaskState.FAILED and bar.phase == "waiting"
    )
    return "for a retry after it failed" if after_failures_s > part.waiting_s / 2 else ""


def _list_moves(timeline: RunTimelineView) -> list[tuple[str, str]]:
    """Return the label and the path of each link that moves or widens the window."""
    run = timeline.run
    group = timeline.group
    duration_s = timeline.duration_s
    start_s = timeline.window.start_s
    end_s = timeline.window.end_s
    length_s = end_s - start_s
    moves = []
    if start_s > 0:
        earlier_s = max(0, start_s - length_s)
        moves.append(("Earlier", _build_path(run, group, (earlier_s, earlier_s + length_s))))
    if end_s < duration_s - 0.001:
        later_s = min(duration_s, end_s + length_s)
        moves.append(("Later", _build_path(run, group, (later_s - length_s, later_s))))
    if moves:
        moves.append(("Zoom out", _build_path(run, group, (max(0, start_s - length_s), end_s + length_s))))
    return [*moves, ("Whole run", _build_path(run))] if moves or group else []


def _iter_sections(timeline: RunTimelineView, axis: TimeAxis) -> Iterator[tuple[_Shape, str]]:
    """Yield the sections of the axis between its ticks and gaps, each with the path that zooms into it."""
    window = timeline.window
    gaps = {(gap.start_s, gap.end_s) for gap in timeline.gaps}
    ticks_s = (tick.time_s for tick in axis.list_ticks() if window.start_s < tick.time_s < window.end_s)
    for start_s, end_s in pairwise(sorted({window.start_s, window.end_s, *ticks_s, *(t for gap in gaps for t in gap)})):
        title = f"Zoom in on {axis.format_time(start_s)} to {axis.format_time(end_s)}"
        shape = _build_shape(axis, TimeSpanView(start_s=start_s, end_s=end_s), title=title)
        if (start_s, end_s) not in gaps and shape.width >= 3:  # noqa: PLR2004 - narrower links are hard to hit
            yield shape, _build_path(timeline.run, timeline.group, (start_s, end_s))


def _build_shape(
    axis: TimeAxis, span: TimeSpanView, appearance: str = "", title: str = "", min_width: float = 0
) -> _Shape:
    left = axis.locate(span.start_s)
    width = max(axis.locate(span.end_s) - left, min_width)
    return _Shape(round(min(left, 100 - width), 2), round(width, 2), appearance, title)


def _build_bar(axis: TimeAxis, bar: TimelineBarView, *, min_width: float, has_attempts: bool = False) -> _Shape:
    appearance = str(bar.phase)
    title = f"{bar.phase.capitalize()}: {format_time(bar.end_s - bar.start_s)}"
    if bar.state is not None:
        appearance = (
            "failed" if bar.state is TaskState.FAILED else "stopped" if bar.state in _STOPPED_STATES else appearance
        )
        title += f" ({bar.state.replace('_', ' ')})"
    if has_attempts and bar.attempt is not None:
        title = f"Attempt {bar.attempt}. {title}"
    return _build_shape(axis, bar, appearance, title, min_width if bar.phase == "running" else 0)


def _build_row(timeline: RunTimelineView, row: TimelineRowView, axis: TimeAxis) -> _Row:
    attempts = max((bar.attempt or 0 for bar in row.bars), default=0)
    window = timeline.window
    if row.task is not None:
        path = build_task_path(timeline.run, row.task)
    elif row.name == timeline.group:
        path = build_tasks_path(timeline.run, row.name, None)
    else:
        is_zoomed = window.start_s > 0 or window.end_s < timeline.duration_s
        path = _build_path(timeline.run, row.name, (window.start_s, window.end_s) if is_zoomed else None)
    critical = row.critical if row.critical and row.critical.start_s < window.end_s else None
    edges = [round(axis.locate(edge_s) * 10) for edge_s in timeline.bucket_edges_s] if row.band else []
    peak = math.ceil(max(row.band.running, default=0)) if row.band else 0
    return _Row(
        view=row,
        path=path,
        appearance="cached" if row.is_cached else row.state.value,
        bars=[_build_bar(axis, bar, min_width=_MIN_BAR_PERCENT, has_attempts=attempts > 1) for bar in row.bars],
        band=None if row.band is None else _build_band(row.band, edges),
        critical=_build_shape(axis, critical) if critical and critical.end_s > window.start_s else None,
        duration=format_time(row.span.end_s - row.span.start_s)
        if row.span and row.span.end_s > row.span.start_s
        else "",
        peak=f"{peak:,} at once" if peak > 1 else "",
        description=_describe(row, axis, attempts),
    )


def _describe(row: TimelineRowView, axis: TimeAxis, attempts: int) -> str:
    """Return the content of a row as text, for its tooltip and for screen readers."""
    parts = [f"From {axis.format_time(row.span.start_s)} to {axis.format_time(row.span.end_s)}"] if row.span else []
    if queued_s := sum(bar.end_s - bar.start_s for bar in row.bars if bar.phase == "queued"):
        parts.append(f"queued for {format_time(queued_s)}")
    if attempts > 1:
        parts.append(f"{attempts} attempts")
    if row.band is not None:
        running, queued = (math.ceil(max(values, default=0)) for values in (row.band.running, row.band.queued))
        parts.append(f"up to {running:,} running and {queued:,} queued")
        if failed := sum(row.band.failed):
            parts.append(f"failed attempts: {failed:,}")
    if row.critical is not None:
        parts.append("on the critical path")
    return ", ".join(parts) or "Not started"


def _build_band(band: TimelineBandView, edges: Sequence[int]) -> _Band:
    failed = (
        f"M{(left + right) // 2} -19v-10"
        for (left, right), number in zip(pairwise(edges), band.failed, strict=True)
        if number
    )
    return _Band(
        _format_area(band.running, edges, -_RUNNING_HEIGHT),
        _format_area(band.queued, edges, _QUEUED_HEIGHT),
        "".join(failed),
    )


def _format_area(values: Sequence[float], edges: Sequence[int], peak_height: int) -> str:
    """Return the SVG path of a step chart. Any value above zero is at least two pixels high."""
    peak = max([*values, 1.0])
    heights = [max(2, round(value / peak * abs(peak_height))) if value else 0 for value in values]
    commands = [f"M{edges[0]} 0"]
    index = 0
    previous = 0
    for height, same in groupby(heights):
        first, index = index, index + len([*same])
        commands.append(f"v{(height - previous) * (1 if peak_height > 0 else -1)}h{edges[index] - edges[first]}")
        previous = height
    return f"{''.join(commands)}V0z" if any(heights) else ""
