"""Names the jobs whose undeclared files replace each other, and tells users what such files cost."""

from __future__ import annotations

import json
import posixpath
from collections import OrderedDict
from dataclasses import dataclass

from warrener.files.workspace import CollectedOutputs, FailedOutputs, format_names
from warrener.formats.sizes import format_size
from warrener.messages.dispatches import Dispatch
from warrener.model.ids import RunId
from warrener.sdk.encoding import drop_encryption
from warrener_services.job_submission.project.output_makers import hash_name

LARGE_BYTES = 100 * 1000 * 1000
_MAX_RUNS = 1_000
_KEY_FIELDS = (
    "directory",
    "argv",
    "args",
    "script",
    "params",
    "config",
    "function",
    "fingerprint",
    "files",
    "before",
    "after",
    "env",
    "secrets",
    "environment",
    "modules",
    "outputs",
)


def compute_job_key(dispatch: Dispatch, input_digest: str) -> str:
    """Return `WorkspacePlan.job`. The scheduler's key is no substitute, because an uncached job has none."""
    work = [dispatch.body.get(name) for name in _KEY_FIELDS]
    if isinstance(kwargs := dispatch.body.get("kwargs"), dict):
        work.append(drop_encryption(kwargs))
    task = [dispatch.project, dispatch.workflow, dispatch.task_name]
    return hash_name(json.dumps([task, work, input_digest], sort_keys=True))


def describe_eviction(size_bytes: int) -> str:
    """Return the warning for `CollectedOutputs.evicted_bytes`."""
    return (
        "the disk was nearly full, so the oldest files that earlier jobs had not declared were deleted "
        f"({format_size(size_bytes)}); to keep a file, add it to outputs"
    )


@dataclass
class _RunTotal:
    size_bytes: int = 0
    next_warning_bytes: int = LARGE_BYTES


class UndeclaredTotals:
    """Adds up the undeclared files that one worker has kept for each of its recent runs."""

    def __init__(self) -> None:
        self._totals = OrderedDict[RunId, _RunTotal]()

    def add(self, run: RunId, collected: CollectedOutputs, kept: FailedOutputs, host: str) -> list[str]:
        """Count a job's files, and return its warnings. That about a run's total is repeated whenever it doubles."""
        total = self._totals.setdefault(run, _RunTotal())
        self._totals.move_to_end(run)
        if len(self._totals) > _MAX_RUNS:
            self._totals.popitem(last=False)
        total.size_bytes += kept.size_bytes
        warnings = []
        if kept.dropped:
            warnings.append(
                f"there was no room to keep {format_names(kept.dropped)}; to keep a file, add it to outputs"
            )
        if total.size_bytes >= total.next_warning_bytes:
            total.next_warning_bytes = 2 * total.size_bytes
            place = " on ".join(filter(None, [posixpath.dirname(kept.directory), host]))
            warnings.append(
                f"the run's undeclared files, such as {collected.discarded[0]}, have reached "
                f"{format_size(total.size_bytes)} in {place}; add those that you need to outputs, and delete that "
                "directory; `warrener clean` deletes only those of earlier runs"
            )
        return warnings
