"""Tests that grouping turns many alerts into few notifications without losing or repeating any alert."""

from __future__ import annotations

import itertools
from datetime import UTC, datetime, timedelta

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.sampling import case_count
from warrener.model.alerts import Alert, AlertKind, Severity
from warrener_services.alerts.grouping import (
    MAX_LISTED_ALERTS,
    IncidentDigest,
    classify_alerts,
    compute_due_time,
    get_group_key,
    group_into_notifications,
)
from warrener_services.alerts.routing import AlertDestination, QuietHours
from warrener_services.control_plane.db.rows.alerts import AlertRow, NotificationRow

NOW = datetime(2026, 3, 1, 12, tzinfo=UTC)
WINDOW = timedelta(minutes=5)
KINDS = st.sampled_from([AlertKind.MEMBER_FAILED, AlertKind.TASK_FAILED, AlertKind.BACKLOG])


def row(
    number: int, kind: str = AlertKind.TASK_FAILED, subject: str = "a", *, resolved: bool = False, s: float = 0
) -> AlertRow:
    alert = Alert(kind, subject, f"{subject} {number}", resolved=resolved)
    return AlertRow(number, alert, NOW + timedelta(seconds=s), alert.incident)


class GroupingState:
    """The incidents and notifications that the store would hold between two rounds of grouping."""

    def __init__(self, destinations: int = 1) -> None:
        self.incidents: dict[int, AlertRow] = {}
        self.notifications: list[NotificationRow] = []
        self.numbers = itertools.count()
        self.destinations = [AlertDestination(f"mail:{n}", WINDOW) for n in range(destinations)]

    def process(self, rows: list[AlertRow], now: datetime) -> None:
        latest = {incident.incident: incident for incident in sorted(self.incidents.values(), key=lambda item: item.id)}
        done, updates = classify_alerts(rows, latest)
        assert sorted(done.opened + done.dropped) == [row.id for row in rows]
        by_id = {row.id: row for row in rows}
        self.incidents.update({number: by_id[number] for number in done.opened})
        for number, at, text in done.resolved:
            self.incidents[number].resolved_at, self.incidents[number].resolution = at, text
        last = {(notification.destination, notification.group): notification for notification in self.notifications}
        for notification in group_into_notifications(
            updates, lambda _: self.destinations, last, now, lambda: str(next(self.numbers))
        ):
            self.notifications = [item for item in self.notifications if item.token != notification.token] + [
                notification
            ]

    def send(self, now: datetime) -> None:
        for notification in self.notifications:
            if notification.next_try_at <= now:
                notification.sealed, notification.ended_at = True, notification.ended_at or now

    def count_notified(self, destination: str) -> dict[str, list[int]]:
        counts: dict[str, list[int]] = {}
        for notification in self.notifications:
            if notification.destination == destination:
                for kind, (raised, ended) in IncidentDigest.from_json(notification.content).counts.items():
                    sums = counts.setdefault(kind, [0, 0])
                    sums[0] += raised
                    sums[1] += ended
        return counts


EVENTS = st.lists(
    st.tuples(KINDS, st.sampled_from("abcd"), st.booleans(), st.integers(0, 400), st.booleans()), max_size=60
)


@settings(max_examples=case_count(200))
@given(EVENTS, st.integers(1, 3))
def test_each_destination_is_notified_once_of_each_incident_and_resolution(events: list, destinations: int) -> None:
    state, now = GroupingState(destinations), NOW
    withdrawn: set[int] = set()  # The warnings that were resolved before they were sent.
    for number, (kind, subject, resolved, pause_s, sends) in enumerate(events, start=1):
        now += timedelta(seconds=pause_s)
        one = row(number, kind, subject, resolved=resolved)
        one.at = now
        unsent = [IncidentDigest.from_json(item.content) for item in state.notifications if not item.sealed]
        listed = [state.incidents[raised] for content in unsent for raised in content.raised]
        state.process([one], now)
        withdrawn |= {item.id for item in listed if item.resolved_at and item.alert.kind == AlertKind.BACKLOG}
        if sends:
            state.send(now)
    expected: dict[str, list[int]] = {}
    for incident in state.incidents.values():
        if incident.id in withdrawn:
            continue
        sums = expected.setdefault(incident.alert.kind, [0, 0])
        sums[0] += 1
        sums[1] += incident.resolved_at is not None
    for n in range(destinations):
        assert state.count_notified(f"mail:{n}") == expected


@given(EVENTS)
def test_at_most_one_incident_per_key_is_open(events: list) -> None:
    state = GroupingState()
    rows = [
        row(number, kind, subject, resolved=resolved, s=number)
        for number, (kind, subject, resolved, *_) in enumerate(events, 1)
    ]
    state.process(rows, NOW)

    running = [incident.incident for incident in state.incidents.values() if incident.resolved_at is None]
    assert len(running) == len(set(running))


