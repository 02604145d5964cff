"""Tests for exponential backoff between retries."""

from __future__ import annotations

import asyncio
from random import Random

from tests.support.worker_harness import run_in_virtual_time
from warrener.core.backoff import Backoff


def test_delay_doubles_up_to_maximum() -> None:
    async def main() -> None:
        backoff = Backoff(Random(1), initial_s=1, max_s=4)
        for about_s in (1, 2, 4, 4, 4):
            assert 0.75 * about_s <= await measure_delay_s(backoff) <= 1.25 * about_s

    run_in_virtual_time(main)


def test_delay_resets_after_period_without_failure() -> None:
    async def main() -> None:
        backoff = Backoff(Random(1), initial_s=1, max_s=4)
        for _ in range(5):
            await backoff.wait()
        await asyncio.sleep(5)
        assert await measure_delay_s(backoff) <= 1.25

    run_in_virtual_time(main)


async def measure_delay_s(backoff: Backoff) -> float:
    loop = asyncio.get_running_loop()
    started_s = loop.time()
    await backoff.wait()
    return loop.time() - started_s
