"""Check how a function's CPU time grows with its input. The cost of untrusted input must grow at most linearly."""

from __future__ import annotations

import gc
import time
from collections.abc import Callable

MAX_TIME_RATIO = 6.0
"""The maximum slowdown for an input four times as large. A quadratic algorithm takes sixteen times as long."""
TRIES = 5
"""The number of measurements. A busy machine disturbs some of them, but not all."""
MIN_MEASURABLE_S = 0.001


def is_superlinear(
    work: Callable[[int], object], small: int, large: int, *, min_measurable_s: float = MIN_MEASURABLE_S
) -> bool:
    """Return whether the large input takes over `MAX_TIME_RATIO` times as long as the small one in every try."""
    return all(
        _measure_cpu_s(work, large) > MAX_TIME_RATIO * max(_measure_cpu_s(work, small), min_measurable_s)
        for _ in range(TRIES)
    )


def _measure_cpu_s(work: Callable[[int], object], size: int) -> float:
    gc.disable()  # A collection would scan all objects that other tests left behind.
    try:
        started_s = time.thread_time()
        work(size)
        return time.thread_time() - started_s
    finally:
        gc.enable()
