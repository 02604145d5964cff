"""Data sets and their versions. `routes/events.py` receives new versions."""

from __future__ import annotations

from warrener.api.datasets_and_events import (
    DatasetDetailView,
    DatasetListQuery,
    DatasetQuery,
    DatasetView,
)
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.events.topics import split_data_path
from warrener_services.gateway.kinds.base import KindRequest, handles
from warrener_services.gateway.queries.datasets import (
    build_dataset_detail,
    get_lineage,
    get_version,
    list_dataset_views,
    list_waiting_tasks,
)


@handles("list", "dataset")
async def list_datasets(request: KindRequest, query: DatasetListQuery) -> list[DatasetView]:
    """List one page of a project's data sets, ordered by name and starting after the name `after`."""
    return await request.gateway.read(
        lambda tx: list_dataset_views(tx.events, request.project, query.after, query.limit)
    )


@handles("get", "dataset")
async def get_dataset(request: KindRequest, query: DatasetQuery) -> DatasetDetailView:
    """Return a data set or partition with its latest versions, and the workflows that a new version would start."""
    project = request.project
    path = request.name
    lineage = query.lineage

    def read(tx: Transaction) -> DatasetDetailView:
        rows = tx.events
        (name, partition) = split_data_path(project, path)
        found = rows.versions.find(
            query.limit,
            after=query.before,
            backwards=True,
            topic=name,
            **({"partition": partition} if partition else {}),
        )
        found = found if query.version is None else [get_version(rows, project, path, query.version)]
        related, truncated = get_lineage(rows, found[0], lineage) if lineage and found else ([], False)
        view = build_dataset_detail(rows, project, path, found)
        return view.model_copy(
            update={"lineage": related, "truncated": truncated, "waiting": list_waiting_tasks(tx, name, partition)}
        )

    return await request.gateway.read(read)
