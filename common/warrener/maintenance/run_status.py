"""Looks up which runs have finished, for the workers and commands that clean up a site."""

from __future__ import annotations

from collections.abc import Callable, Collection
from datetime import datetime

from warrener.core.field_types import MAX_DURATION_S
from warrener.core.ids import RunId
from warrener.core.run_states import FINAL_RUN_STATES, RunState
from warrener.db.base import Transaction
from warrener.db.rows.runs import RunRow
from warrener.messages.control import RunCompletionStatus


def load_run_statuses(
    tx: Transaction, runs: Collection[RunId], now: datetime, is_visible: Callable[[str], bool] = lambda _: True
) -> list[RunCompletionStatus]:
    """Return the completion status of each of these runs. Runs that are not in the database are omitted.

    A run in a project that `is_visible` rejects appears unfinished. If it were omitted, its files would be removed.
    """
    return [
        _build_run_status(row, now) if is_visible(row.project) else RunCompletionStatus(run=row.id)
        for row in tx.runs.load(runs).values()
    ]


def _build_run_status(row: RunRow, now: datetime) -> RunCompletionStatus:
    if row.state not in FINAL_RUN_STATES or row.finished_at is None:
        return RunCompletionStatus(run=row.id)
    over_s = min(max(0.0, (now - row.finished_at).total_seconds()), MAX_DURATION_S)
    return RunCompletionStatus(run=row.id, finished_ago_s=over_s, retriable=row.state != RunState.SUCCEEDED)
