"""Tests that a second process with the same worker name waits until the first has exited."""

from __future__ import annotations

import asyncio
import shutil
import subprocess
import time
from multiprocessing import get_context
from pathlib import Path

from structlog.testing import capture_logs

from tests.support.waiting import wait_until
from warrener.worker.persistence.restart_history import hold_instance_lock


async def test_second_instance_starts_after_first_releases_lock(tmp_path: Path) -> None:
    started = asyncio.Event()

    async def second() -> None:
        async with hold_instance_lock(tmp_path / "w", "w"):
            started.set()

    with capture_logs() as logs:
        async with asyncio.TaskGroup() as tasks:
            async with hold_instance_lock(tmp_path / "w", "w"):
                tasks.create_task(second())
                await wait_until(lambda: logs)
                assert not started.is_set()
            await asyncio.wait_for(started.wait(), 5)
    (text,) = logs
    assert "set a different WARRENER_WORKER for one of them" in text["event"]


async def test_process_forked_by_function_does_not_keep_lock(tmp_path: Path) -> None:
    left = get_context("fork").Process(target=time.sleep, args=(60,))
    try:
        async with hold_instance_lock(tmp_path / "w", "w"):
            left.start()
        async with asyncio.timeout(5), hold_instance_lock(tmp_path / "w", "w"):
            assert left.is_alive()
    finally:
        left.kill()
        left.join()


async def test_log_names_non_worker_process_that_holds_lock(tmp_path: Path) -> None:
    # The kernel truncates process names to 15 bytes, which splits the last character of this name.
    executable = tmp_path / "auswertung-groß"
    executable.symlink_to(str(shutil.which("flock")))
    async with hold_instance_lock(tmp_path / "w", "w"):
        pass
    holder = subprocess.Popen([executable, tmp_path / "w" / "lock", "sh", "-c", "echo; read _"],
                              stdin=subprocess.PIPE, stdout=subprocess.PIPE)  # fmt: skip
    with holder, capture_logs() as logs:
        assert holder.stdout is not None
        assert holder.stdin is not None
        holder.stdout.readline()
        async with asyncio.timeout(30), asyncio.TaskGroup() as tasks:
            waiting = tasks.create_task(_acquire_and_release(tmp_path / "w"))
            await wait_until(lambda: logs)
            assert not waiting.done()
            holder.stdin.close()
    (text,) = logs
    assert text["process"] == f"{holder.pid} (auswertung-gro\N{REPLACEMENT CHARACTER})"


async def _acquire_and_release(directory: Path) -> None:
    async with hold_instance_lock(directory, "w"):
        pass


async def test_workers_with_different_names_do_not_block_each_other(tmp_path: Path) -> None:
    async with hold_instance_lock(tmp_path / "v", "v"), asyncio.timeout(5), hold_instance_lock(tmp_path / "w", "w"):
        pass
