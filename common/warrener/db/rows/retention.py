"""Row types for archiving and deleting finished runs."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any, NamedTuple

from warrener.core.ids import RunId

DIGEST_CACHE_TTL = timedelta(seconds=10)
"""How long a scheduler assumes that a definition which it has stored still exists."""


@dataclass(frozen=True, slots=True)
class ArchiveRow:
    """A row of a finished run, with JSON-compatible values. `finished_at` is the time at which the run ended."""

    table: str
    run: RunId
    finished_at: datetime
    fields: Mapping[str, Any]


class RunOutcomeRow(NamedTuple):
    """The final state of a deleted run. `warrener.db.tables` explains the columns."""

    run: RunId
    workflow: str
    time: datetime
    state: str
    finished_at: datetime
