"""Data sets for people: their versions, the workflows around them, and which version was made from which."""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from datetime import datetime

from warrener.api.base import LIMIT
from warrener.api.data import DatasetDetail, DatasetView, Lineage, PartitionView
from warrener.core.errors import NotFound
from warrener.core.json_utils import Json
from warrener.core.validation import meant
from warrener.db.rows.events import DatasetRow, DispatchRows, VersionRow
from warrener.events.datasets import path_of
from warrener.events.topics import name_in, place_of
from warrener.scheduling.partitions import fits

MOST_LINEAGE = 500
_RUNS_SHOWN = 20


def version_view(row: VersionRow, **more: Json) -> PartitionView:
    """Return a version for clients."""
    return PartitionView(**{**row._asdict(), "dataset": path_of(row), "checks": json.loads(row.checks), **more})


def dataset_view(row: DatasetRow, now: datetime) -> DatasetView:
    """Return a data set for clients."""
    is_stale = row.fresh_s is not None and (row.due_at is None or row.due_at <= now)
    return DatasetView(**row._asdict(), dataset=name_in(row.topic), is_stale=is_stale)


def known_version(rows: DispatchRows, project: str, path: str, version: int | None) -> VersionRow:
    """Return a version of a partition, by default the newest; raises NotFound."""
    name, partition = place_of(project, path)
    for row in rows.versions.find(
        1, backwards=True, topic=name, partition=partition, **({} if version is None else {"version": version})
    ):
        return row
    which = "" if version is None else f" {version}"
    raise NotFound(f"{path} has no version{which}; `warrener datasets show {name_in(name)}` lists those that there are")


def detail(rows: DispatchRows, project: str, path: str, versions: Sequence[VersionRow], now: datetime) -> DatasetDetail:
    """Return a data set with some versions; raises NotFound if nothing has ever named it."""
    name, partition = place_of(project, path)
    row, links = rows.datasets.one(name), rows.links.find(LIMIT, topic=name)
    if row is None and not links:
        near = meant(name_in(name), [name_in(one.topic) for one in rows.datasets.find(300, project=project)])
        raise NotFound(
            f"the project {project} has no data set {name_in(name)}{near or '; `warrener datasets` lists them'}"
        )
    triggers = rows.consumers.among("name", (one.name for one in links if one.role == "consumes"))
    fitting = (
        one for one in triggers if not partition or any(fits(its, path) for its in json.loads(one.rule)["datasets"])
    )
    return DatasetDetail(
        **dict(dataset_view(row or DatasetRow(name, project), now)),
        newest=[
            version_view(one, taken_by=[its.run for its in rows.reads.find(_RUNS_SHOWN, offset=one.offset)])
            for one in versions
        ],
        produced_by=[
            "source " * one.name.startswith("source:") + name_in(one.name) for one in links if one.role == "produces"
        ],
        starts=[name_in(one.name) for one in fitting],
        awaited_by=[name_in(one.name) for one in links if one.role == "awaits"],
    )


def lineage(rows: DispatchRows, start: VersionRow, direction: Lineage) -> tuple[list[PartitionView], bool]:
    """Return a version and those before or behind it, the nearest first; and whether there are more."""
    found, sources = [start], {start.offset: list[int]()}
    for version in found:
        for other in (_made_from if direction == "upstream" else _made_of)(rows, version):
            if other.offset not in sources:
                if len(found) == MOST_LINEAGE:
                    return [version_view(one, sources=sources[one.offset]) for one in found], True
                found.append(other)
            sources.setdefault(other.offset, [])
            sources[max(version.offset, other.offset)].append(min(version.offset, other.offset))
    return [version_view(one, sources=sources[one.offset]) for one in found], False


def _made_from(rows: DispatchRows, version: VersionRow) -> Sequence[VersionRow]:
    reads = rows.reads.find(MOST_LINEAGE, run=version.root) if version.root else ()
    return rows.versions.among("offset", (one.offset for one in reads if one.since < version.offset))


def _made_of(rows: DispatchRows, version: VersionRow) -> Iterable[VersionRow]:
    reads = rows.reads.find(MOST_LINEAGE, offset=version.offset)
    return (one for read in reads for one in rows.versions.find(MOST_LINEAGE, after=read.since, root=read.run))
