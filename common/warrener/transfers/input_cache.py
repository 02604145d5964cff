"""Files that were staged with their checksum, and are kept at the site: other runs need not fetch them again.

Each lies under its SHA-256. A run gets a copy, which is checked as if it had come from afar. A hard link would take no
room, but jobs work as the user of their worker, and one of them could change the file for all others.

The source is asked each time, though nothing travels. So no run gets a file from a place that does not let it in. But
who knows the SHA-256 of a kept file can name another source, and have it, as every job of the site can.

Of several transfers that want the same file, one fetches it, and the others wait for it. If there is no room, the files
go whose last use is the longest ago.
"""

from __future__ import annotations

import asyncio
import errno
import fcntl
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.fs.cache import LOW_WATERMARK, evict_files
from warrener.fs.safe_io import close_on_fork, open_directory, open_for_append
from warrener.fs.site import SiteLayout
from warrener.fs.threads import run_in_thread
from warrener.transfers.base import SourceFile, Transfer, TransferObserver, TransferredFile, pass_through
from warrener.transfers.local import compute_sha256, confine_to_run_dir, open_local_source
from warrener.transfers.paths import ConfinedPath
from warrener.transfers.receiver import receive_file

_LOCK_POLL_INTERVAL_S: Final = 0.5
"""How often a transfer looks whether another one has finished."""


class InputCache:
    """The kept files of a site. They take `max_bytes` at most."""

    def __init__(self, site: SiteLayout, max_bytes: int) -> None:
        self._directory, self._runs, self._max_bytes = site.input_cache_dir, site.runs_dir, max_bytes

    async def fetch(
        self, transfer: Transfer, source: str, destination: Path, *, sha256: str, observer: TransferObserver
    ) -> TransferredFile:
        """Bring a file to a run: from the kept ones, or from its source, and then it is kept."""
        to, cached = confine_to_run_dir(self._runs, destination), ConfinedPath(self._directory, (sha256,))
        async with transfer.open(source) as file:
            result = await _copy_from_cache(cached, file, to, observer)
        if result is not None:
            return result
        async with self._lock_entry(sha256), transfer.open(source) as file:
            if result := await _copy_from_cache(
                cached, file, to, observer
            ):  # another transfer has fetched it meanwhile
                return result
            incoming = observer(replace(file, sha256=sha256))
            if not await run_in_thread(self._free_space_for, file):
                return await receive_file(incoming, to)
            await receive_file(incoming, cached)
            if result := await _copy_from_cache(cached, file, to, pass_through):
                return result
        raise TaskFailedError(
            FailureCause.STAGE, f"cannot stage {source} to {to}: a job has changed {cached} meanwhile"
        )

    def _free_space_for(self, file: SourceFile) -> bool:
        """Remove files until this one fits; return whether it may be kept at all."""
        if file.size_bytes is None or file.size_bytes > self._max_bytes * LOW_WATERMARK:
            return False
        return evict_files(self._directory, file.size_bytes, self._max_bytes) <= self._max_bytes

    @asynccontextmanager
    async def _lock_entry(self, sha256: str) -> AsyncIterator[None]:
        """Wait until no other transfer of this site fetches the file."""
        self._directory.mkdir(parents=True, exist_ok=True)
        with (
            open_directory(self._directory) as directory,
            close_on_fork(open_for_append(f".{sha256}.lock", dir_fd=directory)) as lock,
        ):
            while not _try_lock(lock):  # noqa: ASYNC110 - the other one may be on another host
                await asyncio.sleep(_LOCK_POLL_INTERVAL_S)
            try:
                yield
            finally:
                with suppress(OSError):
                    os.unlink(f".{sha256}.lock", dir_fd=directory)


def _try_lock(lock: int) -> bool:
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        return error.errno not in (errno.EAGAIN, errno.EACCES)  # some file systems have no locks
    return True


async def _copy_from_cache(
    cached: ConfinedPath, wanted: SourceFile, to: ConfinedPath, observer: TransferObserver
) -> TransferredFile | None:
    """Copy a kept file to a run; None if there is none, or if a job has changed it."""
    if not await run_in_thread(os.path.lexists, cached.path):
        return None
    try:
        async with open_local_source(cached, wanted.name, to) as file:
            result = await receive_file(observer(replace(file, mode=wanted.mode, sha256=cached.name)), to)
        await run_in_thread(os.utime, cached.path)
    except TaskFailedError:
        if await run_in_thread(compute_sha256, cached) == cached.name:
            raise
        with suppress(OSError):
            await run_in_thread(os.unlink, cached.path)
        return None
    return result
