"""What a scheduler alerts, in the transaction of what caused it."""

from __future__ import annotations

from tests.support.scheduler_harness import Hand, Rig, call
from warrener.core.errors import Cause
from warrener.core.ids import RunId
from warrener.db.base import Changes
from warrener.db.rows.commands import Wish
from warrener.messages.reports import Outcome
from warrener.scheduling.alerts import AlertKind


def told(rig: Rig) -> list[tuple[str, str, bool]]:
    rows = rig.do(lambda tx: tx.alerts.unsorted(100))
    return [(row.alert.kind, row.alert.subject, row.alert.over) for row in rows]


def test_what_succeeds_and_what_is_tried_again_is_no_alert(rig: Rig, caller: Hand) -> None:
    run = rig.submit({"a": call(retry={"count": 1, "delay": "1s"}), "b": call(needs=["a"])})
    rig.deliver(caller.report(rig.take_order("a"), Outcome.FAILED, cause=Cause.ERROR))
    rig.wait(seconds=2)
    rig.deliver(caller.report(rig.take_order("a")))
    rig.deliver(caller.report(rig.take_order("b")))

    assert rig.run(run).state == "succeeded"
    assert told(rig) == []


def test_a_task_that_failed_for_good_is_one_alert_until_it_gets_another_go(rig: Rig, caller: Hand) -> None:
    run = rig.submit({"a": call(), "b": call(needs=["a"])})
    message = "ValueError: no\nsecond line\npassword=hunter2"
    rig.deliver(caller.report(rig.take_order("a"), Outcome.FAILED, cause=Cause.ERROR, message=message))

    assert told(rig) == [(AlertKind.TASK_FAILED, f"{run}/a", False)]
    (row,) = rig.do(lambda tx: tx.alerts.unsorted(9))
    assert row.alert.text.endswith("failed: ValueError: no")
    assert row.alert.owner == rig.run(run).owner
    assert row.alert.excerpt == "second line\npassword=***"
    assert row.alert.look == f"warrener status {run}/a"
    retry(rig, run)
    assert told(rig)[1:] == [(AlertKind.TASK_FAILED, f"{run}/a", True)]


def retry(rig: Rig, run: RunId) -> None:
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "retry", rig.now)])))
    rig.wait(seconds=2)


def test_a_grace_that_was_missed_is_an_alert(rig: Rig) -> None:
    run = rig.submit({"a": call(grace="10s"), "b": call(needs=["a"])})
    rig.wait(seconds=11)
    assert told(rig) == [(AlertKind.GRACE_MISSED, f"{run}/a", False)]
    retry(rig, run)
    assert told(rig)[1] == (AlertKind.GRACE_MISSED, f"{run}/a", True)


def test_a_result_that_comes_late_is_an_alert_that_is_over(rig: Rig, caller: Hand) -> None:
    run = rig.submit({"a": call(deadline="10s"), "b": call(deadline="1h")})
    late, early = rig.take_order("a"), rig.take_order("b")
    rig.wait(seconds=15)
    rig.deliver(caller.report(late), caller.report(early))

    assert told(rig) == [
        (AlertKind.DEADLINE_MISSED, f"{run}/a", False),
        (AlertKind.DEADLINE_MISSED, f"{run}/a", True),
    ]


def test_a_cancelled_run_is_no_alert(rig: Rig, caller: Hand) -> None:
    run = rig.submit({"a": call(), "b": call(needs=["a"])})
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "cancel", rig.now)])))
    rig.wait(seconds=2)
    rig.wait(seconds=10)

    assert rig.run(run).state == "cancelled"
    assert told(rig) == []


def test_a_parked_message_is_an_alert(rig: Rig) -> None:
    rig.deliver(rig.delivery(b"rubbish", kind="nonsense/1", message_id="m1\r\nx"))

    ((kind, subject, _),) = told(rig)
    assert (kind, subject) == (AlertKind.MESSAGE_PARKED, "parked")
