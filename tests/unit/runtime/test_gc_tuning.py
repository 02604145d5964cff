"""A calm program must not grow by what nothing but cycles holds."""

from __future__ import annotations

import asyncio
import gc
import weakref

import pytest

from tests.support.waiting import wait_until
from warrener.runtime import service


class Node:
    """Holds itself."""

    def __init__(self) -> None:
        self.own = self


async def test_old_cycles_are_freed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(service, "_GC_INTERVAL_S", 0.01)
    before = gc.get_threshold()
    tidying = asyncio.create_task(service.collect_garbage_periodically())
    try:
        async with asyncio.timeout(60):
            await wait_until(gc.get_freeze_count)
            gc.set_threshold(0)  # Python itself looks for none
            node = Node()
            gone = asyncio.Event()
            weakref.finalize(node, gone.set)
            del node
            await gone.wait()
    finally:
        tidying.cancel()
        gc.unfreeze()
        gc.set_threshold(*before)
