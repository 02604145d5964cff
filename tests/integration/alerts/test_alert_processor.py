"""`AlertProcessor` with real SMTP servers: which emails are sent, how often, and what happens during outages."""

from __future__ import annotations

import asyncio
import json
import os
import sys
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from random import Random
from typing import Any

import pytest

from tests.support.background import run_in_background
from tests.support.mail_server import PASSWORD, USER, CertificateAuthority, MailServer, private_file, run_mail_server
from tests.support.waiting import wait_until
from warrener.broker.memory import MemoryBroker
from warrener.broker.topology import ALERTS_QUEUE
from warrener.config.settings import Settings
from warrener.core.clock import DatabaseSyncedClock, SystemClock
from warrener.core.errors import StoreUnavailableError
from warrener.membership.base import GossipMember, MemberStatus
from warrener.membership.membership_events import MembershipEvent, MembershipEventType
from warrener.model.alerts import Alert, AlertKind
from warrener.runtime.messaging import build_alert_message
from warrener_services.alerts.channels import NotificationChannels, WebhookSender
from warrener_services.alerts.processor import AlertProcessor
from warrener_services.alerts.routing import load_alert_router
from warrener_services.alerts.smtp import SmtpSender
from warrener_services.control_plane.db.changes import ChangeSet
from warrener_services.control_plane.db.rows.alerts import AlertFilter, AlertRow, NotificationRow
from warrener_services.control_plane.db.store import SqlStore, open_store

pytestmark = [
    pytest.mark.filterwarnings("ignore:Requiring AUTH while not requiring TLS"),
    pytest.mark.filterwarnings("ignore:Session.login_data is deprecated"),
]
NOW = datetime.now(UTC)
DEAD = Alert(
    AlertKind.MEMBER_FAILED, "host-1", "host-1 does not answer", site="lab", cause="It burns.", suggested_command="ping"
)
BACK = Alert(AlertKind.MEMBER_FAILED, "host-1", "host-1 is back", resolved=True)


def failed(n: int, **more: Any) -> Alert:
    return Alert(AlertKind.TASK_FAILED, f"run/{n}", f"{n} failed", **more)


@dataclass
class AlertingTestbed:
    """The database, broker and settings that the alert processors of one test share."""

    url: str
    settings: Settings
    broker: MemoryBroker = field(default_factory=MemoryBroker)
    stores: list[SqlStore] = field(default_factory=list)

    def store(self) -> SqlStore:
        self.stores.append(open_store(self.url))
        return self.stores[-1]

    def make_processor(
        self, process_id: str = "processor-1", store: Any = None, lease_s: float = 120.0, **settings: Any
    ) -> AlertProcessor:
        given = self.settings.model_copy(update=settings)
        routes = load_alert_router(given)
        store = store or self.store()
        return AlertProcessor(
            routes,
            NotificationChannels(SmtpSender(given), WebhookSender(given, routes.webhooks)),
            store=store,
            broker=self.broker,
            clock=DatabaseSyncedClock(SystemClock(), store.now),
            rng=Random(process_id),
            process_id=process_id,
            host="here",
            shards=4,
            lease_s=lease_s,
        )

    def run_processors(self, *processors: AlertProcessor) -> AbstractAsyncContextManager[None]:
        return run_in_background(*(processor.run() for processor in processors))

    async def raise_alerts(self, *alerts: Alert) -> None:
        """Write alerts to the database, as a scheduler does."""
        store = self.stores[0] if self.stores else self.store()
        await store.migrate(shards=4)
        await store.transact(lambda tx: tx.write(ChangeSet(alerts=[(alert, datetime.now(UTC)) for alert in alerts])))

    async def alerts(self) -> Sequence[AlertRow]:
        return await self.stores[0].read(lambda tx: tx.alerts.list(AlertFilter(limit=1000)))

    async def wait_for_notification(self, condition: Callable[[NotificationRow], bool]) -> NotificationRow:
        far_future = datetime(2100, 1, 1, tzinfo=UTC)

        async def poll() -> NotificationRow | None:
            notifications = await self.stores[0].read(lambda tx: tx.notifications.list_due(far_future, 100))
            return next(filter(condition, notifications), None)

        return await wait_until(poll)


