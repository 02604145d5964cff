"""Amounts: the room that a task takes on a worker, and that a worker has.

The keys of what a site has cached.
"""

from __future__ import annotations

import hashlib
import json
import math
from collections.abc import Mapping
from operator import add, sub
from typing import Any, NamedTuple

from warrener.core.kinds import Kind
from warrener.core.sizes import binary_size_text

PLENTY = 2**50
"""The amount of a resource that nobody counts, such as the memory of a cluster."""
MIB = 1024**2


class Amounts(NamedTuple):
    """Slots, thousandths of a core, mebibytes of memory, and whole GPUs."""

    slots: int = 1
    millicpus: int = 0
    memory_mib: int = 0
    gpus: int = 0

    def plus(self, other: Amounts) -> Amounts:
        return Amounts(*map(add, self, other))

    def minus(self, other: Amounts, times: int = 1) -> Amounts:
        return Amounts(*map(sub, self, other if times == 1 else [times * one for one in other]))

    def holds(self, need: Amounts) -> int:
        """Return how many tasks of this need fit into these amounts."""
        times = self[0] // need[0]
        if need[1] or need[2] or need[3]:
            times = min([have // one for have, one in zip(self, need, strict=True) if one])
        return times if times > 0 else 0  # noqa: FURB136 - asked for each worker and task

    def beyond(self, whole: Amounts) -> list[str]:
        """Name the amounts that are more than a worker has: `4 cpus`, `8 GiB of memory`."""
        words = (
            f"{self.slots} slot{'s' * (self.slots != 1)}",
            f"{self.millicpus / 1000:g} cpus",
            f"{binary_size_text(self.memory_mib * MIB)} of memory",
            f"{self.gpus} GPU{'s' * (self.gpus != 1)}",
        )
        return [word for word, need, have in zip(words, self, whole, strict=True) if need > have]


NOTHING = Amounts(0)
ONE_SLOT = Amounts()
UNCOUNTED = Amounts(0, PLENTY, PLENTY, PLENTY)


def need_of(weight: int, section: Mapping[str, Any]) -> Amounts:
    """Return the need of a task by its weight, and by the `resources` of its rendered section."""
    asked = section.get("resources") or {}
    cpus, memory, gpus = (asked.get(name) or 0 for name in ("cpus", "memory", "gpus"))
    return Amounts(weight, round(cpus * 1000), math.ceil(memory / MIB), gpus)


KEY_LENGTH = 16


def cache_keys(kind: str, section: Mapping[str, Any]) -> list[str]:
    """Return the keys by which workers announce the environment of a task, or the files that it stages."""
    if kind == Kind.ENV:
        return [hashlib.sha256(json.dumps(section, sort_keys=True).encode()).hexdigest()[:KEY_LENGTH]]
    items = section.get("items", ()) if kind == Kind.STAGE else ()
    return sorted({item["sha256"][:KEY_LENGTH] for item in items if item.get("sha256")})
