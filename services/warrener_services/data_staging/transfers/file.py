"""Access to local files for staging: the files of a run, and those that `file:` URLs name.

A `file:` transfer copies between a run and the paths that `LocalAccess` allows:

    file:relative/path      relative to the workflow's directory
    file:/absolute/path     in the workflow's directory or below any root; sources may also be in the site's
                            environments
    file:///absolute/path   the same as above

A root with the prefix `ro:` is read-only. Percent escapes are decoded (`%20` is a space), but `?` and `#` are ordinary
characters. Symlinks are followed only on paths in the workflow's directory, and must lead to an allowed place.

Warrener's own state, keys and secrets stay inaccessible even if they are inside a root. `warrener up` can therefore be
started in a home directory without exposing the keys below it.
"""

from __future__ import annotations

import errno
import hashlib
import os
import stat
from abc import abstractmethod
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Self
from urllib.parse import unquote

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.shell_and_paths import normalize_path
from warrener.core.system.files import sync_filesystem
from warrener.files.local_access import LocalAccess
from warrener.files.transfers.base import (
    DirectoryCapableTransfer,
    DirectoryManifest,
    ResumePoint,
    SensorFileStatus,
    Transfer,
    TransferContext,
    TransferOwner,
    TransferredFile,
    TransferSourceFile,
)
from warrener.files.transfers.confined_paths import (
    ConfinedPath,
    confine_path,
    find_containing_root,
    open_parent_dir,
    open_source,
)
from warrener.files.transfers.directory_listing import (
    PLACEHOLDER_NAME,
    DirectoryEntry,
    get_base_dir,
    get_entry_kind,
    join_location,
    list_matching_files,
)
from warrener.files.transfers.receiver import (
    CHUNK_BYTES,
    build_transfer_error,
    find_resume_point,
    receive_file,
    remove_partial_files,
)
from warrener.files.transfers.registry import TransferRegistry
from warrener.fs.project_roots import current_project
from warrener.fs.site_layout import SiteLayout
from warrener.fs.threads import acquire_in_thread, run_in_thread
from warrener.messages.sensors import SensorCheck
from warrener.workflows.spec.task_kinds import StageTaskSpec


class LocalTransfer(DirectoryCapableTransfer):
    """The base class for reading and writing files on this host. Subclasses map locations to paths."""

    is_remote = False

    @abstractmethod
    def resolve(self, location: str, *, writing: bool = False) -> ConfinedPath:
        """Return the local path for a location. Raise `TaskFailedError` (cause `REJECTED`) if access is not allowed."""

    @asynccontextmanager
    async def open(self, location: str) -> AsyncIterator[TransferSourceFile]:
        file = self.resolve(location)
        try:
            async with acquire_in_thread(lambda: open_source(file), os.close) as descriptor:
                file_stat = os.fstat(descriptor)
                yield TransferSourceFile(
                    location,
                    partial(iter_chunks, descriptor),
                    size_bytes=file_stat.st_size,
                    stored_bytes=file_stat.st_blocks * 512,
                    mode=file_stat.st_mode & 0o777 | 0o600,  # Scripts stay executable, and the owner can replace them.
                    mtime_s=int(file_stat.st_mtime),
                    descriptor=descriptor,
                )
        except OSError as error:
            raise build_transfer_error(_set_error_path(error, file.path), location, None) from error

    async def store(self, source: TransferSourceFile, location: str) -> TransferredFile:
        return await receive_file(source, self.resolve(location, writing=True))

    async def store_staged(self, source: TransferSourceFile, location: str) -> TransferredFile:
        return await receive_file(source, self.resolve(location, writing=True), staged=True)

    async def find_resume_point(self, location: str, owner: TransferOwner) -> ResumePoint | None:
        return await run_in_thread(find_resume_point, self.resolve(location, writing=True), owner)

    def remove_partial_files(self, directory: str, owner: TransferOwner) -> None:
        """Remove what a task has left unfinished in a directory, as far as possible. This blocks on disk I/O."""
        with suppress(TaskFailedError):  # Nothing was written to a location that is not allowed.
            remove_partial_files(self.resolve(directory + PLACEHOLDER_NAME, writing=True), owner)

    async def stat(self, location: str) -> SensorFileStatus | None:
        found = await run_in_thread(_stat, self.resolve(location))
        if found is None:
            return None
        return SensorFileStatus(stat.S_ISDIR(found.st_mode), found.st_size, str(found.st_mtime_ns))

    async def build_manifest(self, location: str) -> DirectoryManifest:
        directory = get_base_dir(location)
        try:
            return DirectoryManifest(
                directory, await list_matching_files(partial(self._list_directory, directory), location)
            )
        except OSError as error:
            raise build_transfer_error(
                _set_error_path(error, self.resolve(directory + PLACEHOLDER_NAME).path.parent), location, None
            ) from error

    async def compute_checksums(self, directory: str, paths: Sequence[str]) -> Sequence[str | None]:
        return [await run_in_thread(compute_sha256, self.resolve(join_location(directory, path))) for path in paths]

    async def has_directory(self, directory: str) -> bool:
        return await run_in_thread(_is_directory, self.resolve(directory + PLACEHOLDER_NAME, writing=True))

    async def get_free_bytes(self, directory: str) -> int | None:
        return await run_in_thread(_get_free_bytes, self.resolve(directory + PLACEHOLDER_NAME, writing=True))

    async def commit_directory(self, staging_dir: str, directory: str, files: Sequence[TransferredFile]) -> None:
        staging = self.resolve(staging_dir + PLACEHOLDER_NAME, writing=True)
        to = self.resolve(directory + PLACEHOLDER_NAME, writing=True)
        try:
            await run_in_thread(_commit_directory, staging, to, [file.path for file in files])
        except OSError as error:
            raise build_transfer_error(error, staging_dir, to) from error

    async def _list_directory(self, directory: str, path: str, maximum: int) -> Sequence[DirectoryEntry]:
        return await run_in_thread(
            _scan_directory, self.resolve(join_location(directory, path + PLACEHOLDER_NAME)), maximum
        )


