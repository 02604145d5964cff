"""Slot shifting: how a multi-kind worker divides its slots among its task queues.

The design follows the self-adapting worker groups of the Dron scheduler. A queue's *pressure* is the number of slots
that its tasks need, divided by the number that its workers have. A queue with a pressure above 1 receives slots, and a
queue with a much lower pressure donates them.

A slot moves from the queue that would miss it least to the queue that needs it most, but only if the donor's pressure
afterwards is clearly lower than the recipient's pressure now. Every shift thus improves the worse of the two queues, so
shifting terminates, and no shift is reversed while demand stays the same.

Demand is measured across the whole fleet, but each worker decides independently and performs only its own part of the
fleet-wide shift. A fractional part is rounded at random, so that the workers do not all move the same slots.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass

SHIFT_MARGIN = 1.25
"""The factor by which the donor's pressure after a shift must be below the recipient's pressure before it.

A larger value means fewer shifts, but less even waiting times.
"""

_MAX_STEPS = 1_000
"""The maximum number of slots that one rebalance shifts across the fleet. The next rebalance continues from there."""


@dataclass(frozen=True, slots=True)
class SlotBounds:
    """The minimum and maximum number of a worker's slots that one task queue may have."""

    minimum: int = 1
    maximum: int = 100_000


@dataclass(frozen=True, slots=True)
class SlotDemand:
    """The slots that a task queue needs and has, across all workers. `wanted` covers running and ready tasks."""

    wanted: int = 0
    slots: int = 0
    """The total number of slots of the task queue's workers."""
    max_task_slots: int = 1
    """The slot count of the largest task. A single worker must have this many slots, or that task never starts."""


def divide_slots_evenly(task_queues: Mapping[str, SlotBounds], budget: int) -> dict[str, int]:
    """Divide slots when demand is unknown: give each task queue its minimum, and distribute the rest round-robin."""
    assigned = {task_queue: bounds.minimum for task_queue, bounds in task_queues.items()}
    remaining = budget - sum(assigned.values())
    while remaining > 0 and (
        open_queues := [
            task_queue for task_queue in task_queues if assigned[task_queue] < task_queues[task_queue].maximum
        ]
    ):
        for task_queue in open_queues[:remaining]:
            assigned[task_queue] += 1
        remaining = budget - sum(assigned.values())
    return assigned


def check_slot_bounds(task_queues: Mapping[str, SlotBounds], budget: int) -> str | None:
    """Return why the bounds cannot be satisfied with `budget` slots in total, or None if they can."""
    for task_queue, bounds in task_queues.items():
        if bounds.minimum > bounds.maximum:
            return f"{task_queue} has a minimum of {bounds.minimum} slots but a maximum of {bounds.maximum}; swap them"
    minimum, maximum = (
        sum(entry.minimum for entry in task_queues.values()),
        sum(entry.maximum for entry in task_queues.values()),
    )
    if minimum > budget:
        return (
            f"the kinds' minimums add up to {minimum} slots, but the worker has {budget}; "
            "give the worker more slots, or lower the minimums"
        )
    if maximum < budget:
        return (
            f"the kinds' maximums add up to {maximum} slots, but the worker has {budget}; "
            "give the worker fewer slots, or raise the maximums"
        )
    return None


def rebalance_slots(
    assigned: Mapping[str, int],
    task_queues: Mapping[str, SlotBounds],
    demands: Mapping[str, SlotDemand],
    *,
    random_offset: float = 0.5,
) -> dict[str, int]:
    """Return the number of slots that each task queue should have now.

    The total stays the same as in `assigned`, and the bounds are respected. `random_offset` is used for rounding, and
    should be drawn from [0, 1) for each call. It has no effect if this is the only worker.
    """
    division = _SlotsByTaskQueue(dict(assigned), task_queues, demands)
    division.fit_largest_tasks()
    steps = _plan_fleet_shifts(division)
    donated = Counter(donor for donor, _ in steps)
    local_shifts = {
        donor: int(count * division.get_local_fraction(donor) + random_offset) for donor, count in donated.items()
    }
    for donor, recipient in steps:
        if local_shifts[donor] > 0 and division.can_shift(donor, recipient):
            local_shifts[donor] -= 1
            division.shift(donor, recipient)
    return division.assigned


def _plan_fleet_shifts(division: _SlotsByTaskQueue) -> list[tuple[str, str]]:
    """Return the slot moves that would balance the task queues across all workers, as (from, to) pairs of queues.

    Each pair moves one slot.
    """
    fleet = dict(division.fleet)
    steps: list[tuple[str, str]] = []
    while len(steps) < _MAX_STEPS and (step := _choose_shift(division, fleet)) is not None:
        donor, recipient = step
        fleet[donor] -= 1
        fleet[recipient] += 1
        steps.append(step)
    return steps


