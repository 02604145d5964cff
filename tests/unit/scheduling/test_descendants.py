"""Tests for finding all tasks downstream of given tasks."""

from __future__ import annotations

from warrener.scheduling.critical_paths import find_downstream


def test_each_task_is_visited_once_even_in_cycle() -> None:
    edges = {1: [2, 3], 2: [4], 3: [4], 4: [1], 5: [1]}
    visited: list[int] = []

    def behind(n: int) -> list[int]:
        visited.append(n)
        return edges[n]

    assert find_downstream([2], behind) == {1, 2, 3, 4}
    assert sorted(visited) == [1, 2, 3, 4]
    assert find_downstream([], behind) == set()
