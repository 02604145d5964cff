"""A file on its way to an SSH host, under a name that nobody looks for.

A file on an SSH host that is read or written to its end, though its connection is cut meanwhile.

Programs that an SSH host runs for staging: checksums are computed there, so that no file has to travel for them.

Not every host lets us run programs, or has these: then all works without them. Names go to a program by its input, so
no shell reads them.
"""

from __future__ import annotations

import asyncio
import hashlib
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeVar

import structlog

from warrener.core.errors import Cause, TaskFailed, Unavailable, in_short
from warrener.fs.threads import in_thread
from warrener.ssh.connections import Host, SshHosts
from warrener.ssh.script_session import NOISE_BYTES, SUM_WITHIN_S
from warrener.transfers.base import PAUSES_S, Source, Transferred
from warrener.transfers.receiver import LASTING_BYTES, PIECE_BYTES, check
from warrener.transfers.sftp.direct_copy import DirectCopies
from warrener.transfers.sftp.locations import SftpPlace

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


_LINE: Final = re.compile(rb"(\\?)([0-9a-f]{64}) [ *](.+)")
_LONGEST_NAME: Final = 2
"""A character of a name has so many in the answer at most: backslashes are doubled."""
_SUM_BYTES: Final = 70
_PIECE_BYTES: Final = 64 * 1024


async def far_sums(hosts: SshHosts, host: Host, paths: Sequence[str]) -> Mapping[str, str]:
    """Return the SHA-256 of files by their whole paths, as the host tells them; missing files have none."""
    if not paths:
        return {}
    most_bytes = NOISE_BYTES + sum(_SUM_BYTES + _LONGEST_NAME * len(path.encode()) for path in paths)
    _, answer = await _run(hosts, host, "xargs -0 sha256sum", paths, most_bytes)
    return _read_programs(answer, {path.encode() for path in paths})


async def far_sync(hosts: SshHosts, host: Host, folder: str) -> bool:
    """Let the host write to its disk all that waits for that; return whether it has."""
    status, _ = await _run(hosts, host, "xargs -0 sync -f", [folder], NOISE_BYTES)
    return status == 0


async def _run(
    hosts: SshHosts, host: Host, command: str, paths: Sequence[str], most_bytes: int
) -> tuple[int | None, bytes]:
    """Run a command for these paths; return its status, if it has ended by itself, and what it has printed."""
    import asyncssh

    try:
        async with await hosts.begin(host, command) as process:
            process.stdin.write(b"".join(path.encode() + b"\0" for path in paths))
            process.stdin.write_eof()
            answer = await _printed(process, most_bytes)
    except (Unavailable, asyncssh.Error, OSError) as error:  # a time-out, too
        log.info("an SSH host does not run a program for us", host=host[0], program=command, reason=in_short(error))
        return None, b""
    return process.exit_status, answer


async def _printed(process: asyncssh.SSHClientProcess[bytes], most_bytes: int) -> bytes:
    """Return what a program prints until its end, or up to a bound."""
    answer = bytearray()
    while len(answer) <= most_bytes:
        async with asyncio.timeout(SUM_WITHIN_S):
            piece = await process.stdout.read(_PIECE_BYTES)
        if not piece:
            break
        answer += piece
    return bytes(answer)


def _read_programs(answer: bytes, names: set[bytes]) -> dict[str, str]:
    found: dict[str, str] = {}
    for line in answer.split(b"\n"):
        told = _LINE.fullmatch(line)
        if told is not None:
            name = told[3].replace(b"\\\\", b"\\") if told[1] else told[3]
            if name in names:
                found[name.decode()] = told[2].decode()
    return found


_COPIED_BYTES: Final = 64 * 1024 * 1024
"""How much a host copies by itself at a time; meanwhile it does nothing else for us."""
_DOUBTFUL_BYTES: Final = 8 * 1024 * 1024
"""The end of what was cut off comes once more: its pieces did not arrive in order."""


def lasts(source: Source) -> bool:
    """Tell whether a file is so large that the next transfer goes on where this one ends."""
    return source.seeks and (source.size_bytes or 0) >= LASTING_BYTES


