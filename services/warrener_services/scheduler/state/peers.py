"""Schedulers tell one another their demand, so that a lane's slots are shared by it.

Each scheduler tells every half second its slots in flight and ready, and at once when a lane that is short of slots
gains its first task or loses its last. The share of a silent scheduler goes to the others. Schedulers that are not in
the table `schedulers` are ignored. A lost or late message costs a longer queue, or an idle slot, for a moment.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from datetime import datetime, timedelta

from warrener.core.task_queues import TaskQueue
from warrener.messages.control import QueueDemand, SchedulerDemand
from warrener.scheduling.credit import ReserveAllocation, divide_slots, weight_demands

PUBLISH_INTERVAL = timedelta(milliseconds=500)
MIN_PUBLISH_INTERVAL = timedelta(milliseconds=200)
"""The shortest time between a report and that of a turn."""
SOLO_PUBLISH_INTERVAL = timedelta(seconds=1)
"""The shortest time between two reports of a changed demand while no other scheduler listens."""
REPUBLISH_INTERVAL = timedelta(seconds=5)
"""How often an unchanged or empty demand is repeated: silence means that the scheduler is gone."""
ECHO_TIMEOUT = REPUBLISH_INTERVAL + PUBLISH_INTERVAL * 4
"""How soon our own messages must follow one another for the broker to count as well."""
DEMAND_TTL = timedelta(seconds=3)
"""How long a demand counts."""

_NO_DEMAND = QueueDemand(in_flight=0, ready=0)
_LONG_AGO = timedelta.max


@dataclass(slots=True)
class PeerSchedulers:
    """The other schedulers, by their demand."""

    name: str = ""
    """The name of this scheduler."""
    others: Collection[str] = frozenset()
    """The schedulers that take part."""
    has_changes: bool = False
    """Whether a reservation has begun or ended since our last message."""
    _received: Mapping[str, tuple[datetime, SchedulerDemand]] = field(default_factory=dict)
    _published: Mapping[TaskQueue, QueueDemand] = field(default_factory=dict)
    _previously_published: Mapping[TaskQueue, QueueDemand] = field(default_factory=dict)
    _published_at: datetime | None = None
    _used: Counter[str] = field(default_factory=Counter)
    _used_at: datetime | None = None

    _echoes: tuple[datetime, datetime] | None = None
    """The times of the first and the last of our own messages that came back without a gap."""
    _unanswered_since: datetime | None = None
    """The time of our first message since anything last came from the broker."""
    reconnected_at: datetime | None = None
    """When the last outage of the broker ended."""

    def record_demand(self, message: SchedulerDemand, now: datetime) -> None:
        """Take in another scheduler's demand; a tick may be reading meanwhile, in a thread of its own."""
        self.record_delivery(now)
        if message.scheduler == self.name:
            since, last = self._echoes or (now, now)
            self._echoes = (since if now - last < ECHO_TIMEOUT else now), now
        else:
            known = {name: entry for name, entry in self._received.items() if name in self.others}
            self._received = {**known, message.scheduler: (now, message)}
            self._used_at = None

    def record_delivery(self, now: datetime) -> None:
        """Record that the broker has delivered a demand or a heartbeat."""
        since, self._unanswered_since = self._unanswered_since, None
        if since is not None and now - since >= ECHO_TIMEOUT:  # longer than the loss of one message could explain
            self.reconnected_at = now

    def is_broker_down(self, now: datetime) -> bool:
        """Return whether the broker seems to be down: it delivers nothing, not even our own demand."""
        since = self._unanswered_since
        return since is not None and now - since >= DEMAND_TTL

    def is_broker_healthy(self, now: datetime, duration: timedelta) -> bool:
        """Tell whether the broker has carried our own messages this long without a gap.

        If so, silence is the others' fault.
        """
        since, last = self._echoes or (now, now)
        return last - since >= duration and now - last < ECHO_TIMEOUT

    def has_echoed_since(self, moment: datetime) -> bool:
        return self._echoes is not None and self._echoes[1] >= moment

    def get_share(self, task_queue: TaskQueue, slots: int, own: int, now: datetime, weight: float = 0.0) -> int:
        """Return our share of a lane's slots, if our tasks in flight and ready want `own`, with this weight."""
        if not self.others:
            return slots
        return self._compute_shares(task_queue, slots, own, now, weight)[self.name]

    def get_reserve_allocations(self, task_queue: TaskQueue, slots: int, now: datetime) -> dict[str, ReserveAllocation]:
        """Return the stakes of all schedulers by their last words, so that all come to the same."""
        own = self._published.get(task_queue, _NO_DEMAND)
        queue_demands = {
            name: demand.lanes.get(task_queue, _NO_DEMAND) for name, demand in self._iter_live_demands(now)
        } | {self.name: own}
        assigned = self._compute_shares(task_queue, slots, own.total, now, own.weight)
        return {
            name: ReserveAllocation(assigned[name], queue_demand.unreserved_in_flight)
            if queue_demand.idle_since is None
            else ReserveAllocation(assigned[name], 0, queue_demand.idle_since.timestamp(), queue_demand.next_slots)
            for name, queue_demand in queue_demands.items()
        }

    def _compute_shares(
        self, task_queue: TaskQueue, slots: int, own: int, now: datetime, weight: float
    ) -> dict[str, int]:
        demands = {
            name: demand.lanes.get(task_queue, _NO_DEMAND).total for name, demand in self._iter_live_demands(now)
        }
        demands[self.name] = own
        if weight:
            weights = {
                name: demand.lanes.get(task_queue, _NO_DEMAND).weight for name, demand in self._iter_live_demands(now)
            }
            demands = weight_demands(slots, demands, {**weights, self.name: weight})
        return divide_slots(slots, demands)

    def list_demands(self, now: datetime) -> list[SchedulerDemand]:
        """Return the last words of the other schedulers."""
        return [demand for _, demand in self._iter_live_demands(now)]

    def get_used_slots(self, now: datetime) -> Mapping[str, int]:
        """Return the slots of each worker that tasks of other schedulers take or have reserved."""
        if now != self._used_at:  # once a tick is enough
            self._used_at, self._used = now, Counter()
            for _, demand in self._iter_live_demands(now):
                self._used.update(demand.used)
        return self._used

    def get_peer_demand(self, task_queue: TaskQueue, now: datetime) -> int:
        return sum(demand.lanes.get(task_queue, _NO_DEMAND).total for _, demand in self._iter_live_demands(now))

    def list_toggled_queues(self, task_queues: Mapping[TaskQueue, QueueDemand]) -> list[TaskQueue]:
        """Return the lanes that have gained their first task or lost their last since our last message."""
        return sorted(task_queues.keys() ^ self._published.keys())

    def is_published(self, task_queues: Mapping[TaskQueue, QueueDemand]) -> bool:
        """Tell whether our last message had this demand."""
        return self._published == task_queues and not self.has_changes

    def get_time_since_publish(self, now: datetime) -> timedelta:
        return _LONG_AGO if self._published_at is None else now - self._published_at

    def mark_published(self, task_queues: Mapping[TaskQueue, QueueDemand], now: datetime) -> None:
        self._previously_published, self._published, self._published_at, self.has_changes = (
            self._published,
            task_queues,
            now,
            False,
        )
        self._unanswered_since = self._unanswered_since or now

    def get_published_demand(self, task_queue: TaskQueue) -> int:
        """Return our last told demand for a lane."""
        return self._published.get(task_queue, _NO_DEMAND).total

    def get_propagated_demand(self, task_queue: TaskQueue, now: datetime) -> int:
        """Return our demand for a lane as it has surely reached the others."""
        return (
            (
                self._published
                if self.get_time_since_publish(now) >= MIN_PUBLISH_INTERVAL
                else self._previously_published
            )
            .get(task_queue, _NO_DEMAND)
            .total
        )

    def _iter_live_demands(self, now: datetime) -> Iterator[tuple[str, SchedulerDemand]]:
        for name, (at, demand) in self._received.items():
            if name in self.others and now - at < DEMAND_TTL:
                yield name, demand