@pytest.fixture
def authority(tmp_path: Path) -> CertificateAuthority:
    return CertificateAuthority(tmp_path)


@pytest.fixture
async def server(authority: CertificateAuthority) -> AsyncIterator[MailServer]:
    async with run_mail_server(tls=authority.make_server_context("127.0.0.1")) as server:
        yield server


@pytest.fixture
async def testbed(
    tmp_path: Path, server: MailServer, authority: CertificateAuthority
) -> AsyncIterator[AlertingTestbed]:
    place = AlertingTestbed(
        f"sqlite:///{tmp_path / 'alerts.db'}",
        Settings(
            mail_servers=(f"smtp://127.0.0.1:{server.port}",), mail_ca=authority.file, mail_from="warrener@lab.example",
            mail_to=("ada@example.org",), alert_window=timedelta(seconds=2),
        ),
    )  # fmt: skip
    yield place
    for store in place.stores:
        await store.close()
    await place.broker.close()


# ── delivery ─────────────────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.slow
async def test_host_failure_is_emailed_within_seconds(testbed: AlertingTestbed, server: MailServer) -> None:
    processor = testbed.make_processor()
    async with testbed.run_processors(processor):
        begun = asyncio.get_running_loop().time()
        processor.on_member_changes(
            [
                MembershipEvent(
                    MembershipEventType.FAILED,
                    GossipMember("host-1", MemberStatus.FAILED, "10.0.0.1:7946", {"site": "lab"}),
                )
            ]
        )
        (mail,) = await server.wait_for_mails(1)

    assert asyncio.get_running_loop().time() - begun < 5
    assert mail["Subject"] == "[warrener] Host failed: host-1, site lab"
    assert mail["To"] == "ada@example.org"
    assert mail["Auto-Submitted"] == "auto-generated"
    for part in ("plain", "html"):
        body = mail.get_body((part,)).get_content()
        for token in (
            "host-1 (10.0.0.1:7946) has stopped responding",
            "Probable cause",
            "warrener workers",
            "alerts ack 1",
        ):
            assert token in body


@pytest.mark.slow
async def test_alerts_from_database_and_broker_are_both_emailed(testbed: AlertingTestbed, server: MailServer) -> None:
    await testbed.raise_alerts(failed(1))
    async with testbed.run_processors(testbed.make_processor()):
        await server.wait_for_mails(1)
        for _ in range(2):  # Simulate a duplicate delivery.
            await testbed.broker.publish(build_alert_message(DEAD, NOW, message_id="m1"))
        first, second = await server.wait_for_mails(2)

    assert first["Subject"] == "[warrener] Task failed: run/1"
    assert second["Subject"] == "[warrener] Host failed: host-1, site lab"
    rows = await testbed.alerts()
    assert [row.repeats for row in rows] == [0, 0]


async def test_alert_with_out_of_range_time_is_dropped_and_next_is_sent(
    testbed: AlertingTestbed, server: MailServer
) -> None:
    await testbed.broker.declare([ALERTS_QUEUE])
    async with testbed.run_processors(testbed.make_processor()):
        message = build_alert_message(failed(1), NOW, message_id="m1")
        for moment in ("9999-12-31T23:59:59-14:00", "0001-01-01T00:00:00+23:59"):
            body = json.dumps({**json.loads(message.body), "at": moment}).encode()
            await testbed.broker.publish(replace(message, body=body))
        await testbed.broker.publish(build_alert_message(DEAD, NOW, message_id="m2"))
        (mail,) = await server.wait_for_mails(1)

    assert mail["Subject"] == "[warrener] Host failed: host-1, site lab"
    assert [row.alert.subject for row in await testbed.alerts()] == ["host-1"]


