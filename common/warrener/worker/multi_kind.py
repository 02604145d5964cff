"""A worker of several kinds: one budget of slots, which moves to the kind with the most work.

To the schedulers each kind is a worker of its own, with its own name and queues. The kinds share a budget of slots.
Schedulers tell their demand, and `warrener.scheduling.fleet.slot_shifting` divides the slots. A slot moves when it is
free, so no attempt is interrupted. Heartbeats stop offering a slot as soon as it is about to go.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from datetime import timedelta
from random import Random

import structlog

from warrener.broker.base import Broker, Delivery
from warrener.core.errors import InvalidSettings
from warrener.messages.control import DEMAND_BELIEVED_S, Demand
from warrener.messages.topology import control
from warrener.runtime.messaging import listen, read
from warrener.scheduling.fleet.slot_shifting import SlotBounds, Want, divide, first_division, wrong_bounds
from warrener.worker.service import WorkerService

SETTLE = timedelta(seconds=3)
"""The default for the time between two shifts: schedulers and their demand must follow first."""

_LOOK_S = 0.5

log = structlog.get_logger("warrener.worker")


class Several:
    """A budget of slots, and the workers that share it. Raises InvalidSettings for bounds that cannot be kept."""

    def __init__(
        self,
        lanes: Mapping[str, SlotBounds],
        budget: int,
        *,
        settle: timedelta = SETTLE,
        rng: Random,
        now_s: Callable[[], float] = lambda: asyncio.get_running_loop().time(),
    ) -> None:
        wrong = wrong_bounds(lanes, budget)
        if wrong is not None:
            raise InvalidSettings(f"--kinds, WARRENER_SLOTS: {wrong}")
        self._lanes, self._settle, self._rng, self._now_s = dict(lanes), settle, rng, now_s
        self._first = first_division(lanes, budget)
        self._members: dict[str, WorkerService] = {}
        self._words: dict[str, tuple[float, Demand]] = {}
        self._next_s = float("-inf")
        self._complete = asyncio.Event()

    def slots(self, lane: str) -> tuple[int, int]:
        """Return how many slots a lane has at first, and the most that it may ever have."""
        return self._first[lane], min(self._lanes[lane].most, sum(self._first.values()))

    def join(self, lane: str, member: WorkerService) -> None:
        """Let a worker share the budget from now on."""
        self._members[lane] = member
        member.slots.freed = self._settle_up
        if self._members.keys() == self._lanes.keys():
            self._complete.set()

    async def run(self, broker: Broker) -> None:
        """Move slots for ever, once all workers are there."""
        await self._complete.wait()
        await asyncio.gather(*(member.up.wait() for member in self._members.values()))
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._hear(broker))
            tasks.create_task(self._look())

    async def _hear(self, broker: Broker) -> None:
        who = next(iter(self._members.values())).who
        queue = control(f"{who.name}.{who.boot}.demand", "demand")

        async def heed(deliveries: Sequence[Delivery]) -> None:
            for word in read(deliveries, Demand):
                self.hear(word)

        await listen(broker, [queue], heed, rng=self._rng)

    def hear(self, word: Demand) -> None:
        """Take in the demand of a scheduler."""
        now_s = self._now_s()
        self._words[word.scheduler] = now_s, word
        self._words = {name: kept for name, kept in self._words.items() if now_s - kept[0] < DEMAND_BELIEVED_S}

    async def _look(self) -> None:
        while True:
            self.shift()
            await asyncio.sleep(_LOOK_S)

    def shift(self) -> None:
        """Divide the slots anew, if it is time, and move the free ones."""
        now_s = self._now_s()
        if now_s < self._next_s:
            return
        meant = {lane: member.slots.meant for lane, member in self._members.items()}
        divided = divide(meant, self._lanes, self._wants(now_s), chance=self._rng.random())
        if divided == meant:
            return
        self._next_s = now_s + self._settle.total_seconds() * self._rng.uniform(1, 1.5)
        log.info("slots shift to where the backlog is", **{lane: f"{meant[lane]}→{divided[lane]}" for lane in divided})
        for lane, slots in divided.items():
            self._members[lane].slots.meant = slots
        self._settle_up()
        for lane in divided:
            if divided[lane] != meant[lane]:
                self._members[lane].resized()

    def _wants(self, now_s: float) -> dict[str, Want]:
        """Add up the schedulers' demand for our lanes.

        A silent scheduler counts as no demand, and so moves no slot by itself.
        """
        words = [word for at_s, word in self._words.values() if now_s - at_s < DEMAND_BELIEVED_S]
        able = {lane: member for lane, member in self._members.items() if member.takes_work}
        return {lane: _want(lane, words, member.who.site.name) for lane, member in able.items()}

    def _settle_up(self) -> None:
        """Move the spare slots of lanes to the lanes that should have more."""
        loose = sum(member.slots.part() for member in self._members.values())
        for member in self._members.values():
            taken = max(0, min(member.slots.meant - member.slots.count, loose))
            if taken:
                loose -= taken
                member.slots.grow(taken)
                member.resized()
        assert loose == 0, "what is parted with is meant for somebody"


def _want(lane: str, words: list[Demand], site: str) -> Want:
    of_lane = [word.lanes[lane] for word in words if lane in word.lanes]
    return Want(
        wanted=max(0, sum(one.in_flight + one.queued - one.elsewhere(site) for one in of_lane)),
        slots=max((word.slots.get(lane, 0) for word in words), default=0),
        heaviest=max((one.heaviest for one in of_lane), default=1),
    )
