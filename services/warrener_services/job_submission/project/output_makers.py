"""Records which job has made each output in the workflow's directory, so that the user's own files can be told apart.

    <project>/.warrener/outputs/made/<hash of the path>    a symbolic link whose text is the file's `Maker`

A link is written in one step and takes no block of the disk. A record counts only while the file is as the job has left
it. A lost record thus makes a file the user's, which is never deleted.
"""

from __future__ import annotations

import hashlib
import json
import os
import stat
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from warrener.files.delivery import STATE_DIR_NAME

OUTPUTS_DIR = f"{STATE_DIR_NAME}/outputs"


class Maker(NamedTuple):
    """The job that has written a file.

    Attributes:
        task: The name of its workflow, a slash, and the name of its task or item.
        run: The ID of its run.
        has_failed: Whether it has failed, so that the file may be incomplete.
    """

    task: str
    run: str
    has_failed: bool = False

    def is_sibling(self, other: Maker) -> bool:
        """Return whether both are different items of one map."""
        return self.task != other.task and self.task.partition("[")[0] == other.task.partition("[")[0]


USER = Maker("", "")
"""The maker of a directory that the user has created for a job, which may therefore rely on it."""


def get_version(stats: os.stat_result) -> str:
    """Return a text that changes when a file is written or replaced, but not when it is moved and put back."""
    return "directory" if stat.S_ISDIR(stats.st_mode) else f"{stats.st_ino} {stats.st_size} {stats.st_mtime_ns}"


def hash_name(name: str) -> str:
    """Return a short file name that stands for any text."""
    return hashlib.sha256(os.fsencode(name)).hexdigest()[:32]


class OutputMakers:
    """The records of one project. All methods block on disk I/O."""

    def __init__(self, project_dir: Path) -> None:
        self._directory = f"{project_dir}/{OUTPUTS_DIR}/made"

    def find(self, name: str, version: str) -> Maker | None:
        """Return who has made this version of a file, if that is known."""
        with suppress(OSError, ValueError, TypeError):
            recorded, *fields = json.loads(os.readlink(self._locate(name)))  # noqa: PTH115 - it is not a path
            return Maker(*fields) if recorded == version else None
        return None

    def record(self, name: str, version: str, maker: Maker) -> None:
        """Record who has made a version of a file. A file system without symbolic links keeps no records."""
        self.forget(name)
        with suppress(OSError):
            Path(self._locate(name)).symlink_to(json.dumps([version, *maker], separators=(",", ":")))

    def forget(self, name: str) -> None:
        with suppress(OSError):
            Path(self._locate(name)).unlink()

    def _locate(self, name: str) -> str:
        return f"{self._directory}/{hash_name(name)}"
