"""Heartbeats: the worker's sign of life, which lists the attempts that it holds and asks for more time.

Lanes whose queue was deleted: heartbeats name them for a while, for schedulers that are away now.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Literal

from warrener.core.clock import Clock
from warrener.core.kinds import Kind
from warrener.messages.dispatches import Answers, Extension
from warrener.messages.heartbeats import MOST_ENDED, Attributes, EndedLife, Heartbeat, Held, LostLane
from warrener.messages.topology import CONTROL
from warrener.worker.host.site_inventory import AtSite
from warrener.worker.host.slot_limiter import Restraint
from warrener.worker.instance import Life
from warrener.worker.models import FIRST_NUMBERS, as_held, as_sent
from warrener.worker.persistence.instances import TOLD_BEATS, Lives
from warrener.worker.protocol.leases import Leases
from warrener.worker.slots import Slots

_TOLD_S = 40.0


class LostLanes:
    """The last time at which each lane was found without its queue."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._lost_s: dict[str, float] = {}

    def add(self, lane: str) -> None:
        """Note that the queue of a lane is gone."""
        self._lost_s[lane] = self._clock.boot_s()

    def told(self) -> list[LostLane]:
        """Return the lost lanes for the next heartbeat."""
        now_s = self._clock.boot_s()
        self._lost_s = {lane: at_s for lane, at_s in self._lost_s.items() if now_s - at_s <= _TOLD_S}
        return [LostLane(lane=lane, ago_s=now_s - at_s) for lane, at_s in self._lost_s.items()]


LONGEST_S = 10.0
"""The longest time between heartbeats, however long leases are: a silent worker gets less work."""

HELD_PER_HEARTBEAT = 3000
"""Attempts of an earlier life take up to 132 bytes each, and nobody reads more than `Heartbeat.MOST_BYTES`."""
_WITH_PROGRESS = 8
"""How many times the room of another attempt one takes that says how far it is."""
_KNOWN_HEARTBEATS = 1000
_RETRY_S = 2.0


@dataclass(frozen=True, slots=True)
class Facts:
    """The facts of heartbeats besides the running attempts.

    `spooled`: the attempts whose reports have no receipt yet.
    """

    slots: Slots
    restraint: Restraint
    spooled: Callable[[], Iterable[Held]]
    load: Callable[[], float]
    attributes: Attributes


