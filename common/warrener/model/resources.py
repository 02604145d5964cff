"""Resource amounts for tasks and workers, and the keys under which sites cache environments and files."""

from __future__ import annotations

import hashlib
import json
import math
from collections.abc import Mapping
from operator import add, sub
from typing import Any, NamedTuple

from warrener.formats.sizes import format_binary_size
from warrener.model.task_kinds import TaskKind

UNLIMITED = 2**50
"""The amount that represents an untracked resource, such as the memory of a whole cluster."""
MIB = 1024**2


class ResourceVector(NamedTuple):
    """An amount of slots, CPU (in thousandths of a core), memory (in MiB) and GPUs."""

    slots: int = 1
    millicpus: int = 0
    memory_mib: int = 0
    gpus: int = 0

    def plus(self, other: ResourceVector) -> ResourceVector:
        return ResourceVector(*map(add, self, other))

    def minus(self, other: ResourceVector, times: int = 1) -> ResourceVector:
        return ResourceVector(*map(sub, self, other if times == 1 else [times * amount for amount in other]))

    def count_fitting(self, need: ResourceVector) -> int:
        """Return how many tasks that each require `need` fit into these resources."""
        times = self[0] // need[0]
        if need[1] or need[2] or need[3]:
            times = min([have // amount for have, amount in zip(self, need, strict=True) if amount])
        return times if times > 0 else 0  # noqa: FURB136 - faster than max(); called for each worker and task

    def describe_excess(self, capacity: ResourceVector) -> list[str]:
        """Describe each amount that exceeds `capacity`, such as `4 cpus` or `8 GiB of memory`."""
        descriptions = (
            f"{self.slots} slot{'s' * (self.slots != 1)}",
            f"{self.millicpus / 1000:g} cpus",
            f"{format_binary_size(self.memory_mib * MIB)} of memory",
            f"{self.gpus} GPU{'s' * (self.gpus != 1)}",
        )
        return [
            description for description, need, have in zip(descriptions, self, capacity, strict=True) if need > have
        ]


NO_RESOURCES = ResourceVector(0)
ONE_SLOT = ResourceVector()
UNLIMITED_RESOURCES = ResourceVector(0, UNLIMITED, UNLIMITED, UNLIMITED)


def get_required_resources(slots: int, spec: Mapping[str, Any]) -> ResourceVector:
    """Return the resources that a task needs, from its slot count and the `resources` in its rendered spec."""
    requested = spec.get("resources") or {}
    cpus, memory, gpus = (requested.get(name) or 0 for name in ("cpus", "memory", "gpus"))
    return ResourceVector(slots, round(cpus * 1000), math.ceil(memory / MIB), gpus)


CACHE_KEY_LENGTH = 16


def get_cache_keys(kind: str, spec: Mapping[str, Any]) -> list[str]:
    """Return the cache keys under which workers advertise an `env` task's environment or a `stage` task's files."""
    if kind == TaskKind.ENV:
        return [hashlib.sha256(json.dumps(spec, sort_keys=True).encode()).hexdigest()[:CACHE_KEY_LENGTH]]
    items = spec.get("items", ()) if kind == TaskKind.STAGE else ()
    return sorted({item["sha256"][:CACHE_KEY_LENGTH] for item in items if item.get("sha256")})
