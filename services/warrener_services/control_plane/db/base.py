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

This module imports SQLAlchemy. A module that the CLI or a worker loads must import it only under `TYPE_CHECKING`.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import datetime
from typing import Generic, Protocol, TypeVar

from sqlalchemy import Connection

from warrener.core.closeable import AsyncCloseable
from warrener.model.ids import RunId
from warrener_services.control_plane.db import tables
from warrener_services.control_plane.db.change_writer import (
    increment_change_number,
    write_to_postgresql,
    write_to_sqlite,
)
from warrener_services.control_plane.db.changes import ChangeSet
from warrener_services.control_plane.db.commit_events import CommitTopic, list_topics
from warrener_services.control_plane.db.queries.alerts import (
    AlertQueries,
    EmailAddressQueries,
    NotificationQueries,
    OverdueWorkQueries,
)
from warrener_services.control_plane.db.queries.audit import AuditEventQueries
from warrener_services.control_plane.db.queries.base import BaseQueries, OwnRuns
from warrener_services.control_plane.db.queries.configuration import ConfigFileQueries, SecretQueries, SettingQueries
from warrener_services.control_plane.db.queries.drivers import DriverQueries
from warrener_services.control_plane.db.queries.events import EventQueries
from warrener_services.control_plane.db.queries.file_references import FileReferenceQueries
from warrener_services.control_plane.db.queries.limits import LimitQueries
from warrener_services.control_plane.db.queries.log_sizes import LogSizeQueries
from warrener_services.control_plane.db.queries.logs_and_messages import InboxOutboxQueries, LogAndDeadLetterQueries
from warrener_services.control_plane.db.queries.map_tasks import MapTaskQueries
from warrener_services.control_plane.db.queries.monitoring import MonitoringQueries
from warrener_services.control_plane.db.queries.pools import PoolQueries
from warrener_services.control_plane.db.queries.retention import RunRetentionQueries
from warrener_services.control_plane.db.queries.run_aborts import RunAbortQueries
from warrener_services.control_plane.db.queries.run_commands import RunCommandQueries
from warrener_services.control_plane.db.queries.run_graphs import RunGraphQueries
from warrener_services.control_plane.db.queries.runs import RunQueries
from warrener_services.control_plane.db.queries.schedules import ScheduleOccurrenceQueries, ScheduleQueries
from warrener_services.control_plane.db.queries.sessions import SessionQueries
from warrener_services.control_plane.db.queries.shards import SchedulerHeartbeatQueries, ShardLeaseQueries
from warrener_services.control_plane.db.queries.suspensions import SuspensionQueries
from warrener_services.control_plane.db.queries.tasks import TaskDurationQueries, TaskQueries
from warrener_services.control_plane.db.queries.uploads import UploadQueries
from warrener_services.control_plane.db.queries.users import ApiTokenQueries, ProjectQueries, UserQueries
from warrener_services.control_plane.db.queries.workers import WorkerQueries

T = TypeVar("T")
Queries = TypeVar("Queries", bound=BaseQueries)


class _Group(Generic[Queries]):
    """A group of queries that a transaction creates when it first uses them. Most use only a few."""

    def __init__(self, create: Callable[[Connection], Queries]) -> None:
        self._create = create

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    def __get__(self, tx: Transaction, owner: type) -> Queries:
        queries = vars(tx)[self._name] = self._create(tx._connection)  # noqa: SLF001 - it is a part of that class
        queries.visible_projects = tx._visible_projects  # noqa: SLF001
        return queries


