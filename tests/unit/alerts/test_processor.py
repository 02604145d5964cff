"""Tests for `AlertProcessor`, on virtual time with an in-memory store and a fake email channel."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from datetime import timedelta
from email.message import EmailMessage
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from tests.support.alerting import SETTINGS, AlertingTestbed, FlakyStore, hang, make_send_result, refuse, send_succeeds
from tests.support.scheduler_harness import FakeWorker
from tests.support.worker_harness import run_in_virtual_time
from warrener.config.settings import Settings
from warrener.model.alerts import Alert, AlertKind
from warrener.runtime.messaging import build_alert_message
from warrener_services.alerts.grouping import IncidentDigest
from warrener_services.alerts.smtp import NotificationSendResult
from warrener_services.control_plane.db.rows.workers import WorkerRow

pytestmark = pytest.mark.expensive

HOST_FAILED = Alert(AlertKind.MEMBER_FAILED, "host-1", "host-1 does not answer")
HOST_RECOVERED = Alert(AlertKind.MEMBER_FAILED, "host-1", "host-1 is back", resolved=True)


def failed(n: int) -> Alert:
    return Alert(AlertKind.TASK_FAILED, f"run/{n}", f"{n} failed")


@pytest.mark.parametrize(
    ("member", "delay_s", "subjects"),
    [
        ("host-1", 8, ["Worker lost: job-1"]),
        ("host-1", 70, ["Worker lost: job-1", "Host failed: host-1"]),
        ("host-2", 8, ["Worker lost: job-1", "Host failed: host-1"]),
    ],
)
def test_host_failure_that_heartbeats_detected_first_is_emailed_once(
    member: str, delay_s: int, subjects: list[str]
) -> None:
    async def main() -> None:
        testbed = AlertingTestbed()
        async with testbed.running(testbed.make_processor()):
            await asyncio.sleep(5)
            heartbeat = FakeWorker("job-1").heartbeat(member=member)
            worker = WorkerRow.from_heartbeat(heartbeat, testbed.clock.now())
            await testbed.store.transact(lambda tx: tx.workers.save([worker]))
            await testbed.write_alerts(Alert(AlertKind.WORKER_LOST, "job-1", "job-1 is silent"))
            await asyncio.sleep(delay_s)
            await testbed.write_alerts(HOST_FAILED)
            await asyncio.sleep(60)
            assert testbed.mail.subjects == subjects

    run_in_virtual_time(main)


@pytest.mark.parametrize(
    ("duration_s", "subjects"),
    [(10, []), (60, ["Requirement not met: job", "Requirement not met: job (resolved)"])],
)
def test_resolution_of_warning_is_emailed_only_after_the_warning(duration_s: int, subjects: list[str]) -> None:
    async def main() -> None:
        testbed = AlertingTestbed()
        processor = testbed.make_processor()
        async with testbed.running(processor):
            await asyncio.sleep(5)
            processor.raise_alert(Alert(AlertKind.NO_MATCH, "job", "no worker matches"))
            await asyncio.sleep(duration_s)
            processor.raise_alert(Alert(AlertKind.NO_MATCH, "job", "a worker matches", resolved=True))
            await asyncio.sleep(360)
            assert testbed.mail.subjects == subjects

    run_in_virtual_time(main)


# ── Alerts received through the broker ──


@pytest.mark.slow
def test_alert_of_kind_test_from_broker_is_ignored() -> None:
    async def main() -> None:
        testbed = AlertingTestbed()
        async with testbed.running(testbed.make_processor()):
            await asyncio.sleep(5)
            test = Alert(AlertKind.TEST, "x", "a worker's")
            for message_id, alert in (("m1", test), ("m2", HOST_FAILED)):
                await testbed.broker.publish(build_alert_message(alert, testbed.clock.now(), message_id=message_id))
            await asyncio.sleep(60)
            assert testbed.mail.subjects == ["Host failed: host-1"]
            assert [row.alert.kind for row in await testbed.alerts()] == [AlertKind.MEMBER_FAILED]

    run_in_virtual_time(main)


@pytest.mark.slow
def test_resolution_with_future_timestamp_does_not_suppress_later_alerts() -> None:
    async def main() -> None:
        testbed = AlertingTestbed()
        async with testbed.running(testbed.make_processor()):
            await asyncio.sleep(5)
            for message_id, alert in (("m1", HOST_FAILED), ("m2", HOST_RECOVERED)):
                at = testbed.clock.now().replace(year=9998)
                await testbed.broker.publish(build_alert_message(alert, at, message_id=message_id))
            await asyncio.sleep(360)
            await testbed.write_alerts(HOST_FAILED)
            await asyncio.sleep(360)
            assert testbed.mail.subjects[-1] == "Host failed: host-1"
            assert len(await testbed.alerts()) == 2

    run_in_virtual_time(main)


# ── Clock skew ──


@pytest.mark.slow
@pytest.mark.parametrize("ahead", [timedelta(days=-400), timedelta(hours=12)], ids=str)
def test_processor_uses_database_time_if_host_clock_is_wrong(ahead: timedelta, tmp_path: Path) -> None:
    async def main() -> None:
        testbed = AlertingTestbed()
        file = tmp_path / "routes.yaml"
        # Virtual time starts at midnight.
        file.write_text('routes: [{to: ada@example.org, quiet: {from: "11:00", to: "13:00"}}]')
        settings = SETTINGS.model_copy(update={"alert_routes": file})
        processor = testbed.make_processor(settings=settings, ahead=ahead)
        async with testbed.running(processor):
            processor.raise_alert(HOST_FAILED)
            await asyncio.sleep(60)
            assert testbed.mail.subjects == ["Host failed: host-1"]
            (row,) = await testbed.alerts()
            assert abs(testbed.clock.now() - row.at) < timedelta(minutes=2)
            await asyncio.sleep(120)
            # The wrong clock has not made any condition appear to have lasted a year.
            assert len(await testbed.alerts()) == 1

    run_in_virtual_time(main)


@pytest.mark.slow
def test_corrupt_alert_row_does_not_block_other_notifications() -> None:
    async def main() -> None:
        testbed = AlertingTestbed()
        await testbed.write_alerts(failed(1))
        with testbed.database.begin() as connection:
            connection.exec_driver_sql("UPDATE alerts SET kind = 'nothing', at = -9223372036854775808")
        async with testbed.running(testbed.make_processor()):
            await asyncio.sleep(30)
            await testbed.write_alerts(HOST_FAILED)
            await asyncio.sleep(60)
            assert "Host failed: host-1" in testbed.mail.subjects
            assert len(await testbed.alerts()) == 2

    run_in_virtual_time(main)


# ── Database outages ──


@pytest.mark.slow
def test_read_only_database_is_reported() -> None:
    async def main() -> None:
        testbed = AlertingTestbed()
        store = FlakyStore(testbed.store)
        processor = testbed.make_processor(store=store)
        async with testbed.running(processor):
            await asyncio.sleep(5)
            store.faults["transact"] = refuse
            processor.raise_alert(HOST_FAILED)
            await asyncio.sleep(30)
            assert testbed.mail.subjects == ["Database outage: database"]
            store.faults.clear()
            await asyncio.sleep(5)
            assert testbed.mail.subjects[1:] == ["1 database outage (1 resolved), 1 host failed"]

    run_in_virtual_time(main)


def test_unresponsive_database_is_reported_quickly_and_logged_once() -> None:
    async def main() -> None:
        testbed = AlertingTestbed()
        store = FlakyStore(testbed.store)
        store.faults = {"read": hang, "migrate": hang}
        with capture_logs() as logs:
            async with testbed.running(testbed.make_processor(store=store)):
                await asyncio.sleep(300)
        assert testbed.mail.send_times[0] <= 25
        body = testbed.mail.mails[0][1].get_body(("plain",)).get_content()
        assert "did not respond within 10 s" in body
        assert [line["event"] for line in logs].count("component unavailable, retrying") == 1

    run_in_virtual_time(main)


def test_migration_has_no_timeout() -> None:
    async def main() -> None:
        testbed = AlertingTestbed()
        store = FlakyStore(testbed.store)
        store.faults = {"migrate": lambda: asyncio.sleep(600)}
        processor = testbed.make_processor(store=store)
        async with testbed.running(processor):
            processor.raise_alert(HOST_FAILED)
            await asyncio.sleep(610)
            assert store.call_counts["migrate"] == 1
            assert testbed.mail.subjects == ["Host failed: host-1"]

    run_in_virtual_time(main)


def test_database_outage_email_is_retried_with_backoff() -> None:
    async def main() -> None:
        testbed = AlertingTestbed()
        testbed.mail.act = lambda _: make_send_result("retry" if len(testbed.mail.mails) <= 5 else "sent")
        store = FlakyStore(testbed.store)
        store.faults = {"read": refuse}
        async with testbed.running(testbed.make_processor(store=store)):
            await asyncio.sleep(600)
        first = testbed.mail.send_times[0]
        assert [round(moment - first) for moment in testbed.mail.send_times] == [0, 5, 15, 35, 75, 135]
        assert len({mail["Message-ID"] for _, mail in testbed.mail.mails}) == 1

    run_in_virtual_time(main)


@pytest.mark.slow
def test_exception_while_sending_outage_email_does_not_stop_processor() -> None:
    async def burn(_: EmailMessage) -> NotificationSendResult:
        raise RuntimeError("it burns")

    async def main() -> None:
        testbed = AlertingTestbed()
        testbed.mail.act = burn
        store = FlakyStore(testbed.store)
        store.faults = {"read": refuse}
        async with testbed.running(testbed.make_processor(store=store)):
            await asyncio.sleep(60)
            assert len(testbed.mail.mails) == 1
            store.faults, testbed.mail.act = {}, lambda _: send_succeeds()
            await asyncio.sleep(60)
            assert testbed.mail.subjects[-1] == "Database outage: database (resolved)"

    run_in_virtual_time(main)


@pytest.mark.slow
def test_flapping_database_is_reported_once_per_window() -> None:
    async def main() -> None:
        testbed = AlertingTestbed()
        store = FlakyStore(testbed.store)
        direct: list[float] = []

        async def note(mail: EmailMessage) -> NotificationSendResult:
            if store.faults:
                direct.append(asyncio.get_running_loop().time())
            return await send_succeeds()

        testbed.mail.act = note
        async with testbed.running(testbed.make_processor(store=store)):
            for _ in range(20):
                store.faults = {"read": refuse, "transact": refuse}
                await asyncio.sleep(20)
                store.faults = {}
                await asyncio.sleep(10)
        assert len(direct) == 2
        assert direct[1] - direct[0] >= 300

    run_in_virtual_time(main)


@pytest.mark.slow
def test_long_outage_buffers_each_incident_and_its_resolution_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("warrener_services.alerts.processor._MAX_BUFFERED_INCIDENTS", 20)

    async def main() -> None:
        testbed = AlertingTestbed()
        store = FlakyStore(testbed.store)
        processor = testbed.make_processor(store=store)
        async with testbed.running(processor):
            await asyncio.sleep(5)
            store.faults = {"read": refuse, "transact": refuse}
            started_at = testbed.clock.now()
            for _ in range(30):
                processor.raise_alert(HOST_FAILED)
                await asyncio.sleep(60)
            processor.raise_alert(HOST_RECOVERED)
            processor.raise_alert(failed(1))
            processor.raise_alert(failed(1))
            store.faults = {}
            await asyncio.sleep(60)
            rows = {row.alert.subject: row for row in await testbed.alerts()}
            assert rows["host-1"].at == started_at
            assert rows["host-1"].resolution == "host-1 is back"
            assert rows["run/1"].resolved_at is None
            assert rows["database"].resolved_at is not None

    run_in_virtual_time(main)


@pytest.mark.slow
def test_incident_that_flaps_during_outage_keeps_its_last_state() -> None:
    async def main() -> None:
        testbed = AlertingTestbed()
        store = FlakyStore(testbed.store)
        processor = testbed.make_processor(store=store)
        async with testbed.running(processor):
            await asyncio.sleep(5)
            store.faults = {"read": refuse, "transact": refuse}
            for alert in (HOST_FAILED, HOST_RECOVERED, HOST_FAILED, HOST_RECOVERED, HOST_FAILED):
                processor.raise_alert(alert)
                await asyncio.sleep(1)
            store.faults = {}
            await asyncio.sleep(60)
            assert [row.resolved_at for row in await testbed.alerts() if row.alert.subject == "host-1"][:1] == [None]

    run_in_virtual_time(main)


# ── Pending notifications ──


@pytest.mark.slow
def test_retry_of_notification_waits_until_quiet_hours_end(tmp_path: Path) -> None:
    async def main() -> None:
        testbed = AlertingTestbed()
        file = tmp_path / "routes.yaml"
        # Virtual time starts at midnight.
        file.write_text('routes: [{to: ada@example.org, quiet: {from: "00:05", to: "00:20"}}]')
        testbed.mail.act = lambda _: (
            make_send_result("retry") if asyncio.get_running_loop().time() < 290 else send_succeeds()
        )
        async with testbed.running(testbed.make_processor(settings=Settings(alert_routes=file))):
            await asyncio.sleep(200)
            await testbed.write_alerts(failed(1))
            await asyncio.sleep(1200)
        assert testbed.mail.send_times[-2] < 300
        assert 1200 <= testbed.mail.send_times[-1] < 1205

    run_in_virtual_time(main)


@pytest.mark.slow
def test_notification_overdue_after_restart_waits_until_quiet_hours_end(tmp_path: Path) -> None:
    async def main() -> None:
        testbed = AlertingTestbed()
        file = tmp_path / "routes.yaml"
        # Virtual time starts at midnight.
        file.write_text('routes: [{to: ada@example.org, quiet: {from: "00:05", to: "00:20"}}]')
        settings = Settings(alert_routes=file)
        processor = asyncio.create_task(testbed.make_processor(settings=settings, is_local_server=True).run())
        await asyncio.sleep(250)
        await testbed.write_alerts(failed(1))
        await asyncio.sleep(5)
        processor.cancel()
        with suppress(asyncio.CancelledError):
            await processor
        await asyncio.sleep(100)
        async with testbed.running(testbed.make_processor(settings=settings)):
            await asyncio.sleep(100)
            await testbed.write_alerts(failed(2))
            await asyncio.sleep(1000)
        assert testbed.mail.subjects == ["2 tasks failed"]
        assert 1200 <= testbed.mail.send_times[0] < 1205

    run_in_virtual_time(main)


@pytest.mark.slow
def test_rejected_notification_does_not_block_later_ones() -> None:
    async def main() -> None:
        testbed = AlertingTestbed()
        testbed.mail.act = lambda mail: make_send_result("rejected" if "run/1" in str(mail) else "sent")
        async with testbed.running(testbed.make_processor()):
            await testbed.write_alerts(failed(1))
            await asyncio.sleep(60)
            await testbed.write_alerts(failed(2))
            await asyncio.sleep(360)
            assert testbed.mail.subjects == ["Task failed: run/1", "Task failed: run/2"]

    run_in_virtual_time(main)


@pytest.mark.slow
def test_unsent_notification_is_merged_with_later_alerts() -> None:
    async def main() -> None:
        testbed = AlertingTestbed()
        testbed.mail.act = lambda _: make_send_result("retry" if asyncio.get_running_loop().time() < 200 else "sent")
        async with testbed.running(testbed.make_processor()):
            await testbed.write_alerts(failed(1))
            await asyncio.sleep(60)
            await testbed.write_alerts(failed(2))
            await asyncio.sleep(360)
            assert testbed.mail.subjects[-1] == "2 tasks failed"

    run_in_virtual_time(main)


@pytest.mark.slow
def test_unreadable_notification_stays_pending_and_blocks_no_others() -> None:
    async def main() -> None:
        testbed = AlertingTestbed()
        async with testbed.running(testbed.make_processor()):
            await testbed.write_alerts(failed(1))
            await asyncio.sleep(10)
            (waiting,) = await testbed.list_unsent()
            waiting.content = '{"raised": 7}'
            await testbed.store.transact(lambda tx: tx.notifications.update_content(waiting))
            await testbed.write_alerts(failed(2))
            await asyncio.sleep(360)
            assert testbed.mail.subjects == ["Task failed: run/2"]
            assert [notification.outcome for notification in await testbed.list_unsent()] == [
                "unconfirmed, will be resent: this version of Warrener cannot parse the notification"
            ]

    run_in_virtual_time(main)


def test_unknown_fields_in_notification_content_are_ignored() -> None:
    content = IncidentDigest.from_json('{"raised": [1], "resolved": [], "counts": {"backlog": [1, 0]}, "muted": true}')

    assert (content.raised, content.raised_count) == ([1], 1)


@pytest.mark.slow
def test_exception_while_sending_does_not_block_other_notifications() -> None:
    async def burn(mail: EmailMessage) -> NotificationSendResult:
        if "host-1" in str(mail):
            raise RuntimeError("it burns")
        return await send_succeeds()

    async def main() -> None:
        testbed = AlertingTestbed()
        testbed.mail.act = burn
        async with testbed.running(testbed.make_processor()):
            await testbed.write_alerts(HOST_FAILED)
            await asyncio.sleep(60)
            await testbed.write_alerts(failed(1))
            await asyncio.sleep(60)
            assert testbed.mail.subjects[-1] == "Task failed: run/1"
            assert [notification.outcome for notification in await testbed.list_unsent()] == [
                "unconfirmed, will be resent: internal error in Warrener: it burns"
            ]

    run_in_virtual_time(main)


@pytest.mark.slow
def test_email_sent_just_before_outage_is_not_resent_by_other_processor() -> None:
    async def main() -> None:
        testbed = AlertingTestbed()
        one, other = FlakyStore(testbed.store), FlakyStore(testbed.store)

        async def take(_: EmailMessage) -> NotificationSendResult:
            for store in (one, other):
                store.faults = {"read": refuse, "transact": refuse}
            testbed.mail.act = lambda _: send_succeeds()
            return await send_succeeds()

        testbed.mail.act = take
        async with testbed.running(
            testbed.make_processor(store=one), testbed.make_processor("processor-2", store=other)
        ):
            await testbed.write_alerts(HOST_FAILED)
            await asyncio.sleep(150)
            assert testbed.mail.subjects.count("Host failed: host-1") == 1
            # The database returns first for the processor that does not know that the email was sent.
            other.faults = {}
            await asyncio.sleep(20)
            one.faults = {}
            await asyncio.sleep(300)
            assert testbed.mail.subjects.count("Host failed: host-1") == 1

    run_in_virtual_time(main)


@pytest.mark.slow
def test_send_times_out_before_other_processor_can_claim_notification() -> None:
    async def hang_once(_: EmailMessage) -> NotificationSendResult:
        if len(testbed.mail.mails) == 1:
            await asyncio.sleep(100_000)
        return await send_succeeds()

    testbed = AlertingTestbed()

    async def main() -> None:
        testbed.mail.act = hang_once
        async with testbed.running(testbed.make_processor()):
            await testbed.write_alerts(HOST_FAILED)
            await asyncio.sleep(200)
        first, second = testbed.mail.send_times
        assert 90 <= second - first < 120

    run_in_virtual_time(main)


def test_shutdown_waits_for_email_being_sent() -> None:
    async def main() -> None:
        testbed = AlertingTestbed()
        started = asyncio.Event()

        async def slowly(_: EmailMessage) -> NotificationSendResult:
            started.set()
            await asyncio.sleep(3)
            return await send_succeeds()

        testbed.mail.act = slowly
        processor = asyncio.create_task(testbed.make_processor().run())
        await testbed.write_alerts(HOST_FAILED)
        await started.wait()
        processor.cancel()
        with suppress(asyncio.CancelledError):
            await processor
        assert await testbed.list_unsent() == []
        await testbed.close()

    run_in_virtual_time(main)


def test_shutdown_waits_at_most_five_seconds_for_email() -> None:
    async def main() -> None:
        testbed = AlertingTestbed()
        started = asyncio.Event()

        async def never(_: EmailMessage) -> NotificationSendResult:
            started.set()
            await asyncio.sleep(100_000)
            return await send_succeeds()

        testbed.mail.act = never
        processor = asyncio.create_task(testbed.make_processor().run())
        await testbed.write_alerts(HOST_FAILED)
        await started.wait()
        before_s = asyncio.get_running_loop().time()
        processor.cancel()
        with suppress(asyncio.CancelledError):
            await processor
        assert asyncio.get_running_loop().time() - before_s == 5
        await testbed.close()

    run_in_virtual_time(main)


# ── Waiting ──


def test_local_server_sleeps_between_its_checks_until_an_alert_is_committed() -> None:
    async def main() -> None:
        testbed = AlertingTestbed()
        testbed.has_scheduler = False
        store = FlakyStore(testbed.store)
        async with testbed.running(testbed.make_processor(store=store, is_local_server=True)):
            await asyncio.sleep(61)
            store.call_counts.clear()
            await asyncio.sleep(50)
            assert store.call_counts == {}
            await testbed.write_alerts(HOST_FAILED)
            await asyncio.sleep(1)
            assert testbed.mail.subjects == ["Host failed: host-1"]

    run_in_virtual_time(main)
