"""Routes to inspect and invalidate the result cache."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Annotated

from warrener.api.datasets_and_events import (
    AffectedCountResponse,
    InvalidateCacheRequest,
    ResultCacheEntryView,
)
from warrener.formats.field_types import SanitizeForStorage
from warrener.formats.timezones import SECOND
from warrener_services.control_plane.db.rows.results import ResultCacheEntryRow
from warrener_services.control_plane.events.journal import EventJournal, find_derived_results, invalidate_results
from warrener_services.gateway.queries.datasets import get_version
from warrener_services.gateway.routes.dependencies import GatewayDep, ProjectDep, create_router

router = create_router(tags=["cache"])

_BATCH_SIZE = 200


@router.get("/cache/entries", summary="List cache entries")
async def list_cache_entries(
    project: ProjectDep, gateway: GatewayDep, after: Annotated[str, SanitizeForStorage] = ""
) -> list[ResultCacheEntryView]:
    """List one page of a project's cache entries, ordered by key and starting after the key `after`."""
    rows = await gateway.read(lambda tx: tx.events.results.find(_BATCH_SIZE, after=after, project=project))
    return [ResultCacheEntryView.from_row(row, is_done=not row.is_lease) for row in rows]


@router.post("/cache/invalidations", summary="Invalidate cached results")
async def invalidate_cache(
    request: InvalidateCacheRequest, project: ProjectDep, gateway: GatewayDep
) -> AffectedCountResponse:
    """Remove the matching results from the cache, and return their number.

    A result that is still being computed is discarded when its task finishes, and a task that was waiting for it
    computes it again.
    """
    now = gateway.clock.now()
    count = 0

    def matches(row: ResultCacheEntryRow) -> bool:
        is_old = not request.older_than_s or now - row.at >= request.older_than_s * SECOND
        return is_old and row.key.startswith(request.key or "") and request.workflow in (None, row.workflow)

    def invalidate_batch(after: str, journal: EventJournal) -> tuple[int, str | None]:
        if request.dataset is None:
            rows: Sequence[ResultCacheEntryRow] = journal.rows.results.find(_BATCH_SIZE, after=after, project=project)
        else:
            rows = find_derived_results(journal, get_version(journal.rows, project, request.dataset, request.version))
        has_more = request.dataset is None and len(rows) == _BATCH_SIZE
        return invalidate_results(journal, [*filter(matches, rows)]), rows[-1].key if has_more else None

    after: str | None = ""
    while after is not None:
        dropped, after = await gateway.write_journal(partial(invalidate_batch, after))
        count += dropped
    return AffectedCountResponse(count=count)
