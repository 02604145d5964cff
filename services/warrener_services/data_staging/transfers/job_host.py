"""Stages files between a run and the SSH host of its jobs without passing them through this worker.

The SFTP transfer at the other end of the copy applies the access rules as usual. Only the way of the content differs.
"""

from __future__ import annotations

import os
import secrets
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from pathlib import Path
from urllib.parse import urlsplit

import structlog

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.fs.job_files import JobFile, WaitReporter
from warrener.fs.remote_files import MAX_EAGER_BYTES, RemoteStore, download_remote_files, list_stores
from warrener.fs.remote_links import DOWNLOADS_DIR, lock_remote_link, read_remote_link
from warrener.fs.site_layout import SiteLayout
from warrener.fs.threads import run_in_thread
from warrener.ssh.client import DEFAULT_SSH_PORT, SshHost
from warrener.transfers.base import TransferredFile, TransferSourceFile
from warrener.transfers.confined_paths import open_parent_dir
from warrener.transfers.directory_listing import DirectoryEntry
from warrener_services.data_staging.transfers.file import DirectoryTransfer, open_local_source

log = structlog.get_logger(__name__)


def find_job_host_transfer(
    site: SiteLayout, run_dir: Path, url: str, report_wait: WaitReporter
) -> JobHostTransfer | None:
    """Return the run's end of a copy from or to a URL, if that is an `sftp:` URL on a job host. This blocks."""
    with suppress(ValueError):  # The SFTP transfer reports an invalid URL.
        parts = urlsplit(url)
        wanted = (parts.hostname, parts.port or DEFAULT_SSH_PORT)
        stores = [
            store
            for store in list_stores(site)
            if (target := store.read_target()) and (target.host.lower(), target.port or DEFAULT_SSH_PORT) == wanted
        ]
        if stores and parts.scheme == "sftp":
            return JobHostTransfer(site, run_dir, (parts.hostname or "", parts.port), stores, report_wait)
    return None


class JobHostTransfer(DirectoryTransfer):
    """A run directory whose large files are read and written on an SSH host, in one of `stores`."""

    def __init__(
        self, site: SiteLayout, directory: Path, host: SshHost, stores: Sequence[RemoteStore], report_wait: WaitReporter
    ) -> None:
        super().__init__(site.runs_dir, directory)
        self._site, self._host, self._report_wait = site, host, report_wait
        self._stores = {store.name: store for store in stores}
        active = [store for store in stores if store.is_active()]
        users = {target.user for store in active if (target := store.read_target())}
        self.destination = active[0] if len(users) == 1 else None
        """The store for incoming files. With several accounts on the host, it is unknown which one will need them."""

    @asynccontextmanager
    async def open(self, location: str) -> AsyncIterator[TransferSourceFile]:
        file = self.resolve(location)
        if (link := await run_in_thread(read_remote_link, file.path)) is None:
            async with super().open(location) as source:
                yield source
            return

        async def read(start: int) -> AsyncIterator[bytes]:
            await download_remote_files(self._site, self.directory.path, [location], self._report_wait)
            async with open_local_source(file, location) as downloaded:
                async for chunk in downloaded.read(start):
                    yield chunk

        mtime_s = int((await run_in_thread(file.path.lstat)).st_mtime)
        source = TransferSourceFile(
            location, read, link.size_bytes, mode=link.mode, mtime_s=mtime_s, sha256=link.sha256
        )
        if (store := self._stores.get(link.store)) is not None:
            path = await store.request("locate", self._report_wait, name=location, link=link)
            source = replace(source, remote_location=(self._host, path))
        yield source

    async def store(self, source: TransferSourceFile, location: str) -> TransferredFile:
        return await self._copy_on_host(source, location) or await super().store(source, location)

    async def store_staged(self, source: TransferSourceFile, location: str) -> TransferredFile:
        return await self._copy_on_host(source, location) or await super().store_staged(source, location)

    async def get_free_bytes(self, directory: str) -> int | None:
        return None if self.destination else await super().get_free_bytes(directory)

    async def _copy_on_host(self, source: TransferSourceFile, location: str) -> TransferredFile | None:
        """Have the job worker keep a copy of a file, whose digest the staging account has computed on the host."""
        run_dir, size_bytes, to = self.directory.path, source.size_bytes or 0, self.resolve(location)
        if not (self.destination and source.remote_location and source.sha256 and size_bytes > MAX_EAGER_BYTES):
            return None
        file = JobFile(f"{DOWNLOADS_DIR}/{secrets.token_hex(8)}", "file", source.mode, size_bytes, source.sha256)

        def move_link() -> None:
            if source.mtime_s is not None:
                os.utime(run_dir / file.name, (source.mtime_s, source.mtime_s), follow_symlinks=False)
            with open_parent_dir(to, create=True) as parent_fd:
                lock_remote_link(parent_fd, to.name)
                os.rename(run_dir / file.name, to.name, dst_dir_fd=parent_fd)
                os.fsync(parent_fd)

        try:
            await self.destination.request(
                "keep", self._report_wait, run=run_dir.name, directory=str(run_dir.relative_to(self._site.root)),
                sources=[(file, source.remote_location[1])],
            )  # fmt: skip
            await run_in_thread(move_link)
        except (TaskFailedError, OSError) as error:
            if isinstance(error, TaskFailedError) and error.cause is FailureCause.STAGE:
                raise  # The host has no space, so the file could not be sent back there either.
            log.warning(
                "cannot copy on the job host, copying through the worker", source=source.name, reason=str(error)
            )
            return None
        finally:
            await run_in_thread((run_dir / file.name).unlink, missing_ok=True)
        return TransferredFile(str(to), size_bytes, source.sha256)

    async def _list_directory(self, directory: str, path: str, maximum: int) -> Sequence[DirectoryEntry]:
        def describe(entry: DirectoryEntry) -> DirectoryEntry:
            link = read_remote_link(self.resolve(directory + path + entry.name).path)
            return entry if link is None else replace(entry, kind="file", size_bytes=link.size_bytes)

        entries = await super()._list_directory(directory, path, maximum)
        return await run_in_thread(lambda: [*map(describe, entries)])
