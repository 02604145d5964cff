"""How the CPU time of a function grows with its input: what others chose must not cost more than in proportion."""

from __future__ import annotations

import gc
import time
from collections.abc import Callable

MAX_TIME_RATIO = 6.0
"""Four times the input may take so many times as long; with a loop in a loop it takes sixteen times as long."""
TRIES = 5
"""A busy machine disturbs a measurement now and then, and not every one."""
MIN_MEASURABLE_S = 0.001


def is_superlinear(
    work: Callable[[int], object], small: int, large: int, *, min_measurable_s: float = MIN_MEASURABLE_S
) -> bool:
    """Tell whether the larger input takes more than MOST times as long as the smaller one, at every try."""
    return all(
        _measure_cpu_s(work, large) > MAX_TIME_RATIO * max(_measure_cpu_s(work, small), min_measurable_s)
        for _ in range(TRIES)
    )


def _measure_cpu_s(work: Callable[[int], object], size: int) -> float:
    gc.disable()  # it would look through all that the other tests have left
    try:
        began = time.thread_time()
        work(size)
        return time.thread_time() - began
    finally:
        gc.enable()
