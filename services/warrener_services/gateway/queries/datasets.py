"""Views of data sets: their versions, their lineage, and the workflows that produce and consume them."""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Sequence
from itertools import islice
from typing import Any

from warrener.api.base import MAX_PAGE_SIZE
from warrener.api.datasets_and_events import (
    DatasetDetailView,
    DatasetVersionView,
    DatasetView,
    LineageDirection,
    WaitingTaskView,
)
from warrener.core.errors import NotFoundError
from warrener.formats.json_utils import Json
from warrener.formats.validation_messages import suggest_name
from warrener.model.dataset_partitions import matches_partition
from warrener.model.ids import TaskRef
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.queries.events import EventQueries
from warrener_services.control_plane.db.rows.events import ANY_KEY, DatasetRow, DatasetVersionRow
from warrener_services.control_plane.events.datasets import get_version_path
from warrener_services.control_plane.events.topics import format_topic, get_display_name, split_data_path

MAX_LINEAGE_VERSIONS = 500
MAX_LINEAGE_LINKS = 5_000
"""The maximum number of links between versions, and of reads that lead to no version, that one lineage examines."""
_MAX_LISTED_RUNS = 20


def build_version_view(row: DatasetVersionRow, **extra: Json) -> DatasetVersionView:
    """Build the API view of a data set version."""
    return DatasetVersionView.from_row(row, dataset=get_version_path(row), **extra)


def build_dataset_view(row: DatasetRow) -> DatasetView:
    """Build the API view of a data set."""
    return DatasetView.from_row(row, dataset=get_display_name(row.topic))


def list_dataset_views(rows: EventQueries, project: str, after: str, limit: int) -> list[DatasetView]:
    """List a project's data sets whose names follow `after`, each with its newest version."""
    views = []
    for row in rows.datasets.find(limit, after=format_topic("data", project, after), project=project):
        latest = next(map(build_version_view, rows.versions.find(1, backwards=True, topic=row.topic)), None)
        views.append(build_dataset_view(row).model_copy(update={"latest": latest}))
    return views


def list_waiting_tasks(tx: Transaction, topic: str, partition: str) -> list[WaitingTaskView]:
    """Return some of the tasks that are waiting for a data set, or for one partition of it, oldest first."""
    keys: list[dict[str, Any]] = [{"key": key} for key in (partition, ANY_KEY)] if partition else [{}]
    names = {row.wait for key in keys for row in tx.events.interests.find(_MAX_LISTED_RUNS, topic=topic, **key)}
    found = sorted(wait for wait in tx.events.waits.get(names).values() if wait.is_open)
    by_task = ((TaskRef(wait.run, n), wait) for wait in found for n in wait.task_numbers)
    waits = dict(islice(by_task, len(keys) * _MAX_LISTED_RUNS))
    views = [
        WaitingTaskView(run=ref.run, task=row.name, since=waits[ref].at) for ref, row in tx.tasks.load(waits).items()
    ]
    return sorted(views, key=lambda view: (view.since, view.run, view.task))


def get_version(rows: EventQueries, project: str, path: str, version: int | None) -> DatasetVersionRow:
    """Return a version of a data set partition, by default the latest. Raise `NotFoundError` if it does not exist."""
    name, partition = split_data_path(project, path)
    for row in rows.versions.find(
        1, backwards=True, topic=name, partition=partition, **({} if version is None else {"version": version})
    ):
        return row
    suffix = "" if version is None else f" {version}"
    raise NotFoundError(
        f"{path} has no version{suffix}; `warrener data show {get_display_name(name)}` lists the existing versions"
    )


def build_dataset_detail(
    rows: EventQueries, project: str, path: str, versions: Sequence[DatasetVersionRow]
) -> DatasetDetailView:
    """Build the detail view of a data set, with the given versions and the workflows that produce and use it.

    Raise `NotFoundError` if the data set does not exist and no workflow or event source refers to it.
    """
    name, partition = split_data_path(project, path)
    row = rows.datasets.get_one(name)
    links = rows.links.find(MAX_PAGE_SIZE, topic=name)
    if row is None and not links:
        hint = suggest_name(
            get_display_name(name), [get_display_name(item.topic) for item in rows.datasets.find(300, project=project)]
        )
        raise NotFoundError(
            f"the project {project} has no data set {get_display_name(name)}{hint or '; `warrener data` lists them'}"
        )
    triggers = rows.consumers.list_where_in("name", (item.name for item in links if item.role == "consumes"))
    fitting = (
        item
        for item in triggers
        if not partition or any(matches_partition(related, path) for related in json.loads(item.rule)["datasets"])
    )
    return DatasetDetailView(
        **dict(build_dataset_view(row or DatasetRow(name, project))),
        newest=[
            build_version_view(
                item, consumed_by=[related.run for related in rows.reads.find(_MAX_LISTED_RUNS, offset=item.offset)]
            )
            for item in versions
        ],
        produced_by=[
            "source " * item.name.startswith("source:") + get_display_name(item.name)
            for item in links
            if item.role == "produces"
        ],
        starts=[get_display_name(item.name) for item in fitting],
        awaited_by=[get_display_name(item.name) for item in links if item.role == "awaits"],
    )


def get_lineage(
    rows: EventQueries, start: DatasetVersionRow, direction: LineageDirection
) -> tuple[list[DatasetVersionView], bool]:
    """Return a data set version and the versions that it derives from (upstream) or that derive from it.

    The nearest versions come first, and each distance takes one query. The second result says whether the list was
    truncated.
    """
    found = {start.offset: start}
    sources = defaultdict[int, list[int]](list)
    level = [start.offset]
    remaining_links = MAX_LINEAGE_LINKS
    is_truncated = False
    while level and not is_truncated:
        links = rows.list_lineage_links(level, remaining_links + 1, is_upstream=direction == "upstream")
        remaining_links -= len(links)
        level = []
        is_truncated = remaining_links < 0
        for offset, other in links:
            if other is None:
                continue
            if other.offset not in found:
                if len(found) == MAX_LINEAGE_VERSIONS:
                    is_truncated = True
                    continue
                found[other.offset] = other
                level.append(other.offset)
            sources[max(offset, other.offset)].append(min(offset, other.offset))
    return [build_version_view(item, sources=sources[item.offset]) for item in found.values()], is_truncated