class SftpArrival:
    """One file, to be written at a path of a host. If it is cut off, a large file stays for the next transfer.

    `hidden`: its folder will be synced as a whole.
    """

    def __init__(
        self, hosts: SshHosts, direct: DirectCopies, host: Host, source: Source, path: str, *, hidden: bool
    ) -> None:
        self._hosts, self._host, self._source, self._path, self._is_hidden = hosts, host, source, path, hidden
        self._direct = direct

    async def receive(self, place: str) -> Transferred:
        """Write all of it, and check its size; `place` is for people."""
        import asyncssh

        source = self._source
        try:
            size_bytes, digest = await self._copied_there() or await self._copied_directly() or await self._written()
            check(source, place, size_bytes, digest)
            await self._check_size(size_bytes, place)
        except BaseException as error:
            if not lasts(source) or isinstance(error, TaskFailed | asyncssh.SFTPFailure):
                await self._remove()
            raise
        return Transferred(place, size_bytes, digest)

    async def _written(self) -> tuple[int, str]:
        """Copy it through this process; return its size and digest."""
        start = await self._start()
        known = await self._known() if start else None
        at = start if known else 0
        file, digest = SftpFile(self._hosts, self._host, self._path, goes_on=start > 0), hashlib.sha256()
        try:
            async for piece in self._source.read(at):
                await in_thread(digest.update, piece)
                at += len(piece)
                if at > start:
                    new = piece[start - at :]
                    await file.write(at - len(new), new)
            if not (self._is_hidden and at):
                await file.sync()
        except BaseException:
            with suppress(Unavailable):
                await file.close()
            raise
        await file.close()
        return at, known or digest.hexdigest()

    async def _start(self) -> int:
        """Return how much is there from an earlier transfer, if the host can tell later whether it was right."""
        import asyncssh

        if not lasts(self._source):
            return 0
        session = await self._hosts.sftp(self._host)
        try:
            there_bytes = await session.getsize(self._path) or 0
        except asyncssh.SFTPNoSuchFile:
            return 0
        start = there_bytes - _DOUBTFUL_BYTES
        if start <= 0 or there_bytes > (self._source.size_bytes or 0):
            return 0
        return start if await far_sums(self._hosts, self._host, [self._path]) else 0

    async def _known(self) -> str | None:
        """Return the checksum of the source, if its host tells it: then its beginning need not be read again."""
        if self._source.sha256 is not None or self._source.at is None:
            return self._source.sha256
        host, path = self._source.at
        return (await far_sums(self._hosts, host, [path])).get(path)

    async def _copied_there(self) -> tuple[int, str] | None:
        """Let the host copy one of its own files; None if it is not one, or the host cannot."""
        source = self._source
        if source.at is None or source.at[0] != self._host:
            return None
        session = await self._hosts.sftp(self._host)
        known = await self._known() if session.supports_remote_copy else None
        if known is None:
            return None
        size_bytes = source.size_bytes or 0
        async with (
            session.open(source.at[1], "rb", encoding=None) as old,
            session.open(self._path, "wb", encoding=None) as new,
        ):
            for start in range(0, size_bytes, _COPIED_BYTES):
                await session.remote_copy(old, new, start, min(_COPIED_BYTES, size_bytes - start), start)
        return size_bytes, known

    async def _copied_directly(self) -> tuple[int, str] | None:
        """Let the host fetch a large file from another one; None if it may not, or cannot."""
        source, size_bytes = self._source, self._source.size_bytes or 0
        if source.at is None or not lasts(source):
            return None
        old, new = SftpPlace(*source.at[0], source.at[1]), SftpPlace(*self._host, self._path)
        if not self._direct.allows(old, new):
            return None
        if await self._start():
            reason = "an earlier transfer has brought its beginning"
        elif (known := await self._known()) is None:
            reason = f"{old.host} tells no checksum"
        else:
            try:
                await self._direct.copy(old, new, size_bytes, known)
            except Unavailable as error:
                reason = str(error)
                await self._remove()
            else:
                return size_bytes, known
        log.warning("a file goes through the worker", source=source.name, to=new.named, reason=reason)
        return None

    async def _check_size(self, size_bytes: int, place: str) -> None:
        import asyncssh

        session, changed_s = await self._hosts.sftp(self._host), self._source.changed_s
        about = asyncssh.SFTPAttrs(permissions=self._source.mode_elsewhere, atime=changed_s, mtime=changed_s)
        await session.setstat(self._path, about)
        there_bytes = await session.getsize(self._path)
        if there_bytes != size_bytes:
            raise TaskFailed(
                Cause.STAGE,
                f"cannot stage {self._source.name} to {place}: {there_bytes} of {size_bytes} bytes are there",
            )

    async def _remove(self) -> None:
        with suppress(Exception):
            await (await self._hosts.sftp(self._host)).remove(self._path)
