"""A worker's slots and job resources (cores, memory and GPUs), and the dispatches that wait for them.

Waiting dispatches start in order of priority, and in order of arrival within a priority.

Schedulers also account for resources, but each one learns of the others' dispatches with a delay. The worker therefore
makes the final decision.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from itertools import islice

from warrener.broker.base import MAX_PRIORITY
from warrener.messages.dispatches import Dispatch, JobWork
from warrener.model.resources import ResourceVector, get_required_resources
from warrener.worker.models import DispatchDelivery, PendingDispatch


class JobResourceAllocator:
    """Tracks the free resources of a job worker. `gpus` holds the names of its GPU devices."""

    def __init__(self, total: ResourceVector, gpus: Sequence[str]) -> None:
        self._total = self._free = total
        self._gpus = gpus
        self._assigned_gpus = set[str]()

    def can_fit(self, dispatch: Dispatch) -> bool:
        """Return whether the resources that a job requests are free."""
        return all(need <= free for need, free in zip(self._get_required(dispatch), self._free, strict=True) if need)

    def needs_gpus(self, dispatch: Dispatch) -> bool:
        """Return whether a job gets any of this worker's GPUs."""
        return self._get_required(dispatch).gpus > 0

    def assign_gpus(self, dispatch: Dispatch) -> Dispatch:
        """Return the dispatch with the first free GPUs assigned. A job that requests no GPU sees none."""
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
        """Return the resources that a job needs, capped at the worker's total."""
        if dispatch.work is JobWork.TOUCH:
            return ResourceVector(0)
        try:
            return ResourceVector(*map(min, get_required_resources(0, dispatch.body), self._total))
        except (TypeError, ValueError, AttributeError):  # The executor reports the invalid spec later.
            return ResourceVector(0)


