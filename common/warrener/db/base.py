"""The interface to the database, which is the source of truth: a change has happened only if it is committed.

Every implementation of `Store` guarantees the following:

* `transact` runs a function in one transaction and returns its result after a durable commit (with fsync). If the
  function raises, the transaction is rolled back. The function is synchronous, may run in another thread, and must not
  use the event loop.
* `StoreUnavailableError` means that the database is unreachable. A commit in progress may or may not have succeeded, so
  read the state again.
* `StoreRejectedError` means that the database rejected a value or a duplicate key, and nothing was written.
* `FencedError` means that a shard epoch is outdated.
* An update of a task is conditional on the task's previous state and attempt. If they no longer match, another process
  has written to the shard, and `FencedError` is raised.
* Readers never wait for writers.

Each group of tables has a module in `warrener.db.rows` with its row types and query interface, and a module of the same
name in `warrener.db.queries` with the SQL.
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
from warrener.db.rows.workers import WorkerQueries
from warrener.scheduling.alerts import Alert
from warrener.scheduling.fleet.quarantine import HostQuarantine

T = TypeVar("T")


@dataclass(slots=True)
class ChangeSet:
    """The database changes produced by one unit of a scheduler's work. They are written atomically.

    A scheduler tick fills the lists as it runs. `epochs` must contain the epoch of every shard that is written to,
    except by inserting runs. The write fails unless these epochs are still current at the commit.
    """

    epochs: Mapping[int, int] = field(default_factory=dict)
    definitions: Sequence[DefinitionRow] = ()
    new_runs: Sequence[RunRow] = ()
    new_tasks: Sequence[TaskRow] = ()
    needs: list[DependencyEdge] = field(default_factory=list)
    revised_needs: list[DependencyEdge] = field(default_factory=list)  # Added or changed by a revision.
    removed_needs: list[tuple[RunId, int, int]] = field(default_factory=list)  # Dependencies that a revision removed.
    new_items: list[MapItemsRow] = field(default_factory=list)  # Replaces existing chunks.
    # Chunks that a map's new item list lacks.
    removed_items: list[tuple[RunId, int, int]] = field(default_factory=list)
    new_maps: Sequence[MapRow] = ()  # New or restarted maps.
    maps: Sequence[MapRow] = ()  # Updates their counts and whether they are open.
    runs: Sequence[RunRow] = ()  # Updates their state, counts, site and end time.
    tasks: Sequence[TaskChange] = ()
    attempts: list[AttemptRow] = field(default_factory=list)
    usage: Sequence[UsageRow] = ()  # Replaces an attempt's earlier usage.
    annotations: list[AnnotationRow] = field(default_factory=list)  # Tags and notes of new runs.
    outbox_messages: Sequence[tuple[int, Message]] = ()  # Messages to add to the outbox, each with its shard.
    sent_message_ids: Sequence[str] = ()  # Confirmed messages to remove from the outbox.
    handled_messages: list[tuple[str, datetime]] = field(default_factory=list)  # Message IDs to add to the inbox.
    forwarded_commands: list[NewRunCommand] = field(default_factory=list)  # Commands for other shard leaders.
    done_commands: list[int] = field(default_factory=list)  # IDs of commands that were executed.
    deferred_commands: Sequence[tuple[int, bool]] = ()  # Command IDs, each with its new `deferred` flag.
    audit_entries: list[AuditEntry] = field(default_factory=list)  # The results of executed commands.
    logs: Sequence[LogChunkRow] = ()
    stale_reports: list[StaleReportRow] = field(default_factory=list)
    dead_letters: list[DeadLetterRow] = field(default_factory=list)
    alerts: list[tuple[Alert, datetime]] = field(default_factory=list)  # Raised or resolved, with the time.
    worker_crashes: list[WorkerCrashRow] = field(default_factory=list)
    revived_workers: list[InstanceId] = field(default_factory=list)
    """Worker instances that were presumed dead but have responded again. Their crash records are deleted."""
    cleared_crash_counts: list[RunId] = field(default_factory=list)
    """Runs that a user is retrying. The crash records of their tasks are deleted."""
    quarantines: Sequence[HostQuarantine] = ()  # New or updated host quarantines.
    cleared_quarantines: Sequence[str] = ()  # Hosts whose quarantine record is deleted.
    retained_limits: list[RetainedLimitRow] = field(default_factory=list)
    # Retained limits to release. None of them is also in `retained_limits`.
    released_limits: list[tuple[RunId, int, str]] = field(default_factory=list)
    expired_holds: Sequence[LimitHoldRow] = ()  # Deleted unless they were renewed in the meantime.
    share_usage: Sequence[ShareUsageRow] = ()
    schedules: list[ScheduleRow] = field(default_factory=list)  # Updates their progress.
    backfills: list[BackfillRow] = field(default_factory=list)  # Updates their progress.
    occurrences: list[OccurrenceRow] = field(default_factory=list)  # New rows, or updates of waiting ones.
    schedule_refreshes: Sequence[tuple[int, str]] = ()  # Schedules that their leaders must reload, with shards.
    done_refreshes: list[int] = field(default_factory=list)  # IDs of processed schedule refreshes.
    inbox_items: list[InboxItemRow] = field(default_factory=list)
    wakeups: list[WakeupRow] = field(default_factory=list)
    done_wakeups: list[int] = field(default_factory=list)  # IDs of processed wakeups.


class Transaction(Protocol):
    """The queries and writes that are available to a function running in a transaction."""

    shards: ShardQueries
    schedulers: SchedulerQueries
    workers: WorkerQueries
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
        """Write a change set as part of this transaction.

        A definition or a log chunk that already exists is left unchanged. The database assigns the IDs of dead letters.

        Raises:
            StoreRejectedError: If the ID or the idempotency key of a new run already exists.
            FencedError: If a shard epoch is outdated, or a task is no longer in its expected state and attempt.
        """
        ...


@dataclass(frozen=True, slots=True)
class RestorePoint:
    """A record that a backup was restored. The database has no data from between the backup and the restore.

    Attributes:
        number: The incarnation number, which increases with each restore.
        last_run: The highest run ID in the backup.
        at: The time of the restore.
    """

    number: int
    last_run: RunId
    at: datetime


@dataclass(frozen=True, slots=True)
class Installation:
    """Basic facts about an installation: its fixed number of shards and the backups that were restored."""

    shards: int = field(default=64)
    restore_points: tuple[RestorePoint, ...] = ()


class Store(AsyncCloseable, Protocol):
    """A connection to the database. The module docstring lists its guarantees and exceptions."""

    async def migrate(self, *, shards: int) -> Installation:
        """Create or upgrade the schema.

        Args:
            shards: The number of shards. It is used only when the installation is first created.

        Returns:
            The installation's actual number of shards, and its restore points.
        """
        ...

    async def now(self) -> datetime:
        """Return the current time from the database's clock, which all services of an installation share."""
        ...

    async def transact(self, work: Callable[[Transaction], T]) -> T:
        """Run a function in one read-write transaction, and return its result after the commit."""
        ...

    async def apply(self, work: Callable[[Transaction], tuple[T, ChangeSet]]) -> T:
        """Run a function that reads from the database, then write the change set that it returns.

        This costs one round trip, whereas `transact` costs several. However, the reads do not share a snapshot. Rely on
        a value only if no other process writes it, or if an epoch, a conditional update or a unique key protects it.

        Calls may overlap. They take effect in the order in which they were made, and each one reads the changes of the
        earlier ones. An implementation may call a function while the previous call's changes are still being written.

        Args:
            work: A function that returns a result and the changes to write.

        Returns:
            The function's result, after the commit.

        Raises:
            DependentWriteError: If an earlier call failed that had not finished when this call was made.
        """
        ...

    async def read(self, work: Callable[[Transaction], T]) -> T:
        """Run a function on a consistent, read-only snapshot, and return its result."""
        ...