def _choose_shift(division: _SlotsByTaskQueue, fleet: Mapping[str, int]) -> tuple[str, str] | None:
    def get_pressure(task_queue: str) -> float:
        return _compute_pressure(division.get_demand(task_queue).wanted, fleet[task_queue])

    def get_pressure_after(task_queue: str) -> float:
        return _compute_pressure(division.get_demand(task_queue).wanted, fleet[task_queue] - 1)

    recipients = [
        task_queue
        for task_queue in fleet
        if get_pressure(task_queue) > 1 and fleet[task_queue] < division.get_fleet_maximum(task_queue)
    ]
    for recipient in sorted(recipients, key=lambda task_queue: (get_pressure(task_queue), task_queue), reverse=True):
        donors = [
            task_queue
            for task_queue in fleet
            if task_queue != recipient
            and fleet[task_queue] > division.get_fleet_minimum(task_queue)
            and get_pressure_after(task_queue) * SHIFT_MARGIN <= get_pressure(recipient)
            and get_pressure_after(task_queue) < math.inf
        ]
        if donors:
            return min(
                donors, key=lambda task_queue: (get_pressure_after(task_queue), -fleet[task_queue], task_queue)
            ), recipient
    return None


class _SlotsByTaskQueue:
    """The slots of each task queue, on this worker and in the whole fleet, during a rebalance."""

    def __init__(
        self, assigned: dict[str, int], task_queues: Mapping[str, SlotBounds], demands: Mapping[str, SlotDemand]
    ) -> None:
        self.assigned = assigned
        self._bounds, self._demands = task_queues, demands
        self._multi_slot_queues = {
            task_queue
            for task_queue in assigned
            if self.get_demand(task_queue).wanted and self.get_demand(task_queue).max_task_slots > 1
        }
        self.fleet = {
            task_queue: max(self.get_demand(task_queue).slots, slots) for task_queue, slots in assigned.items()
        }

    def fit_largest_tasks(self) -> None:
        """Give each task queue enough slots for its largest task, which needs all of them on one worker."""
        for task_queue in sorted(self._multi_slot_queues):
            while self.assigned[task_queue] < self._get_minimum(task_queue):
                donors = [other for other in self.assigned if self.assigned[other] > self._get_minimum(other)]
                if not donors:
                    break
                donor = min(donors, key=lambda other: (self.get_demand(other).wanted, -self.assigned[other], other))
                self.shift(donor, task_queue)
                self.fleet[donor] -= 1
                self.fleet[task_queue] += 1

    def get_demand(self, task_queue: str) -> SlotDemand:
        return self._demands.get(task_queue, SlotDemand())

    def get_local_fraction(self, task_queue: str) -> float:
        """Return the fraction of a task queue's slots that belong to this worker."""
        return self.assigned[task_queue] / self.fleet[task_queue] if self.fleet[task_queue] else 0.0

    def get_fleet_minimum(self, task_queue: str) -> int:
        """Estimate the minimum total slots of a task queue on all workers, assuming that they are configured alike."""
        return math.ceil(self._get_minimum(task_queue) * self._estimate_worker_count(task_queue))

    def get_fleet_maximum(self, task_queue: str) -> int:
        return int(self._bounds[task_queue].maximum * self._estimate_worker_count(task_queue))

    def can_shift(self, donor: str, recipient: str) -> bool:
        return (
            self.assigned[donor] > self._get_minimum(donor)
            and self.assigned[recipient] < self._bounds[recipient].maximum
        )

    def shift(self, donor: str, recipient: str) -> None:
        self.assigned[donor] -= 1
        self.assigned[recipient] += 1

    def _get_minimum(self, task_queue: str) -> int:
        bounds = self._bounds[task_queue]
        return (
            max(bounds.minimum, min(self.get_demand(task_queue).max_task_slots, bounds.maximum))
            if task_queue in self._multi_slot_queues
            else bounds.minimum
        )

    def _estimate_worker_count(self, task_queue: str) -> float:
        return (
            self.fleet[task_queue] / self.assigned[task_queue]
            if self.assigned[task_queue]
            else max(1.0, self.fleet[task_queue])
        )


def _compute_pressure(wanted: int, slots: int) -> float:
    return wanted / slots if slots > 0 else math.inf if wanted else 0.0
