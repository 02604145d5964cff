"""The door: new runs that are refused for their owner's quota, or for their `concurrency`. Shared by every way in."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from datetime import datetime, timedelta

from warrener.store import Transaction
from warrener.store.runs import RunRow
from warrener.values.problems import printable

_COUNTS_FOR = timedelta(seconds=1)
_A_RUN = timedelta(microseconds=20)
"""A count holds so much longer for each run that it went through: counting takes a small part of the time."""


class OpenRuns:
    """The unfinished runs of each owner, as they were counted lately, with those that this door has let in since."""

    def __init__(self) -> None:
        self._counts: Counter[str] = Counter()
        self._counted_at: datetime | None = None
        self._holds = _COUNTS_FOR

    def let_in(self, tx: Transaction, owner: str, runs: int, most: int | None, now: datetime) -> str | None:
        """Count new runs of an owner in; or return why `most`, the quota, has no room for them."""
        if most is None or not runs:
            return None
        if self._counted_at is None or abs(now - self._counted_at) >= self._holds:
            self._counts, self._counted_at = Counter(tx.runs.open_by_owner()), now
            self._holds = _COUNTS_FOR + _A_RUN * self._counts.total()
        if self._counts[owner] + runs > most:
            has = f"{owner} has {self._counts[owner]:,} unfinished runs, and may have {most:,} (the quota max_queued)"
            return f"{has}; submit {'it' if runs == 1 else f'these {runs:,}'} when some have ended"
        self._counts[owner] += runs
        return None


def rejection(tx: Transaction, run: RunRow, beside: int) -> str | None:
    """Return why a run with `when_full: reject` is refused; `beside`: how many with its key come in before it."""
    if run.concurrency is None or run.when_full != "reject":
        return None
    others = tx.runs.concurrent(run.concurrency, run.most_runs or 1)
    return None if len(others) + beside < (run.most_runs or 1) else f"concurrency: {fullness(run, others)}"


def fullness(run: RunRow, others: Sequence[RunRow]) -> str:
    """Say that the key of a run has no room."""
    key, most = printable((run.concurrency or "").partition("/")[2]), run.most_runs or 1
    taken = ", ".join(one.id for one in others[:3]) or "runs of this submission"
    return f"{most} run{'s' * (most > 1)} with the key '{key}' may go on at a time, and it is taken by {taken}"
