"""Slots, and the orders that wait for them: the more urgent first, otherwise first come first served.

The cores, memory and GPUs that the jobs of a worker take.

Schedulers count them too, but each hears of the others' orders late. So the worker has the last word.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Sequence

from warrener.broker.base import MAX_PRIORITY
from warrener.messages.dispatches import Dispatch
from warrener.scheduling.placement.resources import ResourceVector, get_required_resources
from warrener.worker.models import DispatchDelivery, PendingDispatch


class ResourcePool:
    """The free resources of a worker of jobs; `gpus`: the names of its devices."""

    def __init__(self, total: ResourceVector, gpus: Sequence[str]) -> None:
        self._total = self._free = total
        self._gpus, self._assigned_gpus = gpus, set[str]()

    def can_fit(self, dispatch: Dispatch) -> bool:
        """Tell whether the resources of a job are free."""
        return all(need <= free for need, free in zip(self._get_required(dispatch), self._free, strict=True) if need)

    def assign_gpus(self, dispatch: Dispatch) -> Dispatch:
        """Return an order with the first free devices. A job that asks for none sees none."""
        free = [name for name in self._gpus if name not in self._assigned_gpus]
        return (
            dispatch.model_copy(update={"gpus": free[: self._get_required(dispatch).gpus]}) if self._gpus else dispatch
        )

    def acquire(self, dispatch: Dispatch) -> None:
        self._free = self._free.minus(self._get_required(dispatch))
        self._assigned_gpus.update(dispatch.gpus or ())

    def release(self, dispatch: Dispatch) -> None:
        self._free = self._free.plus(self._get_required(dispatch))
        self._assigned_gpus.difference_update(dispatch.gpus or ())

    def _get_required(self, dispatch: Dispatch) -> ResourceVector:
        """Return the need of a job; one that asks for more than there is takes all."""
        try:
            return ResourceVector(*map(min, get_required_resources(0, dispatch.body), self._total))
        except (TypeError, ValueError, AttributeError):  # its performer says what is wrong with it
            return ResourceVector(0)


class SlotPool:
    """The taken slots of a worker, and the waiting orders.

    `most`: the most slots it may ever have (see `warrener.worker.multi_kind`). `stock`: the resources of jobs.
    """

    def __init__(self, count: int, max_slots: int | None = None, resource_pool: ResourcePool | None = None) -> None:
        self._resource_pool = resource_pool
        self.count = count
        self.target_count = count
        """The number of slots after enough attempts have ended; more slots come only from outside."""
        self.max_slots = count if max_slots is None else max_slots
        self.free = count
        """Below zero if an earlier life, with more slots, left more attempts than fit."""
        self._by_load = 0
        self._limit: int | None = None
        self.on_freed: Callable[[], None] = lambda: None
        """Called when slots become free."""
        self.has_capacity = asyncio.Event()
        """Set while another order could start at once: an order of one slot, or of the number given to `expect`."""
        self._expected = 1
        self._waiting: dict[int, deque[PendingDispatch]] = {
            priority: deque() for priority in range(MAX_PRIORITY, -1, -1)
        }
        self._waiting_slots = 0
        """How many slots the waiting orders need together."""
        self.update_capacity()

    @property
    def available(self) -> int:
        """How many slots new work may take now; below zero while more are taken than allowed."""
        return self.free - self.withheld

    @property
    def withheld(self) -> int:
        """How many slots are kept empty. Attempts in them go on, but no new one begins there."""
        if self._limit is None and not self._by_load:
            return 0  # asked several times for every call
        by_limit = 0 if self._limit is None else self.count - self._limit
        return max(min(self._by_load, self.count), by_limit, 0)

    def set_limits(self, *, by_load: int, limit: int | None) -> None:
        """Keep this many slots empty from now on, and fill no more than the limit, however the count changes."""
        self._by_load, self._limit = by_load, limit
        self.update_capacity()

    def enqueue(self, batch: DispatchDelivery, dispatches: Iterable[Dispatch]) -> None:
        for dispatch in dispatches:
            self._waiting[dispatch.priority].append(PendingDispatch(dispatch, batch, dispatch.ref))
            self._waiting_slots += self._get_required_slots(dispatch)
        self.update_capacity()

    def take_next(self, handle_duplicate: Callable[[PendingDispatch], bool]) -> PendingDispatch | None:
        """Take the next order that fits, and its slots; orders that `known` has dealt with are passed over."""
        while (queue := next(filter(None, self._waiting.values()), None)) is not None:
            item = queue[0]
            need = self._get_required_slots(item.dispatch)
            if item.batch.requeued or handle_duplicate(item):
                queue.popleft()
                self._waiting_slots -= need
                continue
            if need > self.available or (
                self._resource_pool is not None and not self._resource_pool.can_fit(item.dispatch)
            ):
                break
            queue.popleft()
            self._waiting_slots -= need
            if self._resource_pool is not None:
                item = PendingDispatch(self._resource_pool.assign_gpus(item.dispatch), item.batch, item.ref)
            self.acquire(item.dispatch)
            item.batch.started = True
            return item
        self.update_capacity()
        return None

    def remove_waiting(self) -> list[DispatchDelivery]:
        """Give up the waiting orders, but for the rest of a begun direct bundle: given back, it might run twice."""
        batches: dict[int, DispatchDelivery] = {}
        self._waiting_slots = 0
        for priority, queue in self._waiting.items():
            retained = deque(item for item in queue if item.batch.direct and item.batch.started)
            batches |= {id(item.batch): item.batch for item in queue if not (item.batch.direct and item.batch.started)}
            self._waiting[priority] = retained
            self._waiting_slots += sum(self._get_required_slots(item.dispatch) for item in retained)
        self.update_capacity()
        return list(batches.values())

    @property
    def next_required(self) -> int:
        """How many slots the next waiting order needs; 1 if none waits."""
        queue = next(filter(None, self._waiting.values()), None)
        return self._get_required_slots(queue[0].dispatch) if queue else 1

    def expect(self, need: int) -> None:
        """Let `room` mean room for an order of this many slots."""
        self._expected = need
        self.update_capacity()

    def close(self) -> None:
        """Let nothing start any more."""
        for queue in self._waiting.values():
            queue.clear()
        self._waiting_slots = 0

    def acquire(self, dispatch: Dispatch) -> None:
        self.free -= self._get_required_slots(dispatch)
        if self._resource_pool is not None:
            self._resource_pool.acquire(dispatch)
        self.update_capacity()

    def release(self, dispatch: Dispatch) -> None:
        self.free += self._get_required_slots(dispatch)
        if self._resource_pool is not None:
            self._resource_pool.release(dispatch)
        self.on_freed()
        self.update_capacity()

    @property
    def offered(self) -> int:
        """How many slots schedulers may count on: slots that are about to go are left out."""
        return min(self.count, self.target_count)

    def release_surplus(self) -> int:
        """Give up the free slots that are not meant to stay; return how many."""
        surplus = max(0, min(self.count - self.target_count, self.free))
        self.grow(-surplus)
        return surplus

    def grow(self, number: int) -> None:
        self.count += number
        self.free += number
        self.update_capacity()

    def update_capacity(self) -> None:
        if self.available >= self._waiting_slots + self._expected:
            self.has_capacity.set()
        else:
            self.has_capacity.clear()

    def _get_required_slots(self, dispatch: Dispatch) -> int:
        # An order that weighs more than the whole worker takes the whole worker.
        return min(max(dispatch.weight, 1), self.max_slots)


def is_direct(item: PendingDispatch) -> bool:
    """Tell whether an order may start without a claim."""
    return item.batch.direct and item.dispatch.token is not None
