"""How much a batch system is asked for: its controller serves everybody there."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from dataclasses import replace
from typing import Final, TypeVar

import structlog

from warrener.targets.batch.reach import Reach
from warrener.targets.batch.system import Answer, Question

log = structlog.get_logger(__name__)

T = TypeVar("T")
HALVED_S: Final = 600.0


class Rate:
    """Lets at most so many pass within so many seconds."""

    def __init__(self, most: int, within_s: float) -> None:
        self._most, self._within_s = most, within_s
        self._passed_s: deque[float] = deque(maxlen=most)
        self._halved_until_s = float("-inf")
        self._turn = asyncio.Lock()

    def halve(self) -> None:
        self._halved_until_s = asyncio.get_running_loop().time() + HALVED_S

    async def turn(self) -> None:
        """Wait until one more may pass."""
        async with self._turn:
            await asyncio.sleep(self._left_s())
            self._passed_s.append(asyncio.get_running_loop().time())

    def _left_s(self) -> float:
        """Return how long the next one has to wait."""
        now_s = asyncio.get_running_loop().time()
        most = self._most if now_s >= self._halved_until_s else max(1, self._most // 2)
        return max(0.0, self._passed_s[-most] + self._within_s - now_s) if len(self._passed_s) >= most else 0.0


class Sparing:
    """A way to a batch system that keeps to a budget, and to half of it for ten minutes if the site wants that.

    `wants_fewer` tells it from an answer.
    """

    def __init__(
        self, reach: Reach, wants_fewer: Callable[[Answer], bool], *, looks_a_minute: int, acts_a_second: int
    ) -> None:
        self._reach, self._wants_fewer = reach, wants_fewer
        self._rates = {"look": Rate(looks_a_minute, 60.0), "act": Rate(acts_a_second, 1.0)}

    async def ask(self, question: Question[T]) -> T:
        rate = self._rates.get(question.costs)
        if rate is not None:
            await rate.turn()

        def read(answer: Answer) -> T:
            if self._wants_fewer(answer):
                log.warning(
                    "a batch system wants fewer requests: it gets half as many for ten minutes",
                    command=question.argv[0], said=(answer.err or answer.out).strip()[:300],
                )  # fmt: skip
                for one in self._rates.values():
                    one.halve()
            return question.read(answer)

        return await self._reach.ask(replace(question, read=read))
