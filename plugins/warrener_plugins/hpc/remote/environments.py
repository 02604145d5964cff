"""Connects the attempts of an `env_setup` worker to `environment_server` on an SSH host."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from itertools import count
from typing import Any

from warrener.core.errors import UnavailableError
from warrener.targets.environments.host import AgentCall
from warrener_plugins.hpc.remote.rpc_channel import ChannelFactory, RemoteHelperRpcChannel

_CLOSE_TIMEOUT_S = 30.0


class RemoteEnvironmentAgents:
    """Opens agents on one shared channel, because hosts limit their sessions. The channel is closed while unused."""

    def __init__(self, connect: ChannelFactory) -> None:
        self._connect = connect
        self._connecting = asyncio.Lock()
        self._channel: RemoteHelperRpcChannel | None = None
        self._sessions = count()
        self._users = 0

    @asynccontextmanager
    async def open(self) -> AsyncIterator[AgentCall]:
        """Yield the function that calls a new agent. Raise `UnavailableError` if the host cannot be reached."""
        async with self._connecting:
            if self._channel is not None and self._channel.is_closed:
                self._close_channel()
            channel = self._channel = self._channel or await self._connect()
        session = next(self._sessions)

        async def call(operation: str, /, **params: Any) -> Any:
            return await channel.call("call_agent", session=session, operation=operation, **params)

        self._users += 1
        try:
            yield call
        finally:
            try:
                with suppress(UnavailableError, TimeoutError):
                    await asyncio.wait_for(channel.call("close_agent", session=session), _CLOSE_TIMEOUT_S)
            finally:
                self._users -= 1
                if not self._users:
                    self._close_channel()

    def _close_channel(self) -> None:
        if self._channel is not None:
            self._channel.close()
            self._channel = None
