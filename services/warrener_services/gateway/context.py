"""The gateway, as every route sees it, and the state of the parts behind it.

Answers that hold for a moment: all callers within it get the same answer, and only one looks at a time.

The state of the events that flow through one gateway: in from sources, and out to watchers.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import Generic, TypeVar

import structlog

from warrener.broker.base import Broker, Message
from warrener.config.settings import Settings
from warrener.core.clock import SharedClock
from warrener.core.cpu_limit import CpuClock, thread_cpu_s
from warrener.core.errors import BrokerUnavailable, StoreUnavailable, Unavailable
from warrener.core.ids import new_token
from warrener.db.base import Store, Transaction
from warrener.db.rows.configuration import values_of
from warrener.db.rows.events import DISPATCH_SHARD
from warrener.events.journal import Journal, turn_at
from warrener.messages.base import encode
from warrener.messages.control import Wake
from warrener.messages.topology import CONTROL
from warrener.runtime.db_startup import migrated
from warrener.workflow.planning.submission import OpenRuns
from warrener.workflow.scheduling_policy import InForce, in_force
from warrener.workflow.targets_config import NO_FILE, Holding, holding
from warrener_services.gateway.explain.placement import Outlook
from warrener_services.gateway.long_polling import Watchers
from warrener_services.gateway.queries.workers import standing
from warrener_services.gateway.registries import Pools, Roll
from warrener_services.gateway.submissions.validation import AdminFiles
from warrener_services.gateway.submissions.writer import Backlog, Intake


@dataclass(slots=True)
class Inflow:
    """The intake of one source. It has one turn at a time, so it cannot crowd out another one."""

    turn: asyncio.Lock = field(default_factory=asyncio.Lock)
    waiting: int = 0
    free_s: float = 0.0
    """When its rate has made up for the events so far, on the loop's clock."""


@dataclass(slots=True)
class Flows:
    """`changed`: sources or subscriptions have changed. `listeners`: the requests that wait for events."""

    inflows: dict[str, Inflow] = field(default_factory=lambda: defaultdict(Inflow))
    changed: asyncio.Event = field(default_factory=asyncio.Event)
    listeners: int = 0
    are_closed: bool = False


T = TypeVar("T")


class Lately(Generic[T]):
    """The last answer to an expensive question."""

    def __init__(self, fresh_s: Callable[[T], float]) -> None:
        """`fresh_s` returns how many seconds an answer holds."""
        self._fresh_s = fresh_s
        self._known: tuple[float, T] | None = None
        self._looking = asyncio.Lock()

    async def __call__(self, look: Callable[[], Awaitable[T]]) -> T:
        """Return the last answer while it holds; otherwise look."""
        clock = asyncio.get_running_loop().time
        async with self._looking:
            if self._known is None or clock() >= self._known[0]:
                found = await look()
                self._known = clock() + self._fresh_s(found), found
            return self._known[1]


log = structlog.get_logger(__name__)


HEEDED_WITHIN_S = 1.2
"""Schedulers read the words of admins once a second."""
_WAKE_TIMEOUT_S = 5.0
_WAKE_PAUSE_S = 0.01
"""The time between two wake-ups: a scheduler takes up many runs in one tick for little more than one."""


