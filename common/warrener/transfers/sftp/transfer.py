"""`sftp:` transfers: between a run's folder and the folders on SSH hosts that the settings open to staging.

    sftp://host/absolute/path        as the user, and by the port, that the worker's SSH files say

The host may hold links: a file counts as being where its path leads to.
"""

from __future__ import annotations

import asyncio
import hashlib
import posixpath
import secrets
import stat
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from warrener.core.closeable import Closing
from warrener.core.errors import Cause, TaskFailed, Unavailable, in_short, plain_words
from warrener.fs.site import Site
from warrener.ssh.connections import SshHosts
from warrener.transfers.base import Along, CutOff, Manifest, Source, Transferred, unseen
from warrener.transfers.directories import FolderEntry, Kind, folder_of, listed
from warrener.transfers.local import in_run, opened
from warrener.transfers.receiver import no_room, receive
from warrener.transfers.sftp.direct_copy import DirectCopies
from warrener.transfers.sftp.files import SftpArrival, SftpFile, cuts, far_sums, far_sync, lasts
from warrener.transfers.sftp.locations import SftpPlace, SftpRoot, find, is_below

if TYPE_CHECKING:
    import asyncssh

_DOTS: Final = 2
"""Each folder has itself and the one above it among its names."""
_IN_IT: Final = "_"
"""Any name: a folder is found as that of a file in it."""
_LOOK_WITHIN_S: Final = 600.0
"""How long the list of one folder may take."""
_KINDS: Final[Mapping[int, Kind]] = {0: "file", stat.S_IFREG: "file", stat.S_IFDIR: "folder", stat.S_IFLNK: "link"}


