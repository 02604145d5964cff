"""Alerts and letters as the store keeps them: the contract of what the alert desks share.

A letter is one mail to one address, or one call of one webhook; it tells of one alert or folds many. Several desks may
run: they sort one after another (`hold`), and the first desk that takes a letter hands it over.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Protocol

from warrener.scheduling.alerts import Alert, Severity


@dataclass(slots=True)
class AlertRow:
    """An alert in the store.

    Once a desk has sorted it, it is an episode. Rows with `alert.over` exist only until then.
    """

    id: int
    alert: Alert
    at: datetime
    episode: str
    sorted_at: datetime | None = None
    repeats: int = 0
    over_at: datetime | None = None
    over_text: str | None = None
    acked_at: datetime | None = None
    acked_by: str | None = None
    note: str | None = None


@dataclass(frozen=True, slots=True)
class AlertFilter:
    """The alerts to list: newest first, before the number `before`. `open`: neither over nor acknowledged."""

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
    """A letter.

    `content` is text of the desk's. `sealed`: the letter may be out already, and gets no more alerts.
    """

    token: str
    destination: str
    fold: str
    content: str
    opened_at: datetime
    due_at: datetime
    try_at: datetime
    span_s: float
    tries: int = 0
    sealed: bool = False
    taken_by: str | None = None
    ended_at: datetime | None = None
    outcome: str | None = None
    id: int = 0  # 0: the store does not have it yet


@dataclass(slots=True)
class ProcessedAlerts:
    """Alerts that a desk has sorted: `kept` became episodes, `dropped` had no news."""

    kept: list[int] = field(default_factory=list)
    dropped: list[int] = field(default_factory=list)
    repeated: dict[int, int] = field(default_factory=dict)  # episodes, and how often they were raised again
    over: list[tuple[int, datetime, str]] = field(default_factory=list)  # episodes, when they ended, and how


class AlertQueries(Protocol):
    """The alerts."""

    def receive(self, alert: Alert, at: datetime, message_id: str) -> None:
        """Keep an alert that came by message, once for each message."""
        ...

    def list(self, criteria: AlertFilter) -> Sequence[AlertRow]: ...
    def load(self, ids: Collection[int]) -> Sequence[AlertRow]:
        """Return these alerts, oldest first."""
        ...

    def ack(self, alert_id: int, by: str, note: str, at: datetime) -> None: ...
    def list_unprocessed(self, limit: int, only: int | None = None) -> Sequence[AlertRow]:
        """Return the alerts that no desk has sorted yet, oldest first; with `only`, that alert if it is one of them."""
        ...

    def list_unprocessed_ids(self, limit: int) -> Sequence[int]:
        """Return the numbers of the alerts that no desk has sorted yet, oldest first."""
        ...

    def mark_unreadable(self, alert_id: int, now: datetime) -> None:
        """Let an unreadable alert count as sorted and over; its episode is free for another one."""
        ...

    def get_latest(self, incidents: Collection[str]) -> dict[str, AlertRow]:
        """Return the latest sorted alert of each of these episodes."""
        ...

    def list_unresolved(self, kind: str, limit: int, after: int = 0) -> Sequence[AlertRow]:
        """Return episodes of a kind that are not over, oldest first, from the one behind the number `after` on."""
        ...

    def save_processed(self, processed: ProcessedAlerts, now: datetime) -> None:
        """Write the results for unsorted alerts. Raises Fenced if another desk has sorted one of them."""
        ...


class NotificationQueries(Protocol):
    """The letters."""

    def lock(self) -> None:
        """Keep other desks from sorting until the commit."""
        ...

    def get_latest(self, groups: Collection[tuple[str, str]]) -> dict[tuple[str, str], NotificationRow]:
        """Return the latest letter of each (destination, fold)."""
        ...

    def list_by_group(self, group: str) -> Sequence[NotificationRow]: ...
    def add(self, notifications: Iterable[NotificationRow]) -> None: ...
    def update_content(self, notification: NotificationRow) -> None:
        """Write the content of a letter that is not sealed; raises Fenced if the letter is sealed by now."""
        ...

    def list_due(self, now: datetime, limit: int) -> Sequence[NotificationRow]:
        """Return letters whose time has come, taken or not."""
        ...

    def claim(self, seen: NotificationRow, by: str) -> NotificationRow | None:
        """Take and seal a letter that is unchanged since it was seen; None if it has changed."""
        ...

    def finish(self, claimed: NotificationRow, now: datetime, outcome: str) -> None:
        """End a letter that one took."""
        ...

    def reschedule(self, claimed: NotificationRow, next_try_at: datetime, outcome: str, *, sealed: bool) -> None:
        """Let a letter that one took wait for another try."""
        ...


CONFIRMATION_GROUP_PREFIX = "code:"
"""The fold of a letter with the code for an address, before the owner's name."""


@dataclass(frozen=True, slots=True)
class EmailAddressRow:
    """The confirmed `address` of an owner, and a `wanted` one that waits for its code."""

    owner: str
    address: str | None
    wanted: str | None
    code_digest: str | None
    set_at: datetime


class EmailAddressQueries(Protocol):
    """The mailboxes of owners. Writers take turns by `Letters.hold`."""

    def get_by_owners(self, owners: Collection[str]) -> dict[str, EmailAddressRow]: ...
    def list_page(self, after: str, limit: int) -> Sequence[EmailAddressRow]: ...
    def find_by_code(self, digest: str) -> EmailAddressRow | None: ...
    def put(self, row: EmailAddressRow) -> None: ...
    def remove(self, owner: str) -> None: ...


@dataclass(frozen=True, slots=True)
class OverdueTask:
    """A task without a result at its deadline."""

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
    """An unfinished run, and the last time at which one of its tasks changed."""

    run: str
    workflow: str
    owner: str
    site: str
    state: str
    accepted_at: datetime
    moved_at: datetime
    unfinished: int
    tasks: int


@dataclass(frozen=True, slots=True)
class UnfinishedTask:
    """A task that is no item, with the unfinished tasks that have to succeed before it."""

    name: str
    policy: str
    deadline_at: datetime
    started_at: datetime | None
    needs: list[int]


class OverdueQueries(Protocol):
    """Tasks and runs that take longer than they should."""

    def list_overdue_tasks(self, after: tuple[datetime, str, int], now: datetime, limit: int) -> Sequence[OverdueTask]:
        """Return unfinished tasks whose deadline has passed, earliest first; `after` is (deadline_at, run, n)."""
        ...

    def get_unfinished_tasks(self, run: str) -> dict[int, UnfinishedTask]:
        """Return the unfinished tasks of a run by their numbers."""
        ...

    def list_unfinished_runs(
        self, after: tuple[datetime, str], before: datetime, limit: int
    ) -> Sequence[UnfinishedRun]:
        """Return unfinished runs accepted between, oldest first; `after` is (accepted_at, run) of the last one seen.

        Returns fewer if they have many tasks.
        """
        ...

    def get_unfinished_runs(self, ids: Collection[str]) -> dict[str, UnfinishedRun]:
        """Return the unfinished ones of these runs."""
        ...

    def count_ready(self, maximum: int) -> int:
        """Count the tasks of all shards that are ready, up to a number."""
        ...