@pytest.mark.slow
async def test_ten_thousand_failures_are_grouped_into_few_emails(testbed: AlertingTestbed, server: MailServer) -> None:
    def count_reported() -> int:
        subjects = [mail["Subject"].split() for mail in server.mails]
        return sum(int(args[1].replace(",", "")) for args in subjects if args[2:4] == ["tasks", "failed"])

    await testbed.raise_alerts(*(failed(n) for n in range(10_000)))
    started_s = time.monotonic()
    async with testbed.run_processors(testbed.make_processor()):
        await server.wait_until(lambda: count_reported() == 10_000)

    # Normally two. A slow machine sends one more for each 2 s window that the processing takes.
    assert len(server.mails) <= 2 + (time.monotonic() - started_s) // 2
    assert len({mail["Message-ID"] for mail in server.mails}) == len(server.mails)
    largest = max(server.mails, key=lambda mail: len(mail["Subject"]))
    body = largest.get_body(("plain",)).get_content()
    assert body.count("\nERROR  task failed: run/") == 12
    assert "more: warrener admin alerts list" in body
    assert len(bytes(largest)) < 64 * 1024


@pytest.mark.slow
async def test_resolutions_within_window_share_one_email(testbed: AlertingTestbed, server: MailServer) -> None:
    await testbed.raise_alerts(failed(1))
    async with testbed.run_processors(testbed.make_processor()):
        await server.wait_for_mails(1)
        await testbed.raise_alerts(failed(2), failed(2, resolved=True), failed(1, resolved=True))
        mail = (await server.wait_for_mails(2))[1]

    assert mail["Subject"] == "[warrener] 1 task failed (2 retried)"
    body = mail.get_body(("plain",)).get_content()
    assert body.count("RESOLVED  task failed") == 2


@pytest.mark.slow
async def test_incident_is_emailed_once_when_opened_and_once_when_resolved(
    testbed: AlertingTestbed, server: MailServer
) -> None:
    await testbed.raise_alerts(DEAD, DEAD)
    async with testbed.run_processors(testbed.make_processor()):
        await server.wait_for_mails(1)
        await testbed.raise_alerts(DEAD)
        await testbed.raise_alerts(BACK, BACK)
        first, second = await server.wait_for_mails(2)

    assert first["Subject"] == "[warrener] Host failed: host-1, site lab"
    assert second["Subject"] == "[warrener] Host failed: host-1 (resolved), site lab"
    (row,) = await testbed.alerts()
    assert row.repeats == 2
    assert row.resolution == "host-1 is back"
    assert len(server.mails) == 2


@pytest.mark.slow
async def test_newline_in_name_neither_injects_header_nor_loses_alert(
    testbed: AlertingTestbed, server: MailServer
) -> None:
    name = "plot\r\nBcc: eve@example.org\r\n\r\n<script>alert(1)</script>\x1b[31m"
    await testbed.raise_alerts(
        Alert(AlertKind.TASK_FAILED, name, f"{name} failed", owner=name, cause=name, excerpt=name * 900)
    )
    async with testbed.run_processors(testbed.make_processor()):
        (mail,) = await server.wait_for_mails(1)

    assert mail["Bcc"] is None
    assert server.recipients == ["ada@example.org"]
    assert "plot Bcc: eve@example.org <script>" in mail["Subject"]
    html = mail.get_body(("html",)).get_content()
    assert "<script>" not in html
    assert "&lt;script&gt;" in html
    assert "\x1b" not in mail.get_body(("plain",)).get_content()


# ── failures ─────────────────────────────────────────────────────────────────────────────────────────────────


