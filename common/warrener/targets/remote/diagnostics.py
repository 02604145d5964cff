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

from warrener.targets.batch.base import BatchCommand, CommandResult
from warrener.targets.batch.command_runner import LocalCommandRunner
from warrener.targets.failover import FailoverLeaseDirectory
from warrener.targets.remote.rpc_server import serve_rpc


class HostDiagnostics(NamedTuple):
    """The account at the host of the jobs, and their folder. `free_files`: None where files are not counted."""

    user: str
    uid: int
    python: str
    now_s: float
    free_bytes: int
    free_files: int | None
    has_links: bool
    is_private: bool


def main(options: dict[str, Any]) -> None:
    """Serve on the standard streams. `said` tells the folder."""
    serve_rpc(HostInspector(Path(options["root"])))


class HostInspector:
    """The questions about a host whose jobs have this folder. All may raise OSError."""

    def __init__(self, root: Path) -> None:
        self._root = root

    async def inspect_host(self) -> HostDiagnostics:
        return _inspect_directory(
            next(directory for directory in (self._root, *self._root.parents) if directory.exists())
        )

    async def run(self, argv: Sequence[str], within_s: float) -> CommandResult:
        """Run a command as those of the batch system are run."""
        return await LocalCommandRunner().run(BatchCommand(argv, lambda result: result, timeout_s=within_s))

    async def read_active_record(self, worker: str) -> Any:
        """Return the last words of a keeper."""
        return await FailoverLeaseDirectory(self._root / "keepers" / worker).read_active_record("")


def _inspect_directory(directory: Path) -> HostDiagnostics:
    disk = os.statvfs(directory)
    is_private = any(not ancestor.stat().st_mode & 0o011 for ancestor in (directory, *directory.parents))
    return HostDiagnostics(
        getpass.getuser(), os.getuid(), platform.python_version(), time.time(), disk.f_bavail * disk.f_frsize,
        disk.f_favail if disk.f_files else None, _supports_hard_links(directory), is_private,
    )  # fmt: skip


def _supports_hard_links(directory: Path) -> bool:
    """Tell whether hard links can be made in a folder; raises OSError if nothing can be written there."""
    with tempfile.TemporaryDirectory(dir=directory) as temp_dir:
        Path(temp_dir, "one").write_bytes(b"\n")
        try:
            Path(temp_dir, "other").hardlink_to(Path(temp_dir, "one"))
        except OSError:
            return False
    return True
