"""The gateway's store, which has the uploads of clients, and the published results that wait for their clients.

Contents reach it and leave it over HTTP, and never pass through the database or the broker. Each project has its own
copy of a content, because knowing a digest must not give access to it. The store is one of these:

- The bucket in which the workers keep the files of runs, if there is one.
- The site's own store, if the workers run in the gateway's process.
- Otherwise a directory, which all gateways of an installation share.

An incomplete upload is a file in the directory's `incoming/`, which is locked while a request writes it. Its size says
where the upload continues. A worker passes on any other file of a run in pieces, each through a file in `relay/`.
"""

from __future__ import annotations

import errno
import hashlib
import os
import secrets
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Collection, Iterator, Mapping
from contextlib import ExitStack, aclosing, contextmanager, suppress
from pathlib import Path
from typing import BinaryIO

from warrener.core.errors import ConflictError, InvalidRequestError, NotFoundError, OverloadedError, UnavailableError
from warrener.files.base import Storage
from warrener.files.directory_store import DirectoryStore
from warrener.files.manifest import Entry, InvalidManifestError, Manifest
from warrener.files.uploads import iter_range
from warrener.files.workspace import open_store
from warrener.fs.cancellation import raise_if_cancelled
from warrener.fs.locks import close_on_fork, try_lock
from warrener.fs.safe_io import open_regular_fd
from warrener.fs.site_layout import SiteLayout
from warrener.fs.threads import run_in_thread
from warrener.fs.tree_removal import DiskUsage, measure_disk_usage

FULL_DISK_MESSAGE = (
    "the gateway's disk has no room for this file; free some space there, as with `warrener clean`, and repeat the "
    "command"
)
_FULL_DISK_ERRORS = (errno.ENOSPC, errno.EDQUOT)


