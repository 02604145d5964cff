"""The roll: the workers, by heartbeats and gossip. It is a hint for people, and no rule rests on it.

The pools of workers, by the word of elastic programs. Hints for people.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import NamedTuple

from warrener.api.admin import MemberView, PoolView, TagView, WorkerView
from warrener.core.ids import WorkerName
from warrener.core.task_queues import Lane, of_kind
from warrener.membership import tags
from warrener.messages.control import DEMAND_BELIEVED_S, Demand, Elastic, Members, MemberSeen
from warrener.messages.heartbeats import HEARD_FOR, Attributes, Heartbeat, resources_of
from warrener.scheduling.placement.costs import Place, delay_ms
from warrener.workflow.worker_matching import attributes_of

FORGOTTEN_AFTER = timedelta(hours=1)
FAILED_FORGOTTEN_AFTER = timedelta(hours=24)
ASK_AGAIN_AFTER = timedelta(seconds=30)
_LONGEST_CALL = 500
_MOST_SCHEDULERS = 32
_LATE = 100
"""How far a heartbeat may be behind the last one of the same life: it came late, and has no news."""


class _Heard(NamedTuple):
    """A heartbeat without its lists."""

    beat: Heartbeat
    attempts: int
    at: datetime


@dataclass(slots=True)
class _Member:
    seen: MemberSeen
    since: datetime
    workers: list[str] = field(default_factory=list)


class Roll:
    """The last heartbeat of every worker, its attributes, and the state of its member by gossip."""

    def __init__(self, most: Callable[[], int] = lambda: 5_000) -> None:
        """`most` tells how many workers, and how many members, are remembered now."""
        self._most = most
        self._heard: dict[str, _Heard] = {}
        self._undescribed: dict[str, None] = {}
        self._attributes: dict[str, Attributes] = {}
        self._asked_at: dict[str, datetime] = {}
        self._members: dict[str, _Member] = {}
        self._demands: dict[str, tuple[datetime, Demand]] = {}

    def hear(self, beat: Heartbeat, now: datetime) -> None:
        self._forget(now)
        known = self._heard.get(beat.worker)
        if known is None and not self._has_room(now):
            return
        if known is not None and known.beat.boot == beat.boot and 0 < known.beat.seq - beat.seq <= _LATE:
            return
        self._heard.pop(beat.worker, None)
        self._heard[beat.worker] = _Heard(beat.brief(), beat.holds, now)
        if beat.attributes is not None:
            self._attributes[beat.worker] = beat.attributes
        self._look_for_unknown([beat.worker])

    def hear_gossip(self, message: Members, now: datetime) -> None:
        """Take in the news of gossip about members. A full picture replaces the list."""
        for seen in message.members:
            known = self._members.get(seen.name)
            since = known.since if known is not None and known.seen.status == seen.status else now
            # A member that left has taken its tags away, so its workers are remembered here.
            workers = sorted(name.removeprefix(tags.PREFIX) for name in seen.tags if name.startswith(tags.PREFIX))
            if not workers and known is not None and seen.status != "alive":
                workers = known.workers
            self._members[seen.name] = _Member(seen, since, workers)
            self._look_for_unknown(workers)
        if message.full:
            named = {seen.name for seen in message.members}
            self._members = {name: member for name, member in self._members.items() if name in named}
        while len(self._members) > self._most():
            del self._members[next(iter(self._members))]

    def hear_demand(self, message: Demand, now: datetime) -> None:
        """Take in the word of a scheduler on its reservations, and on the speeds of hosts."""
        self._demands.pop(message.scheduler, None)
        self._demands[message.scheduler] = now, message
        if len(self._demands) > _MOST_SCHEDULERS:
            del self._demands[next(iter(self._demands))]

    def demands(self, now: datetime) -> list[tuple[datetime, Demand]]:
        """Return the last words of the schedulers, with their times."""
        return [one for one in list(self._demands.values()) if (now - one[0]).total_seconds() < DEMAND_BELIEVED_S]

    def places(self, lane: Lane, now: datetime) -> list[Place]:
        """Return the known workers of a lane as places without any task, also those that are away."""
        found = []
        for beat, _, _ in list(self._heard.values()):  # a thread of the store may ask
            if lane in of_kind(beat.task_kind, beat.apps):
                has, speed = self._attributes.get(beat.worker), self._speed(beat.worker, now)
                whole = resources_of(has, is_elsewhere=beat.outlives)._replace(slots=beat.slots)
                about = attributes_of(beat, has, speed), delay_ms(beat.load), frozenset(beat.dedicated), beat.cached
                found.append(Place(beat.worker, whole, whole, beat.site, *about, speed))
        return found

    def _speed(self, worker: WorkerName, now: datetime) -> float:
        return next((one.speeds[worker] for _, one in self.demands(now) if worker in one.speeds), 1.0)

    def to_describe(self, now: datetime) -> Sequence[str]:
        """Return the workers whose attributes are unknown or outdated; each of them only once in a while."""
        self._look_for_unknown(list(self._undescribed))
        wanted = [name for name in self._undescribed if self._may_ask(name, now)][:_LONGEST_CALL]
        self._asked_at.update(dict.fromkeys(wanted, now))
        return wanted

    def call(self, now: datetime) -> Sequence[WorkerView]:
        """Return every worker by kind and name, without those long gone."""
        self._forget(now)
        views = [self._view(heard, now) for heard in self._heard.values()]
        return sorted(views, key=lambda worker: (worker.kind, worker.name))

    def members(self, now: datetime) -> Sequence[MemberView]:
        """Return the members by name; those that left or failed only for a while."""
        patience = {"left": FORGOTTEN_AFTER, "failed": FAILED_FORGOTTEN_AFTER}
        return [
            _member_view(member)
            for _, member in sorted(self._members.items())
            if now - member.since < patience.get(member.seen.status, timedelta.max)
        ]

    def _forget(self, now: datetime) -> None:
        """Forget workers and members that are long gone. The dictionaries are in the order of the first news."""
        while (oldest := next(iter(self._heard), None)) and now - self._heard[oldest].at > FORGOTTEN_AFTER:
            self._drop(oldest)

    def _has_room(self, now: datetime) -> bool:
        """Tell whether one more worker may be remembered; the one with the longest silence makes room."""
        if len(self._heard) >= self._most() and (oldest := next(iter(self._heard))):
            if now - self._heard[oldest].at <= HEARD_FOR:
                return False
            self._drop(oldest)
        return True

    def _drop(self, worker: str) -> None:
        for kept in (self._heard, self._attributes, self._asked_at, self._undescribed):
            kept.pop(worker, None)

    def _look_for_unknown(self, workers: Sequence[str]) -> None:
        """Remember which of these workers must be asked for their attributes."""
        for name in workers:
            if name in self._heard and self._unknown(name):
                self._undescribed[name] = None
            else:
                self._undescribed.pop(name, None)

    def _unknown(self, worker: str) -> bool:
        beat = self._heard[worker].beat
        known = self._attributes.get(worker)
        told = self._tag(beat)
        wanted = {beat.digest} | ({told.digest} if told is not None and told.digest else set())
        return bool(beat.digest) and beat.state != "leaving" and (known is None or {known.digest} != wanted)

    def _may_ask(self, worker: str, now: datetime) -> bool:
        asked_at = self._asked_at.get(worker)
        return asked_at is None or now - asked_at >= ASK_AGAIN_AFTER

    def _tag(self, beat: Heartbeat) -> tags.WorkerTag | None:
        """Return a worker's tag, if it belongs to this life of the worker."""
        member = self._members.get(beat.member or "")
        text = None if member is None else member.seen.tags.get(tags.key_of(beat.worker))
        told = None if text is None else tags.read(text)
        return told if told is not None and told.boot == beat.boot else None

    def _view(self, heard: _Heard, now: datetime) -> WorkerView:
        beat, attempts, at = heard
        silent = now - at > HEARD_FOR
        gone = beat.state == "leaving"
        member = self._members.get(beat.member or "")
        told = self._tag(beat)
        return WorkerView(
            name=beat.worker,
            kind=beat.task_kind,
            apps=beat.apps,
            site=beat.site,
            host=beat.host,
            member=beat.member,
            slots=beat.slots,
            free=0 if gone or silent else beat.free,
            load=beat.load,
            state="gone" if beat.state == "leaving" else "silent" if silent else beat.state,
            attempts=attempts,
            heard_at=at,
            withheld=beat.withheld,
            limit=beat.limit,
            gossip=None if member is None else member.seen.status,
            gossip_since=None if member is None else member.since,
            tag=None if told is None else TagView(state=told.state, free=told.free, slots=told.slots, load=told.load),
            digest=beat.digest,
            attributes=self._attributes.get(beat.worker),
            beside=beat.beside,
            dedicated=beat.dedicated,
            speed=self._speed(beat.worker, now),
        )


