"""What differs between the attempts of a task."""

from __future__ import annotations

from datetime import timedelta

import pytest

from tests.support.scheduler_harness import Hand, Rig, job
from warrener.core.errors import Cause
from warrener.core.ids import RunId
from warrener.core.task_states import State
from warrener.db.base import Changes
from warrener.db.rows.commands import Wish
from warrener.messages.reports import Outcome


def fail(rig: Rig, worker: Hand, cause: Cause) -> float | None:
    """Let the present attempt fail; return how long it might have run."""
    order = rig.take_order()
    rig.deliver(worker.report(rig.grant(worker, order), Outcome.FAILED, cause=cause, message="late\nlast lines"))
    rig.wait(seconds=1)
    return order.timeout_s


def submit(rig: Rig, **grow: object) -> RunId:
    return rig.submit({"a": job(timeout="1m", retry={"count": 9, "delay": 0, "grow": grow})})


def test_the_timeout_grows_after_a_timeout_and_after_nothing_else(rig: Rig, worker: Hand) -> None:
    submit(rig, timeout="2x")
    causes = [Cause.TIMEOUT, Cause.EXIT, Cause.TIMEOUT, Cause.ERROR]
    assert [fail(rig, worker, cause) for cause in causes] == [60, 120, 120, 240]


def test_a_task_that_cannot_grow_any_more_fails_at_once_and_says_so(rig: Rig, worker: Hand) -> None:
    run = submit(rig, timeout="3x", max="2m")
    assert [fail(rig, worker, Cause.TIMEOUT) for _ in range(2)] == [60, 120]
    row = rig.task(run)
    assert (row.state, row.cause, row.tries) == (State.FAILED, "timeout", 2)
    assert row.message == "late; it is not tried again, because its timeout cannot grow any more\nlast lines"


def test_growth_outlives_the_scheduler_and_ends_with_a_retry_by_a_person(rig: Rig, worker: Hand) -> None:
    run = submit(rig, timeout=["5m"])
    assert fail(rig, worker, Cause.TIMEOUT) == 60
    rig.crash()
    rig.hire(worker)
    assert fail(rig, worker, Cause.TIMEOUT) == 300
    assert rig.task(run).state is State.FAILED
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "retry", rig.now)])))
    rig.wait(seconds=1)
    assert fail(rig, worker, Cause.TIMEOUT) == 60


def test_it_grows_also_if_it_is_tried_again_in_the_tick_of_its_failure(rig: Rig, worker: Hand) -> None:
    submit(rig, timeout="2x")
    grant = rig.grant(worker, rig.take_order())
    for _ in range(6):
        rig.now += timedelta(seconds=5)
        rig.deliver(worker.beat(grant))
    rig.now += timedelta(seconds=5.5)  # only heartbeats have extended its lease, so the store says that it is due
    rig.deliver(worker.report(grant, Outcome.FAILED, cause=Cause.TIMEOUT))
    rig.wait(seconds=1)
    assert [order.timeout_s for order in rig.orders] == [60, 120]


@pytest.mark.parametrize("lost", [1, 3])
def test_lost_attempts_do_not_let_it_grow(rig: Rig, worker: Hand, lost: int) -> None:
    submit(rig, timeout="2x")
    fail(rig, worker, Cause.TIMEOUT)
    for _ in range(lost):
        grant = rig.grant(worker, rig.take_order())
        rig.deliver(worker.report(grant, Outcome.FAILED, cause=Cause.LOST))
        rig.wait(seconds=1)
    assert fail(rig, worker, Cause.TIMEOUT) == 120


def numbered(text: str, **fields: object) -> dict[str, object]:
    return {"job": {"argv": ["run", text]}, **fields}


def test_a_template_with_the_attempt_is_filled_in_for_each_of_them(rig: Rig, worker: Hand) -> None:
    run = rig.submit({"a": numbered("{{ run.workflow }}-{{ attempt }}", retry={"count": 2, "delay": 0})})
    rig.wait(seconds=1)
    rig.deliver(worker.report(rig.grant(worker, rig.take_order()), Outcome.FAILED, cause=Cause.EXIT))
    rig.wait(seconds=1)
    rig.deliver(worker.report(rig.grant(worker, rig.take_order()), Outcome.FAILED, cause=Cause.LOST))
    rig.crash()
    rig.hire(worker)
    assert list(dict.fromkeys(order.body["argv"][1] for order in rig.orders)) == ["w-1", "w-2", "w-3"]
    assert rig.task(run).templated


def test_it_may_stand_beside_outputs_of_other_tasks(rig: Rig, worker: Hand) -> None:
    again = numbered("{{ tasks.first.output }}{{ attempt }}", retry={"count": 1, "delay": 0})
    rig.submit({"first": job(), "then": again})
    rig.deliver(worker.report(rig.grant(worker, rig.take_order("first")), output="x"))
    rig.deliver(worker.report(rig.grant(worker, rig.take_order("then")), Outcome.FAILED, cause=Cause.EXIT))
    rig.wait(seconds=1)
    assert [order.body["argv"][1] for order in rig.orders if order.task_name == "then"] == ["x1", "x2"]


def test_a_task_fails_if_a_later_attempt_cannot_be_filled_in(rig: Rig, worker: Hand) -> None:
    run = rig.submit({"a": numbered("{{ [1][attempt - 1] }}", retry={"count": 2, "delay": 0}), "b": job(needs=["a"])})
    rig.wait(seconds=1)
    rig.deliver(worker.report(rig.grant(worker, rig.take_order()), Outcome.FAILED, cause=Cause.EXIT))
    rig.wait(seconds=1)
    rig.wait(seconds=1)
    row = rig.task(run)
    assert (row.state, row.cause, row.attempt) == (State.FAILED, "template", 1)
    assert rig.states(run)["b"] is State.UPSTREAM_FAILED
    rig.check()


def test_a_cause_gives_the_tries_after_it_other_parameters(rig: Rig, worker: Hand) -> None:
    retry = {"count": 3, "delay": 0, "change": {"timeout": {"solver": "coarse"}}}
    submit = rig.ask({"a": numbered("{{ params.solver }}", retry=retry)})
    rig.reply(submit.model_copy(update={"workflow": {**submit.workflow, "params": {"solver": "fine"}}}))
    rig.wait(seconds=1)
    for cause in (Cause.EXIT, Cause.TIMEOUT, Cause.EXIT):
        fail(rig, worker, cause)
    assert [order.body["argv"][1] for order in rig.orders] == ["fine", "fine", "coarse", "coarse"]


def test_the_memory_grows_after_a_job_had_too_little(rig: Rig, worker: Hand) -> None:
    asked = {"argv": ["run"], "resources": {"memory": "1GiB", "cpus": 2}}
    run = rig.submit({"a": {"job": asked, "retry": {"count": 9, "delay": 0, "grow": {"memory": "2x", "max": "3GiB"}}}})
    for cause in (Cause.EXIT, Cause.OOM, Cause.OOM):
        grant = rig.grant(worker, rig.take_order())
        rig.deliver(worker.report(grant, Outcome.FAILED, cause=cause, exit_code=137))
        rig.wait(seconds=1)
    grown = [order.body["resources"]["memory"] / 2**30 for order in rig.orders]
    assert (grown, rig.task(run).state) == ([1, 1, 2, 3], State.ORDERED)
