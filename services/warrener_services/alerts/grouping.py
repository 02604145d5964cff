"""Deduplicate alerts into incidents, and group incidents into notifications. This module does no I/O.

Alerts are grouped by destination, severity and quiet hours. The first alert of a group waits for a tenth of the
destination's window, because failures rarely come alone, and 10,000 of them should cause only one email. After each
notification, further alerts are collected for a period (the span) and go into the next notification. The span grows as
long as alerts keep arriving.

Critical alerts are sent immediately and start with a span of a few seconds, so that the failure of one host is not
delayed by that of another. A recovery within the same span appears in the same notification as its alert. A
notification that would be due during quiet hours is postponed until they end.

A warning that is resolved before its notification is sent is taken out of it. Errors and critical alerts stay, because
a missed deadline or a database outage still matters after it has ended.

The user of an application is waiting for one result, so the end of each run is sent to them at once and by itself.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from datetime import datetime, timedelta

from pydantic import TypeAdapter

from warrener.formats.json_utils import dump_json
from warrener.model.alerts import OWNER_ALERT_KINDS, Alert, AlertKind, Severity
from warrener.model.run_states import RunState
from warrener_services.alerts.routing import AlertDestination
from warrener_services.control_plane.db.rows.alerts import AlertRow, NotificationRow, ProcessedAlerts

MAX_LISTED_ALERTS = 12
"""The maximum number of alerts that a notification lists in full. Further alerts are only counted."""

URGENT_SPAN = timedelta(seconds=4)
_SPAN_GROWTH_FACTOR = 2
_TEST_GROUP_PREFIX = "test:"
USER_GROUP_PREFIX = "user:"
"""Starts the group key of an email to the user of an application."""
_MAX_SPAN_WINDOWS = 12


@dataclass(frozen=True, slots=True)
class UserNotice:
    """What the user of an application is told when their run has ended.

    Attributes:
        address: The user's email address.
        title: The title of the application.
        state: The state in which the run has ended.
        error: Why the run has failed, as its page says it.
        url: The page with the results. It is empty if the web UI has no lasting address.
    """

    address: str
    title: str
    state: RunState
    error: str
    url: str


@dataclass(frozen=True, slots=True)
class RunReport:
    """What a notification says about the run that an alert concerns. All text is sanitized.

    `url` is the address of the task's or the run's page. It is empty if the web UI has no lasting address.
    A report on a host or a worker has only the number of runs that had tasks there, and the first of them.
    """

    run: str
    workflow: str
    logical_time: str | None
    failed_task: str = ""
    error: str = ""
    excerpt: str = ""
    params: dict[str, str] = field(default_factory=dict)
    url: str = ""
    affected: list[RunReport] = field(default_factory=list)
    affected_count: int = 0
    user_notice: UserNotice | None = None


@dataclass(frozen=True, slots=True)
class IncidentChange:
    """The start or the end of an incident, which is a problem that one or more identical alerts report."""

    row: AlertRow
    resolved: bool
    report: RunReport | None = None


@dataclass(slots=True)
class IncidentDigest:
    """The content of a notification: the IDs of the first incidents that started or ended, and counts by kind."""

    raised: list[int] = field(default_factory=list)
    resolved: list[int] = field(default_factory=list)
    # For each alert kind, the numbers of incidents that started and that ended.
    counts: dict[str, list[int]] = field(default_factory=dict)
    reports: dict[int, RunReport] = field(default_factory=dict)  # By the ID of the incident.

    def add(self, change: IncidentChange) -> None:
        """Add the start or the resolution of an incident. The resolution of a listed warning removes that warning."""
        counts = self.counts.setdefault(change.row.alert.kind, [0, 0])
        if change.resolved and change.row.id in self.raised and change.row.alert.severity is Severity.WARNING:
            self.raised.remove(change.row.id)
            self.reports.pop(change.row.id, None)
            counts[0] -= 1
            if not any(counts):
                del self.counts[change.row.alert.kind]
            return
        counts[change.resolved] += 1
        listed = self.resolved if change.resolved else self.raised
        if len(listed) < MAX_LISTED_ALERTS:
            listed.append(change.row.id)
            if change.report is not None:
                self.reports[change.row.id] = change.report

    @property
    def raised_count(self) -> int:
        return sum(raised for raised, _ in self.counts.values())

    @property
    def resolved_count(self) -> int:
        return sum(ended for _, ended in self.counts.values())

    @property
    def is_empty(self) -> bool:
        return not self.counts

    def to_json(self) -> str:
        reports = {str(number): asdict(report) for number, report in self.reports.items()}
        return dump_json({"raised": self.raised, "resolved": self.resolved, "counts": self.counts, "reports": reports})

    @classmethod
    def from_json(cls, text: str) -> IncidentDigest:
        """Parse the output of `to_json`, ignoring fields from newer versions. Raise `ValueError` if it is invalid."""
        return _CONTENT_ADAPTER.validate_json(text)


_CONTENT_ADAPTER = TypeAdapter(IncidentDigest)


def classify_alerts(
    rows: Sequence[AlertRow], latest: Mapping[str, AlertRow]
) -> tuple[ProcessedAlerts, list[IncidentChange]]:
    """Classify alerts as new incidents, repeats or resolutions.

    `latest` maps each incident key to its most recent incident, if there is one.

    Returns:
        The updates to write to the database, and the incidents that started or ended.
    """
    done = ProcessedAlerts()
    changes = []
    known = dict(latest)
    for row in rows:
        last = known.get(row.incident)
        running = last is not None and last.resolved_at is None
        if row.alert.resolved:
            done.dropped.append(row.id)
            if last is not None and running:
                done.resolved.append((last.id, row.at, row.alert.text))
                ended = replace(last, resolved_at=row.at, resolution=row.alert.text)
                known[row.incident] = ended
                changes.append(IncidentChange(ended, resolved=True))
        elif row.alert.kind in OWNER_ALERT_KINDS:  # These are never repeats, because a retried run can end again.
            done.opened.append(row.id)
            done.resolved.append((row.id, row.at, "This was a notification for the run's owner."))
            changes.append(IncidentChange(row, resolved=False))
        elif last is not None and (running or (last.resolved_at is not None and row.at < last.resolved_at)):
            # The incident is already open, or this alert arrived late, after the incident was resolved.
            done.dropped.append(row.id)
            done.repeated[last.id] = done.repeated.get(last.id, 0) + 1
        else:
            done.opened.append(row.id)
            known[row.incident] = row
            if row.alert.kind == AlertKind.TEST:
                done.resolved.append((row.id, row.at, "This was a test."))
            changes.append(IncidentChange(row, resolved=False))
    return done, changes


def get_group_key(change: IncidentChange, destination: AlertDestination) -> str:
    """Return the key that decides which alerts share a notification: those with equal severity and quiet hours.

    A test alert always gets a notification of its own, and so does the notice to the user of an application.
    """
    alert = change.row.alert
    notice = change.report.user_notice if change.report else None
    if notice is not None and destination.address == f"mail:{notice.address}":
        return f"{USER_GROUP_PREFIX}{change.row.id}"
    if alert.kind == AlertKind.TEST:
        return f"{_TEST_GROUP_PREFIX}{alert.subject}"
    return f"{alert.severity} {destination.quiet_hours_key}".rstrip()


def group_into_notifications(
    changes: Iterable[IncidentChange],
    get_destinations: Callable[[Alert], Sequence[AlertDestination]],
    latest: Mapping[tuple[str, str], NotificationRow],
    now: datetime,
    new_token: Callable[[], str],
) -> list[NotificationRow]:
    """Add incidents that started or ended to notifications, and return those that were created or changed.

    `latest` has the most recent notification for each pair of destination and group key.
    """
    known = dict(latest)
    touched: dict[tuple[str, str], tuple[NotificationRow, IncidentDigest]] = {}
    for change in changes:
        for destination in get_destinations(change.row.alert):
            key = (destination.address, get_group_key(change, destination))
            if key not in touched:
                touched[key] = _open_notification(known.get(key), key, destination, now, new_token)
            touched[key][1].add(change)
    return [replace(notification, content=content.to_json()) for notification, content in touched.values()]


def _open_notification(
    last: NotificationRow | None,
    key: tuple[str, str],
    destination: AlertDestination,
    now: datetime,
    new_token: Callable[[], str],
) -> tuple[NotificationRow, IncidentDigest]:
    if last is not None and not last.sealed and last.ended_at is None:
        with suppress(ValueError):  # Nothing is added to a notification that cannot be parsed.
            return last, IncidentDigest.from_json(last.content)
    due_at, span = compute_due_time(last, key[1], destination, now)
    notification = NotificationRow(
        token=new_token(),
        destination=key[0],
        group=key[1],
        content="",
        opened_at=now,
        due_at=due_at,
        next_try_at=due_at,
        window_s=span.total_seconds(),
        webhook=destination.webhook,
        project=destination.project,
    )
    return notification, IncidentDigest()


def compute_due_time(
    last: NotificationRow | None, group: str, destination: AlertDestination, now: datetime
) -> tuple[datetime, timedelta]:
    """Return when a new notification is to be sent, and for how long after that further alerts are collected.

    `last` is the previous notification of the same group and destination. While alerts keep arriving, each collection
    period is twice as long as the one before, up to a maximum.
    """
    urgent = group == Severity.CRITICAL
    initial_span, max_span = (
        (min(URGENT_SPAN, destination.window), destination.window)
        if urgent
        else (destination.window, _MAX_SPAN_WINDOWS * destination.window)
    )
    is_immediate = urgent or group.startswith((_TEST_GROUP_PREFIX, USER_GROUP_PREFIX))
    due_at = now if is_immediate else now + destination.window / 10
    span = initial_span
    if last is not None and now < (end := last.due_at + timedelta(seconds=last.window_s)):
        due_at = end
        span = min(_SPAN_GROWTH_FACTOR * timedelta(seconds=last.window_s), max_span)
    return destination.get_next_allowed_time(due_at), span
