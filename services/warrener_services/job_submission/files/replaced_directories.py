"""Keeps an output directory from dropping the files that an upstream task has put there.

`shared_directories.py` refuses the workflows in which that is certain. This covers the paths that are known only in a
run, and the calls of Python workflows.
"""

from __future__ import annotations

from collections.abc import Iterable

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.files.manifest import FileView
from warrener.files.patterns import PathPatterns
from warrener.files.workspace import format_names
from warrener.workflows.spec.task_kinds import JobSpec


def check_replaced_directories(spec: JobSpec, outputs: Iterable[str], upstream: FileView, *, is_private: bool) -> None:
    """Raise `TaskFailedError` if some outputs of a job are directories with upstream files that it does not get.

    Patterns among the `outputs` are left out, because they replace only the directories that the job creates.
    """
    if spec.gets_upstream or (is_private and not spec.inputs):
        return
    inputs = PathPatterns(spec.inputs)
    for output in (name for name in outputs if "*" not in name):
        dropped = [
            entry.path
            for entry in upstream.select(output)
            if entry.path != output and entry.kind != "directory" and not entry.tag
            if entry.path not in inputs and (is_private or not entry.is_in_project)
        ]
        if dropped:
            raise TaskFailedError(
                FailureCause.REJECTED,
                f"its output {output}/ is replaced as a whole, which would drop {format_names(dropped)} of an earlier "
                f"task; list {output}/ in inputs too, or give each task its own outputs",
            )