class GatewayStore:
    """The contents of all projects. The methods raise `OSError` if the disk or the bucket fails.

    Attributes:
        site: The directory.
        storage: The bucket, if there is one. The directory then has only incomplete uploads.
        is_workers_site: Whether the directory is that of the workers, whose cleanup then covers it.
        prepare: Is awaited with a project and some keys before the store looks for those contents.
    """

    def __init__(self, site: SiteLayout, storage: Storage | None = None, *, is_workers_site: bool = False) -> None:
        self.site = site
        self.storage = storage
        self.is_workers_site = is_workers_site
        self.prepare: Callable[[str, Collection[str]], Awaitable[None]] | None = None

    @property
    def is_shared_with_workers(self) -> bool:
        """Whether the workers keep the outputs of runs in the same store."""
        return self.is_workers_site or self.storage is not None

    def open_directory(self, project: str) -> DirectoryStore:
        """Return a project's part of the directory."""
        return open_store(self.site, project)

    async def find_sizes(self, project: str, keys: Collection[str], *, renews: bool = False) -> dict[str, int]:
        """Return the sizes in bytes of those contents that a project has. A cleanup spares those that it `renews`."""
        if self.prepare is not None:
            await self.prepare(project, keys)
        if self.storage is not None:
            return await self.storage.find_sizes(project, keys)
        directory = self.open_directory(project)

        def find() -> dict[str, int]:
            sizes = {}
            for key in keys:
                with suppress(FileNotFoundError):
                    sizes[key] = os.lstat(directory.locate(key)).st_size
            if renews:
                directory.renew(sizes)
            return sizes

        return await run_in_thread(find)

    async def discard_damaged(self, project: str, keys: Collection[str]) -> None:
        """Delete those of some contents in a directory that do not match their digests, so that they are sent again."""

        def verify() -> None:
            for key in keys:
                with suppress(FileNotFoundError), self.open_directory(project).open(key):
                    pass

        if keys and self.storage is None:
            await run_in_thread(verify)

    async def read_small(self, project: str, keys: Collection[str]) -> dict[str, bytes]:
        """Return those of some contents that a project has intact."""
        contents = {}

        def read_files() -> None:
            for key in keys:
                with suppress(FileNotFoundError):
                    contents[key] = self.open_directory(project).read(key)

        if self.storage is None:
            await run_in_thread(read_files)
            return contents
        for key in keys:
            with suppress(FileNotFoundError):
                content = b"".join([part async for part in self.storage.read_content(project, key, 0)])
                if hashlib.sha256(content).hexdigest() == key:
                    contents[key] = content
                else:
                    await self.storage.get_store(project).delete([key])
        return contents

    async def read_manifest(self, project: str, digest: str) -> Manifest:
        """Return an uploaded manifest. Raise `NotFoundError` if it is missing, or `InvalidRequestError` if invalid."""
        from warrener.api.uploads import MAX_MANIFEST_BYTES

        with explain_store_errors():
            sizes = await self.find_sizes(project, [digest] if digest else [])
            if sizes.get(digest, 0) > MAX_MANIFEST_BYTES:
                raise InvalidRequestError(f"the manifest exceeds {MAX_MANIFEST_BYTES >> 20} MiB; upload fewer files")
            found = await self.read_small(project, sizes)
        if not found:
            raise NotFoundError(f"the manifest {digest[:12]} has not been uploaded to the project {project}")
        try:
            return await run_in_thread(_parse_manifest, found[digest])
        except InvalidManifestError as error:
            raise InvalidRequestError(str(error)) from None

    async def read(
        self, project: str, key: str, start: int, end: int, *, is_verified: bool = True
    ) -> AsyncGenerator[bytes]:
        """Yield the bytes of a content from `start` to before `end`. Raise `FileNotFoundError` if it is missing."""
        if self.storage is None:
            parts = read_stored(self.open_directory(project), key, start, end, is_verified=is_verified)
        else:
            parts = self.storage.read_content(project, key, start)
        async with aclosing(parts):
            async for part in parts:
                yield part[: end - start]
                start += len(part)
                if start >= end:
                    return

    async def add_small(self, project: str, contents: Mapping[str, bytes]) -> None:
        """Store contents by their digests, which the caller has verified, so that they survive a power failure."""
        directory = self.open_directory(project)

        def write() -> None:
            for key, content in contents.items():
                directory.receive(key, [content])
            directory.sync(contents)

        if self.storage is None:
            await run_in_thread(write)
            return
        paths = {key: directory.get_incoming_path(secrets.token_hex(16)) for key in contents}
        try:
            await run_in_thread(lambda: [path.write_bytes(contents[key]) for key, path in paths.items()])
            await self.storage.get_store(project).put(paths, lambda _: None)
        finally:
            for path in paths.values():
                path.unlink(missing_ok=True)

    async def measure(self, project: str) -> int:
        """Return the bytes that a project keeps here, apart from those that its workers measure."""
        usage = DiskUsage()
        if not self.is_workers_site:
            await run_in_thread(measure_disk_usage, self.site.stores_dir, project, usage, raise_if_cancelled)
        return usage.size_bytes

    def list_projects(self) -> list[str]:
        """Return the projects that have a part of the directory. This blocks on disk I/O."""
        return [path.name for path in self.site.stores_dir.glob("*")]

    def clean(self, project: str, kept: Collection[str], before_s: float, *, is_dry_run: bool) -> dict[str, list[int]]:
        """Delete a project's incomplete uploads and other contents than `kept`, and return their sizes by kind.

        What has changed since the Unix time `before_s` stays. This blocks on disk I/O.
        """
        from warrener.maintenance.site_cleanup import delete_stale_records

        directory = self.open_directory(project)
        unused = [one for one in directory.list_contents() if one.key not in kept and one.stored_at_s < before_s]
        abandoned = []
        for path in (*directory.incoming_dir.glob("*"), *self.relay_dir.glob("*")):
            with suppress(FileNotFoundError), open_regular_fd(path) as descriptor:
                stats = os.fstat(descriptor)
                if stats.st_ctime < before_s and _lock(descriptor):
                    abandoned.append(stats.st_size)
                    if not is_dry_run:
                        path.unlink()
        if not is_dry_run:
            directory.delete(content.key for content in unused)
            delete_stale_records(self.site, time.time())
        return {"uploads and published results": [one.size_bytes for one in unused], "abandoned uploads": abandoned}

    def get_received_bytes(self, project: str, sender: str, digest: str) -> int:
        """Return how much of an incomplete upload has arrived. This blocks on disk I/O."""
        try:
            return self._locate_incomplete(project, sender, digest).stat().st_size
        except FileNotFoundError:
            return 0

    @contextmanager
    def open_incomplete(self, project: str, sender: str, digest: str) -> Iterator[BinaryIO]:
        """Yield the file of an incomplete upload for appending. Raise `OverloadedError` if another request has it.

        An upload that fills the disk is discarded, because jobs and the database need that space too.
        """
        path = self._locate_incomplete(project, sender, digest)
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        flags = os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_NOFOLLOW | os.O_CLOEXEC
        with close_on_fork(os.open(path, flags, 0o600)) as descriptor:
            # The request that had the lock may have moved the file into the store.
            if not (_lock(descriptor) and _is_at(descriptor, path)):
                raise OverloadedError("another request is still sending this file; retry in 1 s", retry_after_s=1)
            try:
                with open(descriptor, "ab", closefd=False) as file:
                    yield file
            except OSError as error:
                if error.errno in _FULL_DISK_ERRORS:
                    path.unlink(missing_ok=True)
                raise

    async def complete(self, project: str, sender: str, digest: str) -> None:
        """Move an upload into the store. Raise `DigestMismatchError` if it is damaged, which discards it."""
        path = self._locate_incomplete(project, sender, digest)
        directory = self.open_directory(project)
        if self.storage is None:
            await run_in_thread(directory.adopt, digest, path)
            await run_in_thread(directory.sync, [digest])
            return
        try:
            await self.storage.get_store(project).put({digest: path}, lambda _: None)
        finally:
            path.unlink(missing_ok=True)

    def _locate_incomplete(self, project: str, sender: str, digest: str) -> Path:
        name = hashlib.sha256(f"{sender} {digest}".encode()).hexdigest()[:32]
        return self.open_directory(project).incoming_dir / name

    @contextmanager
    def expect_piece(self) -> Iterator[Path]:
        """Yield an empty file, which anybody who knows its name may write through `locate_piece`."""
        path = self.locate_piece(secrets.token_hex(16))
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with close_on_fork(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)) as descriptor:
            try:
                _lock(descriptor)  # A cleanup spares it.
                yield path
            finally:
                path.unlink(missing_ok=True)

    def locate_piece(self, name: str) -> Path:
        """Return the path of a file of `expect_piece`."""
        return self.relay_dir / name

    @property
    def relay_dir(self) -> Path:
        return self.site.root / "relay"


