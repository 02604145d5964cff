"""The supported batch systems."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from warrener_plugins.hpc.batch.base import BatchSystem
from warrener_plugins.hpc.batch.slurm import SlurmBatchSystem

BATCH_SYSTEMS: Mapping[str, Callable[[Sequence[str]], BatchSystem]] = {"slurm": SlurmBatchSystem}
"""Factories by their name in `WARRENER_BATCH_SYSTEM`. Each takes the administrator's extra options for every batch."""
