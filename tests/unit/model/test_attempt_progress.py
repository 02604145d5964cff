"""Tests for parsing the progress that an attempt reports, and for estimating its remaining time."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from warrener.model.attempt_progress import (
    MAX_MESSAGE_LENGTH,
    MAX_PROGRESS_LINE_LENGTH,
    parse_progress_line,
    update_progress,
)
from warrener.sdk.progress import format_progress_line


@pytest.mark.parametrize(
    ("line", "share", "message"),
    [
        ("0.4 epoch 4", 0.4, "epoch 4"),
        ("40% epoch 4", 0.4, "epoch 4"),
        ("12.5 %: warm", 0.125, "warm"),
        ("4/10", 0.4, ""),
        ("1.0", 1.0, ""),
        ("epoch 4", None, "epoch 4"),
        ("1 of 4 files", None, "1 of 4 files"),
        ("1.0.2 is installed", None, "1.0.2 is installed"),
        ("400% of it", None, "400% of it"),
        ("3/0", None, "3/0"),
        ("\x1b[31m0.5\x1b[0m red\0", 0.5, "red"),
    ],
)
def test_progress_line_starts_with_optional_fraction(line, share, message):
    assert parse_progress_line(line) == (share, message)


@given(st.text())
def test_progress_line_is_bounded_and_round_trips(line):
    share, message = parse_progress_line(line)
    assert len(message) <= MAX_MESSAGE_LENGTH
    assert share is None or 0 <= share <= 1
    assert len(format_progress_line(share, message)) <= MAX_PROGRESS_LINE_LENGTH
    assert parse_progress_line(format_progress_line(share, message)) == (share, message)


@given(st.floats(0, 0.8), st.floats(1, 1e6), st.floats(0, 1e6))
def test_remaining_time_is_exact_for_steady_progress(first, whole_s, began_s):
    """The rate is measured from the first report, so progress made by an earlier attempt does not distort it."""
    half = (1 + first) / 2
    progress = update_progress(None, first, "", began_s)
    assert progress.estimate_remaining_s(began_s) is None
    progress = update_progress(progress, half, "", began_s + whole_s / 2)
    assert progress.estimate_remaining_s(began_s + whole_s / 2) == pytest.approx(whole_s / 2, rel=1e-3)
    assert progress.estimate_remaining_s(began_s + 2 * whole_s) == 0


@given(st.lists(st.tuples(st.none() | st.floats(0, 1), st.floats(0, 1e9))))
def test_remaining_time_is_valid_for_any_progress_reports(updates):
    progress, now_s = None, 0.0
    for share, later_s in updates:
        now_s += later_s
        progress = update_progress(progress, share, "", now_s)
        left_s = progress.estimate_remaining_s(now_s)
        assert left_s is None or 0 <= left_s <= 1e9


def test_message_without_fraction_keeps_previous_fraction():
    progress = update_progress(update_progress(None, 0.3, "first", 1.0), None, "second", 2.0)
    assert (progress.fraction, progress.message) == (0.3, "second")
