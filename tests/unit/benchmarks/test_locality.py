"""Tests HEFT against the example in its paper (Topcuoglu, Hariri and Wu, 2002, figure 3)."""

from __future__ import annotations

from benchmarks.locality import compute_heft_makespan_s


def test_heft_makespan_matches_example_in_paper() -> None:
    seconds = [
        (14, 16, 9), (13, 19, 18), (11, 13, 19), (13, 8, 17), (12, 13, 10), (13, 16, 9), (7, 15, 11), (5, 11, 14),
        (18, 12, 20), (21, 7, 16),
    ]  # fmt: skip
    needs = [
        {}, {0: 18}, {0: 12}, {0: 9}, {0: 11}, {0: 14}, {2: 23}, {1: 19, 3: 27, 5: 15}, {1: 16, 3: 23, 4: 13},
        {6: 17, 7: 11, 8: 13},
    ]  # fmt: skip
    assert compute_heft_makespan_s(seconds, needs, range(3)) == 80
