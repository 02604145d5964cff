"""Row types and queries for archiving, deleting and restoring finished runs."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Protocol

from warrener.core.ids import RunId


@dataclass(frozen=True, slots=True)
class ArchiveRow:
    """A row of a finished run, with JSON-compatible values. `finished_at` is the time at which the run ended."""

    table: str
    run: RunId
    finished_at: datetime
    fields: Mapping[str, Any]


class RetentionQueries(Protocol):
    """Queries that archive, delete and restore the rows of finished runs."""

    def find_expired_rows(self, shard: int, before: datetime, limit: int) -> Sequence[ArchiveRow]:
        """Return about `limit` rows of a shard's runs that finished before the given time, earliest first.

        Runs with pending commands are skipped. A run's own row and a copy of its definition come after all of its other
        rows.
        """
        ...

    def delete_rows(self, rows: Sequence[ArchiveRow], before: datetime) -> None:
        """Delete these rows, except definitions and the rows of runs that have been retried in the meantime."""
        ...

    def list_unused_definitions(self, limit: int) -> Sequence[str]:
        """Return the digests of definitions that no run uses. This scans all runs, so call it infrequently."""
        ...

    def delete_definitions(self, digests: Sequence[str]) -> int:
        """Delete those of the definitions that are still unused, and return their number. This blocks new runs."""
        ...

    def restore_run(self, run: RunId, rows: Sequence[Mapping[str, Any]], now: datetime) -> bool:
        """Insert the archived rows of a finished run, and return whether any of them were missing from the database.

        The run's retention period restarts at `now`.

        Raises:
            InvalidRequestError: If the run cannot be restored, for example because the rows are incomplete or its
                idempotency key now belongs to another run.
        """
        ...

    def purge_diagnostics(self, before: datetime, limit: int) -> int:
        """Delete old stale reports, dead letters, alerts and notifications, and return their number."""
        ...