class Transaction:
    """The queries and writes that are available to a function running in a transaction."""

    shards = _Group(ShardLeaseQueries)
    schedulers = _Group(SchedulerHeartbeatQueries)
    pools = _Group(PoolQueries)
    workers = _Group(WorkerQueries)
    runs = _Group(RunQueries)
    aborts = _Group(RunAbortQueries)
    file_references = _Group(FileReferenceQueries)
    log_sizes = _Group(LogSizeQueries)
    uploads = _Group(UploadQueries)
    tasks = _Group(TaskQueries)
    graphs = _Group(RunGraphQueries)
    maps = _Group(MapTaskQueries)
    drivers = _Group(DriverQueries)
    messages = _Group(InboxOutboxQueries)
    commands = _Group(RunCommandQueries)
    diagnostics = _Group(LogAndDeadLetterQueries)
    retention = _Group(RunRetentionQueries)
    run_times = _Group(TaskDurationQueries)
    secrets = _Group(SecretQueries)
    configuration = _Group(SettingQueries)
    targets = _Group(lambda connection: ConfigFileQueries(connection, tables.targets))
    scheduling = _Group(lambda connection: ConfigFileQueries(connection, tables.scheduling))
    alerts = _Group(AlertQueries)
    audit = _Group(AuditEventQueries)
    notifications = _Group(NotificationQueries)
    email_addresses = _Group(EmailAddressQueries)
    overdue = _Group(OverdueWorkQueries)
    monitoring = _Group(MonitoringQueries)
    suspensions = _Group(SuspensionQueries)
    users = _Group(UserQueries)
    tokens = _Group(ApiTokenQueries)
    projects = _Group(ProjectQueries)
    sessions = _Group(SessionQueries)
    limits = _Group(LimitQueries)
    schedules = _Group(ScheduleQueries)
    occurrences = _Group(ScheduleOccurrenceQueries)
    events = _Group(EventQueries)

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._visible_projects: frozenset[str] | None = None
        self.topics = set[CommitTopic]()
        """What the commit will announce in this process. `write` adds the topics of its changes."""

    def limit_to_projects(self, projects: frozenset[str], own_runs: OwnRuns | None = None) -> None:
        """Hide the objects of all other projects from the queries that look them up or list them for a user.

        This covers runs, deleted runs, alerts, and the lists and statistics of tasks across runs. Rows that
        are reached through one of these, such as a run's tasks and logs, need no check of their own. The counts behind
        quotas and shared capacity still include all projects. A worker is visible if its pool serves a visible project.

        `own_runs` can be looked up too, but they appear in no other list or statistic than `RunQueries.list_launched`.
        """
        self._visible_projects = projects
        for queries in vars(self).values():
            if isinstance(queries, BaseQueries):
                queries.visible_projects = projects
        self.runs.visible_own_runs = own_runs

    def use_indexes(self) -> None:
        """Keep PostgreSQL from scanning a table, as it would in a new database, while this transaction lasts."""
        if self._connection.dialect.name == "postgresql":
            self._connection.exec_driver_sql("SET LOCAL enable_seqscan = off")

    def write(self, changes: ChangeSet) -> None:
        """Write a change set as part of this transaction.

        A definition or a log chunk that already exists is left unchanged. The database assigns the IDs of dead letters.

        Raises:
            StoreRejectedError: If the ID or the idempotency key of a new run already exists.
            FencedError: If a shard epoch is outdated, or a task is no longer in its expected state and attempt.
        """
        self.topics |= list_topics(changes)
        if self._connection.dialect.name == "postgresql":
            write_to_postgresql(self._connection, changes)
        else:
            epochs_hold = bool(changes.tasks.updated or changes.tasks.new) and increment_change_number(
                self._connection, changes.epochs
            )
            if changes.epochs and not epochs_hold:
                self.shards.fence(changes.epochs)
            write_to_sqlite(self._connection, changes)


@dataclass(frozen=True, slots=True)
class BackupRestoreRecord:
    """A record that a backup was restored. The database has no data from between the backup and the restore.

    Attributes:
        number: The restore number, which increases with each restore.
        last_run: The newest run in the backup.
        at: The time of the restore.
    """

    number: int
    last_run: RunId
    at: datetime


@dataclass(frozen=True, slots=True)
class InstallationInfo:
    """Basic facts about an installation: its fixed number of shards and the backups that were restored."""

    shards: int = field(default=64)
    restore_points: tuple[BackupRestoreRecord, ...] = ()
    migration_notice: str = ""
    """What to tell the user if this process has just migrated the database."""


class Store(AsyncCloseable, Protocol):
    """A connection to the database. The module docstring lists its guarantees and exceptions."""

    async def migrate(self, *, shards: int) -> InstallationInfo:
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

    @property
    def has_notices(self) -> bool:
        """Whether `listen` can be used."""
        ...

    async def listen(self, on_notice: Callable[[int], None]) -> None:
        """Call a function with the `ChangeSet.notified_shard` of any process's commits, until cancelled.

        A notice is only a hint to look for new runs, so it may be lost, late or repeated.
        """
        ...
