"""Tests for the alerts that a scheduler writes in the same transaction as their cause."""

from __future__ import annotations

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call
from warrener.core.errors import FailureCause
from warrener.messages.reports import AttemptOutcome
from warrener.model.alerts import AlertKind
from warrener_services.control_plane.db.changes import ChangeSet, RunCommandChanges
from warrener_services.control_plane.db.rows.run_commands import NewRunCommand


def list_alerts(harness: SchedulerHarness) -> list[tuple[str, str, bool]]:
    rows = harness.transact(lambda tx: tx.alerts.list_unprocessed(100))
    return [(row.alert.kind, row.alert.subject, row.alert.resolved) for row in rows]


def test_successful_and_retried_tasks_raise_no_alert(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit({"a": call(retries={"count": 1, "delay": "1s"}), "b": call(needs=["a"])})
    harness.deliver(call_worker.report(harness.last_dispatch("a"), AttemptOutcome.FAILED, cause=FailureCause.ERROR))
    harness.advance(seconds=2)
    harness.deliver(call_worker.report(harness.last_dispatch("a")))
    harness.deliver(call_worker.report(harness.last_dispatch("b")))

    assert harness.get_run(run).state == "succeeded"
    assert list_alerts(harness) == []


def test_permanently_failed_task_raises_one_alert_that_retry_resolves(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = harness.submit({"a": call(), "b": call(needs=["a"])})
    message = "ValueError: no\nsecond line\npassword=hunter2"
    harness.deliver(
        call_worker.report(harness.last_dispatch("a"), AttemptOutcome.FAILED, cause=FailureCause.ERROR, message=message)
    )

    assert list_alerts(harness) == [(AlertKind.TASK_FAILED, f"{run}/a", False)]
    (row,) = harness.transact(lambda tx: tx.alerts.list_unprocessed(9))
    assert row.alert.text.endswith("failed: ValueError: no")
    assert row.alert.owner == harness.get_run(run).owner
    assert row.alert.excerpt == "second line\npassword=***"
    assert row.alert.suggested_command == f"warrener status {run}/a"
    harness.rerun(run)
    assert list_alerts(harness)[1:] == [(AlertKind.TASK_FAILED, f"{run}/a", True)]


def test_missed_start_timeout_raises_alert(harness: SchedulerHarness) -> None:
    run = harness.submit({"a": call(start_timeout="10s"), "b": call(needs=["a"])})
    harness.advance(seconds=11)
    assert list_alerts(harness) == [(AlertKind.START_TIMEOUT, f"{run}/a", False)]
    harness.rerun(run)
    assert list_alerts(harness)[1] == (AlertKind.START_TIMEOUT, f"{run}/a", True)


def test_late_result_raises_and_resolves_deadline_alert(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit({"a": call(deadline="10s"), "b": call(deadline="1h")})
    late, earlier = harness.last_dispatch("a"), harness.last_dispatch("b")
    harness.advance(seconds=15)
    harness.deliver(call_worker.report(late), call_worker.report(earlier))

    assert list_alerts(harness) == [
        (AlertKind.DEADLINE_MISSED, f"{run}/a", False),
        (AlertKind.DEADLINE_MISSED, f"{run}/a", True),
    ]


def test_cancelled_run_raises_no_alert(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit({"a": call(), "b": call(needs=["a"])})
    harness.transact(
        lambda tx: tx.write(ChangeSet(commands=RunCommandChanges(new=[NewRunCommand(run, "cancel", harness.now)])))
    )
    harness.advance(seconds=2)
    harness.advance(seconds=10)

    assert harness.get_run(run).state == "cancelled"
    assert list_alerts(harness) == []


def test_dead_letter_raises_alert(harness: SchedulerHarness) -> None:
    harness.deliver(harness.make_delivery(b"rubbish", kind="nonsense/1", message_id="m1\r\nx"))

    ((kind, subject, _),) = list_alerts(harness)
    assert (kind, subject) == (AlertKind.MESSAGE_DEAD_LETTERED, "dead-letters")
