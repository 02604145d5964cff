"""Derive alerts from the health of members and components. This module does no I/O.

`MembershipAlertTracker` covers members that fail or flap. `OutageAlertTracker` covers the components that this
service cannot reach. A lasting outage raises an alert, which is repeated periodically and resolved when the outage
ends. `SchedulerAlertTracker` covers the schedulers, which it knows only by their shard leases in the database.
"""

from __future__ import annotations

import math
from collections import defaultdict, deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta

from warrener.membership.base import GossipMember
from warrener.membership.membership_events import MembershipEvent, MembershipEventType
from warrener.membership.tags import QUERY_ONLY_TAG, get_site_from_tags
from warrener.model.alerts import Alert, AlertKind, build_incident_key
from warrener_services.control_plane.db.rows.shards import ShardLeaseRow

FLAP_THRESHOLD = 3
FLAP_WINDOW = timedelta(minutes=10)
"""A member that fails `FLAP_THRESHOLD` times within this window gets a single flapping alert instead.

A higher threshold means more emails before that happens.
"""

STABLE_AFTER = timedelta(minutes=5)


class MembershipAlertTracker:
    """Raises and resolves alerts for cluster hosts (Serf members) that fail, or keep failing and recovering.

    A member that leaves gracefully was stopped on purpose and may never return, so it raises no alert.

    After a restart, the service does not know which alerts are open, so it reports every recovery. A recovery without
    an open alert has no effect.
    """

    def __init__(self) -> None:
        self._departed: dict[str, MembershipEventType] = {}
        self._failures: dict[str, deque[datetime]] = defaultdict(lambda: deque(maxlen=FLAP_THRESHOLD))
        self._flapping: set[str] = set()
        self._unstable: dict[str, tuple[GossipMember, datetime]] = {}
        """The members that may have a flapping alert, each with the time since which it was seen not to fail."""
        self._is_watching = True

    def pause(self) -> None:
        """Record that Serf is unavailable. Failures go unnoticed meanwhile, so no member can prove to be stable."""
        self._is_watching = False

    def resume(self, now: datetime) -> None:
        """Record that Serf is available."""
        self._is_watching = True
        self._unstable = {name: (member, now) for name, (member, _) in self._unstable.items()}

    def get_next_due_time(self) -> datetime | None:
        """Return when `collect_stabilized` will next have a result, or `None` if that takes a further event."""
        if not self._is_watching:
            return None
        return min((since + STABLE_AFTER for _, since in self._unstable.values()), default=None)

    def handle_changes(self, events: Iterable[MembershipEvent], now: datetime) -> list[Alert]:
        """Return the alerts and resolutions that these membership events cause."""
        hosts = (event for event in events if QUERY_ONLY_TAG not in event.member.tags)
        return [alert for event in hosts for alert in self._handle_change(event.type, event.member, now)]

    def _handle_change(self, change: MembershipEventType, member: GossipMember, now: datetime) -> Iterator[Alert]:
        match change:
            case MembershipEventType.FAILED:
                self._departed[member.name] = change
                yield from self._handle_failure(member, now)
            case MembershipEventType.LEFT:
                yield _build_member_alert(AlertKind.MEMBER_FAILED, member, "was removed from the pool", resolved=True)
                self._departed[member.name] = change
            case MembershipEventType.JOINED | MembershipEventType.RECOVERED:
                self._departed.pop(member.name, None)
                self._unstable.setdefault(member.name, (member, now))  # An earlier process may have raised the alert.
                yield _build_member_alert(AlertKind.MEMBER_FAILED, member, "is back", resolved=True)
            # The local agent may have restarted, so this says nothing about the member.
            case MembershipEventType.FORGOTTEN:
                if member.name not in self._flapping:
                    self._departed.pop(member.name, None)
                    self._unstable.pop(member.name, None)
            case MembershipEventType.UPDATED:
                pass

    def _handle_failure(self, member: GossipMember, now: datetime) -> Iterator[Alert]:
        failures = self._failures[member.name]
        failures.append(now)
        self._unstable[member.name] = (member, now)
        if member.name in self._flapping:
            return
        if len(failures) == FLAP_THRESHOLD and now - failures[0] <= FLAP_WINDOW:
            self._flapping.add(member.name)
            yield _build_flapping_alert(member)
        else:
            yield _build_failed_alert(member)

    def collect_stabilized(self, now: datetime) -> list[Alert]:
        """Resolve the flapping alerts of hosts that have had no new failure for `STABLE_AFTER`, and return the alerts.

        A host that has stayed down also gets an ordinary failure alert.
        """
        alerts: list[Alert] = []
        for name, (member, since) in list(self._unstable.items()):
            if self._is_watching and now - since >= STABLE_AFTER:
                del self._unstable[name]
                departure = self._departed.get(name)
                alerts.append(_build_flapping_resolution(member, departure))
                if name in self._flapping and departure is MembershipEventType.FAILED:
                    alerts.append(_build_failed_alert(member))
                self._flapping.discard(name)
        for name in [name for name, seen in self._failures.items() if now - seen[-1] > FLAP_WINDOW]:
            if name not in self._flapping:
                del self._failures[name]
        return alerts


