"""Draw the graph of a run's task groups."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import NamedTuple

from markupsafe import Markup

from warrener.api.run_graphs import GroupEdgeView, RunGraphView, TaskGroupView
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import FINAL_TASK_STATES, TaskState
from warrener_services.gateway.web.charts.common import (
    build_tasks_path,
    estimate_width,
    format_time,
    render_chart,
    shorten,
)
from warrener_services.gateway.web.charts.layout import GraphLayout, LayoutEdge, Point, compute_layout
from warrener_services.gateway.web.formatting import get_group_state

MAX_WIDTH = 1_108
"""The maximum width of the drawing in pixels, without its margin."""
_MIN_BOX_WIDTH = 168
_MAX_BOX_WIDTH = 216
_TASK_HEIGHT = 54
_GROUP_HEIGHT = 84
_PADDING = 12
_COLUMN_GAP = 38
_MIN_LABELLED_GAP = 60
_MAX_LABELLED_GAP = 92
_LABEL_MARGIN = 11
_NAME_FONT = 13
_SMALL_FONT = 12
_LABEL_FONT = 11
_CORNER_RADIUS = 10
_MIN_SEGMENT_WIDTH = 3

_CONDITION_LABELS = {
    "failed": "on failure",
    "done": "when done",
    "skipped": "if skipped",
    "finished": "when done",
    "finally": "finally",
}
"""The labels of conditional edges. All other edges need the upstream task to succeed, or at least not to fail."""
_KIND_LABELS = {
    TaskKind.SWITCH: "switch",
    TaskKind.APPROVE: "approval",
    TaskKind.DRIVER: "driver",
}
_UNITS = ((86_400, "d"), (3_600, "h"), (60, "min"))
_BAR_ORDER = (
    TaskState.SUCCEEDED,
    TaskState.SKIPPED,
    TaskState.FAILED,
    TaskState.EXPIRED,
    TaskState.CANCELLED,
    TaskState.UPSTREAM_FAILED,
    TaskState.RUNNING,
    TaskState.SUSPENDED,
    TaskState.QUEUED,
    TaskState.DISPATCHED,
    TaskState.DEFERRED,
    TaskState.UNREACHABLE,
    TaskState.CANCELLING,
    TaskState.READY,
    TaskState.WAITING,
)


class _Box(NamedTuple):
    """A group as it is drawn. `appearance` is the look of its state. `bar` has each segment's state, x and width."""

    group: TaskGroupView
    path: str
    x: float
    y: float
    height: int
    name: str
    appearance: str
    label: str
    note: str
    progress: str
    failures: str
    bar: Sequence[tuple[str, float, float]]
    description: str


class _Edge(NamedTuple):
    """An edge as it is drawn. `label` is the text of its condition, and `label_at` where to put it, if anywhere."""

    view: GroupEdgeView
    outline: str
    label: str
    label_at: Point | None


def _has_bar(group: TaskGroupView) -> bool:
    return group.task is None or group.is_map


def _get_label(edge: GroupEdgeView) -> str:
    return ", ".join(edge.cases) or _CONDITION_LABELS.get(edge.condition, "")


def _get_box_width(graph: RunGraphView) -> int:
    widest = max((estimate_width(group.task or group.name, _NAME_FONT) for group in graph.groups), default=0)
    return min(max(math.ceil(widest) + 2 * _PADDING, _MIN_BOX_WIDTH), _MAX_BOX_WIDTH)


def _get_column_gap(graph: RunGraphView) -> int:
    """Return the distance between columns that leaves room for the labels of edges."""
    widest = max((estimate_width(_get_label(edge), _LABEL_FONT) for edge in graph.edges), default=0)
    return min(max(round(widest) + _LABEL_MARGIN, _MIN_LABELLED_GAP), _MAX_LABELLED_GAP) if widest else _COLUMN_GAP


