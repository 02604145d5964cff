"""Query a target's host through the same interface, whether it is the local host or an SSH host."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final, TypeVar

from pydantic import TypeAdapter

from warrener.core.errors import UnavailableError
from warrener.targets.base import FailoverHeartbeatRecord
from warrener.targets.host_checks import HostCommandResult, HostDiagnostics
from warrener.targets.provider import CHECK_TIMEOUT_S
from warrener_plugins.hpc.batch.system import BatchSystem
from warrener_plugins.hpc.remote.diagnostics import HostInspector
from warrener_plugins.hpc.remote.rpc_channel import RemoteHelperRpcChannel, translate_protocol_errors

T = TypeVar("T")
_REPLY_TIMEOUT_S: Final = CHECK_TIMEOUT_S + 5


class TargetProbe:
    """Runs diagnostic queries on the host that runs a target's jobs: remotely over `channel`, or locally without one.

    Local commands get the environment that `system` needs. Every query can raise `UnavailableError` or `OSError`.
    """

    def __init__(
        self, root: Path, channel: RemoteHelperRpcChannel | None = None, *, system: type[BatchSystem] | None = None
    ) -> None:
        self._inspector = HostInspector(root, system)
        self.channel = channel

    async def get_root(self) -> str:
        """Return the absolute path of the job directory. Unlike `get_host_facts`, this works on a full disk."""
        return await self._call(str, "get_root")

    async def get_host_facts(self) -> HostDiagnostics:
        return await self._call(HostDiagnostics, "inspect_host")

    async def read_active_record(self, worker: str) -> FailoverHeartbeatRecord:
        return await self._call(FailoverHeartbeatRecord, "read_active_record", worker=worker)

    async def run(self, argv: Sequence[str], stdin: str = "") -> HostCommandResult:
        return await self._call(HostCommandResult, "run", argv=argv, stdin=stdin, timeout_s=CHECK_TIMEOUT_S)

    def close(self) -> None:
        if self.channel is not None:
            self.channel.close()

    async def _call(self, result_type: type[T], method: str, **arguments: Any) -> T:
        pending = (
            self.channel.call(method, **arguments) if self.channel else getattr(self._inspector, method)(**arguments)
        )
        try:
            result = await asyncio.wait_for(pending, _REPLY_TIMEOUT_S)
        except TimeoutError:
            raise UnavailableError(f"the host did not respond within {_REPLY_TIMEOUT_S:g} s") from None
        with translate_protocol_errors():
            return TypeAdapter(result_type).validate_python(result)
