"""Limits how much the messages of a worker pool can add to the database, which all pools share.

Each scheduler counts in memory, so the counts start again when it restarts.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Literal

from cachetools import LRUCache

from warrener.messages.reports import MAX_LOG_HEAD_CHARS, LogChunk
from warrener.model.ids import AttemptRef

StoredItem = Literal["alert", "dead letter", "stale report", "log character"]

HOURLY_QUOTAS: dict[StoredItem, int] = {
    "alert": 1_000,
    "dead letter": 500,
    "stale report": 5_000,
    "log character": 16_000_000,
}
"""The number of items of each type that are stored per pool and hour. For further logs, see `reserve_log`."""
MAX_STORED_LOG_CHARS = 32 * MAX_LOG_HEAD_CHARS
"""The limit for one attempt. It is far more than a worker sends, because a restarted worker repeats the log."""
_ROW_CHARS = 16
"""What each chunk counts in addition to its text."""
_MAX_TRACKED_LOGS = 20_000


@dataclass(slots=True)
class StorageQuotas:
    """The used parts of the quotas."""

    _hourly: dict[tuple[str, StoredItem], tuple[datetime, float]] = field(default_factory=dict)
    _log_chars: LRUCache[AttemptRef, int] = field(default_factory=lambda: LRUCache(_MAX_TRACKED_LOGS))

    def reserve(self, pool: str, item: StoredItem, now: datetime, weight: float = 1.0) -> bool:
        """Return whether an item may be stored for a pool, and if so, count it `weight` times."""
        since, used = self._hourly.get((pool, item), (now, 0.0))
        if now - since >= timedelta(hours=1):
            since = now
            used = 0.0
        if used >= HOURLY_QUOTAS[item]:
            return False
        self._hourly[pool, item] = since, used + weight
        return True

    def reserve_log(self, pool: str, chunk: LogChunk, now: datetime) -> bool:
        """Count a log chunk, and return whether it may be stored.

        Logs can arrive after their attempt has ended, so its counter must outlast it. To save that memory, attempts
        get counters only while their pool is over its hourly quota.
        """
        chars = len(chunk.text) + _ROW_CHARS
        if self.reserve(pool, "log character", now, chars):
            return True
        used = self._log_chars[chunk.ref] = self._log_chars.get(chunk.ref, 0) + chars
        return used <= MAX_STORED_LOG_CHARS
