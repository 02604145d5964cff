"""Limits how many workflow functions have a process on one worker.

Such a process holds no slot while it waits for its calls, so only memory bounds their number. A new one may start while
the others use less than their share of the worker's memory, whatever it needs itself. One can therefore always start,
and small functions never overtake a large one.
"""

from __future__ import annotations

from typing import Literal

from warrener.model.resources import ResourceVector

DEFAULT_DRIVER_MEMORY_MIB = 128
"""What a function counts for unless it declares `memory`. That is enough to import pandas."""
DRIVER_MEMORY_SHARE = 0.25

ReplayReason = Literal["lost", "released"]
"""Why a workflow function is executed again."""


def get_driver_memory_mib(need: ResourceVector) -> int:
    """Return how much memory the process of a workflow function counts for, given the resources of its task."""
    return need.memory_mib or DEFAULT_DRIVER_MEMORY_MIB


def has_room_for_driver(used_mib: int, worker_memory_mib: int, shard_fraction: float) -> bool:
    """Return whether a scheduler may start another workflow function on a worker.

    Args:
        used_mib: What the functions in the scheduler's shards use on that worker.
        worker_memory_mib: All of the worker's memory.
        shard_fraction: The fraction of all shards that the scheduler leads. Schedulers divide the share in this way,
            so that together they cannot exceed it.
    """
    return not used_mib or used_mib < worker_memory_mib * DRIVER_MEMORY_SHARE * shard_fraction