class SlotAllocator:
    """Tracks a worker's slots, and queues the dispatches that wait for them.

    Args:
        count: The number of slots.
        resource_pool: The resources that jobs need in addition to slots.
    """

    def __init__(self, count: int, resource_pool: JobResourceAllocator | None = None) -> None:
        self._resource_pool = resource_pool
        self.count = count
        self.free = count
        """This is negative if an earlier instance with more slots left more attempts than fit."""
        self._by_load = 0
        self._limit: int | None = None
        self.has_capacity = asyncio.Event()
        """Set while another dispatch could start immediately. It is assumed to need one slot, unless `expect` is used.
        """
        self.running_lists: set[object] = set()
        """The lists that will soon release their slots. While nothing waits for those, that is capacity too."""
        self._expected = 1
        self._waiting: dict[int, deque[PendingDispatch]] = {
            priority: deque() for priority in range(MAX_PRIORITY, -1, -1)
        }
        self._waiting_slots = 0
        """The total number of slots that the waiting dispatches need."""
        self.update_capacity()

    @property
    def available(self) -> int:
        """The number of slots available for new work. It is negative while more are in use than allowed."""
        return self.free - self.withheld

    @property
    def withheld(self) -> int:
        """The number of slots to keep empty. Running attempts continue, but no new ones start in these slots."""
        if self._limit is None and not self._by_load:
            return 0  # A fast path, because this is read several times per call.
        by_limit = 0 if self._limit is None else self.count - self._limit
        return max(min(self._by_load, self.count), by_limit, 0)

    def set_limits(self, *, by_load: int, limit: int | None) -> None:
        """Keep `by_load` slots empty and use at most `limit` slots."""
        self._by_load = by_load
        self._limit = limit
        self.update_capacity()

    def enqueue(self, batch: DispatchDelivery, dispatches: Iterable[Dispatch]) -> None:
        for dispatch in dispatches:
            self._waiting[dispatch.priority].append(PendingDispatch(dispatch, batch, dispatch.ref))
            self._waiting_slots += self._get_required_slots(dispatch)
        self.update_capacity()

    def take_next(self, handle_duplicate: Callable[[PendingDispatch], bool]) -> PendingDispatch | None:
        """Acquire slots for the next waiting dispatch and return it, or return `None` if it does not fit.

        Dispatches for which `handle_duplicate` returns true are dropped from the queue.
        """
        while (queue := next(filter(None, self._waiting.values()), None)) is not None:
            item = queue[0]
            need = self._get_required_slots(item.dispatch)
            if item.batch.is_withdrawn or (item.ref not in item.batch.prepared and handle_duplicate(item)):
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

    def peek_ahead(self) -> PendingDispatch | None:
        """Return the next waiting dispatch that is not prepared, if it will get the slot of a running list.

        It keeps waiting. One that needs GPUs is not returned, because these are chosen with its slot.
        """
        waiting = (item for queue in self._waiting.values() for item in queue if not item.batch.is_withdrawn)
        for item in islice(waiting, len(self.running_lists)):
            if item.ref not in item.batch.prepared:
                if self._resource_pool is None:
                    return item
                if self._resource_pool.needs_gpus(item.dispatch):
                    return None
                return item._replace(dispatch=self._resource_pool.assign_gpus(item.dispatch))
        return None

    def take_sharing(
        self, first: PendingDispatch, count: int, is_wanted: Callable[[PendingDispatch], bool]
    ) -> list[PendingDispatch]:
        """Return up to `count` waiting dispatches that will use the slots and the GPUs of another after it."""
        queue = self._waiting[first.dispatch.priority]
        taken = [*islice(filter(is_wanted, queue), count)]
        identities = {*map(id, taken)}
        self._waiting[first.dispatch.priority] = deque(item for item in queue if id(item) not in identities)
        self._waiting_slots -= sum(self._get_required_slots(item.dispatch) for item in taken)
        self.update_capacity()
        if (gpus := first.dispatch.gpus) is None:
            return taken
        return [item._replace(dispatch=item.dispatch.model_copy(update={"gpus": gpus})) for item in taken]

    def list_waiting(self) -> list[PendingDispatch]:
        return [item for queue in self._waiting.values() for item in queue]

    def remove_waiting(self) -> list[DispatchDelivery]:
        """Remove the dispatches that are waiting for a slot, and return their broker messages for requeuing.

        If some calls of a message have already started without a claim, its other calls are kept, because requeuing the
        message could run calls twice.
        """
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
        """The number of slots that the next waiting dispatch needs, or 1 if none is waiting."""
        queue = next(filter(None, self._waiting.values()), None)
        return self._get_required_slots(queue[0].dispatch) if queue else 1

    def expect(self, need: int) -> None:
        """Make the `has_capacity` event stay clear until there is room for a dispatch that needs `need` slots."""
        self._expected = need
        self.update_capacity()

    def close(self) -> None:
        """Drop all waiting dispatches, so that nothing else starts."""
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
        self.update_capacity()

    def update_capacity(self) -> None:
        has_room_soon = self.running_lists and not self._waiting_slots and self.available >= 0
        has_room = self.available >= self._waiting_slots + self._expected
        if has_room_soon or (has_room and not self._is_claim_waiting()):
            self.has_capacity.set()
        else:
            self.has_capacity.clear()

    def _is_claim_waiting(self) -> bool:
        """Return whether a claimed job waits, if only for resources. Without capacity, it is soon given back."""
        queue = next(filter(None, self._waiting.values()), None) if self._waiting_slots else None
        if queue is None:
            return False
        item = queue[0]
        return item.ref in item.batch.prefetched_claims or item.ref in item.batch.prepared

    def _get_required_slots(self, dispatch: Dispatch) -> int:
        # A dispatch that needs more slots than the worker has takes all of them.
        return min(max(dispatch.slots, 1), self.count)


def is_direct(item: PendingDispatch) -> bool:
    """Return whether a dispatched function call may start immediately, without a scheduler's permission (a claim)."""
    return item.batch.direct and item.dispatch.token is not None
