"""One transaction of a store, over a connection."""

from __future__ import annotations

from typing import cast

from sqlalchemy import Connection

from warrener.db.base import Changes, Transaction
from warrener.db.change_writer import count_change, write_to_postgresql, write_to_sqlite
from warrener.db.queries.alerts import SqlAlerts, SqlDelays, SqlLetters, SqlMailboxes
from warrener.db.queries.commands import SqlIntents
from warrener.db.queries.configuration import SqlAdminFile, SqlConfiguration
from warrener.db.queries.diagnostics import SqlEvidence, SqlMail
from warrener.db.queries.events import SqlDispatchRows
from warrener.db.queries.host_restrictions import SqlRestraints
from warrener.db.queries.limits import SqlLimits
from warrener.db.queries.maps import SqlMaps
from warrener.db.queries.retention import SqlPast
from warrener.db.queries.runs import SqlPacks, SqlRuns
from warrener.db.queries.schedules import SqlFires, SqlSchedules
from warrener.db.queries.shards import SqlSchedulers, SqlShards
from warrener.db.queries.tasks import SqlRunTimes, SqlTasks
from warrener.db.rows.alerts import Alerts, Delays, Letters, Mailboxes
from warrener.db.rows.commands import Intents
from warrener.db.rows.configuration import AdminFile, Configuration
from warrener.db.rows.diagnostics import Evidence, Mail
from warrener.db.rows.events import DispatchRows
from warrener.db.rows.host_restrictions import Restraints
from warrener.db.rows.limits import Limits
from warrener.db.rows.maps import Maps
from warrener.db.rows.retention import Past
from warrener.db.rows.runs import Packs, Runs
from warrener.db.rows.schedules import Fires, Schedules
from warrener.db.rows.shards import Schedulers, Shards
from warrener.db.rows.tasks import RunTimes, Tasks
from warrener.db.tables import scheduling, targets


class SqlTransaction:
    """The queries of all parts over one connection."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self.shards: Shards = SqlShards(connection)
        self.schedulers: Schedulers = SqlSchedulers(connection)
        self.runs: Runs = SqlRuns(connection)
        self.packs: Packs = SqlPacks(connection)
        self.tasks: Tasks = SqlTasks(connection)
        self.maps: Maps = SqlMaps(connection)
        self.mail: Mail = SqlMail(connection)
        self.intents: Intents = SqlIntents(connection)
        self.evidence: Evidence = SqlEvidence(connection)
        self.past: Past = SqlPast(connection)
        self.run_times: RunTimes = SqlRunTimes(connection)
        self.configuration: Configuration = SqlConfiguration(connection)
        self.targets: AdminFile = SqlAdminFile(connection, targets)
        self.scheduling: AdminFile = SqlAdminFile(connection, scheduling)
        self.alerts: Alerts = SqlAlerts(connection)
        self.letters: Letters = SqlLetters(connection)
        self.mailboxes: Mailboxes = SqlMailboxes(connection)
        self.delays: Delays = SqlDelays(connection)
        self.restraints: Restraints = SqlRestraints(connection)
        self.limits: Limits = SqlLimits(connection)
        self.schedules: Schedules = SqlSchedules(connection)
        self.fires: Fires = SqlFires(connection)
        self.dispatch = cast("DispatchRows", SqlDispatchRows(connection))

    def write(self, changes: Changes) -> None:
        if self._connection.dialect.name == "postgresql":
            write_to_postgresql(self._connection, changes)
        else:
            epochs_hold = bool(changes.tasks or changes.new_tasks) and count_change(self._connection, changes.epochs)
            if changes.epochs and not epochs_hold:
                self.shards.fence(changes.epochs)
            write_to_sqlite(self._connection, changes)


def transaction_on(connection: Connection) -> Transaction:
    """Return the questions and writes of one transaction over its connection."""
    return SqlTransaction(connection)
