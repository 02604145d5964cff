"""Reads and writes files over SFTP, reconnecting and resuming if the connection drops.

Checksums are computed by commands on the SSH host, so that no file has to be transferred for them. Not every host
allows commands or has them installed, and transfers also work without them. File names are passed on a command's
standard input, so no shell interprets them.
"""

from __future__ import annotations

import asyncio
import hashlib
import re
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, TypeVar

import structlog

from warrener.core.errors import FailureCause, TaskFailedError, UnavailableError, describe_error
from warrener.files.transfers.base import (
    MAX_CLOCK_SKEW_S,
    RETRY_DELAYS_S,
    SourceChangedError,
    TransferInterruptedError,
    TransferredFile,
    TransferSourceFile,
)
from warrener.files.transfers.receiver import CHUNK_BYTES, verify_transfer
from warrener.files.transfers.ssh import SshHostToHostCopier, SshLocation
from warrener.fs.threads import run_in_thread
from warrener.ssh.client import SshHost
from warrener.ssh.connections import CHECKSUM_TIMEOUT_S, MAX_BANNER_BYTES, LoginRequiredError, SshConnectionPool
from warrener.ssh.session import SshSession

if TYPE_CHECKING:
    import asyncssh


log = structlog.get_logger(__name__)

T = TypeVar("T")
_CHUNK_TIMEOUT_S = 600.0
_MTIME_RESOLUTION_S = 1.0


def get_disconnect_errors() -> tuple[type[Exception], ...]:
    """Return the exception types that indicate a lost connection."""
    import asyncssh

    return ConnectionError, asyncssh.SFTPConnectionLost, asyncssh.SFTPNoConnection


class SftpSource:
    """Reads the version of a remote file that has a given size and modification time.

    SFTP states times in whole seconds, so a file that was written just now can change again without getting another
    time. Such a file is read only after a second has passed. If it fits into one chunk, it is read at once instead, and
    gets no `version`.

    Args:
        hosts: The connection pool.
        host: The host that has the file.
        path: The path on that host.
        attributes: What the host has just reported about the file.
        name: The name to show in messages.
    """

    def __init__(
        self, hosts: SshConnectionPool, host: SshHost, path: str, attributes: asyncssh.SFTPAttrs, name: str
    ) -> None:
        self._hosts = hosts
        self._host = host
        self._path = path
        self._attributes = attributes
        self._name = name
        self._readable_at_s = 0.0
        self.version = ""
        if attributes.size is None or attributes.mtime is None:
            return
        is_recent = time.time() - attributes.mtime < MAX_CLOCK_SKEW_S
        if not is_recent or attributes.size > CHUNK_BYTES:
            self.version = f"{attributes.size} {attributes.mtime}"
            self._readable_at_s = time.monotonic() + _MTIME_RESOLUTION_S if is_recent else 0.0

    async def read(self, start: int) -> AsyncGenerator[bytes]:
        """Yield the content from an offset.

        Raises:
            SourceChangedError: If the file has changed.
            TransferInterruptedError: If the connection is lost.
        """
        await asyncio.sleep(self._readable_at_s - time.monotonic())
        offset = start
        end = self._attributes.size
        interruptions: tuple[type[Exception], ...] = (*get_disconnect_errors(), UnavailableError, TimeoutError)
        try:
            session = await self._hosts.get_sftp(self._host)
            file = await session.open(self._path, "rb", encoding=None)
            try:
                while offset != end:
                    async with asyncio.timeout(_CHUNK_TIMEOUT_S):
                        chunk = await _read_chunk(offset, end, file)
                    now = await session.stat(self._path)  # Only afterwards does this prove what the chunk contains.
                    if (now.size, now.mtime) != (self._attributes.size, self._attributes.mtime):
                        raise SourceChangedError(self._name)
                    if not chunk:
                        return
                    offset += len(chunk)
                    yield chunk
            finally:
                with suppress(UnavailableError):
                    await _close_file(file)
        except LoginRequiredError:
            raise
        except interruptions as error:
            raise TransferInterruptedError(
                FailureCause.STAGE, f"cannot stage {self._name}: the connection was lost: {describe_error(error)}"
            ) from error


