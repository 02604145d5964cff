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

from warrener.core.task_queues import Lane
from warrener.messages.control import Demand, LaneDemand
from warrener.scheduling.credit import Stake, shares, weighted

TELL_EVERY = timedelta(milliseconds=500)
AT_ONCE = timedelta(milliseconds=200)
"""The shortest time between a report and that of a turn."""
ALONE_EVERY = timedelta(seconds=1)
"""The shortest time between two reports of a changed demand while no other scheduler listens."""
AGAIN_EVERY = timedelta(seconds=5)
"""How often an unchanged or empty demand is repeated: silence means that the scheduler is gone."""
ECHOES_WITHIN = AGAIN_EVERY + TELL_EVERY * 4
"""How soon our own messages must follow one another for the broker to count as well."""
SILENT = timedelta(seconds=3)
"""How long a demand counts."""

_NONE = LaneDemand(in_flight=0, ready=0)
_LONG_AGO = timedelta.max


@dataclass(slots=True)
class Peers:
    """The other schedulers, by their demand."""

    name: str = ""
    """The name of this scheduler."""
    others: Collection[str] = frozenset()
    """The schedulers that take part."""
    has_news: bool = False
    """Whether a reservation has begun or ended since our last message."""
    _heard: Mapping[str, tuple[datetime, Demand]] = field(default_factory=dict)
    _told: Mapping[Lane, LaneDemand] = field(default_factory=dict)
    _told_before: Mapping[Lane, LaneDemand] = field(default_factory=dict)
    _told_at: datetime | None = None
    _used: Counter[str] = field(default_factory=Counter)
    _used_at: datetime | None = None

    _echoes: tuple[datetime, datetime] | None = None
    """The times of the first and the last of our own messages that came back without a gap."""
    _unanswered_since: datetime | None = None
    """The time of our first message since anything last came from the broker."""
    reconnected_at: datetime | None = None
    """When the last outage of the broker ended."""

    def hear(self, message: Demand, now: datetime) -> None:
        """Take in another scheduler's demand; a tick may be reading meanwhile, in a thread of its own."""
        self.note_delivery(now)
        if message.scheduler == self.name:
            since, last = self._echoes or (now, now)
            self._echoes = (since if now - last < ECHOES_WITHIN else now), now
        else:
            known = {name: word for name, word in self._heard.items() if name in self.others}
            self._heard = {**known, message.scheduler: (now, message)}
            self._used_at = None

    def note_delivery(self, now: datetime) -> None:
        """Record that the broker has delivered a demand or a heartbeat."""
        since, self._unanswered_since = self._unanswered_since, None
        if since is not None and now - since >= ECHOES_WITHIN:  # longer than the loss of one message could explain
            self.reconnected_at = now

    def is_cut_off(self, now: datetime) -> bool:
        """Return whether the broker seems to be down: it delivers nothing, not even our own demand."""
        since = self._unanswered_since
        return since is not None and now - since >= SILENT

    def carried(self, now: datetime, length: timedelta) -> bool:
        """Tell whether the broker has carried our own messages this long without a gap.

        If so, silence is the others' fault.
        """
        since, last = self._echoes or (now, now)
        return last - since >= length and now - last < ECHOES_WITHIN

    def has_echoed_since(self, moment: datetime) -> bool:
        return self._echoes is not None and self._echoes[1] >= moment

    def share(self, lane: Lane, slots: int, own: int, now: datetime, weight: float = 0.0) -> int:
        """Return our share of a lane's slots, if our tasks in flight and ready want `own`, with this weight."""
        if not self.others:
            return slots
        return self._shares(lane, slots, own, now, weight)[self.name]

    def stakes(self, lane: Lane, slots: int, now: datetime) -> dict[str, Stake]:
        """Return the stakes of all schedulers by their last words, so that all come to the same."""
        own = self._told.get(lane, _NONE)
        words = {name: demand.lanes.get(lane, _NONE) for name, demand in self._present(now)} | {self.name: own}
        given = self._shares(lane, slots, own.total, now, own.weight)
        return {
            name: Stake(given[name], one.beside_reserves)
            if one.idle_since is None
            else Stake(given[name], 0, one.idle_since.timestamp(), one.next_slots)
            for name, one in words.items()
        }

    def _shares(self, lane: Lane, slots: int, own: int, now: datetime, weight: float) -> dict[str, int]:
        demands = {name: demand.lanes.get(lane, _NONE).total for name, demand in self._present(now)}
        demands[self.name] = own
        if weight:
            weights = {name: demand.lanes.get(lane, _NONE).weight for name, demand in self._present(now)}
            demands = weighted(slots, demands, {**weights, self.name: weight})
        return shares(slots, demands)

    def demands(self, now: datetime) -> list[Demand]:
        """Return the last words of the other schedulers."""
        return [demand for _, demand in self._present(now)]

    def used(self, now: datetime) -> Mapping[str, int]:
        """Return the slots of each worker that tasks of other schedulers take or have reserved."""
        if now != self._used_at:  # once a tick is enough
            self._used_at, self._used = now, Counter()
            for _, demand in self._present(now):
                self._used.update(demand.used)
        return self._used

    def others_want(self, lane: Lane, now: datetime) -> int:
        return sum(demand.lanes.get(lane, _NONE).total for _, demand in self._present(now))

    def turned(self, lanes: Mapping[Lane, LaneDemand]) -> list[Lane]:
        """Return the lanes that have gained their first task or lost their last since our last message."""
        return sorted(lanes.keys() ^ self._told.keys())

    def has_told(self, lanes: Mapping[Lane, LaneDemand]) -> bool:
        """Tell whether our last message had this demand."""
        return self._told == lanes and not self.has_news

    def since_told(self, now: datetime) -> timedelta:
        return _LONG_AGO if self._told_at is None else now - self._told_at

    def told(self, lanes: Mapping[Lane, LaneDemand], now: datetime) -> None:
        self._told_before, self._told, self._told_at, self.has_news = self._told, lanes, now, False
        self._unanswered_since = self._unanswered_since or now

    def had(self, lane: Lane) -> int:
        """Return our last told demand for a lane."""
        return self._told.get(lane, _NONE).total

    def known(self, lane: Lane, now: datetime) -> int:
        """Return our demand for a lane as it has surely reached the others."""
        return (self._told if self.since_told(now) >= AT_ONCE else self._told_before).get(lane, _NONE).total

    def _present(self, now: datetime) -> Iterator[tuple[str, Demand]]:
        for name, (at, demand) in self._heard.items():
            if name in self.others and now - at < SILENT:
                yield name, demand