async def test_server_with_wrong_certificate_is_skipped_for_next_server(
    testbed: AlertingTestbed, server: MailServer, authority: CertificateAuthority
) -> None:
    async with run_mail_server(tls=authority.make_server_context("elsewhere.example")) as wrong:
        urls = (f"smtp://127.0.0.1:{wrong.port}", *testbed.settings.mail_servers)
        await testbed.raise_alerts(DEAD)
        async with testbed.run_processors(testbed.make_processor(mail_servers=urls)):
            await server.wait_for_mails(1)
    assert wrong.mails == []
    assert wrong.tries == 0


@pytest.mark.slow
async def test_alerts_are_held_during_mail_server_outage_and_sent_once(
    testbed: AlertingTestbed, authority: CertificateAuthority
) -> None:
    async with run_mail_server() as server:
        port = server.port
    await testbed.raise_alerts(DEAD)
    url = (f"plain://127.0.0.1:{port}",)
    async with testbed.run_processors(testbed.make_processor(mail_servers=url)):
        notification = await testbed.wait_for_notification(
            lambda notification: notification.tries > 0 and notification.claimed_by is None
        )
        assert notification.outcome == f"pending: 127.0.0.1:{port}: cannot be reached: Connection refused"
        await testbed.raise_alerts(Alert(AlertKind.MEMBER_FAILED, "host-2", "host-2 does not answer"))
        async with run_mail_server(port=port) as server:
            (mail,) = await server.wait_for_mails(1)
            assert mail["Subject"] == "[warrener] 2 hosts failed"


@pytest.mark.slow
async def test_rejected_login_is_recorded_and_email_is_retried(
    testbed: AlertingTestbed, authority: CertificateAuthority, tmp_path: Path
) -> None:
    context = authority.make_server_context("127.0.0.1")
    async with run_mail_server(tls=context, implicit=True, auth=True) as server:
        with private_file(tmp_path / "password", "wrong") as secret:
            url = (f"smtps://{USER}@127.0.0.1:{server.port}",)
            await testbed.raise_alerts(DEAD)
            async with testbed.run_processors(testbed.make_processor(mail_servers=url, mail_secret=secret)):
                notification = await testbed.wait_for_notification(lambda notification: bool(notification.outcome))
                assert "refused the login of warrener: 535" in (notification.outcome or "")
                secret.write_text(f"{PASSWORD}\n")  # The password file is read again for each email.
                await server.wait_for_mails(1)


@pytest.mark.slow
async def test_greylisted_email_is_retried_and_rejected_recipient_blocks_no_others(
    testbed: AlertingTestbed, server: MailServer
) -> None:
    server.answers = {"ada@example.org": "450 4.2.0 come again", "gone@example.org": "550 5.1.1 no such user"}
    await testbed.raise_alerts(DEAD)
    to = ("ada@example.org", "gone@example.org", "eve@example.org")
    async with testbed.run_processors(testbed.make_processor(mail_to=to)):
        await server.wait_until(lambda: server.recipients == ["eve@example.org"] and server.tries >= 3)
        refused = await testbed.wait_for_notification(
            lambda notification: (notification.outcome or "").startswith("rejected")
        )
        assert "550 5.1.1 no such user" in (refused.outcome or "")
        server.answers = {}
        await server.wait_for_mails(2)
    assert server.recipients == ["eve@example.org", "ada@example.org"]


@pytest.mark.slow
@pytest.mark.parametrize("url", ["sqlite", pytest.param("postgresql", marks=pytest.mark.postgresql)])
async def test_three_processors_send_each_notification_once(
    testbed: AlertingTestbed, server: MailServer, url: str, request: pytest.FixtureRequest
) -> None:
    if url == "postgresql":
        testbed.url = request.getfixturevalue("postgresql_url")
    to = tuple(f"admin{n}@example.org" for n in range(10))
    processors = [testbed.make_processor(f"processor-{n}", mail_to=to) for n in range(3)]
    await testbed.raise_alerts(DEAD)
    async with testbed.run_processors(*processors):
        for processor in processors:  # Every processor receives the same alerts.
            processor.raise_alert(DEAD)
            processor.raise_alert(Alert(AlertKind.BACKLOG, "all", "too much"))
        await server.wait_for_mails(20)
        await testbed.raise_alerts(BACK)
        await server.wait_for_mails(30)
    assert sorted(server.recipients) == sorted(to * 3)
    assert len({mail["Message-ID"] for mail in server.mails}) == 30


