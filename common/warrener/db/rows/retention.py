"""Row types for archiving, deleting and restoring finished runs."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from warrener.core.ids import RunId


@dataclass(frozen=True, slots=True)
class ArchiveRow:
    """A row of a finished run, with JSON-compatible values. `finished_at` is the time at which the run ended."""

    table: str
    run: RunId
    finished_at: datetime
    fields: Mapping[str, Any]
