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
from warrener.broker.topology import CONTROL_EXCHANGE
from warrener.config.settings import Settings
from warrener.core.clock import DatabaseSyncedClock
from warrener.core.cpu_limit import CpuClock, get_thread_cpu_s
from warrener.core.errors import BrokerUnavailableError, StoreUnavailableError, UnavailableError
from warrener.core.ids import new_token
from warrener.db.base import Store, Transaction
from warrener.db.rows.configuration import get_setting_values
from warrener.db.rows.events import EVENT_PROCESSOR_SHARD
from warrener.events.journal import EventJournal, open_journal
from warrener.messages.base import encode
from warrener.messages.control import WakeupMessage
from warrener.runtime.db_startup import migrate_when_available
from warrener.workflow.planning.submission import RunQuotaTracker
from warrener.workflow.scheduling_policy import ActivePolicy, load_active_policy
from warrener.workflow.targets_config import NO_ACTIVE_TARGETS, ActiveTargets, load_active_targets
from warrener_services.gateway.explain.placement import PlacementExplainer
from warrener_services.gateway.long_polling import RunWatcherRegistry
from warrener_services.gateway.queries.workers import apply_host_restrictions
from warrener_services.gateway.registries import PoolRegistry, WorkerDirectory
from warrener_services.gateway.submissions.validation import AdminFiles
from warrener_services.gateway.submissions.writer import BacklogLimiter, SubmissionWriter


@dataclass(slots=True)
class SourceRateLimit:
    """The intake of one source. It has one turn at a time, so it cannot crowd out another one."""

    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    waiting: int = 0
    available_at_s: float = 0.0
    """When its rate has made up for the events so far, on the loop's clock."""


@dataclass(slots=True)
class EventStreamState:
    """`changed`: sources or subscriptions have changed. `listeners`: the requests that wait for events."""

    source_limits: dict[str, SourceRateLimit] = field(default_factory=lambda: defaultdict(SourceRateLimit))
    changed: asyncio.Event = field(default_factory=asyncio.Event)
    listeners: int = 0
    closed: bool = False


T = TypeVar("T")


class TtlCache(Generic[T]):
    """The last answer to an expensive question."""

    def __init__(self, ttl_s: Callable[[T], float]) -> None:
        """`fresh_s` returns how many seconds an answer holds."""
        self._ttl_s = ttl_s
        self._cached: tuple[float, T] | None = None
        self._lock = asyncio.Lock()

    async def __call__(self, load: Callable[[], Awaitable[T]]) -> T:
        """Return the last answer while it holds; otherwise look."""
        clock = asyncio.get_running_loop().time
        async with self._lock:
            if self._cached is None or clock() >= self._cached[0]:
                value = await load()
                self._cached = clock() + self._ttl_s(value), value
            return self._cached[1]


log = structlog.get_logger(__name__)


PROPAGATION_DELAY_S = 1.2
"""Schedulers read the words of admins once a second."""
_WAKE_TIMEOUT_S = 5.0
_WAKE_INTERVAL_S = 0.01
"""The time between two wake-ups: a scheduler takes up many runs in one tick for little more than one."""


