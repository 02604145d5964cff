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
class Letter:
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
class Sorted:
    """Alerts that a desk has sorted: `kept` became episodes, `dropped` had no news."""

    kept: list[int] = field(default_factory=list)
    dropped: list[int] = field(default_factory=list)
    repeated: dict[int, int] = field(default_factory=dict)  # episodes, and how often they were raised again
    over: list[tuple[int, datetime, str]] = field(default_factory=list)  # episodes, when they ended, and how


class Alerts(Protocol):
    """The alerts."""

    def receive(self, alert: Alert, at: datetime, message_id: str) -> None:
        """Keep an alert that came by message, once for each message."""
        ...

    def list(self, which: AlertFilter) -> Sequence[AlertRow]: ...
    def load(self, ids: Collection[int]) -> Sequence[AlertRow]:
        """Return these alerts, oldest first."""
        ...

    def ack(self, number: int, by: str, note: str, at: datetime) -> None: ...
    def unsorted(self, limit: int, only: int | None = None) -> Sequence[AlertRow]:
        """Return the alerts that no desk has sorted yet, oldest first; with `only`, that alert if it is one of them."""
        ...

    def unsorted_ids(self, limit: int) -> Sequence[int]:
        """Return the numbers of the alerts that no desk has sorted yet, oldest first."""
        ...

    def set_aside(self, number: int, now: datetime) -> None:
        """Let an unreadable alert count as sorted and over; its episode is free for another one."""
        ...

    def latest(self, episodes: Collection[str]) -> dict[str, AlertRow]:
        """Return the latest sorted alert of each of these episodes."""
        ...

    def running(self, kind: str, limit: int, after: int = 0) -> Sequence[AlertRow]:
        """Return episodes of a kind that are not over, oldest first, from the one behind the number `after` on."""
        ...

    def settle(self, done: Sorted, now: datetime) -> None:
        """Write the results for unsorted alerts. Raises Fenced if another desk has sorted one of them."""
        ...


class Letters(Protocol):
    """The letters."""

    def hold(self) -> None:
        """Keep other desks from sorting until the commit."""
        ...

    def latest(self, folds: Collection[tuple[str, str]]) -> dict[tuple[str, str], Letter]:
        """Return the latest letter of each (destination, fold)."""
        ...

    def of_fold(self, fold: str) -> Sequence[Letter]: ...
    def add(self, letters: Iterable[Letter]) -> None: ...
    def rewrite(self, letter: Letter) -> None:
        """Write the content of a letter that is not sealed; raises Fenced if the letter is sealed by now."""
        ...

    def waiting(self, now: datetime, limit: int) -> Sequence[Letter]:
        """Return letters whose time has come, taken or not."""
        ...

    def take(self, seen: Letter, by: str) -> Letter | None:
        """Take and seal a letter that is unchanged since it was seen; None if it has changed."""
        ...

    def end(self, taken: Letter, now: datetime, outcome: str) -> None:
        """End a letter that one took."""
        ...

    def put_back(self, taken: Letter, try_at: datetime, outcome: str, *, sealed: bool) -> None:
        """Let a letter that one took wait for another try."""
        ...


CODE_FOLD = "code:"
"""The fold of a letter with the code for an address, before the owner's name."""


@dataclass(frozen=True, slots=True)
class Mailbox:
    """The confirmed `address` of an owner, and a `wanted` one that waits for its code."""

    owner: str
    address: str | None
    wanted: str | None
    code_digest: str | None
    set_at: datetime


class Mailboxes(Protocol):
    """The mailboxes of owners. Writers take turns by `Letters.hold`."""

    def of(self, owners: Collection[str]) -> dict[str, Mailbox]: ...
    def page(self, after: str, limit: int) -> Sequence[Mailbox]: ...
    def with_code(self, digest: str) -> Mailbox | None: ...
    def put(self, mailbox: Mailbox) -> None: ...
    def remove(self, owner: str) -> None: ...


@dataclass(frozen=True, slots=True)
class LateTask:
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
class OpenRun:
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


class Delays(Protocol):
    """Tasks and runs that take longer than they should."""

    def late(self, after: tuple[datetime, str, int], now: datetime, limit: int) -> Sequence[LateTask]:
        """Return unfinished tasks whose deadline has passed, earliest first; `after` is (deadline_at, run, n)."""
        ...

    def unfinished(self, run: str) -> dict[int, UnfinishedTask]:
        """Return the unfinished tasks of a run by their numbers."""
        ...

    def open_runs(self, after: tuple[datetime, str], before: datetime, limit: int) -> Sequence[OpenRun]:
        """Return unfinished runs accepted between, oldest first; `after` is (accepted_at, run) of the last one seen.

        Returns fewer if they have many tasks.
        """
        ...

    def runs(self, ids: Collection[str]) -> dict[str, OpenRun]:
        """Return the unfinished ones of these runs."""
        ...

    def count_ready(self, most: int) -> int:
        """Count the tasks of all shards that are ready, up to a number."""
        ...
