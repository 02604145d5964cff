"""Stores and invalidates cached task results. The one task that computes a key's result is called its *leader*."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import timedelta

from warrener.core.errors import FailureCause
from warrener.core.ids import TaskRef
from warrener.db.rows.events import DatasetVersionRow, ResultCacheEntryRow, TaskWaitRow
from warrener.events.journal import EventJournal
from warrener.events.topics import CACHE_TOPIC
from warrener.events.wait_conditions import (
    CacheCondition,
    CacheWaitState,
    load_only_condition,
    with_progress,
)

_MIN_RETENTION = timedelta(hours=1)
"""The minimum time a result is kept, so that the tasks already waiting for it get it however short its `ttl` is."""


def finish_leader(journal: EventJournal, wait: TaskWaitRow, output: str | None = None, attempt: int = 0) -> None:
    """Store the output of a finished task in the result cache, if it was the task chosen to compute that cache entry.

    Without an output, the entry is deleted, so that the next task waiting for the same key computes it instead.
    """
    if not wait.has_progress or (condition := load_only_condition(wait, CacheCondition)).progress.counted != "executed":
        return
    result = journal.rows.results.get_one(condition.key)
    if result is None or result.ticket != wait.ticket or result.output is not None:
        return
    attempts = journal.tx.tasks.list_attempts(TaskRef(wait.run, wait.n))
    lost = sum(
        item.cause == FailureCause.LOST and item.started_at is not None and item.ended_at >= wait.at
        for item in attempts
    )
    journal.cache_stats[wait.project].update(lost=lost, failed=output is None)
    journal.changed_keys.add((CACHE_TOPIC, result.key))
    if output is None or result.is_invalidated:
        journal.rows.results.delete([result.key])
    else:
        due_at = journal.now + max(condition.ttl, _MIN_RETENTION)
        journal.rows.results.put(result._replace(output=output, attempt=attempt, at=journal.now, due_at=due_at))


def release_leader(journal: EventJournal, wait: TaskWaitRow) -> TaskWaitRow:
    """Let the next waiting task compute a cache entry, because the task that was chosen to compute it cannot start.

    Returns:
        The wait of the replaced task, which the cache statistics now count as waiting.
    """
    condition = load_only_condition(wait, CacheCondition)
    result = journal.rows.results.get_one(condition.key)
    if result is not None and result.ticket == wait.ticket and result.output is None:
        journal.rows.results.delete([result.key])
        journal.changed_keys.add((CACHE_TOPIC, result.key))
    journal.cache_stats[wait.project].update(executed=-1, waited=1)
    condition.progress = CacheWaitState(counted="waited")
    return with_progress(wait, [condition])


def find_derived_results(journal: EventJournal, version: DatasetVersionRow) -> Sequence[ResultCacheEntryRow]:
    """Return the cached results of the runs that have read a data set version."""
    return journal.rows.results.list_where_in(
        "root", (read.run for read in journal.rows.reads.list_where_in("offset", [version.offset]))
    )


def invalidate_results(journal: EventJournal, results: Sequence[ResultCacheEntryRow]) -> int:
    """Invalidate cached results, and return their number.

    A result that is still being computed is discarded when its task finishes, so that two tasks never compute it at
    once.
    """
    journal.rows.results.delete(result.key for result in results if result.output is not None)
    journal.rows.results.put(*(result._replace(is_invalidated=True) for result in results if result.output is None))
    return len(results)
