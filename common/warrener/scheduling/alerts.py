"""Alerts: their kinds and words, as rules without I/O.

    cause ──▶ Alert ──▶ row of `alerts` ──▶ the gossip program's desk: routes, folding ──▶ mail, webhook

A program with a store writes an alert in the transaction of its cause (`Changes.alerts`, in a scheduler `tick.alert`).
A program without a store sends it as `alert/1` (`warrener.runtime.messaging`). Raising an open alert again only changes
a count, so no program has to remember its alerts. An alert with `resolved=True` ends the episode; without an episode it has
no effect.

A new kind is a line of `AlertKind` and one of `RULES`, and nothing else.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from types import MappingProxyType

from warrener.core import credentials
from warrener.core.ids import DEFAULT_PROJECT

MAX_LINE_LENGTH = 500
"""The most characters of each line of an alert."""

MAX_EXCERPT_BYTES = 4096
"""The most bytes of what a task printed that an alert carries."""

MAX_SUBJECT_LENGTH = 200


class Severity(StrEnum):
    """The urgency of an alert. Quiet hours hold back all but critical ones."""

    CRITICAL = "critical"  # the deployment, or a part of it, does not work
    ERROR = "error"  # requested work will not come
    WARNING = "warning"  # one of the above may follow
    INFO = "info"  # good to know

    @property
    def rank(self) -> int:
        """0 for the most urgent."""
        return list(Severity).index(self)


class AlertKind(StrEnum):
    """The kinds of alerts. The recovery of each is the same kind with `resolved=True`."""

    MEMBER_FAILED = "member-failed"  # gossip: a host died or cannot be reached; over: it is back, or out of the pool
    MEMBER_LEFT = "member-left"  # gossip: a host left as planned; over: it joined again
    MEMBER_FLAPPING = "member-flapping"  # gossip: a host goes and comes all the time; over: it has been stable
    WORKER_LOST = "worker-lost"  # a worker fell silent while its host lives, as far as is known; over: it is back
    TASK_FAILED = "task-failed"  # a task failed for good; over: it was given another go
    START_TIMEOUT = "grace-missed"  # no worker could start a task in its grace; over: it was given another go
    DEADLINE_MISSED = "deadline-missed"  # a result was not there when it was due; over: it came
    DEADLINE_AT_RISK = "deadline-foreseen"  # the expected path of a run no longer fits; over: the run has ended
    SCHEDULE_LAGGING = "schedule-trouble"  # fires are lost, or held back too long; over: the schedule keeps up again
    WAIT_STUCK = "wait-stuck"  # half the timeout of a wait has passed; over: the wait has ended
    DATA_STALE = "data-stale"  # a data set has had no usable version for too long; over: it has one
    DATA_CHECK = "data-check"  # a check of a version has failed; over: a later one is sound
    DEAD_LETTER = "dead-letter"  # a trigger or a source could not take an event; over: they are replayed
    CIRCUIT_OPEN = "circuit-open"  # a target is down, and its tasks wait; over: it answers again
    WATCHER_DOWN = "watcher-down"  # the events of a subscription cannot be pushed; over: they can
    RUN_STUCK = "run-stuck"  # a run has made no progress for long; over: it moves again, or ended
    NO_MATCH = "no-match"  # no known worker could do some ready tasks; over: one could, or they are gone
    RESERVE_BROKEN = "reserve-broken"  # other classes fill strictly reserved slots; over: they have left them
    TASK_POISON = "task-poison"  # workers die of a task; over: it was let out of quarantine
    HOST_QUARANTINED = "host-set-aside"  # a host gets no more work because of its failures; over: it gets work again
    SITE_SPLIT = "site-torn"  # hosts that name one site do not share its folder; over: they do
    MESSAGE_DEAD_LETTERED = "message-parked"  # a message was parked; over: it was replayed or dropped
    ROW_QUARANTINED = "row-aside"  # a scheduler cannot work with a row, or a large run; over: never by itself
    CPU_LIMIT = "cpu-limit"  # one step of a workflow used too much of a scheduler's CPU time; over: never by itself
    BACKLOG = "backlog"  # more waits than should; over: half of that or less
    AUTOSCALER_ERROR = "workers-trouble"  # workers cannot be started or stopped as wanted; over: they can
    BROKER_UNAVAILABLE = "broker-trouble"  # over: it is back
    STORE_UNAVAILABLE = "store-trouble"  # over: it is back
    MEMBERSHIP_UNAVAILABLE = "gossip-trouble"  # the Serf agent; over: it is back
    CLOCK_SKEW = "clock-trouble"  # the clock of a scheduler's host is wrong, or was; over: it is right
    TEST = "test"  # `warrener alerts test`
    RUN_ENDED = "run-ended"  # a run with `notify` has succeeded, or was cancelled
    RUN_FAILED = "run-failed"  # a run with `notify` has failed


OWNER_ALERT_KINDS = frozenset({AlertKind.RUN_ENDED, AlertKind.RUN_FAILED})
"""The kinds for the owner of a run: a route takes them only by name. They are over at once."""


@dataclass(frozen=True, slots=True)
class AlertKindInfo:
    """The rule of a kind: its severity, the words for one alert and for many, and those for its end."""

    severity: Severity
    singular: str
    plural: str
    resolved: str


_C, _E, _W, _I = Severity

ALERT_KIND_INFO: Mapping[str, AlertKindInfo] = MappingProxyType(
    {
        AlertKind.MEMBER_FAILED: AlertKindInfo(_C, "host failed", "hosts failed", "over"),
        AlertKind.MEMBER_LEFT: AlertKindInfo(_I, "host left", "hosts left", "joined again"),
        AlertKind.MEMBER_FLAPPING: AlertKindInfo(_W, "host comes and goes", "hosts come and go", "stable again"),
        AlertKind.WORKER_LOST: AlertKindInfo(_C, "worker lost", "workers lost", "back"),
        AlertKind.TASK_FAILED: AlertKindInfo(_E, "task failed", "tasks failed", "given another go"),
        AlertKind.START_TIMEOUT: AlertKindInfo(_E, "task expired", "tasks expired", "given another go"),
        AlertKind.DEADLINE_MISSED: AlertKindInfo(_E, "deadline missed", "deadlines missed", "done late"),
        AlertKind.DEADLINE_AT_RISK: AlertKindInfo(_W, "run will be late", "runs will be late", "ended"),
        AlertKind.SCHEDULE_LAGGING: AlertKindInfo(
            _E, "schedule falls behind", "schedules fall behind", "keeping up again"
        ),
        AlertKind.WAIT_STUCK: AlertKindInfo(_W, "long wait", "long waits", "over"),
        AlertKind.DATA_STALE: AlertKindInfo(_E, "stale data set", "stale data sets", "fresh again"),
        AlertKind.DATA_CHECK: AlertKindInfo(_E, "check of data failed", "checks of data failed", "sound again"),
        AlertKind.DEAD_LETTER: AlertKindInfo(_E, "dead letter", "dead letters", "replayed"),
        AlertKind.CIRCUIT_OPEN: AlertKindInfo(_E, "target down", "targets down", "up again"),
        AlertKind.WATCHER_DOWN: AlertKindInfo(_W, "watcher down", "watchers down", "up again"),
        AlertKind.RUN_STUCK: AlertKindInfo(_W, "run stuck", "runs stuck", "moving again"),
        AlertKind.NO_MATCH: AlertKindInfo(_W, "requirement not met", "requirements not met", "over"),
        AlertKind.RESERVE_BROKEN: AlertKindInfo(_W, "reserve broken", "reserves broken", "restored"),
        AlertKind.TASK_POISON: AlertKindInfo(_E, "poisonous task", "poisonous tasks", "released"),
        AlertKind.HOST_QUARANTINED: AlertKindInfo(_W, "host set aside", "hosts set aside", "getting work again"),
        AlertKind.SITE_SPLIT: AlertKindInfo(
            _E, "site is several folders", "sites are several folders", "one folder again"
        ),
        AlertKind.MESSAGE_DEAD_LETTERED: AlertKindInfo(_W, "message parked", "messages parked", "taken care of"),
        AlertKind.ROW_QUARANTINED: AlertKindInfo(_E, "row left aside", "rows left aside", "over"),
        AlertKind.CPU_LIMIT: AlertKindInfo(_W, "workflow over the CPU limit", "workflows over the CPU limit", "over"),
        AlertKind.BACKLOG: AlertKindInfo(_W, "backlog", "backlogs", "worked off"),
        AlertKind.AUTOSCALER_ERROR: AlertKindInfo(_E, "trouble with workers", "troubles with workers", "over"),
        AlertKind.BROKER_UNAVAILABLE: AlertKindInfo(_C, "trouble with the broker", "troubles with the broker", "over"),
        AlertKind.STORE_UNAVAILABLE: AlertKindInfo(
            _C, "trouble with the database", "troubles with the database", "over"
        ),
        AlertKind.MEMBERSHIP_UNAVAILABLE: AlertKindInfo(_C, "trouble with gossip", "troubles with gossip", "over"),
        AlertKind.CLOCK_SKEW: AlertKindInfo(_W, "wrong clock", "wrong clocks", "right again"),
        AlertKind.TEST: AlertKindInfo(_I, "test", "tests", "over"),
        AlertKind.RUN_ENDED: AlertKindInfo(_I, "run ended", "runs ended", "over"),
        AlertKind.RUN_FAILED: AlertKindInfo(_E, "run failed", "runs failed", "over"),
    }
)

_UNKNOWN_KIND_INFO = AlertKindInfo(_E, "alert", "alerts", "over")


def get_alert_kind_info(kind: str) -> AlertKindInfo:
    """Return the rule of a kind; kinds of a newer program have a default."""
    return ALERT_KIND_INFO.get(kind, _UNKNOWN_KIND_INFO)


@dataclass(frozen=True, slots=True)
class Alert:
    """An alert for admins, or, with `over`, its end.

    `subject` is a `RUN/TASK`, a member or a queue; with the kind it names the episode. `text` is one sentence; `cause`
    the probable cause, `look` a command to look further, `excerpt` the end of the log. `severity` is the kind's unless
    given.

    All texts become clean, redacted lines of bounded length: a new line in a task's name can neither forge a header of
    a mail nor keep the alert from being told.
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
    project: str = DEFAULT_PROJECT

    def __post_init__(self) -> None:
        set_field = object.__setattr__
        set_field(self, "kind", str(self.kind))
        set_field(self, "subject", to_single_line(self.subject, MAX_SUBJECT_LENGTH) or "?")
        set_field(
            self, "severity", Severity(self.severity) if self.severity else get_alert_kind_info(self.kind).severity
        )
        for name in ("text", "cause", "suggested_command"):
            set_field(self, name, redact_secrets(to_single_line(getattr(self, name), MAX_LINE_LENGTH)))
        for name in ("site", "owner", "project"):
            set_field(self, name, to_single_line(getattr(self, name), MAX_SUBJECT_LENGTH))
        if self.excerpt:
            set_field(
                self, "excerpt", truncate_to_tail(redact_secrets(strip_control_characters(_take_tail(self.excerpt))))
            )

    @property
    def effective_severity(self) -> Severity:
        """The severity, which there always is."""
        assert self.severity is not None
        return self.severity

    @property
    def incident(self) -> str:
        """The key of its episode."""
        return build_incident_key(self.kind, self.subject)


