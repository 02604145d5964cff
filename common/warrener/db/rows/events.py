"""The rows of the dispatcher: the journal, data sets, consumers, waits, the cache, circuits and subscriptions.

They are written only under one lock, `EventQueries.lock`. So offsets are committed in their order, and a wait cannot
miss an announcement of the same moment. Ticks never take that lock: they add memos, and remove wakeups.

The fields of a row are the columns of its table, and the first ones are its key.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from datetime import datetime
from enum import StrEnum
from typing import Any, NamedTuple, Protocol, TypeVar

from warrener.core.ids import RunId
from warrener.db.rows.runs import RunExclusion
from warrener.scheduling.circuits import Circuit
from warrener.scheduling.ordering import Urgency

R = TypeVar("R")

EVENT_PROCESSOR_SHARD = 0
"""The scheduler that owns this shard runs the dispatcher."""
ANY_KEY = "*"
"""The key of an interest in a whole topic."""
INHERITANCE_TOPIC = "loan"
"""The topic of an interest whose key is a run, or a task, that a wait lends its urgency."""


class InboxItemType(StrEnum):
    """The sorts of memos, each with its subject."""

    WAIT = "wait"  # a wait begins
    STOP = "stop"  # a task is cancelled, and its framework has to end its job
    TASK_ENDED = "left"  # a task has ended, or begins anew
    RESULT_COMPUTED = "made"  # a task has computed the result that others wait for
    RELEASED = "released"  # a task has given up the lead of its cache key
    PROMISE = "promise"  # a task will produce data sets
    PRODUCED = "produced"  # a task has done so
    RUNS = "runs"  # runs have begun, ended or taken a limit, or fires were decided
    EVENTS = "events"  # a subscription asks for these
    DOWN = "down"  # a circuit has had a fault
    UP = "up"  # its target has answered
    PROBE = "probe"  # a scheduler would try its target


class WakeReason(StrEnum):
    """The ends of a wait."""

    MET = "met"
    LEAD = "lead"
    HIT = "hit"
    HAND_OVER = "hand_over"  # not an end: a follower asks the leader of a cache key to release it
    FAILED = "failed"
    TIMEOUT = "timeout"
    TEMPLATE = "template"
    REFUSED = "refused"
    UPSTREAM_FAILED = "upstream_failed"


class InboxItemRow(NamedTuple):
    """A tick's word to the dispatcher."""

    id: int
    about: str
    subject: str
    body: str
    at: datetime


class WakeupRow(NamedTuple):
    """The dispatcher's word to the owner of a task: the wait with this ticket is over. `value` is JSON."""

    id: int
    shard: int
    run: RunId
    n: int
    ticket: str
    reason: str
    says: str
    value: str


class JournalEntryRow(NamedTuple):
    """An entry of the journal. One of a subscription has a line for each event, and the offset of the last."""

    offset: int
    topic: str
    key: str
    body: str
    at: datetime
    due_at: datetime
    """When it may be dropped."""


class DatasetRow(NamedTuple):
    """A data set, by its topic. `due_at`: when it turns stale, unless that was told."""

    topic: str
    project: str
    versions: int = 0
    newest_at: datetime | None = None
    fresh_s: float | None = None
    due_at: datetime | None = None


class DatasetVersionRow(NamedTuple):
    """A version of a partition, by the offset of its announcement.

    `run` and `task` made it, within the outermost run `root`. `reached`: 1 once it was usable, 2 once it was checked.
    """

    offset: int
    topic: str
    partition: str
    version: int
    state: str
    checks: str
    reached: int
    digest: str
    uri: str
    by: str
    at: datetime
    key: str | None = None
    run: RunId | None = None
    root: RunId | None = None
    task: str | None = None
    attempt: int | None = None
    reason: str = ""


class DatasetReadRow(NamedTuple):
    """A run has taken a version, by its offset. The versions that it announces after `since` are made from that one."""

    run: RunId
    offset: int
    since: int


class TopicLinkRow(NamedTuple):
    """A deployed workflow or a source `consumes`, `produces` or `awaits` a topic, or keeps it `fresh`."""

    name: str
    role: str
    topic: str
    since: int