async def _close_file(file: Any) -> None:
    import asyncssh

    try:
        async with asyncio.timeout(_CHUNK_TIMEOUT_S):
            await file.close()
    except (ConnectionError, asyncssh.Error, TimeoutError) as error:
        raise UnavailableError("the connection was lost while the file was being closed") from error


class ResumableSftpFile:
    """A file on an SSH host that is being written, and is reopened automatically after a lost connection.

    Args:
        hosts: The connection pool.
        host: The host that has the file.
        path: The path on that host.
        resume: Whether to continue writing an existing file instead of truncating it.
    """

    def __init__(self, hosts: SshConnectionPool, host: SshHost, path: str, *, resume: bool = False) -> None:
        self._hosts = hosts
        self._host = host
        self._path = path
        self._file: Any = None
        self._exists = resume

    async def close(self) -> None:
        """Close the file, if it is still open."""
        file = self._file
        self._file = None
        if file is not None:
            await _close_file(file)

    async def write(self, at: int, chunk: bytes) -> None:
        """Write a chunk at the offset `at`."""
        await self._run_with_reconnect(lambda file: file.write(chunk, at))

    async def sync(self) -> None:
        """Flush the file to the host's disk, if the server supports that."""
        import asyncssh

        with suppress(asyncssh.SFTPOpUnsupported):
            await self._run_with_reconnect(lambda file: file.fsync())

    async def _run_with_reconnect(self, operation: Callable[[Any], Awaitable[T]]) -> T:
        """Run an operation on the open file. If the connection drops, reopen the file and retry."""
        retryable: tuple[type[Exception], ...] = (*get_disconnect_errors(), UnavailableError)
        for pause_s in (*RETRY_DELAYS_S, None):
            try:
                async with asyncio.timeout(_CHUNK_TIMEOUT_S):
                    if self._file is None:
                        self._file = await self._open()
                    return await operation(self._file)
            except retryable as error:
                self._file = None
                if pause_s is None or isinstance(error, LoginRequiredError):
                    raise
                log.info("SFTP connection lost, retrying", path=self._path, host=self._host[0], reason=str(error))
                await asyncio.sleep(pause_s)
        raise AssertionError("unreachable: the last try raises")

    async def _open(self) -> Any:
        session = await self._hosts.get_sftp(self._host)
        file = await session.open(self._path, "r+b" if self._exists else "wb", encoding=None)
        self._exists = True  # Set this only now, because the connection may drop while the file is being created.
        return file


async def _read_chunk(at: int, end: int | None, file: Any) -> bytes:
    """Read the chunk of a remote file that starts at the offset `at`, requesting its SFTP blocks in parallel.

    Nothing past the offset `end` is requested, because those requests would be wasted.
    """
    size_bytes = CHUNK_BYTES if end is None else min(CHUNK_BYTES, end - at)
    parts = {start: part async for start, part in await file.read_parallel(size_bytes, at)}
    return b"".join(parts[start] for start in sorted(parts))


_CHECKSUM_LINE_PATTERN: Final = re.compile(rb"(\\?)([0-9a-f]{64}) [ *](.+)")
_NAME_ESCAPE_FACTOR: Final = 2
"""The maximum growth of a name in the output of sha256sum, which doubles backslashes."""
_CHECKSUM_LINE_BYTES: Final = 70
_OUTPUT_CHUNK_BYTES: Final = 64 * 1024


async def get_remote_checksums(hosts: SshConnectionPool, host: SshHost, paths: Sequence[str]) -> Mapping[str, str]:
    """Compute SHA-256 digests on the host, and return them by absolute path. Missing files are omitted."""
    if not paths:
        return {}
    max_bytes = MAX_BANNER_BYTES + sum(
        _CHECKSUM_LINE_BYTES + _NAME_ESCAPE_FACTOR * len(path.encode()) for path in paths
    )
    _, output = await _run_remote_command(hosts, host, "xargs -0 sha256sum", paths, max_bytes)
    return _parse_checksums(output, {path.encode() for path in paths})


