"""The SQL implementation of `Transaction`."""

from __future__ import annotations

from typing import cast

from sqlalchemy import Connection

from warrener.db.base import Transaction
from warrener.db.change_writer import increment_change_number, write_to_postgresql, write_to_sqlite
from warrener.db.changes import ChangeSet
from warrener.db.queries.alerts import (
    SqlAlertQueries,
    SqlEmailAddressQueries,
    SqlNotificationQueries,
    SqlOverdueQueries,
)
from warrener.db.queries.commands import SqlCommandQueries
from warrener.db.queries.configuration import SqlConfigFileQueries, SqlSettingQueries
from warrener.db.queries.diagnostics import SqlDiagnosticQueries, SqlMessageQueries
from warrener.db.queries.events import SqlEventQueries
from warrener.db.queries.host_restrictions import SqlHostRestrictionQueries
from warrener.db.queries.limits import SqlLimitQueries
from warrener.db.queries.maps import SqlMapQueries
from warrener.db.queries.retention import SqlRetentionQueries
from warrener.db.queries.runs import SqlCodePackageQueries, SqlRunQueries
from warrener.db.queries.schedules import SqlOccurrenceQueries, SqlScheduleQueries
from warrener.db.queries.shards import SqlSchedulerQueries, SqlShardQueries
from warrener.db.queries.suspensions import SqlSuspensionQueries
from warrener.db.queries.tasks import SqlRunTimeQueries, SqlTaskQueries
from warrener.db.queries.workers import SqlWorkerQueries
from warrener.db.rows.alerts import AlertQueries, EmailAddressQueries, NotificationQueries, OverdueQueries
from warrener.db.rows.commands import CommandQueries
from warrener.db.rows.configuration import ConfigFileQueries, SettingQueries
from warrener.db.rows.diagnostics import DiagnosticQueries, MessageQueries
from warrener.db.rows.events import EventQueries
from warrener.db.rows.host_restrictions import HostRestrictionQueries
from warrener.db.rows.limits import LimitQueries
from warrener.db.rows.maps import MapQueries
from warrener.db.rows.retention import RetentionQueries
from warrener.db.rows.runs import CodePackageQueries, RunQueries
from warrener.db.rows.schedules import OccurrenceQueries, ScheduleQueries
from warrener.db.rows.shards import SchedulerQueries, ShardQueries
from warrener.db.rows.suspensions import SuspensionQueries
from warrener.db.rows.tasks import RunTimeQueries, TaskQueries
from warrener.db.rows.workers import WorkerQueries
from warrener.db.tables import scheduling, targets


class SqlTransaction:
    """A `Transaction` that runs all groups of queries on one connection."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self.shards: ShardQueries = SqlShardQueries(connection)
        self.schedulers: SchedulerQueries = SqlSchedulerQueries(connection)
        self.workers: WorkerQueries = SqlWorkerQueries(connection)
        self.runs: RunQueries = SqlRunQueries(connection)
        self.packages: CodePackageQueries = SqlCodePackageQueries(connection)
        self.tasks: TaskQueries = SqlTaskQueries(connection)
        self.maps: MapQueries = SqlMapQueries(connection)
        self.messages: MessageQueries = SqlMessageQueries(connection)
        self.commands: CommandQueries = SqlCommandQueries(connection)
        self.diagnostics: DiagnosticQueries = SqlDiagnosticQueries(connection)
        self.retention: RetentionQueries = SqlRetentionQueries(connection)
        self.run_times: RunTimeQueries = SqlRunTimeQueries(connection)
        self.configuration: SettingQueries = SqlSettingQueries(connection)
        self.targets: ConfigFileQueries = SqlConfigFileQueries(connection, targets)
        self.scheduling: ConfigFileQueries = SqlConfigFileQueries(connection, scheduling)
        self.alerts: AlertQueries = SqlAlertQueries(connection)
        self.notifications: NotificationQueries = SqlNotificationQueries(connection)
        self.email_addresses: EmailAddressQueries = SqlEmailAddressQueries(connection)
        self.overdue: OverdueQueries = SqlOverdueQueries(connection)
        self.suspensions: SuspensionQueries = SqlSuspensionQueries(connection)
        self.host_restrictions: HostRestrictionQueries = SqlHostRestrictionQueries(connection)
        self.limits: LimitQueries = SqlLimitQueries(connection)
        self.schedules: ScheduleQueries = SqlScheduleQueries(connection)
        self.occurrences: OccurrenceQueries = SqlOccurrenceQueries(connection)
        self.events = cast("EventQueries", SqlEventQueries(connection))

    def write(self, changes: ChangeSet) -> None:
        if self._connection.dialect.name == "postgresql":
            write_to_postgresql(self._connection, changes)
        else:
            epochs_hold = bool(changes.tasks.updated or changes.tasks.new) and increment_change_number(
                self._connection, changes.epochs
            )
            if changes.epochs and not epochs_hold:
                self.shards.fence(changes.epochs)
            write_to_sqlite(self._connection, changes)


def create_transaction(connection: Connection) -> Transaction:
    """Return a `Transaction` that runs its queries and writes on the given connection."""
    return SqlTransaction(connection)
