"""The attempts that share one slot, because their jobs are short and run one after another.

Each attempt of a list has its own asyncio task, lease, log and report. They are prepared at the same time, and their
jobs go to one runner; see `warrener.targets.job_lists`. An attempt whose job does not start there is *returned*: its
grant is released, and its message goes back to the queue, from which any worker can take it.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Hashable
from contextvars import copy_context
from functools import partial

from warrener.fs.threads import ThreadBatcher
from warrener.messages.dispatches import MAX_LIST_SIZE
from warrener.worker.models import DispatchDelivery, PendingDispatch
from warrener.worker.slots import SlotAllocator


class AttemptList:
    """The state that the attempts of a list share.

    Args:
        size: The number of attempts.
        release_slot: Is called once, when none of their jobs is running or can start.

    Attributes:
        jobs: Gathers their jobs.
        threads: Makes their blocking calls.
        unfinished: The number of attempts that have been neither finished nor returned.
    """

    def __init__(self, size: int, release_slot: Callable[[], None]) -> None:
        from warrener.targets.job_lists import JobList  # Only a job worker needs it.

        self.jobs = JobList(size, self._release)
        self.threads = ThreadBatcher()
        self.unfinished = size
        # The attempts that get the slot must not inherit the context of those in this list.
        self._release_slot: Callable[[], None] | None = partial(copy_context().run, release_slot)

    def finish_one(self) -> None:
        """Note that an attempt has been finished or returned."""
        self.unfinished -= 1
        if not self.unfinished:
            self._release()

    def _release(self) -> None:
        release, self._release_slot = self._release_slot, None
        if release is not None:
            release()


def take_followers(
    first: PendingDispatch, slots: SlotAllocator, get_key: Callable[[PendingDispatch], Hashable | None]
) -> list[PendingDispatch]:
    """Take the waiting dispatches that can share the slot of another, leaving some for each of the other slots."""
    batch = first.batch
    count = _get_list_size(batch, slots.count - slots.withheld) - 1
    if count <= 0 or not batch.prefetched_claims or (key := get_key(first)) is None:
        return []

    def is_follower(item: PendingDispatch) -> bool:
        return item.batch is batch and item.ref in batch.prefetched_claims and get_key(item) == key

    return slots.take_sharing(first, count, is_follower)


def _get_list_size(batch: DispatchDelivery, slots: int) -> int:
    """Return the size with which a message makes equal lists, and equally many for each slot."""
    slots = max(1, slots)
    return math.ceil(batch.size / (slots * math.ceil(batch.size / (slots * MAX_LIST_SIZE))))