async def sync_remote_disk(hosts: SshConnectionPool, host: SshHost, directory: str) -> bool:
    """Flush the file system that contains a remote directory, and return whether that succeeded."""
    status, _ = await _run_remote_command(hosts, host, "xargs -0 sync -f", [directory], MAX_BANNER_BYTES)
    return status == 0


async def _run_remote_command(
    hosts: SshConnectionPool, host: SshHost, command: str, paths: Sequence[str], max_bytes: int
) -> tuple[int | None, bytes]:
    """Run a command with the paths on its stdin. Returns its exit status, or `None` if it has none, and its output."""
    try:
        async with await hosts.start_process(host, command) as process:
            process.write(b"".join(path.encode() + b"\0" for path in paths))
            process.write_eof()
            output = await _read_output(process, max_bytes)
    except (UnavailableError, OSError) as error:  # OSError includes timeouts.
        log.info("cannot run a command on an SSH host", host=host[0], command=command, reason=describe_error(error))
        return None, b""
    return await process.wait(), output


async def _read_output(process: SshSession, max_bytes: int) -> bytes:
    """Read a command's output until it ends or exceeds `max_bytes`."""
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


MIN_RESUMABLE_BYTES: Final = 4 * CHUNK_BYTES
"""The size from which the partial file of an upload is kept for the next attempt."""
_REMOTE_COPY_CHUNK_BYTES: Final = 64 * 1024 * 1024
"""The size of one server-side copy request. The server handles no other request of ours during it."""
_RESUME_OVERLAP_BYTES: Final = 8 * 1024 * 1024
"""This much of the end of an interrupted upload is sent again, because its blocks may have arrived out of order."""


def is_resumable(source: TransferSourceFile) -> bool:
    """Return whether a source is seekable and large enough for an interrupted upload to be resumed."""
    return source.seekable and (source.size_bytes or 0) >= MIN_RESUMABLE_BYTES


