"""Data sets: announcements, checks, retractions and freshness. Each is an entry of the journal."""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Mapping, Sequence
from datetime import timedelta
from typing import NamedTuple

from warrener.core.ids import RunId
from warrener.core.json_utils import Json, compact
from warrener.core.timezones import stamp
from warrener.db.rows.events import DatasetRow, DispatchRows, Uptake, VersionRow
from warrener.events.journal import MOST_SUBSCRIPTIONS, Journal, filter_of, keep_events
from warrener.events.result_cache import invalidate, made_from
from warrener.events.topics import name_in, place_of
from warrener.scheduling.alerts import Alert, AlertKind, Severity
from warrener.scheduling.partitions import VersionState, grade, state_by
from warrener.scheduling.retries import duration_text

_LOOKED_BACK = 1_000


class Announcement(NamedTuple):
    """A new version of the partition `dataset`. Another one with the same `key` is a repetition."""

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


def path_of(version: VersionRow) -> str:
    """Return the path of a version: its data set and its partition."""
    return f"{name_in(version.topic)}/{version.partition}".removesuffix("/")


def told(version: VersionRow) -> dict[str, Json]:
    """Return a version as expressions see it."""
    segments = version.partition.split("/") if version.partition else []
    fields = {name: getattr(version, name) for name in ("partition", "version", "digest", "uri", "offset")}
    return {"dataset": name_in(version.topic), "segments": segments, **fields}


def announce(journal: Journal, project: str, announcements: Sequence[Announcement]) -> list[VersionRow]:
    """Add versions, and return them; for a repetition the earlier one."""
    places = [place_of(project, one.dataset) for one in announcements]
    newest = journal.rows.newest(places)
    earlier = journal.rows.versions.among("key", (one.key for one in announcements if one.key))
    known = {(row.topic, row.partition, row.key): row for row in earlier}
    found, added = [], []
    for one, place in zip(announcements, places, strict=True):
        if one.key is None or (*place, one.key) not in known:
            before = newest.get(place)
            row = VersionRow(
                journal.offset + 1, *place, before.version + 1 if before else 1, state_by(one.checks),
                compact(one.checks), 0, one.digest, one.uri, one.by, journal.now, one.key, one.run, one.root, one.task,
                one.attempt,
            )  # fmt: skip
            newest[place] = known[*place, one.key] = _entered(journal, project, row, before, one.by)
            added.append(newest[place])
        found.append(known[*place, one.key])
    _keep(journal, project, added, are_new=True)
    return found


def check(journal: Journal, project: str, version: VersionRow, results: Mapping[str, str], by: str) -> VersionRow:
    """Add the results of checks to a version, in place of earlier ones of their names."""
    checks = {**json.loads(version.checks), **results}
    return _amend(journal, project, version, version._replace(state=state_by(checks), checks=compact(checks)), by)


def retract(journal: Journal, project: str, version: VersionRow, by: str, reason: str) -> VersionRow:
    """Take a version back, for good."""
    if version.state == VersionState.RETRACTED:
        return version
    says = f"by {by} at {stamp(journal.now)}{': ' * bool(reason)}{reason}"
    return _amend(journal, project, version, version._replace(state=VersionState.RETRACTED, reason=says), by)


def _amend(journal: Journal, project: str, before: VersionRow, row: VersionRow, by: str) -> VersionRow:
    if row != before:
        row = _entered(journal, project, row, before, by)
        _keep(journal, project, [row], are_new=False)
        if not grade(row.state):
            invalidate(journal, made_from(journal, row))
            _set_back(journal, row.topic)
        elif not grade(before.state):
            _offer_again(journal.rows, row)
    return row


def _set_back(journal: Journal, name: str) -> None:
    """Let a data set be as old as its newest version that is still usable."""
    last = journal.rows.versions.find(_LOOKED_BACK, backwards=True, topic=name)
    row, newest_at = journal.rows.datasets.get([name])[name], next((one.at for one in last if grade(one.state)), None)
    due_at = row.due_at and (newest_at or last[-1].at) + timedelta(seconds=row.fresh_s or 0)
    journal.rows.datasets.put(row._replace(newest_at=newest_at, due_at=due_at))


