"""Runs AsyncSSH's SFTP client on a session of the OpenSSH client. Import this lazily, as AsyncSSH loads slowly."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from inspect import iscoroutinefunction
from typing import Any, Final

import asyncssh
from asyncssh.logging import logger
from asyncssh.sftp import start_sftp_client

from warrener.core.errors import UnavailableError
from warrener.ssh.client import LOGIN_TIMEOUT_S
from warrener.ssh.session import SshSession

_REQUEST_TIMEOUT_S = 300.0
"""The timeout for one SFTP request. A host's disk may hang while its connection stays alive."""
_VERSION: Final = 3
_VERSION_REPLY: Final = b"\x02" + _VERSION.to_bytes(4)
"""What follows the four length bytes of the server's first packet (draft-ietf-secsh-filexfer-02, section 4)."""


class SftpSession:
    """Offers the methods of `asyncssh.SFTPClient`. A request that takes too long ends it, and raises `TimeoutError`."""

    def __init__(self, session: SshSession) -> None:
        self._session = session
        self._streams = _SessionAdapter(session)
        self._client: asyncssh.SFTPClient | None = None

    @property
    def is_closed(self) -> bool:
        return self._streams.is_closed

    async def start(self, host: str) -> None:
        """Negotiate the protocol. Raises `UnavailableError` on failure."""
        streams: Any = self._streams
        try:
            async with asyncio.timeout(LOGIN_TIMEOUT_S):
                self._client = await start_sftp_client(
                    streams, asyncio.get_running_loop(), "replace", streams, streams, "utf-8", "strict", _VERSION
                )
        except (asyncssh.Error, OSError, asyncio.LimitOverrunError) as error:
            await self._session.wait()
            raise UnavailableError(
                f"cannot open an SFTP session on {host}: {self._session.error_output}; "
                "if the host has no SFTP server, use scp: URLs"
            ) from error
        finally:
            if self._client is None:
                await self.close()

    async def close(self) -> None:
        """End the session. Pending requests fail."""
        self._streams.close()
        await asyncio.gather(*self._streams.tasks, return_exceptions=True)

    def __getattr__(self, name: str) -> Any:
        attribute = getattr(self._client, name)
        if not iscoroutinefunction(attribute):
            return attribute

        async def call_with_timeout(*args: Any, **kwargs: Any) -> Any:
            try:
                async with asyncio.timeout(_REQUEST_TIMEOUT_S):
                    return await attribute(*args, **kwargs)
            except TimeoutError:
                await self.close()
                raise

        return call_with_timeout


class _SessionAdapter:
    """Provides what AsyncSSH's SFTP client uses of its own connection, channel, reader and writer."""

    def __init__(self, session: SshSession) -> None:
        self._session = session
        self._first_bytes: bytes | None = None
        self.channel = self
        self.logger = logger
        self.is_closed = False
        self.tasks: list[asyncio.Task[None]] = []

    async def readexactly(self, size: int) -> bytes:
        if self._first_bytes is None:  # Skip the output of the account's shell startup files.
            self._first_bytes = (await self._session.stdout.readuntil(_VERSION_REPLY))[-len(_VERSION_REPLY) - 4 :]
        start = self._first_bytes[:size]
        self._first_bytes = self._first_bytes[size:]
        return start + await self._session.stdout.readexactly(size - len(start))

    def write(self, data: bytes) -> None:
        try:
            self._session.write(data)
        except BrokenPipeError:
            self.close()  # The reader then fails all pending requests.

    def is_closing(self) -> bool:
        return self.is_closed

    def close(self) -> None:
        self.is_closed = True
        self._session.close()

    def create_task(self, coroutine: Coroutine[Any, Any, None], _logger: object) -> None:
        self.tasks.append(asyncio.create_task(coroutine))

    def get_extra_info(self, _name: str, default: object = None) -> object:
        return default
