"""The results in the cache: the end of a lead, and invalidation."""

from __future__ import annotations

import json
from collections.abc import Sequence
from datetime import timedelta

from warrener.core.errors import Cause
from warrener.core.ids import TaskRef
from warrener.core.json_utils import compact
from warrener.db.rows.events import ResultRow, VersionRow, WaitRow
from warrener.events.journal import Journal
from warrener.events.topics import CACHE

_KEPT_AT_LEAST = timedelta(hours=1)
"""Followers get the result that they have waited for, however short its `ttl` is."""


def end_lead(journal: Journal, wait: WaitRow, output: str | None = None, attempt: int = 0) -> None:
    """Keep the result of a wait if it leads its key; without an output, let the next follower lead."""
    if not any(one.get("counted") == "executed" for one in json.loads(wait.progress)):
        return
    (asked,) = json.loads(wait.conditions)
    result = journal.rows.results.one(asked["key"])
    if result is None or result.ticket != wait.ticket or result.output is not None:
        return
    attempts = journal.tx.tasks.attempts(TaskRef(wait.run, wait.n))
    lost = sum(one.cause == Cause.LOST and one.started_at is not None and one.ended_at >= wait.at for one in attempts)
    journal.tallies[wait.project].update(lost=lost, failed=output is None)
    journal.news.add((CACHE, result.key))
    if output is None or result.is_void:
        journal.rows.results.drop([result.key])
    else:
        due_at = journal.now + max(timedelta(seconds=asked["ttl"]), _KEPT_AT_LEAST)
        journal.rows.results.put(result._replace(output=output, attempt=attempt, at=journal.now, due_at=due_at))


def release_lead(journal: Journal, wait: WaitRow) -> WaitRow:
    """Let the next follower lead in place of a blocked leader; return the leader's wait, now counted as waiting."""
    (asked,) = json.loads(wait.conditions)
    result = journal.rows.results.one(asked["key"])
    if result is not None and result.ticket == wait.ticket and result.output is None:
        journal.rows.results.drop([result.key])
        journal.news.add((CACHE, result.key))
    journal.tallies[wait.project].update(executed=-1, waited=1)
    return wait._replace(progress=compact([{"counted": "waited"}]))


def made_from(journal: Journal, version: VersionRow) -> Sequence[ResultRow]:
    """Return the results of the runs that have taken a version."""
    return journal.rows.results.among("root", (one.run for one in journal.rows.reads.among("offset", [version.offset])))


def invalidate(journal: Journal, results: Sequence[ResultRow]) -> int:
    """Drop results, and count them. One that is being computed is dropped at its end, so that no two compute it."""
    journal.rows.results.drop(one.key for one in results if one.output is not None)
    journal.rows.results.put(*(one._replace(is_void=True) for one in results if one.output is None))
    return len(results)
