"""Tests for running blocking work in a thread, in particular when the caller is cancelled."""

from __future__ import annotations

import asyncio
import threading

import pytest

from warrener.fs.threads import acquire_in_thread, run_in_thread


class Gate:
    """Blocking work that signals when it has started, and finishes when `may_end` is set."""

    def __init__(self) -> None:
        self.started = threading.Event()
        self.may_end = threading.Event()
        self.ended = False

    def work(self) -> str:
        self.started.set()
        assert self.may_end.wait(10)
        self.ended = True
        return "thing"


async def test_cancelled_caller_waits_for_thread_to_finish() -> None:
    gate = Gate()
    working = asyncio.create_task(run_in_thread(gate.work))
    await asyncio.to_thread(gate.started.wait)
    for _ in range(2):
        working.cancel()
        await asyncio.wait([working], timeout=0)
    assert not working.done()
    gate.may_end.set()
    with pytest.raises(asyncio.CancelledError):
        await working
    assert gate.ended


async def test_resource_acquired_during_cancellation_is_released() -> None:
    gate, released = Gate(), []

    async def hold() -> None:
        async with acquire_in_thread(gate.work, released.append):
            pytest.fail("never held")

    holding = asyncio.create_task(hold())
    await asyncio.to_thread(gate.started.wait)
    holding.cancel()
    gate.may_end.set()
    with pytest.raises(asyncio.CancelledError):
        await holding
    assert released == ["thing"]


async def test_exception_in_thread_propagates_to_caller() -> None:
    def fail() -> None:
        raise OSError("no")

    with pytest.raises(OSError, match="no"):
        await run_in_thread(fail)
    with pytest.raises(OSError, match="no"):
        async with acquire_in_thread(fail, print):
            pytest.fail("never held")
