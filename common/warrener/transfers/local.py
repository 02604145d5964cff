"""Files and folders of this host: those of a run, and those that `file:` URLs name.

`file:` transfers: between a run's folder and the folders that the settings open to staging.

    file:relative/path      below the first of WARRENER_STAGE_ROOTS
    file:/absolute/path     below any; for reading also below the site's environments and the run's folder
    file:///absolute/path   the same

A root with `ro:` before it is only read. Percent signs are decoded (`%20` is a space); `?` and `#` are ordinary
characters.
"""

from __future__ import annotations

import errno
import hashlib
import os
import stat
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Final, Protocol
from urllib.parse import unquote

from warrener.core.closeable import Closing
from warrener.core.errors import Cause, TaskFailed
from warrener.fs.safe_io import sync_disk
from warrener.fs.site import Site
from warrener.fs.threads import held, in_thread
from warrener.transfers.base import Along, Manifest, Source, Transferred, unseen
from warrener.transfers.directories import FolderEntry, Kind, folder_of, joined, listed
from warrener.transfers.paths import Beneath, Roots, below, open_folder, open_source, within
from warrener.transfers.receiver import PIECE_BYTES, failure, receive

_KINDS: Final[Mapping[int, Kind]] = {stat.S_IFREG: "file", stat.S_IFDIR: "folder", stat.S_IFLNK: "link"}
_IN_IT: Final = "_"
"""Any name: a folder is found as that of a file in it."""


class LocalFiles(Protocol):
    """Files and folders of this host, as `warrener.transfers.base.Folders` wants them."""

    is_far: bool = False

    def find(self, place: str, *, writing: bool = False) -> Beneath:
        """Find the file of a place; raises TaskFailed(REFUSED) if it is not open to staging."""
        ...

    @asynccontextmanager
    async def opened(self, place: str) -> AsyncIterator[Source]:
        async with opened(self.find(place), place) as source:
            yield source

    async def store(self, source: Source, place: str, *, hidden: bool = False) -> Transferred:
        return await receive(source, self.find(place, writing=True), hidden=hidden)

    async def manifest(self, place: str) -> Manifest:
        folder = folder_of(place)
        try:
            return Manifest(folder, await listed(partial(self._look, folder), place))
        except OSError as error:
            raise failure(_at(error, self.find(folder + _IN_IT).path.parent), place, None) from error

    async def sums(self, folder: str, paths: Sequence[str]) -> Sequence[str | None]:
        return [await in_thread(sum_of, self.find(joined(folder, path))) for path in paths]

    async def has(self, folder: str) -> bool:
        return await in_thread(_has, self.find(folder + _IN_IT, writing=True))

    async def free_bytes(self, folder: str) -> int | None:
        return await in_thread(_free_bytes, self.find(folder + _IN_IT, writing=True))

    async def settle(self, hidden: str, folder: str, files: Sequence[Transferred]) -> None:
        there, to = (self.find(place + _IN_IT, writing=True) for place in (hidden, folder))
        try:
            await in_thread(_settle, there, to, [file.path for file in files])
        except OSError as error:
            raise failure(error, hidden, to) from error

    async def _look(self, folder: str, path: str, most: int) -> Sequence[FolderEntry]:
        return await in_thread(_seen, self.find(joined(folder, path + _IN_IT)), most)


class RunFiles(LocalFiles):
    """The files of a run; their places are paths below its folder, which lies in `runs`."""

    def __init__(self, runs: Path, folder: Path) -> None:
        self.folder = folder
        self._runs, self._run = runs, folder.relative_to(runs)  # a job may put a link in the place of its run's folder

    def find(self, place: str, *, writing: bool = False) -> Beneath:  # noqa: ARG002 - a run may write all that it may read
        return below(self._runs, f"{self._run}/{place}")


@asynccontextmanager
async def opened(file: Beneath, name: str, to: Beneath | None = None) -> AsyncIterator[Source]:
    """Lend an open file; `name` and `to` are for people."""
    try:
        async with held(lambda: open_source(file), os.close) as descriptor:
            about = os.fstat(descriptor)
            yield Source(
                name,
                partial(_pieces, descriptor),
                size_bytes=about.st_size,
                stored_bytes=about.st_blocks * 512,
                mode=about.st_mode & 0o777 | 0o600,  # a script stays executable; its owner can replace it
                changed_s=int(about.st_mtime),
            )
    except OSError as error:
        raise failure(_at(error, file.path), name, to) from error


def _at(error: OSError, path: Path) -> OSError:
    """Let an error that names a file name its whole path: a relative one may be looked for in another folder."""
    if error.filename is not None:
        error.filename = str(path)
    return error


async def _pieces(file: int, start: int) -> AsyncIterator[bytes]:
    os.lseek(file, start, os.SEEK_SET)
    while piece := await in_thread(os.read, file, PIECE_BYTES):
        yield piece


def _below(folder: Beneath, path: str) -> Beneath:
    return Beneath(folder.root, (*folder.names[:-1], *path.split("/")))


def _seen(folder: Beneath, most: int) -> list[FolderEntry]:
    with open_folder(folder) as descriptor, os.scandir(descriptor) as entries:
        return [_described(entry) for entry in islice(entries, most)]


