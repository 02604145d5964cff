"""Events for watchers, and alerts for admins."""

from __future__ import annotations

import re
from datetime import datetime
from typing import Literal

from pydantic import Field

from warrener.core.field_types import Count, ExitCode, MessageText, ShortString, UtcDatetime
from warrener.core.ids import DEFAULT_PROJECT
from warrener.messages.base import MAX_REPLY_ITEMS, MessageBody, MessageModel, NameText, RunIdText
from warrener.messages.usage import ProgressSnapshot, ResourceUsage
from warrener.scheduling.alerts import Alert, Severity

_SUGGESTED_COMMAND_PATTERN = re.compile(r"warrener(?: [A-Za-z0-9_./:=@,'-]+){1,8}")
"""The commands that alerts may tell admins to type: any program may have written the alert."""
_ALERT_FIELDS = ("subject", "text", "severity", "site", "owner", "cause", "excerpt", "project")


class StateChangeEvent(MessageModel):
    """A change of a run, or of a task if `n` is set."""

    run: RunIdText
    owner: ShortString
    project: NameText = DEFAULT_PROJECT
    key: ShortString = ""
    n: Count | None = None
    task: ShortString | None = None
    state: ShortString
    attempt: Count | None = None
    at: UtcDatetime
    message: MessageText = ""
    cause: ShortString | None = None
    """Why a task or its attempt ended badly, such as `exit` or `oom`. Of a skip: `when`, `case`, `need` or `asked`."""
    exit_code: ExitCode | None = None
    """The exit code of a failed attempt."""
    parent: RunIdText | None = None
    """In events of a run within another one: that run."""
    parent_n: Count | None = None
    """The number of the task of `parent` that the run works for."""
    paused: bool = False
    """In events of a run: whether it is paused. A pause and its end have an event each."""
    used: ResourceUsage | None = None
    """The resources that the attempt has used, at its end."""
    progress: ProgressSnapshot | None = None
    """How far the attempt is, each time that it says so."""


class EventBatch(MessageBody):
    """Events of runs or tasks, by the routing keys `runs` and `tasks`.

    One may come twice, or after a later one: the latest `at` stands. A retry, rerun or skip opens an end again.
    """

    kind: Literal["events/1"] = "events/1"
    events: list[StateChangeEvent] = Field(min_length=1, max_length=MAX_REPLY_ITEMS)


class AlertMessage(MessageBody):
    """An alert, or its end, from a program without a store.

    It goes to the queue `alerts`. The gossip program takes it into the store, once for each message id.
    """

    MAX_BYTES = 256 * 1024
    kind: Literal["alert/1"] = "alert/1"
    alert_kind: NameText
    subject: str = Field(min_length=1, max_length=1_000)
    text: str = Field(max_length=4_000)
    severity: Severity | None = None
    """The default is the severity of the kind."""
    site: str = Field(default="", max_length=200)
    owner: str = Field(default="", max_length=200)
    project: NameText = DEFAULT_PROJECT
    cause: str = Field(default="", max_length=4_000)
    look: str = Field(default="", max_length=4_000)
    excerpt: str = Field(default="", max_length=16_384)
    over: bool = False
    at: UtcDatetime

    @classmethod
    def from_alert(cls, alert: Alert, at: datetime) -> AlertMessage:
        """Write an alert as a message."""
        fields = {name: getattr(alert, name) for name in _ALERT_FIELDS}
        return cls(alert_kind=alert.kind, at=at, look=alert.suggested_command, over=alert.resolved, **fields)

    def to_alert(self) -> Alert:
        """Return the alert. Its lines are clean and bounded, and only known commands are passed on."""
        fields = {name: getattr(self, name) for name in _ALERT_FIELDS}
        command = self.look if _SUGGESTED_COMMAND_PATTERN.fullmatch(self.look) else ""
        return Alert(kind=self.alert_kind, suggested_command=command, resolved=self.over, **fields)
