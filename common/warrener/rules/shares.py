"""Fair shares of a lane: start-time fair queuing (Goyal, Vin and Cheng, 1996) over slot-seconds that decay.

A key is an owner or a project. Its tag is what it has used, divided by its weight; within a level the least tag goes
first. A start is charged its expected slot-seconds at once, and corrected at its end. A key that comes back from idle
begins at the tag of those that wait, so nobody saves up credit.
"""

from __future__ import annotations

import math
from collections.abc import Mapping

QUANTUM_S = 0.1
"""The slot-seconds of very short tasks that a key starts in one turn: rows of the same run are cheaper to write."""
OTHERS = "*"
"""Stands for every key without an entry of its own."""


def decay(elapsed_s: float, half_life_s: float) -> float:
    """Return the part of a charge that is left after some time."""
    return math.pow(0.5, max(0.0, elapsed_s) / half_life_s)


def weight_of(key: str, weights: Mapping[str, float]) -> float:
    """Return the weight of a key; 1 unless it is given."""
    return weights.get(key) or weights.get(OTHERS, 1.0)
