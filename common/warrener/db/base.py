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
from warrener.core.closeable import Closing
from warrener.core.ids import BootId, RunId
from warrener.db.rows.alerts import Alerts, Delays, Letters, Mailboxes
from warrener.db.rows.commands import Intents, Intervention, Wish
from warrener.db.rows.configuration import AdminFile, Configuration
from warrener.db.rows.diagnostics import Evidence, LogPiece, Mail, ParkedMessage, Stray
from warrener.db.rows.events import DispatchRows, Memo, Wakeup
from warrener.db.rows.host_restrictions import Death, Restraints
from warrener.db.rows.limits import Charge, Hold, KeptLimit, Limits
from warrener.db.rows.maps import ItemsRow, MapRow, Maps
from warrener.db.rows.retention import Past
from warrener.db.rows.runs import DefinitionRow, Mark, Packs, RunRow, Runs
from warrener.db.rows.schedules import BackfillRow, FireRow, Fires, ScheduleRow, Schedules
from warrener.db.rows.shards import Schedulers, Shards
from warrener.db.rows.tasks import AttemptRow, Need, RunTimes, TaskChange, TaskRow, Tasks, UsageRow
from warrener.scheduling.alerts import Alert
from warrener.scheduling.fleet.quarantine import Penalty

T = TypeVar("T")


@dataclass(slots=True)
class Changes:
    """The changes that one unit of a scheduler's work leaves in the store; written as a whole, or not at all.

    `epochs`: of every shard that is written to, besides the insertion of runs; they must hold at the commit. A tick
    fills the lists while it works.
    """

    epochs: Mapping[int, int] = field(default_factory=dict)
    definitions: Sequence[DefinitionRow] = ()
    new_runs: Sequence[RunRow] = ()
    new_tasks: Sequence[TaskRow] = ()
    needs: list[Need] = field(default_factory=list)
    edges: list[Need] = field(default_factory=list)  # of revised runs: new needs, or with another condition
    cut: list[tuple[RunId, int, int]] = field(default_factory=list)  # needs of revised runs that are gone
    new_items: list[ItemsRow] = field(default_factory=list)  # also in place of others
    old_items: list[tuple[RunId, int, int]] = field(default_factory=list)  # parts that a new list does not have
    new_maps: Sequence[MapRow] = ()  # new, or begun anew
    maps: Sequence[MapRow] = ()  # their counts, and whether they go on
    runs: Sequence[RunRow] = ()  # their state, counts, site and end
    tasks: Sequence[TaskChange] = ()
    attempts: list[AttemptRow] = field(default_factory=list)
    usage: Sequence[UsageRow] = ()  # the latest row of an attempt stays
    marks: list[Mark] = field(default_factory=list)  # of new runs
    posted: Sequence[tuple[int, Message]] = ()  # into the outbox, by shard
    sent: Sequence[str] = ()  # ids of confirmed messages, out of the outbox
    handled: list[tuple[str, datetime]] = field(default_factory=list)  # ids of messages, for the inbox
    wanted: list[Wish] = field(default_factory=list)  # intents for other owners
    done: list[int] = field(default_factory=list)  # intents that were carried out
    deferred: Sequence[tuple[int, bool]] = ()  # ids of intents, each with whether it is deferred from now on
    interventions: list[Intervention] = field(default_factory=list)  # what came of them
    logs: Sequence[LogPiece] = ()
    strays: list[Stray] = field(default_factory=list)
    parked: list[ParkedMessage] = field(default_factory=list)
    alerts: list[tuple[Alert, datetime]] = field(default_factory=list)  # raised or over, and when that was seen
    deaths: list[Death] = field(default_factory=list)
    returned: list[BootId] = field(default_factory=list)
    """Lives that were thought dead and have spoken again: their deaths are forgotten."""
    pardoned: list[RunId] = field(default_factory=list)
    """Runs that a person retries: the suspicions against their tasks are forgotten."""
    penalties: Sequence[Penalty] = ()  # new penalties, or others for hosts that have one
    cleared: Sequence[str] = ()  # hosts that lose their penalty
    kept: list[KeptLimit] = field(default_factory=list)
    given_back: list[tuple[RunId, int, str]] = field(default_factory=list)  # kept limits; none that is kept anew
    lapsed: Sequence[Hold] = ()  # holds whose time is over, unless they are renewed meanwhile
    charges: Sequence[Charge] = ()
    schedules: list[ScheduleRow] = field(default_factory=list)  # their progress
    backfills: list[BackfillRow] = field(default_factory=list)  # their progress
    fires: list[FireRow] = field(default_factory=list)  # new, or in place of those that waited
    stirred: Sequence[tuple[int, str]] = ()  # schedules that their owners should look at, by shard
    heeded: list[int] = field(default_factory=list)  # stirs that are done with
    memos: list[Memo] = field(default_factory=list)
    wakeups: list[Wakeup] = field(default_factory=list)
    woken: list[int] = field(default_factory=list)  # wakeups that are done with


class Transaction(Protocol):
    """A transaction, as a function sees it."""

    shards: Shards
    schedulers: Schedulers
    runs: Runs
    packs: Packs
    tasks: Tasks
    maps: Maps
    mail: Mail
    intents: Intents
    evidence: Evidence
    past: Past
    run_times: RunTimes
    configuration: Configuration
    targets: AdminFile
    scheduling: AdminFile
    alerts: Alerts
    letters: Letters
    mailboxes: Mailboxes
    delays: Delays
    restraints: Restraints
    limits: Limits
    schedules: Schedules
    fires: Fires
    dispatch: DispatchRows

    def write(self, changes: Changes) -> None:
        """Write changes within the transaction.

        Raises StoreRefused when the key or id of a new run is taken, and Fenced when an epoch does not hold, or the
        guard of a task. A known definition or piece of a log stays as it is. A parked message gets its id from the
        store.
        """
        ...


@dataclass(frozen=True, slots=True)
class Incarnation:
    """A backup that was brought back.

    The store knows nothing of the time between the backup and its return.

    `last_run`: the greatest id of a run that the backup had. Numbers grow.
    """

    number: int
    last_run: RunId
    at: datetime


@dataclass(frozen=True, slots=True)
class Deployment:
    """The facts of a deployment: its fixed number of shards, and the backups that were brought back."""

    shards: int = field(default=64)
    incarnations: tuple[Incarnation, ...] = ()


class Store(Closing, Protocol):
    """A database."""

    async def migrate(self, *, shards: int) -> Deployment:
        """Make or upgrade the tables; return the facts of the deployment (`shards` counts only the first time)."""
        ...

    async def now(self) -> datetime:
        """Return the time of day by the database's clock, which all programs of a deployment share."""
        ...

    async def transact(self, work: Callable[[Transaction], T]) -> T:
        """Run a function in one transaction that may write."""
        ...

    async def apply(self, work: Callable[[Transaction], tuple[T, Changes]]) -> T:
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