@given(st.lists(st.integers(0, 1200), min_size=1, max_size=300))
def test_notifications_of_group_are_at_least_one_window_apart(pauses: list[int]) -> None:
    state, now = GroupingState(), NOW
    for number, pause_s in enumerate(pauses, start=1):
        now += timedelta(seconds=pause_s)
        state.send(now)
        state.process([row(number, subject=str(number))], now)
    due_times = sorted(notification.due_at for notification in state.notifications)
    assert due_times[0] == NOW + timedelta(seconds=pauses[0]) + WINDOW / 10
    assert all(later - earlier >= WINDOW for earlier, later in itertools.pairwise(due_times))


@pytest.mark.slow
def test_burst_of_alerts_yields_one_notification_with_truncated_list() -> None:
    state = GroupingState()
    for start in range(1, 10_001, 500):
        state.process([row(n, subject=str(n)) for n in range(start, start + 500)], NOW)

    (notification,) = state.notifications
    content = IncidentDigest.from_json(notification.content)
    assert (content.raised_count, len(content.raised)) == (10_000, MAX_LISTED_ALERTS)
    assert len(notification.content) < 300


def test_alerts_after_sent_notification_are_batched_for_one_window() -> None:
    state = GroupingState()
    state.process([row(1, subject="a")], NOW)
    due_at = NOW + WINDOW / 10
    state.send(due_at)
    state.process([row(2, subject="b"), row(3, subject="c")], due_at + timedelta(seconds=10))
    state.process([row(4, subject="c", resolved=True)], due_at + timedelta(seconds=20))

    first, second = state.notifications
    assert (first.due_at, second.due_at) == (due_at, due_at + WINDOW)
    assert second.window_s == 600
    content = IncidentDigest.from_json(second.content)
    assert (content.raised, content.resolved) == ([2, 3], [3])


def test_second_critical_alert_waits_only_seconds() -> None:
    destination = AlertDestination("mail:a", WINDOW)
    due_at, span = compute_due_time(None, Severity.CRITICAL, destination, NOW)
    notification = NotificationRow("t", "mail:a", "critical", "{}", NOW, due_at, due_at, span.total_seconds())

    later, grown = compute_due_time(notification, Severity.CRITICAL, destination, NOW + timedelta(seconds=1))

    assert due_at == NOW
    assert later - NOW <= timedelta(seconds=5)
    assert span < grown <= WINDOW
    assert compute_due_time(notification, Severity.CRITICAL, destination, NOW + timedelta(minutes=1)) == (
        NOW + timedelta(minutes=1),
        span,
    )


def quiet_from(time: str, to: str = "22:00") -> tuple[QuietHours, ...]:
    return (QuietHours.model_validate({"from": time, "to": to}),)


def test_notification_is_delayed_until_quiet_hours_end() -> None:
    destination = AlertDestination("mail:a", WINDOW, (quiet_from("11:00"),))

    assert compute_due_time(None, Severity.ERROR, destination, NOW)[0] == NOW.replace(hour=22)


def test_notification_that_becomes_due_in_quiet_hours_is_delayed() -> None:
    destination = AlertDestination("mail:a", WINDOW, (quiet_from("12:04"),))
    last = NotificationRow("t", "mail:a", "error", "{}", NOW, NOW, NOW, WINDOW.total_seconds(), sealed=True)

    assert compute_due_time(None, Severity.ERROR, destination, NOW)[0] == NOW + WINDOW / 10
    assert compute_due_time(last, Severity.ERROR, destination, NOW)[0] == NOW.replace(hour=22)


def test_alert_without_quiet_hours_is_not_grouped_with_delayed_alerts() -> None:
    state = GroupingState()
    loud, quiet = AlertDestination("mail:0", WINDOW), AlertDestination("mail:0", WINDOW, (quiet_from("11:00"),))
    for number, destination in ((1, quiet), (2, loud), (3, loud.merge(quiet)), (4, quiet)):
        state.destinations = [destination]
        state.process([row(number, subject=str(number))], NOW)

    assert [
        (IncidentDigest.from_json(notification.content).raised, notification.due_at)
        for notification in state.notifications
    ] == [([2, 3], NOW + WINDOW / 10), ([1, 4], NOW.replace(hour=22))]


def test_sealed_notification_accepts_no_more_alerts() -> None:
    state = GroupingState()
    state.process([row(1, subject="a")], NOW)
    state.notifications[0].sealed = True  # Sending has started, and its outcome is unknown.
    state.process([row(2, subject="b")], NOW)

    assert [IncidentDigest.from_json(notification.content).raised for notification in state.notifications] == [
        [1],
        [2],
    ]


def test_late_alert_for_resolved_incident_is_ignored() -> None:
    state = GroupingState()
    state.process([row(1), row(2, resolved=True, s=10)], NOW)
    state.process([row(3, s=5)], NOW)  # Another alert processor recorded this alert late.

    assert list(state.incidents) == [1]
    assert state.count_notified("mail:0") == {"task-failed": [1, 1]}


def test_alert_of_kind_test_is_not_grouped_and_resolves_immediately() -> None:
    one = row(1, AlertKind.TEST, "x")

    done, updates = classify_alerts([one], {})

    assert get_group_key(updates[0], AlertDestination("mail:a", WINDOW)) == "test:x"
    assert [(number, at) for number, at, _ in done.resolved] == [(1, one.at)]
    assert [(each.row.id, each.resolved) for each in updates] == [(1, False)]
