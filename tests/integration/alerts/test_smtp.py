"""Sending emails and webhooks to real servers: how each kind of failure is reported, and whether it is retried."""

from __future__ import annotations

import asyncio
import hashlib
import hmac
import json
import socket
from contextlib import ExitStack, suppress
from email.message import EmailMessage
from pathlib import Path

import pytest

from tests.support.mail_server import PASSWORD, USER, CertificateAuthority, run_mail_server
from warrener.config.settings import Settings
from warrener.core.errors import InvalidSettingsError
from warrener_services.alerts import smtp as mailing
from warrener_services.alerts.channels import SIGNATURE_HEADER, WebhookSender
from warrener_services.alerts.routing import get_webhook_name
from warrener_services.alerts.smtp import SmtpSender
from warrener_services.cli.doctor import gateway_and_mail as doctor

pytestmark = [
    pytest.mark.filterwarnings("ignore:Requiring AUTH while not requiring TLS"),
    pytest.mark.filterwarnings("ignore:Session.login_data is deprecated"),
]
ADA = "ada@example.org"


@pytest.fixture
def authority(tmp_path: Path) -> CertificateAuthority:
    return CertificateAuthority(tmp_path)


@pytest.fixture
def secret(tmp_path: Path) -> Path:
    file = tmp_path / "secret"
    file.write_text(f"{PASSWORD}\n")
    file.chmod(0o600)
    return file


async def send_email(authority: CertificateAuthority, *servers: str, **settings: object) -> tuple[str, str]:
    mail = EmailMessage()
    mail["Message-ID"] = "<a@lab.example>"
    mail.set_content("hello")
    given = Settings(mail_servers=servers, mail_ca=authority.file, mail_from="warrener@lab.example", **settings)
    result = await SmtpSender(given).send(mail, ADA)
    return result.status, result.detail


async def test_starttls_and_implicit_tls_work_with_login(authority: CertificateAuthority, secret: Path) -> None:
    tls = authority.make_server_context("127.0.0.1")
    async with (
        run_mail_server(tls=tls, auth=True) as first,
        run_mail_server(tls=tls, implicit=True, auth=True) as second,
    ):
        one = f"smtp://{USER}@127.0.0.1:{first.port}"
        other = f"smtps://{USER}@127.0.0.1:{second.port}"
        for url, server in ((one, first), (other, second)):
            assert await send_email(authority, url, mail_secret=secret) == (
                "sent", f"127.0.0.1:{server.port}: accepted (taken)"
            )  # fmt: skip
            assert len(server.mails) == 1


@pytest.mark.parametrize(
    ("names", "days", "description"),
    [
        (("elsewhere.example",), 1, "its certificate is not valid: IP address mismatch"),
        (("127.0.0.1",), -3, "its certificate is not valid: certificate has expired"),
    ],
)
@pytest.mark.parametrize("way", ["smtp", "smtps"])
async def test_nothing_is_sent_to_server_with_invalid_certificate(
    authority: CertificateAuthority, names: tuple[str, ...], days: int, description: str, way: str
) -> None:
    tls = authority.make_server_context(*names, days=days)
    async with run_mail_server(tls=tls, implicit=way == "smtps") as server:
        verdict, outcome = await send_email(authority, f"{way}://127.0.0.1:{server.port}")
    assert (verdict, description in outcome, server.tries) == ("retry", True, 0)


async def test_nothing_is_sent_to_server_without_tls(authority: CertificateAuthority) -> None:
    async with run_mail_server() as server:
        verdict, outcome = await send_email(authority, f"smtp://127.0.0.1:{server.port}")
        assert (verdict, "does not support STARTTLS" in outcome) == ("retry", True)
        verdict, outcome = await send_email(authority, f"smtps://127.0.0.1:{server.port}")
        assert (verdict, "is smtps:// the right scheme for this server?" in outcome) == ("retry", True)
    assert server.mails == []


