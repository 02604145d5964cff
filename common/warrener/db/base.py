"""The store is the truth: a committed change has happened, and no other has.

The promises of an implementation:

* `transact` runs a function in one transaction and returns its result after the commit; with fsync, so that the power
  may fail the next moment. When the function raises, nothing is kept. The function is synchronous; it may run in
  another thread and must not touch the event loop.
* StoreUnavailable: the database is away. Whether a commit under way happened is unknown, so look again. StoreRefused: a
  value or a duplicate was refused; nothing was kept. Fenced: an epoch is no longer the shard's.
* A change of a task is guarded by the state and attempt that it came from; a guard that does not hold raises Fenced,
  because another program has written the shard.
* Readers never wait for writers.

Each subject has a file here, with its rows and its questions, and one of the same name in `warrener.db.store`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Protocol, TypeVar

from warrener.broker.base import Message
from warrener.core.closeable import AsyncCloseable
from warrener.core.ids import InstanceId, RunId
from warrener.db.rows.alerts import AlertQueries, EmailAddressQueries, NotificationQueries, OverdueQueries
from warrener.db.rows.commands import AuditEntry, CommandQueries, NewRunCommand
from warrener.db.rows.configuration import ConfigFileQueries, SettingQueries
from warrener.db.rows.diagnostics import DeadLetterRow, DiagnosticQueries, LogChunkRow, MessageQueries, StaleReportRow
from warrener.db.rows.events import EventQueries, InboxItemRow, WakeupRow
from warrener.db.rows.host_restrictions import HostRestrictionQueries, WorkerCrashRow
from warrener.db.rows.limits import LimitHoldRow, LimitQueries, RetainedLimitRow, ShareUsageRow
from warrener.db.rows.maps import MapItemsRow, MapQueries, MapRow
from warrener.db.rows.retention import RetentionQueries
from warrener.db.rows.runs import AnnotationRow, CodePackageQueries, DefinitionRow, RunQueries, RunRow
from warrener.db.rows.schedules import BackfillRow, OccurrenceQueries, OccurrenceRow, ScheduleQueries, ScheduleRow
from warrener.db.rows.shards import SchedulerQueries, ShardQueries
from warrener.db.rows.tasks import (
    AttemptRow,
    DependencyEdge,
    RunTimeQueries,
    TaskChange,
    TaskQueries,
    TaskRow,
    UsageRow,
)
from warrener.scheduling.alerts import Alert
from warrener.scheduling.fleet.quarantine import HostQuarantine

T = TypeVar("T")


@dataclass(slots=True)
class ChangeSet:
    """The changes that one unit of a scheduler's work leaves in the store; written as a whole, or not at all.

    `epochs`: of every shard that is written to, besides the insertion of runs; they must hold at the commit. A tick
    fills the lists while it works.
    """

    epochs: Mapping[int, int] = field(default_factory=dict)
    definitions: Sequence[DefinitionRow] = ()
    new_runs: Sequence[RunRow] = ()
    new_tasks: Sequence[TaskRow] = ()
    needs: list[DependencyEdge] = field(default_factory=list)
    revised_needs: list[DependencyEdge] = field(
        default_factory=list
    )  # of revised runs: new needs, or with another condition
    removed_needs: list[tuple[RunId, int, int]] = field(default_factory=list)  # needs of revised runs that are gone
    new_items: list[MapItemsRow] = field(default_factory=list)  # also in place of others
    removed_items: list[tuple[RunId, int, int]] = field(default_factory=list)  # parts that a new list does not have
    new_maps: Sequence[MapRow] = ()  # new, or begun anew
    maps: Sequence[MapRow] = ()  # their counts, and whether they go on
    runs: Sequence[RunRow] = ()  # their state, counts, site and end
    tasks: Sequence[TaskChange] = ()
    attempts: list[AttemptRow] = field(default_factory=list)
    usage: Sequence[UsageRow] = ()  # the latest row of an attempt stays
    annotations: list[AnnotationRow] = field(default_factory=list)  # of new runs
    outbox_messages: Sequence[tuple[int, Message]] = ()  # into the outbox, by shard
    sent_message_ids: Sequence[str] = ()  # ids of confirmed messages, out of the outbox
    handled_messages: list[tuple[str, datetime]] = field(default_factory=list)  # ids of messages, for the inbox
    forwarded_commands: list[NewRunCommand] = field(default_factory=list)  # intents for other owners
    done_commands: list[int] = field(default_factory=list)  # intents that were carried out
    deferred_commands: Sequence[tuple[int, bool]] = ()  # ids of intents, each with whether it is deferred from now on
    audit_entries: list[AuditEntry] = field(default_factory=list)  # what came of them
    logs: Sequence[LogChunkRow] = ()
    stale_reports: list[StaleReportRow] = field(default_factory=list)
    dead_letters: list[DeadLetterRow] = field(default_factory=list)
    alerts: list[tuple[Alert, datetime]] = field(default_factory=list)  # raised or over, and when that was seen
    worker_crashes: list[WorkerCrashRow] = field(default_factory=list)
    revived_workers: list[InstanceId] = field(default_factory=list)
    """Lives that were thought dead and have spoken again: their deaths are forgotten."""
    cleared_crash_counts: list[RunId] = field(default_factory=list)
    """Runs that a person retries: the suspicions against their tasks are forgotten."""
    quarantines: Sequence[HostQuarantine] = ()  # new penalties, or others for hosts that have one
    cleared_quarantines: Sequence[str] = ()  # hosts that lose their penalty
    retained_limits: list[RetainedLimitRow] = field(default_factory=list)
    released_limits: list[tuple[RunId, int, str]] = field(default_factory=list)  # kept limits; none that is kept anew
    expired_holds: Sequence[LimitHoldRow] = ()  # holds whose time is over, unless they are renewed meanwhile
    share_usage: Sequence[ShareUsageRow] = ()
    schedules: list[ScheduleRow] = field(default_factory=list)  # their progress
    backfills: list[BackfillRow] = field(default_factory=list)  # their progress
    occurrences: list[OccurrenceRow] = field(default_factory=list)  # new, or in place of those that waited
    schedule_refreshes: Sequence[tuple[int, str]] = ()  # schedules that their owners should look at, by shard
    done_refreshes: list[int] = field(default_factory=list)  # stirs that are done with
    inbox_items: list[InboxItemRow] = field(default_factory=list)
    wakeups: list[WakeupRow] = field(default_factory=list)
    done_wakeups: list[int] = field(default_factory=list)  # wakeups that are done with


class Transaction(Protocol):
    """A transaction, as a function sees it."""

    shards: ShardQueries
    schedulers: SchedulerQueries
    runs: RunQueries
    packages: CodePackageQueries
    tasks: TaskQueries
    maps: MapQueries
    messages: MessageQueries
    commands: CommandQueries
    diagnostics: DiagnosticQueries
    retention: RetentionQueries
    run_times: RunTimeQueries
    configuration: SettingQueries
    targets: ConfigFileQueries
    scheduling: ConfigFileQueries
    alerts: AlertQueries
    notifications: NotificationQueries
    email_addresses: EmailAddressQueries
    overdue: OverdueQueries
    host_restrictions: HostRestrictionQueries
    limits: LimitQueries
    schedules: ScheduleQueries
    occurrences: OccurrenceQueries
    events: EventQueries

    def write(self, changes: ChangeSet) -> None:
        """Write changes within the transaction.

        Raises StoreRefused when the key or id of a new run is taken, and Fenced when an epoch does not hold, or the
        guard of a task. A known definition or piece of a log stays as it is. A parked message gets its id from the
        store.
        """
        ...


@dataclass(frozen=True, slots=True)
class RestorePoint:
    """A backup that was brought back.

    The store knows nothing of the time between the backup and its return.

    `last_run`: the greatest id of a run that the backup had. Numbers grow.
    """

    number: int
    last_run: RunId
    at: datetime


@dataclass(frozen=True, slots=True)
class Installation:
    """The facts of a deployment: its fixed number of shards, and the backups that were brought back."""

    shards: int = field(default=64)
    incarnations: tuple[RestorePoint, ...] = ()


class Store(AsyncCloseable, Protocol):
    """A database."""

    async def migrate(self, *, shards: int) -> Installation:
        """Make or upgrade the tables; return the facts of the deployment (`shards` counts only the first time)."""
        ...

    async def now(self) -> datetime:
        """Return the time of day by the database's clock, which all programs of a deployment share."""
        ...

    async def transact(self, work: Callable[[Transaction], T]) -> T:
        """Run a function in one transaction that may write."""
        ...

    async def apply(self, work: Callable[[Transaction], tuple[T, ChangeSet]]) -> T:
        """Let a function read, then write the changes that it returns; its result is returned after the commit.

        Reads may come from different moments. Rely on a value only if no other program writes it, or if an epoch, a
        guard or a unique key protects it. In return it costs one round trip, where `transact` costs several.

        Calls may overlap. They are carried out in the order in which they were made, and each reads the changes of
        those before it. An implementation may call a function while the changes of the one before are being written. If
        a call fails, the calls that were made before its end fail too, with Undone.
        """
        ...

    async def read(self, work: Callable[[Transaction], T]) -> T:
        """Run a function on one consistent picture, without writing."""
        ...
