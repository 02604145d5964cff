"""Row types for deleting finished runs."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any, NamedTuple

from warrener.model.ids import RunId

DIGEST_CACHE_TTL = timedelta(seconds=10)
"""How long a scheduler assumes that a definition which it has stored still exists."""


@dataclass(frozen=True, slots=True)
class ExpiredRow:
    """A row of a run whose retention period has ended. `key` holds the values of its primary key."""

    table: str
    run: RunId
    key: tuple[Any, ...]


class RunOutcomeRow(NamedTuple):
    """The final state of a deleted run. `warrener_services.control_plane.db.tables` explains the columns."""

    run: RunId
    workflow: str
    time: datetime
    state: str
    finished_at: datetime
