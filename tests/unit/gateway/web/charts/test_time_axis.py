"""Tests for the time axis of the Gantt chart, and for the choice of the idle periods that it folds."""

from __future__ import annotations

from itertools import accumulate, pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from warrener_services.gateway.run_graphs.timeline import choose_gaps
from warrener_services.gateway.web.charts.time_axis import GAP_PERCENT, TimeAxis

_LENGTHS_S = st.floats(-3, 7).map(lambda power: 10**power)


@given(st.lists(_LENGTHS_S, min_size=2, max_size=24), st.booleans())
def test_axis_is_monotonic_and_has_distinct_ticks_with_room_for_labels(
    lengths_s: list[float], is_growing: bool
) -> None:
    times_s = [*accumulate(lengths_s)]
    gaps = choose_gaps([*pairwise(times_s)][1::2], (times_s[0], times_s[-1]))
    axis = TimeAxis(times_s[0], times_s[-1], gaps, is_growing=is_growing)
    positions = [axis.locate(time_s) for time_s in times_s]
    assert positions == sorted(positions)
    assert positions[0] == 0
    assert positions[-1] == 100 or (is_growing and positions[-1] > 40)
    assert all(
        axis.locate(end_s) - axis.locate(start_s) == pytest.approx(GAP_PERCENT, abs=0.02) for start_s, end_s in gaps
    )
    ticks = axis.list_ticks()
    assert len(ticks) >= 2 or gaps
    assert len({tick.label for tick in ticks}) == len(ticks)
    assert all(second.position - first.position > 8.5 for first, second in pairwise(ticks))


@pytest.mark.parametrize(
    ("start_s", "end_s", "labels"),
    [
        (0, 0.31, ["0", "50 ms", "100 ms"]),
        (0, 47, ["0", "10 s", "20 s"]),
        (3, 4.2, ["3.0 s", "3.2 s", "3.4 s"]),
        (0, 200, ["0", "0:30", "1:00"]),
        (0, 15_000, ["0", "30 min", "1 h"]),
        (3_601, 3_640, ["1:00:05", "1:00:10", "1:00:15"]),
        (0, 400_000, ["0", "1 d", "2 d"]),
    ],
)
def test_ticks_are_round_times(start_s: float, end_s: float, labels: list[str]) -> None:
    assert [tick.label for tick in TimeAxis(start_s, end_s, [], is_growing=False).list_ticks()[:3]] == labels


def test_only_idle_periods_that_dominate_the_window_are_folded() -> None:
    idle = [(10.0, 20.0), (100.0, 5_000.0), (5_050.0, 9_000.0)]
    assert choose_gaps(idle, (0, 9_100)) == idle[1:]
    assert choose_gaps(idle, (0, 100)) == choose_gaps(idle, (200, 300)) == []
