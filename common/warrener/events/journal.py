"""One turn at the journal: the lock, the next offsets, and the news for those that wait.

Old entries and results leave the store. An entry stays while a consumer has not decided on it for good.

Subscriptions: the events that a watcher asks for are kept for a day, in one order.
"""

from __future__ import annotations

import json
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from datetime import datetime, timedelta
from functools import lru_cache
from typing import NamedTuple

from warrener.core.cpu_limit import CpuClock, CpuLimit, stopped_cpu_clock
from warrener.core.timezones import DAY
from warrener.db.base import Changes, Transaction
from warrener.db.rows.events import EntryRow, TallyRow, Uptake
from warrener.scheduling.alerts import Alert
from warrener.workflow.spec.data import KEPT_FOR
from warrener.workflow.templates.filters import Effort

AN_EXPRESSION = 2_000_000
"""The budget of the expressions over one event, in characters that are looked through."""
_MOST_WORK = 200_000_000
SHARE_S = 0.1
"""The measured CPU time after which a turn ends: the backstop for what the estimates miss."""


class Journal:
    """The journal under its lock. Entries and `changes` are written at the end of the turn."""

    def __init__(self, tx: Transaction, now: datetime, cpu_clock: CpuClock = stopped_cpu_clock) -> None:
        self.tx, self.rows, self.now = tx, tx.dispatch, now
        self.offset = self.rows.lock()
        self.changes = Changes()
        self.news: set[tuple[str, str]] = set()
        """The topics and keys whose waits have to be looked at."""
        self.shards: set[int] = set()
        """The shards whose owners have something to do after the commit."""
        self.tallies: dict[str, Counter[str]] = defaultdict(Counter)
        self.work = 0
        self.cpu_clock, self._started_s = cpu_clock, cpu_clock()
        self._entries: list[EntryRow] = []

    @property
    def is_long(self) -> bool:
        """Whether the rest has to wait for another turn, by the estimated cost or by the measured CPU time."""
        return self.work >= _MOST_WORK or self.cpu_clock() - self._started_s >= SHARE_S

    def restart(self, work: int) -> None:
        """Start a new share of CPU time, and set the estimated cost back to `work`."""
        self.work, self._started_s = work, self.cpu_clock()

    @contextmanager
    def effort(self) -> Iterator[Effort]:
        """Lend the budget for some expressions; their cost counts in this turn."""
        work = Effort(AN_EXPRESSION)
        try:
            with CpuLimit(self.cpu_clock):
                yield work
        finally:
            self.work += work.done

    def append(self, topic: str, key: str, body: str, *, lines: int = 1, kept_for: timedelta = KEPT_FOR) -> int:
        """Add an entry; return its offset."""
        self.offset += lines
        self._entries.append(EntryRow(self.offset, topic, key, body, self.now, self.now + kept_for))
        return self.offset

    def alert(self, alert: Alert) -> None:
        self.changes.alerts.append((alert, self.now))

    def close(self) -> None:
        rows = self.rows
        if self._entries:
            rows.entries.put(*self._entries, keep=True)
            rows.advance(self.offset)
            links = rows.links.among("topic", (one.topic for one in self._entries), role="consumes")
            free = [one for one in rows.consumers.get(link.name for link in links).values() if not one.paused_at]
            asleep = (one for one in free if not one.blocked and (one.due_at is None or one.due_at > self.now))
            rows.consumers.put(*(one._replace(due_at=self.now) for one in asleep))
        rows.wake(self.news, self.now)
        for project, counts in self.tallies.items():
            row = rows.tallies.one(project) or TallyRow(project)
            rows.tallies.put(row._replace(**{name: getattr(row, name) + more for name, more in counts.items()}))
        self.tx.write(self.changes)


@contextmanager
def turn_at(tx: Transaction, now: datetime, cpu_clock: CpuClock = stopped_cpu_clock) -> Iterator[Journal]:
    """Lend the journal; the lock is held until the transaction ends."""
    journal = Journal(tx, now, cpu_clock)
    yield journal
    journal.close()


_UNDECIDED = (Uptake.HELD, Uptake.DEAD, Uptake.REPLAYED)


def drop_old_results(journal: Journal, limit: int) -> None:
    """Drop results whose time is over."""
    journal.rows.results.drop(one.key for one in journal.rows.results.due(journal.now, limit))


def drop_old_entries(journal: Journal, limit: int) -> None:
    """Drop entries whose time is over, with the decisions on them; look at those that have to stay in a week."""
    rows, old = journal.rows, journal.rows.entries.due(journal.now, limit)
    links = rows.links.among("topic", (one.topic for one in old), role="consumes")
    consumers, uptakes = (
        rows.consumers.get(one.name for one in links),
        rows.uptakes.among("offset", (one.offset for one in old)),
    )
    read: dict[str, int] = {}
    for link in links:
        read[link.topic] = min(read.get(link.topic, journal.offset), max(consumers[link.name].offset, link.since))
    stay = {one.offset for one in uptakes if one.outcome in _UNDECIDED and one.consumer in consumers}
    stay |= {one.offset for one in old if one.offset > read.get(one.topic, one.offset)}
    rows.entries.put(*(one._replace(due_at=journal.now + 7 * DAY) for one in old if one.offset in stay))
    rows.entries.drop(one.offset for one in old if one.offset not in stay)
    rows.uptakes.drop(one[:2] for one in uptakes if one.offset not in stay)
    last = {one.topic: one.offset for one in sorted(old)}
    watching = rows.subscriptions.get(last).values()
    rows.subscriptions.put(*(one._replace(dropped=max(one.dropped, last[one.name])) for one in watching))


MOST_SUBSCRIPTIONS = 100
WATCHED_FOR = timedelta(hours=25)
LINES_AN_ENTRY = 200


class EventFilter(NamedTuple):
    """The events that a subscription asks for. An empty field takes all."""

    about: frozenset[str]
    workflows: frozenset[str]
    owners: frozenset[str]
    states: frozenset[str]
    datasets: frozenset[str]

    def takes(self, **fields: str) -> bool:
        return all(not getattr(self, name) or value in getattr(self, name) for name, value in fields.items())


@lru_cache(maxsize=2 * MOST_SUBSCRIPTIONS)
def filter_of(rule: str) -> EventFilter:
    """Read the filter of a subscription."""
    fields = json.loads(rule)
    return EventFilter(*(frozenset(fields.get(name, ())) for name in EventFilter._fields))


def keep_events(journal: Journal, subscription: str, lines: Sequence[str]) -> None:
    """Keep events, each a line of JSON."""
    for first in range(0, len(lines), LINES_AN_ENTRY):
        some = lines[first : first + LINES_AN_ENTRY]
        journal.append(subscription, "", "\n".join(some), lines=len(some), kept_for=WATCHED_FOR)
