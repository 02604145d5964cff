"""Routes for data sets and their versions."""

from __future__ import annotations

from typing import Annotated

from fastapi import Query

from warrener.api.base import MAX_PAGE_SIZE
from warrener.api.datasets_and_events import (
    DatasetAnnouncementBatchRequest,
    DatasetDetailView,
    DatasetVersionView,
    DatasetView,
    LineageDirection,
    PathText,
)
from warrener.core.field_types import Count, SanitizeForStorage, SequenceNumber
from warrener.db.base import Transaction
from warrener.db.rows.events import DatasetVersionRow
from warrener.events import datasets as versions
from warrener.events.journal import EventJournal
from warrener.events.topics import split_data_path
from warrener_services.gateway.queries.datasets import (
    build_dataset_detail,
    build_version_view,
    get_lineage,
    get_version,
    list_dataset_views,
    list_waiting_tasks,
)
from warrener_services.gateway.queries.runs import find_project_run
from warrener_services.gateway.routes.dependencies import GatewayDep, ProjectDep, create_router

router = create_router(tags=["datasets"])


@router.post("/announcements", summary="Announce data set versions")
async def announce(
    request: DatasetAnnouncementBatchRequest, project: ProjectDep, gateway: GatewayDep
) -> list[DatasetVersionView]:
    """Record new versions of data sets. The response is sent once they are committed."""

    def write(journal: EventJournal) -> list[DatasetVersionRow]:
        root = find_project_run(journal.tx, project, request.run)
        items = [versions.DatasetAnnouncement(by=request.by, root=root, **dict(item)) for item in request.announcements]
        return versions.announce(journal, project, items)

    return [build_version_view(row) for row in await gateway.write_journal(write)]


@router.get("/datasets", summary="List data sets")
async def list_datasets(
    project: ProjectDep,
    gateway: GatewayDep,
    after: Annotated[str, SanitizeForStorage] = "",
    limit: Annotated[int, Query(ge=1, le=MAX_PAGE_SIZE)] = MAX_PAGE_SIZE,
) -> list[DatasetView]:
    """List one page of a project's data sets, ordered by name and starting after the name `after`."""
    return await gateway.read(lambda tx: list_dataset_views(tx.events, project, after, limit))


@router.get("/dataset", summary="Get a data set or partition")
async def get_dataset(
    path: PathText,
    project: ProjectDep,
    gateway: GatewayDep,
    *,
    version: Count | None = None,
    lineage: LineageDirection | None = None,
    before: SequenceNumber | None = None,
    limit: Annotated[int, Query(ge=1, le=MAX_PAGE_SIZE)] = 20,
) -> DatasetDetailView:
    """Return a data set or partition with its latest versions, and the workflows that a new version would start.

    Use `before` to get the versions before an offset, and `lineage` to include upstream or downstream versions.
    """

    def read(tx: Transaction) -> DatasetDetailView:
        rows = tx.events
        (name, partition) = split_data_path(project, path)
        found = rows.versions.find(
            limit, after=before, backwards=True, topic=name, **({"partition": partition} if partition else {})
        )
        found = found if version is None else [get_version(rows, project, path, version)]
        related, truncated = get_lineage(rows, found[0], lineage) if lineage and found else ([], False)
        view = build_dataset_detail(rows, project, path, found)
        return view.model_copy(
            update={"lineage": related, "truncated": truncated, "waiting": list_waiting_tasks(tx, name, partition)}
        )

    return await gateway.read(read)
