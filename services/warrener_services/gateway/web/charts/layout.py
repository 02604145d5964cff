"""A layered layout for a small acyclic graph that never exceeds a given width.

It follows Sugiyama, Tagawa and Toda ("Methods for visual understanding of hierarchical system structures", IEEE
Transactions on Systems, Man, and Cybernetics 11(2), 1981):

1. Each box gets a layer, which is a column. An edge that skips layers gets a *waypoint* in each of them, which takes up
   space like a box. Edges therefore pass between boxes. Edges from the same box can share their waypoints.
2. The nodes of each layer are sorted by the mean position of their neighbours, which removes most crossings.
3. Each node is moved as close to its neighbours as the order and the spacing of its layer allow.

If the layers do not fit side by side, they wrap like the words of a text. An extra layer of waypoints is inserted at
each break, and its edges are led back below the row in parallel tracks. Unconnected parts are placed side by side.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Hashable, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from itertools import accumulate, combinations, pairwise
from statistics import fmean, median
from typing import NamedTuple

Point = tuple[float, float]

_BOX_GAP = 16
_WAYPOINT_GAP = 12
_PART_GAP = 28
"""The vertical distances between boxes, next to waypoints, and between rows or unconnected parts, in pixels."""
_MAX_COLUMN_GAP = 104
_TRACK = 7
_MAX_TRACKS_WIDTH = 35
"""The distance between the tracks that lead to the next row, and the space for all of them."""
_STUB = 16
"""The horizontal distance between a box and the nearest track."""
_SWEEPS = 8
_WAYPOINT_WEIGHT = 0.001
"""How much a waypoint resists being pushed aside, compared to a box."""


class LayoutEdge(NamedTuple):
    """An edge from a box to one with a higher index. If `is_separate` is true, it shares no waypoints."""

    upstream: int
    downstream: int
    is_separate: bool = False


@dataclass(frozen=True, slots=True)
class GraphLayout:
    """The top left corner of each box, and the route of each edge, in pixels.

    Consecutive points of a route that differ in both coordinates are to be joined by a curve that begins and ends
    horizontally. No box overlaps the rectangle between two consecutive points.
    """

    width: float
    height: float
    boxes: tuple[Point, ...]
    routes: tuple[tuple[Point, ...], ...]


@dataclass(slots=True, eq=False)
class _Node:
    """A box or, without a height, a waypoint. `y` is its centre."""

    layer: int
    height: float = 0
    before: list[_Node] = field(default_factory=list)
    after: list[_Node] = field(default_factory=list)
    order: int = 0
    y: float = 0
    points: list[Point] = field(default_factory=list)
    """Where the edges enter and leave the node."""


class _Part(NamedTuple):
    """The layout of a connected part, with its boxes and routes by their indexes in the whole graph."""

    width: float
    height: float
    boxes: dict[int, Point]
    routes: dict[int, list[Point]]


@lru_cache(maxsize=256)  # A watched run is drawn again about once per second.
def compute_layout(
    heights: tuple[int, ...], edges: tuple[LayoutEdge, ...], *, box_width: int, column_gap: int, max_width: int
) -> GraphLayout:
    """Lay out a graph from left to right. The result depends only on the arguments.

    Args:
        heights: The height of each box, in topological order.
        edges: The edges, without duplicates.
        box_width: The width of all boxes.
        column_gap: The minimum distance between columns.
        max_width: The available width. It must have room for at least one box and 110 further pixels.
    """
    boxes: dict[int, Point] = {}
    routes: dict[int, tuple[Point, ...]] = {}
    left = top = bottom = width = 0.0
    was_connected = False
    for members in sorted(_find_connected_parts(len(heights), edges), key=lambda members: len(members) == 1):
        own_edges = {index: edge for index, edge in enumerate(edges) if edge.upstream in members}
        part = _lay_out_part(
            {box: heights[box] for box in sorted(members)}, own_edges, box_width, column_gap, max_width
        )
        if left and (left + part.width > max_width or (was_connected and not own_edges)):
            left = 0
            top = bottom + (_PART_GAP if was_connected else _BOX_GAP)
        boxes |= {box: (left + x, top + y) for box, (x, y) in part.boxes.items()}
        routes |= {index: tuple((left + x, top + y) for x, y in route) for index, route in part.routes.items()}
        width = max(width, left + part.width)
        bottom = max(bottom, top + part.height)
        was_connected = bool(own_edges)
        left += part.width + (2 * _PART_GAP if own_edges else _BOX_GAP)
    return GraphLayout(
        width, bottom, tuple(map(boxes.__getitem__, sorted(boxes))), tuple(map(routes.__getitem__, sorted(routes)))
    )


def _find_connected_parts(count: int, edges: Sequence[LayoutEdge]) -> list[set[int]]:
    parts = {box: {box} for box in range(count)}
    for upstream, downstream, _ in edges:
        merged = parts[upstream] | parts[downstream]
        parts |= dict.fromkeys(merged, merged)
    return [part for box, part in parts.items() if box == min(part)]


def _assign_columns(boxes: Sequence[int], edges: Sequence[LayoutEdge]) -> dict[int, int]:
    """Put each box right of its dependencies, and as far right as possible if most of its edges lead that way."""
    before = defaultdict[int, list[int]](list)
    after = defaultdict[int, list[int]](list)
    for upstream, downstream, _ in edges:
        before[downstream].append(upstream)
        after[upstream].append(downstream)
    columns: dict[int, int] = {}
    for box in boxes:
        columns[box] = max((columns[other] + 1 for other in before[box]), default=0)
    for box in reversed(boxes):
        if len(after[box]) > len(before[box]):
            columns[box] = min(columns[other] for other in after[box]) - 1
    return columns


def _lay_out_part(
    heights: dict[int, int], edges: dict[int, LayoutEdge], box_width: int, column_gap: int, max_width: int
) -> _Part:
    columns = _assign_columns([*heights], [*edges.values()])
    count = per_row = max(columns.values()) + 1
    if count * (box_width + column_gap) - column_gap > max_width:
        fitting = (max_width - 2 * (_STUB + _MAX_TRACKS_WIDTH) + column_gap) // (box_width + column_gap)
        per_row = -(-count // -(-count // fitting))  # This gives the same number of rows, with more even lengths.
    # Each row takes `per_row + 1` layers, of which the last is the break.
    nodes = {box: _Node(column + column // per_row, heights[box]) for box, column in columns.items()}
    chains = _connect(nodes, edges)
    layers = _order_layers([*nodes.values()])
    breaks = layers[per_row :: per_row + 1]
    margin = max((_STUB + _get_track(waypoints) * len(waypoints) for waypoints in breaks), default=0)
    gap = min(_MAX_COLUMN_GAP, (max_width - 2 * margin - per_row * box_width) // max(1, per_row - 1))
    width = 2 * margin + per_row * (box_width + gap) - gap
    top = 0.0
    for first in range(0, len(layers), per_row + 1):
        row = layers[first : first + per_row]
        bottom = _place_row(row, top)
        for column, layer in enumerate(row):
            left = margin + column * (box_width + gap)
            for node in layer:
                node.points = [(left, node.y), (left + box_width, node.y)]
        top = bottom
        if first + per_row < len(layers):
            waypoints = layers[first + per_row]
            top += 2 * _PART_GAP + _get_track(waypoints) * (len(waypoints) - 1)
            for waypoint in waypoints:
                waypoint.y = bottom + _PART_GAP
    routes = {index: _trace(chain, layers, margin, width) for index, chain in chains.items()}
    return _Part(
        width, top, {box: (node.points[0][0], node.y - node.height / 2) for box, node in nodes.items()}, routes
    )


def _get_track(waypoints: Sequence[_Node]) -> float:
    """Return the distance between the tracks of a break."""
    return min(_TRACK, _MAX_TRACKS_WIDTH / len(waypoints))


def _trace(chain: Sequence[_Node], layers: Sequence[Sequence[_Node]], margin: float, width: float) -> list[Point]:
    """Return the route along a chain of nodes. The waypoints of breaks are those without points."""
    route = [chain[0].points[-1]]
    for node, following in pairwise(chain[1:]):
        if node.points:
            route += node.points
            continue
        # The topmost edge takes the outermost track on the right and the innermost on the left, so that none cross.
        track = _get_track(layers[node.layer])
        inner = track * node.order
        outer = track * (len(layers[node.layer]) - 1 - node.order)
        right = width - margin + _STUB + outer
        left = margin - _STUB - inner
        y = node.y + outer
        route += [(right, route[-1][1]), (right, y), (left, y), (left, following.y)]
    return [*route, chain[-1].points[0]]


def _connect(nodes: dict[int, _Node], edges: dict[int, LayoutEdge]) -> dict[int, list[_Node]]:
    """Link the nodes of consecutive layers, adding waypoints where needed. Return the nodes along each edge."""
    waypoints: dict[Hashable, _Node] = {}
    chains = {}
    for index, edge in edges.items():
        first = nodes[edge.upstream]
        last = nodes[edge.downstream]
        owner = edge if edge.is_separate else edge.upstream
        between = [waypoints.setdefault((owner, layer), _Node(layer)) for layer in range(first.layer + 1, last.layer)]
        chains[index] = [first, *between, last]
        for earlier, later in pairwise(chains[index]):
            if later not in earlier.after:
                earlier.after.append(later)
                later.before.append(earlier)
    return chains


def _order_layers(boxes: Sequence[_Node]) -> list[list[_Node]]:
    """Return the nodes of each layer from top to bottom, and set their `order`."""
    layers: list[list[_Node]] = [[] for _ in range(max(box.layer for box in boxes) + 1)]
    pending = [*reversed(boxes)]
    seen = set[_Node]()
    while pending:  # A depth-first search gives an order without crossings for trees.
        if (node := pending.pop()) not in seen:
            seen.add(node)
            layers[node.layer].append(node)
            pending += reversed(node.after)
    for layer in layers:
        _renumber(layer)
    best = [[*layer] for layer in layers]
    fewest = _count_crossings(layers)
    for sweep in range(_SWEEPS):
        if not fewest:
            break
        for layer in reversed(layers) if sweep % 2 else layers:
            keys = {node: _get_mean_order(node, node.after if sweep % 2 else node.before) for node in layer}
            layer.sort(key=keys.__getitem__)
            _swap_neighbours(layer)
        if (crossings := _count_crossings(layers)) < fewest:
            best = [[*layer] for layer in layers]
            fewest = crossings
    for layer in best:
        _renumber(layer)
    return best


def _renumber(layer: Sequence[_Node]) -> None:
    for order, node in enumerate(layer):
        node.order = order


def _get_mean_order(node: _Node, neighbours: Sequence[_Node]) -> float:
    return fmean(other.order for other in neighbours) if neighbours else node.order


def _count_inversions(upper: Sequence[_Node], lower: Sequence[_Node]) -> int:
    """Return how often the edges to one node's neighbours cross those to the neighbours of a node below it."""
    return sum(first.order > second.order for first in upper for second in lower)


