"""The list of datasets, and the page of a dataset or partition with the lineage of one version."""

from __future__ import annotations

from typing import Annotated, Any

from fastapi import APIRouter, Request, Response

from warrener.api.datasets_and_events import DatasetDetailView, DatasetListQuery, DatasetQuery, PathText
from warrener.core.errors import NotFoundError
from warrener.formats.field_types import Count, SanitizeForStorage, SequenceNumber
from warrener_services.gateway.kinds import datasets
from warrener_services.gateway.kinds.base import KindRequest
from warrener_services.gateway.queries.runs import load_run_views
from warrener_services.gateway.request_errors import parse_query
from warrener_services.gateway.routes.dependencies import GatewayDep, ProjectDep
from warrener_services.gateway.web.charts.lineage import build_lineage
from warrener_services.gateway.web.rendering import render

router = APIRouter(prefix="/datasets")

_PAGE_SIZE = 50
_LISTED_VERSIONS = 20


@router.get("")
async def show_datasets(
    request: Request, project: ProjectDep, gateway: GatewayDep, after: Annotated[str, SanitizeForStorage] = ""
) -> Response:
    """Show a page of datasets, each with its latest version and what made it."""
    query = parse_query(DatasetListQuery, {"after": after, "limit": _PAGE_SIZE + 1})
    found = await datasets.list_datasets(KindRequest(gateway, project=project), query)
    ids = {dataset.latest.run for dataset in found if dataset.latest and dataset.latest.run}
    return render(
        request,
        "datasets.html",
        project=project,
        datasets=found[:_PAGE_SIZE],
        has_more=len(found) > _PAGE_SIZE,
        is_first_page=not after,
        runs=await gateway.read(lambda tx: load_run_views(tx, ids)),
    )


@router.get("/{path:path}")
async def show_dataset(
    request: Request,
    path: PathText,
    project: ProjectDep,
    gateway: GatewayDep,
    *,
    version: Count | None = None,
    before: SequenceNumber | None = None,
) -> Response:
    """Show one version of a dataset or partition, by default the latest, above the versions of the whole dataset."""
    name = path.partition("/")[0]

    async def get_dataset(path: str, **query: Any) -> DatasetDetailView:
        return await datasets.get_dataset(KindRequest(gateway, path, project=project), DatasetQuery(**query))

    try:
        listing = await get_dataset(name, before=before, limit=_LISTED_VERSIONS + 1)
    except NotFoundError:  # A task can wait for a dataset that nothing has mentioned yet.
        return render(request, "dataset.html", project=project, path=path, name=name, dataset=None)
    dataset = await get_dataset(path, version=version, lineage="upstream", limit=1)
    selected = next(iter(dataset.newest), None)
    lineage = None
    if selected is not None:
        derived = await get_dataset(selected.dataset, version=selected.version, lineage="downstream", limit=1)
        lineage = build_lineage(selected, dataset.lineage, derived.lineage)
    ids = {item.run for item in (*listing.newest, *dataset.newest) if item.run} | {task.run for task in dataset.waiting}
    ids |= {node.run for node in lineage.nodes if node.run} if lineage else set()
    return render(
        request,
        "dataset.html",
        project=project,
        path=path,
        name=name,
        dataset=dataset,
        selected=selected,
        lineage=lineage,
        versions=listing.newest[:_LISTED_VERSIONS],
        has_more=len(listing.newest) > _LISTED_VERSIONS,
        is_first_page=before is None,
        version=version,
        runs=await gateway.read(lambda tx: load_run_views(tx, ids)),
    )
