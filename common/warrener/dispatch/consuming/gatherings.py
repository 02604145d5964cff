"""The gatherings of a consumer within one turn: entries that wait for others, or for their time."""

from __future__ import annotations

import json
from collections.abc import Sequence
from datetime import datetime
from heapq import heappop, heappush

from warrener.dispatch.journal import Journal
from warrener.store.dispatch import GatheringRow
from warrener.values.instants import EARLIEST, LATEST
from warrener.values.json_text import compact

_AT_ONCE = 500


def offsets_of(row: GatheringRow | None) -> list[int]:
    """Return the offsets of the entries in a gathering."""
    return [] if row is None else json.loads(row.offsets)


class Gatherings:
    """Those that are due first are read at the beginning, and others by their keys."""

    def __init__(self, journal: Journal, consumer: str) -> None:
        self._rows, self._consumer = journal.rows.gatherings, consumer
        due = self._rows.due(journal.now, _AT_ONCE, consumer=consumer)
        self.known_until = due[-1].due_at if len(due) == _AT_ONCE else None
        """Set if further ones may be due from this moment on."""
        self._stored: dict[str, GatheringRow | None] = {row.key: row for row in due}
        self._known = dict(self._stored)
        self._due = sorted((row.due_at or LATEST, row.key) for row in due)

    def get(self, key: str) -> GatheringRow | None:
        if key not in self._known:
            self._known[key] = self._stored[key] = self._rows.one((self._consumer, key))
        return self._known[key]

    def hold(
        self,
        key: str,
        offsets: Sequence[int],
        at: datetime,
        due_at: datetime | None,
        size: int = 0,
        *,
        superseded: Sequence[Sequence[int]] = (),
    ) -> None:
        self._known[key] = GatheringRow(self._consumer, key, compact(offsets), size, at, due_at, compact(superseded))
        if due_at is not None:
            heappush(self._due, (due_at, key))

    def seal(self, offsets: Sequence[int], at: datetime) -> None:
        """Hold entries that go next, and that nothing joins."""
        self.hold(f"sealed:{offsets[0]:020}", offsets, at, EARLIEST)

    def remove(self, key: str) -> None:
        self._known[key] = None

    def first(self, by: datetime) -> GatheringRow | None:
        """Return the one that is due first, up to a moment."""
        while self._due and self._due[0][0] <= by:
            due_at, key = self._due[0]
            if (row := self._known[key]) is not None and row.due_at == due_at:
                return row
            heappop(self._due)
        return None

    def save(self) -> datetime | None:
        """Write those that have changed; return when the next one is due."""
        changed = {key: row for key, row in self._known.items() if row != self._stored.get(key)}
        self._rows.drop((self._consumer, key) for key, row in changed.items() if row is None)
        self._rows.put(*filter(None, changed.values()))
        return next((row.due_at for row in self._rows.due(LATEST, 1, consumer=self._consumer)), None)
