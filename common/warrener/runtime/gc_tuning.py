"""Garbage collector tuning. This module imports no other Warrener module, so that it can be loaded first."""

from __future__ import annotations

import gc

GC_THRESHOLDS = (10_000, 20, 20)
"""The thresholds for `gc.set_threshold`.

By default, Python collects after every 700 new objects, which takes a tenth of the CPU time at startup and in a worker.
"""


def set_gc_thresholds() -> None:
    """Make this process run the cyclic garbage collector less often than Python's default."""
    gc.set_threshold(*GC_THRESHOLDS)
