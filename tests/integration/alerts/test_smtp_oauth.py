"""Logging in to a mail server that takes OAuth tokens instead of passwords, as Microsoft 365 does."""

from __future__ import annotations

import asyncio
import json
from base64 import b64decode
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from email.message import EmailMessage
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl

import pytest
from aiosmtpd.smtp import SMTP, AuthResult

from tests.support.mail_server import MailServer, private_file
from tests.support.web_server import FakeResponse, WebServer
from warrener.config.settings import Settings
from warrener.core.errors import InvalidSettingsError
from warrener_services.alerts.smtp import SmtpSender

pytestmark = [
    pytest.mark.filterwarnings("ignore:Requiring AUTH while not requiring TLS"),
    pytest.mark.filterwarnings("ignore:Session.login_data is deprecated"),
]


class OAuthMailServer(MailServer):
    async def auth_XOAUTH2(self, server: SMTP, args: list[str]) -> AuthResult:  # noqa: N802 - aiosmtpd requires this name.
        is_right = b64decode(args[1]) == b"user=ops@example.org\x01auth=Bearer right\x01\x01"
        return AuthResult(success=is_right, handled=False)


@asynccontextmanager
async def run_server(password_reply: str | None = None) -> AsyncIterator[OAuthMailServer]:
    """Run a server that answers every password with a reply, or without one does not offer passwords."""
    handler = OAuthMailServer()
    options: Any = {
        "auth_required": True,
        "auth_require_tls": False,
        "authenticator": lambda *_: AuthResult(success=False, handled=False, message=password_reply),
        "auth_exclude_mechanism": ["PLAIN"] if password_reply else ["PLAIN", "LOGIN"],
    }
    loop = asyncio.get_running_loop()
    async with await loop.create_server(lambda: SMTP(handler, hostname="mail.test", **options), "127.0.0.1") as server:
        handler.port = server.sockets[0].getsockname()[1]
        yield handler


@pytest.fixture
def secret(tmp_path: Path) -> Iterator[Path]:
    with private_file(tmp_path / "secret", "hunter2") as path:
        yield path


@pytest.fixture
def provider() -> Iterator[WebServer]:
    with WebServer().serve() as server:
        yield server


def create_sender(port: int, secret: Path, provider: WebServer | None = None) -> SmtpSender:
    oauth = {"mail_oauth_url": provider.url("/token"), "mail_oauth_client_id": "app"} if provider else {}
    servers = [f"plain://ops%40example.org@127.0.0.1:{port}"]
    return SmtpSender(Settings(mail_servers=servers, mail_secret=secret, mail_from="ops@example.org", **oauth))


def issue(token: str, expires_in: int = 3599, then: FakeResponse | None = None) -> FakeResponse:
    return FakeResponse(json.dumps({"access_token": token, "expires_in": expires_in}).encode(), then=then)


async def send(sender: SmtpSender) -> tuple[str, str]:
    result = await sender.send(EmailMessage(), "ada@example.org")
    return result.status, result.detail


@pytest.mark.parametrize(("expires_in", "requests"), [(3599, 1), (1, 2)])
async def test_token_is_used_until_it_expires(
    secret: Path, provider: WebServer, expires_in: int, requests: int
) -> None:
    provider.pages["/token"] = issue("right", expires_in)
    async with run_server() as server:
        sender = create_sender(server.port, secret, provider)
        await send(sender)
        await send(sender)
    assert len(server.mails) == 2
    form = {
        "grant_type": "client_credentials",
        "client_id": "app",
        "client_secret": "hunter2",
        "scope": "https://outlook.office365.com/.default",
    }
    assert [dict(parse_qsl(body.decode())) for _, body in provider.posts] == [form] * requests


async def test_refused_token_is_replaced(secret: Path, provider: WebServer) -> None:
    provider.pages["/token"] = issue("wrong", then=issue("right"))
    async with run_server() as server:
        sender = create_sender(server.port, secret, provider)
        status, detail = await send(sender)
        assert (status, detail.endswith("SMTP.SendAsApp")) == ("retry", True)
        assert (await send(sender))[0] == "sent"


async def test_refusal_of_the_provider_is_reported_without_the_secret(secret: Path, provider: WebServer) -> None:
    provider.pages["/token"] = FakeResponse(b'{"error": "invalid_client", "error_description": "not hunter2"}', 401)
    async with run_server() as server:
        status, detail = await send(create_sender(server.port, secret, provider))
    assert status == "retry"
    assert "the identity provider gave no token (invalid_client: not ***)" in detail


@pytest.mark.parametrize(
    ("reply", "advice"),
    [
        ("550 5.7.30 Basic authentication is not supported for Client Submission", "so log in with OAuth: set"),
        ("535 5.7.139 Authentication unsuccessful, basic authentication is disabled", "so log in with OAuth: set"),
        ("535 5.7.139 SmtpClientAuthentication is disabled for the Tenant", "must enable Authenticated SMTP"),
        ("535 5.7.8 Wrong password", "check the user, and the password"),
        (None, "does not accept passwords, so log in with OAuth: set"),
    ],
)
async def test_refused_password_is_reported_with_the_way_out(secret: Path, reply: str | None, advice: str) -> None:
    async with run_server(reply) as server:
        status, detail = await send(create_sender(server.port, secret))
    assert status == "retry"
    assert advice in detail


@pytest.mark.parametrize(
    ("url", "client_id", "message"),
    [("http://login.invalid/token", "app", "must be an https:// URL"), ("", "app", "set both")],
)
def test_unusable_settings_are_rejected(url: str, client_id: str, message: str) -> None:
    with pytest.raises(InvalidSettingsError, match=message):
        SmtpSender(Settings(mail_oauth_url=url, mail_oauth_client_id=client_id))
