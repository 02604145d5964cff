"""The attempts that share one slot, because their jobs are short and run one after another.

Each attempt of a list has its own asyncio task, lease, log and report. They are prepared at the same time, and their
jobs go to one runner; see `warrener.targets.job_lists`. An attempt whose job does not start there is *returned*: its
grant is released, and its message goes back to the queue, from which any worker can take it.

While a list runs, the next one is claimed, prepared and staged, so that the slot does not wait for that. Its first
dispatch stays in the queue of `SlotAllocator`, and gets the slot for the list as any other dispatch would.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Hashable
from contextvars import copy_context

from warrener.fs.threads import ThreadBatcher
from warrener.messages.dispatches import MAX_LIST_SIZE, Dispatch
from warrener.worker.models import DispatchDelivery, PendingDispatch
from warrener.worker.slots import SlotAllocator


class AttemptList:
    """The state that the attempts of a list share.

    Args:
        size: The number of attempts.
        slots: The worker's slots.
        on_free: Is called when the list has released its slot.

    Attributes:
        jobs: Gathers their jobs, none of which starts before `use_slot`.
        threads: Makes their blocking calls.
        unfinished: The number of attempts that have been neither finished nor returned.
    """

    def __init__(self, size: int, slots: SlotAllocator, on_free: Callable[[], None]) -> None:
        from warrener.targets.job_lists import JobList  # Only a job worker needs it.

        self.jobs = JobList(size, self._release, self._end)
        self.jobs.may_start.clear()
        self.threads = ThreadBatcher()
        self.unfinished = size
        self._slots = slots
        self._slot_holder: Dispatch | None = None
        # The attempts that get the slot must not inherit the context of those in this list.
        self._context = copy_context()
        self._on_free = on_free

    def use_slot(self, holder: Dispatch) -> None:
        """Let the jobs start in the slot that has been acquired for a dispatch."""
        if self.jobs.may_start.is_set() or not self.unfinished:  # It has been closed or has ended while it waited.
            self._slots.release(holder)
            return
        self._slot_holder = holder
        self._slots.running_lists.add(self)
        self._slots.update_capacity()
        self.jobs.may_start.set()

    def finish_one(self) -> None:
        """Note that an attempt has been finished or returned."""
        self.unfinished -= 1
        if not self.unfinished:
            self._release()

    def _end(self) -> None:
        self._slots.running_lists.discard(self)
        self._slots.update_capacity()

    def _release(self) -> None:
        holder, self._slot_holder = self._slot_holder, None
        if holder is not None:
            self._end()
            self._slots.release(holder)
            self._context.copy().run(self._on_free)


def is_listable(batch: DispatchDelivery, slots: SlotAllocator) -> bool:
    """Return whether a message has enough dispatches for lists. Those of one that comes back have proved to be long."""
    return _get_list_size(batch, slots) > 1 and not batch.delivery.redelivered


def take_followers(
    first: PendingDispatch, slots: SlotAllocator, get_key: Callable[[PendingDispatch], Hashable | None]
) -> list[PendingDispatch]:
    """Take the waiting dispatches that can share the slot of another, leaving some for each of the other slots."""
    batch = first.batch
    count = _get_list_size(batch, slots) - 1
    if count <= 0 or not batch.prefetched_claims or (key := get_key(first)) is None:
        return []

    def is_follower(item: PendingDispatch) -> bool:
        return item.batch is batch and item.ref in batch.prefetched_claims and get_key(item) == key

    return slots.take_sharing(first, count, is_follower)


def _get_list_size(batch: DispatchDelivery, slots: SlotAllocator) -> int:
    """Return the size with which a message makes equal lists, and equally many for each slot."""
    usable = max(1, slots.count - slots.withheld)
    lists = usable * math.ceil(batch.size / (usable * MAX_LIST_SIZE))
    return math.ceil(batch.size / lists)