def build_incident_key(kind: str, subject: str) -> str:
    """Return the key of an episode."""
    return f"{kind}:{subject}"


# ── text from outside ────────────────────────────────────────────────────────────────────────────────────────────


# Every pattern here is linear in what others chose: each repetition either ends where the next part begins, or keeps
# what it took (`++`, `*+`), which no group may: Python before 3.11.5 then loses a part of it. A secret is recognised by
# its last letters before the value, so no search looks back.
_ESCAPE_SEQUENCES = re.compile(
    r"\x1b(?:\[[0-?]*+[ -/]*+[@-~]|[\]PX^_][^\x07\x1b\n]*+(?:\x07|\x1b\\)?|[ -/]*+[0-~])|\x9b[0-?]*+[ -/]*+[@-~]"
)
# Controls, signs that turn the direction of writing, invisible ones (but joiners: some scripts need them), and lone
# surrogates, which no encoding takes.
_UNSAFE_CHARACTERS = re.compile(
    "[\x00-\x08\x0b-\x1f\x7f-\x9f\u061c\u200b\u200e\u200f\u202a-\u202e\u2060-\u2069\ufeff\ud800-\udfff]"
)
_SECRET_PATTERN = re.compile(
    credentials.URL_PASSWORD_REGEX
    + r"""
    | (?P<name>(?:password|passwd|secret|token|(?:api|access|auth)[_-]?key)[\w-]{0,20}["']?\s{0,3}[=:]\s{0,3}["']?)
      (?:(?<=")(?:\\.|[^"\\\n]){1,500} | (?<=')(?:\\.|[^'\\\n]){1,500} | [^\s"';&]{1,500})
    | (?P<scheme>\b(?:bearer|basic)\s)[A-Za-z0-9+/=._~-]{8,2000}
    | \b(?:AKIA[0-9A-Z]{16}|gh[pousr]_[A-Za-z0-9]{20,255}|glpat-[\w-]{20,100}|xox[abprs]-[\w-]{10,200})
    | \beyJ[\w-]{10,}+(?:\.[\w-]++)*
    | -----BEGIN[ A-Z]{0,40}PRIVATE[ ]KEY-----(?:[^-]++|-(?!----))*(?:-----END[ A-Z]{0,40}-----)?
    | \A(?:[^-]++|-(?!----))*-----END[ A-Z]{0,40}PRIVATE[ ]KEY-----
    """,
    re.VERBOSE | re.IGNORECASE | re.DOTALL,
)
_SECRET_MARKERS = (
    "password", "passwd", "secret", "token", "key", "://", "bearer", "basic", "akia", "ghp_", "gho_", "ghu_", "ghs_",
    "ghr_", "glpat-", "xox", "eyj",
)  # fmt: skip
"""One of these is in every text that holds a secret; most texts have none, and need no search."""
_REDACTION = "***"