class SftpTransfer(Closing):
    """Copies from and to SSH hosts, and between them."""

    schemes: tuple[str, ...] = ("sftp",)
    is_far: bool = True

    def __init__(self, site: Site, roots: Sequence[str], hosts: SshHosts, direct: Sequence[str] = ()) -> None:
        self._runs = site.root / "runs"
        self._roots = [SftpRoot.read(root) for root in roots]
        self._hosts, self._direct = hosts, DirectCopies(hosts, direct)
        self._tops: dict[SftpRoot, str] = {}
        """Where the folders of the settings really are."""
        self._made: set[tuple[str, str]] = set()
        """Hidden folders that were made, by host and path."""

    async def close(self) -> None:
        await self._hosts.close()

    async def fetch(self, source: str, destination: Path, *, sha256: str | None, along: Along = unseen) -> Transferred:
        to = in_run(self._runs, destination)
        async with self.opened(source) as file:
            return await receive(along(replace(file, sha256=sha256)), to)

    async def deliver(self, source: Path, destination: str, *, along: Along = unseen) -> Transferred:
        async with opened(in_run(self._runs, source), str(source)) as file:
            return await self.store(along(file), destination)

    @asynccontextmanager
    async def opened(self, place: str) -> AsyncIterator[Source]:
        there, root = find(self._roots, place, writing=False)
        async with self._session(there, f"cannot stage {place}") as session:
            path = await self._real_path(session, there.path, root, place)
            about = await session.stat(path)
            mode = about.permissions or 0
            if stat.S_IFMT(mode) not in (0, stat.S_IFREG):
                what = f"a directory; write {place}/ to stage all of it" if stat.S_ISDIR(mode) else "not a file"
                raise TaskFailed(Cause.STAGE, f"cannot stage {place}: it is {what}")
            file = SftpFile(self._hosts, there.on, path, about)
            try:
                yield Source(
                    place,
                    file.pieces,
                    about.size,
                    mode=mode & 0o777 | 0o600,
                    changed_s=about.mtime,
                    at=(there.on, path),
                )
            finally:
                with suppress(Unavailable):
                    await file.close()

    async def store(self, source: Source, place: str, *, hidden: bool = False) -> Transferred:
        there, root = find(self._roots, place, writing=True)
        async with self._session(there, f"cannot stage {source.name} to {place}") as session:
            folder = posixpath.dirname(there.path)
            if hidden:
                return await self._store_hidden(source, there, root, place)
            await self._make_folder(session, folder, root, place)
            await _ask_for_room(session, folder, source, place)
            part = f"{folder}/{_part_name(source, there.path)}"
            arrived = await SftpArrival(self._hosts, self._direct, there.on, source, part, hidden=False).receive(place)
            await self._check(there, {part: arrived.sha256}, place)
            await (await self._hosts.sftp(there.on)).posix_rename(part, there.path)
            return arrived

    async def _store_hidden(self, source: Source, there: SftpPlace, root: SftpRoot, place: str) -> Transferred:
        made = there.named, posixpath.dirname(there.path)
        if made not in self._made:
            await self._make_folder(await self._hosts.sftp(there.on), made[1], root, place)
            self._made.add(made)
        try:
            arrival = SftpArrival(self._hosts, self._direct, there.on, source, there.path, hidden=True)
            return await arrival.receive(place)
        except BaseException:
            self._made.discard(made)  # it may be gone
            raise

    async def manifest(self, place: str) -> Manifest:
        folder = folder_of(place)
        there, root = find(self._roots, folder + _IN_IT, writing=False)
        async with self._session(there, f"cannot stage {place}") as session:
            top = await self._real_path(session, posixpath.dirname(there.path), root, folder)
            return Manifest(folder, await listed(partial(_look_in_time, session, top), place))

    async def sums(self, folder: str, paths: Sequence[str]) -> Sequence[str | None]:
        there, _ = find(self._roots, folder + _IN_IT, writing=False)
        top = posixpath.dirname(there.path)
        found = await far_sums(self._hosts, there.on, [f"{top}/{path}" for path in paths])
        return [found.get(f"{top}/{path}") for path in paths]

    async def has(self, folder: str) -> bool:
        there, _ = find(self._roots, folder + _IN_IT, writing=True)
        async with self._session(there, f"cannot stage to {folder}") as session:
            return await session.isdir(posixpath.dirname(there.path))

    async def free_bytes(self, folder: str) -> int | None:
        there, root = find(self._roots, folder + _IN_IT, writing=True)
        async with self._session(there, f"cannot stage to {folder}") as session:
            return await _free_bytes(session, await _lowest(session, posixpath.dirname(there.path), root))

    async def settle(self, hidden: str, folder: str, files: Sequence[Transferred]) -> None:
        old, root = find(self._roots, hidden + _IN_IT, writing=True)
        new, _ = find(self._roots, folder + _IN_IT, writing=True)
        here, there = posixpath.dirname(old.path), posixpath.dirname(new.path)
        async with self._session(new, f"cannot stage to {folder}") as session:
            await self._make_folder(session, here, root, hidden)
            self._made = {made for made in self._made if made[0] != new.named or not is_below(made[1], here)}
            await self._check(new, {f"{here}/{file.path}": file.sha256 for file in files}, folder)
            await self._sync(new, here, files)
            if posixpath.dirname(here) == posixpath.dirname(there) and not await session.exists(there):
                await session.posix_rename(here, there)
                return
            for file in files:
                await self._make_folder(session, posixpath.dirname(f"{there}/{file.path}"), root, folder)
                await session.posix_rename(f"{here}/{file.path}", f"{there}/{file.path}")
            await session.rmtree(here, ignore_errors=True)

    async def _sync(self, there: SftpPlace, folder: str, files: Sequence[Transferred]) -> None:
        """Let the host write the files of a folder to its disk."""
        if await far_sync(self._hosts, there.on, folder):
            return
        for written in files:
            file = SftpFile(self._hosts, there.on, f"{folder}/{written.path}", goes_on=True)
            await file.sync()
            await file.close()

    async def _check(self, there: SftpPlace, sums: Mapping[str, str], place: str) -> None:
        """Compare files with their checksums, if the host tells them; remove wrong ones, and raise TaskFailed."""
        found = await far_sums(self._hosts, there.on, list(sums))
        wrong = [path for path, sum_ in found.items() if sum_ != sums[path]]
        if wrong:
            session = await self._hosts.sftp(there.on)
            for path in wrong:
                await session.remove(path)
            raise TaskFailed(
                Cause.STAGE,
                f"cannot stage to {place}: a file there has the sha256 {found[wrong[0]]},"
                f" but {sums[wrong[0]]} was expected",
            )

    async def _real_path(self, session: asyncssh.SFTPClient, path: str, root: SftpRoot, url: str) -> str:
        """Return where a path leads; raises TaskFailed(REFUSED) if that is outside its root."""
        if root not in self._tops:
            self._tops[root] = str(await session.realpath(root.folder))
        found = str(await session.realpath(path))
        if not is_below(found, self._tops[root]):
            raise TaskFailed(Cause.REFUSED, f"{url} leads to {found}, which lies outside {root.host}{root.folder}")
        return found

    async def _make_folder(self, session: asyncssh.SFTPClient, folder: str, root: SftpRoot, url: str) -> None:
        """Make a folder with those above it, unless a link leads out of the root."""
        there = await _lowest(session, folder, root)
        await self._real_path(session, there, root, url)
        if there != folder:
            await session.makedirs(folder, exist_ok=True)

    @asynccontextmanager
    async def _session(self, place: SftpPlace, failed: str) -> AsyncIterator[asyncssh.SFTPClient]:
        """Lend the session with a host, and tell its errors in a sentence."""
        import asyncssh

        try:
            yield await self._hosts.sftp(place.on)
        except Unavailable as error:
            raise CutOff(Cause.STAGE, f"{failed}: {error}") from error
        except cuts() as error:
            raise CutOff(Cause.STAGE, f"{failed}: the connection with {place.host} was cut") from error
        except asyncssh.SFTPNoSuchFile as error:
            raise TaskFailed(Cause.STAGE, f"{failed}: there is no such file") from error
        except asyncssh.SFTPPermissionDenied as error:
            raise TaskFailed(Cause.STAGE, f"{failed}: our user may not, on {place.host}") from error
        except TimeoutError as error:
            raise TaskFailed(Cause.STAGE, f"{failed}: {place.host} is too slow, or does not answer") from error
        except asyncssh.Error as error:
            raise TaskFailed(Cause.STAGE, f"{failed}: {place.host} says: {plain_words(in_short(error))}") from error