async def read_stored(
    store: DirectoryStore, key: str, start: int, end: int, *, is_verified: bool = True
) -> AsyncGenerator[bytes]:
    """Yield a range of a content in a directory. Raise `FileNotFoundError` if it is missing or was damaged."""
    with ExitStack() as stack:
        descriptor = await run_in_thread(
            lambda: stack.enter_context(store.open(key) if is_verified else open_regular_fd(store.get_path(key)))
        )
        async for part in iter_range(descriptor, start, end):
            yield part


@contextmanager
def explain_store_errors() -> Iterator[None]:
    """Turn the errors of the gateway's store into errors for its client."""
    try:
        yield
    except OSError as error:
        if error.errno in _FULL_DISK_ERRORS:
            raise ConflictError(FULL_DISK_MESSAGE) from None
        raise UnavailableError(f"the gateway cannot use its store: {error.strerror or error}") from error


def _parse_manifest(data: bytes) -> Manifest:
    manifest = Manifest.from_bytes(data).validate()
    for entry in manifest:
        if entry.kind not in ("file", "directory") or entry != Entry(*entry[:6]):
            raise InvalidManifestError(
                f"the manifest lists {entry.path[:200]!r}, which is not a plain file or directory"
            )
    return manifest


def _lock(descriptor: int) -> bool:
    try:
        return try_lock(descriptor)
    except OSError:  # The file system has no locks. Two writers then damage an upload, which its digest shows.
        return True


def _is_at(descriptor: int, path: Path) -> bool:
    try:
        return os.path.samestat(os.fstat(descriptor), path.lstat())
    except FileNotFoundError:
        return False
