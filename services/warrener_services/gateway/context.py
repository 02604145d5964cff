"""The dependencies and in-memory state that all routes of one gateway process share."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from pathlib import Path
from random import Random
from typing import Protocol, TypeVar

import structlog
from cachetools import LRUCache

from warrener.broker.base import Broker, Message
from warrener.broker.topology import CONTROL_EXCHANGE
from warrener.config.settings import Settings
from warrener.core.caches import TtlCache
from warrener.core.clock import DatabaseSyncedClock
from warrener.core.concurrency import wait_for_event
from warrener.core.cpu_limit import CpuClock, get_thread_cpu_s
from warrener.core.errors import BrokerUnavailableError, StoreUnavailableError, UnavailableError
from warrener.files.local_access import LocalAccess
from warrener.files.requests import FileRequestHandler, FileTree
from warrener.fs.permissions import FilePermissions
from warrener.fs.site_layout import SiteLayout
from warrener.messages.base import encode
from warrener.messages.control import SchedulerWakeupMessage
from warrener.messages.files import Layer
from warrener.messages.heartbeats import HeartbeatRequest
from warrener.messages.reports import FullLogPage
from warrener.messages.run_files import RunFileRequest, RunFileResponse
from warrener.model.ids import AttemptRef, new_token
from warrener.runtime.readiness import notify_ready
from warrener_services.control_plane.configuration.active_policy import ActiveSchedulingPolicy, load_active_policy
from warrener_services.control_plane.configuration.active_targets import (
    NO_ACTIVE_TARGETS,
    ActiveTargetsConfig,
    load_active_targets,
)
from warrener_services.control_plane.configuration.quotas import RunQuotaTracker
from warrener_services.control_plane.db.base import Store, Transaction
from warrener_services.control_plane.db.rows.configuration import get_setting_values
from warrener_services.control_plane.db.rows.events import EVENT_PROCESSOR_SHARD
from warrener_services.control_plane.db.rows.pools import PoolDirectory
from warrener_services.control_plane.db_startup import migrate_when_available
from warrener_services.control_plane.events.journal import EventJournal, open_write_log
from warrener_services.gateway.explain.explainer import WaitExplainer
from warrener_services.gateway.permissions import current_access
from warrener_services.gateway.run_graphs.reader import RunGraphReader
from warrener_services.gateway.state.audit import AuditWriter
from warrener_services.gateway.state.cluster_status import (
    GossipMemberRegistry,
    ScalingGroupRegistry,
    SchedulerDemandRegistry,
)
from warrener_services.gateway.state.contents import GatewayStore
from warrener_services.gateway.state.live_pages import LivePageRegistry
from warrener_services.gateway.state.long_polling import RunChangeWaiterRegistry
from warrener_services.gateway.state.metrics import GatewayMetrics
from warrener_services.gateway.submissions.validation import TargetsAndSchedulingPolicy
from warrener_services.gateway.submissions.writer import RunBacklogLimiter, SubmissionWriter


@dataclass(slots=True)
class EventSourceRateLimit:
    """The rate-limiting state for the incoming events of one event source.

    The lock allows each source only one write at a time, so that it cannot crowd out other sources.
    """

    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    waiting: int = 0
    available_at_s: float = 0.0
    """The event loop time at which all events so far would have been received at exactly the allowed rate."""


@dataclass(slots=True)
class EventSourceAndSubscriptionState:
    """The state of the event sources and subscriptions in one gateway.

    `changed` is set when sources change. `listeners` counts the requests that are waiting for events.
    """

    source_limits: dict[str, EventSourceRateLimit] = field(default_factory=lambda: defaultdict(EventSourceRateLimit))
    changed: asyncio.Event = field(default_factory=asyncio.Event)
    listeners: int = 0
    closed: bool = False


class LocalServer(Protocol):
    """The process around a gateway that `warrener up` or a client has started, which decides when to stop."""

    targets: frozenset[str]
    """The names of the targets for which the process runs workers when they are needed."""
    default_target: str | None
    """The target of runs that choose none."""
    list_starting_targets: Callable[[], Collection[str]]
    """Returns the targets whose workers the process is starting."""

    @property
    def has_scheduler(self) -> bool:
        """Whether the process is using its scheduler and workers at the moment. Idle ones do not count."""

    def find_env(self, env_id: str | None) -> Mapping[str, str] | None:
        """Return the variables of a command, if the server has them. It loses them when it restarts."""

    async def wait_for_env(self, env_id: str) -> Mapping[str, str]:
        """Return the variables that a command has just sent. Raise `ConflictError` if they do not arrive."""

    async def derive_env(self, env_id: str | None, changes: Mapping[str, str | None]) -> str:
        """Keep a changed copy of a command's or else the server's variables, and return its ID. None removes one."""

    def find_permissions(self, env_id: str | None) -> FilePermissions:
        """Return the umask and the group of a command, or the server's own if it does not have them."""

    def record_activity(self) -> None:
        """Restart the time after which an idle server exits."""

    async def expect_deployment(self) -> None:
        """Make sure that a workflow that is deployed now starts no run unless something needs the scheduler."""

    def keep_running(self, runs: Sequence[str]) -> AbstractAsyncContextManager[None]:
        """Run the scheduler within the context, and then until these runs, or all if none is given, have finished.

        Raises:
            WarrenerError: If the process may not start a scheduler, or is about to exit.
        """


