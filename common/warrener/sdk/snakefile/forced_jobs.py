"""Makes `--force` apply once, however often Snakemake is started for a chain of runs.

The first Snakemake says which existing files it will create again. A later one gets no option that forces jobs, and
is told to create those of the files that are still unchanged.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import NamedTuple

from warrener.sdk.snakefile.job_wrapper import read_stamp
from warrener.sdk.snakefile.session import STATE_DIR


class PlannedOutput(NamedTuple):
    """An existing output of a job that has to run. `name` is Snakemake's name for it, and `path` is absolute."""

    name: str
    path: str
    stamp: list[int]


class ForcedJobs:
    """The record of one call of `run_snakefile`, whose `name` is the same in all runs of its chain."""

    def __init__(self, name: str) -> None:
        self._path = STATE_DIR.absolute() / "runs" / f"{name}.forced"

    def record(self, outputs: Sequence[PlannedOutput]) -> None:
        """Keep the plan of the first Snakemake."""
        if not self._path.exists():
            self._path.parent.mkdir(parents=True, exist_ok=True)
            draft = self._path.with_suffix(".new")
            draft.write_text(json.dumps(outputs))
            draft.replace(self._path)

    def list_remaining(self) -> list[str] | None:
        """Return the files that still have to be forced, or None if no Snakemake has started yet."""
        if not self._path.exists():
            return None
        outputs = map(PlannedOutput._make, json.loads(self._path.read_bytes()))
        return [output.name for output in outputs if read_stamp(output.path) == output.stamp]

    def forget(self) -> None:
        """Delete the record, after all jobs have succeeded."""
        self._path.unlink(missing_ok=True)