class ConsumerRow(NamedTuple):
    """A trigger or a source, and the offset up to which it has decided on entries. `rule` and the last two are JSON."""

    name: str
    sort: str
    project: str
    owner: str
    rule: str
    offset: int
    due_at: datetime | None = None
    paused_at: datetime | None = None
    last_run: RunId | None = None
    blocked: str = ""
    counts: str = "{}"
    recent: str = "{}"


class DeliveryOutcome(StrEnum):
    """The decisions of a consumer on an entry."""

    TAKEN = "taken"
    HELD = "held"
    FILTERED = "filtered"
    DUPLICATE = "double"
    DROPPED = "dropped"
    SUPERSEDED = "superseded"
    INCOMPLETE = "incomplete"
    WITHDRAWN = "withdrawn"
    DEAD = "dead"
    REPLAYED = "replayed"


class DeliveryRow(NamedTuple):
    """The decision of a consumer on an entry. By `key` it knows doubles; `at` is the time of the entry."""

    consumer: str
    offset: int
    outcome: str
    at: datetime
    key: str | None = None
    detail: str = ""
    run: RunId | None = None


class PendingBatchRow(NamedTuple):
    """Entries that a consumer holds together. `offsets` is a JSON list, and `size` the length of their bodies."""

    consumer: str
    key: str
    offsets: str
    size: int
    at: datetime
    due_at: datetime | None
    superseded: str = "[]"
    """The earlier values of `offsets` as a JSON list, oldest first. They take over if a version is retracted."""


class WaitRow(NamedTuple):
    """The wait of a task, named `RUN/N/SORT`. `conditions`, their `progress` and its `interests` are JSON lists."""

    name: str
    run: RunId
    n: int
    root: RunId
    project: str
    ticket: str
    conditions: str
    priority: int
    deadline_at: datetime
    path_s: float
    at: datetime
    due_at: datetime | None
    progress: str = "[]"
    interests: str = "[]"
    says: str = ""
    is_open: bool = True
    is_stuck: bool = False
    owner: str = ""


class WaitInterestRow(NamedTuple):
    """A wait is looked at again when a topic has news for this key."""

    topic: str
    key: str
    wait: str


class InheritedUrgencyRow(NamedTuple):
    """The urgency that a run, or a task as `RUN/N`, has from those that wait for it."""

    borrower: str
    priority: int
    deadline_at: datetime
    path_s: float


class CacheEntryRow(NamedTuple):
    """A key of the cache, and the wait that leads it. It has an output once it is computed, until `due_at`."""

    key: str
    project: str
    workflow: str
    task: str
    run: RunId
    n: int
    root: RunId
    ticket: str
    at: datetime
    output: str | None = None
    due_at: datetime | None = None
    is_void: bool = False
    """Whether it was invalidated while it was computed."""
    attempt: int = 0
    """The attempt that computed it. A rerun of the same task may replace its files with those of another key."""


class CacheStatsRow(NamedTuple):
    """The counters of a project's cache. asked = returned + waited + executed."""

    project: str
    asked: int = 0
    returned: int = 0
    waited: int = 0
    executed: int = 0
    failed: int = 0
    lost: int = 0
    gone: int = 0


class SubscriptionRow(NamedTuple):
    """A subscription. Its events are pushed up to `offset`, by the gateway `holder`, and dropped up to `dropped`."""

    name: str
    project: str
    rule: str
    offset: int
    dropped: int = 0
    holder: str = ""
    due_at: datetime | None = None
    faults: int = 0
    says: str = ""


class TimedRun(NamedTuple):
    """A run with its logical time, or else that of its acceptance."""

    time: datetime
    run: RunId
    state: str
    finished_at: datetime | None = None
    is_restarting: bool = False
    """Whether it has ended, but a retry or rerun has been requested."""