def _member_view(member: _Member) -> MemberView:
    seen = member.seen
    return MemberView(
        name=seen.name, status=seen.status, since=member.since, address=seen.address, workers=member.workers,
        asks=tags.ASKS in seen.tags,
    )  # fmt: skip


SILENT_AFTER = timedelta(seconds=15)

MOST = 1_000
"""How many pools are remembered: those with the latest reports."""


class Pools:
    """The last report on every pool, from the program that has its turn."""

    def __init__(self) -> None:
        self._said: dict[str, tuple[Elastic, datetime]] = {}

    def hear(self, word: Elastic, now: datetime) -> None:
        if word.acting:
            self._said.pop(word.turn, None)
            self._said[word.turn] = word, now
        while len(self._said) > MOST:
            del self._said[next(iter(self._said))]

    def list(self, now: datetime) -> Sequence[PoolView]:
        """Return every pool by name, without those silent for long."""
        self._said = {turn: said for turn, said in self._said.items() if now - said[1] < FORGOTTEN_AFTER}
        views = [_view(word, at, now) for word, at in self._said.values()]
        return sorted(views, key=lambda pool: (pool.name, pool.host))


def _view(word: Elastic, at: datetime, now: datetime) -> PoolView:
    return PoolView(
        name=word.pool, host=word.host, lanes=word.lanes, site=word.site, minimum=word.minimum, maximum=word.maximum,
        wanted=word.wanted, running=word.running, leaving=word.leaving, why=word.why, action=word.action,
        action_at=word.action_at, trouble=word.trouble, silent=now - at > SILENT_AFTER, heard_at=at,
    )  # fmt: skip
