"""What a scheduler alerts, in the transaction of what caused it."""

from __future__ import annotations

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call
from warrener.core.errors import FailureCause
from warrener.core.ids import RunId
from warrener.db.base import ChangeSet
from warrener.db.rows.commands import NewRunCommand
from warrener.messages.reports import AttemptOutcome
from warrener.scheduling.alerts import AlertKind


def list_alerts(harness: SchedulerHarness) -> list[tuple[str, str, bool]]:
    rows = harness.transact(lambda tx: tx.alerts.list_unprocessed(100))
    return [(row.alert.kind, row.alert.subject, row.alert.resolved) for row in rows]


def test_what_succeeds_and_what_is_tried_again_is_no_alert(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit({"a": call(retry={"count": 1, "delay": "1s"}), "b": call(needs=["a"])})
    harness.deliver(call_worker.report(harness.last_dispatch("a"), AttemptOutcome.FAILED, cause=FailureCause.ERROR))
    harness.advance(seconds=2)
    harness.deliver(call_worker.report(harness.last_dispatch("a")))
    harness.deliver(call_worker.report(harness.last_dispatch("b")))

    assert harness.get_run(run).state == "succeeded"
    assert list_alerts(harness) == []


def test_a_task_that_failed_for_good_is_one_alert_until_it_gets_another_go(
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
    retry(harness, run)
    assert list_alerts(harness)[1:] == [(AlertKind.TASK_FAILED, f"{run}/a", True)]


def retry(harness: SchedulerHarness, run: RunId) -> None:
    harness.transact(lambda tx: tx.write(ChangeSet(forwarded_commands=[NewRunCommand(run, "retry", harness.now)])))
    harness.advance(seconds=2)


def test_a_grace_that_was_missed_is_an_alert(harness: SchedulerHarness) -> None:
    run = harness.submit({"a": call(grace="10s"), "b": call(needs=["a"])})
    harness.advance(seconds=11)
    assert list_alerts(harness) == [(AlertKind.START_TIMEOUT, f"{run}/a", False)]
    retry(harness, run)
    assert list_alerts(harness)[1] == (AlertKind.START_TIMEOUT, f"{run}/a", True)


def test_a_result_that_comes_late_is_an_alert_that_is_over(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit({"a": call(deadline="10s"), "b": call(deadline="1h")})
    late, earlier = harness.last_dispatch("a"), harness.last_dispatch("b")
    harness.advance(seconds=15)
    harness.deliver(call_worker.report(late), call_worker.report(earlier))

    assert list_alerts(harness) == [
        (AlertKind.DEADLINE_MISSED, f"{run}/a", False),
        (AlertKind.DEADLINE_MISSED, f"{run}/a", True),
    ]


def test_a_cancelled_run_is_no_alert(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = harness.submit({"a": call(), "b": call(needs=["a"])})
    harness.transact(lambda tx: tx.write(ChangeSet(forwarded_commands=[NewRunCommand(run, "cancel", harness.now)])))
    harness.advance(seconds=2)
    harness.advance(seconds=10)

    assert harness.get_run(run).state == "cancelled"
    assert list_alerts(harness) == []


def test_a_parked_message_is_an_alert(harness: SchedulerHarness) -> None:
    harness.deliver(harness.make_delivery(b"rubbish", kind="nonsense/1", message_id="m1\r\nx"))

    ((kind, subject, _),) = list_alerts(harness)
    assert (kind, subject) == (AlertKind.MESSAGE_DEAD_LETTERED, "parked")
