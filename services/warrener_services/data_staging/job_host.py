"""Stages files between a run and the SSH host of its jobs without passing them through this worker.

The SFTP transfer at the other end of the copy applies the access rules as usual. Only the way of the content differs.
If the host's job worker cannot help, the content passes through this worker after all.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from urllib.parse import unquote, urlsplit

import structlog

from warrener.core.shell_and_paths import normalize_path
from warrener.files.manifest import Entry
from warrener.files.relay import RelayedStore, list_hosts
from warrener.files.transfers.base import DirectoryCapableTransfer, Transfer, TransferredFile, TransferSourceFile
from warrener.files.transfers.directory_listing import get_base_dir, join_location
from warrener.ssh.client import DEFAULT_SSH_PORT
from warrener.workflows.spec.task_kinds import StageItemSpec
from warrener_services.data_staging.task_files import StoredFilesTransfer, TaskDirectoryTransfer, build_entry
from warrener_services.data_staging.transfers.file import DirectoryTransfer

log = structlog.get_logger(__name__)

_MIN_BYTES = 256 * 1024
"""Less than this is simply downloaded."""


def find_host_stores(run: TaskDirectoryTransfer, url: str) -> list[RelayedStore]:
    """Return the stores on the host of an `sftp:` URL, the one that was used last first. This blocks.

    There are none if they belong to several accounts, or if the run keeps all its files elsewhere.
    """
    site = run.assignment.site
    project = run.assignment.dispatch.project
    if run.files.has_home:
        return []
    with suppress(ValueError):  # The SFTP transfer reports an invalid URL.
        parts = urlsplit(url)
        wanted = ("sftp", parts.hostname, parts.port or DEFAULT_SSH_PORT)
        hosts = [
            host
            for host in list_hosts(site).values()
            if (parts.scheme, host.host.lower(), host.port or DEFAULT_SSH_PORT) == wanted
        ]
        if len({host.user for host in hosts}) == 1:
            return [RelayedStore(site, project, name, can_wait=False) for name in dict.fromkeys(h.store for h in hosts)]
    return []


async def copy_into_host_store(
    item: StageItemSpec, reader: Transfer, store: RelayedStore, run: TaskDirectoryTransfer
) -> list[TransferredFile] | None:
    """Make an incoming item an output of the task by a copy on its host, or return None if that is not possible.

    The staging account computes the digests. That proves that it may read what the job worker's account copies.
    """
    assert isinstance(reader, DirectoryCapableTransfer)
    directory = get_base_dir(item.source)
    if item.is_directory:
        manifest = await reader.build_manifest(item.source)
        paths = [file.path for file in manifest.files]
        size_bytes = sum(file.size_bytes for file in manifest.files)
    else:
        async with reader.open(item.source) as source:
            paths = [unquote(item.source.removeprefix(directory))]
            size_bytes = source.size_bytes or 0
    if size_bytes < _MIN_BYTES:
        return None
    entries = list[Entry]()
    files = list[TransferredFile]()
    for path, digest in zip(paths, await reader.compute_checksums(directory, paths), strict=True):
        if digest is None or item.sha256 not in (None, digest):
            return None
        async with reader.open(join_location(directory, path)) as source:
            assert source.remote_location is not None
            name = normalize_path(item.to + path if item.is_directory else item.to)
            entry = build_entry(name, digest, source, source.size_bytes or 0)
            entries.append(entry._replace(store=store.name, source=source.remote_location[1]))
            files.append(TransferredFile(path, entry.size_bytes, digest))
    try:
        await store.add_host_files(entries)
    except OSError as error:
        log.warning("cannot copy on the job host, copying through the worker", source=item.source, reason=str(error))
        return None
    run.outputs |= {entry.path: entry._replace(source="") for entry in entries}
    return files


async def open_outputs_on_host(
    entries: Sequence[Entry], url: str, stores: Sequence[RelayedStore], run: TaskDirectoryTransfer
) -> DirectoryTransfer:
    """Return a transfer like `run.check_out`, which downloads a file in one of `stores` only if it is read here."""
    paths: dict[str, str] = {}
    for store in stores:
        if keys := {entry.key for entry in entries if entry.store == store.name}:
            with suppress(OSError):
                paths |= await store.locate(keys)
    local = await run.check_out([entry for entry in entries if entry.kind != "file" or entry.key not in paths])
    return _HostOutputTransfer(run, entries, url, paths) if paths else local


class _HostOutputTransfer(StoredFilesTransfer):
    """Reads `entries`. `paths` has the place of some of their contents on the host of `url`."""

    def __init__(self, run: TaskDirectoryTransfer, entries: Sequence[Entry], url: str, paths: dict[str, str]) -> None:
        super().__init__(run, entries)
        self._paths = paths
        self._host = (urlsplit(url).hostname or "", urlsplit(url).port)

    @asynccontextmanager
    async def open(self, location: str) -> AsyncIterator[TransferSourceFile]:
        entry = self._get_entry(location)

        async def read(start: int) -> AsyncIterator[bytes]:
            async with (await self._task.check_out([entry])).open(location) as source:
                async for chunk in source.read(start):
                    yield chunk

        yield TransferSourceFile(
            location,
            read,
            entry.size_bytes,
            mode=entry.mode | 0o600,
            mtime_s=entry.mtime_ns // 10**9,
            sha256=entry.digest,
            remote_location=(self._host, self._paths[entry.key]) if entry.key in self._paths else None,
        )
