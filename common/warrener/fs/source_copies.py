"""Tracks the files in a run directory that must not be taken for the results of its tasks.

A job that declares no files works in the run directory, so the files of the workflow's directory that it names are
copied there. Such a copy must never hide a later version of its original. A marker, whose name is derived from the
copy's path, inode, size and modification time, identifies it. It therefore stops being a copy when a job modifies it.

A job can also modify a large file in the run directory through a symlink. The same kind of marker then records that the
file is damaged, until the task that produced it replaces it.
"""

from __future__ import annotations

import hashlib
import os
from contextlib import suppress
from pathlib import Path, PurePosixPath

from warrener.fs.job_files import collect_files, open_parent
from warrener.fs.safe_io import read_regular_file, write_atomically

MARKERS_DIR = ".warrener-markers"
_MAX_MARKER_BYTES = 8192


def is_source_copy(run_dir: Path, name: str) -> bool:
    """Return whether a path in a run directory is an unmodified copy of, or a link to, a source file."""
    return get_source_version(run_dir, name) is not None


def get_source_version(run_dir: Path, name: str) -> str | None:
    """Return the version that was given to `install_source_copy`, or None if the path is not such a copy."""
    try:
        marker = _get_marker("copy", name, (run_dir / name).lstat())
        return read_regular_file(run_dir / marker, _MAX_MARKER_BYTES).decode(errors="replace")
    except OSError:
        return None


def install_source_copy(copy: Path, run_dir: Path, name: str, version: str = "") -> None:
    """Move a copy of a source file into a run directory, unless a task has written a file of that name.

    Args:
        copy: The file or symlink to move. It must be on the same file system.
        run_dir: The run directory.
        name: The path in the run directory.
        version: Any text that identifies the state of the original.
    """
    if os.path.lexists(run_dir / name) and not is_source_copy(run_dir, name):
        return
    _write_marker(run_dir, _get_marker("copy", name, copy.lstat()), version)
    with open_parent(run_dir, name, create=True) as parent_fd:
        os.rename(copy, PurePosixPath(name).name, dst_dir_fd=parent_fd)


def install_source_copies(directory: Path, run_dir: Path) -> None:
    """Move all files in a directory, if it exists, into a run directory with `install_source_copy`."""
    for file in collect_files(directory, ["*", ".*"]).values():
        if file.kind == "file":
            install_source_copy(directory / file.name, run_dir, file.name)


def mark_damaged(run_dir: Path, name: str) -> None:
    """Record that a job has modified a file in the run directory which it should only have read."""
    with suppress(OSError):
        _write_marker(run_dir, _get_marker("damaged", name, (run_dir / name).lstat()), "")


def is_damaged(run_dir: Path, name: str) -> bool:
    """Return whether `mark_damaged` was called for the current version of a file."""
    return os.path.lexists(run_dir / _get_marker("damaged", name, (run_dir / name).lstat()))


def has_markers(run_dir: Path) -> bool:
    """Return whether any file in a run directory may be a copy or damaged. Most run directories have neither."""
    return os.path.lexists(run_dir / MARKERS_DIR)


def _get_marker(kind: str, name: str, stats: os.stat_result) -> str:
    identity = ascii((name, stats.st_ino, stats.st_size, stats.st_mtime_ns))
    return f"{MARKERS_DIR}/{kind}-{hashlib.sha256(identity.encode()).hexdigest()}"


def _write_marker(run_dir: Path, marker: str, text: str) -> None:
    with open_parent(run_dir, marker, create=True) as parent_fd:
        write_atomically(parent_fd, PurePosixPath(marker).name, text.encode())
