"""The configuration of pilot jobs. This module also runs on SSH hosts."""

from __future__ import annotations

from typing import NamedTuple


class PilotConfig(NamedTuple):
    """The setting `pilots`. A pilot is one allocation of a batch system that runs many jobs.

    Attributes:
        max_count: The most pilots that a project has at a time on one target.
        cpus: The cores of each pilot. The default is all cores of the partition's smallest node.
        memory_bytes: Its memory. The default is those cores' share of the node's memory, less a tenth.
        gpus: Its GPUs.
        time_s: Its time limit. The default is four hours, or the partition's limit if that is lower.
        idle_s: How long it waits for another job before it exits.
    """

    max_count: int
    cpus: int | None = None
    memory_bytes: int | None = None
    gpus: int = 0
    time_s: float | None = None
    idle_s: float = 60.0
