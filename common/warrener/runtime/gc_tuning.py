"""How often a program looks for cycles. This module loads no other of ours, so that it can come before them all."""

from __future__ import annotations

import gc

GC_THRESHOLDS = (10_000, 20, 20)
"""By default Python looks for cycles after 700 new objects: a tenth of a start's CPU time, and of a worker's."""


def set_gc_thresholds() -> None:
    """Let this process look for cycles less often than Python does by default."""
    gc.set_threshold(*GC_THRESHOLDS)
