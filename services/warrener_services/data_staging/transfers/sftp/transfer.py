"""Transfers files between a run directory and the directories on SSH hosts that the settings allow.

    sftp://host/absolute/path        the user and the port come from the worker's SSH configuration

Remote symlinks are resolved before a path is checked against the allowed directories.
"""

from __future__ import annotations

import asyncio
import hashlib
import posixpath
import secrets
import stat
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from typing import TYPE_CHECKING, Final, Self

from warrener.core.errors import (
    FailureCause,
    TaskFailedError,
    UnavailableError,
    describe_error,
    explain_connection_error,
)
from warrener.files.transfers.base import (
    DirectoryCapableTransfer,
    DirectoryManifest,
    TransferContext,
    TransferInterruptedError,
    TransferredFile,
    TransferSourceFile,
)
from warrener.files.transfers.directory_listing import (
    PLACEHOLDER_NAME,
    DirectoryEntry,
    get_base_dir,
    get_entry_kind,
    list_matching_files,
)
from warrener.files.transfers.receiver import build_no_space_error
from warrener.files.transfers.ssh import (
    DIRECT_COPIERS,
    AllowedSshDirectory,
    SshLocation,
    is_within,
    list_ssh_roots,
    normalize_ssh_url,
    resolve_location,
)
from warrener.ssh.connections import SshConnectionPool
from warrener_services.data_staging.transfers.sftp.files import (
    ResumableSftpFile,
    SftpSource,
    SftpUpload,
    get_disconnect_errors,
    get_remote_checksums,
    is_resumable,
    sync_remote_disk,
)

if TYPE_CHECKING:
    import asyncssh

_DOT_ENTRIES: Final = 2
"""Every directory listing includes `.` and `..`."""
_LIST_TIMEOUT_S: Final = 600.0
"""The timeout for listing one directory."""


