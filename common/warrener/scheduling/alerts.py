"""Alerts: their kinds and words, as rules without I/O.

    cause ──▶ Alert ──▶ row of `alerts` ──▶ the gossip program's desk: routes, folding ──▶ mail, webhook

A program with a store writes an alert in the transaction of its cause (`Changes.alerts`, in a scheduler `tick.alert`).
A program without a store sends it as `alert/1` (`warrener.runtime.messaging`). Raising an open alert again only changes
a count, so no program has to remember its alerts. An alert with `over=True` ends the episode; without an episode it has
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

MAX_LINE = 500
"""The most characters of each line of an alert."""

MAX_EXCERPT_BYTES = 4096
"""The most bytes of what a task printed that an alert carries."""

MAX_SUBJECT = 200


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
    """The kinds of alerts. The recovery of each is the same kind with `over=True`."""

    MEMBER_FAILED = "member-failed"  # gossip: a host died or cannot be reached; over: it is back, or out of the pool
    MEMBER_LEFT = "member-left"  # gossip: a host left as planned; over: it joined again
    MEMBER_FLAPPING = "member-flapping"  # gossip: a host goes and comes all the time; over: it has been stable
    WORKER_LOST = "worker-lost"  # a worker fell silent while its host lives, as far as is known; over: it is back
    TASK_FAILED = "task-failed"  # a task failed for good; over: it was given another go
    GRACE_MISSED = "grace-missed"  # no worker could start a task in its grace; over: it was given another go
    DEADLINE_MISSED = "deadline-missed"  # a result was not there when it was due; over: it came
    DEADLINE_FORESEEN = "deadline-foreseen"  # the expected path of a run no longer fits; over: the run has ended
    SCHEDULE_TROUBLE = "schedule-trouble"  # fires are lost, or held back too long; over: the schedule keeps up again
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
    HOST_SET_ASIDE = "host-set-aside"  # a host gets no more work because of its failures; over: it gets work again
    SITE_TORN = "site-torn"  # hosts that name one site do not share its folder; over: they do
    MESSAGE_PARKED = "message-parked"  # a message was parked; over: it was replayed or dropped
    ROW_ASIDE = "row-aside"  # a scheduler cannot work with a row, or a large run; over: never by itself
    CPU_LIMIT = "cpu-limit"  # one step of a workflow used too much of a scheduler's CPU time; over: never by itself
    BACKLOG = "backlog"  # more waits than should; over: half of that or less
    WORKERS_TROUBLE = "workers-trouble"  # workers cannot be started or stopped as wanted; over: they can
    BROKER_TROUBLE = "broker-trouble"  # over: it is back
    STORE_TROUBLE = "store-trouble"  # over: it is back
    GOSSIP_TROUBLE = "gossip-trouble"  # the Serf agent; over: it is back
    CLOCK_TROUBLE = "clock-trouble"  # the clock of a scheduler's host is wrong, or was; over: it is right
    TEST = "test"  # `warrener alerts test`
    RUN_ENDED = "run-ended"  # a run with `notify` has succeeded, or was cancelled
    RUN_FAILED = "run-failed"  # a run with `notify` has failed


FOR_OWNERS = frozenset({AlertKind.RUN_ENDED, AlertKind.RUN_FAILED})
"""The kinds for the owner of a run: a route takes them only by name. They are over at once."""


@dataclass(frozen=True, slots=True)
class Rule:
    """The rule of a kind: its severity, the words for one alert and for many, and those for its end."""

    severity: Severity
    one: str
    many: str
    over: str


_C, _E, _W, _I = Severity

RULES: Mapping[str, Rule] = MappingProxyType(
    {
        AlertKind.MEMBER_FAILED: Rule(_C, "host failed", "hosts failed", "over"),
        AlertKind.MEMBER_LEFT: Rule(_I, "host left", "hosts left", "joined again"),
        AlertKind.MEMBER_FLAPPING: Rule(_W, "host comes and goes", "hosts come and go", "stable again"),
        AlertKind.WORKER_LOST: Rule(_C, "worker lost", "workers lost", "back"),
        AlertKind.TASK_FAILED: Rule(_E, "task failed", "tasks failed", "given another go"),
        AlertKind.GRACE_MISSED: Rule(_E, "task expired", "tasks expired", "given another go"),
        AlertKind.DEADLINE_MISSED: Rule(_E, "deadline missed", "deadlines missed", "done late"),
        AlertKind.DEADLINE_FORESEEN: Rule(_W, "run will be late", "runs will be late", "ended"),
        AlertKind.SCHEDULE_TROUBLE: Rule(_E, "schedule falls behind", "schedules fall behind", "keeping up again"),
        AlertKind.WAIT_STUCK: Rule(_W, "long wait", "long waits", "over"),
        AlertKind.DATA_STALE: Rule(_E, "stale data set", "stale data sets", "fresh again"),
        AlertKind.DATA_CHECK: Rule(_E, "check of data failed", "checks of data failed", "sound again"),
        AlertKind.DEAD_LETTER: Rule(_E, "dead letter", "dead letters", "replayed"),
        AlertKind.CIRCUIT_OPEN: Rule(_E, "target down", "targets down", "up again"),
        AlertKind.WATCHER_DOWN: Rule(_W, "watcher down", "watchers down", "up again"),
        AlertKind.RUN_STUCK: Rule(_W, "run stuck", "runs stuck", "moving again"),
        AlertKind.NO_MATCH: Rule(_W, "requirement not met", "requirements not met", "over"),
        AlertKind.RESERVE_BROKEN: Rule(_W, "reserve broken", "reserves broken", "restored"),
        AlertKind.TASK_POISON: Rule(_E, "poisonous task", "poisonous tasks", "released"),
        AlertKind.HOST_SET_ASIDE: Rule(_W, "host set aside", "hosts set aside", "getting work again"),
        AlertKind.SITE_TORN: Rule(_E, "site is several folders", "sites are several folders", "one folder again"),
        AlertKind.MESSAGE_PARKED: Rule(_W, "message parked", "messages parked", "taken care of"),
        AlertKind.ROW_ASIDE: Rule(_E, "row left aside", "rows left aside", "over"),
        AlertKind.CPU_LIMIT: Rule(_W, "workflow over the CPU limit", "workflows over the CPU limit", "over"),
        AlertKind.BACKLOG: Rule(_W, "backlog", "backlogs", "worked off"),
        AlertKind.WORKERS_TROUBLE: Rule(_E, "trouble with workers", "troubles with workers", "over"),
        AlertKind.BROKER_TROUBLE: Rule(_C, "trouble with the broker", "troubles with the broker", "over"),
        AlertKind.STORE_TROUBLE: Rule(_C, "trouble with the database", "troubles with the database", "over"),
        AlertKind.GOSSIP_TROUBLE: Rule(_C, "trouble with gossip", "troubles with gossip", "over"),
        AlertKind.CLOCK_TROUBLE: Rule(_W, "wrong clock", "wrong clocks", "right again"),
        AlertKind.TEST: Rule(_I, "test", "tests", "over"),
        AlertKind.RUN_ENDED: Rule(_I, "run ended", "runs ended", "over"),
        AlertKind.RUN_FAILED: Rule(_E, "run failed", "runs failed", "over"),
    }
)

_UNKNOWN = Rule(_E, "alert", "alerts", "over")


def rule_of(kind: str) -> Rule:
    """Return the rule of a kind; kinds of a newer program have a default."""
    return RULES.get(kind, _UNKNOWN)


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
    look: str = ""
    excerpt: str = ""
    over: bool = False
    project: str = DEFAULT_PROJECT

    def __post_init__(self) -> None:
        put = object.__setattr__
        put(self, "kind", str(self.kind))
        put(self, "subject", one_line(self.subject, MAX_SUBJECT) or "?")
        put(self, "severity", Severity(self.severity) if self.severity else rule_of(self.kind).severity)
        for name in ("text", "cause", "look"):
            put(self, name, redacted(one_line(getattr(self, name), MAX_LINE)))
        for name in ("site", "owner", "project"):
            put(self, name, one_line(getattr(self, name), MAX_SUBJECT))
        if self.excerpt:
            put(self, "excerpt", shortened(redacted(clean(_end_of(self.excerpt)))))

    @property
    def urgency(self) -> Severity:
        """The severity, which there always is."""
        assert self.severity is not None
        return self.severity

    @property
    def episode(self) -> str:
        """The key of its episode."""
        return episode_of(self.kind, self.subject)


def episode_of(kind: str, subject: str) -> str:
    """Return the key of an episode."""
    return f"{kind}:{subject}"


# ── text from outside ────────────────────────────────────────────────────────────────────────────────────────────


# Every pattern here is linear in what others chose: each repetition either ends where the next part begins, or keeps
# what it took (`++`, `*+`), which no group may: Python before 3.11.5 then loses a part of it. A secret is recognised by
# its last letters before the value, so no search looks back.
_STEERING = re.compile(
    r"\x1b(?:\[[0-?]*+[ -/]*+[@-~]|[\]PX^_][^\x07\x1b\n]*+(?:\x07|\x1b\\)?|[ -/]*+[0-~])|\x9b[0-?]*+[ -/]*+[@-~]"
)
# Controls, signs that turn the direction of writing, invisible ones (but joiners: some scripts need them), and lone
# surrogates, which no encoding takes.
_BAD = re.compile("[\x00-\x08\x0b-\x1f\x7f-\x9f\u061c\u200b\u200e\u200f\u202a-\u202e\u2060-\u2069\ufeff\ud800-\udfff]")
_SECRETS = re.compile(
    credentials.IN_A_TEXT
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
_TELLING = (
    "password", "passwd", "secret", "token", "key", "://", "bearer", "basic", "akia", "ghp_", "gho_", "ghu_", "ghs_",
    "ghr_", "glpat-", "xox", "eyj",
)  # fmt: skip
"""One of these is in every text that holds a secret; most texts have none, and need no search."""
_HIDDEN = "***"


def clean(text: str) -> str:
    """Remove characters that would steer a terminal or confuse a mail; new lines and tabs stay."""
    text = text.replace("\r\n", "\n").replace("\r", "\n").replace("\u2028", "\n").replace("\u2029", "\n")
    return _BAD.sub("", _STEERING.sub("", text) if "\x1b" in text or "\x9b" in text else text)


def one_line(text: str, most: int) -> str:
    """Squeeze a text to one clean line."""
    if text.isascii() and text.isprintable() and len(text) <= most and "  " not in text:
        return text.strip()
    line = " ".join(clean(text[: 4 * most]).split())
    return line if len(line) <= most else f"{line[: most - 1]}…"


def redacted(text: str) -> str:
    """Hide text that looks like a password, token or key."""
    folded = text.casefold()
    return _SECRETS.sub(_hide, text) if any(word in folded for word in _TELLING) else text


def _hide(found: re.Match[str]) -> str:
    kept = found["url"] or found["name"] or found["scheme"]
    if found["url"]:
        return f"{kept}:{_HIDDEN}@"
    return f"{kept or ''}{_HIDDEN}"


def _end_of(text: str) -> str:
    """Keep the last lines of a text before any search in it: twice the room of an excerpt."""
    if len(text) <= 2 * MAX_EXCERPT_BYTES:
        return text
    kept = text[-2 * MAX_EXCERPT_BYTES :]
    return kept.partition("\n")[2] or kept  # half a line may be half a password


def shortened(text: str, most_bytes: int = MAX_EXCERPT_BYTES) -> str:
    """Keep the end of a clean text, within so many bytes of UTF-8."""
    raw = text.encode()
    if len(raw) <= most_bytes:
        return text
    mark = "…"
    return mark + raw[-(most_bytes - len(mark.encode())) :].decode(errors="ignore")
