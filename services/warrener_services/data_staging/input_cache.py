"""A site-wide cache of staged files that have a declared checksum, so that other runs need not download them again.

Each file is stored as `<sha256>.<project>`. A run gets a copy, which is verified like a download. A hard link would
save space, but jobs run as their worker's user, so one job could modify the file for all the others.

The source is still opened every time, although no data is read. A run therefore cannot get a file from a location that
denies it access. However, anyone who knows the digest of a cached file can obtain it by naming a different source, so
projects do not share entries.

If several transfers need the same file, one downloads it and the others wait. When the cache is full, the least
recently used files are evicted.
"""

from __future__ import annotations

import asyncio
import errno
import fcntl
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from typing import Final

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.fs.cache_eviction import LOW_WATERMARK, evict_files
from warrener.fs.safe_io import close_on_fork, open_directory, open_for_append
from warrener.fs.site_layout import SiteLayout
from warrener.fs.threads import run_in_thread
from warrener.transfers.base import Transfer, TransferObserver, TransferredFile, TransferSourceFile
from warrener.transfers.confined_paths import ConfinedPath
from warrener.transfers.receiver import receive_file
from warrener_services.data_staging.transfers.file import compute_sha256, open_local_source

_LOCK_POLL_INTERVAL_S: Final = 0.5
"""How often a waiting transfer checks whether the other one has finished."""


class InputCache:
    """A cache of downloaded input files, keyed by checksum, for a project's runs. All projects share `max_bytes`."""

    def __init__(self, site: SiteLayout, project: str, max_bytes: int) -> None:
        self._directory, self._project, self._max_bytes = site.input_cache_dir, project, max_bytes

    async def fetch(
        self, transfer: Transfer, source: str, to: ConfinedPath, *, sha256: str, observer: TransferObserver
    ) -> TransferredFile:
        """Copy a file into a run directory from the cache, or else from its source, adding it to the cache."""
        cached = ConfinedPath(self._directory, (f"{sha256}.{self._project}",))
        async with transfer.open(source) as file:
            result = await _copy_from_cache(cached, file, to, observer)
        if result is not None:
            return result
        async with self._lock_entry(cached.name), transfer.open(source) as file:
            if result := await _copy_from_cache(cached, file, to, observer):
                # Another transfer has downloaded it in the meantime.
                return result
            incoming = observer(replace(file, sha256=sha256))
            if not await run_in_thread(self._free_space_for, file):
                return await receive_file(incoming, to)
            await receive_file(incoming, cached)
            if result := await _copy_from_cache(cached, file, to, lambda source: source):
                return result
        raise TaskFailedError(
            FailureCause.STAGE,
            f"cannot stage {source} to {to}: a job modified the cached file {cached} during the transfer",
        )

    def _free_space_for(self, file: TransferSourceFile) -> bool:
        """Evict files to make space for a new one, and return whether it can be cached."""
        if file.size_bytes is None or file.size_bytes > self._max_bytes * LOW_WATERMARK:
            return False
        return evict_files(self._directory, file.size_bytes, self._max_bytes) <= self._max_bytes

    @asynccontextmanager
    async def _lock_entry(self, name: str) -> AsyncIterator[None]:
        """Lock a cache entry, waiting until no other transfer at this site is downloading it."""
        self._directory.mkdir(parents=True, exist_ok=True)
        with (
            open_directory(self._directory) as directory,
            close_on_fork(open_for_append(f".{name}.lock", dir_fd=directory)) as lock,
        ):
            while not _try_lock(lock):  # noqa: ASYNC110 - the lock holder may be on another host
                await asyncio.sleep(_LOCK_POLL_INTERVAL_S)
            try:
                yield
            finally:
                with suppress(OSError):
                    os.unlink(f".{name}.lock", dir_fd=directory)


def _try_lock(lock: int) -> bool:
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        return error.errno not in (errno.EAGAIN, errno.EACCES)  # Some file systems do not support locks.
    return True


async def _copy_from_cache(
    cached: ConfinedPath, source: TransferSourceFile, to: ConfinedPath, observer: TransferObserver
) -> TransferredFile | None:
    """Copy a cached file into a run directory. Returns `None` if it is not cached or a job has modified it."""
    if not await run_in_thread(os.path.lexists, cached.path):
        return None
    try:
        async with open_local_source(cached, source.name, to) as file:
            result = await receive_file(observer(replace(file, mode=source.mode, sha256=cached.path.stem)), to)
        await run_in_thread(os.utime, cached.path)
    except TaskFailedError:
        if await run_in_thread(compute_sha256, cached) == cached.path.stem:
            raise
        with suppress(OSError):
            await run_in_thread(os.unlink, cached.path)
        return None
    return result
