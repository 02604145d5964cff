"""One turn at the journal: the lock, the next offsets, and the news for those that wait."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime, timedelta

from warrener.cpu import CpuClock, CpuLimit, stopped_cpu_clock
from warrener.rules.alerts import Alert
from warrener.store import Changes, Transaction
from warrener.store.dispatch import EntryRow, TallyRow
from warrener.workflows.data.awaits import KEPT_FOR
from warrener.workflows.templates.filters import Effort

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
