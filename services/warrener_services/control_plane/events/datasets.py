"""Data set announcements. Each creates a version of a partition, and a journal entry."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple

from warrener.formats.json_utils import Json, dump_json
from warrener.model.dataset_partitions import DATA_EVENT_STATE
from warrener.model.ids import RunId
from warrener_services.control_plane.db.rows.events import DatasetRow, DatasetVersionRow
from warrener_services.control_plane.events.journal import (
    MAX_SUBSCRIPTIONS,
    EventJournal,
    append_subscription_events,
    parse_event_filter,
)
from warrener_services.control_plane.events.topics import get_display_name, split_data_path


class DatasetAnnouncement(NamedTuple):
    """A notice that a new version of the data set partition `dataset` exists.

    A later announcement with the same `key` is a duplicate.
    """

    dataset: str
    by: str
    digest: str = ""
    uri: str = ""
    key: str | None = None
    run: RunId | None = None
    root: RunId | None = None
    task: str | None = None
    attempt: int | None = None


def get_version_path(version: DatasetVersionRow) -> str:
    """Return the path of a version, which consists of its data set and its partition."""
    return f"{get_display_name(version.topic)}/{version.partition}".removesuffix("/")


def serialize_version(version: DatasetVersionRow) -> dict[str, Json]:
    """Return a data set version as the JSON object that workflow expressions can read."""
    segments = version.partition.split("/") if version.partition else []
    fields = {name: getattr(version, name) for name in ("partition", "version", "digest", "uri", "offset")}
    return {"dataset": get_display_name(version.topic), "segments": segments, **fields}


def announce(
    journal: EventJournal, project: str, announcements: Sequence[DatasetAnnouncement]
) -> list[DatasetVersionRow]:
    """Record a new data set version for each announcement, and return the versions.

    For a duplicate announcement, the version that was recorded earlier is returned.
    """
    partitions = [split_data_path(project, announcement.dataset) for announcement in announcements]
    newest = journal.rows.get_latest_versions(partitions)
    earlier = journal.rows.versions.list_where_in(
        "key", (announcement.key for announcement in announcements if announcement.key)
    )
    known = {(row.topic, row.partition, row.key): row for row in earlier}
    found = []
    added = []
    for announcement, partition in zip(announcements, partitions, strict=True):
        if announcement.key is None or (*partition, announcement.key) not in known:
            previous = newest.get(partition)
            row = DatasetVersionRow(
                journal.offset + 1,
                *partition,
                previous.version + 1 if previous else 1,
                announcement.digest,
                announcement.uri,
                announcement.by,
                journal.now,
                announcement.key,
                announcement.run,
                announcement.root,
                announcement.task,
                announcement.attempt,
            )
            _append_entry(journal, row)
            newest[partition] = row
            known[*partition, announcement.key] = row
            added.append(row)
        found.append(known[*partition, announcement.key])
    _save_versions(journal, project, added)
    _notify_subscriptions(journal, project, added)
    return found


def _append_entry(journal: EventJournal, version: DatasetVersionRow) -> None:
    """Write a new version to the event journal, which notifies triggers and waiting tasks."""
    journal.append(version.topic, version.partition, dump_json({"value": serialize_version(version)}))
    journal.changed_keys.add((version.topic, version.partition))


def _save_versions(journal: EventJournal, project: str, versions: Sequence[DatasetVersionRow]) -> None:
    journal.rows.versions.put(*versions)
    counts = Counter(row.topic for row in versions)
    datasets = journal.rows.datasets.get(counts)
    for topic, count in counts.items():
        earlier_count = datasets[topic].versions if topic in datasets else 0
        datasets[topic] = DatasetRow(topic, project, earlier_count + count, journal.now)
    journal.rows.datasets.put(*datasets.values())


def _notify_subscriptions(journal: EventJournal, project: str, versions: Sequence[DatasetVersionRow]) -> None:
    at = journal.now.isoformat()
    for subscription in journal.rows.subscriptions.find(MAX_SUBSCRIPTIONS, project=project):
        event_filter = parse_event_filter(subscription.rule)
        events = [
            dump_json({"topic": "data", **serialize_version(row), "state": DATA_EVENT_STATE, "run": row.run, "at": at})
            for row in versions
            if event_filter.matches(topics="data", datasets=get_display_name(row.topic), states=DATA_EVENT_STATE)
        ]
        append_subscription_events(journal, subscription.name, events)
