"""How much a round of the scheduler takes."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from typing import Any

from warrener.broker.base import Delivery
from warrener_services.scheduler.loop.input_buffer import A_ROUND, Inlet, Pace


def delivery(name: str, priority: int = 4, size_bytes: int = 2) -> Delivery:
    return Delivery("q", "x", "k", "submit/1", b"x" * size_bytes, name, False, priority, None, None, {}, name)


def test_rounds_grow_while_they_are_short_and_shrink_after_a_long_one() -> None:
    pace = Pace()
    limits = []
    for _ in range(8):
        limits.append(pace.submissions(0.0))
        pace.learn(submissions=limits[-1], seconds=0.001)
    assert limits == [1, 2, 4, 8, 16, 32, 64, 64]
    pace.learn(submissions=3, seconds=0.5)
    assert pace.submissions(0.0) == 32
    pace.learn(submissions=3, seconds=0.001)  # it was short, and there was nothing more to take
    assert pace.submissions(0.0) == 32


def test_rounds_are_brief_for_a_while_after_something_urgent() -> None:
    pace = Pace()
    for _ in range(4):
        pace.learn(submissions=pace.submissions(0.0), seconds=0.001)
    pace.took([delivery("a"), delivery("b")], 10.0)
    assert (pace.messages(10.0), pace.submissions(10.0)) == (A_ROUND, 16)
    pace.took([delivery("a"), delivery("b", priority=9)], 10.0)
    assert (pace.messages(10.1), pace.submissions(10.1)) == (1, 1)
    assert (pace.messages(11.0), pace.submissions(11.0)) == (A_ROUND, 16)


async def test_small_submissions_go_together_even_while_rounds_are_long() -> None:
    pace = Pace()
    pace.learn(submissions=1, seconds=0.5)
    inlet = await filled([delivery(f"small {n}", size_bytes=200) for n in range(200)])
    assert len(inlet.pick(pace.submissions(0.0), pace.light_bytes(0.0))) > 100
    inlet = await filled([delivery(f"large {n}", size_bytes=50_000) for n in range(200)])
    assert len(inlet.pick(pace.submissions(0.0), pace.light_bytes(0.0))) == 1
    pace.took([delivery("a", priority=9)], 10.0)
    assert len(inlet.pick(pace.submissions(10.1), pace.light_bytes(10.1))) == 1


def test_a_round_begins_beside_another_for_as_many_messages_as_that_took() -> None:
    pace = Pace()
    assert [pace.overlaps(waiting, 3, 10.0) for waiting in range(5)] == [False, False, False, True, True]
    assert pace.overlaps(1, 0, 10.0)


def test_the_place_beside_a_round_is_kept_for_urgent_submissions_while_they_come() -> None:
    pace = Pace()
    pace.took([delivery("a", priority=9)], 10.0)
    assert not pace.overlaps(100, 1, 10.1)
    assert pace.overlaps(100, 1, 11.0)


class Given:
    """A subscription that hands out what it was given, once."""

    def __init__(self, deliveries: Sequence[Delivery]) -> None:
        self._left = [deliveries]
        self.settled: list[Delivery] = []

    async def take(self, limit: int) -> Sequence[Delivery]:
        if self._left:
            return self._left.pop()
        return await asyncio.get_running_loop().create_future()

    async def settle(self, deliveries: Iterable[Delivery]) -> None:
        self.settled.extend(deliveries)


async def filled(deliveries: Sequence[Delivery]) -> Inlet:
    return await filled_by(Given(deliveries))


async def filled_by(given: Any) -> Inlet:
    news = asyncio.Event()
    inlet = Inlet(given, news)
    taking = asyncio.create_task(inlet.run())
    await news.wait()
    taking.cancel()
    return inlet


async def test_the_more_urgent_go_first_and_equals_keep_their_order() -> None:
    given: Any = Given([delivery("a"), delivery("b"), delivery("c", 9), delivery("d", 0), delivery("e", 9)])
    inlet = await filled_by(given)
    assert inlet.is_urgent
    first, rest = inlet.pick(3), inlet.pick(10)
    assert [one.message_id for one in (*first, *rest)] == ["c", "e", "a", "b", "d"]
    assert not inlet
    await inlet.settle(first)
    assert given.settled == first
