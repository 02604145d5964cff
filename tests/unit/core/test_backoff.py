"""Tests for exponential backoff between retries."""

from __future__ import annotations

import asyncio
from random import Random

from tests.support.worker_harness import run_in_virtual_time
from warrener.core.backoff import Backoff


def test_delay_doubles_up_to_maximum() -> None:
    async def main() -> None:
        pauses = Backoff(Random(1), initial_s=1, max_s=4)
        for about_s in (1, 2, 4, 4, 4):
            assert 0.75 * about_s <= await rested_s(pauses) <= 1.25 * about_s

    run_in_virtual_time(main)


def test_delay_resets_after_period_without_failure() -> None:
    async def main() -> None:
        pauses = Backoff(Random(1), initial_s=1, max_s=4)
        for _ in range(5):
            await pauses.wait()
        await asyncio.sleep(5)
        assert await rested_s(pauses) <= 1.25

    run_in_virtual_time(main)


async def rested_s(pauses: Backoff) -> float:
    loop = asyncio.get_running_loop()
    began_s = loop.time()
    await pauses.wait()
    return loop.time() - began_s
