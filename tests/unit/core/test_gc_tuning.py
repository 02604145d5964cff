"""Tests that an idle service still collects reference cycles, so that its memory does not grow."""

from __future__ import annotations

import asyncio
import gc
import weakref

import pytest

from tests.support.waiting import wait_until
from warrener.runtime import service


class Node:
    """An object that refers to itself."""

    def __init__(self) -> None:
        self.own = self


async def test_reference_cycles_are_collected_periodically(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(service, "_GC_INTERVAL_S", 0.01)
    before = gc.get_threshold()
    collector = asyncio.create_task(service.collect_garbage_periodically())
    try:
        async with asyncio.timeout(60):
            await wait_until(gc.get_freeze_count)
            gc.set_threshold(0)  # Disable Python's automatic garbage collection.
            node = Node()
            gone = asyncio.Event()
            weakref.finalize(node, gone.set)
            del node
            await gone.wait()
    finally:
        collector.cancel()
        gc.set_threshold(*before)
