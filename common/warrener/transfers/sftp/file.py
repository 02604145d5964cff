"""A file on an SSH host that is read or written to its end, though its connection is cut meanwhile."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

import structlog

from warrener.errors import Cause, TaskFailed, Unavailable
from warrener.ssh.hosts import Host, SshHosts
from warrener.transfer import PAUSES_S
from warrener.transfers.arrival import PIECE_BYTES

if TYPE_CHECKING:
    import asyncssh

log = structlog.get_logger(__name__)

T = TypeVar("T")
_PIECE_WITHIN_S = 600.0


def cuts() -> tuple[type[Exception], ...]:
    """Return the errors that say that a connection was cut."""
    import asyncssh

    return (
        ConnectionError, asyncssh.ConnectionLost, asyncssh.SFTPConnectionLost, asyncssh.SFTPNoConnection,
        asyncssh.ChannelOpenError,
    )  # fmt: skip


class SftpFile:
    """A file by its host and path.

    `about`: what was known of it before; another one of its name is not read. `goes_on`: it is there, to be written on.
    """

    def __init__(
        self, hosts: SshHosts, host: Host, path: str, about: asyncssh.SFTPAttrs | None = None, *, goes_on: bool = False
    ) -> None:
        self._hosts, self._host, self._path, self._about = hosts, host, path, about
        self._file: Any = None
        self._is_made = goes_on

    async def close(self) -> None:
        """Close it; after a cut there is nothing to close."""
        import asyncssh

        file, self._file = self._file, None
        if file is not None:
            try:
                async with asyncio.timeout(_PIECE_WITHIN_S):
                    await file.close()
            except (ConnectionError, asyncssh.Error, TimeoutError) as error:
                raise Unavailable("its connection was cut at the last moment") from error

    async def pieces(self, at: int) -> AsyncIterator[bytes]:
        """Read it from a byte to its end, or to the end that it had when it was looked at."""
        end = None if self._about is None else self._about.size
        while (end is None or at < end) and (piece := await self._persist(partial(_read, at, end))):
            at += len(piece)
            yield piece

    async def write(self, at: int, piece: bytes) -> None:
        """Write a piece at its place."""
        await self._persist(lambda file: file.write(piece, at))

    async def sync(self) -> None:
        """Let the host write it to its disk, if it can."""
        import asyncssh

        with suppress(asyncssh.SFTPOpUnsupported):
            await self._persist(lambda file: file.fsync())

    async def _persist(self, act: Callable[[Any], Awaitable[T]]) -> T:
        """Act on the open file; after a cut, open it again and repeat that."""
        away: tuple[type[Exception], ...] = (*cuts(), Unavailable)
        for pause_s in (*PAUSES_S, None):
            try:
                async with asyncio.timeout(_PIECE_WITHIN_S):
                    if self._file is None:
                        self._file = await self._opened()
                    return await act(self._file)
            except away as error:
                self._file = None
                if pause_s is None:
                    raise
                log.info("a file waits for its SSH host", path=self._path, host=self._host[0], reason=str(error))
                await asyncio.sleep(pause_s)
        raise AssertionError("the last one raises")

    async def _opened(self) -> Any:
        session = await self._hosts.sftp(self._host)
        if self._about is not None:
            now = await session.stat(self._path)
            if (now.size, now.mtime) != (self._about.size, self._about.mtime):
                raise TaskFailed(Cause.STAGE, f"{self._path} on {self._host[0]} has changed while it was read")
            return await session.open(self._path, "rb", encoding=None)
        file = await session.open(self._path, "r+b" if self._is_made else "wb", encoding=None)
        self._is_made = True  # not before: the connection may be cut while the file is made
        return file


async def _read(at: int, end: int | None, file: Any) -> bytes:
    """Read a piece. All parts of it are asked for at once, and behind the end in vain; a part that is missing shows."""
    size_bytes = PIECE_BYTES if end is None else min(PIECE_BYTES, end - at)
    parts = {start: part async for start, part in await file.read_parallel(size_bytes, at)}
    return b"".join(parts[start] for start in sorted(parts))