class SftpTransfer(DirectoryCapableTransfer):
    """Copies files and directories to, from and between SSH hosts."""

    def __init__(self, roots: Sequence[str], hosts: SshConnectionPool, direct: Sequence[str] = ()) -> None:
        self._roots = [AllowedSshDirectory.parse(root) for root in roots]
        self._hosts = hosts
        self._direct = DIRECT_COPIERS.load("ssh")(hosts, direct) if direct else None
        self._real_roots: dict[AllowedSshDirectory, str] = {}
        """The path of each root after resolving symlinks."""
        self._created_dirs: set[tuple[str, str]] = set()
        """The staging directories that have already been created, by host and path."""

    @classmethod
    def from_context(cls, context: TransferContext) -> Self:
        return cls(list_ssh_roots(context.settings), context.ssh, context.settings.stage_direct)

    def normalize_destination(self, location: str) -> str:
        return normalize_ssh_url(location)

    @asynccontextmanager
    async def open(self, location: str) -> AsyncIterator[TransferSourceFile]:
        remote, root = resolve_location(self._roots, location, writing=False)
        async with self._open_session(remote, f"cannot stage {location}") as session:
            path = await self._resolve_path(session, remote.path, root, location)
            attributes = await session.stat(path)
            mode = attributes.permissions or 0
            if stat.S_IFMT(mode) not in (0, stat.S_IFREG):
                problem = f"a directory; write {location}/ to stage all of it" if stat.S_ISDIR(mode) else "not a file"
                raise TaskFailedError(FailureCause.STAGE, f"cannot stage {location}: it is {problem}")
            file = SftpSource(self._hosts, remote.ssh_host, path, attributes, location)
            async with AsyncExitStack() as stack:

                def read(start: int) -> AsyncIterator[bytes]:
                    chunks = file.read(start)
                    stack.push_async_callback(chunks.aclose)  # This closes the remote file if the caller stops early.
                    return chunks

                yield TransferSourceFile(
                    location,
                    read,
                    attributes.size,
                    mode=mode & 0o777 | 0o600,
                    mtime_s=attributes.mtime,
                    remote_location=(remote.ssh_host, path),
                    version=file.version,
                )

    async def store(self, source: TransferSourceFile, location: str) -> TransferredFile:
        remote, root = resolve_location(self._roots, location, writing=True)
        async with self._open_session(remote, f"cannot stage {source.name} to {location}") as session:
            directory = posixpath.dirname(remote.path)
            await self._make_directory(session, directory, root, location)
            await _check_free_space(session, directory, source, location)
            part = f"{directory}/{_build_partial_name(source, remote.path)}"
            uploaded = await SftpUpload(self._hosts, self._direct, remote.ssh_host, source, part, staged=False).run(
                location
            )
            await self._verify_checksums(remote, {part: uploaded.sha256}, location)
            if source.owner is not None:
                await source.owner.wait_for_lease()
            await (await self._hosts.get_sftp(remote.ssh_host)).posix_rename(part, remote.path)
            return uploaded

    async def store_staged(self, source: TransferSourceFile, location: str) -> TransferredFile:
        remote, root = resolve_location(self._roots, location, writing=True)
        directory = posixpath.dirname(remote.path)
        async with self._open_session(remote, f"cannot stage {source.name} to {location}") as session:
            if (remote.host_name, directory) not in self._created_dirs:
                await self._make_directory(session, directory, root, location)
                self._created_dirs.add((remote.host_name, directory))
            try:
                upload = SftpUpload(self._hosts, self._direct, remote.ssh_host, source, remote.path, staged=True)
                return await upload.run(location)
            except BaseException:
                self._created_dirs.discard((remote.host_name, directory))  # The directory may no longer exist.
                raise

    async def build_manifest(self, location: str) -> DirectoryManifest:
        directory = get_base_dir(location)
        remote, root = resolve_location(self._roots, directory + PLACEHOLDER_NAME, writing=False)
        async with self._open_session(remote, f"cannot stage {location}") as session:
            top = await self._resolve_path(session, posixpath.dirname(remote.path), root, directory)
            return DirectoryManifest(
                directory, await list_matching_files(partial(_list_directory, session, top), location)
            )

    async def compute_checksums(self, directory: str, paths: Sequence[str]) -> Sequence[str | None]:
        remote, _ = resolve_location(self._roots, directory + PLACEHOLDER_NAME, writing=False)
        top = posixpath.dirname(remote.path)
        found = await get_remote_checksums(self._hosts, remote.ssh_host, [f"{top}/{path}" for path in paths])
        return [found.get(f"{top}/{path}") for path in paths]

    async def has_directory(self, directory: str) -> bool:
        remote, _ = resolve_location(self._roots, directory + PLACEHOLDER_NAME, writing=True)
        async with self._open_session(remote, f"cannot stage to {directory}") as session:
            return await session.isdir(posixpath.dirname(remote.path))

    async def get_free_bytes(self, directory: str) -> int | None:
        remote, root = resolve_location(self._roots, directory + PLACEHOLDER_NAME, writing=True)
        async with self._open_session(remote, f"cannot stage to {directory}") as session:
            return await _get_free_bytes(
                session, await _find_existing_ancestor(session, posixpath.dirname(remote.path), root)
            )

    async def commit_directory(self, staging_dir: str, directory: str, files: Sequence[TransferredFile]) -> None:
        old, root = resolve_location(self._roots, staging_dir + PLACEHOLDER_NAME, writing=True)
        new, _ = resolve_location(self._roots, directory + PLACEHOLDER_NAME, writing=True)
        staging_path = posixpath.dirname(old.path)
        remote = posixpath.dirname(new.path)
        async with self._open_session(new, f"cannot stage to {directory}") as session:
            await self._make_directory(session, staging_path, root, staging_dir)
            self._created_dirs = {
                (host, path)
                for host, path in self._created_dirs
                if host != new.host_name or not is_within(path, staging_path)
            }
            await self._verify_checksums(new, {f"{staging_path}/{file.path}": file.sha256 for file in files}, directory)
            await self._sync(new, staging_path, files)
            if posixpath.dirname(staging_path) == posixpath.dirname(remote) and not await session.exists(remote):
                await session.posix_rename(staging_path, remote)
                return
            for file in files:
                await self._make_directory(session, posixpath.dirname(f"{remote}/{file.path}"), root, directory)
                await session.posix_rename(f"{staging_path}/{file.path}", f"{remote}/{file.path}")
            await session.rmtree(staging_path, ignore_errors=True)

    async def _sync(self, remote: SshLocation, directory: str, files: Sequence[TransferredFile]) -> None:
        """Flush the files of a remote directory to disk."""
        if await sync_remote_disk(self._hosts, remote.ssh_host, directory):
            return
        for written in files:
            file = ResumableSftpFile(self._hosts, remote.ssh_host, f"{directory}/{written.path}", resume=True)
            await file.sync()
            await file.close()

    async def _verify_checksums(self, remote: SshLocation, checksums: Mapping[str, str], location: str) -> None:
        """Compare uploaded files with their expected checksums. Delete any that differ, and raise `TaskFailedError`.

        Nothing is checked if the host cannot compute checksums.
        """
        found = await get_remote_checksums(self._hosts, remote.ssh_host, list(checksums))
        mismatched = [path for path, checksum in found.items() if checksum != checksums[path]]
        if mismatched:
            session = await self._hosts.get_sftp(remote.ssh_host)
            for path in mismatched:
                await session.remove(path)
            raise TaskFailedError(
                FailureCause.STAGE,
                f"cannot stage to {location}: an uploaded file has the sha256 {found[mismatched[0]]}, "
                f"but {checksums[mismatched[0]]} was expected",
            )

    async def _resolve_path(self, session: asyncssh.SFTPClient, path: str, root: AllowedSshDirectory, url: str) -> str:
        """Resolve the symlinks in a remote path. Raises `TaskFailedError` if the result is outside the root."""
        if root not in self._real_roots:
            self._real_roots[root] = str(await session.realpath(root.directory))
        found = str(await session.realpath(path))
        if not is_within(found, self._real_roots[root]):
            raise TaskFailedError(
                FailureCause.REJECTED, f"{url} resolves to {found}, which is outside {root.host}{root.directory}"
            )
        return found

    async def _make_directory(
        self, session: asyncssh.SFTPClient, directory: str, root: AllowedSshDirectory, url: str
    ) -> None:
        """Create a remote directory and its parents, after checking that no symlink leads outside the root."""
        remote = await _find_existing_ancestor(session, directory, root)
        await self._resolve_path(session, remote, root, url)
        if remote != directory:
            await session.makedirs(directory, exist_ok=True)

    @asynccontextmanager
    async def _open_session(self, remote: SshLocation, error_prefix: str) -> AsyncIterator[asyncssh.SFTPClient]:
        """Yield the SFTP session for a host, and convert its errors to user-facing `TaskFailedError`s."""
        import asyncssh

        try:
            yield await self._hosts.get_sftp(remote.ssh_host)
        except UnavailableError as error:
            raise TransferInterruptedError(FailureCause.STAGE, f"{error_prefix}: {error}") from error
        except get_disconnect_errors() as error:
            raise TransferInterruptedError(
                FailureCause.STAGE, f"{error_prefix}: the connection to {remote.host} was lost"
            ) from error
        except asyncssh.SFTPNoSuchFile as error:
            raise TaskFailedError(FailureCause.STAGE, f"{error_prefix}: there is no such file") from error
        except asyncssh.SFTPPermissionDenied as error:
            raise TaskFailedError(FailureCause.STAGE, f"{error_prefix}: permission denied on {remote.host}") from error
        except TimeoutError as error:
            raise TaskFailedError(
                FailureCause.STAGE, f"{error_prefix}: {remote.host} is too slow or is not responding"
            ) from error
        except asyncssh.Error as error:
            raise TaskFailedError(
                FailureCause.STAGE,
                f"{error_prefix}: {remote.host} reported: {explain_connection_error(describe_error(error))}",
            ) from error


