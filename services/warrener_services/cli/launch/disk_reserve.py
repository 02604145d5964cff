"""Keeps some disk space for the database of a server that shares its disk with its jobs.

The files of a failed job are removed only after its failure has been recorded. If the job has filled the disk, the
database cannot record that, so without a reserve the run would wait for space that it occupies itself. The
reserve stays when the server exits, so that the next one can start on a full disk, and clean up.
"""

from __future__ import annotations

import asyncio
import os
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from warrener.config.state_directory import MIN_FREE_BYTES, RESERVE_FILE
from warrener.core.concurrency import wait_for_event
from warrener.core.system.files import allocate_space

RESERVE_BYTES = 8 * 1024 * 1024
_STEP_BYTES = RESERVE_BYTES // 4
"""The reserve is given up in steps, because jobs that are still running may take the first ones."""
_CHECK_INTERVAL_S = 1.0
_RELAXED_CHECK_INTERVAL_S = 10.0
_AMPLE_BYTES = 1024**3
"""With more free space than this, the disk is checked less often."""
_OPEN_FLAGS = os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW


def adjust_reserve(state: Path) -> int:
    """Give up a part of the reserve if the disk is full, and restore it if there is enough space. This blocks.

    Returns:
        The bytes that were free beforehand, or 0 if that is unknown.
    """
    free_bytes = 0
    with suppress(OSError), os.fdopen(os.open(state / RESERVE_FILE, _OPEN_FLAGS, 0o600), "wb") as file:
        free_bytes = shutil.disk_usage(state).free
        size_bytes = os.fstat(file.fileno()).st_size
        if free_bytes < MIN_FREE_BYTES:
            file.truncate(max(0, size_bytes - _STEP_BYTES))
        elif size_bytes < RESERVE_BYTES and free_bytes > 2 * RESERVE_BYTES:
            allocate_space(file.fileno(), RESERVE_BYTES)
    return free_bytes


@asynccontextmanager
async def keep_reserve(state: Path) -> AsyncIterator[None]:
    """Maintain the reserve of a state directory while the context is open."""
    is_closed = asyncio.Event()

    async def maintain() -> None:
        while not is_closed.is_set():
            free_bytes = await asyncio.to_thread(adjust_reserve, state)
            interval_s = _RELAXED_CHECK_INTERVAL_S if free_bytes > _AMPLE_BYTES else _CHECK_INTERVAL_S
            await wait_for_event(is_closed, interval_s)

    adjust_reserve(state)
    task = asyncio.create_task(maintain())
    try:
        yield
    finally:
        is_closed.set()
        await task