def lay_out_graph(graph: RunGraphView) -> GraphLayout:
    """Place the groups and edges of a graph. The result does not depend on states, counts or times."""
    indexes = {group.name: index for index, group in enumerate(graph.groups)}
    edges = [
        LayoutEdge(indexes[edge.upstream], indexes[edge.downstream], bool(_get_label(edge))) for edge in graph.edges
    ]
    return compute_layout(
        tuple(_GROUP_HEIGHT if _has_bar(group) else _TASK_HEIGHT for group in graph.groups),
        tuple(edges),
        box_width=_get_box_width(graph),
        column_gap=_get_column_gap(graph),
        max_width=MAX_WIDTH,
    )


def render_graph(graph: RunGraphView, base_path: str | None) -> Markup:
    """Return the HTML for a run's graph. Each box links to its task, or to the table of its tasks.

    Args:
        graph: The graph.
        base_path: The prefix of all links, or `None` for a self-contained file.
    """
    layout = lay_out_graph(graph)
    width = _get_box_width(graph)
    boxes = [_build_box(graph, group, at, width) for group, at in zip(graph.groups, layout.boxes, strict=True)]
    return render_chart(
        "graph.html",
        base_path,
        graph=graph,
        width=math.ceil(layout.width),
        height=math.ceil(layout.height),
        box_width=width,
        boxes=boxes,
        edges=[*_iter_edges(graph.edges, layout.routes)],
        arrows="".join(f"M{x:g} {y:g}l-7-4v8z" for x, y in sorted({route[-1] for route in layout.routes})),
    )


def _build_box(graph: RunGraphView, group: TaskGroupView, at: Point, width: int) -> _Box:
    inner_width = width - 2 * _PADDING
    appearance, label = get_group_state(group)
    failed = group.counts.get(TaskState.FAILED, 0) + group.counts.get(TaskState.EXPIRED, 0)
    failures = f"{failed:,} failed" if failed else ""
    note_width = inner_width - 22 - estimate_width(label, _SMALL_FONT)
    return _Box(
        group=group,
        path=build_tasks_path(graph.run, group.name, None if group.has_items else group.task),
        x=at[0],
        y=at[1],
        height=_GROUP_HEIGHT if _has_bar(group) else _TASK_HEIGHT,
        name=shorten(group.task or group.name, inner_width, _NAME_FONT),
        appearance=appearance,
        label=label,
        note=_choose_fitting([_get_note(group)], note_width),
        progress=_choose_fitting(_list_progress_texts(group), inner_width - estimate_width(failures, _SMALL_FONT)),
        failures=failures,
        bar=[*_iter_bar_segments(group, inner_width)],
        description=_describe(graph, group, label),
    )


def _choose_fitting(texts: Sequence[str], width: float) -> str:
    return next((text for text in texts if estimate_width(text, _SMALL_FONT) * 0.92 <= width), "")


def _get_note(group: TaskGroupView) -> str:
    """Return the text that follows the state: the run time in a single unit, or else an unusual kind."""
    if (seconds := group.mean_run_s) is None:
        return _KIND_LABELS[TaskKind(group.kind)] if group.kind in _KIND_LABELS else ""
    in_units = (f"{seconds / unit_s:.2g} {unit}" for unit_s, unit in _UNITS if 1 <= seconds / unit_s < 99)  # noqa: PLR2004
    duration = next(in_units, format_time(seconds))
    return f"~{duration}" if group.size > 1 else duration


def _list_progress_texts(group: TaskGroupView) -> list[str]:
    """Return the texts that could give a group's size and progress, longest first."""
    if group.is_map and not group.has_items:
        return ["No items" if group.state in FINAL_TASK_STATES else "No items yet"]
    size = f"{group.size:,} {'item' if group.is_map else 'task'}{'' if group.size == 1 else 's'}"
    done = sum(number for state, number in group.counts.items() if state in FINAL_TASK_STATES)
    if done in (0, group.size):
        return [size, f"{group.size:,}"]
    return [f"{done:,} of {size}", f"{done:,} of {group.size:,}", f"{done * 100 // group.size}%"]


