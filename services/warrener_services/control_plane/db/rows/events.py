"""Row types for the event processor.

Its tables hold the journal, datasets, consumers, waits, circuit breakers and subscriptions. They are
written only under one lock, `EventQueries.lock`. Journal offsets are therefore committed in order, and a wait cannot
miss a concurrent announcement. Scheduler ticks never take that lock. They only add inbox items and delete wakeups.

The fields of each row class are the columns of its table, and the leading fields form the primary key.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from datetime import datetime
from enum import StrEnum
from typing import NamedTuple

from warrener.formats.field_types import MAX_INT32
from warrener.model.ids import RunId, get_creation_key

EVENT_PROCESSOR_SHARD = 0
"""The leader of this shard runs the event processor."""
ANY_KEY = "*"
"""The key with which a wait registers its interest in all keys of a topic."""


class EventProcessorInboxType(StrEnum):
    """The types of items in the event processor's inbox."""

    WAIT = "wait"  # A task has started to wait.
    STOP = "stop"  # A task was cancelled, and its external job must be stopped.
    TASK_ENDED = "task_ended"  # A task has ended or is restarting.
    PROMISE = "promise"  # A task will produce datasets.
    PRODUCED = "produced"  # A task has produced datasets.
    RUNS = "runs"  # Runs have started, ended or acquired a limit, or occurrences were decided.
    EVENTS = "events"  # Events have occurred that match a subscription.
    DOWN = "down"  # A circuit breaker's target has failed.
    UP = "up"  # A circuit breaker's target has responded.
    PROBE = "probe"  # A scheduler wants to probe a circuit breaker's target.


class TaskWakeReason(StrEnum):
    """The reason why a waiting task is woken."""

    MET = "met"
    FAILED = "failed"
    TIMEOUT = "timeout"
    TEMPLATE = "template"
    REJECTED = "rejected"
    UPSTREAM_FAILED = "upstream_failed"


class EventProcessorInboxRow(NamedTuple):
    """A notification from a scheduler tick to the event processor."""

    id: int
    type: str
    subject: str
    body: str
    at: datetime


class TaskWakeupRow(NamedTuple):
    """A notification from the event processor to a task's scheduler that what the task waited for has ended.

    `ticket` identifies the wait, and `value` is JSON. The wakeup also applies to the wait's `followers`.
    """

    id: int
    shard: int
    run: RunId
    n: int
    ticket: str
    reason: str
    message: str
    value: str
    followers: str = ""

    @property
    def task_numbers(self) -> list[int]:
        """The numbers of all tasks to wake."""
        return [self.n, *parse_task_numbers(self.followers)]


def format_task_numbers(numbers: Iterable[int]) -> str:
    """Return the stored form of a list of task numbers."""
    return " ".join(map(str, numbers))


def parse_task_numbers(text: str) -> list[int]:
    """Parse a stored list of task numbers. Corrupt entries are left out, so that they cannot stop other tasks."""
    return [n for n in map(int, re.findall(r"\b[0-9]{1,10}\b", str(text))) if n <= MAX_INT32]


class EventJournalEntryRow(NamedTuple):
    """An entry in the event journal.

    A subscription's entry holds several events, one per line, and has the offset of the last one.
    """

    offset: int
    topic: str
    key: str
    body: str
    at: datetime
    due_at: datetime
    """The time after which the entry may be deleted."""


class DatasetRow(NamedTuple):
    """A dataset, identified by its topic."""

    topic: str
    project: str
    versions: int = 0
    newest_at: datetime | None = None


class DatasetVersionRow(NamedTuple):
    """A version of a dataset partition, identified by the journal offset of its announcement.

    `run` and `task` produced the version. `root` is that run, or the run whose job has announced it.
    """

    offset: int
    topic: str
    partition: str
    version: int
    digest: str
    uri: str
    by: str
    at: datetime
    key: str | None = None
    run: RunId | None = None
    root: RunId | None = None
    task: str | None = None
    attempt: int | None = None


class DatasetReadRow(NamedTuple):
    """A record that a run has read the dataset version at `offset`.

    The versions that the run announces after the offset `since` are derived from that version.
    """

    run: RunId
    offset: int
    since: int


class WorkflowTopicLinkRow(NamedTuple):
    """The relation of a deployed workflow or an event source to a topic.

    `role` is `consumes`, `produces` or `awaits`.
    """

    name: str
    role: str
    topic: str
    since: int


class EventConsumerRow(NamedTuple):
    """A trigger or an event source, with the journal offset up to which it has processed entries.

    `rule` and `counts` are JSON.
    """

    name: str
    type: str
    project: str
    owner: str
    rule: str
    offset: int
    due_at: datetime | None = None
    paused_at: datetime | None = None
    last_run: RunId | None = None
    blocked: str = ""
    counts: str = "{}"
    is_stalled: bool = False
    """Whether the consumer is blocked by something that may last. `blocked` describes it, but only for people."""


class EventDeliveryRow(NamedTuple):
    """The delivery of one journal entry to a consumer. `key` detects duplicates, and `at` is the entry's time."""

    consumer: str
    offset: int
    outcome: str
    at: datetime
    key: str | None = None
    detail: str = ""
    run: RunId | None = None


class PendingEventBatchRow(NamedTuple):
    """Events that a trigger or an event source has not acted on yet, and will handle together.

    `offsets` is a JSON list of their journal offsets.
    """

    consumer: str
    key: str
    offsets: str
    at: datetime
    due_at: datetime | None
    is_quorum: bool = False
    """Whether the entries are waiting for the other data sets of their trigger to be announced."""


class TaskWaitRow(NamedTuple):
    """The conditions that a task is waiting for.

    `name` has the form `RUN/N/TYPE`. `conditions`, `progress` and `interests` are JSON lists. The first two are read
    with `warrener_services.control_plane.events.wait_conditions.load_conditions`.

    Tasks of a run that begin the same wait together share it. The row of one task, the *leader*, is checked for all of
    them, and lists the numbers of the others in `followers`. Their rows are closed, and name that row in `leader`.
    """

    name: str
    run: RunId
    n: int
    project: str
    ticket: str
    conditions: str
    at: datetime
    due_at: datetime | None
    progress: str = "[]"
    interests: str = "[]"
    message: str = ""
    is_open: bool = True
    is_stuck: bool = False
    owner: str = ""
    leader: str | None = None
    followers: str = ""

    @property
    def task_numbers(self) -> list[int]:
        """The numbers of all tasks that share this wait."""
        return [self.n, *parse_task_numbers(self.followers)]

    def with_state_of(self, leader: TaskWaitRow) -> TaskWaitRow:
        """Return the row that this task would have if it did not share the wait of `leader`."""
        return leader._replace(name=self.name, n=self.n, followers="")

    @property
    def has_progress(self) -> bool:
        """Whether progress has been recorded for the conditions, which is the case once they have been checked."""
        return self.progress != "[]"


class TaskWaitTopicRow(NamedTuple):
    """Records that a waiting task must be checked again whenever an event arrives for this topic and key."""

    topic: str
    key: str
    wait: str


class EventSubscriptionRow(NamedTuple):
    """An event subscription. Its events up to the offset `dropped` have been discarded."""

    name: str
    project: str
    rule: str
    dropped: int


class RunWithLogicalTime(NamedTuple):
    """A run with its logical time or, if it has none, the time at which it was accepted."""

    time: datetime
    run: RunId
    state: str
    finished_at: datetime | None = None

    def get_sort_key(self) -> tuple[datetime, str]:
        """Return a key that sorts runs by time, and runs with the same time from oldest to newest."""
        return self.time, get_creation_key(self.run)
