"""Inspects a job host for an administrator. Over SSH this runs as a separate helper, and it leaves no files behind."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any

from warrener.targets.active_worker_lease import FailoverLeaseDirectory
from warrener.targets.host_checks import HostCommandResult, HostDiagnostics, inspect_host
from warrener_plugins.hpc.batch.base import BatchSystemCommand
from warrener_plugins.hpc.batch.command_runner import LocalBatchCommandRunner
from warrener_plugins.hpc.remote.rpc_server import serve_rpc


def main(options: dict[str, Any]) -> None:
    """Serve requests on the standard streams. `options["root"]` is the job directory."""
    serve_rpc(HostInspector(Path(options["root"])))


class HostInspector:
    """Answers diagnostic requests about a host whose jobs use the directory `root`. All methods may raise `OSError`."""

    def __init__(self, root: Path) -> None:
        self._root = root

    async def get_root(self) -> str:
        return str(self._root)

    async def inspect_host(self) -> HostDiagnostics:
        return inspect_host(self._root)

    async def run(self, argv: Sequence[str], timeout_s: float) -> HostCommandResult:
        """Run a command in the same way as the batch system's commands are run."""
        return await LocalBatchCommandRunner().run(BatchSystemCommand(argv, lambda result: result, timeout_s=timeout_s))

    async def read_active_record(self, worker: str) -> Any:
        """Return the record that says which of the worker processes with this name currently monitors the jobs."""
        return await FailoverLeaseDirectory(self._root / "failover" / worker).read_active_record("")