@dataclass(slots=True)
class Gateway:
    """The parts that every route works with.

    Until `open` has found the store, requests that need it get the answer to come again.
    """

    store: Store
    broker: Broker
    clock: SharedClock
    rng: Random
    name: str
    roll: Roll = field(default_factory=Roll)
    pools: Pools = field(default_factory=Pools)
    watch: Watchers = field(default_factory=Watchers)
    backlog: Backlog = field(default_factory=lambda: Backlog(lambda: Settings.model_fields["backlog"].default))
    shards: int | None = None
    """How many shards the deployment has; known once the store is there."""
    take_over: Callable[[Mapping[str, str]], None] = field(default=lambda _: None)
    """Applies the configuration to this process: programs beside the gateway may have no agent to hear of it."""
    intake: Intake = field(init=False)
    store_there: Lately[bool] = field(default_factory=lambda: Lately(lambda there: 0.1 + 0.9 * there))
    """How long the state of the store counts: a second while it is there, a tenth of one while it is away."""
    broker_trouble: Lately[str] = field(default_factory=lambda: Lately(lambda _trouble: 1.0))
    """The state of the parts is shared, because any client may ask for the gateway's health, at any rate."""
    checking_a_pack: asyncio.Lock = field(default_factory=asyncio.Lock)
    """Packs are checked one at a time, because each is in memory for that."""
    _targets: Lately[Holding] = field(default_factory=lambda: Lately(lambda _holding: 1.0))
    _known_targets: Holding = NO_FILE
    open_runs: OpenRuns = field(default_factory=OpenRuns)
    _scheduling: InForce = field(default_factory=InForce)
    secrets: Path = Path("/nonexistent")
    hosts: Sequence[str] = ()
    """The folder of secrets, and the hosts with private addresses that webhooks may have."""
    cpu_clock: CpuClock = thread_cpu_s
    flows: Flows = field(default_factory=Flows)
    _turns: asyncio.Lock = field(default_factory=asyncio.Lock)
    _dispatch: bool = False
    _to_wake: set[int] = field(default_factory=set)
    _woken: asyncio.Event = field(default_factory=asyncio.Event)

    def __post_init__(self) -> None:
        self.intake = Intake(self.store)

    async def open(self, *, shards: int) -> None:
        """Wait for the store and its clock, and then go by that clock: it stamps each accepted run."""
        known = await migrated(self.store, shards=shards)
        await self.clock.found()
        self.shards = known.shards
        await self.heed_configuration()
        await self.clock.keep()

    def known_shards(self) -> int:
        """Return the number of shards; raises StoreUnavailable before the store is there."""
        if self.shards is None:
            raise StoreUnavailable("the gateway has not reached its database yet; repeat in a moment")
        return self.shards

    async def heed_configuration(self) -> None:
        """Apply the configuration for all programs."""
        rows = await self.store.read(lambda tx: tx.configuration.all())
        self.take_over(values_of(rows))

    async def files(self) -> AdminFiles:
        """Return the files of admins, as they were within the last second.

        If one cannot be read, the last one serves: schedulers judge each run anyway.
        """

        async def look() -> Holding:
            known = self._known_targets
            try:
                self._scheduling = await self.read(lambda tx: in_force(tx, self._scheduling))
                self._known_targets = await self.read(lambda tx: holding(tx, known))
            except (Unavailable, ValueError) as error:
                log.warning("runs are accepted by an earlier file", version=known.version, reason=str(error))
            return self._known_targets

        return AdminFiles((await self._targets(look)).described, self._scheduling.file)

    async def outlook(self) -> Callable[[Transaction], Outlook]:
        """Return what makes the outlook of this moment within a transaction."""
        file, now = (await self.files()).scheduling, self.clock.now()
        heard = self.roll.call(now)
        return lambda tx: Outlook(tx, self.roll, standing(heard, tx, now), file, now)

    def heed_files(self) -> None:
        """Read the files of admins again for the next submission."""
        self._targets = Lately(lambda _holding: 1.0)

    async def read(self, work: Callable[[Transaction], T]) -> T:
        self.known_shards()
        return await self.store.read(work)

    async def write(self, work: Callable[[Transaction], T]) -> T:
        self.known_shards()
        return await self.store.transact(work)

    async def turn(self, work: Callable[[Journal], T]) -> T:
        """Take a turn at the journal, and wake the dispatcher. Only one waits for its lock, with one connection."""

        def within(tx: Transaction) -> T:
            with turn_at(tx, self.clock.now()) as journal:
                return work(journal)

        async with self._turns:
            result = await self.write(within)
        self._dispatch = True
        self.wake({DISPATCH_SHARD})
        return result

    def wake(self, shards: set[int]) -> None:
        """Tell the owners of these shards, soon and without waiting; they look by themselves too."""
        self._to_wake |= shards
        self._woken.set()

    async def keep_waking(self) -> None:
        """Publish the collected wake-ups, until cancelled."""
        while True:
            await self._woken.wait()
            self._woken.clear()
            shards, self._to_wake = sorted(self._to_wake), set()
            body, self._dispatch = encode(Wake(shards=shards, dispatch=self._dispatch)), False
            message = Message(
                CONTROL, "wake", Wake.KIND, body, new_token(self.rng), durable=False, mandatory=False
            )  # fmt: skip
            try:
                async with asyncio.timeout(_WAKE_TIMEOUT_S):
                    await self.broker.publish(message)
            except (BrokerUnavailable, TimeoutError) as error:
                log.debug("could not wake the schedulers; they look by themselves", reason=str(error))
            await asyncio.sleep(_WAKE_PAUSE_S)
