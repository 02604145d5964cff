"""Alerts and parked messages as the gateway shows them."""

from __future__ import annotations

from pydantic import Field

from warrener.api.base import Asked, View
from warrener.core.field_types import MANY, Instant, Number, Text
from warrener.core.ids import DEFAULT_PROJECT
from warrener.messages.base import NameText
from warrener.scheduling.alerts import Severity


class ParkedView(View):
    """A parked message."""

    id: Number
    message_id: Text
    reason: Text
    exchange: Text
    routing_key: Text
    kind: Text
    size_bytes: Number
    at: Instant
    project: Text = DEFAULT_PROJECT


class ParkedDetail(ParkedView):
    """A parked message with its body, as text, and its headers."""

    headers: dict[Text, Text] = Field(default={}, max_length=MANY)
    body: Text = ""


class AlertView(View):
    """An alert. `sorted`: an alert desk has seen it; `repeats`: how often it was raised again."""

    id: Number
    kind: Text
    subject: Text
    severity: Severity
    site: Text = ""
    owner: Text = ""
    project: Text = DEFAULT_PROJECT
    text: Text
    cause: Text = ""
    look: Text = ""
    at: Instant
    sorted: bool = True
    repeats: Number = 0
    over_at: Instant | None = None
    over_text: Text = ""
    acked_at: Instant | None = None
    acked_by: Text = ""
    note: Text = ""


class LetterView(View):
    """A mail to one address, or a call of one webhook, with its outcome or the reason why it waits."""

    destination: Text
    tries: Number = 0
    ended_at: Instant | None = None
    outcome: Text = ""


class AlertDetail(AlertView):
    """An alert with the end of the log; a test also with its letters."""

    excerpt: Text = ""
    letters: list[LetterView] = Field(default=[], max_length=MANY)


class AckAsked(Asked):
    """A person takes care of an alert; the note says how."""

    by: str = Field(
        min_length=1, max_length=200, pattern=r"^[^\x00-\x1f\x7f]+$", description="The person who acknowledges it."
    )
    note: str = Field(
        default="", max_length=2_000, pattern=r"^[^\x00-\x08\x0b-\x1f\x7f]*$", description="The action that is taken."
    )


class MailboxAsked(Asked):
    """An address for the mails of `notify`."""

    address: str = Field(max_length=320)
    owner: NameText | None = Field(default=None, description="Without it: the caller, which is refused for now.")


class ConfirmAsked(Asked):
    """The code that was mailed to an address."""

    code: str = Field(max_length=100)


class MailboxView(View):
    """The mailbox of an owner."""

    owner: Text
    address: Text | None = Field(default=None, description="The confirmed address, which gets the mails.")
    wanted: Text | None = Field(default=None, description="An address that waits for its code.")
    outcome: Text = Field(default="", description="How the mail with the code went.")
