"""Stores and invalidates cached task results. The one task that computes a key's result is called its *leader*."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta
from typing import NamedTuple

from warrener.cache.cache_keys import CacheKey, PickleScope, describe_key_change
from warrener.core.errors import FailureCause
from warrener.core.ids import RunId, TaskRef
from warrener.core.task_states import NO_RESULT_REASON
from warrener.db.base import Transaction
from warrener.db.rows.events import ResultCacheEntryRow, TaskWaitRow
from warrener.events.journal import EventJournal
from warrener.events.topics import CACHE_TOPIC
from warrener.events.wait_conditions import (
    CacheCondition,
    CacheWaitState,
    load_only_condition,
    with_progress,
)
from warrener.messages.files import parse_task_files
from warrener.sdk.encoding import is_pickled_output

_MIN_RETENTION = timedelta(hours=1)
"""The minimum time a result is kept, so that the tasks already waiting for it get it however short its `ttl` is."""


FORCED_REASON = "it is forced to run"
CHANGED_OUTPUTS_REASON = "its outputs in the workflow's directory were changed or deleted"


def select_entry(
    tx: Transaction, key: CacheKey, entry: ResultCacheEntryRow | None, scope: PickleScope
) -> tuple[CacheKey, ResultCacheEntryRow | None]:
    """Return the key and the entry that a task uses, given those that it shares with other runs.

    If the shared result contains a pickle that the task's run must not load, the task gets a key of its own. It thus
    computes the result once for its scope, and leaves the shared entry alone.
    """
    if entry is None or (entry.owner, entry.pool) == scope or not is_pickled_output(entry.output):
        return key, entry
    own = scope.restrict(key)
    return own, tx.events.results.get_one(own.digest)


def find_miss_reason(
    tx: Transaction, entry: ResultCacheEntryRow | None, task_id: str, parts: Mapping[str, str], *,
    ttl: timedelta | None, now: datetime, project_outputs: str | None = None,
) -> str | None:  # fmt: skip
    """Return why a lookup is a miss, or None if it is a hit.

    Args:
        tx: The transaction.
        entry: The computed result that is stored under the key, if any.
        task_id: The `task_id` of the key.
        parts: The `parts` of the key.
        ttl: The maximum age of a result that the task accepts.
        now: The time of the lookup.
        project_outputs: See `InputDigests`.
    """
    if entry is not None:
        return find_stale_reason(entry, ttl, now, project_outputs)
    previous = tx.events.get_latest_result(task_id)
    return NO_RESULT_REASON if previous is None else describe_key_change(json.loads(previous.parts), parts)


def find_stale_reason(
    entry: ResultCacheEntryRow, ttl: timedelta | None, now: datetime, project_outputs: str | None
) -> str | None:
    """Return why a computed result is of no use to a task, if so. The arguments are those of `find_miss_reason`."""
    if not parse_task_files(entry.files).matches_project(project_outputs):
        return CHANGED_OUTPUTS_REASON
    return None if ttl is None or now - entry.at < ttl else "its cached result has expired"


def finish_leader(
    journal: EventJournal, wait: TaskWaitRow, output: str | None = None, attempt: int = 0, files: str | None = None
) -> None:
    """Store the output of a finished task in the result cache, if it was the task chosen to compute that cache entry.

    Without an output, the entry is deleted, so that the next task waiting for the same key computes it instead.
    """
    if not wait.has_progress or (condition := load_only_condition(wait, CacheCondition)).progress.counted != "executed":
        return
    result = journal.rows.results.get_one(condition.key)
    if result is None or result.ticket != wait.ticket or result.output is not None:
        return
    attempts = () if attempt == 1 else journal.tx.tasks.list_attempts(TaskRef(wait.run, wait.n))
    lost = sum(
        item.cause == FailureCause.LOST and item.started_at is not None and item.ended_at >= wait.at
        for item in attempts
    )
    journal.cache_stats[wait.project].update(lost=lost, failed=output is None)
    journal.changed_keys.add((CACHE_TOPIC, result.key))
    if output is None or result.is_invalidated:
        journal.rows.results.delete([result.key])
    else:
        due_at = None if condition.ttl is None else journal.now + max(condition.ttl, _MIN_RETENTION)
        computed = result._replace(output=output, attempt=attempt, files=files, at=journal.now, due_at=due_at)
        journal.rows.results.put(computed._replace(used_at=journal.now, holder_run=wait.run))


class ResultUse(NamedTuple):
    """A cache hit. `task_id` is that of the task's key, and `is_new` says that the statistics lack its lookup."""

    key: str
    ticket: str
    task_id: str
    is_new: bool


def record_uses(journal: EventJournal, run: RunId, project: str, uses: Sequence[ResultUse]) -> None:
    """Count the hits of a run, and let their results outlive the earlier runs."""
    new_count = sum(use.is_new for use in uses)
    journal.cache_stats[project].update(lookups=new_count, hits=new_count)
    journal.rows.mark_results_used(run, [use[:3] for use in uses], journal.now)


def replace_result_files(journal: EventJournal, run: RunId, key: str, ticket: str, files: str | None) -> None:
    """Give a cached result the files that a run has created again. Without any, the result no longer holds."""
    if (result := journal.rows.results.get_one(key)) is not None and result.ticket == ticket and result.output:
        if files is None:
            journal.rows.results.delete([key])
        else:
            journal.rows.results.put(result._replace(files=files, used_at=journal.now, holder_run=run))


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
