"""Tests for failover between workers: two are never active at the same time, and one eventually takes over."""

from __future__ import annotations

from itertools import chain, repeat
from typing import NamedTuple

from hypothesis import given
from hypothesis import strategies as st

from warrener.worker.standby_takeover import ActiveWorkerDeathDetector, get_active_period_s, get_poll_interval_s

LEASE = 30_000
"""The lease duration. All times in this module are in milliseconds."""

delays = st.integers(0, 100_000) | st.integers(0, 20)
round_trips = st.tuples(delays, delays)
"""The network delays of a request and of its response."""


class Renewal(NamedTuple):
    sent: int
    arrived: int


def make_renewals(pauses: list[tuple[int, int, int]]) -> list[Renewal]:
    """Return the lease renewals of an active worker.

    Each tuple holds the pause since the previous response, the request delay and the response delay.
    """
    renewals, now = [], 0
    for pause, request_ms, response_ms in pauses:
        renewals.append(Renewal(now + pause, now + pause + request_ms))
        now = renewals[-1].arrived + response_ms
    return renewals


def simulate_takeover(renewals: list[Renewal], first: int, polls: list[tuple[int, int]]) -> tuple[int, int]:
    """Return when a standby takes the lease from the worker with these renewals, and when it becomes active."""
    detector, now = ActiveWorkerDeathDetector(), first
    for request_ms, response_ms in chain(polls, repeat((0, 0))):
        received = sum(renewal.arrived <= now + request_ms for renewal in renewals)
        now += request_ms + response_ms
        detector = detector.observe(received)
        if detector.is_expired:
            break
        now += int(get_poll_interval_s(LEASE))
    taken = now + request_ms
    is_late = sum(renewal.arrived <= taken for renewal in renewals) != received
    return taken, taken + response_ms + (int(get_active_period_s(LEASE)) if is_late else 0)


@given(
    st.lists(st.tuples(st.integers(0, 40_000), delays, delays), max_size=30), delays, st.lists(round_trips, max_size=30)
)
def test_standby_becomes_active_only_after_previous_worker_has_stopped(
    pauses: list[tuple[int, int, int]], first: int, polls: list[tuple[int, int]]
) -> None:
    renewals = make_renewals(pauses)
    taken, begins = simulate_takeover(renewals, first, polls)
    accepted = [renewal.sent for renewal in renewals if renewal.arrived <= taken]
    assert all(begins - sent_ms >= get_active_period_s(LEASE) for sent_ms in accepted)


@given(st.integers(0, 1000))
def test_worker_that_keeps_renewing_is_not_replaced(polls: int) -> None:
    detector = ActiveWorkerDeathDetector()
    for count in range(polls):
        detector = detector.observe(count)
        assert not detector.is_expired


def test_silent_worker_is_replaced_after_its_lease() -> None:
    assert simulate_takeover([Renewal(0, 0)], 1, []) == (1 + LEASE, 1 + LEASE)
