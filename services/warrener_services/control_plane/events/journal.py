"""The event journal, an append-only log of events in the database, with its retention and subscriptions.

`EventJournal` represents one transaction on the journal, called a *pass*. It holds the journal's lock, assigns offsets,
and notifies the waits and consumers that new entries affect.

Expired entries and cached results are deleted. An entry is retained until every consumer has reached a final outcome
for it.

A subscription receives a copy of the events that match its filter. They are kept for a day, in a single order.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from datetime import datetime, timedelta
from functools import lru_cache
from typing import NamedTuple

from warrener.core.cpu_limit import CpuClock, CpuTimeLimit, stopped_cpu_clock
from warrener.formats.json_utils import Json, dump_json
from warrener.formats.timezones import DAY
from warrener.model.alerts import Alert, AlertKind
from warrener.model.event_outcomes import EventDeliveryOutcome
from warrener.workflows.spec.data_fields import EVENT_RETENTION
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.changes import ChangeSet
from warrener_services.control_plane.db.rows.events import (
    DatasetVersionRow,
    EventConsumerRow,
    EventJournalEntryRow,
)
from warrener_services.control_plane.db.rows.results import ResultCacheEntryRow
from warrener_services.control_plane.events.topics import format_topic, get_display_name

TIME_SLICE_S = 0.1
"""The measured CPU time after which a pass ends."""


class EventJournal:
    """Write access to the event journal during one transaction, called a *pass*, which holds the journal's lock.

    New entries and `changes` are written at the end of the pass.
    """

    def __init__(self, tx: Transaction, now: datetime, cpu_clock: CpuClock = stopped_cpu_clock) -> None:
        self.tx = tx
        self.rows = tx.events
        self.now = now
        self.offset = self.rows.lock()
        self.changes = ChangeSet()
        self.changed_keys: set[tuple[str, str]] = set()
        """The (topic, key) pairs whose waits have to be checked again."""
        self.shards_to_wake: set[int] = set()
        """The shards whose leaders have work to do after the commit."""
        self.cpu_clock = cpu_clock
        self._started_s = cpu_clock()
        self._entries: list[EventJournalEntryRow] = []

    @property
    def is_over_budget(self) -> bool:
        """Whether this pass has used up its CPU time, and must leave the rest for the next."""
        return self.cpu_clock() - self._started_s >= TIME_SLICE_S

    def reset_budget(self) -> None:
        """Start a new CPU time slice."""
        self._started_s = self.cpu_clock()

    def add_time(self, seconds: float) -> None:
        """Count time that this pass has spent waiting for another thread against its time slice."""
        self._started_s -= seconds

    def limit_cpu(self) -> CpuTimeLimit:
        """Return the CPU limit for the expressions that are evaluated for one event."""
        return CpuTimeLimit(self.cpu_clock)

    def append(self, topic: str, key: str, body: str, *, lines: int = 1, retention: timedelta = EVENT_RETENTION) -> int:
        """Append an entry and return its offset."""
        self.offset += lines
        self._entries.append(EventJournalEntryRow(self.offset, topic, key, body, self.now, self.now + retention))
        return self.offset

    def add_alert(self, alert: Alert) -> None:
        self.changes.alerts.append((alert, self.now))

    def flush(self) -> None:
        rows = self.rows
        if self._entries:
            rows.entries.put(*self._entries, keep_existing=True)
            rows.set_offset(self.offset)
            links = rows.links.list_where_in("topic", (item.topic for item in self._entries), role="consumes")
            unpaused = [item for item in rows.consumers.get(link.name for link in links).values() if not item.paused_at]
            idle = (item for item in unpaused if not item.blocked and (item.due_at is None or item.due_at > self.now))
            rows.consumers.put(*(item._replace(due_at=self.now) for item in idle))
        rows.wake_waits(self.changed_keys, self.now)
        self.tx.write(self.changes)


@contextmanager
def open_write_log(tx: Transaction, now: datetime, cpu_clock: CpuClock = stopped_cpu_clock) -> Iterator[EventJournal]:
    """Lock the journal, and flush it when the block succeeds. The lock is held until the transaction ends."""
    journal = EventJournal(tx, now, cpu_clock)
    yield journal
    journal.flush()


PENDING_OUTCOMES = (EventDeliveryOutcome.HELD, EventDeliveryOutcome.DEAD, EventDeliveryOutcome.REPLAYED)
"""The outcomes of the deliveries whose events may still be processed."""


def delete_expired_results(journal: EventJournal, limit: int) -> None:
    """Delete cached results that have expired."""
    journal.rows.results.delete(result.key for result in journal.rows.results.list_due(journal.now, limit))


def delete_expired_entries(journal: EventJournal, limit: int) -> None:
    """Delete expired journal entries and their delivery records.

    An entry that a consumer still needs is kept, and is reconsidered after a week.
    """
    rows = journal.rows
    expired = journal.rows.entries.list_due(journal.now, limit)
    links = rows.links.list_where_in("topic", (row.topic for row in expired), role="consumes")
    consumers = rows.consumers.get(row.name for row in links)
    deliveries = rows.deliveries.list_where_in("offset", (row.offset for row in expired))
    consumed_offsets: dict[str, int] = {}
    for link in links:
        consumed_offsets[link.topic] = min(
            consumed_offsets.get(link.topic, journal.offset), max(consumers[link.name].offset, link.since)
        )
    retained = {row.offset for row in deliveries if row.outcome in PENDING_OUTCOMES and row.consumer in consumers}
    retained |= {row.offset for row in expired if row.offset > consumed_offsets.get(row.topic, row.offset)}
    rows.entries.put(*(row._replace(due_at=journal.now + 7 * DAY) for row in expired if row.offset in retained))
    rows.entries.delete(row.offset for row in expired if row.offset not in retained)
    rows.deliveries.delete(row[:2] for row in deliveries if row.offset not in retained)
    last = {row.topic: row.offset for row in sorted(expired)}
    subscriptions = rows.subscriptions.get(last).values()
    rows.subscriptions.put(*(row._replace(dropped=max(row.dropped, last[row.name])) for row in subscriptions))


MAX_SUBSCRIPTIONS = 100
"""The maximum number of subscriptions in a project."""
SUBSCRIPTION_RETENTION = timedelta(hours=25)
LINES_PER_ENTRY = 200


class SubscriptionFilter(NamedTuple):
    """The events that a subscription selects. An empty field matches everything."""

    topics: frozenset[str]
    workflows: frozenset[str]
    owners: frozenset[str]
    states: frozenset[str]
    datasets: frozenset[str]

    def matches(self, **fields: str) -> bool:
        return all(not getattr(self, name) or value in getattr(self, name) for name, value in fields.items())


@lru_cache(maxsize=20 * MAX_SUBSCRIPTIONS)
def parse_event_filter(rule: str) -> SubscriptionFilter:
    """Parse the filter of a subscription."""
    fields = json.loads(rule)
    return SubscriptionFilter(*(frozenset(fields.get(name, ())) for name in SubscriptionFilter._fields))


def append_subscription_events(journal: EventJournal, subscription: str, lines: Sequence[str]) -> None:
    """Append events to a subscription. Each event is one line of JSON."""
    for first in range(0, len(lines), LINES_PER_ENTRY):
        chunk = lines[first : first + LINES_PER_ENTRY]
        journal.append(subscription, "", "\n".join(chunk), lines=len(chunk), retention=SUBSCRIPTION_RETENTION)


def publish_event(journal: EventJournal, project: str, name: str, key: str, event: Json) -> int:
    """Store an event for the tasks that await it, now or within their `lookback` period. Return its offset."""
    journal.changed_keys.add((format_topic("event", project, name), key))
    return journal.append(format_topic("event", project, name), key, dump_json(event))


def build_dead_letter_alert(row: EventConsumerRow, message: str, *, resolved: bool = False) -> Alert:
    """Build the single alert that covers all dead letters of a consumer, or its resolution."""
    name = get_display_name(row.name)
    return Alert(
        AlertKind.DEAD_LETTER,
        row.name,
        f"The {row.type} {name} {message}",
        resolved=resolved,
        owner=row.owner,
        project=row.project,
        suggested_command=f"warrener events history {row.type}/{name} --outcome dead --project {row.project}",
    )


def find_derived_results(journal: EventJournal, version: DatasetVersionRow) -> Sequence[ResultCacheEntryRow]:
    """Return the cached results of the runs that have read a data set version."""
    return journal.rows.results.list_where_in(
        "run", (read.run for read in journal.rows.reads.list_where_in("offset", [version.offset]))
    )


def invalidate_results(journal: EventJournal, results: Sequence[ResultCacheEntryRow]) -> int:
    """Invalidate cached results, and return their number.

    A result that is still being computed is discarded when its task finishes, so that two tasks never compute it at
    once.
    """
    journal.rows.results.delete(result.key for result in results if not result.is_lease)
    journal.rows.invalidate_leases([result.key for result in results if result.is_lease])
    return len(results)
