"""Replaces the temporary outputs of a run with placeholders. All functions block on disk I/O.

    <site>/replaced/<run>/deleted/<path>   a placeholder, which holds the size and digest of the deleted file
    <site>/replaced/<run>/<n>.temporary    the record of the placeholders of task number n

Cache keys and `for_each` globs look at the placeholders as well as at the run directory, so they do not change when a
file is deleted. A placeholder is written before its file is removed, and stays when the file is created again.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterable, Sequence
from contextlib import suppress
from itertools import starmap
from pathlib import Path, PurePosixPath

from warrener.core.ids import RunId
from warrener.fs.job_files import JobFile, compute_fingerprint, create_entry, filter_by_names, open_file, open_parent
from warrener.fs.remote_links import DOWNLOADS_DIR, get_download_record, lock_remote_link
from warrener.fs.safe_io import open_directory, read_regular_file, write_atomically
from warrener.fs.site_layout import REPLACED_DIR_NAME
from warrener.fs.tree_removal import empty_trash, generate_trash_name

_MAX_RECORD_BYTES = 64 * 1024 * 1024


def get_placeholder_dir(work_dir: Path, run: RunId) -> Path:
    """Return the directory with a run's placeholders, given the site's `work` directory. It may not exist."""
    return work_dir.with_name(REPLACED_DIR_NAME) / run / "deleted"


def encode_placeholder(file: JobFile) -> bytes:
    """Return the content of the placeholder for a file with a digest."""
    return json.dumps([file.mode, file.size_bytes, file.sha256]).encode()


def read_placeholder(directory: Path, placeholder: JobFile) -> JobFile:
    """Return the description of the deleted file for which an entry of a placeholder directory stands."""
    if placeholder.kind != "file":
        return placeholder
    with open_file(directory, placeholder.name) as opened:
        try:
            return JobFile(placeholder.name, "file", *json.load(opened))
        except (ValueError, TypeError) as error:
            raise OSError(f"the placeholder of {placeholder.name} is damaged") from error


def select_temporary(names: Iterable[str], patterns: Sequence[str]) -> list[str]:
    """Return those of a job's committed outputs that match its `temporary` paths."""
    return [file.name for file in filter_by_names((JobFile(name, "file") for name in names), patterns)]


def list_top_level(files: Sequence[JobFile]) -> list[str]:
    """Return the paths of the files and directories that are not inside another one of them."""
    names = {file.name for file in files}
    return [file.name for file in files if str(PurePosixPath(file.name).parent) not in names]


class DeletedOutputs:
    """The placeholders of one task. Every method can be repeated after a crash.

    Args:
        work_dir: The site's `work` directory.
        run: The ID of the run.
        n: The number of the task.
        run_dir: The run directory.
    """

    def __init__(self, work_dir: Path, run: RunId, n: int, run_dir: Path) -> None:
        self._work_dir, self._run_dir = work_dir, run_dir
        self._directory = get_placeholder_dir(work_dir, run)
        self._record = self._directory.with_name(f"{n}.temporary")

    def load(self) -> list[JobFile] | None:
        """Return the task's deleted files, or None if it has no record. Paths that others now own are omitted."""
        try:
            entries, fingerprints = json.loads(read_regular_file(self._record, _MAX_RECORD_BYTES))
            owned = [name for name, old in fingerprints.items() if compute_fingerprint(self._directory, name) == old]
            return _select_below(starmap(JobFile, entries), owned)
        except (OSError, ValueError, TypeError, AttributeError):
            return None

    def save(self, files: Sequence[JobFile]) -> None:
        """Write placeholders for files with digests, and delete whatever the run directory has at their paths."""
        names = list_top_level(files)
        self._directory.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        self.discard_placeholders(names)
        for file in files:
            if file.kind != "file":
                create_entry(self._directory, file)
                continue
            content = encode_placeholder(file)
            with open_parent(self._directory, file.name, create=True) as parent_fd:
                # Written elsewhere first, because a partial file in the directory would look like a placeholder.
                with open_directory(self._directory.parent) as dir_fd:
                    write_atomically(dir_fd, pending := f"{self._record.name}.new", content, sync=len(files) == 1)
                os.rename(self._record.with_name(pending), PurePosixPath(file.name).name, dst_dir_fd=parent_fd)
        record = [files, {name: compute_fingerprint(self._directory, name) for name in names}]
        with open_directory(self._record.parent) as dir_fd:
            write_atomically(dir_fd, self._record.name, json.dumps(record).encode(), sync=True)
        self.delete_files(names)

    def delete_files(self, names: Sequence[str]) -> None:
        """Delete files and directories from the run directory, and free their space."""
        if (self._run_dir / DOWNLOADS_DIR).exists():  # These records keep the copies on remote targets.
            for top in (self._run_dir / name for name in names):
                for path in (top, *top.rglob("*")):
                    with suppress(OSError):
                        get_download_record(self._run_dir, path.lstat()).unlink()
        self._move_to_trash(self._run_dir, names)
        empty_trash(self._work_dir, lambda: None)

    def put_back(self, files_dir: Path, names: Iterable[str]) -> None:
        """Move files that were created again into the run directory, unless they have already moved."""
        for name in names:
            if os.path.lexists(files_dir / name):
                self._move_to_trash(self._run_dir, [name])
                with open_parent(self._run_dir, name, create=True) as parent_fd:
                    os.rename(files_dir / name, PurePosixPath(name).name, dst_dir_fd=parent_fd)

    def forget(self) -> None:
        """Remove the placeholders and any files that were created again, because the task's outputs are outdated."""
        if (files := self.load()) is not None:
            self._move_to_trash(self._run_dir, names := list_top_level(files))
            self.discard_placeholders(names)
            self._record.unlink(missing_ok=True)
            for name in names:
                with suppress(OSError):  # A directory that is not empty still has other placeholders.
                    for parent in PurePosixPath(name).parents[:-1]:
                        (self._directory / parent).rmdir()

    def discard_placeholders(self, names: Iterable[str]) -> None:
        """Remove the placeholders of any task at and below some paths, which are getting new contents."""
        if self._directory.exists():
            self._move_to_trash(self._directory, names)

    def _move_to_trash(self, directory: Path, names: Iterable[str]) -> None:
        self._work_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
        for name in names:
            with suppress(FileNotFoundError, NotADirectoryError), open_parent(directory, name) as parent_fd:
                lock_remote_link(parent_fd, PurePosixPath(name).name)
                os.rename(PurePosixPath(name).name, self._work_dir / generate_trash_name(), src_dir_fd=parent_fd)


def _select_below(files: Iterable[JobFile], names: Iterable[str]) -> list[JobFile]:
    roots = {*map(PurePosixPath, names)}
    return [file for file in files if not roots.isdisjoint((path := PurePosixPath(file.name), *path.parents))]