class FlakyStore(SqlStore):
    """A store that is unreachable while `is_unavailable` is set."""

    is_unavailable = False

    async def transact(self, work: Any) -> Any:
        if self.is_unavailable:
            raise StoreUnavailableError("cut off")
        return await super().transact(work)

    async def read(self, work: Any) -> Any:
        if self.is_unavailable:
            raise StoreUnavailableError("cut off")
        return await super().read(work)


@pytest.mark.slow
async def test_database_outage_and_recovery_are_emailed_without_database(
    testbed: AlertingTestbed, server: MailServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("warrener_services.alerts.health_alerts.MIN_OUTAGE_DURATION", timedelta(seconds=1))
    store = testbed.store()
    store.__class__ = FlakyStore
    processor = testbed.make_processor(store=store)
    async with testbed.run_processors(processor):
        processor.raise_alert(failed(1))
        await server.wait_for_mails(1)
        store.is_unavailable = True  # type: ignore[attr-defined]
        processor.raise_alert(failed(2))
        mail = (await server.wait_for_mails(2))[1]
        assert mail["Subject"] == "[warrener] Database outage: database"
        assert "alerts ack" not in mail.get_body(("plain",)).get_content()
        store.is_unavailable = False  # type: ignore[attr-defined]
        await server.wait_until(lambda: any("(resolved)" in mail["Subject"] for mail in server.mails))
        await server.wait_until(lambda: any("run/2" in mail["Subject"] for mail in server.mails))


_PROCESSOR_SCRIPT = """
import asyncio, sys
from warrener.runtime.crash_points import arm_from_environment
from warrener_services.gossip.__main__ import run
from warrener.config.settings import Settings
arm_from_environment()
asyncio.run(run(Settings.read(broker="memory://", gossip="static://")))
"""


@pytest.mark.slow
@pytest.mark.parametrize("point", ["gossip.claimed", "gossip.sent-unrecorded", "gossip.sent"])
async def test_crash_loses_no_email_and_resends_only_identical_copy(
    testbed: AlertingTestbed, server: MailServer, point: str, tmp_path: Path
) -> None:
    await testbed.raise_alerts(DEAD)
    given = testbed.settings
    environment = {
        **os.environ, "WARRENER_STORE": testbed.url, "WARRENER_STATE": str(tmp_path / "state"),
        "WARRENER_MAIL_SERVERS": given.mail_servers[0], "WARRENER_MAIL_CA": str(given.mail_ca),
        "WARRENER_MAIL_FROM": given.mail_from, "WARRENER_MAIL_TO": given.mail_to[0], "WARRENER_CRASH_AT": point,
    }  # fmt: skip
    process = await asyncio.create_subprocess_exec(sys.executable, "-c", _PROCESSOR_SCRIPT, env=environment)
    try:
        async with asyncio.timeout(150):  # Imports are slow on a busy machine.
            assert await process.wait() == 137
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
    before = len(server.mails)
    assert before == (point in ("gossip.sent-unrecorded", "gossip.sent"))

    async with testbed.run_processors(testbed.make_processor("processor-2", lease_s=2.0)):
        expected = {"gossip.sent-unrecorded": 2}.get(point, 1)
        await server.wait_for_mails(expected)
        await testbed.raise_alerts(BACK)
        await server.wait_until(lambda: any("(resolved)" in mail["Subject"] for mail in server.mails))
    failure_emails = [mail for mail in server.mails if "(resolved)" not in mail["Subject"]]
    assert len(failure_emails) == expected
    assert len({mail["Message-ID"] for mail in failure_emails}) == 1
    assert len({bytes(mail) for mail in failure_emails}) == 1
