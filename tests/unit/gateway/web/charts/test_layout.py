"""Tests for the layout of graphs."""

from __future__ import annotations

from itertools import combinations, pairwise

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.run_shapes import (
    Shape,
    make_chain,
    make_independent,
    make_mosaic,
    make_pipelines,
    to_groupable_tasks,
)
from tests.support.sampling import case_count
from warrener_services.control_plane.rules.task_groups import group_tasks
from warrener_services.gateway.web.charts.graph import MAX_WIDTH
from warrener_services.gateway.web.charts.layout import GraphLayout, LayoutEdge, compute_layout

_Rectangle = tuple[float, float, float, float]


@st.composite
def random_graphs(draw: st.DrawFn) -> tuple[tuple[int, ...], tuple[LayoutEdge, ...]]:
    heights = draw(st.lists(st.sampled_from([54, 84]), min_size=1, max_size=40))
    # Most edges are short, which makes the graph deep enough to wrap.
    steps = st.lists(st.tuples(st.sampled_from([1, 1, 1, 2, 3, 9, 20]), st.booleans()), max_size=3)
    edges = {
        (box, box + step): is_separate
        for box in range(len(heights))
        for step, is_separate in draw(steps)
        if box + step < len(heights)
    }
    return tuple(heights), tuple(LayoutEdge(*pair, is_separate) for pair, is_separate in edges.items())


def _overlap(first: _Rectangle, second: _Rectangle) -> bool:
    return first[0] < second[2] and second[0] < first[2] and first[1] < second[3] and second[1] < first[3]


@settings(max_examples=case_count(80))
@given(random_graphs(), st.sampled_from([168, 216]), st.sampled_from([38, 92]))
def test_nothing_overlaps_a_box_or_exceeds_the_width(
    graph: tuple[tuple[int, ...], tuple[LayoutEdge, ...]], box_width: int, column_gap: int
) -> None:
    heights, edges = graph
    layout = compute_layout(heights, edges, box_width=box_width, column_gap=column_gap, max_width=MAX_WIDTH)
    boxes = [(x, y, x + box_width, y + height) for (x, y), height in zip(layout.boxes, heights, strict=True)]
    assert not any(_overlap(first, second) for first, second in combinations(boxes, 2))
    points = [point for box in boxes for point in (box[:2], box[2:])] + [p for route in layout.routes for p in route]
    assert all(0 <= x <= layout.width <= MAX_WIDTH and 0 <= y <= layout.height for x, y in points)
    for edge, route in zip(edges, layout.routes, strict=True):
        upstream, downstream = boxes[edge.upstream], boxes[edge.downstream]
        assert route[0] == (upstream[2], (upstream[1] + upstream[3]) / 2)
        assert route[-1] == (downstream[0], (downstream[1] + downstream[3]) / 2)
        for (x1, y1), (x2, y2) in pairwise(route):
            swept = min(x1, x2), min(y1, y2) - 4, max(x1, x2), max(y1, y2) + 4
            assert not any(_overlap(swept, box) for box in boxes)


def _lay_out(shape: Shape) -> GraphLayout:
    grouping = group_tasks(to_groupable_tasks(shape))
    edges = tuple(LayoutEdge(edge.upstream, edge.downstream) for edge in grouping.edges)
    return compute_layout((54,) * len(grouping.groups), edges, box_width=168, column_gap=38, max_width=MAX_WIDTH)


@pytest.mark.parametrize(
    ("shape", "max_height"),
    [(make_chain(50), 1100), (make_independent(40), 500), (make_mosaic(100), 250), (make_pipelines(500), 200)],
)
def test_typical_shapes_use_the_width_instead_of_growing_tall(shape: Shape, max_height: int) -> None:
    assert _lay_out(shape).height <= max_height


def test_avoidable_crossings_are_removed() -> None:
    layout = _lay_out({"a": [], "b": [], "c": [], "x": ["a", "c"], "y": ["b"], "z": ["a", "b"]})
    ends = [(route[0][1], route[-1][1]) for route in layout.routes]
    assert not any((first[0] - second[0]) * (first[1] - second[1]) < 0 for first, second in combinations(ends, 2))
