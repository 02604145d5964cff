"""Tests for how many items of a map may start, and how many may fail."""

from __future__ import annotations

from typing import NamedTuple

import pytest
from hypothesis import given
from hypothesis import strategies as st

from warrener.scheduling.maps import (
    MAX_ITEMS_PER_TICK,
    MIN_ACTIVE_ITEMS,
    MapPolicy,
    count_startable_items,
    is_exhausted,
    is_tolerated,
)


class Items(NamedTuple):
    size: int
    created: int = 0
    ended: int = 0
    failed: int = 0


@st.composite
def progresses(draw: st.DrawFn) -> Items:
    made = draw(st.integers(0, 5_000))
    ended = draw(st.integers(0, made))
    return Items(made + draw(st.integers(0, 5_000)), made, ended, draw(st.integers(0, ended)))


@given(progresses(), st.none() | st.integers(1, 2_000), st.booleans())
def test_startable_items_are_limited_by_smallest_bound(
    progress: Items, max_parallel: int | None, is_queue_short: bool
) -> None:
    startable = count_startable_items(progress, MapPolicy(max_parallel=max_parallel), is_queue_short=is_queue_short)
    left, active = progress.size - progress.created, progress.created - progress.ended
    bounds = [left, MAX_ITEMS_PER_TICK]
    bounds += [] if max_parallel is None else [max(0, max_parallel - active)]
    bounds += [] if is_queue_short else [max(0, MIN_ACTIVE_ITEMS - active)]
    assert startable == min(bounds)


@pytest.mark.parametrize(
    ("failed", "tolerate", "is_ok"),
    [(0, 0, True), (1, 0, False), (2, 2, True), (3, 2, False), (4, "50%", True), (5, "50%", False), (1, "12.5%", True)],
)
def test_tolerated_failures_as_count_or_percentage(failed: int, tolerate: int | str, is_ok: bool) -> None:
    progress = Items(8, created=6, ended=6, failed=failed)
    assert is_tolerated(progress, MapPolicy(tolerate=tolerate)) is is_ok
    assert is_exhausted(progress, MapPolicy(tolerate=tolerate, fail_fast=True)) is not is_ok
    assert not is_exhausted(progress, MapPolicy(tolerate=tolerate))
    assert is_exhausted(Items(8, created=8), MapPolicy())