def _offer_again(rows: DispatchRows, version: VersionRow) -> None:
    """Replay a version for the consumers that came to it while it was blocked, unless a newer one has replaced it."""
    if rows.versions.count(1, after=version.offset, topic=version.topic, partition=version.partition):
        return
    entries = rows.entries.find(_LOOKED_BACK, after=version.offset - 1, topic=version.topic, key=version.partition)
    its = (one.offset for one in entries if json.loads(one.body)["value"]["offset"] == version.offset)
    missed = rows.uptakes.among("offset", its, outcome=Uptake.WITHDRAWN)
    rows.uptakes.put(*(one._replace(outcome=Uptake.REPLAYED) for one in missed))


def _entered(journal: Journal, project: str, row: VersionRow, before: VersionRow | None, by: str) -> VersionRow:
    """Tell consumers, waits and admins of a version's state. A consumer takes it when it first meets its standard."""
    reached = max(row.reached, grade(row.state))
    body = {"value": told(row), "state": row.state, "by": by, "from": row.reached, "to": reached}
    journal.append(row.topic, row.partition, compact(body))
    journal.news.add((row.topic, row.partition))
    if (wrong := _wrong_checks(row)) or (before is not None and _wrong_checks(before)):
        is_blocked = row.state == VersionState.BLOCKED
        says = f"has failed {', '.join(wrong)}{', and is blocked' * is_blocked}" if wrong else f"is {row.state}"
        journal.alert(
            Alert(
                AlertKind.DATA_CHECK, f"{project}/{path_of(row)}", f"Version {row.version} of {path_of(row)} {says}.",
                None if is_blocked else Severity.WARNING, over=not wrong, project=project,
                look=f"warrener datasets show {path_of(row)} --project {project}",
            )
        )  # fmt: skip
    return row._replace(reached=reached)


def _wrong_checks(row: VersionRow) -> list[str]:
    checks = {} if row.state == VersionState.RETRACTED else json.loads(row.checks)
    return [name for name, result in checks.items() if result != "passed"]


def _keep(journal: Journal, project: str, versions: Sequence[VersionRow], *, are_new: bool) -> None:
    journal.rows.versions.put(*versions)
    by_topic = defaultdict(list)
    for row in versions:
        by_topic[row.topic].append(row)
    datasets = journal.rows.datasets.get(by_topic)
    for name, rows in by_topic.items():
        old = datasets.get(name) or DatasetRow(name, project)
        usable = [row.at for row in rows if grade(row.state)]
        newest_at = max(filter(None, (*usable, old.newest_at)), default=None)
        datasets[name] = refreshed(
            journal, old, old._replace(versions=old.versions + are_new * len(rows), newest_at=newest_at)
        )
    journal.rows.datasets.put(*datasets.values())
    for one in journal.rows.subscriptions.find(MOST_SUBSCRIPTIONS, project=project):
        takes, at = filter_of(one.rule).takes, journal.now.isoformat()
        wanted = (row for row in versions if takes(about="data", datasets=name_in(row.topic), states=row.state))
        events = ({"about": "data", **told(row), "state": row.state, "run": row.run, "at": at} for row in wanted)
        keep_events(journal, one.name, [*map(compact, events)])


def refreshed(journal: Journal, old: DatasetRow, row: DatasetRow) -> DatasetRow:
    """Return a data set with the moment at which it turns stale, after a new version or another `fresh`."""
    if (old.newest_at, old.fresh_s) == (row.newest_at, row.fresh_s):
        return row
    if old.fresh_s is not None and old.due_at is None:
        journal.alert(_staleness(row, "is not stale any more", over=True))
    since = row.newest_at or journal.now
    return row._replace(due_at=None if row.fresh_s is None else since + timedelta(seconds=row.fresh_s))


def tell_stale(journal: Journal, limit: int) -> None:
    """Alert the data sets that have turned stale, each once."""
    stale = journal.rows.datasets.due(journal.now, limit)
    for row in stale:
        last = f"the last came at {stamp(row.newest_at)}" if row.newest_at else "it has none"
        journal.alert(_staleness(row, f"has had no usable version for {duration_text(row.fresh_s or 0)}; {last}"))
    journal.rows.datasets.put(*(row._replace(due_at=None) for row in stale))


def _staleness(row: DatasetRow, says: str, *, over: bool = False) -> Alert:
    name = name_in(row.topic)
    return Alert(
        AlertKind.DATA_STALE, f"{row.project}/{name}", f"The data set {name} {says}.", over=over, project=row.project,
        look=f"warrener datasets show {name} --project {row.project}",
    )  # fmt: skip
