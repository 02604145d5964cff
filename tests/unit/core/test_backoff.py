"""How long a task rests between its tries."""

from __future__ import annotations

import asyncio
from random import Random

from tests.support.worker_harness import in_virtual_time
from warrener.core.backoff import Pauses


def test_a_pause_is_twice_the_one_before_until_the_longest() -> None:
    async def main() -> None:
        pauses = Pauses(Random(1), first_s=1, longest_s=4)
        for about_s in (1, 2, 4, 4, 4):
            assert 0.75 * about_s <= await rested_s(pauses) <= 1.25 * about_s

    in_virtual_time(main)


def test_pauses_begin_anew_after_a_try_that_went_well_for_a_while() -> None:
    async def main() -> None:
        pauses = Pauses(Random(1), first_s=1, longest_s=4)
        for _ in range(5):
            await pauses.rest()
        await asyncio.sleep(5)
        assert await rested_s(pauses) <= 1.25

    in_virtual_time(main)


async def rested_s(pauses: Pauses) -> float:
    loop = asyncio.get_running_loop()
    began_s = loop.time()
    await pauses.rest()
    return loop.time() - began_s