def _build_member_alert(
    kind: AlertKind, member: GossipMember, text: str, *, cause: str = "", resolved: bool = False
) -> Alert:
    where = f" ({member.address})" if member.address else ""
    return Alert(
        kind, member.name, f"{member.name}{where} {text}.", site=get_site_from_tags(member.tags), cause=cause,
        suggested_command="warrener workers", resolved=resolved,
    )  # fmt: skip


def _build_failed_alert(member: GossipMember) -> Alert:
    return _build_member_alert(
        AlertKind.MEMBER_FAILED, member,
        "has stopped responding to the other members; its attempts will be requeued when their leases expire",
        cause="The host or its network is down, the host is overloaded or frozen, or its Serf agent was killed.",
    )  # fmt: skip


def _build_flapping_alert(member: GossipMember) -> Alert:
    return _build_member_alert(
        AlertKind.MEMBER_FLAPPING,
        member,
        f"failed and recovered {FLAP_THRESHOLD} times within {FLAP_WINDOW.total_seconds() / 60:g} minutes; "
        "further failures are not reported until it is stable",
        cause="The network is losing packets, the host is overloaded or swapping, or two hosts have the same name.",
    )


def _build_flapping_resolution(member: GossipMember, departure: MembershipEventType | None) -> Alert:
    text = {
        MembershipEventType.FAILED: "has stopped flapping and remains down",
        MembershipEventType.LEFT: "has left the pool",
        None: "is stable again",
    }[departure]
    return _build_member_alert(AlertKind.MEMBER_FLAPPING, member, text, resolved=True)


MIN_OUTAGE_DURATION = timedelta(seconds=10)
"""How long an outage must last to raise an alert. A broker restart takes longer than this."""

OUTAGE_REPEAT_INTERVAL = timedelta(minutes=1)
"""How often an outage alert is repeated. Another service that can reach the component may have resolved it."""


@dataclass(frozen=True, slots=True)
class _MonitoredComponent:
    kind: AlertKind
    subject: str
    outage_text: str
    cause: str
    suggested_command: str


def get_monitored_components(host: str) -> Mapping[str, _MonitoredComponent]:
    """Return the components whose outages are monitored, each with the texts for its alert."""
    return {
        "gossip": _MonitoredComponent(
            AlertKind.MEMBERSHIP_UNAVAILABLE, f"Serf agent on {host}",
            f"The gossip service on {host} cannot reach its Serf agent, so failed hosts are detected late",
            "The agent is not running, does not listen at the address in WARRENER_GOSSIP, or uses a different key.",
            "serf members",
        ),
        "broker": _MonitoredComponent(
            AlertKind.BROKER_UNAVAILABLE, "broker",
            f"The broker is unavailable from {host}; accepted work will start when it recovers",
            "RabbitMQ is down or unreachable, its disk or memory is full, or this service's user cannot log in.",
            "rabbitmq-diagnostics status",
        ),
        "store": _MonitoredComponent(
            AlertKind.STORE_UNAVAILABLE, "database",
            f"The database is unavailable from {host}; no runs are accepted and no tasks are scheduled",
            "The database is down, unreachable or read-only, its disk is full, or it has reached its connection limit.",
            "pg_isready",
        ),
    }  # fmt: skip


@dataclass(slots=True)
class _Outage:
    since: datetime
    reason: str
    alerted_at: datetime | None = None

    @property
    def due_at(self) -> datetime:
        """When the alert is to be raised, or repeated."""
        return self.since + MIN_OUTAGE_DURATION if self.alerted_at is None else self.alerted_at + OUTAGE_REPEAT_INTERVAL