def _count_crossings(layers: Sequence[Sequence[_Node]]) -> int:
    pairs = (pair for layer in layers for pair in combinations(layer, 2))
    return sum(_count_inversions(upper.after, lower.after) for upper, lower in pairs)


def _swap_neighbours(layer: list[_Node]) -> None:
    """Swap the adjacent nodes of a layer for which that removes crossings, and update their `order`."""

    def count(upper: _Node, lower: _Node) -> int:
        return _count_inversions(upper.before, lower.before) + _count_inversions(upper.after, lower.after)

    for index in range(len(layer) - 1):
        upper, lower = layer[index : index + 2]
        if count(lower, upper) < count(upper, lower):
            layer[index : index + 2] = lower, upper
    _renumber(layer)


def _get_distance(upper: _Node, lower: _Node) -> float:
    """Return the minimum distance between the centres of two nodes."""
    return (upper.height + lower.height) / 2 + (_BOX_GAP if upper.height and lower.height else _WAYPOINT_GAP)


def _place_row(layers: Sequence[Sequence[_Node]], top: float) -> float:
    """Set `y` for the nodes of one row, and return the bottom of the row."""
    for layer in layers:
        _place_layer(layer, [0.0] * len(layer))
    for sweep in range(_SWEEPS + 1):  # The last sweep goes from left to right.
        for layer in reversed(layers[:-1]) if sweep % 2 else layers[1:]:
            _place_layer(layer, [_get_wanted_y(node, node.after if sweep % 2 else node.before) for node in layer])
    _straighten(layers)
    nodes = [node for layer in layers for node in layer]
    shift = top - min(node.y - node.height / 2 for node in nodes)
    for node in nodes:
        node.y = round(node.y + shift)
    return max(node.y + node.height / 2 for node in nodes)


