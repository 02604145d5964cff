"""Finished runs: workers and commands that clean a site ask for them."""

from __future__ import annotations

from collections.abc import Collection
from datetime import datetime

from warrener.core.field_types import LONGEST_S
from warrener.core.ids import RunId
from warrener.core.run_states import FINAL, RunState
from warrener.db.base import Transaction
from warrener.db.rows.runs import RunRow
from warrener.messages.control import RunEnd


def ends_of(tx: Transaction, runs: Collection[RunId], now: datetime) -> list[RunEnd]:
    """Return for each of these runs whether it is over; runs that the store does not have are left out."""
    return [_end(row, now) for row in tx.runs.load(runs).values()]


def _end(row: RunRow, now: datetime) -> RunEnd:
    if row.state not in FINAL or row.finished_at is None:
        return RunEnd(run=row.id)
    over_s = min(max(0.0, (now - row.finished_at).total_seconds()), LONGEST_S)
    return RunEnd(run=row.id, over_s=over_s, retriable=row.state != RunState.SUCCEEDED)
