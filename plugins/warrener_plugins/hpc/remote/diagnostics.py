"""Inspects a job host for an administrator. Over SSH this runs as a separate helper, and it leaves no files behind."""

from __future__ import annotations

import getpass
import os
import platform
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

from warrener.targets.failover import FailoverLeaseDirectory
from warrener_plugins.hpc.batch.base import BatchCommand, CommandResult
from warrener_plugins.hpc.batch.command_runner import LocalCommandRunner
from warrener_plugins.hpc.remote.rpc_server import serve_rpc


class HostDiagnostics(NamedTuple):
    """Facts about the account and the job directory on a host. `free_files` is `None` if inodes are not counted."""

    user: str
    uid: int
    python: str
    now_s: float
    free_bytes: int
    free_files: int | None
    has_links: bool
    is_private: bool


def main(options: dict[str, Any]) -> None:
    """Serve requests on the standard streams. `options["root"]` is the job directory."""
    serve_rpc(HostInspector(Path(options["root"])))


class HostInspector:
    """Answers diagnostic requests about a host whose jobs use the directory `root`. All methods may raise `OSError`."""

    def __init__(self, root: Path) -> None:
        self._root = root

    async def inspect_host(self) -> HostDiagnostics:
        return _inspect_directory(
            next(directory for directory in (self._root, *self._root.parents) if directory.exists())
        )

    async def run(self, argv: Sequence[str], within_s: float) -> CommandResult:
        """Run a command in the same way as the batch system's commands are run."""
        return await LocalCommandRunner().run(BatchCommand(argv, lambda result: result, timeout_s=within_s))

    async def read_active_record(self, worker: str) -> Any:
        """Return the failover record of the active worker with this name."""
        return await FailoverLeaseDirectory(self._root / "failover" / worker).read_active_record("")


def _inspect_directory(directory: Path) -> HostDiagnostics:
    disk = os.statvfs(directory)
    is_private = any(not ancestor.stat().st_mode & 0o011 for ancestor in (directory, *directory.parents))
    return HostDiagnostics(
        getpass.getuser(), os.getuid(), platform.python_version(), time.time(), disk.f_bavail * disk.f_frsize,
        disk.f_favail if disk.f_files else None, _supports_hard_links(directory), is_private,
    )  # fmt: skip


def _supports_hard_links(directory: Path) -> bool:
    """Return whether a directory supports hard links. Raises `OSError` if it is not writable."""
    with tempfile.TemporaryDirectory(dir=directory) as temp_dir:
        Path(temp_dir, "one").write_bytes(b"\n")
        try:
            Path(temp_dir, "other").hardlink_to(Path(temp_dir, "one"))
        except OSError:
            return False
    return True