def _get_wanted_y(node: _Node, neighbours: Sequence[_Node]) -> float:
    """Return the median height of a node's neighbours. Boxes line up with boxes, and waypoints with waypoints."""
    similar = [other for other in neighbours if bool(other.height) == bool(node.height)] or neighbours
    return median(other.y for other in similar) if similar else node.y


def _place_layer(layer: Sequence[_Node], wanted: Sequence[float]) -> None:
    """Move nodes as close to their wanted heights as their spacing allows, by pooling adjacent violators."""
    offsets = [0.0, *accumulate(_get_distance(upper, lower) for upper, lower in pairwise(layer))]
    pools: list[tuple[float, float, int]] = []  # The mean position, the weight and the size of each run of nodes.
    for node, y, offset in zip(layer, wanted, offsets, strict=True):
        mean = y - offset
        weight = 1.0 if node.height else _WAYPOINT_WEIGHT
        size = 1
        while pools and pools[-1][0] > mean:
            other_mean, other_weight, other_size = pools.pop()
            mean = (mean * weight + other_mean * other_weight) / (weight + other_weight)
            weight = weight + other_weight
            size = size + other_size
        pools.append((mean, weight, size))
    means = (mean for mean, _, size in pools for _ in range(size))
    for node, mean, offset in zip(layer, means, offsets, strict=True):
        node.y = mean + offset


def _straighten(layers: Sequence[Sequence[_Node]]) -> None:
    """Give consecutive waypoints of an edge the same height wherever there is room."""
    first_layer = layers[0][0].layer
    seen = set[_Node]()
    for start in (node for layer in layers for node in layer if not node.height and node not in seen):
        chain = []
        lowest = float("-inf")
        highest = float("inf")
        node: _Node | None = start
        while node is not None and node.layer < first_layer + len(layers):
            layer = layers[node.layer - first_layer]
            for upper in layer[: node.order][-1:]:
                lowest = max(lowest, upper.y + _get_distance(upper, node))
            for lower in layer[node.order + 1 :][:1]:
                highest = min(highest, lower.y - _get_distance(node, lower))
            chain.append(node)
            node = next((other for other in node.after if not other.height), None)
        seen.update(chain)
        if lowest <= highest:
            y = min(max(start.y, lowest), highest)
            for waypoint in chain:
                waypoint.y = y
