"""Finds the files that a job has written in its private directory, and keeps those of a failed attempt.

They are kept in `<site>/failed/<run>/<n>/` on the host of the job, where no job or cache lookup reads them. A task has
at most one such directory, without copies of its inputs. It is removed when the task starts again, or with the run.

Partial output is hard-linked, so the attempt's own directory is unchanged, and a restarted worker reaches the same
outcome. This module also runs on SSH hosts. Everything in it blocks on disk I/O.
"""

from __future__ import annotations

import json
import os
import shutil
from collections.abc import Collection, Iterable
from contextlib import suppress
from itertools import accumulate
from pathlib import Path, PurePosixPath

from warrener.core.ids import AttemptRef
from warrener.fs.job_files import JobFile, open_parent
from warrener.fs.safe_io import open_directory, open_for_append, open_regular_file, read_regular_file, write_atomically
from warrener.fs.site_layout import SiteLayout
from warrener.fs.tree_removal import generate_trash_name
from warrener.sdk.file_access import list_file_versions, list_written_files

_RECORD_NAME = "placed"
_MAX_RECORD_BYTES = 128 * 1024 * 1024
_MAX_PARTIAL_BYTES = 100 * 1024 * 1024
_MAX_PARTIAL_FILES = 1_000


def select_partial_output(files: Iterable[JobFile]) -> list[JobFile]:
    """Return those files of a failed job that are worth transferring if its host cannot keep them: the smallest."""
    ordered = sorted(files, key=lambda file: file.size_bytes)[:_MAX_PARTIAL_FILES]
    totals = accumulate(file.size_bytes for file in ordered)
    return [file for file, total in zip(ordered, totals, strict=True) if total <= _MAX_PARTIAL_BYTES]


class WrittenFileTracker:
    """The files that one attempt has written. `inline_files` are those that the target writes for the job."""

    def __init__(self, site: SiteLayout, ref: AttemptRef, inline_files: Collection[str] = ()) -> None:
        self._site, self._inline_files = site, inline_files
        self._attempt_dir, self._kept_dir = site.work_dir / ref.file_name, site.get_failed_dir(ref)

    @property
    def job_dir(self) -> Path:
        """The directory in which the job runs."""
        return self._attempt_dir / "files"

    def start(self) -> None:
        """Record the inputs that have been placed, and discard what an earlier attempt of the task has left."""
        self._discard_kept()
        if versions := list_file_versions(str(self.job_dir)):
            with open_directory(self._attempt_dir) as dir_fd:
                write_atomically(dir_fd, _RECORD_NAME, json.dumps(versions).encode())

    def _read_placed(self) -> dict[str, str]:
        try:
            return dict(json.loads(read_regular_file(self._attempt_dir / _RECORD_NAME, _MAX_RECORD_BYTES)))
        except (OSError, ValueError, TypeError, RecursionError):
            return {}

    def list_all(self) -> list[str]:
        """Return the files that the job has created or modified."""
        written = list_written_files(str(self.job_dir), self._read_placed())
        return [name for name in written if name not in self._inline_files]

    def keep(self) -> bool:
        """Keep what a failed attempt has written, unless it wrote no data. Return whether anything was kept."""
        job_dir, is_kept = self.job_dir, False
        with suppress(OSError):
            self._discard_kept()
            sizes = {name: (job_dir / name).lstat().st_size for name in self.list_all()}
            # If the quota runs out on the way, the logs matter more than the large files.
            for name in sorted(sizes, key=sizes.__getitem__) if any(sizes.values()) else ():
                with open_parent(job_dir, name) as source, open_parent(self._kept_dir, name, create=True) as target:
                    _link_or_copy(PurePosixPath(name).name, source, target)
                is_kept = True
        return is_kept

    def _discard_kept(self) -> None:
        with suppress(FileNotFoundError):  # The trash is emptied when the attempt's directory is removed.
            self._kept_dir.rename(self._site.work_dir / generate_trash_name())


def _link_or_copy(name: str, source_fd: int, target_fd: int) -> None:
    try:
        os.link(name, name, src_dir_fd=source_fd, dst_dir_fd=target_fd, follow_symlinks=False)
    except OSError:  # Some cluster file systems have no hard links between directories.
        with (
            open_regular_file(name, dir_fd=source_fd) as source,
            os.fdopen(open_for_append(name, dir_fd=target_fd), "ab") as target,
        ):
            shutil.copyfileobj(source, target)