class DirectoryTransfer(LocalTransfer):
    """Reads and writes the files below `root`, in its subdirectory `directory`. Locations are relative to the latter.

    Only `root` may be a symlink.
    """

    def __init__(self, root: Path, directory: Path) -> None:
        self.directory = ConfinedPath(root, directory.relative_to(root).parts, is_private=True)

    def resolve(self, location: str, *, writing: bool = False) -> ConfinedPath:  # noqa: ARG002 - all files are writable
        return self.directory.join(location)

    def normalize_destination(self, location: str) -> str:
        return normalize_path(location)


@dataclass(frozen=True)
class FileUrlTransfer(LocalTransfer):
    """Accesses the file systems that are mounted on this host, through `file:` URLs.

    Attributes:
        access: The paths that the worker may use.
        environments_dir: The site's environments. A project may read its own, although the site is forbidden.
        directory: The directory of the workflow that the transfer is used for, and its inode number.
    """

    access: LocalAccess
    environments_dir: Path
    directory: tuple[str | None, int | None] = (None, None)

    @classmethod
    def from_context(cls, context: TransferContext) -> Self:
        settings = context.settings
        access = LocalAccess.from_settings(settings)
        access.validate_roots()
        return cls(access, SiteLayout(settings.site, settings.site_dir).environments_dir)

    @classmethod
    def validate_url(cls, url: str) -> None:
        host = _split_file_url(url)[0]
        if host and "{{" not in host:
            raise ValueError(f"{url[:80]} refers to the host {host[:40]!r}; write file:{host[:40]}/… or file:/path")

    def for_workflow(self, directory: str | None, inode: int | None) -> FileUrlTransfer:
        """Return the transfer to use for a workflow with this `directory` and `directory_inode`."""
        return replace(self, directory=(directory, inode))

    def normalize_destination(self, location: str) -> str:
        file = self.resolve(location + PLACEHOLDER_NAME if location.endswith("/") else location, writing=True)
        path = file.root.resolve().joinpath(*file.names)
        return f"file:{path.parent if location.endswith('/') else path}"

    def resolve(self, location: str, *, writing: bool = False) -> ConfinedPath:
        host, path = _split_file_url(location)
        if host:
            raise TaskFailedError(
                FailureCause.REJECTED,
                f"{location} names the host {host!r}, but a file: URL cannot have a host; write file:/path",
            )
        if not writing and (file := self._find_site_file(path)) is not None:
            return file
        if (relative := self._get_workflow_path(path)) is not None:
            return self._resolve_in_workflow(location, relative, writing=writing)
        roots = self.access.list_roots(writing=writing)
        file = find_containing_root(roots, path)
        if file is None:
            raise TaskFailedError(
                FailureCause.REJECTED,
                f"{location} is outside the directories that staging may {'write' if writing else 'read'} "
                f"({', '.join(map(str, roots)) or 'none'}): "
                "add its directory to the worker's WARRENER_STAGE_ROOTS, or use another URL scheme",
            )
        resolved = file.root.resolve().joinpath(*file.names)
        if self.access.is_forbidden(resolved):
            raise TaskFailedError(
                FailureCause.REJECTED,
                f"{file} is in one of Warrener's own directories, which staging cannot read or write",
            )
        return file

    def _find_site_file(self, path: str) -> ConfinedPath | None:
        """Return a path if it is in one of the current project's environments."""
        if (file := find_containing_root([self.environments_dir], path)) is not None:
            from warrener.targets.environments.lifecycle import get_project_marker

            marker = get_project_marker(current_project.get() or "")
            return file if os.path.lexists(file.root.joinpath(*file.names[:1], marker)) else None
        return None

    def _get_workflow_path(self, path: str) -> str | None:
        """Return a path relative to the workflow's directory, or None if it is to be looked up in the roots."""
        directory = self.directory[0]
        if not path.startswith("/"):
            return path
        if directory is not None and path.startswith(f"{directory}/"):
            with suppress(TaskFailedError):
                self.access.resolve(directory)
                return path.removeprefix(directory).lstrip("/")
        return None

    def _resolve_in_workflow(self, location: str, relative: str, *, writing: bool) -> ConfinedPath:
        try:
            base = self.access.resolve_workflow_directory(*self.directory)
        except TaskFailedError as error:
            raise TaskFailedError(error.cause, f"cannot use {location}: {error}") from error
        path = confine_path(base, relative).path
        # A symlink at the destination is replaced, and the file that it points to is left alone.
        real = self.access.resolve(path.parent, writing=True) / path.name if writing else self.access.resolve(path)
        if self.access.is_forbidden(real):
            self.access.resolve(real)
        # The resolved path is opened without following symlinks, in case one has been created since the check.
        # A job could also replace the workflow's directory itself.
        root = base if self.access.trusts_workflows and base in real.parents else Path("/")
        return ConfinedPath(root, real.relative_to(root).parts)


