"""Tracks fair-share usage, both this scheduler's own and that which other schedulers have saved to the database."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from datetime import datetime, timedelta

from warrener.core.ids import TaskRef
from warrener.core.task_queues import TaskQueue
from warrener.db.rows.limits import ShareUsageRow
from warrener.db.rows.tasks import TaskRow
from warrener.scheduling.ordering import compute_decay
from warrener_services.scheduler.state.ready_queues import ReadyQueues
from warrener_services.scheduler.state.run_times import MIN_RUN_TIME_S

_EPSILON_S = 1e-3


@dataclass(slots=True)
class FairShareUsage:
    """The fair-share usage known to one scheduler.

    `in_flight` holds the share key and the estimated seconds of each attempt that was charged in advance.
    """

    weights: Mapping[str, float] = field(default_factory=dict)
    half_life_s: float = math.inf
    in_flight: dict[TaskRef, tuple[str, float]] = field(default_factory=dict)
    unsaved: dict[tuple[TaskQueue, str], float] = field(default_factory=lambda: defaultdict(float))
    known: dict[tuple[TaskQueue, str, str], ShareUsageRow] = field(default_factory=dict)
    saved_at: datetime | None = None
    decayed_at: datetime | None = None

    def charge_start(self, ready_queues: ReadyQueues, row: TaskRow, key: str, expected_s: float) -> None:
        """Charge the expected run time of an attempt when it starts, up to one half-life."""
        share_clock, seconds = (
            ready_queues.groups[row.task_queue].share_clock,
            max(min(expected_s, self.half_life_s), MIN_RUN_TIME_S),
        )
        share_clock.start(key, seconds * row.slots, self.weights)
        self.unsaved[row.task_queue, key] += seconds * row.slots
        self.in_flight[row.ref] = key, seconds

    def charge_end(self, ready_queues: ReadyQueues, row: TaskRow, duration: timedelta) -> None:
        """Correct the charge for an attempt with its actual run time."""
        key, charged_s = self.in_flight.pop(row.ref, ("", 0.0))
        if not key:
            return
        ready_queues.groups[row.task_queue].share_clock.end(key, charged_s * row.slots)
        if slot_s := (max(duration.total_seconds(), MIN_RUN_TIME_S) - charged_s) * row.slots:
            # Refund no more than what is left of the charge after decay.
            slot_s *= compute_decay(duration.total_seconds(), self.half_life_s) if slot_s < 0 else 1
            self.unsaved[row.task_queue, key] += slot_s
            self._charge(ready_queues, row.task_queue, key, slot_s)

    def take_unsaved(self, scheduler: str, now: datetime) -> list[ShareUsageRow]:
        """Return this scheduler's usage rows that have changed, and mark them as saved."""
        rows = [
            ShareUsageRow(
                task_queue,
                key,
                scheduler,
                max(0.0, slot_s + self._get_decayed_s((task_queue, key, scheduler), now)),
                now,
            )
            for (task_queue, key), slot_s in sorted(self.unsaved.items())
        ]
        self.known.update((row[:3], row) for row in rows)
        self.unsaved.clear()
        return rows

    def merge_peer_usage(self, ready_queues: ReadyQueues, rows: Iterable[ShareUsageRow]) -> None:
        """Add the usage that other schedulers have recorded since their rows were last read."""
        for row in rows:
            if slot_s := row.slot_s - self._get_decayed_s(row[:3], row.at):
                self._charge(ready_queues, row.task_queue, row.key, slot_s)
            self.known[row[:3]] = row

    def apply_decay(self, ready_queues: ReadyQueues, now: datetime) -> None:
        """Apply exponential decay to all usage, and re-sort the ready queues."""
        factor, self.decayed_at = compute_decay((now - (self.decayed_at or now)).total_seconds(), self.half_life_s), now
        for group in ready_queues.groups.values():
            group.share_clock.decay(factor, group.keys)
        self.known = {key: row for key, row in self.known.items() if self._get_decayed_s(key, now) > _EPSILON_S}
        ready_queues.resort(ready_queues.shared_by)

    def _get_decayed_s(self, key: tuple[TaskQueue, str, str], at: datetime) -> float:
        row = self.known.get(key)
        return 0.0 if row is None else row.slot_s * compute_decay((at - row.at).total_seconds(), self.half_life_s)

    def _charge(self, ready_queues: ReadyQueues, task_queue: TaskQueue, key: str, slot_s: float) -> None:
        ready_queues.groups[task_queue].share_clock.charge(key, slot_s, self.weights)
        for band in ready_queues.groups[task_queue].bands.values() if slot_s < 0 else ():
            band.reposition(key)
