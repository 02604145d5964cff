"""Tests for `RecentAttemptSet`, in which a worker remembers the attempts that it has started."""

from __future__ import annotations

import pytest

from warrener.model.ids import AttemptRef, RunId
from warrener.worker.attempt_manager import MAX_RECENT_ATTEMPTS, RECENT_ATTEMPT_TTL_S, RecentAttemptSet

RUN = RunId("0" * 16)


@pytest.mark.slow
def test_most_recent_attempts_are_kept_and_older_ones_evicted() -> None:
    recent = RecentAttemptSet()
    for n in range(3 * MAX_RECENT_ATTEMPTS):
        recent.add(AttemptRef(RUN, n, 1), 0.0)
    assert all(AttemptRef(RUN, n, 1) in recent for n in range(2 * MAX_RECENT_ATTEMPTS, 3 * MAX_RECENT_ATTEMPTS))
    assert AttemptRef(RUN, 0, 1) not in recent


def test_attempts_are_kept_for_ttl_and_then_expire() -> None:
    recent = RecentAttemptSet()
    for n in range(10):
        recent.add(AttemptRef(RUN, n, 1), n * RECENT_ATTEMPT_TTL_S / 2)
        assert AttemptRef(RUN, max(0, n - 1), 1) in recent
    assert AttemptRef(RUN, 0, 1) not in recent


def test_attempt_is_not_confused_with_one_whose_reference_has_the_same_prefix() -> None:
    recent, run = RecentAttemptSet(), RunId("0" * 16)
    for attempt in range(1_000, 20_000):
        recent.add(AttemptRef(run, 0, attempt), 0.0)
    assert [n for n in range(21_000) if AttemptRef(run, 0, n) in recent] == [*range(1_000, 20_000)]
