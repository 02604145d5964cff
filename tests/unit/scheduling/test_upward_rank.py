"""Tests for the upward rank, which is the longest expected path from a task to the end of its run."""

from __future__ import annotations

import math
import time

from hypothesis import given
from hypothesis import strategies as st

from warrener.scheduling.critical_paths import compute_upward_ranks


@st.composite
def graphs(draw: st.DrawFn) -> tuple[list[list[int]], list[float]]:
    """Draw an acyclic task graph, with its tasks in random order, and the expected duration of each task."""
    count = draw(st.integers(0, 12))
    place = draw(st.permutations(range(count)))
    needs: list[list[int]] = [[] for _ in range(count)]
    for late in range(count):
        earlier = draw(st.sets(st.integers(0, late - 1))) if late else set()
        needs[place[late]] = sorted(place[upstream] for upstream in earlier)
    return needs, draw(st.lists(st.floats(0, 1e6), min_size=count, max_size=count))


def naive(needs: list[list[int]], expected_s: list[float], task: int) -> float:
    """Return the upward rank of a task, found by trying every path."""
    successors = [other for other, own in enumerate(needs) if task in own]
    return expected_s[task] + max((naive(needs, expected_s, other) for other in successors), default=0.0)


@given(graphs())
def test_rank_is_length_of_longest_path(graph: tuple[list[list[int]], list[float]]) -> None:
    needs, expected_s = graph
    for task, rank in enumerate(compute_upward_ranks(needs, expected_s)):
        assert math.isclose(rank, naive(needs, expected_s, task), rel_tol=1e-12)


@given(graphs())
def test_dependency_never_ranks_below_its_dependent(graph: tuple[list[list[int]], list[float]]) -> None:
    needs, expected_s = graph
    ranks = compute_upward_ranks(needs, expected_s)
    assert all(ranks[upstream] >= ranks[task] for task, own in enumerate(needs) for upstream in own)


def test_diamond_is_ranked_by_its_longer_branch() -> None:
    assert compute_upward_ranks([[], [0], [0], [1, 2]], [1, 5, 2, 10]) == [16, 15, 12, 10]


def test_deep_and_wide_graph_is_ranked_in_linear_time() -> None:
    layers, wide = 100, 30
    needs = [list(range((n // wide - 1) * wide, n // wide * wide)) if n >= wide else [] for n in range(layers * wide)]
    started_s = time.process_time()
    ranks = compute_upward_ranks(needs, [1.0] * len(needs))
    assert time.process_time() - started_s < 5  # The graph has about 90,000 edges but 30^99 paths.
    assert ranks[0] == layers
