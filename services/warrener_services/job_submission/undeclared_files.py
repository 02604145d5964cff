"""Makes sure that nothing a job wrote in its private directory disappears unnoticed.

Only declared outputs reach the run directory. What happens to the other files depends on the outcome:

    success, and the workflow's directory has the file too    the task fails, because the job meant to change that one
    success otherwise                                         a warning for a function, and a log line for a command
    failure                                                   the files are kept in `<site>/failed/<run>/<n>/`

All functions of this module block on disk I/O.
"""

from __future__ import annotations

import filecmp
import os
from collections.abc import Collection, Sequence
from contextlib import suppress
from pathlib import Path, PurePosixPath

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.ids import AttemptRef
from warrener.fs.job_files import open_file
from warrener.fs.site_layout import SiteLayout
from warrener.fs.written_files import WrittenFileTracker
from warrener.sdk.file_access import is_declared
from warrener.transfers.local_access import LocalAccess
from warrener.workflows.spec.task_kinds import JobSpec
from warrener_services.job_submission.input_links import get_job_dir

_MAX_NAMED_FILES = 3
_TAIL_BYTES = 64 * 1024
_BY_PRODUCT_SUFFIXES = frozenset({".log", ".bai", ".crai", ".csi", ".dict", ".fai", ".idx", ".tbi"})


class WrittenFiles(WrittenFileTracker):
    """The files that one attempt has written in its private directory at this site."""

    def __init__(self, site: SiteLayout, ref: AttemptRef, spec: JobSpec) -> None:
        super().__init__(site, ref, spec.files)
        self._spec = spec

    @property
    def job_dir(self) -> Path:
        """The job's directory, which is renamed to `files` before the outputs are committed."""
        job_dir = get_job_dir(super().job_dir, self._spec)
        return job_dir if job_dir.exists() else super().job_dir

    def list_undeclared(self) -> list[str]:
        """Return the files that the job has created or modified, except for its outputs."""
        return [name for name in self.list_all() if not is_declared(name, self._spec.outputs)]

    def reject_lost_changes(self, undeclared: Sequence[str], access: LocalAccess) -> None:
        """Raise `TaskFailedError` if one of a job's undeclared files stands for a file of the workflow's directory."""
        if not undeclared or self._spec.directory is None:
            return
        placed = self._read_placed()
        for name in undeclared:
            if self._spec.function is None and _is_by_product(name, placed) and name not in self._spec.inputs:
                continue
            if self._differs_from_source(name, access):
                raise TaskFailedError(
                    FailureCause.REJECTED,
                    f"it wrote {name} in its private directory, which does not change the {name} in the workflow's "
                    f"directory; to change that file, use the absolute path {Path(self._spec.directory, name)}; "
                    "to keep the new file as a result, add it to outputs; if it is a scratch file, rename it",
                )

    def _differs_from_source(self, name: str, access: LocalAccess) -> bool:
        with suppress(TaskFailedError, OSError, ValueError):
            directory = access.resolve_workflow_directory(self._spec.directory, self._spec.directory_inode)
            source, written = access.resolve(directory / name), self.job_dir / name
            return source.is_file() and not (written.is_file() and filecmp.cmp(source, written, shallow=False))
        return False

    def read_end(self, name: str) -> str:
        """Return the last whole lines of a file, or an empty string if it cannot be read."""
        with suppress(OSError), open_file(self.job_dir, name) as file:
            start = file.seek(max(0, os.fstat(file.fileno()).st_size - _TAIL_BYTES))
            text = file.read(_TAIL_BYTES).decode("utf-8", "replace")
            return text.partition("\n")[2] if start else text
        return ""


def _is_by_product(name: str, inputs: Collection[str]) -> bool:
    """Return whether programs commonly write such a file on their own: a log, a hidden file, or an input's index."""
    path = PurePosixPath(name)
    is_hidden = any(part.startswith(".") for part in path.parts)
    return is_hidden or path.suffix in _BY_PRODUCT_SUFFIXES or name.rpartition(".")[0] in inputs


def format_names(names: Sequence[str], count: int = 0) -> str:
    """Format the first few of some paths, as in `a, b, c and 2 more`. `count` is their number if `names` has fewer."""
    listed = [os.fsencode(name).decode("utf-8", "replace") for name in names[:_MAX_NAMED_FILES]]
    more = max(count, len(names)) - len(listed)
    return ", ".join(listed) + (f" and {more:,} more" if more else "")
