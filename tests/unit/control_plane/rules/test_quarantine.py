"""Tests for host quarantine: a failing host first gets less work, then none, and then a probe task."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

from hypothesis import given
from hypothesis import strategies as st

from warrener_services.control_plane.rules.quarantine import (
    FAILURE_EXPIRY,
    INITIAL_QUARANTINE,
    MAX_QUARANTINE,
    HostQuarantine,
    get_allowed_slots,
    record_host_failure,
    record_host_success,
)

START = datetime(2026, 3, 1, tzinfo=UTC)
SECOND = timedelta(seconds=1)


def record_failures(times: int, *, at: datetime = START, known: HostQuarantine | None = None) -> HostQuarantine:
    for _ in range(times):
        known = record_host_failure(known, "node7", "its disk is full", at)
    assert known is not None
    return known


def test_one_failure_does_not_limit_slots() -> None:
    assert get_allowed_slots(record_failures(1), 8, START, is_only_host=False) is None


def test_two_failures_halve_slots() -> None:
    assert get_allowed_slots(record_failures(2), 8, START, is_only_host=False) == 4
    assert get_allowed_slots(record_failures(2), 1, START, is_only_host=False) == 1


def test_three_failures_quarantine_host_with_reason() -> None:
    quarantine = record_failures(3)
    assert quarantine.is_quarantined(START)
    assert get_allowed_slots(quarantine, 8, START, is_only_host=False) == 0
    assert quarantine.reason == "its disk is full"


def test_only_host_for_its_work_keeps_one_slot() -> None:
    assert get_allowed_slots(record_failures(3), 8, START, is_only_host=True) == 1


def test_host_gets_one_probe_slot_after_quarantine() -> None:
    quarantine = record_failures(3)
    assert get_allowed_slots(quarantine, 8, START + INITIAL_QUARANTINE, is_only_host=False) == 1


def test_successful_probe_clears_quarantine() -> None:
    quarantine = record_failures(3)
    assert record_host_success(quarantine, START + SECOND) is quarantine, (
        "what began before does not end the quarantine"
    )
    assert record_host_success(quarantine, START + INITIAL_QUARANTINE) is None


def test_failed_probe_doubles_quarantine() -> None:
    extended = record_failures(1, at=START + INITIAL_QUARANTINE, known=record_failures(3))
    assert extended.until == START + INITIAL_QUARANTINE + 2 * INITIAL_QUARANTINE


def test_repeatedly_failing_host_is_probed_every_ten_minutes() -> None:
    quarantine = record_failures(3)
    for _ in range(9):
        assert quarantine.until is not None
        before, quarantine = quarantine.until, record_failures(1, at=quarantine.until, known=quarantine)
    assert quarantine.until == before + timedelta(minutes=10)


def test_failures_during_quarantine_do_not_extend_it() -> None:
    quarantine = record_failures(3)
    assert record_failures(5, at=START + SECOND, known=quarantine) == quarantine


def test_old_failures_expire() -> None:
    quarantine = record_failures(2)
    assert get_allowed_slots(quarantine, 8, START + FAILURE_EXPIRY, is_only_host=False) is None
    assert record_failures(1, at=START + FAILURE_EXPIRY, known=quarantine).failure_count == 1


@given(st.lists(st.tuples(st.booleans(), st.integers(0, 700)), max_size=50), st.integers(1, 64))
def test_quarantine_never_exceeds_maximum(steps: list[tuple[bool, int]], slots: int) -> None:
    quarantine: HostQuarantine | None = None
    now = START
    for error, pause_s in steps:
        now += timedelta(seconds=pause_s)
        quarantine = (
            record_host_failure(quarantine, "node7", "why", now)
            if error
            else quarantine and record_host_success(quarantine, now)
        )
        if quarantine is not None:
            left = get_allowed_slots(quarantine, slots, now, is_only_host=False)
            assert left is None or 0 <= left <= slots
            assert quarantine.until is None or quarantine.until - now <= MAX_QUARANTINE
