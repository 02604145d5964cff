"""Schedulers and workers, as a pool sees them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from warrener.core.task_queues import of_kind
from warrener.messages.control import DEMAND_BELIEVED_S, Demand, LaneDemand
from warrener.messages.heartbeats import HEARD_FOR, Heartbeat
from warrener_services.autoscaler.drivers.base import Crew
from warrener_services.autoscaler.policy import LanesSeen

HEARD_S = HEARD_FOR.total_seconds()

MOST_SCHEDULERS = 100
MOST_WORKERS = 5_000
"""The most senders that are remembered: any program that may write to the broker can invent some."""


class _Heard(NamedTuple):
    """A heartbeat without its lists."""

    at_s: float
    beat: Heartbeat
    held: int


class FleetSeen:
    """The last message of every scheduler and every worker."""

    def __init__(self, began_s: float) -> None:
        self._began_s = began_s
        self._words: dict[str, tuple[float, Demand]] = {}
        self._beats: dict[str, _Heard] = {}

    def hear_demand(self, word: Demand, now_s: float) -> None:
        if word.scheduler in self._words or len(self._words) < MOST_SCHEDULERS:
            self._words[word.scheduler] = now_s, word

    def hear_beat(self, beat: Heartbeat, now_s: float) -> None:
        if beat.state == "leaving":
            self._beats.pop(beat.worker, None)
        elif beat.worker in self._beats or len(self._beats) < MOST_WORKERS:
            self._beats[beat.worker] = _Heard(now_s, beat.brief(), beat.holds)

    def forget(self, now_s: float) -> None:
        """Forget senders that have been silent for long."""
        self._words = {name: kept for name, kept in self._words.items() if now_s - kept[0] < DEMAND_BELIEVED_S}
        self._beats = {name: kept for name, kept in self._beats.items() if now_s - kept.at_s < HEARD_S}

    def seen(self, lanes: Sequence[str], site: str, crew: Crew, now_s: float) -> LanesSeen:
        """Return the lanes of a pool that serves them at a site."""
        self.forget(now_s)
        if not self._words:
            heard_s = self._heard_s if self._heard_s is not None else self._began_s
            return LanesSeen(silent_s=now_s - heard_s)
        self._heard_s = max(at_s for at_s, _ in self._words.values())
        demands = [word.lanes[lane] for _, word in self._words.values() for lane in lanes if lane in word.lanes]
        own_slots = own_held = others = others_held = gone_held = 0
        for _, beat, held in self._of_lanes(lanes):
            member = crew.member_of(beat)
            if member in crew.leaving:
                gone_held += held
            elif member is not None or (crew.whole_lane and beat.site == site):
                own_slots, own_held = own_slots + beat.slots, own_held + held
            elif beat.state == "up" and beat.site == site:
                others, others_held = others + _may_fill(beat), others_held + held
        in_flight = max(0, sum(one.in_flight for one in demands) - gone_held)
        return LanesSeen(
            queued=sum(_usable(one, site) for one in demands),
            in_flight=in_flight,
            others=others,
            busy=min(own_slots, max(own_held, in_flight - others_held)),
            mean_s=_mean_s(demands),
            oldest_s=max((one.oldest_s for one in demands if one.ready or one.queued), default=0.0),
        )

    _heard_s: float | None = None

    def load(self, crew: Crew) -> dict[str, int]:
        """Return how many attempts each member holds."""
        load: Counter[str] = Counter()
        for _, beat, held in self._beats.values():
            if (member := crew.member_of(beat)) is not None:
                load[member] += held
        return dict(load)

    def _of_lanes(self, lanes: Sequence[str]) -> Iterator[_Heard]:
        for heard in self._beats.values():
            beat = heard.beat
            if not set(of_kind(beat.task_kind, beat.apps)).isdisjoint(lanes):
                yield heard


def _may_fill(beat: Heartbeat) -> int:
    """Return how many slots a worker may fill; a drained one has none."""
    return beat.slots if beat.limit is None else min(beat.slots, beat.limit)


def _usable(demand: LaneDemand, site: str) -> int:
    """Return how many queued slots may run at this site."""
    return max(0, demand.queued - demand.elsewhere(site))


def _mean_s(demands: Sequence[LaneDemand]) -> float:
    """Return how long tasks run, weighed by the amount of each lane; 0 if it is unknown for any of them."""
    work = [(one.in_flight + one.queued, one.mean_s) for one in demands if one.in_flight + one.queued]
    if not work or any(not mean_s for _, mean_s in work):
        return 0.0
    return sum(slots * mean_s for slots, mean_s in work) / sum(slots for slots, _ in work)
