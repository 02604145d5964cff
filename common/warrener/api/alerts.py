"""Alerts and parked messages as the gateway shows them."""

from __future__ import annotations

from pydantic import Field

from warrener.api.base import RequestModel, ResponseModel
from warrener.core.field_types import MAX_RESPONSE_ITEMS, Int64, LongString, UtcDatetime
from warrener.core.ids import DEFAULT_PROJECT
from warrener.messages.base import NameText
from warrener.scheduling.alerts import Severity


class DeadLetterView(ResponseModel):
    """A parked message."""

    id: Int64
    message_id: LongString
    reason: LongString
    exchange: LongString
    routing_key: LongString
    kind: LongString
    size_bytes: Int64
    at: UtcDatetime
    project: LongString = DEFAULT_PROJECT


class DeadLetterDetailView(DeadLetterView):
    """A parked message with its body, as text, and its headers."""

    headers: dict[LongString, LongString] = Field(default={}, max_length=MAX_RESPONSE_ITEMS)
    body: LongString = ""


class AlertView(ResponseModel):
    """An alert. `sorted`: an alert desk has seen it; `repeats`: how often it was raised again."""

    id: Int64
    kind: LongString
    subject: LongString
    severity: Severity
    site: LongString = ""
    owner: LongString = ""
    project: LongString = DEFAULT_PROJECT
    text: LongString
    cause: LongString = ""
    look: LongString = ""
    at: UtcDatetime
    sorted: bool = True
    repeats: Int64 = 0
    over_at: UtcDatetime | None = None
    over_text: LongString = ""
    acked_at: UtcDatetime | None = None
    acked_by: LongString = ""
    note: LongString = ""


class NotificationView(ResponseModel):
    """A mail to one address, or a call of one webhook, with its outcome or the reason why it waits."""

    destination: LongString
    tries: Int64 = 0
    ended_at: UtcDatetime | None = None
    outcome: LongString = ""


class AlertDetailView(AlertView):
    """An alert with the end of the log; a test also with its letters."""

    excerpt: LongString = ""
    letters: list[NotificationView] = Field(default=[], max_length=MAX_RESPONSE_ITEMS)


class AckAlertRequest(RequestModel):
    """A person takes care of an alert; the note says how."""

    by: str = Field(
        min_length=1, max_length=200, pattern=r"^[^\x00-\x1f\x7f]+$", description="The person who acknowledges it."
    )
    note: str = Field(
        default="", max_length=2_000, pattern=r"^[^\x00-\x08\x0b-\x1f\x7f]*$", description="The action that is taken."
    )


class SetMailboxRequest(RequestModel):
    """An address for the mails of `notify`."""

    address: str = Field(max_length=320)
    owner: NameText | None = Field(default=None, description="Without it: the caller, which is refused for now.")


class ConfirmMailboxRequest(RequestModel):
    """The code that was mailed to an address."""

    code: str = Field(max_length=100)


class MailboxView(ResponseModel):
    """The mailbox of an owner."""

    owner: LongString
    address: LongString | None = Field(default=None, description="The confirmed address, which gets the mails.")
    wanted: LongString | None = Field(default=None, description="An address that waits for its code.")
    outcome: LongString = Field(default="", description="How the mail with the code went.")
