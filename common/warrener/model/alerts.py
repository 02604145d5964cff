"""Defines alerts and their kinds, and sanitizes the text that they carry.

    cause ──▶ Alert ──▶ `alerts` table ──▶ gossip service (routing, grouping) ──▶ email, webhook

A service with database access writes an alert in the same transaction as its cause, through `ChangeSet.alerts` or the
scheduler's `Tick.alert`. Other services send it as a message with `warrener.runtime.messaging.send_alert`.

Raising an alert that is already open only increments a count, so services need not remember their alerts. An alert with
`resolved=True` closes the incident, and has no effect if none is open.

An alert is resolved only on evidence that its cause has gone, such as a new measurement or a successful request.
Unknown is not healthy: a restart, a lost connection, or silence while nobody was listening resolves nothing.

To add a kind of alert, add one entry to `AlertKind` and one to `ALERT_KIND_INFO`.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from itertools import islice
from types import MappingProxyType

from warrener.core.errors import FailureCause
from warrener.formats.control_characters import shorten_reason, strip_control_characters
from warrener.formats.json_utils import Json, dump_json_unicode
from warrener.formats.redaction import redact_param, redact_secrets

MAX_LINE_LENGTH = 500
"""The maximum number of characters in each single-line field of an alert."""

MAX_EXCERPT_BYTES = 4096
"""The maximum size of the task output that an alert includes."""

MAX_SUBJECT_LENGTH = 200

MAX_SUMMARIZED_PARAMS = 10
MAX_PARAM_LENGTH = 100
"""The number of parameters in a summary, and the number of characters of each value."""


class Severity(StrEnum):
    """The urgency of an alert. During quiet hours, only critical alerts are sent."""

    CRITICAL = "critical"  # The installation, or a part of it, is not working.
    ERROR = "error"  # Requested work will not be done.
    WARNING = "warning"  # An error or a critical problem may follow.
    INFO = "info"  # No action is needed.

    @property
    def rank(self) -> int:
        """The severity as a sort key, where 0 is the most urgent."""
        return list(Severity).index(self)


class AlertKind(StrEnum):
    """The kinds of alerts. An alert is resolved by raising the same kind with `resolved=True`."""

    # Gossip reports a host as dead or unreachable. Resolved when it returns or is removed from the pool.
    MEMBER_FAILED = "member-failed"
    # Gossip reports that a host keeps failing and returning. Resolved when it is stable.
    MEMBER_FLAPPING = "member-flapping"
    # A worker went silent although its host appears to be alive. Resolved when the worker is back.
    WORKER_LOST = "worker-lost"
    # A worker cannot reach its target, for example because a login has expired. Resolved when it can again.
    TARGET_UNREACHABLE = "target-unreachable"
    TASK_FAILED = "task-failed"  # A task failed permanently. Resolved when it is retried.
    # No worker started a task within its start timeout. Resolved when the task is retried.
    START_TIMEOUT = "start-timeout"
    DEADLINE_MISSED = "deadline-missed"  # A task did not finish by its deadline. Resolved when its result arrives.
    # A run's critical path is expected to miss a deadline. Resolved when the run finishes.
    DEADLINE_AT_RISK = "deadline-at-risk"
    # A schedule is dropping or delaying occurrences. Resolved when it catches up.
    SCHEDULE_LAGGING = "schedule-lagging"
    WAIT_STUCK = "wait-stuck"  # A wait has used half of its timeout. Resolved when the wait ends.
    # A trigger or an event source could not process an event. Resolved when the events are replayed.
    DEAD_LETTER = "dead-letter"
    # A target is down, and its tasks are waiting. Resolved when the target responds again.
    CIRCUIT_OPEN = "circuit-open"
    RUN_STUCK = "run-stuck"  # A run has made no progress for a long time. Resolved when it makes progress or finishes.
    # No known worker can run some ready tasks. Resolved when one can, or when the tasks are gone.
    NO_MATCH = "no-match"
    # Other classes are using strictly reserved slots. Resolved when they have released them.
    RESERVE_BROKEN = "reserve-broken"
    TASK_POISON = "task-poison"  # A task keeps crashing workers. Resolved when the task is released from quarantine.
    # A host gets no work because of repeated failures. Resolved when it gets work again.
    HOST_QUARANTINED = "host-quarantined"
    SITE_SPLIT = "site-split"  # Hosts with the same site name do not share a directory. Resolved when they do.
    # A broker message became a dead letter. Resolved when it is replayed or dropped.
    MESSAGE_DEAD_LETTERED = "message-dead-lettered"
    # A scheduler cannot process a schedule, a trigger, a wait or an event. Never resolved automatically.
    PROCESSING_ERROR = "processing-error"
    # A workflow used too much of a scheduler's CPU time in one step. Never resolved automatically.
    CPU_LIMIT = "cpu-limit"
    BACKLOG = "backlog"  # A backlog exceeds its threshold. Resolved when it falls to half of the threshold or less.
    WORKER_FLEET_ERROR = "worker-fleet-error"  # Workers cannot be started or stopped. Resolved when they can.
    BROKER_UNAVAILABLE = "broker-unavailable"  # Resolved when the broker is available again.
    STORE_UNAVAILABLE = "store-unavailable"  # Resolved when the database is available again.
    MEMBERSHIP_UNAVAILABLE = "gossip-unavailable"  # Resolved when the Serf agent is available again.
    NO_SCHEDULER = "no-scheduler"  # No scheduler renews its shard leases. Resolved when one does.
    DISK_LOW = "disk-low"  # A disk is nearly full. Resolved when it has clearly more space than the threshold.
    # An owner has failed tasks, but no email address. Resolved when the owner gets one.
    OWNER_UNREACHABLE = "owner-unreachable"
    CLOCK_SKEW = "clock-skew"  # The clock of a scheduler's host is or was wrong. Resolved when it is correct.
    # The token of an administrator or a service account expires soon. Resolved when it is replaced or revoked.
    TOKEN_EXPIRING = "token-expiring"  # noqa: S105
    BACKUP_FAILED = "backup-failed"  # The daily backup has failed. Resolved by the next one that succeeds.
    # A migration has stopped something that used a removed feature. Never resolved automatically.
    UPGRADE = "upgrade"
    TEST = "test"  # Raised by `warrener admin alerts test`.
    RUN_ENDED = "run-ended"  # A run with `notify` has succeeded or was cancelled.
    RUN_FAILED = "run-failed"  # A run with `notify` has failed.


OWNER_ALERT_KINDS = frozenset({AlertKind.RUN_ENDED, AlertKind.RUN_FAILED})
"""The kinds that notify a run's owner. They are resolved immediately, and a route must name them to match them."""

