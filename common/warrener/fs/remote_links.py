"""The symlinks that stand in a run directory for files that are kept on a remote target.

A *remote link* is a dangling symlink whose text describes the file. No program can read it or write through it, so
code that is unaware of it fails instead of using wrong data. It is committed, rolled back and removed by the same
renames as any other output. `remote_files.py` explains how its content is kept and downloaded.

A download replaces the link with the file. That must not count as a modification of the output, so the link stays in
`<run directory>/.warrener-downloads/`, under a name made from the file's status, and lends the file its identity.
"""

from __future__ import annotations

import fcntl
import os
import re
import stat
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

DOWNLOADS_DIR = ".warrener-downloads"
_PATTERN = re.compile(r"not-downloaded-from:(\w[\w.-]{0,99})/([0-9a-f]{64})/([0-9a-z-]{1,64})/(\d{1,18})/([0-7]{3})")


class RemoteLink(NamedTuple):
    """The content of a remote link.

    Attributes:
        store: Names the host, account and directory that keep the file.
        sha256: The file's digest.
        token: The name under which the host keeps the file for this link.
        size_bytes: The file's size.
        mode: The file's permissions.
    """

    store: str
    sha256: str
    token: str
    size_bytes: int
    mode: int

    def __str__(self) -> str:
        return f"not-downloaded-from:{self.store}/{self.sha256}/{self.token}/{self.size_bytes}/{self.mode:03o}"


def parse_remote_link(text: str) -> RemoteLink | None:
    """Parse the text of a symlink, or return None if it is an ordinary one."""
    found = _PATTERN.fullmatch(text)
    return RemoteLink(found[1], found[2], found[3], int(found[4]), int(found[5], 8)) if found else None


def read_remote_link(path: Path | str, dir_fd: int | None = None) -> RemoteLink | None:
    """Return the remote link at a path, or None if there is nothing or something else."""
    try:
        return parse_remote_link(os.readlink(path, dir_fd=dir_fd))
    except (OSError, ValueError):
        return None


def lock_remote_link(dir_fd: int, name: str) -> None:
    """If an entry is a remote link, prevent a download from replacing it until `dir_fd` is closed."""
    if read_remote_link(name, dir_fd) is not None:
        with suppress(OSError):  # Some file systems do not support locks.
            fcntl.flock(dir_fd, fcntl.LOCK_EX)


def get_download_record(run_dir: Path, stats: os.stat_result) -> Path:
    """Return where the link is that a downloaded file with this status has replaced."""
    return run_dir / DOWNLOADS_DIR / f"{stats.st_ino}-{stats.st_size}-{stats.st_mtime_ns}"


def get_file_identity(run_dir: Path, stats: os.stat_result) -> str:
    """Return text that changes when a run's file or remote link is modified or replaced, except by its download."""
    if stat.S_ISREG(stats.st_mode):
        with suppress(OSError):
            stats = get_download_record(run_dir, stats).lstat()
    return f"{stats.st_ino} {stats.st_size} {stats.st_mtime_ns}"
