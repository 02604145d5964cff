"""Buffers broker messages until the next tick, and decides how many of them each tick takes.

Finishing work has priority over starting work. Reports free slots and finish runs, so a tick takes as many as it can.
Submissions are safe in the broker, so a tick takes only as many as keep it short.
"""

from __future__ import annotations

import asyncio
import heapq
import itertools
from collections.abc import Iterable
from typing import NamedTuple

from warrener.broker.base import MAX_PRIORITY, BrokerDelivery, QueueSubscription
from warrener.broker.topology import get_sending_pool

_RECEIVE_BATCH_SIZE = 1_000
_MAX_BATCH_BYTES = 8 * 1024 * 1024
"""The maximum total size of a batch. A decoded message needs many times the memory of its text."""
_MAX_POOL_BATCH_BYTES = 256 * 1024
"""The size at which one pool's part of a batch ends if there are other pools, which must wait for the whole tick."""
_SMALL_SUBMISSIONS_BYTES = 32 * 1024
"""Small submissions up to this total size are always taken together.

The fixed cost of a round equals that of a few hundred tasks, so taking fewer would not shorten it.
"""
_TARGET_ROUND_S = 0.04
_MAX_SUBMISSIONS = 64
_URGENT_PERIOD_S = 0.5
_URGENT_BATCH_SIZE = 1

MAX_ROUND_MESSAGES = 200
"""The maximum number of messages per round, excluding submissions. This limits the length of a transaction."""


class _BufferedDelivery(NamedTuple):
    minus_priority: int
    number: int
    delivery: BrokerDelivery


class IncomingMessageBuffer:
    """A priority queue of the messages from one subscription, bounded by the subscription's prefetch count.

    The caller must run `run` in a task. `wakeup` is set whenever messages arrive.
    """

    def __init__(self, subscription: QueueSubscription, wakeup: asyncio.Event) -> None:
        self._subscription = subscription
        self._wakeup = wakeup
        self._waiting: list[_BufferedDelivery] = []
        self._numbers = itertools.count()

    def __len__(self) -> int:
        return len(self._waiting)

    @property
    def is_urgent(self) -> bool:
        """Whether a message with the highest priority is waiting."""
        return bool(self._waiting) and self._waiting[0].delivery.priority == MAX_PRIORITY

    async def run(self) -> None:
        """Receive messages until cancelled.

        Raises:
            BrokerUnavailableError: If the subscription is closed.
        """
        while True:
            self.add(await self._subscription.receive(_RECEIVE_BATCH_SIZE))
            self._wakeup.set()

    def take_batch(self, limit: int, small_bytes: int = 0, max_bytes: int = _MAX_BATCH_BYTES) -> list[BrokerDelivery]:
        """Remove and return up to `limit` messages, or fewer if they are large. The caller must acknowledge them.

        Beyond `limit`, more messages are added as long as the batch is smaller than `small_bytes`.
        """
        picked: list[BrokerDelivery] = []
        size_bytes = 0
        while self._waiting and size_bytes < (max_bytes if len(picked) < limit else small_bytes):
            picked.append(heapq.heappop(self._waiting).delivery)
            size_bytes += len(picked[-1].body)
        return picked

    def add(self, deliveries: Iterable[BrokerDelivery]) -> None:
        """Add new or postponed messages behind the other messages of the same priority."""
        for delivery in deliveries:
            heapq.heappush(self._waiting, _BufferedDelivery(-delivery.priority, next(self._numbers), delivery))

    async def ack(self, deliveries: Iterable[BrokerDelivery]) -> None:
        await self._subscription.ack(deliveries)


class FairMessageBuffer:
    """Takes equal parts of each batch from the buffers of the worker pools and from that of the services.

    Attributes:
        buffers: The buffers by pool, in the order of their next turn. The key of the services' buffer is `None`.
    """

    def __init__(self, services: IncomingMessageBuffer) -> None:
        self.buffers: dict[str | None, IncomingMessageBuffer] = {None: services}

    def __len__(self) -> int:
        return sum(map(len, self.buffers.values()))

    def take_batch(self, limit: int) -> list[BrokerDelivery]:
        """Remove and return up to `limit` messages. The caller must acknowledge them."""
        waiting = [pool for pool, buffer in self.buffers.items() if buffer][:limit]
        max_bytes = _MAX_POOL_BATCH_BYTES if len(self.buffers) - 1 > 1 else _MAX_BATCH_BYTES
        picked: list[BrokerDelivery] = []
        for number, pool in enumerate(waiting):
            buffer = self.buffers[pool] = self.buffers.pop(pool)
            picked += buffer.take_batch((limit - len(picked)) // (len(waiting) - number), max_bytes=max_bytes)
        return picked

    async def ack(self, deliveries: Iterable[BrokerDelivery]) -> None:
        by_pool: dict[str | None, list[BrokerDelivery]] = {}
        for delivery in deliveries:
            by_pool.setdefault(get_sending_pool(delivery.queue), []).append(delivery)
        for pool, handled in by_pool.items():
            if (buffer := self.buffers.get(pool)) is not None:  # The pool may have been revoked in the meantime.
                await buffer.ack(handled)


class MessageBatchSizer:
    """Decides how many broker messages each round of the tick loop takes. A round is one tick and its commit.

    Large rounds cost less per message, but an urgent submission must wait for the rounds in progress. Rounds therefore
    grow only while no urgent submission arrives: the number of submissions doubles while rounds stay short, and halves
    after a long round. For a while after an urgent submission, rounds are as small as possible, and only urgent ones
    may overlap another round.
    """

    def __init__(self) -> None:
        self._submissions = 1
        self._urgent_until_s = 0.0

    def get_message_limit(self, now_s: float) -> int:
        """Return the maximum number of messages, other than run submissions, that the next tick may take."""
        return _URGENT_BATCH_SIZE if now_s < self._urgent_until_s else MAX_ROUND_MESSAGES

    def get_submission_limit(self, now_s: float) -> int:
        """Return the maximum number of run submissions that the next tick may take."""
        return 1 if now_s < self._urgent_until_s else self._submissions

    def get_extra_bytes(self, now_s: float) -> int:
        """Return the total size up to which the next tick may take more run submissions than the usual maximum."""
        return 0 if now_s < self._urgent_until_s else _SMALL_SUBMISSIONS_BYTES

    def can_overlap(self, waiting: int, in_progress: int, now_s: float) -> bool:
        """Return whether a tick for `waiting` messages may start while one for `in_progress` messages commits.

        The fixed cost of a tick equals that of about fifty messages, so a smaller tick waits and collects more. Shortly
        after an urgent submission, ticks do not overlap, because the next urgent submission would have to wait for
        both.
        """
        return waiting >= in_progress and now_s >= self._urgent_until_s

    def record_batch(self, submissions: Iterable[BrokerDelivery], now_s: float) -> None:
        """Keep the ticks small for a while if any of these run submissions has the highest priority."""
        if any(delivery.priority == MAX_PRIORITY for delivery in submissions):
            self._urgent_until_s = now_s + _URGENT_PERIOD_S

    def adapt(self, *, submissions: int, seconds: float) -> None:
        """Double or halve the number of run submissions per tick, after a tick handled `submissions` in `seconds`."""
        if seconds > 2 * _TARGET_ROUND_S:
            self._submissions = max(1, self._submissions // 2)
        elif seconds < _TARGET_ROUND_S and submissions >= self._submissions:
            self._submissions = min(_MAX_SUBMISSIONS, 2 * self._submissions)
