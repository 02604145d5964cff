"""Inspects a job host for an administrator. Over SSH this runs as a separate helper, and it leaves no files behind."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any

from warrener.targets.active_worker_lease import FailoverLeaseDirectory
from warrener.targets.host_checks import HostCommandResult, HostDiagnostics, get_base_env, inspect_host, run_command
from warrener_plugins.hpc.batch.adapter_code import unpack_adapter
from warrener_plugins.hpc.batch.system import BatchSystem
from warrener_plugins.hpc.remote.rpc_server import serve_rpc


def main(options: dict[str, Any]) -> None:
    """Serve requests on the standard streams. `options["root"]` is the job directory."""
    packed = options.get("batch_system")
    serve_rpc(HostInspector(Path(options["root"]), unpack_adapter(packed) if packed else None))


class HostInspector:
    """Answers diagnostic requests about a host whose jobs use the directory `root`. All methods may raise `OSError`."""

    def __init__(self, root: Path, system: type[BatchSystem] | None = None) -> None:
        self._root = root
        self._system = system

    async def get_root(self) -> str:
        return str(self._root)

    async def inspect_host(self) -> HostDiagnostics:
        return inspect_host(self._root)

    async def run(self, argv: Sequence[str], stdin: str, timeout_s: float) -> HostCommandResult:
        """Run a command in the same way as the batch system's commands are run, if there is one."""
        env = get_base_env(inherit_all=True)
        return await run_command(argv, self._system.prepare_env(env) if self._system else env, timeout_s, stdin)

    async def read_active_record(self, worker: str) -> Any:
        """Return the record that says which of the worker processes with this name currently monitors the jobs."""
        return await FailoverLeaseDirectory(self._root / "failover" / worker).read_active_record("")
