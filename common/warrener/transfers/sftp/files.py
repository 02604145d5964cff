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

from warrener.core.errors import FailureCause, TaskFailedError, UnavailableError, describe_error
from warrener.fs.threads import run_in_thread
from warrener.ssh.connections import SshConnectionPool, SshHost
from warrener.ssh.script_session import CHECKSUM_TIMEOUT_S, MAX_BANNER_BYTES
from warrener.transfers.base import RETRY_DELAYS_S, SourceFile, TransferredFile
from warrener.transfers.receiver import CHUNK_BYTES, MIN_RESUMABLE_BYTES, verify_transfer
from warrener.transfers.sftp.direct_copy import DirectCopier
from warrener.transfers.sftp.locations import SftpLocation

if TYPE_CHECKING:
    import asyncssh


log = structlog.get_logger(__name__)

T = TypeVar("T")
_CHUNK_TIMEOUT_S = 600.0


def get_disconnect_errors() -> tuple[type[Exception], ...]:
    """Return the errors that say that a connection was cut."""
    import asyncssh

    return (
        ConnectionError, asyncssh.ConnectionLost, asyncssh.SFTPConnectionLost, asyncssh.SFTPNoConnection,
        asyncssh.ChannelOpenError,
    )  # fmt: skip


class ResumableSftpFile:
    """A file by its host and path.

    `about`: what was known of it before; another one of its name is not read. `goes_on`: it is there, to be written on.
    """

    def __init__(
        self,
        hosts: SshConnectionPool,
        host: SshHost,
        path: str,
        attributes: asyncssh.SFTPAttrs | None = None,
        *,
        resume: bool = False,
    ) -> None:
        self._hosts, self._host, self._path, self._attributes = hosts, host, path, attributes
        self._file: Any = None
        self._exists = resume

    async def close(self) -> None:
        """Close it; after a cut there is nothing to close."""
        import asyncssh

        file, self._file = self._file, None
        if file is not None:
            try:
                async with asyncio.timeout(_CHUNK_TIMEOUT_S):
                    await file.close()
            except (ConnectionError, asyncssh.Error, TimeoutError) as error:
                raise UnavailableError("its connection was cut at the last moment") from error

    async def iter_chunks(self, at: int) -> AsyncIterator[bytes]:
        """Read it from a byte to its end, or to the end that it had when it was looked at."""
        end = None if self._attributes is None else self._attributes.size
        while (end is None or at < end) and (chunk := await self._run_with_reconnect(partial(_read_chunk, at, end))):
            at += len(chunk)
            yield chunk

    async def write(self, at: int, chunk: bytes) -> None:
        """Write a piece at its place."""
        await self._run_with_reconnect(lambda file: file.write(chunk, at))

    async def sync(self) -> None:
        """Let the host write it to its disk, if it can."""
        import asyncssh

        with suppress(asyncssh.SFTPOpUnsupported):
            await self._run_with_reconnect(lambda file: file.fsync())

    async def _run_with_reconnect(self, operation: Callable[[Any], Awaitable[T]]) -> T:
        """Act on the open file; after a cut, open it again and repeat that."""
        retryable: tuple[type[Exception], ...] = (*get_disconnect_errors(), UnavailableError)
        for pause_s in (*RETRY_DELAYS_S, None):
            try:
                async with asyncio.timeout(_CHUNK_TIMEOUT_S):
                    if self._file is None:
                        self._file = await self._open()
                    return await operation(self._file)
            except retryable as error:
                self._file = None
                if pause_s is None:
                    raise
                log.info("a file waits for its SSH host", path=self._path, host=self._host[0], reason=str(error))
                await asyncio.sleep(pause_s)
        raise AssertionError("the last one raises")

    async def _open(self) -> Any:
        session = await self._hosts.get_sftp(self._host)
        if self._attributes is not None:
            now = await session.stat(self._path)
            if (now.size, now.mtime) != (self._attributes.size, self._attributes.mtime):
                raise TaskFailedError(
                    FailureCause.STAGE, f"{self._path} on {self._host[0]} has changed while it was read"
                )
            return await session.open(self._path, "rb", encoding=None)
        file = await session.open(self._path, "r+b" if self._exists else "wb", encoding=None)
        self._exists = True  # not before: the connection may be cut while the file is made
        return file


async def _read_chunk(at: int, end: int | None, file: Any) -> bytes:
    """Read a piece. All parts of it are asked for at once, and behind the end in vain; a part that is missing shows."""
    size_bytes = CHUNK_BYTES if end is None else min(CHUNK_BYTES, end - at)
    parts = {start: part async for start, part in await file.read_parallel(size_bytes, at)}
    return b"".join(parts[start] for start in sorted(parts))


