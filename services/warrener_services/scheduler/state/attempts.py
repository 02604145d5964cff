"""The in-flight attempts of a scheduler's shards, and the capacity that they use."""

from __future__ import annotations

from collections import Counter
from collections.abc import Hashable
from dataclasses import dataclass, field
from datetime import datetime
from typing import NamedTuple

from warrener.core.ids import TaskRef
from warrener.scheduling.credit import smooth_rate
from warrener.scheduling.ordering import QueueTimeAssigner
from warrener.scheduling.placement.capacity import Vacancy
from warrener_services.scheduler.state.run_times import ExpectedEndTracker


class WorkerReservation(NamedTuple):
    """Capacity on a worker that is reserved for a ready task. `vacancy` was computed at time `at`."""

    task: TaskRef
    worker: str
    vacancy: Vacancy
    at: datetime


@dataclass(slots=True)
class TaskQueueLoad:
    """Load statistics of one task queue: its in-flight slots, completion rate and mean run time."""

    in_flight: int = 0
    per_second: float = 0.0
    mean_s: float = 0.0
    completed: int = 0
    finished: int = 0
    typical_s: float = 0.0
    """The recent mean run time. Unlike `mean_s`, it is already accurate after the first few tasks."""
    expected_ends: ExpectedEndTracker = field(default_factory=ExpectedEndTracker)
    arrivals: QueueTimeAssigner = field(default_factory=QueueTimeAssigner)
    classes: Counter[str] = field(default_factory=Counter)
    """The number of in-flight slots of each task class."""
    reservations: dict[tuple[int, Hashable], WorkerReservation] = field(default_factory=dict)
    """The worker reservations, by priority and requirement class."""
    is_cut_short: bool = False
    """Whether the last dispatch pass reached its step limit and left ready queues for the next pass."""
    placement_method: str = ""
    idle_since: datetime | None = None
    """The value published as `QueueDemand.idle_since`."""
    turn_since: datetime | None = None
    """Since when the other schedulers have had to wait for this scheduler to dispatch its next task."""

    def update_rate(self, elapsed_s: float) -> None:
        """Update the completion rate with the completions since the last update."""
        self.per_second = smooth_rate(self.per_second, self.completed, elapsed_s)
        self.completed = 0

    def record_completion(self, seconds: float) -> None:
        self.completed += 1
        self.mean_s += (seconds - self.mean_s) * 0.05
        self.finished += 1
        self.typical_s += (seconds - self.typical_s) * max(0.05, 1 / self.finished)
