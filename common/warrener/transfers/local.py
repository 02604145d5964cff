"""Access to local files for staging: the files of a run, and those that `file:` URLs name.

A `file:` transfer copies between a run directory and the directories in `WARRENER_STAGE_ROOTS`:

    file:relative/path      relative to the first root
    file:/absolute/path     below any root; sources may also be in the site's environments or the run directory
    file:///absolute/path   the same as above

A root with the prefix `ro:` is read-only. Percent escapes are decoded (`%20` is a space), but `?` and `#` are ordinary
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

from warrener.core.closeable import AsyncCloseable
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.fs.safe_io import sync_filesystem
from warrener.fs.site import SiteLayout
from warrener.fs.threads import acquire_in_thread, run_in_thread
from warrener.transfers.base import Manifest, SourceFile, TransferObserver, TransferredFile, pass_through
from warrener.transfers.directories import DirectoryEntry, EntryKind, get_base_dir, join_location, list_matching_files
from warrener.transfers.paths import (
    ConfinedPath,
    StagingRoots,
    confine_path,
    find_containing_root,
    open_parent_dir,
    open_source,
)
from warrener.transfers.receiver import CHUNK_BYTES, build_transfer_error, receive_file

_KINDS: Final[Mapping[int, EntryKind]] = {stat.S_IFREG: "file", stat.S_IFDIR: "folder", stat.S_IFLNK: "link"}
_PLACEHOLDER_NAME: Final = "_"
"""`resolve` accepts only files, so a directory is resolved as the parent of a file with this arbitrary name."""


class LocalFileStore(Protocol):
    """A `DirectoryStore` for local files. Subclasses implement `resolve`."""

    is_remote: bool = False

    def resolve(self, location: str, *, writing: bool = False) -> ConfinedPath:
        """Resolve a location to a file. Raises `TaskFailedError` with the cause `REJECTED` if it is not allowed."""
        ...

    @asynccontextmanager
    async def open(self, location: str) -> AsyncIterator[SourceFile]:
        async with open_local_source(self.resolve(location), location) as source:
            yield source

    async def store(self, source: SourceFile, location: str, *, staged: bool = False) -> TransferredFile:
        return await receive_file(source, self.resolve(location, writing=True), hidden=staged)

    async def build_manifest(self, location: str) -> Manifest:
        directory = get_base_dir(location)
        try:
            return Manifest(directory, await list_matching_files(partial(self._list_directory, directory), location))
        except OSError as error:
            raise build_transfer_error(
                _set_error_path(error, self.resolve(directory + _PLACEHOLDER_NAME).path.parent), location, None
            ) from error

    async def compute_checksums(self, directory: str, paths: Sequence[str]) -> Sequence[str | None]:
        return [await run_in_thread(compute_sha256, self.resolve(join_location(directory, path))) for path in paths]

    async def has_directory(self, directory: str) -> bool:
        return await run_in_thread(_is_directory, self.resolve(directory + _PLACEHOLDER_NAME, writing=True))

    async def get_free_bytes(self, directory: str) -> int | None:
        return await run_in_thread(_get_free_bytes, self.resolve(directory + _PLACEHOLDER_NAME, writing=True))

    async def commit_directory(self, staging_dir: str, directory: str, files: Sequence[TransferredFile]) -> None:
        there, to = (self.resolve(place + _PLACEHOLDER_NAME, writing=True) for place in (staging_dir, directory))
        try:
            await run_in_thread(_commit_directory, there, to, [file.path for file in files])
        except OSError as error:
            raise build_transfer_error(error, staging_dir, to) from error

    async def _list_directory(self, directory: str, path: str, maximum: int) -> Sequence[DirectoryEntry]:
        return await run_in_thread(
            _scan_directory, self.resolve(join_location(directory, path + _PLACEHOLDER_NAME)), maximum
        )


class RunFileStore(LocalFileStore):
    """The files of one run. Locations are paths relative to the run directory, which is inside `runs`."""

    def __init__(self, runs: Path, directory: Path) -> None:
        self.directory = directory
        # Paths are confined to `runs`, because a job could replace its run directory with a symlink.
        self._runs, self._run = (
            runs,
            directory.relative_to(runs),
        )

    # everything in a run directory is writable
    def resolve(self, location: str, *, writing: bool = False) -> ConfinedPath:  # noqa: ARG002
        return confine_path(self._runs, f"{self._run}/{location}")


@asynccontextmanager
async def open_local_source(file: ConfinedPath, name: str, to: ConfinedPath | None = None) -> AsyncIterator[SourceFile]:
    """Open a local file as a source. `name` and `to` are only used in messages."""
    try:
        async with acquire_in_thread(lambda: open_source(file), os.close) as descriptor:
            file_stat = os.fstat(descriptor)
            yield SourceFile(
                name,
                partial(_iter_chunks, descriptor),
                size_bytes=file_stat.st_size,
                stored_bytes=file_stat.st_blocks * 512,
                mode=file_stat.st_mode & 0o777 | 0o600,  # Scripts stay executable, and the owner can replace them.
                mtime_s=int(file_stat.st_mtime),
            )
    except OSError as error:
        raise build_transfer_error(_set_error_path(error, file.path), name, to) from error


def _set_error_path(error: OSError, path: Path) -> OSError:
    """Put the full path into an error that names a file, because a relative name would be ambiguous."""
    if error.filename is not None:
        error.filename = str(path)
    return error


async def _iter_chunks(file: int, start: int) -> AsyncIterator[bytes]:
    os.lseek(file, start, os.SEEK_SET)
    while chunk := await run_in_thread(os.read, file, CHUNK_BYTES):
        yield chunk


def _join_confined(directory: ConfinedPath, path: str) -> ConfinedPath:
    return ConfinedPath(directory.root, (*directory.names[:-1], *path.split("/")))


def _scan_directory(directory: ConfinedPath, maximum: int) -> list[DirectoryEntry]:
    with open_parent_dir(directory) as descriptor, os.scandir(descriptor) as entries:
        return [_build_entry(entry) for entry in islice(entries, maximum)]


def _build_entry(entry: os.DirEntry[str]) -> DirectoryEntry:
    file_stat = entry.stat(follow_symlinks=False)
    return DirectoryEntry(
        entry.name, _KINDS.get(stat.S_IFMT(file_stat.st_mode), "other"), file_stat.st_size, int(file_stat.st_mtime)
    )


def compute_sha256(file: ConfinedPath) -> str | None:
    """Return the SHA-256 digest of a file, or `None` if it cannot be opened."""
    digest = hashlib.sha256()
    try:
        descriptor = open_source(file)
    except (OSError, TaskFailedError):
        return None
    try:
        while chunk := os.read(descriptor, CHUNK_BYTES):
            digest.update(chunk)
    finally:
        os.close(descriptor)
    return digest.hexdigest()


def _is_directory(directory: ConfinedPath) -> bool:
    try:
        with open_parent_dir(directory):
            return True
    except FileNotFoundError:
        return False


def _get_free_bytes(directory: ConfinedPath) -> int | None:
    """Return the free space for a directory, using its nearest existing ancestor if it does not exist."""
    for depth in range(len(directory.names) - 1, -1, -1):
        with (
            suppress(FileNotFoundError),
            open_parent_dir(ConfinedPath(directory.root, (*directory.names[:depth], _PLACEHOLDER_NAME))) as dir_fd,
        ):
            disk_stats = os.fstatvfs(dir_fd)
            return disk_stats.f_bavail * disk_stats.f_frsize
    return None


def _commit_directory(hidden: ConfinedPath, directory: ConfinedPath, paths: Sequence[str]) -> None:
    """Rename the staging directory if the destination does not exist, or else move its files one by one."""
    old, new = (ConfinedPath(confined.root, confined.names[:-1]) for confined in (hidden, directory))
    with open_parent_dir(hidden, create=True) as dir_fd:
        sync_filesystem(dir_fd)
    if new.names and old.names[:-1] == new.names[:-1]:
        with open_parent_dir(old) as parent_fd:
            try:
                os.rename(old.name, new.name, src_dir_fd=parent_fd, dst_dir_fd=parent_fd)
            except OSError as error:
                if error.errno not in (errno.ENOTEMPTY, errno.EEXIST):
                    raise
            else:
                os.fsync(parent_fd)
                return
    directories = {""}
    for path in paths:
        source, to = _join_confined(hidden, path), _join_confined(directory, path)
        with open_parent_dir(source) as source_fd, open_parent_dir(to, create=True) as dir_fd:
            os.rename(source.name, to.name, src_dir_fd=source_fd, dst_dir_fd=dir_fd)
        directories |= {"/".join(path.split("/")[:depth]) + "/" for depth in range(1, path.count("/") + 1)}
    for inner in sorted(directories, key=len, reverse=True):
        empty = ConfinedPath(hidden.root, (*hidden.names[:-1], *filter(None, inner.split("/"))))
        with suppress(OSError), open_parent_dir(empty) as parent_fd:
            os.rmdir(empty.name, dir_fd=parent_fd)


class FileTransfer(LocalFileStore, AsyncCloseable):
    """Copies files between the run directory and other file systems that are mounted on this host."""

    schemes: tuple[str, ...] = ("file",)

    def __init__(self, site: SiteLayout, roots: StagingRoots) -> None:
        self._runs = site.root / "runs"
        self._environments = site.environments_dir
        self._roots = roots

    async def fetch(
        self, source: str, destination: Path, *, sha256: str | None, observer: TransferObserver = pass_through
    ) -> TransferredFile:
        to = confine_to_run_dir(self._runs, destination)
        async with open_local_source(self._resolve_source(source, self._runs / to.names[0]), source, to) as file:
            return await receive_file(observer(replace(file, sha256=sha256)), to)

    async def close(self) -> None:
        """Do nothing, because this transfer has no connections."""

    async def deliver(
        self, source: Path, destination: str, *, observer: TransferObserver = pass_through
    ) -> TransferredFile:
        to = self.resolve(destination, writing=True)
        async with open_local_source(confine_to_run_dir(self._runs, source), str(source), to) as file:
            return await receive_file(observer(file), to)

    def resolve(self, location: str, *, writing: bool = False) -> ConfinedPath:
        if writing:
            return self._roots.check(_resolve_in_roots(location, self._roots.writable, "write"))
        return self._resolve_source(location)

    def _resolve_source(self, url: str, *run: Path) -> ConfinedPath:
        """Resolve a source URL, which may be in a root, in the site's environments, or in the run directory."""
        path = _parse_file_url(url)
        own = find_containing_root((self._environments, *run), path) if path.startswith("/") else None
        return own or self._roots.check(_resolve_in_roots(url, self._roots.readable, "read"))


