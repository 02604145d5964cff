"""Tests the short commands that run on the host of a target."""

from __future__ import annotations

import asyncio
import os

import pytest

from warrener.targets.host_checks import HostCommandResult, run_command


@pytest.mark.sampled
@pytest.mark.parametrize("iterations", range(1, 9))
async def test_shutdown_at_any_point_of_the_start_does_not_hang(iterations: int) -> None:
    others = asyncio.all_tasks()
    command = asyncio.create_task(run_command(["sleep", "300"], os.environ, 300))
    for _ in range(iterations):
        await asyncio.sleep(0)
    for task in asyncio.all_tasks() - others:  # This is what `asyncio.run` does at its end.
        task.cancel()
    await asyncio.wait([command], timeout=30)
    assert command.cancelled()


async def test_both_streams_can_exceed_the_capacity_of_a_pipe() -> None:
    text = "x" * 300_000
    result = await run_command(["sh", "-c", "tee /dev/stderr; exec >&- 2>&-; sleep 0.1; exit 3"], os.environ, 60, text)
    assert result == HostCommandResult(3, text, text)


async def test_timeout_applies_to_a_child_that_keeps_the_output_open() -> None:
    assert await run_command(["sh", "-c", "sleep 300 &"], os.environ, 0.2) == HostCommandResult(None)
