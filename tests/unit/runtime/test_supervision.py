"""Tests for `run_with_restarts`, which restarts a component after errors but stops when it is cancelled."""

from __future__ import annotations

import asyncio

import pytest

from warrener.runtime.component_restarts import run_with_restarts


async def test_component_that_raises_during_cancellation_is_not_restarted() -> None:
    started = asyncio.Event()

    async def fails_at_its_end() -> None:
        first = not started.is_set()
        started.set()
        try:
            await asyncio.Event().wait()
        finally:
            if first:
                raise ValueError("it cannot end well")

    async def work() -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(fails_at_its_end())
            await asyncio.Event().wait()

    component = asyncio.create_task(run_with_restarts("a part", work))
    await started.wait()
    component.cancel()
    done, _ = await asyncio.wait([component], timeout=5)
    component.cancel()
    assert done, "it went on"
    with pytest.raises(asyncio.CancelledError):
        await component
