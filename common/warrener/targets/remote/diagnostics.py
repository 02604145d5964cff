"""A look at the host of the jobs, for an admin. Behind SSH it is a program of its own; it leaves nothing behind."""

from __future__ import annotations

import getpass
import os
import platform
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

from warrener.targets.batch.base import Answer, Question
from warrener.targets.batch.command_runner import Here
from warrener.targets.failover import KeeperFolder
from warrener.targets.remote.rpc_server import answer_by


class HostFacts(NamedTuple):
    """The account at the host of the jobs, and their folder. `free_files`: None where files are not counted."""

    user: str
    uid: int
    python: str
    now_s: float
    free_bytes: int
    free_files: int | None
    has_links: bool
    is_private: bool


def main(said: dict[str, Any]) -> None:
    """Serve on the standard streams. `said` tells the folder."""
    answer_by(Survey(Path(said["root"])))


class Survey:
    """The questions about a host whose jobs have this folder. All may raise OSError."""

    def __init__(self, root: Path) -> None:
        self._root = root

    async def facts(self) -> HostFacts:
        return _facts(next(folder for folder in (self._root, *self._root.parents) if folder.exists()))

    async def run(self, argv: Sequence[str], within_s: float) -> Answer:
        """Run a command as those of the batch system are run."""
        return await Here().ask(Question(argv, lambda answer: answer, within_s=within_s))

    async def keeper(self, worker: str) -> Any:
        """Return the last words of a keeper."""
        return await KeeperFolder(self._root / "keepers" / worker).hear("")


def _facts(folder: Path) -> HostFacts:
    disk = os.statvfs(folder)
    is_private = any(not one.stat().st_mode & 0o011 for one in (folder, *folder.parents))
    return HostFacts(
        getpass.getuser(), os.getuid(), platform.python_version(), time.time(), disk.f_bavail * disk.f_frsize,
        disk.f_favail if disk.f_files else None, _has_links(folder), is_private,
    )  # fmt: skip


def _has_links(folder: Path) -> bool:
    """Tell whether hard links can be made in a folder; raises OSError if nothing can be written there."""
    with tempfile.TemporaryDirectory(dir=folder) as tried:
        Path(tried, "one").write_bytes(b"\n")
        try:
            Path(tried, "other").hardlink_to(Path(tried, "one"))
        except OSError:
            return False
    return True