def strip_control_characters(text: str) -> str:
    """Remove characters that would steer a terminal or confuse a mail; new lines and tabs stay."""
    text = text.replace("\r\n", "\n").replace("\r", "\n").replace("\u2028", "\n").replace("\u2029", "\n")
    return _UNSAFE_CHARACTERS.sub("", _ESCAPE_SEQUENCES.sub("", text) if "\x1b" in text or "\x9b" in text else text)


def to_single_line(text: str, max_length: int) -> str:
    """Squeeze a text to one clean line."""
    if text.isascii() and text.isprintable() and len(text) <= max_length and "  " not in text:
        return text.strip()
    line = " ".join(strip_control_characters(text[: 4 * max_length]).split())
    return line if len(line) <= max_length else f"{line[: max_length - 1]}…"


def redact_secrets(text: str) -> str:
    """Hide text that looks like a password, token or key."""
    lowered = text.casefold()
    return _SECRET_PATTERN.sub(_redact_match, text) if any(marker in lowered for marker in _SECRET_MARKERS) else text


def _redact_match(found: re.Match[str]) -> str:
    prefix = found["url"] or found["name"] or found["scheme"]
    if found["url"]:
        return f"{prefix}:{_REDACTION}@"
    return f"{prefix or ''}{_REDACTION}"


def _take_tail(text: str) -> str:
    """Keep the last lines of a text before any search in it: twice the room of an excerpt."""
    if len(text) <= 2 * MAX_EXCERPT_BYTES:
        return text
    tail = text[-2 * MAX_EXCERPT_BYTES :]
    return tail.partition("\n")[2] or tail  # half a line may be half a password


def truncate_to_tail(text: str, max_bytes: int = MAX_EXCERPT_BYTES) -> str:
    """Keep the end of a clean text, within so many bytes of UTF-8."""
    raw = text.encode()
    if len(raw) <= max_bytes:
        return text
    ellipsis = "…"
    return ellipsis + raw[-(max_bytes - len(ellipsis.encode())) :].decode(errors="ignore")