def _resolve_in_roots(url: str, roots: Sequence[Path], access: str) -> ConfinedPath:
    path = _parse_file_url(url)
    found = (
        find_containing_root(roots, path) if path.startswith("/") else confine_path(roots[0], path) if roots else None
    )
    if found is not None:
        return found
    allowed = ", ".join(str(root) for root in roots) or "none"
    raise TaskFailedError(
        FailureCause.REJECTED,
        f"{url} is outside the directories that staging may {access} ({allowed}): "
        "add its directory to the worker's WARRENER_STAGE_ROOTS, or use another URL scheme",
    )


def confine_to_run_dir(runs: Path, path: Path) -> ConfinedPath:
    """Convert a path below a run directory to a `ConfinedPath`.

    Raises:
        TaskFailedError: If the path is anywhere else. The cause is `REJECTED`.
    """
    file = confine_path(runs, os.path.relpath(path, runs)) if ".." not in path.parts else None
    if file is None or len(file.names) < 2:  # noqa: PLR2004 - the run directory and a file in it
        raise TaskFailedError(FailureCause.REJECTED, f"{path} is not inside a run directory in {runs}")
    return file


def _parse_file_url(url: str) -> str:
    path = url.partition(":")[2]
    if path.startswith("//"):
        host, slash, rest = path[2:].partition("/")
        if host not in ("", "localhost"):
            raise TaskFailedError(
                FailureCause.REJECTED,
                f"{url} names the host {host!r}, but a file: URL cannot have a host; write file:/path",
            )
        path = slash + rest
    return unquote(path)
