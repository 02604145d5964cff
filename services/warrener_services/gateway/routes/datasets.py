"""Data sets and their versions."""

from __future__ import annotations

import json
from typing import Annotated

from fastapi import APIRouter, Query

from warrener.api.base import LIMIT
from warrener.api.data import (
    AnnouncementsAsked,
    ChecksAsked,
    DatasetDetail,
    DatasetView,
    Lineage,
    PartitionView,
    PathText,
    RetractionAsked,
)
from warrener.core.errors import Conflict
from warrener.core.field_types import Count, Serial, Storable
from warrener.db.base import Transaction
from warrener.db.rows.events import VersionRow
from warrener.events import datasets as versions
from warrener.events.journal import Journal
from warrener.events.topics import place_of, topic
from warrener.scheduling.partitions import VersionState
from warrener.workflow.spec.data import MOST_CHECKS
from warrener_services.gateway.queries import datasets as shown
from warrener_services.gateway.routes.dependencies import TheGateway, TheProject

router = APIRouter(tags=["data"])


@router.post("/announcements", summary="Announce versions of data sets")
async def announce(asked: AnnouncementsAsked, project: TheProject, gateway: TheGateway) -> list[PartitionView]:
    """Answer once they are committed."""
    wanted = [versions.Announcement(by=asked.by, **dict(one)) for one in asked.announcements]
    return [*map(shown.version_view, await gateway.turn(lambda journal: versions.announce(journal, project, wanted)))]


@router.post("/retractions", summary="Retract a version")
async def retract(asked: RetractionAsked, project: TheProject, gateway: TheGateway) -> PartitionView:
    """Let it start no run and meet no wait any more. The runs that have taken it go on, and leave the cache."""

    def write(journal: Journal) -> VersionRow:
        version = shown.known_version(journal.rows, project, asked.dataset, asked.version)
        return versions.retract(journal, project, version, asked.by, asked.reason)

    return shown.version_view(await gateway.turn(write))


@router.post("/checks", summary="Add the results of checks to a version")
async def check_dataset(asked: ChecksAsked, project: TheProject, gateway: TheGateway) -> PartitionView:
    """Block it while one has failed; otherwise it is checked."""

    def write(journal: Journal) -> VersionRow:
        version = shown.known_version(journal.rows, project, asked.dataset, asked.version)
        if version.state == VersionState.RETRACTED:
            raise Conflict(f"version {version.version} of {asked.dataset} is retracted; announce a new one")
        if len({*json.loads(version.checks), *asked.checks}) > MOST_CHECKS:
            raise Conflict(f"a version has at most {MOST_CHECKS} checks")
        return versions.check(journal, project, version, asked.checks, asked.by)

    return shown.version_view(await gateway.turn(write))


@router.get("/datasets", summary="List data sets")
async def datasets(project: TheProject, gateway: TheGateway, after: Annotated[str, Storable] = "") -> list[DatasetView]:
    """List them by their names, behind the name `after`."""
    rows = await gateway.read(
        lambda tx: tx.dispatch.datasets.find(LIMIT, after=topic("data", project, after), project=project)
    )
    return [shown.dataset_view(row, gateway.clock.now()) for row in rows]


@router.get("/dataset", summary="Show a data set, or a partition")
async def dataset(
    path: PathText, project: TheProject, gateway: TheGateway, *, version: Count | None = None,
    lineage: Lineage | None = None, before: Serial | None = None, limit: Annotated[int, Query(ge=1, le=LIMIT)] = 20,
) -> DatasetDetail:  # fmt: skip
    """Show its newest versions before an offset, and the workflows that a version would start."""

    def read(tx: Transaction) -> DatasetDetail:
        rows, (name, partition) = tx.dispatch, place_of(project, path)
        found = rows.versions.find(
            limit, after=before, backwards=True, topic=name, **({"partition": partition} if partition else {})
        )
        found = found if version is None else [shown.known_version(rows, project, path, version)]
        related, is_cut = shown.lineage(rows, found[0], lineage) if lineage and found else ([], False)
        view = shown.detail(rows, project, path, found, gateway.clock.now())
        return view.model_copy(update={"lineage": related, "is_cut": is_cut})

    return await gateway.read(read)
