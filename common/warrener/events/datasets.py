"""Data set announcements, checks, retractions and freshness. Each change of a version is a journal entry."""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Mapping, Sequence
from datetime import timedelta
from typing import NamedTuple

from warrener.core.event_outcomes import EventDeliveryOutcome
from warrener.core.ids import RunId
from warrener.core.json_utils import Json, dump_json
from warrener.core.timezones import format_timestamp
from warrener.db.queries.events import EventQueries
from warrener.db.rows.events import DatasetRow, DatasetVersionRow
from warrener.events.journal import (
    MAX_SUBSCRIPTIONS,
    EventJournal,
    append_subscription_events,
    find_derived_results,
    invalidate_results,
    parse_event_filter,
)
from warrener.events.topics import get_display_name, split_data_path
from warrener.scheduling.alerts import Alert, AlertKind, Severity
from warrener.scheduling.dataset_partitions import DatasetVersionState, derive_version_state, rank_version_state
from warrener.scheduling.retries import format_duration

_MAX_SCANNED_VERSIONS = 1_000


class DatasetAnnouncement(NamedTuple):
    """A notice that a new version of the data set partition `dataset` exists.

    A later announcement with the same `key` is a duplicate.
    """

    dataset: str
    by: str
    digest: str = ""
    uri: str = ""
    checks: Mapping[str, str] = {}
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
    found, added = [], []
    for announcement, partition in zip(announcements, partitions, strict=True):
        if announcement.key is None or (*partition, announcement.key) not in known:
            previous = newest.get(partition)
            row = DatasetVersionRow(
                journal.offset + 1,
                *partition,
                previous.version + 1 if previous else 1,
                derive_version_state(announcement.checks),
                dump_json(announcement.checks),
                0,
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
            newest[partition] = known[*partition, announcement.key] = _publish_version(
                journal, project, row, previous, announcement.by
            )
            added.append(newest[partition])
        found.append(known[*partition, announcement.key])
    _save_versions(journal, project, added, are_new=True)
    return found


def record_checks(
    journal: EventJournal, project: str, version: DatasetVersionRow, results: Mapping[str, str], actor: str
) -> DatasetVersionRow:
    """Add data quality check results to a data set version. They replace earlier results with the same names."""
    checks = {**json.loads(version.checks), **results}
    return _update_version(
        journal, project, version, version._replace(state=derive_version_state(checks), checks=dump_json(checks)), actor
    )


def retract_version(
    journal: EventJournal, project: str, version: DatasetVersionRow, actor: str, reason: str
) -> DatasetVersionRow:
    """Mark a data set version as retracted, so that it is never used again, and return the updated version."""
    if version.state == DatasetVersionState.RETRACTED:
        return version
    message = f"by {actor} at {format_timestamp(journal.now)}{': ' * bool(reason)}{reason}"
    return _update_version(
        journal, project, version, version._replace(state=DatasetVersionState.RETRACTED, reason=message), actor
    )


def _update_version(
    journal: EventJournal, project: str, before: DatasetVersionRow, row: DatasetVersionRow, actor: str
) -> DatasetVersionRow:
    if row != before:
        row = _publish_version(journal, project, row, before, actor)
        _save_versions(journal, project, [row], are_new=False)
        if not rank_version_state(row.state):
            invalidate_results(journal, find_derived_results(journal, row))
            _recompute_freshness(journal, row.topic)
        elif not rank_version_state(before.state):
            _replay_version(journal.rows, row)
    return row


def _recompute_freshness(journal: EventJournal, name: str) -> None:
    """Recompute a data set's age from its newest version that is still usable."""
    last = journal.rows.versions.find(_MAX_SCANNED_VERSIONS, backwards=True, topic=name)
    row = journal.rows.datasets.get([name])[name]
    newest_at = next((version.at for version in last if rank_version_state(version.state)), None)
    due_at = row.due_at and (newest_at or last[-1].at) + timedelta(seconds=row.fresh_s or 0)
    journal.rows.datasets.put(row._replace(newest_at=newest_at, due_at=due_at))


def _replay_version(rows: EventQueries, version: DatasetVersionRow) -> None:
    """Deliver a data set version again to the triggers that skipped it while a failed quality check blocked it.

    Nothing is delivered if the partition has a newer version.
    """
    if rows.versions.count(1, after=version.offset, topic=version.topic, partition=version.partition):
        return
    entries = rows.entries.find(
        _MAX_SCANNED_VERSIONS, after=version.offset - 1, topic=version.topic, key=version.partition
    )
    offsets = (item.offset for item in entries if json.loads(item.body)["value"]["offset"] == version.offset)
    missed = rows.deliveries.list_where_in("offset", offsets, outcome=EventDeliveryOutcome.WITHDRAWN)
    rows.deliveries.put(*(item._replace(outcome=EventDeliveryOutcome.REPLAYED) for item in missed))


def _publish_version(
    journal: EventJournal, project: str, row: DatasetVersionRow, before: DatasetVersionRow | None, actor: str
) -> DatasetVersionRow:
    """Write a data set version's state to the event journal, and raise or resolve the alert about its failed checks.

    This notifies triggers and waiting tasks. A trigger processes the version when it first reaches the quality that the
    trigger requires.
    """
    reached = max(row.reached, rank_version_state(row.state))
    body = {"value": serialize_version(row), "state": row.state, "by": actor, "from": row.reached, "to": reached}
    journal.append(row.topic, row.partition, dump_json(body))
    journal.changed_keys.add((row.topic, row.partition))
    if (failed_checks := _list_failed_checks(row)) or (before is not None and _list_failed_checks(before)):
        is_blocked = row.state == DatasetVersionState.BLOCKED
        message = (
            f"has failed {', '.join(failed_checks)}{', and is blocked' * is_blocked}"
            if failed_checks
            else f"is {row.state}"
        )
        journal.add_alert(
            Alert(
                AlertKind.DATA_CHECK,
                f"{project}/{get_version_path(row)}",
                f"Version {row.version} of {get_version_path(row)} {message}.",
                None if is_blocked else Severity.WARNING,
                resolved=not failed_checks,
                project=project,
                suggested_command=f"warrener data show {get_version_path(row)} --project {project}",
            )
        )
    return row._replace(reached=reached)


def _list_failed_checks(row: DatasetVersionRow) -> list[str]:
    checks = {} if row.state == DatasetVersionState.RETRACTED else json.loads(row.checks)
    return [name for name, result in checks.items() if result != "passed"]


def _save_versions(
    journal: EventJournal, project: str, versions: Sequence[DatasetVersionRow], *, are_new: bool
) -> None:
    journal.rows.versions.put(*versions)
    by_topic = defaultdict(list)
    for row in versions:
        by_topic[row.topic].append(row)
    datasets = journal.rows.datasets.get(by_topic)
    for name, rows in by_topic.items():
        old = datasets.get(name) or DatasetRow(name, project)
        usable = [row.at for row in rows if rank_version_state(row.state)]
        newest_at = max(filter(None, (*usable, old.newest_at)), default=None)
        datasets[name] = update_freshness(
            journal, old, old._replace(versions=old.versions + are_new * len(rows), newest_at=newest_at)
        )
    journal.rows.datasets.put(*datasets.values())
    for subscription in journal.rows.subscriptions.find(MAX_SUBSCRIPTIONS, project=project):
        matches, at = parse_event_filter(subscription.rule).matches, journal.now.isoformat()
        matching = (
            row for row in versions if matches(topics="data", datasets=get_display_name(row.topic), states=row.state)
        )
        events = (
            {"topic": "data", **serialize_version(row), "state": row.state, "run": row.run, "at": at}
            for row in matching
        )
        append_subscription_events(journal, subscription.name, [*map(dump_json, events)])


def update_freshness(journal: EventJournal, old: DatasetRow, row: DatasetRow) -> DatasetRow:
    """Return a data set's row with an updated time at which it becomes stale, and resolve its staleness alert.

    The row is returned unchanged unless its newest version or its `max_age` differs from that in `old`.
    """
    if (old.newest_at, old.fresh_s) == (row.newest_at, row.fresh_s):
        return row
    since = row.newest_at or journal.now
    due_at = None if row.fresh_s is None else since + timedelta(seconds=row.fresh_s)
    if old.fresh_s is not None and old.due_at is None:
        if due_at is not None and due_at <= journal.now:
            return row._replace(due_at=None)  # It is still stale, and its alert stays open.
        journal.add_alert(_build_stale_alert(row, "is no longer stale", resolved=True))
    return row._replace(due_at=due_at)


def alert_stale_datasets(journal: EventJournal, limit: int) -> None:
    """Raise one alert for each data set that has become stale."""
    stale = journal.rows.datasets.list_due(journal.now, limit)
    for row in stale:
        last = f"the last one arrived at {format_timestamp(row.newest_at)}" if row.newest_at else "it has none"
        journal.add_alert(
            _build_stale_alert(row, f"has had no usable version for {format_duration(row.fresh_s or 0)}; {last}")
        )
    journal.rows.datasets.put(*(row._replace(due_at=None) for row in stale))


def _build_stale_alert(row: DatasetRow, message: str, *, resolved: bool = False) -> Alert:
    name = get_display_name(row.topic)
    return Alert(
        AlertKind.DATA_STALE,
        f"{row.project}/{name}",
        f"The data set {name} {message}.",
        resolved=resolved,
        project=row.project,
        suggested_command=f"warrener data show {name} --project {row.project}",
    )
