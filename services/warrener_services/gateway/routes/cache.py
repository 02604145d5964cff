"""The cache of results."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Annotated

from fastapi import APIRouter

from warrener.api.data import Affected, CachedView, CacheStats, InvalidationAsked
from warrener.core.field_types import LARGEST, Storable
from warrener.core.timezones import SECOND
from warrener.db.base import Transaction
from warrener.db.rows.events import ResultRow, TallyRow
from warrener.events import result_cache
from warrener.events.journal import Journal
from warrener_services.gateway.queries.datasets import known_version
from warrener_services.gateway.routes.dependencies import TheGateway, TheProject

router = APIRouter(tags=["cache"])

_AT_ONCE = 200


@router.get("/cache", summary="Return the accounting of the cache")
async def cache_stats(project: TheProject, gateway: TheGateway) -> CacheStats:
    """Count each question once. A follower that comes to lead counts as executed."""

    def read(tx: Transaction) -> CacheStats:
        tally = tx.dispatch.tallies.one(project) or TallyRow(project)
        return CacheStats(**tally._asdict(), keys=tx.dispatch.results.count(LARGEST, project=project))

    return await gateway.read(read)


@router.get("/cache/results", summary="List the keys of the cache")
async def cached(project: TheProject, gateway: TheGateway, after: Annotated[str, Storable] = "") -> list[CachedView]:
    """List them behind the key `after`."""
    rows = await gateway.read(lambda tx: tx.dispatch.results.find(_AT_ONCE, after=after, project=project))
    return [CachedView(**row._asdict(), is_done=row.output is not None) for row in rows]


@router.post("/cache/invalidations", summary="Drop results from the cache")
async def invalidate(asked: InvalidationAsked, project: TheProject, gateway: TheGateway) -> Affected:
    """Drop them. A result that is being computed is dropped at its end, and a follower computes it anew."""
    now, number = gateway.clock.now(), 0

    def is_meant(row: ResultRow) -> bool:
        is_old = not asked.older_than_s or now - row.at >= asked.older_than_s * SECOND
        return is_old and row.key.startswith(asked.key or "") and asked.workflow in (None, row.workflow)

    def some(after: str, journal: Journal) -> tuple[int, str | None]:
        if asked.dataset is None:
            rows: Sequence[ResultRow] = journal.rows.results.find(_AT_ONCE, after=after, project=project)
        else:
            rows = result_cache.made_from(journal, known_version(journal.rows, project, asked.dataset, asked.version))
        has_more = asked.dataset is None and len(rows) == _AT_ONCE
        return result_cache.invalidate(journal, [*filter(is_meant, rows)]), rows[-1].key if has_more else None

    after: str | None = ""
    while after is not None:
        dropped, after = await gateway.turn(partial(some, after))
        number += dropped
    return Affected(number=number)