class KeyedTable(Protocol[R]):
    """The rows of one table. A key of several columns is a tuple."""

    def get_one(self, key: Any) -> R | None: ...
    def get(self, keys: Iterable[Any]) -> dict[Any, R]: ...
    def list_where_in(self, column: str, values: Iterable[Any], /, **equal: Any) -> list[R]:
        """Return the rows that have one of some values in a column."""
        ...

    def find(self, limit: int, /, *, after: Any = None, backwards: bool = False, **equal: Any) -> list[R]:
        """Return rows with these values in the order of their keys, behind a value of the key's last column."""
        ...

    def list_due(
        self, by: datetime, limit: int, exclude: tuple[str, Sequence[Any]] | None = None, /, **equal: Any
    ) -> list[R]:
        """Return the rows whose `due_at` has come, the earliest first. `exclude`: a column and values to skip."""
        ...

    def count(self, maximum: int, /, *, after: Any = None, **equal: Any) -> int: ...
    def put(self, *rows: R, keep_existing: bool = False) -> None:
        """Write rows in place of those with their keys; with `keep` the old ones stay."""
        ...

    def delete(self, keys: Iterable[Any]) -> None: ...
    def delete_where(self, **equal: Any) -> None: ...


class EventQueries(Protocol):
    """The tables of the dispatcher, and the questions that go beyond a key."""

    inbox_items: KeyedTable[InboxItemRow]
    wakeups: KeyedTable[WakeupRow]
    entries: KeyedTable[JournalEntryRow]
    datasets: KeyedTable[DatasetRow]
    versions: KeyedTable[DatasetVersionRow]
    reads: KeyedTable[DatasetReadRow]
    links: KeyedTable[TopicLinkRow]
    consumers: KeyedTable[ConsumerRow]
    deliveries: KeyedTable[DeliveryRow]
    pending_batches: KeyedTable[PendingBatchRow]
    waits: KeyedTable[WaitRow]
    interests: KeyedTable[WaitInterestRow]
    inherited_urgencies: KeyedTable[InheritedUrgencyRow]
    results: KeyedTable[CacheEntryRow]
    cache_stats: KeyedTable[CacheStatsRow]
    circuits: KeyedTable[Circuit]
    subscriptions: KeyedTable[SubscriptionRow]

    def lock(self) -> int:
        """Let other writers wait until the commit; return the last offset."""
        ...

    def set_offset(self, offset: int) -> None: ...
    def get_last_offset(self) -> int: ...
    def get_next_due_times(self) -> dict[str, datetime]:
        """Return when each table has work next, by its name; memos are due at once."""
        ...

    def list_inbox_items(self, limit: int) -> tuple[Sequence[InboxItemRow], bool]:
        """Return the oldest memos, fewer if they are long, and whether these are all."""
        ...

    def list_wakeups(
        self, shards: Collection[int], limit: int, exclude: RunExclusion | None = None
    ) -> Sequence[WakeupRow]: ...
    def list_entries(
        self, topic: str, after: int, limit: int, key: str | None = None
    ) -> tuple[Sequence[JournalEntryRow], bool]:
        """Return the next entries of a topic, fewer if they are long, and whether these are all."""
        ...

    def get_offset_before(self, topic: str, moment: datetime) -> int:
        """Return the offset of a topic's last entry before a moment; 0 without one."""
        ...

    def get_latest_versions(self, partitions: Iterable[tuple[str, str]]) -> dict[tuple[str, str], DatasetVersionRow]:
        """Return the newest versions, by topic and partition."""
        ...

    def wake_waits(self, updates: Collection[tuple[str, str]], now: datetime) -> None:
        """Let the waits with an interest in these topics and keys be due. The key ANY means all of a topic."""
        ...

    def compute_inherited_urgencies(self, recipients: Collection[str]) -> dict[str, Urgency]:
        """Return the greatest urgency among the waits for each borrower, and among the loans of their runs."""
        ...

    def list_runs_between(self, schedule: str, start: datetime, end: datetime, limit: int) -> Sequence[TimedRun]:
        """Return the latest outermost runs of a workflow from one time on and before another.

        This and the next two methods also find the outcomes of runs that have left the store.
        """
        ...

    def list_runs_by_id(self, ids: Collection[RunId]) -> Sequence[TimedRun]: ...
    def list_latest_runs(
        self, schedule: str, before: datetime, states: Collection[str], limit: int
    ) -> Sequence[TimedRun]:
        """Return the latest ones in some states. With `failed` among them, also those that are being retried."""
        ...

    def get_purged_until(self, schedule: str) -> datetime | None:
        """Return the time up to which outcomes of a workflow's runs have been dropped; None if none were."""
        ...
