"""Row types and query interfaces for alerts, notifications, email addresses and overdue work.

A notification is one email to one address, or one call of one webhook. It reports a single alert or a group of alerts.
Several alert processors may run at the same time. They take turns processing alerts (see `NotificationQueries.lock`),
and the first one that claims a notification sends it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Protocol

from warrener.scheduling.alerts import Alert, Severity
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
    id: int = 0  # The ID is 0 until the row is stored.


@dataclass(slots=True)
class ProcessedAlerts:
    """The result of processing alerts. Those in `opened` became incidents, and those in `dropped` added nothing new."""

    opened: list[int] = field(default_factory=list)
    dropped: list[int] = field(default_factory=list)
    repeated: dict[int, int] = field(default_factory=dict)  # The number of new repetitions, by incident ID.
    # Resolved incidents, each with the time and the text of its resolution.
    resolved: list[tuple[int, datetime, str]] = field(default_factory=list)


class AlertQueries(Protocol):
    """Queries for alerts and incidents."""

    def receive(self, alert: Alert, at: datetime, message_id: str) -> None:
        """Store an alert that arrived in a message. A repeated message ID is ignored."""
        ...

    def list(self, criteria: AlertFilter) -> Sequence[AlertRow]: ...
    def load(self, ids: Collection[int]) -> Sequence[AlertRow]:
        """Return the alerts with these IDs, oldest first."""
        ...

    def ack(self, alert_id: int, by: str, note: str, at: datetime) -> None: ...
    def list_unprocessed(self, limit: int, only: int | None = None) -> Sequence[AlertRow]:
        """Return unprocessed alerts, oldest first. `only` restricts the result to the alert with that ID."""
        ...

    def list_unprocessed_ids(self, limit: int) -> Sequence[int]:
        """Return the IDs of unprocessed alerts, oldest first."""
        ...

    def mark_unreadable(self, alert_id: int, now: datetime) -> None:
        """Mark an unreadable alert as processed and resolved, and free its incident key for another alert."""
        ...

    def get_latest(self, incidents: Collection[str]) -> dict[str, AlertRow]:
        """Return the latest processed alert for each of these incident keys."""
        ...

    def list_unresolved(self, kind: str, limit: int, after: int = 0) -> Sequence[AlertRow]:
        """Return the unresolved incidents of one kind that have an ID above `after`, oldest first."""
        ...

    def save_processed(self, processed: ProcessedAlerts, now: datetime) -> None:
        """Save the result of processing alerts.

        Raises:
            FencedError: If another alert processor has already processed one of them.
        """
        ...


class NotificationQueries(Protocol):
    """Queries for notifications."""

    def lock(self) -> None:
        """Block other alert processors until this transaction commits."""
        ...

    def get_latest(self, groups: Collection[tuple[str, str]]) -> dict[tuple[str, str], NotificationRow]:
        """Return the latest notification for each pair of destination and group."""
        ...

    def list_by_group(self, group: str) -> Sequence[NotificationRow]: ...
    def add(self, notifications: Iterable[NotificationRow]) -> None: ...
    def update_content(self, notification: NotificationRow) -> None:
        """Update the content of a notification, or raise `FencedError` if it has been sealed in the meantime."""
        ...

    def list_due(self, now: datetime, limit: int) -> Sequence[NotificationRow]:
        """Return the notifications that are due for sending, whether or not they are claimed."""
        ...

    def claim(self, seen: NotificationRow, by: str) -> NotificationRow | None:
        """Claim and seal a notification, or return `None` if it has changed since `seen` was read."""
        ...

    def finish(self, claimed: NotificationRow, now: datetime, outcome: str) -> None:
        """Record the final outcome of a claimed notification."""
        ...

    def reschedule(self, claimed: NotificationRow, next_try_at: datetime, outcome: str, *, sealed: bool) -> None:
        """Release a claimed notification and schedule its next delivery attempt."""
        ...


CONFIRMATION_GROUP_PREFIX = "code:"
"""The group of a notification with an email confirmation code is this prefix followed by the owner's name."""


@dataclass(frozen=True, slots=True)
class EmailAddressRow:
    """An owner's confirmed email `address`, and a new address (`pending_address`) that awaits its confirmation code."""

    owner: str
    address: str | None
    pending_address: str | None
    code_digest: str | None
    set_at: datetime


class EmailAddressQueries(Protocol):
    """Queries for owners' email addresses. Writers must call `NotificationQueries.lock` first."""

    def get_by_owners(self, owners: Collection[str]) -> dict[str, EmailAddressRow]: ...
    def list_page(self, after: str, limit: int) -> Sequence[EmailAddressRow]: ...
    def find_by_code(self, digest: str) -> EmailAddressRow | None: ...
    def put(self, row: EmailAddressRow) -> None: ...
    def remove(self, owner: str) -> None: ...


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


@dataclass(frozen=True, slots=True)
class UnfinishedRun:
    """An unfinished run. `moved_at` is the time at which one of its tasks last changed."""

    run: str
    workflow: str
    owner: str
    site: str
    state: str
    accepted_at: datetime
    last_activity_at: datetime
    unfinished: int
    tasks: int


@dataclass(frozen=True, slots=True)
class UnfinishedTask:
    """An unfinished task that is not a map item. `needs` lists the unfinished tasks that must succeed before it."""

    name: str
    policy: TaskPolicy
    deadline_at: datetime
    started_at: datetime | None
    needs: list[int]


class OverdueQueries(Protocol):
    """Queries for tasks and runs that are taking longer than they should."""

    def list_overdue_tasks(self, after: tuple[datetime, str, int], now: datetime, limit: int) -> Sequence[OverdueTask]:
        """Return unfinished tasks whose deadline has passed, earliest deadline first.

        `after` is the `(deadline_at, run, n)` of the last task on the previous page.
        """
        ...

    def get_unfinished_tasks(self, run: str) -> dict[int, UnfinishedTask]:
        """Return the unfinished tasks of a run, by task number."""
        ...

    def list_unfinished_runs(
        self, after: tuple[datetime, str], before: datetime, limit: int
    ) -> Sequence[UnfinishedRun]:
        """Return unfinished runs that were accepted up to `before`, oldest first.

        `after` is the `(accepted_at, run)` of the last run on the previous page. The page is shorter than `limit` if
        the runs have many tasks.
        """
        ...

    def get_unfinished_runs(self, ids: Collection[str]) -> dict[str, UnfinishedRun]:
        """Return those of the given runs that are unfinished, by ID."""
        ...

    def count_ready(self, maximum: int) -> int:
        """Count the ready tasks in all shards, stopping at `maximum`."""
        ...