TASK_FAILURE_KINDS = frozenset({AlertKind.TASK_FAILED, AlertKind.START_TIMEOUT, AlertKind.TASK_POISON})
"""The kinds that report a failed task. They are sent to the owner of its run."""


@dataclass(frozen=True, slots=True)
class AlertKindInfo:
    """The default severity of an alert kind, and its labels for one alert, for several, and for the resolution."""

    severity: Severity
    singular: str
    plural: str
    resolved: str


_C, _E, _W, _I = Severity

ALERT_KIND_INFO: Mapping[str, AlertKindInfo] = MappingProxyType(
    {
        AlertKind.MEMBER_FAILED: AlertKindInfo(_C, "host failed", "hosts failed", "resolved"),
        AlertKind.MEMBER_FLAPPING: AlertKindInfo(_W, "host flapping", "hosts flapping", "stable again"),
        AlertKind.TARGET_UNREACHABLE: AlertKindInfo(_C, "target unreachable", "targets unreachable", "recovered"),
        AlertKind.WORKER_LOST: AlertKindInfo(_C, "worker lost", "workers lost", "recovered"),
        AlertKind.TASK_FAILED: AlertKindInfo(_E, "task failed", "tasks failed", "retried"),
        AlertKind.START_TIMEOUT: AlertKindInfo(_E, "task expired", "tasks expired", "retried"),
        AlertKind.DEADLINE_MISSED: AlertKindInfo(_E, "deadline missed", "deadlines missed", "finished late"),
        AlertKind.DEADLINE_AT_RISK: AlertKindInfo(_W, "run will be late", "runs will be late", "ended"),
        AlertKind.SCHEDULE_LAGGING: AlertKindInfo(_E, "schedule lagging", "schedules lagging", "caught up"),
        AlertKind.WAIT_STUCK: AlertKindInfo(_W, "long wait", "long waits", "resolved"),
        AlertKind.DEAD_LETTER: AlertKindInfo(_E, "event dead-lettered", "events dead-lettered", "replayed"),
        AlertKind.CIRCUIT_OPEN: AlertKindInfo(_E, "target down", "targets down", "up again"),
        AlertKind.RUN_STUCK: AlertKindInfo(_W, "run stuck", "runs stuck", "progressing again"),
        AlertKind.NO_MATCH: AlertKindInfo(_W, "requirement not met", "requirements not met", "resolved"),
        AlertKind.RESERVE_BROKEN: AlertKindInfo(_W, "slot reserve violated", "slot reserves violated", "restored"),
        AlertKind.TASK_POISON: AlertKindInfo(_E, "poison task", "poison tasks", "released"),
        AlertKind.HOST_QUARANTINED: AlertKindInfo(_W, "host quarantined", "hosts quarantined", "released"),
        AlertKind.SITE_SPLIT: AlertKindInfo(
            _E, "site directory not shared", "site directories not shared", "shared again"
        ),
        AlertKind.MESSAGE_DEAD_LETTERED: AlertKindInfo(
            _W, "message dead-lettered", "messages dead-lettered", "handled"
        ),
        AlertKind.PROCESSING_ERROR: AlertKindInfo(_E, "processing error", "processing errors", "resolved"),
        AlertKind.CPU_LIMIT: AlertKindInfo(
            _W, "workflow over the CPU limit", "workflows over the CPU limit", "resolved"
        ),
        AlertKind.BACKLOG: AlertKindInfo(_W, "backlog", "backlogs", "cleared"),
        AlertKind.WORKER_FLEET_ERROR: AlertKindInfo(_E, "worker fleet error", "worker fleet errors", "resolved"),
        AlertKind.BROKER_UNAVAILABLE: AlertKindInfo(_C, "broker outage", "broker outages", "resolved"),
        AlertKind.STORE_UNAVAILABLE: AlertKindInfo(_C, "database outage", "database outages", "resolved"),
        AlertKind.MEMBERSHIP_UNAVAILABLE: AlertKindInfo(_C, "gossip outage", "gossip outages", "resolved"),
        AlertKind.NO_SCHEDULER: AlertKindInfo(_C, "no scheduler", "scheduler outages", "resolved"),
        AlertKind.DISK_LOW: AlertKindInfo(_W, "disk nearly full", "disks nearly full", "resolved"),
        AlertKind.OWNER_UNREACHABLE: AlertKindInfo(
            _W, "owner without an email address", "owners without an email address", "resolved"
        ),
        AlertKind.TOKEN_EXPIRING: AlertKindInfo(_W, "token expires soon", "tokens expire soon", "replaced"),
        AlertKind.UPGRADE: AlertKindInfo(_E, "stopped by an upgrade", "stopped by an upgrade", "resolved"),
        AlertKind.CLOCK_SKEW: AlertKindInfo(_W, "clock error", "clock errors", "corrected"),
        AlertKind.BACKUP_FAILED: AlertKindInfo(_E, "backup failed", "backups failed", "resolved"),
        AlertKind.TEST: AlertKindInfo(_I, "test", "tests", "resolved"),
        AlertKind.RUN_ENDED: AlertKindInfo(_I, "run ended", "runs ended", "resolved"),
        AlertKind.RUN_FAILED: AlertKindInfo(_E, "run failed", "runs failed", "resolved"),
    }
)

