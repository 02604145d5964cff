"""Derives memory and time requests from what a task has used. `status` shows them, and `memory: auto` applies them.

The amounts are rounded up coarsely. Similar jobs then have equal requests, so that they share a job array and a row of
the history.
"""

from __future__ import annotations

import math
from typing import Final

from warrener.scheduling.retries import MAX_MEMORY_BYTES, RetryResourceGrowth

HISTORY_DAYS: Final = 5
"""A suggestion covers every success on the last so many days on which the task ran."""
FIRST_MEMORY_BYTES: Final = 1024**3
"""What `memory: auto` requests if the task has no history and its target has no default."""
MAX_MEMORY_RETRIES: Final = 12
_MIN_MEMORY_BYTES: Final = 256 * 1024**2
_MEMORY_MARGIN = 1.25
_TIME_MARGIN = 1.5
_TIME_STEPS_S: Final = ((600, 60), (3600, 300), (math.inf, 1800))


def suggest_memory_bytes(peak_bytes: int) -> int:
    """Return the memory to request for a job with this peak: 25 % more, rounded up by at most a further 25 %."""
    needed = max(_MIN_MEMORY_BYTES, math.ceil(peak_bytes * _MEMORY_MARGIN))
    step = 1 << (needed.bit_length() - 3)
    return min(MAX_MEMORY_BYTES, math.ceil(needed / step) * step)


def suggest_time_s(run_s: float) -> int:
    """Return the time to request for a job that ran this long: 50 % more, rounded up to 1, 5 or 30 minutes."""
    needed_s = max(1.0, run_s * _TIME_MARGIN)
    step_s = next(step_s for up_to_s, step_s in _TIME_STEPS_S if needed_s <= up_to_s)
    return math.ceil(needed_s / step_s) * step_s


def grow_memory_bytes(growth: RetryResourceGrowth, failed_bytes: int) -> int:
    """Return the memory to request after `failed_bytes` were too few, or the same amount if it cannot grow."""
    if isinstance(growth.memory, tuple):  # The history may have let the task start beyond the first steps.
        growth = growth.model_copy(update={"memory": tuple(step for step in growth.memory if step > failed_bytes)})
    return int(growth.compute_amount("memory", failed_bytes, 1) or failed_bytes)
