"""A killed subprocess is always reaped, and its pipes are closed."""

from __future__ import annotations

import asyncio

import pytest

from warrener_services.control_plane.subprocesses import kill_and_wait


async def test_process_with_unread_output_is_reaped() -> None:
    process = await asyncio.create_subprocess_exec("yes", stdout=asyncio.subprocess.PIPE, limit=16)
    assert process.stdout is not None
    await process.stdout.readexactly(1)
    await kill_and_wait(process)
    assert process.returncode == -9
    assert process.stdout.at_eof()


async def test_cancellation_is_raised_after_the_process_is_reaped() -> None:
    process = await asyncio.create_subprocess_exec("sleep", "60", stdout=asyncio.subprocess.PIPE)
    killing = asyncio.create_task(kill_and_wait(process))
    await asyncio.sleep(0)
    killing.cancel()
    with pytest.raises(asyncio.CancelledError):
        await killing
    assert process.returncode == -9