class SftpUpload:
    """Uploads one file to a path on an SSH host. If a large upload is interrupted, the partial file is kept.

    `staged` means that the file is in a staging directory, which is synced as a whole later.
    """

    def __init__(
        self,
        hosts: SshConnectionPool,
        direct: SshHostToHostCopier | None,
        host: SshHost,
        source: TransferSourceFile,
        path: str,
        *,
        staged: bool,
    ) -> None:
        self._hosts = hosts
        self._host = host
        self._source = source
        self._path = path
        self._is_staged = staged
        self._direct = direct

    async def run(self, location: str) -> TransferredFile:
        """Upload the file and verify its size. `location` is the name under which the file is reported."""
        import asyncssh

        source = self._source
        try:
            size_bytes, digest = (
                await self._try_server_side_copy()
                or await self._try_direct_copy()
                or await self._upload_through_worker()
            )
            verify_transfer(source, location, size_bytes, digest)
            await self._finish(size_bytes, location)
        except BaseException as error:
            if not is_resumable(source) or isinstance(error, TaskFailedError | asyncssh.SFTPFailure):
                await self._remove()
            raise
        return TransferredFile(location, size_bytes, digest)

    async def _upload_through_worker(self) -> tuple[int, str]:
        """Stream the file through this process, and return its size and digest."""
        start = await self._get_resume_offset()
        checksum = await self._get_source_checksum() if start else None
        at = start if checksum else 0
        file = ResumableSftpFile(self._hosts, self._host, self._path, resume=start > 0)
        digest = hashlib.sha256()
        try:
            async for chunk in self._source.read(at):
                await run_in_thread(digest.update, chunk)
                at += len(chunk)
                if at > start:
                    new = chunk[start - at :]
                    await file.write(at - len(new), new)
            if not (self._is_staged and at):
                await file.sync()
        except BaseException:
            with suppress(UnavailableError):
                await file.close()
            raise
        await file.close()
        return at, checksum or digest.hexdigest()

    async def _get_resume_offset(self) -> int:
        """Return the offset at which to resume an earlier upload, or 0 if the host cannot verify the result."""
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
        """Return the source file's SHA-256 digest if it is known or its SSH host can compute it, and otherwise `None`.

        With the digest, a resumed upload need not read the part that was already uploaded.
        """
        if self._source.sha256 is not None or self._source.remote_location is None:
            return self._source.sha256
        host, path = self._source.remote_location
        return (await get_remote_checksums(self._hosts, host, [path])).get(path)

    async def _try_server_side_copy(self) -> tuple[int, str] | None:
        """Have the SFTP server copy the file itself, and return the file's size and checksum.

        Return `None` if the source is on another host, or if the server cannot copy it.
        """
        import asyncssh

        source = self._source
        if source.remote_location is None:
            return None
        (host, port), path = source.remote_location
        if (host.lower(), port) != (self._host[0].lower(), self._host[1]):
            return None
        session = await self._hosts.get_sftp(self._host)
        if (checksum := await self._get_source_checksum()) is None:
            return None
        size_bytes = source.size_bytes or 0
        try:
            old = await session.open(path, "rb", encoding=None)
        except (asyncssh.SFTPPermissionDenied, asyncssh.SFTPNoSuchFile):
            return None  # A job's file may belong to another account.
        async with old:
            if not session.supports_remote_copy:  # OpenSSH has this extension only since 9.0.
                paths = [path, self._path]
                status, _ = await _run_remote_command(self._hosts, self._host, "xargs -0 cp", paths, MAX_BANNER_BYTES)
                return (size_bytes, checksum) if status == 0 else None
            async with session.open(self._path, "wb", encoding=None) as new:
                for start in range(0, size_bytes, _REMOTE_COPY_CHUNK_BYTES):
                    await session.remote_copy(old, new, start, min(_REMOTE_COPY_CHUNK_BYTES, size_bytes - start), start)
        return size_bytes, checksum

    async def _try_direct_copy(self) -> tuple[int, str] | None:
        """Copy a large file between two SSH hosts, bypassing the worker, and return its size and checksum.

        Return `None` if such a copy is not allowed or fails.
        """
        source = self._source
        size_bytes = self._source.size_bytes or 0
        if self._direct is None or source.remote_location is None or not is_resumable(source):
            return None
        host, path = source.remote_location
        old = SshLocation(*host, path)
        new = SshLocation(*self._host, self._path)
        if not self._direct.can_copy(old, new):
            return None
        if await self._get_resume_offset():
            reason = "an earlier partial transfer is being resumed"
        elif (checksum := await self._get_source_checksum()) is None:
            reason = f"{old.host} cannot compute a checksum"
        else:
            try:
                await self._direct.copy(old, new, size_bytes, checksum)
            except UnavailableError as error:
                reason = str(error)
                await self._remove()
            else:
                return size_bytes, checksum
        log.warning(
            "direct copy not possible, copying through the worker", source=source.name, to=new.host_name, reason=reason
        )
        return None

    async def _finish(self, size_bytes: int, location: str) -> None:
        """Set the permissions and the modification time of the uploaded file, and check its size."""
        import asyncssh

        session = await self._hosts.get_sftp(self._host)
        mtime_s = self._source.mtime_s
        attributes = asyncssh.SFTPAttrs(permissions=self._source.remote_mode, atime=mtime_s, mtime=mtime_s)
        await session.setstat(self._path, attributes)
        remote_bytes = await session.getsize(self._path)
        if remote_bytes != size_bytes:
            raise TaskFailedError(
                FailureCause.STAGE,
                f"cannot stage {self._source.name} to {location}: {remote_bytes} of {size_bytes} bytes were written",
            )

    async def _remove(self) -> None:
        with suppress(Exception):
            await (await self._hosts.get_sftp(self._host)).remove(self._path)
