"""A CPU clock for tests, with which expensive work reaches a CPU limit quickly, and at the same point on every host."""

from __future__ import annotations

from itertools import count

from warrener.core.cpu_limit import CpuClock


def create_counting_clock(reading_s: float = 0.001) -> CpuClock:
    """Return a clock that advances at each reading, and so with the number of times that loops poll their limit."""
    readings = count()
    return lambda: next(readings) * reading_s
