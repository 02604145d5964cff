"""Alerts from the news of members: a member failed, left, or comes and goes all the time. Pure.

Parts that this program cannot reach: a lasting absence is alerted, now and then again, and at its end.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from datetime import datetime, timedelta

from warrener.membership.base import Member
from warrener.membership.snapshot import MemberNews, Notice
from warrener.membership.tags import ASKS, site_of
from warrener.scheduling.alerts import Alert, AlertKind

FLAPS = 3
FLAPPING_WITHIN = timedelta(minutes=10)
"""A member that fails this often within this time gets one alert, as flapping. More often: more mails before."""

STABLE_AFTER = timedelta(minutes=5)


class MemberAlerts:
    """The state of each member, as far as it matters for alerts.

    After a restart the program does not know which alerts are open, so it reports every recovery. A recovery without an
    open alert changes nothing.
    """

    def __init__(self) -> None:
        self._gone: dict[str, MemberNews] = {}
        self._failures: dict[str, deque[datetime]] = defaultdict(lambda: deque(maxlen=FLAPS))
        self._flapping: dict[str, Member] = {}

    def take(self, notices: Iterable[Notice], now: datetime) -> list[Alert]:
        """Return the alerts of some news."""
        hosts = (notice for notice in notices if ASKS not in notice.member.tags)
        return [alert for notice in hosts for alert in self._one(notice.news, notice.member, now)]

    def _one(self, news: MemberNews, member: Member, now: datetime) -> Iterator[Alert]:
        match news:
            case MemberNews.FAILED:
                self._gone[member.name] = news
                yield from self._failed(member, now)
            case MemberNews.LEFT:
                yield _failed_over(member, "was taken out of the pool")
                if self._gone.get(member.name) is not MemberNews.FAILED:
                    yield _left(member)
                self._gone[member.name] = news
            case MemberNews.JOINED | MemberNews.BACK:
                self._gone.pop(member.name, None)
                yield _failed_over(member, "is back")
                yield _left_over(member)
            case MemberNews.FORGOTTEN:  # the agent may have been started anew: no news of the member
                if member.name not in self._flapping:
                    self._gone.pop(member.name, None)
            case MemberNews.TAGS:
                pass

    def _failed(self, member: Member, now: datetime) -> Iterator[Alert]:
        failures = self._failures[member.name]
        failures.append(now)
        if member.name in self._flapping:
            return
        if len(failures) == FLAPS and now - failures[0] <= FLAPPING_WITHIN:
            self._flapping[member.name] = member
            yield _flapping(member)
        else:
            yield _failed(member)

    def settled(self, now: datetime) -> list[Alert]:
        """Return the alerts that time alone has caused: members that have stopped flapping, alive or failed."""
        alerts: list[Alert] = []
        for name, member in list(self._flapping.items()):
            if now - self._failures[name][-1] >= STABLE_AFTER:
                del self._flapping[name]
                gone = self._gone.get(name)
                alerts.append(_flapping_over(member, gone))
                if gone is MemberNews.FAILED:
                    alerts.append(_failed(member))
        for name in [name for name, seen in self._failures.items() if now - seen[-1] > FLAPPING_WITHIN]:
            if name not in self._flapping:
                del self._failures[name]
        return alerts


def _of(kind: AlertKind, member: Member, text: str, *, cause: str = "", over: bool = False) -> Alert:
    where = f" ({member.address})" if member.address else ""
    return Alert(
        kind, member.name, f"{member.name}{where} {text}.", site=site_of(member.tags), cause=cause,
        look="warrener workers", over=over,
    )  # fmt: skip


def _failed(member: Member) -> Alert:
    return _of(
        AlertKind.MEMBER_FAILED, member,
        "does not answer the other members any more; its attempts are placed anew when their leases run out",
        cause="The host or its network is down, it is overloaded or frozen, or its Serf agent was killed.",
    )  # fmt: skip


def _failed_over(member: Member, what: str) -> Alert:
    return _of(AlertKind.MEMBER_FAILED, member, what, over=True)


def _left(member: Member) -> Alert:
    return _of(AlertKind.MEMBER_LEFT, member, "left the pool as planned", cause="Its Serf agent was told to leave.")


def _left_over(member: Member) -> Alert:
    return _of(AlertKind.MEMBER_LEFT, member, "joined again", over=True)


def _flapping(member: Member) -> Alert:
    return _of(
        AlertKind.MEMBER_FLAPPING, member,
        f"failed {FLAPS} times within {FLAPPING_WITHIN.total_seconds() / 60:g} minutes and came back; single failures"
        " are not told until it is stable",
        cause="A network that loses packets, a host that is overloaded or swaps, or two hosts of one name.",
    )  # fmt: skip


def _flapping_over(member: Member, gone: MemberNews | None) -> Alert:
    now = {
        MemberNews.FAILED: "is gone for good, it seems",
        MemberNews.LEFT: "is out of the pool",
        None: "is stable again",
    }[gone]
    return _of(AlertKind.MEMBER_FLAPPING, member, now, over=True)


LASTS = timedelta(seconds=10)
"""A part that is back within this time does not count as away; a restart of a broker takes longer."""

AGAIN_EVERY = timedelta(minutes=1)
"""How often the alert is repeated: another program that reaches the part may have said that the absence is over."""


@dataclass(frozen=True, slots=True)
class _WatchedPart:
    kind: AlertKind
    subject: str
    away: str
    cause: str
    look: str


def parts_seen_from(host: str) -> Mapping[str, _WatchedPart]:
    """Return the parts that may be away, each with the words of its alert."""
    return {
        "gossip": _WatchedPart(
            AlertKind.GOSSIP_TROUBLE, f"serf of {host}",
            f"The gossip program on {host} cannot reach its Serf agent; so failed hosts are noticed late",
            "The agent is not running, listens elsewhere than WARRENER_GOSSIP says, or has another key.",
            "serf members",
        ),
        "broker": _WatchedPart(
            AlertKind.BROKER_TROUBLE, "broker",
            f"The broker cannot be used, as seen from {host}; work that is accepted starts when it is back",
            "RabbitMQ is down or cut off, its disk or memory is full, or this program's user may not log in.",
            "rabbitmq-diagnostics status",
        ),
        "store": _WatchedPart(
            AlertKind.STORE_TROUBLE, "database",
            f"The database cannot be used, as seen from {host}; nothing is accepted and nothing is scheduled",
            "The database is down or cut off, its disk is full, it can only be read, or takes no more connections.",
            "pg_isready",
        ),
    }  # fmt: skip


@dataclass(slots=True)
class _Away:
    since: datetime
    reason: str
    said_at: datetime | None = None


@dataclass(slots=True)
class PartsAway:
    """The parts that are away."""

    parts: Mapping[str, _WatchedPart]
    _away: dict[str, _Away] = field(default_factory=dict)
    _met: set[str] = field(default_factory=set)

    def away(self, part: str, reason: str, now: datetime) -> None:
        """Note that a part could not be reached."""
        known = self._away.setdefault(part, _Away(now, reason))
        known.reason = reason

    def back(self, part: str, now: datetime) -> list[tuple[Alert, datetime]]:
        """Note that a part was reached; return the alerts to raise, each with its moment."""
        gone = self._away.pop(part, None)
        first = part not in self._met
        self._met.add(part)
        if (gone is None or gone.said_at is None) and not first:
            return []
        return [(self._alert(part, "", over=True), now)]

    def lasting(self, now: datetime) -> list[tuple[Alert, datetime]]:
        """Return the alerts of parts that stay away."""
        said: list[tuple[Alert, datetime]] = []
        for part, gone in self._away.items():
            if now - gone.since >= LASTS and (gone.said_at is None or now - gone.said_at >= AGAIN_EVERY):
                said.append((self._alert(part, gone.reason), gone.since if gone.said_at is None else now))
                gone.said_at = now
        return said

    def alert_of(self, part: str) -> tuple[Alert, datetime] | None:
        """Return the alert of a part that has been away for long, and since when."""
        gone = self._away.get(part)
        return None if gone is None or gone.said_at is None else (self._alert(part, gone.reason), gone.since)

    def _alert(self, part: str, reason: str, *, over: bool = False) -> Alert:
        one = self.parts[part]
        if over:
            return Alert(one.kind, one.subject, f"The {one.subject} can be reached again.", over=True)
        return Alert(one.kind, one.subject, f"{one.away}: {reason}.", cause=one.cause, look=one.look)
