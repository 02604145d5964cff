"""End-to-end tests of `warrener admin alerts` and alert emails, with a real `warrener up` and a real SMTP server."""

from __future__ import annotations

import asyncio
import json
import os
import sys
import tempfile
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from tests.support.mail_server import CertificateAuthority, MailServer, run_mail_server
from warrener import AsyncClient
from warrener.core.errors import NotificationWarning

pytestmark = [pytest.mark.slow]
BAD = 'workflow: bad\ntasks:\n  boom:\n    argv: [sh, -c, "echo dead >&2; exit 3"]\n'


@dataclass
class AlertsTestbed:
    """The working directory and environment variables for `warrener up` and the CLI commands that use it."""

    directory: Path
    environment: dict[str, str] = field(default_factory=dict)

    async def run(self, *args: str) -> tuple[int, str, str]:
        process = await asyncio.create_subprocess_exec(
            _COMMAND, *args, cwd=self.directory, env=self._environment(), stdout=-1, stderr=-1
        )
        async with asyncio.timeout(90):
            out, err = await process.communicate()
        assert process.returncode is not None
        return process.returncode, out.decode(), err.decode()

    @asynccontextmanager
    async def up(self) -> AsyncIterator[None]:
        process = await asyncio.create_subprocess_exec(
            _COMMAND, "up", cwd=self.directory, env=self._environment(), stdout=-1, stderr=asyncio.subprocess.STDOUT
        )
        assert process.stdout is not None
        try:
            async with asyncio.timeout(90):
                while "Ctrl-C to stop" not in (line := (await process.stdout.readline()).decode()):
                    assert line, "it has ended"
            yield
        finally:
            process.terminate()
            await process.communicate()

    def _environment(self) -> dict[str, str]:
        clean = {name: value for name, value in os.environ.items() if not name.startswith("WARRENER_")}
        own = {"WARRENER_STATE": str(self.directory / "state"), "WARRENER_LOAD_THROTTLE": "false"}
        return clean | own | self.environment


_COMMAND = str(Path(sys.executable).with_name("warrener"))


@pytest.fixture
def testbed() -> Iterator[AlertsTestbed]:
    # A short prefix, because socket paths have a length limit.
    with tempfile.TemporaryDirectory(prefix="wa-") as directory:
        yield AlertsTestbed(Path(directory))


@pytest.fixture
async def server(testbed: AlertsTestbed) -> AsyncIterator[MailServer]:
    authority = CertificateAuthority(testbed.directory)
    async with run_mail_server(tls=authority.make_server_context("127.0.0.1")) as server:
        testbed.environment |= {
            "WARRENER_MAIL_SERVERS": f"smtp://127.0.0.1:1,smtp://127.0.0.1:{server.port}",
            "WARRENER_MAIL_CA": str(authority.file),
            "WARRENER_MAIL_TO": "ada@example.org",
            "WARRENER_MAIL_FROM": "warrener@lab.example",
            "WARRENER_ALERT_WINDOW": "2s",
        }
        yield server


async def test_failure_alert_is_emailed_listed_acknowledged_and_resolved_by_retry(
    testbed: AlertsTestbed, server: MailServer
) -> None:
    (testbed.directory / "bad.yaml").write_text(BAD)
    async with testbed.up():
        _, run, _ = await testbed.run("submit", "bad.yaml")
        (mail,) = await server.wait_for_mails(1)
        assert mail["Subject"].startswith(f"[warrener] Task failed: {run.strip()}/boom")
        assert "exit code 3" in mail.get_body(("plain",)).get_content()
        assert "dead" in mail.get_body(("html",)).get_content()

        _, listed, _ = await testbed.run("admin", "alerts", "list", "--open", "--json")
        (alert,) = json.loads(listed)
        assert (alert["kind"], alert["severity"]) == ("task-failed", "error")
        number = str(alert["id"])
        code, text, _ = await testbed.run("admin", "alerts", "ack", number, "it is on purpose", "--as", "ada")
        assert (code, text) == (
            0,
            f"Alert {number} acknowledged by ada. A notification is still sent when it resolves.\n",
        )
        code, _, error = await testbed.run("admin", "alerts", "ack", number)
        assert (code, "already acknowledged by ada: it is on purpose" in error) == (2, True)
        _, listed, _ = await testbed.run("admin", "alerts", "list", "--open")
        assert listed == "No open alerts.\n"

        await testbed.run("rerun", run.strip())
        await server.wait_until(lambda: any("retried)" in mail["Subject"] for mail in server.mails))
        _, displayed, _ = await testbed.run("admin", "alerts", "show", number)
        for args in ("boom is being retried.", "by ada", "it is on purpose", "dead"):
            assert args in displayed
        code, _, error = await testbed.run("admin", "alerts", "show", "999")
        assert (code, "there is no alert 999" in error) == (2, True)