T = TypeVar("T")
FullLogReader = Callable[[AttemptRef, int], FullLogPage | None]
JobExaminer = Callable[[str, str | None, RunFileRequest], Awaitable[RunFileResponse]]
"""Takes the queue of the jobs, the `env_id` of the command that asks, and the request."""


log = structlog.get_logger(__name__)


PROPAGATION_DELAY_S = 1.2
"""The time for an administrator's change to reach the schedulers, which poll every second after a write."""
_WAKE_TIMEOUT_S = 5.0
_WAKE_INTERVAL_S = 0.005
"""The minimum time between wakeups. A scheduler starts many runs in one tick almost as cheaply as one."""
_WAKE_BATCHING_S = 0.05
"""The time between wakeups while runs keep arriving and no client waits for them."""


def _limit_to_visible_projects(work: Callable[[Transaction], T]) -> Callable[[Transaction], T]:
    access = current_access.get()

    def run(tx: Transaction) -> T:
        if (projects := access.visible_projects) is not None:
            tx.limit_to_projects(projects, access.visible_own_runs)
        previous = current_access.set(access)  # The store may call this function in another thread.
        try:
            return work(tx)
        finally:
            current_access.reset(previous)

    return run


@dataclass(slots=True)
class GatewayContext:
    """The dependencies that every route uses.

    Until `open` has connected to the database, requests that need it fail with an error that asks the client to retry.
    """

    store: Store
    broker: Broker
    clock: DatabaseSyncedClock
    rng: Random
    name: str
    members: GossipMemberRegistry = field(default_factory=GossipMemberRegistry)
    demands: SchedulerDemandRegistry = field(default_factory=SchedulerDemandRegistry)
    scaling_groups: ScalingGroupRegistry = field(default_factory=ScalingGroupRegistry)
    run_watchers: RunChangeWaiterRegistry = field(default_factory=RunChangeWaiterRegistry)
    live_pages: LivePageRegistry = field(init=False)
    log_followers: int = 0
    """The number of requests that are waiting for the output of a task."""
    backlog: RunBacklogLimiter = field(
        default_factory=lambda: RunBacklogLimiter(lambda: Settings.model_fields["backlog"].default)
    )
    shards: int | None = None
    """The installation's number of shards, or `None` until the database has been reached."""
    restore_wait_until: datetime | None = None
    """The time until which the schedulers wait after the last restore of a backup, if there was one."""
    apply_config: Callable[[Mapping[str, str]], None] = field(default=lambda _: None)
    """Applies the live configuration to this process, whose other services may have no Serf agent to receive it."""
    submission_writer: SubmissionWriter = field(init=False)
    audit: AuditWriter = field(init=False)
    graphs: RunGraphReader = field(init=False)
    store_health: TtlCache[bool] = field(
        default_factory=lambda: TtlCache(lambda is_available: 0.1 + 0.9 * is_available)
    )
    """The cached database health. It is kept for 1 s if the database is available, and for 0.1 s if it is not."""
    broker_health: TtlCache[str] = field(default_factory=lambda: TtlCache(lambda _error: 1.0))
    """The cached broker error. Health is cached because any client can request it at any rate."""
    manifest_check_lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    """Ensures that only one uploaded manifest is in memory at a time."""
    contents: GatewayStore = field(default_factory=lambda: GatewayStore(SiteLayout("gateway", Path("/nonexistent"))))
    has_single_sign_on: bool = False
    result_lists: LRUCache[tuple[str, str], FileTree] = field(default_factory=lambda: LRUCache(8))
    """The published results that were read last, by project and the digest of their list."""
    local_access: LocalAccess | None = None
    """The files that the workers may use, if they run in this process."""
    _targets_cache: TtlCache[ActiveTargetsConfig] = field(default_factory=lambda: TtlCache(lambda _holding: 1.0))
    _pools: PoolDirectory = field(default_factory=PoolDirectory)
    _public_key: str | None = None
    _known_targets: ActiveTargetsConfig = NO_ACTIVE_TARGETS
    quotas: RunQuotaTracker = field(default_factory=RunQuotaTracker)
    _scheduling: ActiveSchedulingPolicy = field(default_factory=ActiveSchedulingPolicy)
    secrets: Path = Path("/nonexistent")
    """The directory with the secrets that sign and verify webhooks."""
    state_dir: Path = Path("/nonexistent")
    hosts: Sequence[str] = ()
    """The hosts with private addresses that webhooks are allowed to use."""
    files: FileRequestHandler | None = None
    """Reads the files of the runs whose stores this host can reach. For other runs, a job worker is asked."""
    installation: str = ""
    """The location of the database, which identifies this installation in a bucket."""
    run_layers: LRUCache[object, list[Layer]] = field(default_factory=lambda: LRUCache(4))
    """The layers of the finished runs whose files were read last, by their IDs and the times when they finished."""
    read_full_log: FullLogReader | None = None
    """Reads a page of an attempt's full log from a byte offset. It is used while a local server has no workers."""
    examine_jobs: JobExaminer | None = None
    """Does what a job worker would for a dry run, if the process has a `local_server`."""
    local_server: LocalServer | None = None
    """The process around the gateway, unless the gateway is a service of its own."""
    is_open: asyncio.Event = field(default_factory=asyncio.Event)
    """Is set once the database has been reached."""
    is_single_user: bool = False
    """Whether the recipients in workflows are trusted. See `Settings.is_single_user`."""
    relies_on_local_mail: bool = False
    """Whether this process also sends the emails, and has no other mail server than that of its host."""
    retentions: Mapping[str, timedelta] = field(default_factory=dict)
    """How long this process's own settings keep each kind of data, without any override."""
    metrics: GatewayMetrics = field(default_factory=GatewayMetrics)
    cpu_clock: CpuClock = get_thread_cpu_s
    streams: EventSourceAndSubscriptionState = field(default_factory=EventSourceAndSubscriptionState)
    _journal_lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    _wake_event_processor: bool = False
    _wakes_for_runs_only: bool = True
    _shards_to_wake: set[int] = field(default_factory=set)
    _wake_requested: asyncio.Event = field(default_factory=asyncio.Event)
    _wake_is_urgent: asyncio.Event = field(default_factory=asyncio.Event)

    def __post_init__(self) -> None:
        self.submission_writer = SubmissionWriter(self.store)
        self.audit = AuditWriter(lambda rows: self.write(lambda tx: tx.audit.add(rows)), self.clock.now)
        self.live_pages = LivePageRegistry(self.run_watchers)
        self.graphs = RunGraphReader(self.store)

    @property
    def has_scheduler(self) -> bool:
        """Whether runs and schedules can advance. This is false only on an idle embedded server."""
        return self.local_server is None or self.local_server.has_scheduler

    async def open(self, *, shards: int, lease: timedelta = Settings.model_fields["lease"].default) -> None:
        """Connect to the database, load the live configuration, and then keep the clock in sync until cancelled.

        The gateway follows the database's clock, because it timestamps every accepted run.
        """
        installation = await migrate_when_available(self.store, shards=shards)
        await self.clock.sync_with_retry()
        self.shards = installation.shards
        self.restore_wait_until = max((point.at + lease for point in installation.restore_points), default=None)
        await self.reload_config()
        self.is_open.set()
        notify_ready()
        await self.clock.sync_forever()

    def get_shard_count(self) -> int:
        """Return the number of shards. Raise `StoreUnavailableError` if the database has not been reached yet."""
        if self.shards is None:
            raise StoreUnavailableError("the gateway has not connected to its database yet; retry in a moment")
        return self.shards

    async def reload_config(self) -> None:
        """Read the installation-wide live configuration and apply it to this process."""
        rows = await self.store.read(lambda tx: tx.configuration.list_all())
        self.apply_config(get_setting_values(rows))

    async def get_admin_files(self) -> TargetsAndSchedulingPolicy:
        """Return the targets file, the scheduling policy and the worker pools, cached for up to one second.

        If a file cannot be read, its last known version is used. This is safe because the schedulers check each run
        again.
        """

        async def load() -> ActiveTargetsConfig:
            known = self._known_targets
            try:
                self._pools = await self.read(lambda tx: tx.pools.load())
                self._public_key = await self.read(lambda tx: tx.secrets.get_public_key())
                self._scheduling = await self.read(lambda tx: load_active_policy(tx, self._scheduling))
                self._known_targets = await self.read(lambda tx: load_active_targets(tx, known))
            except (UnavailableError, ValueError) as error:
                log.warning(
                    "cannot load targets file or scheduling policy, using previous version",
                    version=known.version,
                    reason=str(error),
                )
            return self._known_targets

        targets = (await self._targets_cache(load)).config
        files = TargetsAndSchedulingPolicy(
            targets, self._scheduling.policy, pools=self._pools, public_key=self._public_key
        )
        server = self.local_server
        if server is None:
            return files
        return files._replace(default_target=server.default_target, own_targets=server.targets)

    async def get_active_policy(self) -> ActiveSchedulingPolicy:
        """Return the scheduling policy with the limits of projects, cached like `get_admin_files`."""
        await self.get_admin_files()
        return self._scheduling

    async def get_explainer_factory(self) -> Callable[[Transaction], WaitExplainer]:
        """Return a function that takes a transaction and creates a `WaitExplainer` for the current time."""
        policy = (await self.get_admin_files()).scheduling
        now = self.clock.now()
        demands = self.demands.list(now)
        starting = () if self.local_server is None else self.local_server.list_starting_targets()
        until = self.restore_wait_until
        return lambda tx: WaitExplainer(tx, policy, now, demands, starting_targets=starting, restore_wait_until=until)

    def invalidate_admin_files(self) -> None:
        """Make the next submission reload the targets file and the scheduling policy."""
        self._targets_cache = TtlCache(lambda _active: 1.0)

    async def read(self, work: Callable[[Transaction], T]) -> T:
        """Run `work` on a snapshot that is limited to the projects which the current request may see."""
        self.get_shard_count()
        return await self.store.read(_limit_to_visible_projects(work))

    async def write(self, work: Callable[[Transaction], T]) -> T:
        """Run `work` in a transaction that is limited like that of `read`, and announce it to the schedulers."""
        self.get_shard_count()
        result = await self.store.transact(_limit_to_visible_projects(work))
        self.wake(set(), is_urgent=False)
        return result

    async def write_journal(self, work: Callable[[EventJournal], T]) -> T:
        """Run `work` with the event journal locked, then wake the event processor.

        A local lock ensures that only one request, and so only one database connection, waits for the journal's lock.
        """

        def transact(tx: Transaction) -> T:
            with open_write_log(tx, self.clock.now()) as journal:
                return work(journal)

        async with self._journal_lock:
            result = await self.write(transact)
        self._wake_event_processor = True
        self.wake({EVENT_PROCESSOR_SHARD})
        return result

    async def publish_control(self, topic: str, body: SchedulerWakeupMessage | HeartbeatRequest) -> None:
        """Publish a control message that may be lost. Raise `BrokerUnavailableError` if the broker is unavailable."""
        message_id = new_token(self.rng)
        await self.broker.publish(
            Message(CONTROL_EXCHANGE, topic, body.KIND, encode(body), message_id, durable=False, mandatory=False)
        )

    def wake(self, shards: set[int], *, is_urgent: bool = True, has_only_runs: bool = False) -> None:
        """Queue a message that tells the schedulers of these shards to check the database for new work.

        This does not wait. The message may be lost, which is harmless because the schedulers also poll. Unless it is
        urgent, it is batched with later ones if another was sent within the last `_WAKE_BATCHING_S`.
        """
        self._shards_to_wake |= shards
        self._wakes_for_runs_only &= has_only_runs
        self._wake_requested.set()
        if is_urgent:
            self.flush_wakeups()

    def flush_wakeups(self) -> None:
        """Stop batching the queued wakeups, because a client is waiting for their effect."""
        if self._shards_to_wake:
            self._wake_is_urgent.set()

    async def publish_wakeups(self) -> None:
        """Send the scheduler wakeups that `wake` has queued to the broker, in batches, until cancelled."""
        while True:
            await self._wake_requested.wait()
            self._wake_requested.clear()
            self._wake_is_urgent.clear()
            shards = sorted(self._shards_to_wake)
            self._shards_to_wake = set()
            wakeup = SchedulerWakeupMessage(
                shards=shards, event_processor=self._wake_event_processor, has_only_runs=self._wakes_for_runs_only
            )
            self._wakes_for_runs_only = True
            self._wake_event_processor = False
            try:
                async with asyncio.timeout(_WAKE_TIMEOUT_S):
                    await self.publish_control("wake", wakeup)
            except (BrokerUnavailableError, TimeoutError) as error:
                log.debug("cannot wake schedulers, relying on their polling", reason=str(error))
            await asyncio.sleep(_WAKE_INTERVAL_S)
            await wait_for_event(self._wake_is_urgent, _WAKE_BATCHING_S - _WAKE_INTERVAL_S)
