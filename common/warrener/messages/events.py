"""State change events for subscribers, and alerts for administrators."""

from __future__ import annotations

import re
from datetime import datetime
from typing import Literal

from pydantic import Field

from warrener.formats.field_types import Count, ExitCode, MessageText, ShortString, UtcDatetime
from warrener.messages.base import MAX_REPLY_ITEMS, MessageBody, MessageModel, NameText, RunIdText
from warrener.messages.usage_and_progress import ProgressSnapshot, ResourceUsage
from warrener.model.alerts import Alert, Severity
from warrener.model.ids import DEFAULT_PROJECT

_SUGGESTED_COMMAND_PATTERN = re.compile(r"warrener(?: [A-Za-z0-9_./:=@,'-]+){1,8}")
"""The commands that an alert may suggest to administrators. They are restricted because any process can send alerts."""
_ALERT_FIELDS = ("subject", "text", "severity", "site", "owner", "cause", "excerpt", "project")


class StateChangeEvent(MessageModel):
    """A state change of a run or, if `n` is set, of a task."""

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
    """Why the task or its attempt did not succeed, such as `exit` or `oom`.

    For a skipped task, the value is `when`, `case`, `need` or `requested`.
    """
    exit_code: ExitCode | None = None
    """The exit code of a failed attempt."""
    paused: bool = False
    """Whether the run is paused, in events of a run. Pausing and resuming each produce an event."""
    usage: ResourceUsage | None = None
    """The resources that the attempt used. This field is set when the attempt ends."""
    progress: ProgressSnapshot | None = None
    """The attempt's progress. An event is sent each time the attempt reports progress."""


class StateChangeEventBatch(MessageBody):
    """A batch of run events or task events, published with the routing key `runs` or `tasks`.

    Events may be duplicated or arrive out of order, and the event with the latest `at` is the current one.
    """

    kind: Literal["events/1"] = "events/1"
    events: list[StateChangeEvent] = Field(min_length=1, max_length=MAX_REPLY_ITEMS)


class AlertMessage(MessageBody):
    """A message that raises or resolves an alert, sent by a service without database access.

    It is published to the `alerts` queue. The gossip service stores it in the database, once per message ID.
    """

    MAX_BYTES = 256 * 1024
    kind: Literal["alert/1"] = "alert/1"
    alert_kind: NameText
    subject: str = Field(min_length=1, max_length=1_000)
    text: str = Field(max_length=4_000)
    severity: Severity | None = None
    """The severity, or `None` for the default severity of the alert's kind."""
    site: str = Field(default="", max_length=200)
    owner: str = Field(default="", max_length=200)
    project: NameText | Literal[""] = ""
    cause: str = Field(default="", max_length=4_000)
    suggested_command: str = Field(default="", max_length=4_000)
    excerpt: str = Field(default="", max_length=16_384)
    resolved: bool = False
    at: UtcDatetime

    @classmethod
    def from_alert(cls, alert: Alert, at: datetime) -> AlertMessage:
        """Create a message from an alert."""
        fields = {name: getattr(alert, name) for name in _ALERT_FIELDS}
        return cls(
            alert_kind=alert.kind, at=at, suggested_command=alert.suggested_command, resolved=alert.resolved, **fields
        )

    def to_alert(self) -> Alert:
        """Convert the message to an alert, with its text sanitized and truncated, and without an unsafe command."""
        fields = {name: getattr(self, name) for name in _ALERT_FIELDS}
        command = self.suggested_command if _SUGGESTED_COMMAND_PATTERN.fullmatch(self.suggested_command) else ""
        return Alert(kind=self.alert_kind, suggested_command=command, resolved=self.resolved, **fields)