@dataclass(slots=True)
class OutageAlertTracker:
    """Raises and resolves alerts for outages of the broker, the database and the Serf agent."""

    components: Mapping[str, _MonitoredComponent]
    _outages: dict[str, _Outage] = field(default_factory=dict)
    _reached: set[str] = field(default_factory=set)

    def record_unavailable(self, component: str, reason: str, now: datetime) -> None:
        """Record that a component could not be reached."""
        known = self._outages.setdefault(component, _Outage(now, reason))
        known.reason = reason

    def record_available(self, component: str, now: datetime) -> list[tuple[Alert, datetime]]:
        """Record that a component is reachable, and return the alert that resolves its outage, if one is needed.

        The first contact after a start always gives such an alert, because an earlier process may have raised one.
        """
        outage = self._outages.pop(component, None)
        first = component not in self._reached
        self._reached.add(component)
        if (outage is None or outage.alerted_at is None) and not first:
            return []
        return [(self._build_alert(component, "", resolved=True), now)]

    def collect_due_alerts(self, now: datetime) -> list[tuple[Alert, datetime]]:
        """Return the alerts that are due for ongoing outages, each with its time."""
        alerts: list[tuple[Alert, datetime]] = []
        for component, outage in self._outages.items():
            if now >= outage.due_at:
                alerts.append(
                    (self._build_alert(component, outage.reason), outage.since if outage.alerted_at is None else now)
                )
                outage.alerted_at = now
        return alerts

    def get_next_due_time(self) -> datetime | None:
        """Return when `collect_due_alerts` will next have a result, or `None` if there is no outage."""
        return min((outage.due_at for outage in self._outages.values()), default=None)

    def get_active_alert(self, component: str) -> tuple[Alert, datetime] | None:
        """Return the alert and the start time of a component's outage, or `None` if no alert has been raised."""
        outage = self._outages.get(component)
        return (
            None
            if outage is None or outage.alerted_at is None
            else (self._build_alert(component, outage.reason), outage.since)
        )

    def _build_alert(self, component: str, reason: str, *, resolved: bool = False) -> Alert:
        monitored = self.components[component]
        if resolved:
            return Alert(
                monitored.kind, monitored.subject, f"The {monitored.subject} can be reached again.", resolved=True
            )
        return Alert(
            monitored.kind,
            monitored.subject,
            f"{monitored.outage_text}: {reason}.",
            cause=monitored.cause,
            suggested_command=monitored.suggested_command,
        )


SCHEDULER_CHECK_INTERVAL_S = 5.0
_MAX_RESTART_S = 30.0
"""How long a start or a restart of the only scheduler may take without an alert, in addition to a shard lease."""
_SCHEDULERS = "installation"
NO_SCHEDULER_INCIDENT = build_incident_key(AlertKind.NO_SCHEDULER, _SCHEDULERS)


class SchedulerAlertTracker:
    """Raises an alert when no scheduler renews its shard leases, and resolves it when one is seen to do so.

    It counts checks instead of seconds, so that a stall of this process does not look like one of the schedulers.
    """

    def __init__(self, shard_lease: timedelta) -> None:
        self._checks_until_alert = math.ceil(
            (_MAX_RESTART_S + shard_lease.total_seconds()) / SCHEDULER_CHECK_INTERVAL_S
        )
        self._heartbeats: dict[int, int] = {}
        self._unchanged_checks = 0

    @property
    def is_next_check_decisive(self) -> bool:
        """Whether the next check raises the alert, unless a scheduler has renewed a lease by then."""
        return self._unchanged_checks + 1 >= self._checks_until_alert

    def restart_count(self) -> None:
        """Give the schedulers their full time again, because the database was unavailable to them too."""
        self._unchanged_checks = 0

    def check(self, leases: Sequence[ShardLeaseRow], *, is_open: bool) -> Alert | None:
        """Compare the leases with those of the last check, and return the alert or its resolution if one is due.

        Call this every `SCHEDULER_CHECK_INTERVAL_S`. `is_open` says whether the database has an open incident.
        """
        before = self._heartbeats
        self._heartbeats = {lease.shard: lease.heartbeat for lease in leases}
        renewed = [lease for lease in leases if lease.heartbeat != before.get(lease.shard, lease.heartbeat)]
        if not renewed:
            is_due = self.is_next_check_decisive
            self._unchanged_checks += 1
            return _build_no_scheduler_alert() if is_due and not is_open else None
        self._unchanged_checks = 0
        leaders = sorted({lease.leader for lease in renewed if lease.leader is not None})
        if is_open and leaders:
            text = f"Tasks are being scheduled again, by {', '.join(leaders)}."
            return Alert(AlertKind.NO_SCHEDULER, _SCHEDULERS, text, resolved=True)
        return None


def _build_no_scheduler_alert() -> Alert:
    return Alert(
        AlertKind.NO_SCHEDULER,
        _SCHEDULERS,
        "No scheduler is running. Runs are still accepted, but no task starts, and running jobs are suspended.",
        cause="All schedulers were stopped, have crashed or cannot reach the database. Read their logs, and start one.",
        suggested_command="warrener admin doctor",
    )
