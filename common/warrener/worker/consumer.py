"""Taking orders in: only as many as can start soon, only from schedulers of this deployment.

While no slot is free, the subscription is paused, so that pulled orders go to another worker instead of waiting here.
The same happens while no scheduler answers claims. Orders without the signature of this deployment are parked, and
never run.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress

import structlog

from warrener.broker.base import Broker, Delivery, Subscription
from warrener.core.backoff import backoff_s
from warrener.core.errors import BrokerUnavailable, Forged, InvalidMessage
from warrener.core.ids import shard_of
from warrener.core.kinds import Kind
from warrener.messages import topology
from warrener.messages.base import decode
from warrener.messages.dispatches import DIRECT_FOR, Orders
from warrener.messages.signing import HEADER, OrderVerifier
from warrener.messages.topology import CLAIM_HEADER
from warrener.runtime.crash_points import crash_point
from warrener.worker.attempts import Attempts
from warrener.worker.instance import Life
from warrener.worker.models import Bundle, give_back
from warrener.worker.slots import Slots

_TAKE_CALLS = 64
_STOP_PULLING_S = 2.0
_PATIENCE_CLAIMED_S = 0.05
_PATIENCE_CALLS_S = 0.5
_FOR_THE_HEAVY_S = 5.0
_FIRST_REST_S = 5.0
_LONGEST_REST_S = 12.0
"""Less than 15 s with its spread: schedulers still count the slots of a worker that rests."""

log = structlog.get_logger("warrener.worker")


class OrderIntake:
    """The way in of orders."""

    def __init__(
        self, life: Life, broker: Broker, verifier: OrderVerifier, slots: Slots, lost: Callable[[str], None]
    ) -> None:
        """`lost` hears of lanes whose queue is gone."""
        self._life, self._broker, self._verifier, self._slots, self._lost = life, broker, verifier, slots, lost
        self._who = life.who
        self._reasons: set[str] = set()
        self._flowing = asyncio.Event()
        self._flowing.set()
        self._turn = asyncio.Lock()
        self._subscription: Subscription | None = None
        self._silences = 0
        self._resting = False
        self._called = asyncio.Event()

    async def run(self, attempts: Attempts, subscribed: Callable[[], None]) -> None:
        """Take orders, for ever; replace a subscription that is lost for good."""
        queues = [topology.orders(lane) for lane in self._who.lanes]
        while True:
            subscription = await self._life.post.persist(
                lambda: self._broker.subscribe(queues, prefetch=self._prefetch(), lost=self._on_lost)
            )  # fmt: skip
            self._subscription = subscription
            if self._reasons:
                await subscription.pause()
            subscribed()
            try:
                await self._take_from(subscription, attempts)
            except BrokerUnavailable:
                await asyncio.sleep(backoff_s(1, self._life.rng, first_s=1, longest_s=1))

    async def stop(self) -> None:
        """Pull no more orders; those in work here can still be settled."""
        try:
            async with asyncio.timeout(_STOP_PULLING_S):
                await self._pause("stopping")
        except TimeoutError:
            log.warning("the broker did not take the pause; orders that come now are given back")

    async def close(self) -> None:
        """Give back all unsettled orders."""
        if self._subscription is not None:
            await self._subscription.close()

    def heard(self, answered: bool) -> None:  # noqa: FBT001 - a callback
        """Note whether a claim was answered; without answers, stop pulling for a while."""
        if answered:
            self._silences = 0
        elif not self._resting:
            self._resting = True
            self._called.clear()
            self._hold("silence")
            self._life.spawn(self._rest())

    def again(self) -> None:
        """Rest no longer, because a roll call came: perhaps a scheduler has just started."""
        self._called.set()

    def _on_lost(self, queue: str) -> None:
        self._lost(queue.removeprefix(topology.orders("").name))

    def _prefetch(self) -> int:
        if self._who.kind is Kind.CALL:
            return min(self._slots.most + 32, 500)
        return min(self._slots.most, 100)

    async def _take_from(self, subscription: Subscription, attempts: Attempts) -> None:
        while True:
            await self._flowing.wait()
            await self._wait_for_room()
            await attempts.room_for_reports()
            limit = _TAKE_CALLS if self._who.kind is Kind.CALL else max(1, self._slots.open)
            deliveries = await subscription.take(limit)
            if self._reasons:
                await subscription.give_back(deliveries)  # taken just before the pause
                continue
            for delivery in deliveries:
                self._accept(delivery, subscription)
            attempts.dispatch()

    def _accept(self, delivery: Delivery, subscription: Subscription) -> None:
        try:
            orders = self._checked(delivery)
        except (Forged, InvalidMessage) as error:
            self._life.spawn(self._park(delivery, subscription, str(error)))
            return
        crash_point("worker.ordered")
        home = shard_of(orders.orders[0].run) if orders.home is None else orders.home
        direct = self._is_direct(delivery, orders)
        bundle = Bundle(delivery, subscription, home, direct, left=len(orders.orders))
        self._slots.offer(bundle, orders.orders)

    def _checked(self, delivery: Delivery) -> Orders:
        self._verifier.check(delivery.body, str(delivery.headers.get(HEADER, "")))
        orders = decode(delivery.kind, delivery.body, Orders)
        for order in orders.orders:
            if order.task_kind is not self._who.kind:
                raise InvalidMessage(
                    f"an order of kind {order.task_kind} came to {self._who.name}, a worker of kind {self._who.kind}"
                )
        if self._who.outlives:  # its schedulers know that, and place no copy
            held = {"on_lost": "hold"}
            some = [order.model_copy(update=held) if order.on_lost == "retry" else order for order in orders.orders]
            return orders.model_copy(update={"orders": some})
        return orders

    def _is_direct(self, delivery: Delivery, orders: Orders) -> bool:
        if orders.claim or delivery.redelivered or delivery.headers.get(CLAIM_HEADER) == "1":
            return False
        return abs(self._life.clock.now() - orders.issued_at) < DIRECT_FOR

    async def _park(self, delivery: Delivery, subscription: Subscription, reason: str) -> None:
        await self._life.post.park(delivery, reason)
        await subscription.settle([delivery])

    # ── pausing ──────────────────────────────────────────────────────────────────────────────────────────────────

    async def _wait_for_room(self) -> None:
        if self._slots.room.is_set():
            return
        patience_s = _PATIENCE_CALLS_S if self._who.kind is Kind.CALL else _PATIENCE_CLAIMED_S
        try:
            async with asyncio.timeout(patience_s):
                await self._slots.room.wait()
        except TimeoutError:
            need = self._slots.needed
            await self._pause("full")
            await self._wait_for_slots(need)
            await self._resume("full")

    async def _wait_for_slots(self, need: int) -> None:
        """Wait until the returned order would fit, at most 5 s: it is the first of its queue, and comes straight back.

        Another worker may take it, and the next order may need fewer slots.
        """
        self._slots.expect(need)
        with suppress(TimeoutError):
            async with asyncio.timeout(_FOR_THE_HEAVY_S):
                await self._slots.room.wait()
        self._slots.expect(1)
        await self._slots.room.wait()

    async def _rest(self) -> None:
        self._silences += 1
        if self._silences == 1:
            log.warning("no scheduler answers claims; taking no orders for a while")
        await self._pause("silence")
        rest_s = backoff_s(self._silences, self._life.rng, first_s=_FIRST_REST_S, longest_s=_LONGEST_REST_S)
        with suppress(TimeoutError):
            async with asyncio.timeout(rest_s):
                await self._called.wait()
        self._resting = False
        await self._resume("silence")

    async def _pause(self, reason: str) -> None:
        self._hold(reason)
        async with self._turn:
            if self._subscription is not None:
                await self._subscription.pause()
            await give_back(self._slots.take_back())

    async def _resume(self, reason: str) -> None:
        async with self._turn:
            self._reasons.discard(reason)
            if self._reasons:
                return
            if self._subscription is not None:
                await self._subscription.resume()
            self._flowing.set()

    def _hold(self, reason: str) -> None:
        self._reasons.add(reason)
        self._flowing.clear()
