"""Tracks the demand of the other schedulers, so that each task queue's slots can be divided in proportion to it.

Every half second, each scheduler publishes its in-flight and ready slots. It publishes sooner when a task queue that is
short of slots gets its first task or loses its last. The share of a silent scheduler goes to the others. Messages from
schedulers that are not in the `schedulers` table are ignored. A lost or late message only causes a briefly longer queue
or an idle slot.

A scheduler also receives its own demand messages, and uses these echoes to check that the broker works.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from datetime import datetime, timedelta

from warrener.messages.control import QueueDemand, SchedulerDemand
from warrener.messages.heartbeats import HEARTBEAT_OVERDUE_AFTER
from warrener.model.pools import PoolQueue
from warrener_services.scheduler.state.dispatch_credit import UnreservedSlotShare, divide_slots, weight_demands

PUBLISH_INTERVAL = timedelta(milliseconds=500)
MIN_PUBLISH_INTERVAL = timedelta(milliseconds=200)
"""The minimum time between two demand messages, which applies when a change must be published early."""
SOLO_PUBLISH_INTERVAL = timedelta(seconds=1)
"""The minimum time between two demand messages when there are no other schedulers."""
REPUBLISH_INTERVAL = timedelta(seconds=5)
"""How often an unchanged or empty demand is published again. A longer silence means that the scheduler is gone."""
ECHO_TIMEOUT = REPUBLISH_INTERVAL + PUBLISH_INTERVAL * 4
"""The maximum gap between the echoes of our own messages for the broker to count as healthy."""
DEMAND_TTL = timedelta(seconds=3)
"""How long a received demand stays valid."""

_NO_DEMAND = QueueDemand(in_flight=0, ready=0)
_LONG_AGO = timedelta.max


@dataclass(slots=True)
class PeerSchedulerDemand:
    """The latest demand for slots that each other scheduler has published, and this scheduler's own."""

    name: str = ""
    """The name of this scheduler."""
    others: Collection[str] = frozenset()
    """The names of the other live schedulers."""
    has_changes: bool = False
    """Whether a worker reservation has changed since the last published demand."""
    _received: Mapping[str, tuple[datetime, SchedulerDemand]] = field(default_factory=dict)
    _published: Mapping[PoolQueue, QueueDemand] = field(default_factory=dict)
    _previously_published: Mapping[PoolQueue, QueueDemand] = field(default_factory=dict)
    _published_at: datetime | None = None
    _used: Counter[str] = field(default_factory=Counter)
    _used_at: datetime | None = None

    _echoes: tuple[datetime, datetime] | None = None
    """The times of the first and the latest echo in the current unbroken series."""
    _unanswered_since: datetime | None = None
    """When we first published a message after the broker's last delivery."""
    reconnected_at: datetime | None = None
    """When the last broker outage ended."""

    def record_demand(self, message: SchedulerDemand, now: datetime) -> None:
        """Record a received demand message. A tick may be reading this object concurrently from another thread."""
        self.record_delivery(now)
        if message.scheduler == self.name:
            since, last = self._echoes or (now, now)
            self._echoes = (since if now - last < ECHO_TIMEOUT else now), now
        else:
            known = {name: entry for name, entry in self._received.items() if name in self.others}
            self._received = {**known, message.scheduler: (now, message)}
            self._used_at = None

    def record_delivery(self, now: datetime) -> None:
        """Record that the broker is working, because it has delivered a demand message or a heartbeat."""
        since, self._unanswered_since = self._unanswered_since, None
        # The gap is too long to be explained by a single lost message.
        if since is not None and now - since >= ECHO_TIMEOUT:
            self.reconnected_at = now

    def is_broker_down(self, now: datetime) -> bool:
        """Return whether the broker appears to be down, because it delivers nothing, not even our own demand."""
        since = self._unanswered_since
        return since is not None and now - since >= DEMAND_TTL

    def is_broker_healthy(self, now: datetime, duration: timedelta) -> bool:
        """Return whether the broker has echoed our own messages without a gap for at least `duration`.

        If it has, a lack of messages from another service is not the broker's fault.
        """
        since, last = self._echoes or (now, now)
        return last - since >= duration and now - last < ECHO_TIMEOUT

    def can_trust_silence(self, now: datetime) -> bool:
        """Return whether every running worker and scheduler has had time to be heard.

        An alert whose resolution rests on the absence of messages must wait for this, after a start or a broker outage.
        """
        return self.is_broker_healthy(now, HEARTBEAT_OVERDUE_AFTER)

    def has_echoed_since(self, moment: datetime) -> bool:
        return self._echoes is not None and self._echoes[1] >= moment

    def get_share(self, queue: PoolQueue, slots: int, own: int, now: datetime, weight: float = 0.0) -> int:
        """Return this scheduler's share of a task queue's slots.

        `own` is the number of slots that its in-flight and ready tasks need, and `weight` is their fair-share weight.
        """
        if not self.others:
            return slots
        return self._compute_shares(queue, slots, own, now, weight)[self.name]

    def get_reserve_allocations(self, queue: PoolQueue, slots: int, now: datetime) -> dict[str, UnreservedSlotShare]:
        """Return each scheduler's share and use of the slots of a task queue that are not reserved for a task class.

        Only published demands are used, so that all schedulers compute the same result.
        """
        own = self._published.get(queue, _NO_DEMAND)
        queue_demands = self.get_queue_demands(queue, now) | {self.name: own}
        assigned = self._compute_shares(queue, slots, own.total, now, own.weight)
        return {
            name: UnreservedSlotShare(assigned[name], queue_demand.unreserved_in_flight)
            if queue_demand.idle_since is None
            else UnreservedSlotShare(assigned[name], 0, queue_demand.idle_since.timestamp(), queue_demand.next_slots)
            for name, queue_demand in queue_demands.items()
        }

    def _compute_shares(self, queue: PoolQueue, slots: int, own: int, now: datetime, weight: float) -> dict[str, int]:
        others = self.get_queue_demands(queue, now)
        demands = {name: demand.total for name, demand in others.items()} | {self.name: own}
        if weight:
            weights = {name: demand.weight for name, demand in others.items()} | {self.name: weight}
            demands = weight_demands(slots, demands, weights)
        return divide_slots(slots, demands)

    def list_demands(self, now: datetime) -> list[SchedulerDemand]:
        """Return the latest unexpired demand of each other scheduler."""
        return [demand for _, demand in self._iter_live_demands(now)]

    def get_used_slots(self, now: datetime) -> Mapping[str, int]:
        """Return how many slots of each worker the other schedulers are using or have reserved."""
        if now != self._used_at:  # Compute this only once per tick.
            self._used_at = now
            self._used = Counter()
            for _, demand in self._iter_live_demands(now):
                self._used.update(demand.used)
        return self._used

    def get_queue_demands(self, queue: PoolQueue, now: datetime) -> dict[str, QueueDemand]:
        """Return each other scheduler's demand for a task queue."""
        return {name: demand.task_queues.get(queue, _NO_DEMAND) for name, demand in self._iter_live_demands(now)}

    def list_toggled_queues(self, task_queues: Mapping[PoolQueue, QueueDemand]) -> list[PoolQueue]:
        """Return the task queues that got their first task or lost their last since the last published demand."""
        return sorted(task_queues.keys() ^ self._published.keys())

    def is_published(self, task_queues: Mapping[PoolQueue, QueueDemand]) -> bool:
        """Return whether this demand is the same as the last published one."""
        return self._published == task_queues and not self.has_changes

    @property
    def is_competing(self) -> bool:
        """Whether other schedulers need this scheduler's demand, which must then be renewed within `DEMAND_TTL`."""
        return bool(self.others and self._published)

    @property
    def republish_at(self) -> datetime | None:
        """When the demand must be published again, even if it is unchanged."""
        return None if self._published_at is None else self._published_at + REPUBLISH_INTERVAL

    def get_time_since_publish(self, now: datetime) -> timedelta:
        return _LONG_AGO if self._published_at is None else now - self._published_at

    def mark_published(self, task_queues: Mapping[PoolQueue, QueueDemand], now: datetime) -> None:
        self._previously_published = self._published
        self._published = task_queues
        self._published_at = now
        self.has_changes = False
        self._unanswered_since = self._unanswered_since or now

    def get_published_demand(self, queue: PoolQueue) -> int:
        """Return the last published demand for a task queue, in slots."""
        return self._published.get(queue, _NO_DEMAND).total

    def get_propagated_demand(self, queue: PoolQueue, now: datetime) -> int:
        """Return this scheduler's demand for a task queue's slots as the other schedulers know it by now.

        A demand that was published only a moment ago may not have reached them, so the previous one is used then.
        """
        has_arrived = self.get_time_since_publish(now) >= MIN_PUBLISH_INTERVAL
        return (self._published if has_arrived else self._previously_published).get(queue, _NO_DEMAND).total

    def _iter_live_demands(self, now: datetime) -> Iterator[tuple[str, SchedulerDemand]]:
        for name, (at, demand) in self._received.items():
            if name in self.others and now - at < DEMAND_TTL:
                yield name, demand
