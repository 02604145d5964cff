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

from warrener.core.errors import Cause, TaskFailed
from warrener.fs.cache import LOW, make_room
from warrener.fs.safe_io import append_regular, entered, owned
from warrener.fs.site import Site
from warrener.fs.threads import in_thread
from warrener.transfers.base import Along, Source, Transfer, Transferred, unseen
from warrener.transfers.local import in_run, opened, sum_of
from warrener.transfers.paths import Beneath
from warrener.transfers.receiver import receive

_LOOK_S: Final = 0.5
"""How often a transfer looks whether another one has finished."""


class KeptInputs:
    """The kept files of a site. They take `most_bytes` at most."""

    def __init__(self, site: Site, most_bytes: int) -> None:
        self._folder, self._runs, self._most_bytes = site.inputs, site.runs, most_bytes

    async def fetch(
        self, transfer: Transfer, source: str, destination: Path, *, sha256: str, along: Along
    ) -> Transferred:
        """Bring a file to a run: from the kept ones, or from its source, and then it is kept."""
        to, kept = in_run(self._runs, destination), Beneath(self._folder, (sha256,))
        async with transfer.opened(source) as file:
            there = await _copied(kept, file, to, along)
        if there is not None:
            return there
        async with self._turn(sha256), transfer.opened(source) as file:
            if there := await _copied(kept, file, to, along):  # another transfer has fetched it meanwhile
                return there
            coming = along(replace(file, sha256=sha256))
            if not await in_thread(self._make_room, file):
                return await receive(coming, to)
            await receive(coming, kept)
            if there := await _copied(kept, file, to, unseen):
                return there
        raise TaskFailed(Cause.STAGE, f"cannot stage {source} to {to}: a job has changed {kept} meanwhile")

    def _make_room(self, file: Source) -> bool:
        """Remove files until this one fits; return whether it may be kept at all."""
        if file.size_bytes is None or file.size_bytes > self._most_bytes * LOW:
            return False
        return make_room(self._folder, file.size_bytes, self._most_bytes) <= self._most_bytes

    @asynccontextmanager
    async def _turn(self, sha256: str) -> AsyncIterator[None]:
        """Wait until no other transfer of this site fetches the file."""
        self._folder.mkdir(parents=True, exist_ok=True)
        with entered(self._folder) as folder, owned(append_regular(f".{sha256}.lock", folder=folder)) as lock:
            while not _is_ours(lock):  # noqa: ASYNC110 - the other one may be on another host
                await asyncio.sleep(_LOOK_S)
            try:
                yield
            finally:
                with suppress(OSError):
                    os.unlink(f".{sha256}.lock", dir_fd=folder)


def _is_ours(lock: int) -> bool:
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        return error.errno not in (errno.EAGAIN, errno.EACCES)  # some file systems have no locks
    return True


async def _copied(kept: Beneath, wanted: Source, to: Beneath, along: Along) -> Transferred | None:
    """Copy a kept file to a run; None if there is none, or if a job has changed it."""
    if not await in_thread(os.path.lexists, kept.path):
        return None
    try:
        async with opened(kept, wanted.name, to) as file:
            there = await receive(along(replace(file, mode=wanted.mode, sha256=kept.name)), to)
        await in_thread(os.utime, kept.path)
    except TaskFailed:
        if await in_thread(sum_of, kept) == kept.name:
            raise
        with suppress(OSError):
            await in_thread(os.unlink, kept.path)
        return None
    return there