def _part_name(source: Source, path: str) -> str:
    """Return the name of a file that is under way; a large one finds what an earlier transfer has left."""
    known = (source.name, path, source.size_bytes, source.changed_s, source.sha256)
    told = repr(known) if lasts(source) else secrets.token_hex(8)
    return f".{hashlib.sha256(told.encode()).hexdigest()[:16]}.part"


async def _look_in_time(session: asyncssh.SFTPClient, top: str, path: str, most: int) -> Sequence[FolderEntry]:
    async with asyncio.timeout(_LOOK_WITHIN_S):
        return await _look(session, top, path, most)


async def _look(session: asyncssh.SFTPClient, top: str, path: str, most: int) -> Sequence[FolderEntry]:
    """List a folder; bytes are asked for, because names may be no text."""
    found: list[FolderEntry] = []
    entries = 0
    async for entry in session.scandir(f"{top}/{path}".encode()):
        entries += 1
        assert isinstance(entry.filename, bytes)
        name, about = entry.filename.decode(errors="surrogateescape"), entry.attrs
        kind = _KINDS.get(stat.S_IFMT(about.permissions or 0), "other")
        if name not in (".", ".."):
            found.append(FolderEntry(name, kind, about.size or 0, about.mtime or 0))
        if entries >= most + _DOTS:
            break
    return found[:most]


async def _lowest(session: asyncssh.SFTPClient, folder: str, root: SftpRoot) -> str:
    """Return the folder, or the first one above it that is there."""
    while folder != root.folder and not await session.exists(folder):
        folder = posixpath.dirname(folder)
    return folder


async def _ask_for_room(session: asyncssh.SFTPClient, folder: str, source: Source, place: str) -> None:
    """Raise TaskFailed if a file does not fit."""
    free_bytes = await _free_bytes(session, folder)
    if free_bytes is not None and (source.size_bytes or 0) > free_bytes:
        raise no_room(source.name, place, free_bytes, source.size_bytes or 0)


async def _free_bytes(session: asyncssh.SFTPClient, folder: str) -> int | None:
    import asyncssh

    try:
        room = await session.statvfs(folder)
    except asyncssh.SFTPError:  # not every server can tell
        return None
    return room.bavail * room.frsize
