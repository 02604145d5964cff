"""Lay out the lineage of a dataset version: the versions around it, and the runs that lead from one to the next."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Sequence
from typing import NamedTuple

from warrener.api.datasets_and_events import DatasetVersionView
from warrener_services.gateway.web.charts.common import shorten
from warrener_services.gateway.web.charts.graph import MAX_WIDTH, format_outline
from warrener_services.gateway.web.charts.layout import LayoutEdge, compute_layout

MAX_RELATED = 8
"""The maximum number of upstream versions, of downstream versions, and of further runs that are drawn."""
_BOX_WIDTH = 188
_BOX_HEIGHT = 54
_COLUMN_GAP = 38
_NAME_WIDTH = 146
_NAME_FONT = 13


class LineageNode(NamedTuple):
    """A box, which is either a version or the run with the ID `run`. `x` and `y` are its top left corner."""

    version: DatasetVersionView | None = None
    run: str | None = None
    x: int = 0
    y: int = 0


class Lineage(NamedTuple):
    """A drawing, in pixels. `outlines` and `arrows` are SVG paths, and `is_complete` is false if it omits anything."""

    nodes: Sequence[LineageNode]
    edges: Sequence[LayoutEdge]
    outlines: Sequence[str]
    arrows: str
    width: int
    height: int
    is_complete: bool
    box_width: int = _BOX_WIDTH
    box_height: int = _BOX_HEIGHT

    @staticmethod
    def fit(name: str) -> str:
        """Shorten a name, so that it fits into a box."""
        return shorten(name, _NAME_WIDTH, _NAME_FONT)


def build_lineage(
    selected: DatasetVersionView, upstream: Sequence[DatasetVersionView], downstream: Sequence[DatasetVersionView]
) -> Lineage:
    """Lay out a version between its nearest upstream and downstream versions.

    Args:
        selected: The version, with `consumed_by`.
        upstream: Its upstream lineage from the REST API, which starts with the version itself.
        downstream: Its downstream lineage, likewise.
    """
    related = [*upstream[: MAX_RELATED + 1], *downstream[: MAX_RELATED + 1]]
    versions = {version.offset: version for version in (*related, selected)}
    sources = defaultdict[int, set[int]](set)
    for version in related:
        sources[version.offset] |= versions.keys() & version.sources

    # A version is always later than its sources, so this order is topological. A run that has read more between two
    # of its outputs gets a box for each, because a single box could be part of a cycle.
    nodes: list[LineageNode] = []
    edges: list[LayoutEdge] = []
    version_boxes: dict[int, int] = {}
    run_boxes: dict[tuple[str, frozenset[int]], int] = {}

    def add_box(node: LineageNode, inputs: Sequence[int]) -> int:
        edges.extend(LayoutEdge(index, len(nodes)) for index in inputs)
        nodes.append(node)
        return len(nodes) - 1

    for offset, version in sorted(versions.items()):
        inputs = [version_boxes[source] for source in sorted(sources[offset]) if source < offset]
        if version.run:
            key = version.run, frozenset(inputs)
            if key not in run_boxes:
                run_boxes[key] = add_box(LineageNode(run=version.run), inputs)
            inputs = [run_boxes[key]]
        version_boxes[offset] = add_box(LineageNode(version=version), inputs)
    drawn = {run for run, inputs in run_boxes if version_boxes[selected.offset] in inputs}
    consumers = [run for run in dict.fromkeys(selected.consumed_by) if run not in drawn]
    for run in consumers[:MAX_RELATED]:
        add_box(LineageNode(run=run), [version_boxes[selected.offset]])

    layout = compute_layout(
        (_BOX_HEIGHT,) * len(nodes), tuple(edges), box_width=_BOX_WIDTH, column_gap=_COLUMN_GAP, max_width=MAX_WIDTH
    )
    return Lineage(
        nodes=[node._replace(x=round(x), y=round(y)) for node, (x, y) in zip(nodes, layout.boxes, strict=True)],
        edges=edges,
        outlines=[format_outline(route) for route in layout.routes],
        arrows="".join(f"M{x:g} {y:g}l-7-4v8z" for x, y in sorted({route[-1] for route in layout.routes})),
        width=math.ceil(layout.width),
        height=math.ceil(layout.height),
        is_complete=max(len(upstream) - 1, len(downstream) - 1, len(consumers)) <= MAX_RELATED,
    )
