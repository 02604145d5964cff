"""Runs workers of several kinds with one budget of slots, and shifts slots to the kind with the most work.

The schedulers see each kind as a separate worker, with its own name and queues. They publish their demand, and
`warrener_plugins.autoscaler.queue_slot_shifting` divides the slots accordingly. A slot moves only when it is free, so
no attempt is interrupted. Heartbeats stop offering a slot as soon as it is due to move.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from datetime import timedelta
from random import Random

import structlog

from warrener.core.errors import InvalidSettingsError
from warrener.messages.control import DEMAND_TTL_S, SchedulerDemand
from warrener.worker.service import WorkerService
from warrener.worker.startup import SlotSharingWorkerGroup
from warrener_plugins.autoscaler.queue_slot_shifting import (
    SlotBounds,
    SlotDemand,
    check_slot_bounds,
    divide_slots_evenly,
    rebalance_slots,
)

REBALANCE_COOLDOWN = timedelta(seconds=3)
"""The default minimum time between two rebalances. The schedulers' demand needs time to reflect the previous one."""

_POLL_INTERVAL_S = 0.5

log = structlog.get_logger("warrener.worker")


class MultiKindWorker(SlotSharingWorkerGroup):
    """Shares a fixed number of slots among the workers for several task queues in one process, according to demand.

    Raises:
        InvalidSettingsError: If the bounds of the task queues cannot be met within the budget.
    """

    def __init__(
        self,
        task_queues: Mapping[str, SlotBounds],
        budget: int,
        *,
        cooldown: timedelta = REBALANCE_COOLDOWN,
        rng: Random,
        now_s: Callable[[], float] = lambda: asyncio.get_running_loop().time(),
    ) -> None:
        problem = check_slot_bounds(task_queues, budget)
        if problem is not None:
            raise InvalidSettingsError(f"--kinds, WARRENER_SLOTS: {problem}")
        self._task_queues, self._cooldown, self._rng, self._now_s = dict(task_queues), cooldown, rng, now_s
        self._initial_slots = divide_slots_evenly(task_queues, budget)
        self._members: dict[str, WorkerService] = {}
        self._demands: dict[str, tuple[float, SchedulerDemand]] = {}
        self._next_s = float("-inf")
        self._complete = asyncio.Event()

    def get_slot_bounds(self, task_queue: str) -> tuple[int, int]:
        return self._initial_slots[task_queue], min(
            self._task_queues[task_queue].maximum, sum(self._initial_slots.values())
        )

    def join(self, task_queue: str, member: WorkerService) -> None:
        if not self._members:
            member.inbox.on_demand = self.record_demand
        self._members[task_queue] = member
        member.slots.on_freed = self._transfer_free_slots
        if self._members.keys() == self._task_queues.keys():
            self._complete.set()

    async def run(self) -> None:
        """Wait until all workers are ready, and then rebalance slots until cancelled."""
        await self._complete.wait()
        await asyncio.gather(*(member.ready.wait() for member in self._members.values()))
        while True:
            self.rebalance()
            await asyncio.sleep(_POLL_INTERVAL_S)

    def record_demand(self, demand: SchedulerDemand) -> None:
        """Record a scheduler's latest report of waiting and running tasks, and drop the reports that have expired."""
        now_s = self._now_s()
        self._demands[demand.scheduler] = now_s, demand
        self._demands = {name: entry for name, entry in self._demands.items() if now_s - entry[0] < DEMAND_TTL_S}

    def rebalance(self) -> None:
        """Redistribute this process's slots among its task queues according to their backlogs.

        This does nothing during the cooldown after the last change. A busy slot moves only when it becomes free.
        """
        now_s = self._now_s()
        if now_s < self._next_s:
            return
        targets = {task_queue: member.slots.target_count for task_queue, member in self._members.items()}
        divided = rebalance_slots(
            targets, self._task_queues, self._sum_demands(now_s), random_offset=self._rng.random()
        )
        if divided == targets:
            return
        self._next_s = now_s + self._cooldown.total_seconds() * self._rng.uniform(1, 1.5)
        log.info(
            "rebalancing slots to match the backlog",
            **{task_queue: f"{targets[task_queue]}→{divided[task_queue]}" for task_queue in divided},
        )
        for task_queue, slots in divided.items():
            self._members[task_queue].slots.target_count = slots
        self._transfer_free_slots()
        for task_queue in divided:
            if divided[task_queue] != targets[task_queue]:
                self._members[task_queue].on_slots_changed()

    def _sum_demands(self, now_s: float) -> dict[str, SlotDemand]:
        """Sum the schedulers' demand for each task queue.

        A scheduler that has stopped publishing counts as having no demand, so its old figures move no slots.
        """
        demands = [demand for at_s, demand in self._demands.values() if now_s - at_s < DEMAND_TTL_S]
        accepting = {task_queue: member for task_queue, member in self._members.items() if member.accepts_work}
        return {
            task_queue: _sum_queue_demand(task_queue, demands, member.identity.site.name)
            for task_queue, member in accepting.items()
        }

    def _transfer_free_slots(self) -> None:
        """Move idle slots from the task queues that have more than their target number to those that have fewer."""
        spare = sum(member.slots.release_surplus() for member in self._members.values())
        for member in self._members.values():
            taken = max(0, min(member.slots.target_count - member.slots.count, spare))
            if taken:
                spare -= taken
                member.slots.grow(taken)
                member.on_slots_changed()
        assert spare == 0, "every released slot must be assigned to a task queue"


def _sum_queue_demand(task_queue: str, demands: list[SchedulerDemand], site: str) -> SlotDemand:
    queue_demands = [demand.task_queues[task_queue] for demand in demands if task_queue in demand.task_queues]
    return SlotDemand(
        wanted=max(
            0,
            sum(
                queue_demand.in_flight + queue_demand.queued - queue_demand.count_pinned_to_other_sites(site)
                for queue_demand in queue_demands
            ),
        ),
        slots=max((demand.slots.get(task_queue, 0) for demand in demands), default=0),
        max_task_slots=max((queue_demand.max_task_slots for queue_demand in queue_demands), default=1),
    )