def _split_file_url(url: str) -> tuple[str, str]:
    """Return the host of a `file:` URL, which is empty for this host, and its decoded path."""
    host = ""
    path = url.partition(":")[2]
    if path.startswith("//"):
        host, slash, rest = path[2:].partition("/")
        path = slash + rest
    return "" if host == "localhost" else host, unquote(path)


def _set_error_path(error: OSError, path: Path) -> OSError:
    """Return an `OSError` with its file name replaced by the full path, because a relative name would be ambiguous."""
    if error.filename is not None:
        error.filename = str(path)
    return error


async def iter_chunks(file: int, start: int) -> AsyncIterator[bytes]:
    """Yield the content of an open file from an offset."""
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
    return DirectoryEntry(entry.name, get_entry_kind(file_stat.st_mode), file_stat.st_size, int(file_stat.st_mtime))


def compute_sha256(file: ConfinedPath) -> str | None:
    """Return the SHA-256 digest of a file, or `None` if it cannot be opened."""
    try:
        descriptor = open_source(file)
    except (OSError, TaskFailedError):
        return None
    with os.fdopen(descriptor, "rb") as opened:
        return hashlib.file_digest(opened, "sha256").hexdigest()


def _stat(file: ConfinedPath) -> os.stat_result | None:
    try:
        with open_parent_dir(file) as directory:
            return os.stat(file.name, dir_fd=directory, follow_symlinks=False)
    except (FileNotFoundError, NotADirectoryError):
        return None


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
            open_parent_dir(ConfinedPath(directory.root, (*directory.names[:depth], PLACEHOLDER_NAME))) as dir_fd,
        ):
            disk_stats = os.fstatvfs(dir_fd)
            return disk_stats.f_bavail * disk_stats.f_frsize
    return None


def _commit_directory(staging: ConfinedPath, directory: ConfinedPath, paths: Sequence[str]) -> None:
    """Move the files of a finished transfer from the staging directory to the destination directory.

    If the destination does not exist yet, the staging directory is renamed as a whole.
    """
    old, new = (ConfinedPath(confined.root, confined.names[:-1]) for confined in (staging, directory))
    with open_parent_dir(staging, create=True) as dir_fd:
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
        source = _join_confined(staging, path)
        to = _join_confined(directory, path)
        with open_parent_dir(source) as source_fd, open_parent_dir(to, create=True) as dir_fd:
            os.rename(source.name, to.name, src_dir_fd=source_fd, dst_dir_fd=dir_fd)
        directories |= {"/".join(path.split("/")[:depth]) + "/" for depth in range(1, path.count("/") + 1)}
    for inner in sorted(directories, key=len, reverse=True):
        empty = ConfinedPath(staging.root, (*staging.names[:-1], *filter(None, inner.split("/"))))
        with suppress(OSError), open_parent_dir(empty) as parent_fd:
            os.rmdir(empty.name, dir_fd=parent_fd)


def get_transfer(transfers: TransferRegistry, url: str, request: StageTaskSpec | SensorCheck) -> Transfer:
    """Return the transfer for a URL of a stage task or a sensor, whose workflow may have a directory."""
    transfer = transfers.get_for_url(url)
    if isinstance(transfer, FileUrlTransfer):
        return transfer.for_workflow(request.directory, request.directory_inode)
    return transfer
