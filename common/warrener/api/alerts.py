"""REST models for alerts, notifications, owners' email addresses and dead letters."""

from __future__ import annotations

from typing import Annotated

from pydantic import Field

from warrener.api.base import MAX_PAGE_SIZE, ActorName, RequestModel, ResponseDict, ResponseList, ResponseModel
from warrener.api.tasks import ReferenceView
from warrener.formats.field_types import Int64, LongString, SanitizeForStorage, UtcDatetime
from warrener.messages.base import NameText
from warrener.model.alerts import AlertKind, Severity
from warrener.model.ids import DEFAULT_PROJECT


class DeadLetterQuery(RequestModel):
    """Selects the newest dead letters, optionally only those with a `reason`, or with an ID lower than `before`."""

    limit: int = Field(default=100, ge=1, le=MAX_PAGE_SIZE)
    reason: Annotated[LongString, SanitizeForStorage] | None = None
    before: int | None = Field(default=None, ge=1, le=2**62)


class DeadLetterView(ResponseModel):
    """A dead letter, which is a message that could not be processed."""

    id: Int64
    message_id: LongString
    reason: LongString
    exchange: LongString
    routing_key: LongString
    kind: LongString
    size_bytes: Int64
    at: UtcDatetime
    project: LongString = DEFAULT_PROJECT
    replay_problem: LongString = Field(default="", description="Why it cannot be replayed. It is empty if it can.")


class DeadLetterReasonView(ResponseModel):
    """The number of dead letters with one reason, and the times of the first and the last one."""

    reason: LongString
    count: Int64
    first_at: UtcDatetime
    last_at: UtcDatetime


class DeadLetterDetailView(DeadLetterView):
    """A dead letter with its headers, and its body as text."""

    headers: ResponseDict[LongString] = Field(default={})
    body: LongString = ""


class AlertView(ResponseModel):
    """An alert.

    `processed` is true once an alert processor has processed it. `repeats` counts how often it was raised again.
    """

    id: Int64
    kind: LongString
    subject: LongString
    severity: Severity
    site: LongString = ""
    owner: LongString = ""
    project: LongString = DEFAULT_PROJECT
    text: LongString
    cause: LongString = ""
    suggested_command: LongString = ""
    at: UtcDatetime
    processed: bool = True
    repeats: Int64 = 0
    resolved_at: UtcDatetime | None = None
    resolution: LongString = ""
    acked_at: UtcDatetime | None = None
    acked_by: LongString = ""
    note: LongString = ""
    reference: ReferenceView | None = Field(
        default=None, description="The run, task, worker, workflow or dataset that the alert is about, if any."
    )


class NotificationView(ResponseModel):
    """An email to one address or a call of one webhook, with its outcome or the reason why it is delayed."""

    destination: LongString
    tries: Int64 = 0
    ended_at: UtcDatetime | None = None
    outcome: LongString = ""


class AlertDetailView(AlertView):
    """An alert with its log excerpt. A test alert also lists its notifications."""

    excerpt: LongString = ""
    notifications: ResponseList[NotificationView] = Field(default=[])


class AckAlertRequest(RequestModel):
    """A request to acknowledge an alert. The note describes the action that is being taken."""

    by: ActorName = Field(
        min_length=1,
        max_length=200,
        pattern=r"^[^\x00-\x1f\x7f]+$",
    )
    note: str = Field(
        default="",
        max_length=2_000,
        pattern=r"^[^\x00-\x08\x0b-\x1f\x7f]*$",
        description="A description of the action that is being taken.",
    )


class SetEmailAddressRequest(RequestModel):
    """A request to set the address that receives an owner's `notify` emails."""

    address: str = Field(max_length=320)
    owner: NameText


class EmailAddressView(ResponseModel):
    """The address that receives the emails about an owner's runs."""

    owner: LongString
    address: LongString


_FilterText = Annotated[str, Field(max_length=200), SanitizeForStorage]


class AlertQuery(RequestModel):
    """The filters for listing alerts."""

    open_only: bool = Field(default=False, description="Only alerts that are neither resolved nor acknowledged.")
    kind: list[AlertKind] = Field(default=[], max_length=100, description="Only alerts of these kinds.")
    severity: list[Severity] = Field(default=[], max_length=100, description="Only alerts with these severities.")
    site: _FilterText | None = Field(default=None, description="Only alerts for this site.")
    owner: _FilterText | None = Field(default=None, description="Only alerts for this owner's runs.")
    before: int | None = Field(default=None, ge=1, le=2**62, description="Only alerts with an ID lower than this.")
    limit: int = Field(default=50, ge=1, le=MAX_PAGE_SIZE)
