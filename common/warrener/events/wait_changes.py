"""The waits that one turn changes, with their interests and their loans."""

from __future__ import annotations

import json
from collections.abc import Collection, Iterable
from itertools import islice

from warrener.core.ids import RunId, shard_of
from warrener.db.rows.commands import Wish
from warrener.db.rows.events import LOAN, InterestRow, LoanRow, WaitRow
from warrener.events.journal import Journal
from warrener.scheduling.alerts import Alert, AlertKind

_MOST_WITHIN = 50
_DEEPEST = 50
"""Through how many runs that wait for one another a loan is passed on."""


class ChangedWaits:
    """Some waits as the store has them, and in `now` as this turn leaves them."""

    def __init__(self, journal: Journal, stored: Iterable[WaitRow]) -> None:
        self._journal, self._stored = journal, {wait.name: wait for wait in stored}
        self.now = dict(self._stored)

    def close(self, wait: WaitRow) -> None:
        """End a wait. Its row stays with its run."""
        self.now[wait.name] = wait._replace(is_open=False, due_at=None, interests="[]", is_stuck=False)
        if wait.is_stuck:
            self._journal.alert(Alert(AlertKind.WAIT_STUCK, wait.run, "Its wait has ended.", over=True))

    def save(self) -> None:
        rows, changed = self._journal.rows, [one for name, one in self.now.items() if one != self._stored.get(name)]
        old, new = (
            _interests(self._stored[one.name] for one in changed if one.name in self._stored),
            _interests(changed),
        )
        rows.waits.put(*changed)
        rows.interests.drop(old - new)
        rows.interests.put(*sorted(new - old), keep=True)
        borrowers: Collection[str] = {one.key for one in old ^ new if one.topic == LOAN}
        for _ in range(_DEEPEST):
            borrowers = borrowers and _lend(self._journal, borrowers)


def waits_within(journal: Journal, run: str, most: int) -> list[WaitRow]:
    """Return open waits of a run, and of the first runs that work for it."""
    runs, found = [RunId(run)], list[WaitRow]()
    for one in islice(runs, _MOST_WITHIN):
        found += journal.rows.waits.find(most - len(found), run=one, is_open=True)
        runs.extend(journal.tx.runs.children_of(one))
    return found


def _interests(waits: Iterable[WaitRow]) -> set[InterestRow]:
    return {InterestRow(name, key, wait.name) for wait in waits for name, key in json.loads(wait.interests)}


def _lend(journal: Journal, borrowers: Collection[str]) -> set[str]:
    """Bring loans up to date, and tell the owners of their runs; return those that these runs lend to in turn."""
    rows = journal.rows
    old, new = rows.loans.get(borrowers), {name: LoanRow(name, *one) for name, one in rows.lent(borrowers).items()}
    changed = sorted(name for name in borrowers if old.get(name) != new.get(name))
    rows.loans.drop(name for name in changed if name not in new)
    rows.loans.put(*(new[name] for name in changed if name in new))
    for run, _, n in (name.partition("/") for name in changed):
        journal.changes.wanted.append(Wish(RunId(run), "lend", journal.now, detail=f'{{"only":{n}}}' if n else None))
        journal.shards.add(shard_of(RunId(run)))
    waits = (wait for name in changed if "/" not in name for wait in waits_within(journal, name, 1_000))
    return {one.key for one in _interests(waits) if one.topic == LOAN}