class Heartbeats:
    """The heartbeats of one life. `lease_s` is the lease of the settings."""

    def __init__(self, life: Life, leases: Leases, lives: Lives, told: Facts, lease_s: float) -> None:
        self._life, self._leases, self._lives, self._told, self._lease_s = life, leases, lives, told, lease_s
        self.digest = told.attributes.digest
        self.member = life.who.member
        """The gossip member beside this worker, once it is known; it may change."""
        self.site_folder = ""
        """The id of the site's folder, once it is known."""
        self.beside: Callable[[], Sequence[str]] = tuple
        """Returns the hosts of workers with the same name that stand by."""
        self.state: Literal["up", "draining", "leaving"] = "up"
        self.knows_all = False
        """Whether every attempt of earlier lives was found. If so, all attempts that are not listed have stopped."""
        self._describing = True
        self._at_site = AtSite(None, {})
        self._lost_lanes = LostLanes(life.clock)
        self._seq = life.rng.randrange(FIRST_NUMBERS)  # random, so that no stranger can guess it
        self._named = 0
        """How many heartbeats have named the earlier lives."""
        self._sent_s: dict[int, float] = {}
        self._last_s = float("-inf")
        self._due_now = False

    def has_beside(self, member: str | None) -> None:
        """Note which gossip member is beside this worker."""
        self.member = member

    def has_at_site(self, found: AtSite) -> None:
        """Note what the site has; schedulers hear at once of what it has cached."""
        before, self._at_site = self._at_site, found
        if before.cached != found.cached or (before.free_mib is None) != (found.free_mib is None):
            self.answer_roll_call()

    def heed(self, extension: Extension) -> None:
        """Take the answer to a heartbeat."""
        sent_s = self._sent_s.get(extension.seq)
        if sent_s is not None:
            self._leases.extend(extension, sent_s)

    def believes(self, answers: Answers) -> bool:
        """Tell whether a scheduler sent an answer: only schedulers hear our heartbeats, and repeat a number."""
        return answers.heard in self._sent_s or any(extension.seq in self._sent_s for extension in answers.extensions)

    def tell_lost(self, lane: str) -> None:
        """Tell the schedulers at once that the queue of a lane is gone."""
        self._lost_lanes.add(lane)
        self.answer_roll_call()

    def answer_roll_call(self) -> None:
        self._due_now = True
        self._leases.shortened.set()

    def describe(self) -> None:
        """Send a heartbeat with the attributes now."""
        self._describing = True
        self.answer_roll_call()

    async def beat(self) -> None:
        """Send heartbeats for ever: at once, then every third of the shortest lease, and when a scheduler asks."""
        while True:
            self._due_now = False
            arrived = await self.send_heartbeat()
            pause_s = self._interval_s()
            await self._wait_to_beat(pause_s if arrived else min(pause_s, _RETRY_S))

    async def send_heartbeat(self) -> bool:
        self._last_s = self._life.clock.boot_s()
        attempts = self._attempts()
        parcels = list(_parcels(attempts))
        ended = self._lives.ended(leaving=self.state == "leaving") if self.knows_all else []
        # A scheduler takes all attempts of an ended life for lost that the same heartbeat does not list.
        going_on = parcels.pop() if ended and len(parcels) == 1 else self._of_lives(ended, attempts)
        if len(going_on) > HELD_PER_HEARTBEAT:
            ended = []
        arrived = True
        for first in range(0, len(ended), MOST_ENDED):
            arrived = await self._send(going_on, ended[first : first + MOST_ENDED], of=len(attempts)) and arrived
        for some in parcels:
            arrived = await self._send(some, [], of=len(attempts)) and arrived
        self._named += bool(ended)
        if ended and self._named >= TOLD_BEATS:
            await self._lives.forget_earlier()
        return arrived

    def _of_lives(self, lives: Sequence[EndedLife], attempts: Sequence[Held]) -> list[Held]:
        """Return the attempts that were granted to these lives, without their progress."""
        boots, own = {life.boot for life in lives}, self._life.who.boot
        return [held.model_copy(update={"progress": None}) for held in attempts if (held.boot or own) in boots]

    async def _send(self, attempts: list[Held], ended: list[EndedLife], *, of: int) -> bool:
        self._seq += 1
        self._sent_s[self._seq] = self._life.clock.boot_s()
        while len(self._sent_s) > _KNOWN_HEARTBEATS:
            del self._sent_s[next(iter(self._sent_s))]
        who, told, describing = self._life.who, self._told, self._describing
        body = Heartbeat(
            worker=who.name, boot=who.boot, seq=self._seq, task_kind=who.kind, apps=list(who.apps),
            site=who.site.name, host=who.host, member=self.member, slots=told.slots.offered,
            free=max(0, told.slots.open), load=max(0.0, told.load()), withheld=told.restraint.by_load,
            limit=told.restraint.limit,
            state=self.state, attempts=attempts, unlisted=of - len(attempts), ended=ended,
            digest=self.digest, attributes=told.attributes if describing else None,
            lost=self._lost_lanes.told(), isolates=who.kind is Kind.CALL, outlives=who.outlives,
            unproved=who.outlives and self._lives.unproved, beside=list(self.beside()),
            folder=self.site_folder, dedicated=list(who.dedicated), cached=self._at_site.cached,
            disk_free_mib=self._at_site.free_mib,
        )  # fmt: skip
        try:
            async with asyncio.timeout(self._interval_s()):
                arrived = await self._life.post.send(CONTROL, "heartbeat", body, durable=False, mandatory=False)
        except TimeoutError:
            return False
        if arrived and describing:
            self._describing = False
        return arrived

    def _attempts(self) -> list[Held]:
        """List the held attempts: running ones, and finished ones without a receipt, which must not be placed anew."""
        listed = {held.ref: held for held in self._told.spooled()}
        for work in self._leases.held.values():
            ref = work.ref
            held = as_held(ref, work.assignment.token, work.assignment.boot, self._life.who)
            if work.assignment.progress is not None:
                held = held.model_copy(update={"progress": as_sent(work.assignment.progress)})
            listed[ref] = held
        return list(listed.values())

    async def _wait_to_beat(self, pause_s: float) -> None:
        ends_s = self._last_s + pause_s
        while not self._due_now:
            left_s = min(ends_s, self._last_s + self._interval_s()) - self._life.clock.boot_s()
            if left_s <= 0:
                return
            self._leases.shortened.clear()
            try:
                async with asyncio.timeout(max(left_s, 0.001)):
                    await self._leases.shortened.wait()
            except TimeoutError:
                pass

    def _interval_s(self) -> float:
        return max(0.1, min(self._leases.shortest_s() / 3, self._lease_s / 3, LONGEST_S))


def _parcels(attempts: list[Held]) -> Iterator[list[Held]]:
    """Divide attempts among heartbeats, at least one: those that say how far they are take more room."""
    most = HELD_PER_HEARTBEAT // _WITH_PROGRESS if any(held.progress for held in attempts) else HELD_PER_HEARTBEAT
    for start in range(0, max(len(attempts), 1), most):
        yield attempts[start : start + most]
