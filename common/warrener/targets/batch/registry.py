"""The dialects of batch systems, behind `warrener.targets.batch.base`."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from warrener.targets.batch.base import BatchSystem
from warrener.targets.batch.slurm import SlurmBatchSystem

BATCH_SYSTEMS: Mapping[str, Callable[[Sequence[str]], BatchSystem]] = {"slurm": SlurmBatchSystem}
"""Each dialect by its name in `WARRENER_BATCH_SYSTEM`. It is given the admin's further options for every batch."""