def _build_partial_name(source: TransferSourceFile, path: str) -> str:
    """Return the temporary name under which a file is uploaded.

    A large file always gets the same name, so that an interrupted upload can be found and resumed.
    """
    identity = (source.name, path, source.size_bytes, source.mtime_s, source.sha256, source.version)
    seed = repr(identity) if is_resumable(source) else secrets.token_hex(8)
    return f".{hashlib.sha256(seed.encode()).hexdigest()[:16]}.part"


async def _list_directory(session: asyncssh.SFTPClient, top: str, path: str, maximum: int) -> Sequence[DirectoryEntry]:
    """List a remote directory. Names are requested as bytes, because they may not be valid UTF-8."""
    found: list[DirectoryEntry] = []
    entries = 0
    async with asyncio.timeout(_LIST_TIMEOUT_S):
        async for entry in session.scandir(f"{top}/{path}".encode()):
            entries += 1
            assert isinstance(entry.filename, bytes)
            name = entry.filename.decode(errors="surrogateescape")
            attributes = entry.attrs
            if name not in (".", ".."):
                kind = get_entry_kind(attributes.permissions or 0)
                found.append(DirectoryEntry(name, kind, attributes.size or 0, attributes.mtime or 0))
            if entries >= maximum + _DOT_ENTRIES:
                break
    return found[:maximum]


async def _find_existing_ancestor(session: asyncssh.SFTPClient, directory: str, root: AllowedSshDirectory) -> str:
    """Return the directory if it exists, or else its nearest existing ancestor."""
    while directory != root.directory and not await session.exists(directory):
        directory = posixpath.dirname(directory)
    return directory


async def _check_free_space(
    session: asyncssh.SFTPClient, directory: str, source: TransferSourceFile, location: str
) -> None:
    """Raise `TaskFailedError` if a file does not fit on the remote disk."""
    free_bytes = await _get_free_bytes(session, directory)
    if free_bytes is not None and (source.size_bytes or 0) > free_bytes:
        raise build_no_space_error(source.name, location, free_bytes, source.size_bytes or 0)


async def _get_free_bytes(session: asyncssh.SFTPClient, directory: str) -> int | None:
    import asyncssh

    try:
        disk_stats = await session.statvfs(directory)
    except asyncssh.SFTPError:  # Not every server supports statvfs.
        return None
    return disk_stats.bavail * disk_stats.frsize
