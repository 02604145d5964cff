"""Tests for the asyncio helpers, including that tasks stop even if a library swallows their first cancellation."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import pytest

from warrener.core.concurrency import cancel_and_wait, raise_if_cancelled, unwrap_single_error, wait_for_event


async def swallow_first_cancellation(started: asyncio.Event) -> None:
    started.set()
    with suppress(asyncio.CancelledError):
        await asyncio.Event().wait()
    await asyncio.Event().wait()


async def test_task_that_swallows_cancellation_is_cancelled_again() -> None:
    started = asyncio.Event()
    task = asyncio.create_task(swallow_first_cancellation(started))
    await started.wait()
    async with asyncio.timeout(5):
        await cancel_and_wait(task, retry_interval_s=0.01)
    assert task.cancelled()


async def test_task_can_detect_swallowed_cancellation() -> None:
    async def requests() -> None:
        with suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
        raise_if_cancelled()

    task = asyncio.create_task(requests())
    await asyncio.sleep(0)
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    raise_if_cancelled()  # This does not raise, because the current task was not cancelled.


async def test_waiting_for_event_returns_whether_it_was_set() -> None:
    event = asyncio.Event()
    assert not await wait_for_event(event, 0)
    asyncio.get_running_loop().call_soon(event.set)
    assert await wait_for_event(event, None)


def test_only_group_with_one_error_is_unwrapped() -> None:
    with pytest.raises(KeyError), unwrap_single_error():
        raise ExceptionGroup("tasks", [KeyError()])
    with pytest.raises(ExceptionGroup), unwrap_single_error():
        raise ExceptionGroup("tasks", [KeyError(), ValueError()])
