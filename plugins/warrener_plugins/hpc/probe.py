"""Query a target's host through the same interface, whether it is the local host or an SSH host."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any, Final, TypeVar

from pydantic import TypeAdapter

from warrener.core.errors import UnavailableError
from warrener.scheduling.alerts import to_single_line
from warrener.targets.base import ActiveWorkerRecord
from warrener_plugins.hpc.batch.base import CommandResult
from warrener_plugins.hpc.remote.channel import RpcChannel, translate_protocol_errors
from warrener_plugins.hpc.remote.diagnostics import HostDiagnostics, HostInspector
from warrener_services.job_submission.factory import TargetFactory

T = TypeVar("T")
PROBE_MODULE: Final = HostInspector.__module__
"""The module that must run at the remote end of a probe's channel."""
_COMMAND_TIMEOUT_S: Final = 20.0
_REPLY_TIMEOUT_S: Final = 25.0
_MAX_MESSAGE_CHARS: Final = 200


class TargetProbe:
    """Queries a remote host through an RPC channel, or the local host if there is no channel.

    Every query can raise `UnavailableError` or `OSError`.
    """

    def __init__(self, place: TargetFactory, channel: RpcChannel | None) -> None:
        self.place, self._channel = place, channel

    async def get_host_facts(self) -> HostDiagnostics:
        return await self._call(HostDiagnostics, "inspect_host")

    async def get_active_worker_lease(self) -> ActiveWorkerRecord:
        return await self._call(ActiveWorkerRecord, "read_active_record", worker=self.place.worker)

    async def run(self, argv: Sequence[str]) -> CommandResult:
        return await self._call(CommandResult, "run", argv=argv, within_s=_COMMAND_TIMEOUT_S)

    def close(self) -> None:
        if self._channel is not None:
            self._channel.close()

    async def _call(self, result_type: type[T], method: str, **arguments: Any) -> T:
        pending = (
            self._channel.call(method, **arguments)
            if self._channel
            else getattr(HostInspector(self.place.site.root), method)(**arguments)
        )
        try:
            result = await asyncio.wait_for(pending, _REPLY_TIMEOUT_S)
        except TimeoutError:
            raise UnavailableError(f"the host did not respond within {_REPLY_TIMEOUT_S:g} s") from None
        with translate_protocol_errors():
            return TypeAdapter(result_type).validate_python(result)


def format_command_error(result: CommandResult) -> str:
    """Describe in one line why a command failed."""
    if result.code is None:
        return f"no response within {_COMMAND_TIMEOUT_S:g} s"
    return to_single_line(result.stderr or result.stdout, _MAX_MESSAGE_CHARS) or f"exit code {result.code}"
