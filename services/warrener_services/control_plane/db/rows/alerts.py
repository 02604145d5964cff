"""Row types for alerts, notifications, email addresses and overdue work.

A notification is one email to one address, or one call of one webhook. It reports a single alert or a group of alerts.
Several alert processors may run at the same time. They take turns processing alerts (see `NotificationQueries.lock`),
and the first one that claims a notification sends it.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field
from datetime import datetime

from warrener.model.alerts import Alert, Severity
from warrener.model.ids import DEFAULT_PROJECT
from warrener.scheduling.task_policy import TaskPolicy


@dataclass(slots=True)
class AlertRow:
    """A stored alert.

    After an alert processor has processed it, the row represents an incident. Rows with `alert.resolved`, which end an
    incident, exist only until they are processed.
    """

    id: int
    alert: Alert
    at: datetime
    incident: str
    processed_at: datetime | None = None
    repeats: int = 0
    resolved_at: datetime | None = None
    resolution: str | None = None
    acked_at: datetime | None = None
    acked_by: str | None = None
    note: str | None = None


@dataclass(frozen=True, slots=True)
class AlertFilter:
    """Criteria for listing alerts, newest first.

    `open` selects alerts that are neither resolved nor acknowledged. `before` selects alerts with a lower ID.
    """

    open: bool = False
    kinds: Collection[str] = ()
    severities: Collection[Severity] = ()
    site: str | None = None
    owner: str | None = None
    subject: str | None = None
    before: int | None = None
    limit: int = 50


@dataclass(slots=True)
class NotificationRow:
    """An email or a webhook call that is pending or finished.

    The alert processor defines the format of `content`. A `sealed` notification may already have been sent, so no more
    alerts can be added to it.

    Attributes:
        token: A permanent identifier, which is used as the Message-ID.
        destination: Either `mail:ADDRESS` or `webhook:NAME`.
        group: Alerts with the same group and destination share notifications.
        due_at: For `window_s` from this time, later alerts are collected for the next notification.
        claimed_by: The alert processor that is currently sending the notification.
        outcome: The result of the delivery, or the reason for its delay.
        webhook: For a webhook from a workflow's `notify`, its URL or secret reference. It must not be shown.
        project: The project whose secret `webhook` refers to.
    """

    token: str
    destination: str
    group: str
    content: str
    opened_at: datetime
    due_at: datetime
    next_try_at: datetime
    window_s: float
    tries: int = 0
    sealed: bool = False
    claimed_by: str | None = None
    ended_at: datetime | None = None
    outcome: str | None = None
    webhook: str | None = field(default=None, repr=False)
    project: str = DEFAULT_PROJECT
    id: int = 0  # The ID is 0 until the row is stored.


@dataclass(slots=True)
class ProcessedAlerts:
    """The database changes that result from processing a batch of alerts.

    The alerts in `opened` started new incidents, and those in `dropped` added nothing new and are deleted.
    """

    opened: list[int] = field(default_factory=list)
    dropped: list[int] = field(default_factory=list)
    repeated: dict[int, int] = field(default_factory=dict)  # The number of new repetitions, by incident ID.
    # Resolved incidents, each with the time and the text of its resolution.
    resolved: list[tuple[int, datetime, str]] = field(default_factory=list)


@dataclass(frozen=True, slots=True)
class EmailAddressRow:
    """The address that receives the emails about an owner's runs."""

    owner: str
    address: str


@dataclass(frozen=True, slots=True)
class OverdueTask:
    """A task that had not finished by its deadline."""

    run: str
    n: int
    name: str
    workflow: str
    owner: str
    site: str
    state: str
    deadline_at: datetime
    project: str


@dataclass(frozen=True, slots=True)
class UnfinishedRun:
    """An unfinished run. `last_activity_at` is the time at which one of its tasks last changed."""

    run: str
    workflow: str
    owner: str
    site: str
    accepted_at: datetime
    last_activity_at: datetime
    unfinished: int
    tasks: int
    project: str


@dataclass(frozen=True, slots=True)
class UnfinishedTask:
    """An unfinished task that is not a map item. `needs` lists the unfinished tasks that must succeed before it."""

    name: str
    policy: TaskPolicy
    deadline_at: datetime
    started_at: datetime | None
    needs: list[int]
