"""A file on its way to an SSH host, under a name that nobody looks for."""

from __future__ import annotations

import hashlib
from contextlib import suppress
from typing import Final

import structlog

from warrener.errors import Cause, TaskFailed, Unavailable
from warrener.files.threads import in_thread
from warrener.ssh.hosts import Host, SshHosts
from warrener.transfer import Source, Transferred
from warrener.transfers.arrival import LASTING_BYTES, check
from warrener.transfers.sftp.direct import DirectCopies
from warrener.transfers.sftp.file import SftpFile
from warrener.transfers.sftp.places import SftpPlace
from warrener.transfers.sftp.programs import far_sums

log = structlog.get_logger(__name__)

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