def _iter_bar_segments(group: TaskGroupView, width: float) -> Iterator[tuple[str, float, float]]:
    """Yield the segments of a group's bar. Even a single failure among 100,000 tasks is wide enough to see."""
    counts = [(state, group.counts[state]) for state in _BAR_ORDER if state in group.counts]
    left = 0.0
    scalable = width - _MIN_SEGMENT_WIDTH * len(counts)
    for state, number in counts:
        segment = _MIN_SEGMENT_WIDTH + scalable * number / max(group.size, number)
        yield state, round(left, 1), round(segment, 1)
        left += segment


def _describe(graph: RunGraphView, group: TaskGroupView, state_label: str) -> str:
    """Return everything about a group as text, for its tooltip and for screen readers."""
    lines = [f"{group.task or group.name}: {state_label.lower()}"]
    if group.size > 1:
        counts = [f"{number:,} {state.replace('_', ' ')}" for state, number in group.counts.items()]
        counts += [
            f"{number:,} {word}" for word, number in (("cached", group.cached), ("retried", group.retried)) if number
        ]
        lines.append(", ".join(counts))
    for label, mean_s in (("run time", group.mean_run_s), ("queue time", group.mean_queue_s)):
        if mean_s is not None:
            lines.append(f"{'Mean ' + label if group.size > 1 else label.capitalize()}: {format_time(mean_s)}")
    upstream = [
        f"{edge.upstream} ({label})" if (label := _get_label(edge)) else edge.upstream
        for edge in graph.edges
        if edge.downstream == group.name
    ]
    return "\n".join([*lines, f"After: {', '.join(upstream)}"] if upstream else lines)


def _iter_edges(edges: Sequence[GroupEdgeView], routes: Sequence[Sequence[Point]]) -> Iterator[_Edge]:
    labelled: set[tuple[str, str]] = set()
    for edge, route in zip(edges, routes, strict=True):
        label = shorten(_get_label(edge), _MAX_LABELLED_GAP - _LABEL_MARGIN, _LABEL_FONT)
        label_at = None
        if label and (edge.downstream, label) not in labelled:  # Several edges into one box share their label.
            labelled.add((edge.downstream, label))
            # The label goes in the middle of the last step between two columns, or else of the longest straight line.
            steps = [*pairwise(route)]
            wide = [step for step in steps if _MIN_LABELLED_GAP <= step[1][0] - step[0][0] < _MIN_BOX_WIDTH]
            (x1, y1), (x2, y2) = wide[-1] if wide else max(steps, key=lambda step: abs(step[1][0] - step[0][0]))
            label_at = round((x1 + x2) / 2) - 2, round((y1 + y2) / 2)
        yield _Edge(edge, format_outline(route), label, label_at)


def format_outline(route: Sequence[Point]) -> str:
    """Return the SVG path of a route. The corners next to its vertical lines are rounded."""
    points = [(round(x, 1), round(y, 1)) for x, y in route]
    commands = ["M{:g} {:g}".format(*points[0])]
    for index, ((x1, y1), (x2, y2)) in enumerate(pairwise(points)):
        if x1 == x2:
            before = points[index - 1][0]
            after = points[index + 2][0]
            entry, leave = (x1 + math.copysign(_CORNER_RADIUS, other - x1) for other in (before, after))
            commands[-1] = f"H{entry:g}Q{x1:g} {y1:g} {x1:g} {y1 + _CORNER_RADIUS:g}"
            commands.append(f"V{y2 - _CORNER_RADIUS:g}Q{x2:g} {y2:g} {leave:g} {y2:g}")
        elif y1 == y2:
            commands.append(f"H{x2:g}")
        else:
            middle = round((x1 + x2) / 2) - 3
            end = x2 - 7  # The curve ends where an arrowhead would begin.
            commands.append(f"C{middle:g} {y1:g} {middle:g} {y2:g} {end:g} {y2:g}H{x2:g}")
    return "".join(commands)