@dataclass(slots=True)
class GatewayContext:
    """The parts that every route works with.

    Until `open` has found the store, requests that need it get the answer to come again.
    """

    store: Store
    broker: Broker
    clock: DatabaseSyncedClock
    rng: Random
    name: str
    worker_registry: WorkerDirectory = field(default_factory=WorkerDirectory)
    pools: PoolRegistry = field(default_factory=PoolRegistry)
    run_watchers: RunWatcherRegistry = field(default_factory=RunWatcherRegistry)
    backlog: BacklogLimiter = field(
        default_factory=lambda: BacklogLimiter(lambda: Settings.model_fields["backlog"].default)
    )
    shards: int | None = None
    """How many shards the deployment has; known once the store is there."""
    apply_config: Callable[[Mapping[str, str]], None] = field(default=lambda _: None)
    """Applies the configuration to this process: programs beside the gateway may have no agent to hear of it."""
    submission_writer: SubmissionWriter = field(init=False)
    store_health: TtlCache[bool] = field(default_factory=lambda: TtlCache(lambda there: 0.1 + 0.9 * there))
    """How long the state of the store counts: a second while it is there, a tenth of one while it is away."""
    broker_health: TtlCache[str] = field(default_factory=lambda: TtlCache(lambda _trouble: 1.0))
    """The state of the parts is shared, because any client may ask for the gateway's health, at any rate."""
    package_check_lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    """Packs are checked one at a time, because each is in memory for that."""
    _targets_cache: TtlCache[ActiveTargets] = field(default_factory=lambda: TtlCache(lambda _holding: 1.0))
    _known_targets: ActiveTargets = NO_ACTIVE_TARGETS
    open_runs: RunQuotaTracker = field(default_factory=RunQuotaTracker)
    _scheduling: ActivePolicy = field(default_factory=ActivePolicy)
    secrets: Path = Path("/nonexistent")
    hosts: Sequence[str] = ()
    """The folder of secrets, and the hosts with private addresses that webhooks may have."""
    cpu_clock: CpuClock = get_thread_cpu_s
    streams: EventStreamState = field(default_factory=EventStreamState)
    _journal_lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    _wake_event_processor: bool = False
    _shards_to_wake: set[int] = field(default_factory=set)
    _wake_requested: asyncio.Event = field(default_factory=asyncio.Event)

    def __post_init__(self) -> None:
        self.submission_writer = SubmissionWriter(self.store)

    async def open(self, *, shards: int) -> None:
        """Wait for the store and its clock, and then go by that clock: it stamps each accepted run."""
        installation = await migrate_when_available(self.store, shards=shards)
        await self.clock.sync_with_retry()
        self.shards = installation.shards
        await self.reload_config()
        await self.clock.sync_forever()

    def get_shard_count(self) -> int:
        """Return the number of shards; raises StoreUnavailable before the store is there."""
        if self.shards is None:
            raise StoreUnavailableError("the gateway has not reached its database yet; repeat in a moment")
        return self.shards

    async def reload_config(self) -> None:
        """Apply the configuration for all programs."""
        rows = await self.store.read(lambda tx: tx.configuration.list_all())
        self.apply_config(get_setting_values(rows))

    async def get_admin_files(self) -> AdminFiles:
        """Return the files of admins, as they were within the last second.

        If one cannot be read, the last one serves: schedulers judge each run anyway.
        """

        async def load() -> ActiveTargets:
            known = self._known_targets
            try:
                self._scheduling = await self.read(lambda tx: load_active_policy(tx, self._scheduling))
                self._known_targets = await self.read(lambda tx: load_active_targets(tx, known))
            except (UnavailableError, ValueError) as error:
                log.warning("runs are accepted by an earlier file", version=known.version, reason=str(error))
            return self._known_targets

        return AdminFiles((await self._targets_cache(load)).config, self._scheduling.policy)

    async def get_explainer_factory(self) -> Callable[[Transaction], PlacementExplainer]:
        """Return what makes the outlook of this moment within a transaction."""
        policy, now = (await self.get_admin_files()).scheduling, self.clock.now()
        workers = self.worker_registry.list_workers(now)
        return lambda tx: PlacementExplainer(
            tx, self.worker_registry, apply_host_restrictions(workers, tx, now), policy, now
        )

    def invalidate_admin_files(self) -> None:
        """Read the files of admins again for the next submission."""
        self._targets_cache = TtlCache(lambda _active: 1.0)

    async def read(self, work: Callable[[Transaction], T]) -> T:
        self.get_shard_count()
        return await self.store.read(work)

    async def write(self, work: Callable[[Transaction], T]) -> T:
        self.get_shard_count()
        return await self.store.transact(work)

    async def write_journal(self, work: Callable[[EventJournal], T]) -> T:
        """Take a turn at the journal, and wake the dispatcher. Only one waits for its lock, with one connection."""

        def transact(tx: Transaction) -> T:
            with open_journal(tx, self.clock.now()) as journal:
                return work(journal)

        async with self._journal_lock:
            result = await self.write(transact)
        self._wake_event_processor = True
        self.wake({EVENT_PROCESSOR_SHARD})
        return result

    def wake(self, shards: set[int]) -> None:
        """Tell the owners of these shards, soon and without waiting; they look by themselves too."""
        self._shards_to_wake |= shards
        self._wake_requested.set()

    async def publish_wakeups(self) -> None:
        """Publish the collected wake-ups, until cancelled."""
        while True:
            await self._wake_requested.wait()
            self._wake_requested.clear()
            shards, self._shards_to_wake = sorted(self._shards_to_wake), set()
            body, self._wake_event_processor = (
                encode(WakeupMessage(shards=shards, dispatch=self._wake_event_processor)),
                False,
            )
            message = Message(
                CONTROL_EXCHANGE, "wake", WakeupMessage.KIND, body, new_token(self.rng), durable=False, mandatory=False
            )  # fmt: skip
            try:
                async with asyncio.timeout(_WAKE_TIMEOUT_S):
                    await self.broker.publish(message)
            except (BrokerUnavailableError, TimeoutError) as error:
                log.debug("could not wake the schedulers; they look by themselves", reason=str(error))
            await asyncio.sleep(_WAKE_INTERVAL_S)
