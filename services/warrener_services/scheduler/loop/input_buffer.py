"""The inlet: deliveries wait here for the next tick, which takes a bounded number of them.

Finish before you begin. Reports free slots and end runs, so a tick takes all of them. Submissions are safe at the
broker, so a tick takes only as many as keep it short.
"""

from __future__ import annotations

import asyncio
import heapq
import itertools
from collections.abc import Iterable
from typing import NamedTuple

from warrener.broker.base import MAX_PRIORITY, Delivery, Subscription

_RECEIVE_BATCH_SIZE = 1_000
_MAX_BATCH_BYTES = 8 * 1024 * 1024
"""A body takes many times the memory of its text once it is read."""
_LIGHT_BYTES = 32 * 1024
"""A round by itself costs as much as some hundred tasks: fewer small submissions make it no shorter."""
_TARGET_ROUND_S = 0.04
_MAX_SUBMISSIONS = 64
_URGENT_PERIOD_S = 0.5
_URGENT_BATCH_SIZE = 1

MAX_ROUND_MESSAGES = 200
"""The most messages of a round, besides submissions: a bound for the length of a transaction."""


class _BufferedDelivery(NamedTuple):
    minus_priority: int
    number: int
    delivery: Delivery


class InputBuffer:
    """The deliveries of a subscription, the more urgent first, up to its prefetch.

    `run` is its life and belongs into a task; `news` is set with each delivery.
    """

    def __init__(self, subscription: Subscription, wakeup: asyncio.Event) -> None:
        self._subscription, self._wakeup = subscription, wakeup
        self._waiting: list[_BufferedDelivery] = []
        self._numbers = itertools.count()

    def __len__(self) -> int:
        return len(self._waiting)

    @property
    def is_urgent(self) -> bool:
        """Whether a message of the highest priority waits."""
        return bool(self._waiting) and self._waiting[0].delivery.priority == MAX_PRIORITY

    async def run(self) -> None:
        """Take deliveries in until cancelled; raises BrokerUnavailable when the subscription was closed."""
        while True:
            self.add(await self._subscription.receive(_RECEIVE_BATCH_SIZE))
            self._wakeup.set()

    def take_batch(self, limit: int, light_bytes: int = 0) -> list[Delivery]:
        """Return the next messages, fewer if they are large; settle them after they were handled.

        Beyond the limit, small messages are added as long as they have fewer than `get_extra_bytes` together.
        """
        picked: list[Delivery] = []
        size_bytes = 0
        while self._waiting and size_bytes < (_MAX_BATCH_BYTES if len(picked) < limit else light_bytes):
            picked.append(heapq.heappop(self._waiting).delivery)
            size_bytes += len(picked[-1].body)
        return picked

    def add(self, deliveries: Iterable[Delivery]) -> None:
        """Take in new deliveries, or picked ones that were not handled, behind others of their priority."""
        for delivery in deliveries:
            heapq.heappush(self._waiting, _BufferedDelivery(-delivery.priority, next(self._numbers), delivery))

    async def ack(self, deliveries: Iterable[Delivery]) -> None:
        await self._subscription.ack(deliveries)


class BatchSizer:
    """The pace: how many messages a round takes.

    Long rounds cost less for each message, but an urgent submission waits for the rounds under way. So rounds grow
    while no urgent submission comes: the number of submissions is doubled while rounds stay short, and halved after a
    long one. For a while after an urgent submission they are as brief as can be, and only urgent ones overlap another.
    """

    def __init__(self) -> None:
        self._submissions = 1
        self._urgent_until_s = 0.0

    def get_message_limit(self, now_s: float) -> int:
        """Return how many messages a round takes at most, besides submissions."""
        return _URGENT_BATCH_SIZE if now_s < self._urgent_until_s else MAX_ROUND_MESSAGES

    def get_submission_limit(self, now_s: float) -> int:
        """Return how many submissions a round takes at most."""
        return 1 if now_s < self._urgent_until_s else self._submissions

    def get_extra_bytes(self, now_s: float) -> int:
        """Return how many bytes of small submissions a round takes beyond their number."""
        return 0 if now_s < self._urgent_until_s else _LIGHT_BYTES

    def can_overlap(self, waiting: int, in_progress: int, now_s: float) -> bool:
        """Tell whether a round may begin beside one with this many messages.

        Beside a small round the next one waits, to share it with the messages that are about to come.

        A round costs as much by itself as some fifty messages.

        While rounds are brief, the place beside one is kept for the next urgent submission: it would wait for two.
        """
        return waiting >= in_progress and now_s >= self._urgent_until_s

    def record_batch(self, submissions: Iterable[Delivery], now_s: float) -> None:
        """Note the urgency of a round's messages."""
        if any(delivery.priority == MAX_PRIORITY for delivery in submissions):
            self._urgent_until_s = now_s + _URGENT_PERIOD_S

    def adapt(self, *, submissions: int, seconds: float) -> None:
        """Adapt to a round with this many submissions and this length."""
        if seconds > 2 * _TARGET_ROUND_S:
            self._submissions = max(1, self._submissions // 2)
        elif seconds < _TARGET_ROUND_S and submissions >= self._submissions:
            self._submissions = min(_MAX_SUBMISSIONS, 2 * self._submissions)