_CHECKSUM_LINE_PATTERN: Final = re.compile(rb"(\\?)([0-9a-f]{64}) [ *](.+)")
_NAME_ESCAPE_FACTOR: Final = 2
"""A character of a name has so many in the answer at most: backslashes are doubled."""
_CHECKSUM_LINE_BYTES: Final = 70
_OUTPUT_CHUNK_BYTES: Final = 64 * 1024


async def get_remote_checksums(hosts: SshConnectionPool, host: SshHost, paths: Sequence[str]) -> Mapping[str, str]:
    """Return the SHA-256 of files by their whole paths, as the host tells them; missing files have none."""
    if not paths:
        return {}
    max_bytes = MAX_BANNER_BYTES + sum(
        _CHECKSUM_LINE_BYTES + _NAME_ESCAPE_FACTOR * len(path.encode()) for path in paths
    )
    _, output = await _run_remote_command(hosts, host, "xargs -0 sha256sum", paths, max_bytes)
    return _parse_checksums(output, {path.encode() for path in paths})


async def sync_remote_disk(hosts: SshConnectionPool, host: SshHost, directory: str) -> bool:
    """Let the host write to its disk all that waits for that; return whether it has."""
    status, _ = await _run_remote_command(hosts, host, "xargs -0 sync -f", [directory], MAX_BANNER_BYTES)
    return status == 0


async def _run_remote_command(
    hosts: SshConnectionPool, host: SshHost, command: str, paths: Sequence[str], max_bytes: int
) -> tuple[int | None, bytes]:
    """Run a command for these paths; return its status, if it has ended by itself, and what it has printed."""
    import asyncssh

    try:
        async with await hosts.start_process(host, command) as process:
            process.stdin.write(b"".join(path.encode() + b"\0" for path in paths))
            process.stdin.write_eof()
            output = await _read_output(process, max_bytes)
    except (UnavailableError, asyncssh.Error, OSError) as error:  # a time-out, too
        log.info(
            "an SSH host does not run a program for us", host=host[0], program=command, reason=describe_error(error)
        )
        return None, b""
    return process.exit_status, output


async def _read_output(process: asyncssh.SSHClientProcess[bytes], max_bytes: int) -> bytes:
    """Return what a program prints until its end, or up to a bound."""
    output = bytearray()
    while len(output) <= max_bytes:
        async with asyncio.timeout(CHECKSUM_TIMEOUT_S):
            chunk = await process.stdout.read(_OUTPUT_CHUNK_BYTES)
        if not chunk:
            break
        output += chunk
    return bytes(output)


def _parse_checksums(output: bytes, names: set[bytes]) -> dict[str, str]:
    found: dict[str, str] = {}
    for line in output.split(b"\n"):
        match = _CHECKSUM_LINE_PATTERN.fullmatch(line)
        if match is not None:
            name = match[3].replace(b"\\\\", b"\\") if match[1] else match[3]
            if name in names:
                found[name.decode()] = match[2].decode()
    return found


_REMOTE_COPY_CHUNK_BYTES: Final = 64 * 1024 * 1024
"""How much a host copies by itself at a time; meanwhile it does nothing else for us."""
_RESUME_OVERLAP_BYTES: Final = 8 * 1024 * 1024
"""The end of what was cut off comes once more: its pieces did not arrive in order."""


def is_resumable(source: SourceFile) -> bool:
    """Tell whether a file is so large that the next transfer goes on where this one ends."""
    return source.seekable and (source.size_bytes or 0) >= MIN_RESUMABLE_BYTES