def _described(entry: os.DirEntry[str]) -> FolderEntry:
    about = entry.stat(follow_symlinks=False)
    return FolderEntry(entry.name, _KINDS.get(stat.S_IFMT(about.st_mode), "other"), about.st_size, int(about.st_mtime))


def sum_of(file: Beneath) -> str | None:
    """Return the SHA-256 of a file; None if it cannot be read."""
    digest = hashlib.sha256()
    try:
        descriptor = open_source(file)
    except (OSError, TaskFailed):
        return None
    try:
        while piece := os.read(descriptor, PIECE_BYTES):
            digest.update(piece)
    finally:
        os.close(descriptor)
    return digest.hexdigest()


def _has(folder: Beneath) -> bool:
    try:
        with open_folder(folder):
            return True
    except FileNotFoundError:
        return False


def _free_bytes(folder: Beneath) -> int | None:
    """Ask the disk of the folder, or of the first one above it that is there."""
    for depth in range(len(folder.names) - 1, -1, -1):
        with suppress(FileNotFoundError), open_folder(Beneath(folder.root, (*folder.names[:depth], _IN_IT))) as there:
            room = os.fstatvfs(there)
            return room.f_bavail * room.f_frsize
    return None


def _settle(hidden: Beneath, folder: Beneath, paths: Sequence[str]) -> None:
    """Rename a folder as a whole if its name is free; else move its files, one by one."""
    old, new = (Beneath(one.root, one.names[:-1]) for one in (hidden, folder))
    with open_folder(hidden, create=True) as there:
        sync_disk(there)
    if new.names and old.names[:-1] == new.names[:-1]:
        with open_folder(old) as above:
            try:
                os.rename(old.name, new.name, src_dir_fd=above, dst_dir_fd=above)
            except OSError as error:
                if error.errno not in (errno.ENOTEMPTY, errno.EEXIST):
                    raise
            else:
                os.fsync(above)
                return
    folders = {""}
    for path in paths:
        source, to = _below(hidden, path), _below(folder, path)
        with open_folder(source) as here, open_folder(to, create=True) as there:
            os.rename(source.name, to.name, src_dir_fd=here, dst_dir_fd=there)
        folders |= {"/".join(path.split("/")[:depth]) + "/" for depth in range(1, path.count("/") + 1)}
    for inner in sorted(folders, key=len, reverse=True):
        empty = Beneath(hidden.root, (*hidden.names[:-1], *filter(None, inner.split("/"))))
        with suppress(OSError), open_folder(empty) as above:
            os.rmdir(empty.name, dir_fd=above)


class FileTransfer(LocalFiles, Closing):
    """Copies between file systems that this worker can reach."""

    schemes: tuple[str, ...] = ("file",)

    def __init__(self, site: Site, roots: Roots) -> None:
        self._runs = site.root / "runs"
        self._environments = site.environments
        self._roots = roots

    async def fetch(self, source: str, destination: Path, *, sha256: str | None, along: Along = unseen) -> Transferred:
        to = in_run(self._runs, destination)
        async with opened(self._source(source, self._runs / to.names[0]), source, to) as file:
            return await receive(along(replace(file, sha256=sha256)), to)

    async def close(self) -> None:
        """Close nothing: each connection ends with its file."""

    async def deliver(self, source: Path, destination: str, *, along: Along = unseen) -> Transferred:
        to = self.find(destination, writing=True)
        async with opened(in_run(self._runs, source), str(source), to) as file:
            return await receive(along(file), to)

    def find(self, place: str, *, writing: bool = False) -> Beneath:
        if writing:
            return self._roots.check(_find(place, self._roots.writable, "write"))
        return self._source(place)

    def _source(self, url: str, *run: Path) -> Beneath:
        """Find a source: files of the roots, of the site's environments, and of the run itself."""
        path = _path_of(url)
        own = within((self._environments, *run), path) if path.startswith("/") else None
        return own or self._roots.check(_find(url, self._roots.readable, "read"))


def _find(url: str, roots: Sequence[Path], what: str) -> Beneath:
    path = _path_of(url)
    found = within(roots, path) if path.startswith("/") else below(roots[0], path) if roots else None
    if found is not None:
        return found
    allowed = ", ".join(str(root) for root in roots) or "none"
    raise TaskFailed(
        Cause.REFUSED,
        f"{url} lies outside the folders that staging may {what} ({allowed}): add its folder to the worker's"
        " WARRENER_STAGE_ROOTS, or stage it by another way",
    )


def in_run(runs: Path, path: Path) -> Beneath:
    """Name a local file below a run's folder; raises TaskFailed(REFUSED) for any other."""
    file = below(runs, os.path.relpath(path, runs)) if ".." not in path.parts else None
    if file is None or len(file.names) < 2:  # noqa: PLR2004 - the run, and a file in it
        raise TaskFailed(Cause.REFUSED, f"{path} does not lie below the folder of a run in {runs}")
    return file


def _path_of(url: str) -> str:
    path = url.partition(":")[2]
    if path.startswith("//"):
        host, slash, rest = path[2:].partition("/")
        if host not in ("", "localhost"):
            raise TaskFailed(Cause.REFUSED, f"{url} names the host {host!r}: a file: URL has none; write file:/path")
        path = slash + rest
    return unquote(path)
