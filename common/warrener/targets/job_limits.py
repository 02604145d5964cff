"""The limits of a job. The scheduler needs these too, but not the rest of `warrener.targets.base`."""

from __future__ import annotations

from typing import NamedTuple

DEFAULT_AFTER_TIMEOUT_S = 300.0
"""The default timeout of a job's `after` command."""


class JobResources(NamedTuple):
    """The resources that a job requests. `None` means the target's default."""

    cpus: float | None = None
    memory_bytes: int | None = None
    gpus: int | None = None
    disk_bytes: int | None = None
    nodes: int | None = None
    """Memory, GPUs and disk are requested per node. Only batch targets accept more than one node."""
    tasks: int | None = None
    """The number of processes of a parallel job, each with `cpus` CPUs. Only batch targets accept more than one."""
