"""Tests for how many slots a worker withholds when its host is overloaded."""

from __future__ import annotations

from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from warrener.config.dynamic import set_overrides
from warrener.config.settings import Settings
from warrener.worker.host.load_throttle import HostLoadSample, LoadThresholds, LoadThrottle, compute_withheld_fraction
from warrener.worker.startup import _build_worker_config

THRESHOLDS = LoadThresholds(load_low=3.0, load_high=8.0, free_memory_low=0.08, free_memory_critical=0.03)
CORES = 4


def samples(throttle: LoadThrottle, *, load: float, seconds: int, since: int = 0, **more: float) -> list[int]:
    """Sample a host with `load` runnable threads per core once per second, and return the withheld slot counts."""
    slots, taken = int(more.get("slots", 8)), int(more.get("taken", 0))
    sample = HostLoadSample(runnable=load * CORES + min(taken, CORES), cores=CORES, memory_free=more.get("free", 0.5))
    return [throttle.update(sample, slots=slots, taken=taken, now_s=since + n) for n in range(1, seconds + 1)]


def loaded(**more: float) -> LoadThrottle:
    throttle = LoadThrottle(lambda: THRESHOLDS)
    assert samples(throttle, load=50, seconds=30, **more)[-1] == more.get("slots", 8)
    return throttle


def test_no_slots_are_withheld_on_idle_host() -> None:
    assert set(samples(LoadThrottle(lambda: THRESHOLDS), load=0, seconds=60)) == {0}


def test_no_slots_are_withheld_below_low_threshold() -> None:
    assert set(samples(LoadThrottle(lambda: THRESHOLDS), load=2.9, seconds=600)) == {0}


def test_all_slots_are_withheld_within_seconds_on_overloaded_host() -> None:
    assert samples(LoadThrottle(lambda: THRESHOLDS), load=16, seconds=6)[-1] == 8


def test_one_second_burst_withholds_no_slots() -> None:
    throttle = LoadThrottle(lambda: THRESHOLDS)
    samples(throttle, load=0, seconds=10)
    assert samples(throttle, load=12, seconds=1, since=10) == [0]


def test_load_from_own_tasks_is_not_counted() -> None:
    assert set(samples(LoadThrottle(lambda: THRESHOLDS), load=0, seconds=600, taken=8)) == {0}


def test_low_memory_withholds_all_slots_immediately() -> None:
    assert samples(LoadThrottle(lambda: THRESHOLDS), load=0, seconds=1, free=0.02) == [8]


@pytest.mark.parametrize(("broker", "left"), [("memory:", 1), ("amqp://rabbit/", 0)])
def test_embedded_mode_always_keeps_one_slot(broker: str, left: int) -> None:
    thresholds = _build_worker_config(Settings(broker=broker, load_throttle=True, slots=8)).thresholds
    assert thresholds is not None
    assert samples(LoadThrottle(thresholds), load=50, seconds=30, free=0.01)[-1] == 8 - left


def test_slots_are_restored_gradually() -> None:
    back = samples(loaded(), load=0, seconds=60, since=30)
    assert back[3] == 8, "not at once"
    assert back[-1] == 0
    assert max(before - after for before, after in pairwise(back)) <= 2


@given(st.floats(3.5, 7.5), st.integers(0, 2**32))
def test_small_load_fluctuations_do_not_cause_flapping(load: float, seed: int) -> None:
    throttle = LoadThrottle(lambda: THRESHOLDS)
    samples(throttle, load=load, seconds=60)
    seen = []
    for n in range(300):
        swing = 1 + 0.08 * (-1 if (seed >> (n % 32)) & 1 else 1)
        seen += samples(throttle, load=load * swing, seconds=1, since=60 + n)
    assert seen == sorted(seen), "it may still rise to the highest of the swings, and stays there"


@given(st.lists(st.tuples(st.floats(0, 200), st.floats(0, 1), st.integers(0, 300)), max_size=60), st.integers(1, 64))
def test_withheld_slots_stay_in_range_and_return_to_zero(readings: list[tuple[float, float, int]], slots: int) -> None:
    throttle = LoadThrottle(lambda: THRESHOLDS)
    for second, (runnable, free, taken) in enumerate(readings):
        sample = HostLoadSample(runnable, CORES, free)
        assert 0 <= throttle.update(sample, slots=slots, taken=taken, now_s=second) <= slots
    assert samples(throttle, load=0, seconds=90, since=len(readings), slots=slots)[-1] == 0


@given(st.floats(0, 20), st.floats(0, 20), st.floats(0, 1), st.floats(0, 1))
def test_withheld_fraction_is_monotonic_in_load_and_memory(low: float, high: float, little: float, much: float) -> None:
    low, high, little, much = min(low, high), max(low, high), min(little, much), max(little, much)
    assert compute_withheld_fraction(low, much, THRESHOLDS) <= compute_withheld_fraction(high, little, THRESHOLDS)


@pytest.mark.parametrize("free", [0.5, 0.09])
def test_no_slots_are_withheld_with_enough_memory(free: float) -> None:
    assert compute_withheld_fraction(0, free, THRESHOLDS) == 0


def test_load_throttling_can_be_toggled_at_runtime():
    throttle = LoadThrottle(
        _build_worker_config(Settings(broker="amqp://broker", load_throttle=True, slots=8)).thresholds
    )
    withheld = []
    for configured in ({}, {"load_throttle": "false"}, {}):
        set_overrides(configured)
        withheld.append(samples(throttle, load=50, seconds=30, free=0.01)[-1])
    assert withheld == [8, 0, 8]
