"""Makes sure that nothing a job wrote in its private directory disappears unnoticed.

Only declared outputs reach the run directory. What happens to the other files depends on the outcome:

    success, and the workflow's directory has the file too    the task fails, because the job meant to change that one
    success otherwise                                         a warning for a function, and a log line for a command
    failure                                                   the files are kept in `<site>/failed/<run>/<n>/`

Kept files are hard links, so the attempt's own directory stays as it is, and a restarted worker reaches the same
outcome. All functions of this module block on disk I/O.
"""

from __future__ import annotations

import filecmp
import json
import os
from collections.abc import Collection, Sequence
from contextlib import suppress
from pathlib import Path, PurePosixPath

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.ids import AttemptRef
from warrener.fs.job_files import open_file, open_parent
from warrener.fs.safe_io import open_directory, read_regular_file, write_atomically
from warrener.fs.site_layout import SiteLayout
from warrener.fs.tree_removal import generate_trash_name
from warrener.fs.work_directory import AttemptWorkDirectory
from warrener.sdk.file_access import is_declared, list_file_versions, list_written_files
from warrener.transfers.local_access import LocalAccess
from warrener.workflows.spec.task_kinds import JobSpec
from warrener_services.job_submission.input_links import get_job_dir

_RECORD_NAME = "placed"
_MAX_RECORD_BYTES = 128 * 1024 * 1024
_MAX_NAMED_FILES = 3
_TAIL_BYTES = 64 * 1024
_BY_PRODUCT_SUFFIXES = frozenset({".log", ".bai", ".crai", ".csi", ".dict", ".fai", ".idx", ".tbi"})


class WrittenFiles:
    """The files that one attempt has written in its private directory at this site."""

    def __init__(self, site: SiteLayout, ref: AttemptRef, spec: JobSpec) -> None:
        self._site, self._spec = site, spec
        self._work_dir = AttemptWorkDirectory(site.work_dir, ref)
        self._partial_output_dir = site.failed_dir / ref.run / str(ref.n)

    @property
    def _job_dir(self) -> Path:
        """The job's directory, which is renamed to `files` before the outputs are committed."""
        job_dir = get_job_dir(self._work_dir.files_dir, self._spec)
        return job_dir if job_dir.exists() else self._work_dir.files_dir

    def start(self) -> None:
        """Record the inputs that have been placed, and discard what an earlier attempt of the task has left."""
        self._discard_partial_output()
        if versions := list_file_versions(str(self._job_dir)):
            with open_directory(self._work_dir.directory) as dir_fd:
                write_atomically(dir_fd, _RECORD_NAME, json.dumps(versions).encode())

    def _read_placed(self) -> dict[str, str]:
        try:
            return dict(json.loads(read_regular_file(self._work_dir.directory / _RECORD_NAME, _MAX_RECORD_BYTES)))
        except (OSError, ValueError, TypeError, RecursionError):
            return {}

    def list_all(self) -> list[str]:
        """Return the files that the job has created or modified."""
        written = list_written_files(str(self._job_dir), self._read_placed())
        return [name for name in written if name not in self._spec.files]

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
            source, written = access.resolve(directory / name), self._job_dir / name
            return source.is_file() and not (written.is_file() and filecmp.cmp(source, written, shallow=False))
        return False

    def keep(self) -> Path | None:
        """Keep what a failed attempt has written, and return where. Return None if it wrote no data."""
        job_dir, has_data = self._job_dir, False
        with suppress(OSError):
            self._discard_partial_output()
            names = self.list_all()
            has_data = any((job_dir / name).lstat().st_size for name in names)
            for name in names if has_data else ():
                base = PurePosixPath(name).name
                with (
                    open_parent(job_dir, name) as source,
                    open_parent(self._partial_output_dir, name, create=True) as target,
                ):
                    os.link(base, base, src_dir_fd=source, dst_dir_fd=target, follow_symlinks=False)
            return self._partial_output_dir.absolute() if has_data else None
        return None

    def read_end(self, name: str) -> str:
        """Return the last whole lines of a file, or an empty string if it cannot be read."""
        with suppress(OSError), open_file(self._job_dir, name) as file:
            start = file.seek(max(0, os.fstat(file.fileno()).st_size - _TAIL_BYTES))
            text = file.read(_TAIL_BYTES).decode("utf-8", "replace")
            return text.partition("\n")[2] if start else text
        return ""

    def _discard_partial_output(self) -> None:
        with suppress(FileNotFoundError):  # The trash is emptied when the attempt's directory is removed.
            self._partial_output_dir.rename(self._site.work_dir / generate_trash_name())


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