async def test_alerts_test_command_reports_delivery_result(testbed: AlertsTestbed, server: MailServer) -> None:
    async with testbed.up():
        code, text, _ = await testbed.run("admin", "alerts", "test")
        assert code == 0
        assert text == (
            "ada@example.org: sent: 127.0.0.1:1: cannot be reached: Connection refused;"
            f" 127.0.0.1:{server.port}: accepted (taken)\n"
        )
        assert server.mails[0]["Subject"].startswith("[warrener] Test: ")
        server.answers = {"ada@example.org": "550 5.1.1 no such user"}
        code, text, _ = await testbed.run("admin", "alerts", "test")
        assert code == 1
        assert "it rejected the recipient: 550 5.1.1 no such user" in text
        _, listed, _ = await testbed.run("admin", "alerts", "list", "--open")
        assert listed == "No open alerts.\n"


async def test_alerts_test_command_fails_without_recipients(testbed: AlertsTestbed) -> None:
    async with testbed.up():
        code, _, error = await testbed.run("admin", "alerts", "test")
        assert (code, "Alerts have no recipient. Set WARRENER_MAIL_TO" in error) == (1, True)


async def test_invalid_email_settings_are_reported_at_startup(testbed: AlertsTestbed) -> None:
    testbed.environment["WARRENER_MAIL_SERVERS"] = "plain://mail.example.org:25"
    code, _, error = await testbed.run("up")
    assert code != 0
    assert "WARRENER_MAIL_SERVERS: mail.example.org: email without TLS is allowed only to this host" in error


async def test_owner_with_address_receives_requested_notifications(testbed: AlertsTestbed, server: MailServer) -> None:
    def flow(name: str, on: str, command: str, **more: str) -> dict[str, object]:
        return {"workflow": name, "notify": {"on": [on]}, "tasks": {"t": {"shell": command, **more}}}

    def read_emails(owner: str) -> str:
        return "".join(mail.get_body("plain").get_content() for mail in server.mails if mail["To"].startswith(owner))

    testbed.environment["WARRENER_ALERT_WINDOW"] = "0.2s"
    async with testbed.up(), AsyncClient(f"unix:{testbed.directory}/state/gateway.sock") as client:
        _, output, _ = await testbed.run("admin", "emails", "set", "bob@example.org", "--owner", "bob")
        assert "sent to bob@example.org" in output
        with pytest.warns(NotificationWarning, match="eve has no email address"):
            await client.submit(flow("untold", "ended", "true"), owner="eve")
        await (await client.submit(flow("untold", "failed", "sleep 0.1", deadline="0.01s"), owner="bob")).wait()
        await client.submit_many(flow("fine", "ended", "true"), [{}] * 6, owner="bob")
        await client.submit(flow("slow", "late", "sleep 0.1", deadline="0.01s"), owner="bob")
        await (bad := await client.submit(flow("bad", "failed", "false"), owner="bob")).wait()
        await client.rerun(bad.id)
        expected = {"fine has succeeded": 6, "bad has failed": 2, "t of slow": 1}
        await server.wait_until(
            lambda: all(read_emails("bob").count(args) >= times for args, times in expected.items())
        )
    assert "runs ended" in read_emails("bob"), "they are folded"
    assert "untold" not in read_emails("bob") + read_emails("eve")
    assert "of fine" not in read_emails("ada"), "admins get no mails of owners"
