"""Tests for parsing SMTP server URLs without leaking passwords, and for the order in which servers are tried."""

from __future__ import annotations

import traceback
from email.message import EmailMessage

import pytest

from warrener.config.settings import Settings
from warrener.core.errors import InvalidSettingsError
from warrener_services.alerts.smtp import (
    NotificationSendResult,
    SendStatus,
    SmtpSender,
    SmtpServer,
    parse_server_url,
)


@pytest.mark.parametrize(
    ("url", "description"),
    [
        ("mail.example.org", "one entry is not a valid mail server URL; write smtp://"),
        ("http://mail.example.org", "is not a valid mail server"),
        ("smtp://ada:hunter2@mail.example.org", "must not contain a password"),
        ("plain://mail.example.org", "without TLS is allowed only to this host"),
        ("smtp://mail.example.org:x", "is not a valid mail server"),
        ("smtp://ada:hunter2/x@mail.example.org", "is not a valid mail server"),
        ("smtp://ada:12/hunter2@mail.example.org", "is not a valid mail server"),
        ("smtp://ada:12#hunter2@mail.example.org", "is not a valid mail server"),
        ("smtp://ada:12?hunter2@mail.example.org", "is not a valid mail server"),
        ("plain://hunter2@mail.example.org", "without TLS is allowed only to this host"),
    ],
)
def test_invalid_server_url_is_rejected_without_leaking_password(url: str, description: str) -> None:
    with pytest.raises(InvalidSettingsError, match="WARRENER_MAIL_SERVERS") as caught:
        parse_server_url(url)
    assert description in str(caught.value)
    assert "hunter2" not in "".join(traceback.format_exception(caught.value))


class ScriptedSmtpSender(SmtpSender):
    """A sender for the servers a.example and b.example, whose delivery attempts return the given statuses in order."""

    def __init__(self, *verdicts: SendStatus) -> None:
        super().__init__(Settings(mail_servers=("smtp://a.example", "smtp://b.example")))
        self.verdicts, self.tried = list(verdicts), ""

    async def _try_server(
        self, server: SmtpServer, raw: bytes | None, recipient: str, *, timeout_s: float
    ) -> NotificationSendResult:
        self.tried += server.host[0]
        return NotificationSendResult(self.verdicts.pop(0), "")

    async def send_email(self, name: str) -> SendStatus:
        mail = EmailMessage()
        mail["Message-ID"] = name
        return (await self.send(mail, "ada@example.org")).status


async def test_email_with_unknown_outcome_is_retried_on_same_server_first() -> None:
    servers = ScriptedSmtpSender("unconfirmed", "retry", "sent", "sent", "sent")

    assert [await servers.send_email(name) for name in ("<1@x>", "<2@x>", "<1@x>", "<3@x>")] == [
        "unconfirmed", "sent", "sent", "sent"
    ]  # fmt: skip
    assert servers.tried == "a" + "ab" + "a" + "a"


async def test_server_that_accepted_last_email_is_tried_first() -> None:
    servers = ScriptedSmtpSender("rejected", "sent", "sent")

    assert [await servers.send_email(name) for name in ("<1@x>", "<2@x>")] == ["sent", "sent"]
    assert servers.tried == "abb"
