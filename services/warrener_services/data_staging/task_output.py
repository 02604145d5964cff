"""Reports what a stage task has done, within the size limit of a task's output."""

from __future__ import annotations

import json
import os
from collections.abc import Iterable, Sequence
from itertools import islice
from typing import Final

from warrener.files.manifest import Entry
from warrener.files.patterns import is_selected
from warrener.formats.json_utils import Json
from warrener.model.task_kinds import MAX_OUTPUT_BYTES
from warrener.worker.executor import AssignedAttempt
from warrener.workflows.published_outputs import PublishResult

_MAX_LOGGED_PATHS: Final = 1_000


def build_output(transferred: Sequence[Json], **fields: Json) -> Json:
    """Return the task's output. If the list of files is too long, it is truncated and the rest is only counted."""
    files: list[Json] = []
    remaining_bytes = MAX_OUTPUT_BYTES - 8192 - len(json.dumps(fields))
    for file in transferred:
        remaining_bytes -= len(json.dumps(file)) + 2
        if remaining_bytes < 0:
            return {"files": files, "omitted": len(transferred) - len(files), **fields}
        files.append(file)
    return {"files": files, **fields}


def report_published(result: PublishResult, patterns: Sequence[str], assignment: AssignedAttempt) -> Json:
    """Log what has been published, and return the task's output."""
    files = result.list_files()
    leftovers = result.list_leftovers()
    counts = f"{len(result.changed):,} new, {len(files) - len(result.changed):,} unchanged"
    counts += f", {len(result.removed):,} removed" if result.removed else ""
    lines = [
        f"published to {result.destination}: {counts}",
        *(
            f"this run has produced no file for {pattern}"
            for pattern in patterns
            if not any(is_selected(entry.path, pattern) for entry in result.entries)
        ),
        *(f"moved {name} to {path}" for name, path in islice(result.backups.items(), _MAX_LOGGED_PATHS)),
        *(f"removed: {name}" for name in result.removed[:_MAX_LOGGED_PATHS]),
        *(f"not from this run: {name}" for name in leftovers[:_MAX_LOGGED_PATHS]),
    ]
    assignment.log("stdout", "".join(f"{_to_printable(line)}\n" for line in lines))
    assignment.warning = _to_printable("; ".join(result.list_warnings()))
    fields: dict[str, Json] = {"directory": result.destination}
    if leftovers:
        fields |= {"leftovers": [_to_printable(name)[:200] for name in leftovers[:5]], "leftover_count": len(leftovers)}
    return build_output(describe_results(files), **fields)


def describe_results(files: Iterable[Entry]) -> list[Json]:
    """Return the entries of published files in a task's output."""
    return [{"path": _to_printable(file.path), "size_bytes": file.size_bytes} for file in files]


def _to_printable(text: str) -> str:
    return os.fsencode(text).decode("utf-8", "replace")