_UNKNOWN_KIND_INFO = AlertKindInfo(_E, "alert", "alerts", "resolved")


def get_alert_kind_info(kind: str) -> AlertKindInfo:
    """Return the severity and labels of an alert kind, or defaults if the kind is from a newer version."""
    return ALERT_KIND_INFO.get(kind, _UNKNOWN_KIND_INFO)


@dataclass(frozen=True, slots=True)
class Alert:
    """An alert for administrators, or the resolution of one.

    All text is sanitized and truncated, and secrets are redacted. A newline in a task's name can therefore neither
    forge an email header nor prevent the alert from being sent.

    Attributes:
        kind: An `AlertKind` value.
        subject: What the alert is about, such as `RUN/TASK`, a host or a queue. The kind and the subject identify the
            incident.
        text: One sentence that describes the problem.
        severity: The severity, which defaults to that of the kind.
        site: The affected site, if any.
        owner: The owner of the affected work, if any.
        cause: The probable cause.
        suggested_command: A command with which to investigate.
        excerpt: The end of the task's log.
        resolved: Whether this alert closes the incident.
        project: The project whose members may see the alert. If it is empty, only administrators may.
    """

    kind: str
    subject: str
    text: str
    severity: Severity | None = None
    site: str = ""
    owner: str = ""
    cause: str = ""
    suggested_command: str = ""
    excerpt: str = ""
    resolved: bool = False
    project: str = ""

    def __post_init__(self) -> None:
        set_field = object.__setattr__
        set_field(self, "kind", str(self.kind))
        set_field(self, "subject", to_single_line(self.subject, MAX_SUBJECT_LENGTH) or "?")
        set_field(
            self, "severity", Severity(self.severity) if self.severity else get_alert_kind_info(self.kind).severity
        )
        for name in ("text", "cause", "suggested_command"):
            line = redact_secrets(to_single_line(getattr(self, name), 10 * MAX_LINE_LENGTH))
            set_field(self, name, shorten_reason(line, MAX_LINE_LENGTH))
        for name in ("site", "owner", "project"):
            set_field(self, name, to_single_line(getattr(self, name), MAX_SUBJECT_LENGTH))
        if self.excerpt:
            set_field(
                self, "excerpt", truncate_to_tail(redact_secrets(strip_control_characters(_take_tail(self.excerpt))))
            )

    @property
    def effective_severity(self) -> Severity:
        """The severity, which is never None after initialization."""
        assert self.severity is not None
        return self.severity

    @property
    def incident(self) -> str:
        """The key, made of the kind and the subject, that all alerts about the same problem share."""
        return build_incident_key(self.kind, self.subject)


