"""Everything behind some tasks."""

from __future__ import annotations

from warrener.scheduling.graph import all_behind


def test_each_task_is_reached_once_also_in_a_circle() -> None:
    edges = {1: [2, 3], 2: [4], 3: [4], 4: [1], 5: [1]}
    asked: list[int] = []

    def behind(n: int) -> list[int]:
        asked.append(n)
        return edges[n]

    assert all_behind([2], behind) == {1, 2, 3, 4}
    assert sorted(asked) == [1, 2, 3, 4]
    assert all_behind([], behind) == set()
