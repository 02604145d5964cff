"""Finished runs, which may leave the store."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Protocol

from warrener.core.ids import RunId


@dataclass(frozen=True, slots=True)
class ArchiveRow:
    """A row of a finished run, in the form of JSON; `finished_at` is the end of the run."""

    table: str
    run: RunId
    finished_at: datetime
    fields: Mapping[str, Any]


class RetentionQueries(Protocol):
    """The rows of finished runs, which may leave the store."""

    def find_expired_rows(self, shard: int, before: datetime, limit: int) -> Sequence[ArchiveRow]:
        """Return about `limit` rows of the runs of a shard that finished before a moment, the earliest first.

        Runs of which somebody still wants something stay.
        A run's own row comes after all of its others, with a copy of its definition.
        """
        ...

    def delete_rows(self, rows: Sequence[ArchiveRow], before: datetime) -> None:
        """Drop these rows, without those of runs that were retried meanwhile. Definitions stay."""
        ...

    def list_unused_definitions(self, limit: int) -> Sequence[str]:
        """Return the digests of definitions without runs. This reads all runs, so now and then is often enough."""
        ...

    def delete_definitions(self, digests: Sequence[str]) -> int:
        """Drop those of these definitions that have no run; return how many. New runs wait meanwhile."""
        ...

    def restore_run(self, run: RunId, rows: Sequence[Mapping[str, Any]], now: datetime) -> bool:
        """Write the archived rows of a finished run again; return whether any was missing.

        The run is kept as if it had ended now.

        Raises Refused if this store cannot have the run: some of its rows are missing, or its key belongs to another
        run.
        """
        ...

    def purge_diagnostics(self, before: datetime, limit: int) -> int:
        """Drop old strays and parked messages; return how many."""
        ...
