"""One transaction of a store, over a connection."""

from __future__ import annotations

from typing import cast

from sqlalchemy import Connection

from warrener.store import Changes, Transaction
from warrener.store.admin_files import AdminFile
from warrener.store.alerts import Alerts, Delays, Letters, Mailboxes
from warrener.store.configuration import Configuration
from warrener.store.dispatch import DispatchRows
from warrener.store.evidence import Evidence
from warrener.store.intents import Intents
from warrener.store.limits import Limits
from warrener.store.mail import Mail
from warrener.store.maps import Maps
from warrener.store.past import Past
from warrener.store.restraints import Restraints
from warrener.store.run_times import RunTimes
from warrener.store.runs import Packs, Runs
from warrener.store.schedules import Fires, Schedules
from warrener.store.shards import Schedulers, Shards
from warrener.store.tasks import Tasks
from warrener.stores.changes import count_change, write_to_postgresql, write_to_sqlite
from warrener.stores.queries.admin_files import SqlAdminFile
from warrener.stores.queries.alerts.delays import SqlDelays
from warrener.stores.queries.alerts.episodes import SqlAlerts
from warrener.stores.queries.alerts.letters import SqlLetters
from warrener.stores.queries.alerts.mailboxes import SqlMailboxes
from warrener.stores.queries.configuration import SqlConfiguration
from warrener.stores.queries.dispatch.questions import SqlDispatchRows
from warrener.stores.queries.evidence import SqlEvidence
from warrener.stores.queries.intents import SqlIntents
from warrener.stores.queries.limits import SqlLimits
from warrener.stores.queries.mail import SqlMail
from warrener.stores.queries.maps import SqlMaps
from warrener.stores.queries.past import SqlPast
from warrener.stores.queries.restraints import SqlRestraints
from warrener.stores.queries.run_times import SqlRunTimes
from warrener.stores.queries.runs import SqlPacks, SqlRuns
from warrener.stores.queries.shards import SqlSchedulers, SqlShards
from warrener.stores.queries.tasks import SqlTasks
from warrener.stores.queries.time.fires import SqlFires
from warrener.stores.queries.time.schedules import SqlSchedules
from warrener.stores.tables import scheduling, targets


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