def build_incident_key(kind: str, subject: str) -> str:
    """Return the key that identifies the incident with this kind and subject."""
    return f"{kind}:{subject}"


# ── Sanitizing untrusted text ────────────────────────────────────────────────────────────────────────────────────


def to_single_line(text: str, max_length: int) -> str:
    """Collapse text into one line without control characters, truncated to `max_length` characters."""
    if text.isascii() and text.isprintable() and len(text) <= max_length and "  " not in text:
        return text.strip()
    line = " ".join(strip_control_characters(text[: 4 * max_length]).split())
    return line if len(line) <= max_length else f"{line[: max_length - 1]}…"


CAUSE_EXPLANATIONS: dict[str, str] = {
    FailureCause.EXIT: "The command failed or was killed, for example because it ran out of memory.",
    FailureCause.OOM: "The task needed more memory than it requested, or more than its host had.",
    FailureCause.ERROR: "The function raised an exception, or the command could not be started.",
    FailureCause.TIMEOUT: "The task exceeded its timeout. It is hanging, or needs more time than expected.",
    FailureCause.BEFORE: "The `before` command failed, so the main command did not run.",
    FailureCause.AFTER: "The main command finished, but the `after` command failed.",
    FailureCause.STAGE: "A source file is missing or corrupt, or a disk is full.",
    FailureCause.ENV: "The environment could not be built: a package is missing, or the package index is unreachable.",
    FailureCause.TEMPLATE: "A workflow template could not be rendered with the upstream outputs that it received.",
    FailureCause.LOST: "The task's worker crashed or lost its connection.",
    FailureCause.REJECTED: "The worker rejected the task, for example because the function is unknown, an "
    "argument has the wrong type, or a path is outside its allowed directories.",
}
"""What the common failure causes mean, for alerts and pages."""


def summarize_params(params: Mapping[str, Json]) -> dict[str, str]:
    """Return the first parameters of a run as short lines of text, without anything that looks like a secret.

    If there are more than `MAX_SUMMARIZED_PARAMS`, a last entry with the name `…` says how many are left out.
    """
    summary = {name: _summarize_param(name, value) for name, value in islice(params.items(), MAX_SUMMARIZED_PARAMS)}
    if (omitted := len(params) - len(summary)) > 0:
        summary["…"] = f"{omitted:,} more"
    return summary


def _summarize_param(name: str, value: Json) -> str:
    text = value if isinstance(value, str) else dump_json_unicode(value)
    # The text is shortened to its final length only after redaction, which needs to see where a secret ends.
    return to_single_line(redact_param(name, to_single_line(text, 10 * MAX_PARAM_LENGTH)), MAX_PARAM_LENGTH)


def _take_tail(text: str) -> str:
    """Return the last lines of a text, up to twice the size of an excerpt, to limit the cost of sanitizing it."""
    if len(text) <= 2 * MAX_EXCERPT_BYTES:
        return text
    tail = text[-2 * MAX_EXCERPT_BYTES :]
    # Drop the partial first line, which could hold part of a password that redaction would miss.
    return tail.partition("\n")[2] or tail


def truncate_to_tail(text: str, max_bytes: int = MAX_EXCERPT_BYTES) -> str:
    """Return the end of a sanitized text, limited to `max_bytes` of UTF-8."""
    raw = text.encode()
    if len(raw) <= max_bytes:
        return text
    ellipsis = "…"
    return ellipsis + raw[-(max_bytes - len(ellipsis.encode())) :].decode(errors="ignore")