@pytest.mark.parametrize(
    ("answers", "verdict"),
    [
        ({ADA: "450 4.2.0 greylisted"}, "retry"),
        ({ADA: "550 5.1.1 no such user"}, "rejected"),
        ({"data": "451 4.3.0 later"}, "retry"),
        ({"data": "554 5.7.1 spam"}, "rejected"),
    ],
)
async def test_4xx_rejection_is_temporary_and_5xx_is_permanent(
    authority: CertificateAuthority, answers: dict, verdict: str
) -> None:
    async with run_mail_server() as server:
        server.answers = answers
        found, outcome = await send_email(authority, f"plain://127.0.0.1:{server.port}")
    assert found == verdict
    assert next(iter(answers.values())) in outcome


async def test_rejection_is_not_permanent_while_another_server_is_unreachable(authority: CertificateAuthority) -> None:
    async with run_mail_server() as server:
        server.answers = {ADA: "550 relaying denied"}
        verdict, outcome = await send_email(authority, "smtp://127.0.0.1:1", f"plain://127.0.0.1:{server.port}")
    assert verdict == "retry"
    assert "127.0.0.1:1: cannot be reached: Connection refused; " in outcome


async def test_timeout_after_data_is_unclear_and_not_sent_to_next_server(
    authority: CertificateAuthority, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("warrener_services.alerts.smtp._STEP_TIMEOUT_S", 1.0)
    got, ended = asyncio.Event(), asyncio.Event()

    async def serve_connection(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"220 hello\r\n")
        with suppress(ConnectionError):
            while not got.is_set() and (line := await reader.readline()):
                writer.write(b"354 go on\r\n" if line.startswith(b"DATA") else b"250 yes\r\n")
                if line.startswith(b"DATA"):
                    await reader.readuntil(b"\r\n.\r\n")
                    got.set()
            await reader.read()
        writer.close()
        with suppress(ConnectionError):
            await writer.wait_closed()
        ended.set()

    async with run_mail_server() as second, await asyncio.start_server(serve_connection, "127.0.0.1", 0) as silent:
        port = silent.sockets[0].getsockname()[1]
        verdict, outcome = await send_email(authority, f"plain://127.0.0.1:{port}", f"plain://127.0.0.1:{second.port}")
        await ended.wait()
    assert (verdict, got.is_set(), second.mails) == ("unconfirmed", True, [])
    assert "did not respond in time (at the mail step)" in outcome


async def test_email_counts_as_sent_if_quit_is_not_answered(
    authority: CertificateAuthority, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("warrener_services.alerts.smtp._SEND_TIMEOUT_S", 1.0)
    ended = asyncio.Event()

    async def serve_connection(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"220 hello\r\n")
        with suppress(ConnectionError):
            while line := await reader.readline():
                if line.startswith(b"QUIT"):
                    continue
                writer.write(b"354 go on\r\n" if line.startswith(b"DATA") else b"250 yes\r\n")
                if line.startswith(b"DATA"):
                    await reader.readuntil(b"\r\n.\r\n")
                    writer.write(b"250 taken\r\n")
        writer.close()
        with suppress(ConnectionError):
            await writer.wait_closed()
        ended.set()

    async with await asyncio.start_server(serve_connection, "127.0.0.1", 0) as server:
        port = server.sockets[0].getsockname()[1]
        assert await send_email(authority, f"plain://127.0.0.1:{port}") == (
            "sent",
            f"127.0.0.1:{port}: accepted (taken)",
        )
        await ended.wait()


def test_readable_or_missing_password_file_is_rejected(secret: Path) -> None:
    secret.chmod(0o640)
    with pytest.raises(InvalidSettingsError, match=r"WARRENER_MAIL_SECRET: .* chmod 600"):
        SmtpSender(Settings(mail_secret=secret))
    with pytest.raises(InvalidSettingsError, match="but no password"):
        SmtpSender(Settings(mail_servers=("smtp://ada@mail.example.org",)))


# ── webhooks ─────────────────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.slow
async def test_webhook_is_signed_and_response_status_decides_result(secret: Path) -> None:
    requests: list[tuple[bytes, bytes]] = []
    answers = [b"200 OK", b"503 Busy", b"429 Slowly", b"410 Gone", b"301 Moved"]

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        head = await reader.readuntil(b"\r\n\r\n")
        length = next(int(line.split(b":")[1]) for line in head.splitlines() if line.lower().startswith(b"content-l"))
        requests.append((head, await reader.readexactly(length)))
        writer.write(b"HTTP/1.1 " + answers[len(requests) - 1] + b"\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
        await writer.drain()
        writer.close()
        await writer.wait_closed()

    async with await asyncio.start_server(answer, "127.0.0.1", 0) as server:
        url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/hidden"
        hooks = WebhookSender(Settings(webhook_secret=secret), {get_webhook_name(url): url})
        results = [await hooks.post(get_webhook_name(url), {"id": "a"}) for _ in answers]
    gone = await hooks.post(get_webhook_name(url), {"id": "a"})
    unknown = await hooks.post("elsewhere-1", {"id": "a"})

    assert [result.status for result in results] == ["sent", "retry", "retry", "rejected", "rejected"]
    assert (gone.status, unknown.status) == ("retry", "rejected")
    assert not any("hidden" in item.detail for item in [*results, gone])
    head, body = requests[0]
    signature = hmac.new(PASSWORD.encode(), body, hashlib.sha256).hexdigest()
    assert f"{SIGNATURE_HEADER}: sha256={signature}".lower().encode() in head.lower()
    assert json.loads(body) == {"id": "a"}


async def test_doctor_checks_each_server_without_sending(authority: CertificateAuthority, secret: Path) -> None:
    tls = authority.make_server_context("127.0.0.1")
    async with run_mail_server(tls=tls, auth=True) as good, run_mail_server() as open_to_all:
        urls = [f"smtp://{USER}@127.0.0.1:{good.port}", f"smtp://127.0.0.1:{open_to_all.port}"]

        async def text(*servers: str, **more: object) -> list[tuple[str, str]]:
            given = Settings(mail_servers=servers, mail_ca=authority.file, mail_to=[ADA], mail_secret=secret, **more)
            return [(finding.status.value, finding.message) for finding in await doctor.check_mail(given)]

        (one, two) = await text(*urls)
        assert (one[0], "accepts email" in one[1]) == ("ok", True)
        assert (two[0], "does not support STARTTLS" in two[1]) == ("warning", True)
        ((health, description),) = await text(urls[1])
        assert (health, "does not support STARTTLS" in description) == ("fault", True)
        secret.write_text("wrong\n")
        ((health, description),) = await text(urls[0])
        assert (health, "refused the login" in description) == ("fault", True)
        assert not good.mails


async def test_doctor_reports_each_unresponsive_server_within_timeout(
    authority: CertificateAuthority, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mailing, "_CHECK_TIMEOUT_S", 1.0)
    with ExitStack() as stack:
        silent = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(3)]
        urls = [f"plain://127.0.0.1:{item.getsockname()[1]}" for item in silent]
        async with asyncio.timeout(2.5):
            found = await doctor.check_mail(Settings(mail_servers=urls, mail_ca=authority.file, mail_to=[ADA]))
    assert [finding.message.partition(" ")[0] for finding in found] == [f"{url[8:]}:" for url in urls]
    assert all("did not respond in time" in finding.message for finding in found)


async def test_doctor_reports_alert_destinations_without_mail_server(tmp_path: Path) -> None:
    (hook,) = await doctor.check_mail(Settings(webhook="https://chat.example.org/sesame"))
    assert (hook.status, "chat.example.org" in hook.message, "sesame" in hook.message) == ("ok", True, False)
    file = tmp_path / "routes.yaml"
    file.write_text(f"routes: [{{to: {ADA}}}]")
    (nowhere,) = await doctor.check_mail(Settings(alert_routes=file))
    assert (nowhere.status, "WARRENER_MAIL_SERVERS is not set" in nowhere.message) == ("fault", True)
