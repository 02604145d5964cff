"""Slots, and the orders that wait for them: the more urgent first, otherwise first come first served.

The cores, memory and GPUs that the jobs of a worker take.

Schedulers count them too, but each hears of the others' orders late. So the worker has the last word.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Sequence

from warrener.broker.base import MAX_PRIORITY
from warrener.messages.dispatches import Order
from warrener.scheduling.placement.resources import Amounts, need_of
from warrener.worker.models import Bundle, WaitingOrder


class Stock:
    """The free resources of a worker of jobs; `gpus`: the names of its devices."""

    def __init__(self, whole: Amounts, gpus: Sequence[str]) -> None:
        self._whole = self._free = whole
        self._gpus, self._given = gpus, set[str]()

    def has(self, order: Order) -> bool:
        """Tell whether the resources of a job are free."""
        return all(need <= free for need, free in zip(self._need(order), self._free, strict=True) if need)

    def with_gpus(self, order: Order) -> Order:
        """Return an order with the first free devices. A job that asks for none sees none."""
        free = [name for name in self._gpus if name not in self._given]
        return order.model_copy(update={"gpus": free[: self._need(order).gpus]}) if self._gpus else order

    def take(self, order: Order) -> None:
        self._free = self._free.minus(self._need(order))
        self._given.update(order.gpus or ())

    def release(self, order: Order) -> None:
        self._free = self._free.plus(self._need(order))
        self._given.difference_update(order.gpus or ())

    def _need(self, order: Order) -> Amounts:
        """Return the need of a job; one that asks for more than there is takes all."""
        try:
            return Amounts(*map(min, need_of(0, order.body), self._whole))
        except (TypeError, ValueError, AttributeError):  # its performer says what is wrong with it
            return Amounts(0)


class Slots:
    """The taken slots of a worker, and the waiting orders.

    `most`: the most slots it may ever have (see `warrener.worker.multi_kind`). `stock`: the resources of jobs.
    """

    def __init__(self, count: int, most: int | None = None, stock: Stock | None = None) -> None:
        self._stock = stock
        self.count = count
        self.meant = count
        """The number of slots after enough attempts have ended; more slots come only from outside."""
        self.most = count if most is None else most
        self.free = count
        """Below zero if an earlier life, with more slots, left more attempts than fit."""
        self._by_load = 0
        self._limit: int | None = None
        self.freed: Callable[[], None] = lambda: None
        """Called when slots become free."""
        self.room = asyncio.Event()
        """Set while another order could start at once: an order of one slot, or of the number given to `expect`."""
        self._expected = 1
        self._waiting: dict[int, deque[WaitingOrder]] = {priority: deque() for priority in range(MAX_PRIORITY, -1, -1)}
        self._wanted = 0
        """How many slots the waiting orders need together."""
        self.note_room()

    @property
    def open(self) -> int:
        """How many slots new work may take now; below zero while more are taken than allowed."""
        return self.free - self.withheld

    @property
    def withheld(self) -> int:
        """How many slots are kept empty. Attempts in them go on, but no new one begins there."""
        if self._limit is None and not self._by_load:
            return 0  # asked several times for every call
        by_limit = 0 if self._limit is None else self.count - self._limit
        return max(min(self._by_load, self.count), by_limit, 0)

    def restrain(self, *, by_load: int, limit: int | None) -> None:
        """Keep this many slots empty from now on, and fill no more than the limit, however the count changes."""
        self._by_load, self._limit = by_load, limit
        self.note_room()

    def offer(self, bundle: Bundle, orders: Iterable[Order]) -> None:
        for order in orders:
            self._waiting[order.priority].append(WaitingOrder(order, bundle, order.ref))
            self._wanted += self._need(order)
        self.note_room()

    def next(self, known: Callable[[WaitingOrder], bool]) -> WaitingOrder | None:
        """Take the next order that fits, and its slots; orders that `known` has dealt with are passed over."""
        while (line := next(filter(None, self._waiting.values()), None)) is not None:
            item = line[0]
            need = self._need(item.order)
            if item.bundle.returned or known(item):
                line.popleft()
                self._wanted -= need
                continue
            if need > self.open or (self._stock is not None and not self._stock.has(item.order)):
                break
            line.popleft()
            self._wanted -= need
            if self._stock is not None:
                item = WaitingOrder(self._stock.with_gpus(item.order), item.bundle, item.ref)
            self.take(item.order)
            item.bundle.begun = True
            return item
        self.note_room()
        return None

    def take_back(self) -> list[Bundle]:
        """Give up the waiting orders, but for the rest of a begun direct bundle: given back, it might run twice."""
        bundles: dict[int, Bundle] = {}
        self._wanted = 0
        for priority, line in self._waiting.items():
            kept = deque(item for item in line if item.bundle.direct and item.bundle.begun)
            bundles |= {id(item.bundle): item.bundle for item in line if not (item.bundle.direct and item.bundle.begun)}
            self._waiting[priority] = kept
            self._wanted += sum(self._need(item.order) for item in kept)
        self.note_room()
        return list(bundles.values())

    @property
    def needed(self) -> int:
        """How many slots the next waiting order needs; 1 if none waits."""
        line = next(filter(None, self._waiting.values()), None)
        return self._need(line[0].order) if line else 1

    def expect(self, need: int) -> None:
        """Let `room` mean room for an order of this many slots."""
        self._expected = need
        self.note_room()

    def close(self) -> None:
        """Let nothing start any more."""
        for line in self._waiting.values():
            line.clear()
        self._wanted = 0

    def take(self, order: Order) -> None:
        self.free -= self._need(order)
        if self._stock is not None:
            self._stock.take(order)
        self.note_room()

    def release(self, order: Order) -> None:
        self.free += self._need(order)
        if self._stock is not None:
            self._stock.release(order)
        self.freed()
        self.note_room()

    @property
    def offered(self) -> int:
        """How many slots schedulers may count on: slots that are about to go are left out."""
        return min(self.count, self.meant)

    def part(self) -> int:
        """Give up the free slots that are not meant to stay; return how many."""
        parted = max(0, min(self.count - self.meant, self.free))
        self.grow(-parted)
        return parted

    def grow(self, number: int) -> None:
        self.count += number
        self.free += number
        self.note_room()

    def note_room(self) -> None:
        if self.open >= self._wanted + self._expected:
            self.room.set()
        else:
            self.room.clear()

    def _need(self, order: Order) -> int:
        # An order that weighs more than the whole worker takes the whole worker.
        return min(max(order.weight, 1), self.most)


def is_direct(item: WaitingOrder) -> bool:
    """Tell whether an order may start without a claim."""
    return item.bundle.direct and item.order.token is not None