class SftpUpload:
    """One file, to be written at a path of a host. If it is cut off, a large file stays for the next transfer.

    `hidden`: its folder will be synced as a whole.
    """

    def __init__(
        self,
        hosts: SshConnectionPool,
        direct: DirectCopier,
        host: SshHost,
        source: SourceFile,
        path: str,
        *,
        hidden: bool,
    ) -> None:
        self._hosts, self._host, self._source, self._path, self._is_hidden = hosts, host, source, path, hidden
        self._direct = direct

    async def run(self, location: str) -> TransferredFile:
        """Write all of it, and check its size; `place` is for people."""
        import asyncssh

        source = self._source
        try:
            size_bytes, digest = (
                await self._try_server_side_copy()
                or await self._try_direct_copy()
                or await self._upload_through_worker()
            )
            verify_transfer(source, location, size_bytes, digest)
            await self._check_size(size_bytes, location)
        except BaseException as error:
            if not is_resumable(source) or isinstance(error, TaskFailedError | asyncssh.SFTPFailure):
                await self._remove()
            raise
        return TransferredFile(location, size_bytes, digest)

    async def _upload_through_worker(self) -> tuple[int, str]:
        """Copy it through this process; return its size and digest."""
        start = await self._get_resume_offset()
        checksum = await self._get_source_checksum() if start else None
        at = start if checksum else 0
        file, digest = ResumableSftpFile(self._hosts, self._host, self._path, resume=start > 0), hashlib.sha256()
        try:
            async for chunk in self._source.read(at):
                await run_in_thread(digest.update, chunk)
                at += len(chunk)
                if at > start:
                    new = chunk[start - at :]
                    await file.write(at - len(new), new)
            if not (self._is_hidden and at):
                await file.sync()
        except BaseException:
            with suppress(UnavailableError):
                await file.close()
            raise
        await file.close()
        return at, checksum or digest.hexdigest()

    async def _get_resume_offset(self) -> int:
        """Return how much is there from an earlier transfer, if the host can tell later whether it was right."""
        import asyncssh

        if not is_resumable(self._source):
            return 0
        session = await self._hosts.get_sftp(self._host)
        try:
            remote_bytes = await session.getsize(self._path) or 0
        except asyncssh.SFTPNoSuchFile:
            return 0
        start = remote_bytes - _RESUME_OVERLAP_BYTES
        if start <= 0 or remote_bytes > (self._source.size_bytes or 0):
            return 0
        return start if await get_remote_checksums(self._hosts, self._host, [self._path]) else 0

    async def _get_source_checksum(self) -> str | None:
        """Return the checksum of the source, if its host tells it: then its beginning need not be read again."""
        if self._source.sha256 is not None or self._source.remote_location is None:
            return self._source.sha256
        host, path = self._source.remote_location
        return (await get_remote_checksums(self._hosts, host, [path])).get(path)

    async def _try_server_side_copy(self) -> tuple[int, str] | None:
        """Let the host copy one of its own files; None if it is not one, or the host cannot."""
        source = self._source
        if source.remote_location is None or source.remote_location[0] != self._host:
            return None
        session = await self._hosts.get_sftp(self._host)
        checksum = await self._get_source_checksum() if session.supports_remote_copy else None
        if checksum is None:
            return None
        size_bytes = source.size_bytes or 0
        async with (
            session.open(source.remote_location[1], "rb", encoding=None) as old,
            session.open(self._path, "wb", encoding=None) as new,
        ):
            for start in range(0, size_bytes, _REMOTE_COPY_CHUNK_BYTES):
                await session.remote_copy(old, new, start, min(_REMOTE_COPY_CHUNK_BYTES, size_bytes - start), start)
        return size_bytes, checksum

    async def _try_direct_copy(self) -> tuple[int, str] | None:
        """Let the host fetch a large file from another one; None if it may not, or cannot."""
        source, size_bytes = self._source, self._source.size_bytes or 0
        if source.remote_location is None or not is_resumable(source):
            return None
        old, new = (
            SftpLocation(*source.remote_location[0], source.remote_location[1]),
            SftpLocation(*self._host, self._path),
        )
        if not self._direct.can_copy(old, new):
            return None
        if await self._get_resume_offset():
            reason = "an earlier transfer has brought its beginning"
        elif (checksum := await self._get_source_checksum()) is None:
            reason = f"{old.host} tells no checksum"
        else:
            try:
                await self._direct.copy(old, new, size_bytes, checksum)
            except UnavailableError as error:
                reason = str(error)
                await self._remove()
            else:
                return size_bytes, checksum
        log.warning("a file goes through the worker", source=source.name, to=new.host_name, reason=reason)
        return None

    async def _check_size(self, size_bytes: int, location: str) -> None:
        import asyncssh

        session, changed_s = await self._hosts.get_sftp(self._host), self._source.mtime_s
        attributes = asyncssh.SFTPAttrs(permissions=self._source.remote_mode, atime=changed_s, mtime=changed_s)
        await session.setstat(self._path, attributes)
        remote_bytes = await session.getsize(self._path)
        if remote_bytes != size_bytes:
            raise TaskFailedError(
                FailureCause.STAGE,
                f"cannot stage {self._source.name} to {location}: {remote_bytes} of {size_bytes} bytes are there",
            )

    async def _remove(self) -> None:
        with suppress(Exception):
            await (await self._hosts.get_sftp(self._host)).remove(self._path)
