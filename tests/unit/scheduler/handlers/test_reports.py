"""What workers report of their attempts, and what becomes of it."""

from __future__ import annotations

import json

import pytest

from tests.support.scheduler_harness import Hand, Rig, call, job
from warrener.core.errors import Cause
from warrener.core.ids import TaskRef
from warrener.core.kinds import Kind
from warrener.core.task_states import State
from warrener.messages.reports import Outcome


def test_a_failed_try_is_followed_by_another_after_its_delay(rig: Rig, caller: Hand) -> None:
    run = rig.submit({"a": call(retry={"count": 1, "delay": "10s"})})
    first = rig.take_order()
    rig.deliver(caller.report(first, Outcome.FAILED, cause=Cause.ERROR, message="once"))
    assert (rig.task(run).state, rig.task(run).tries) == (State.WAITING, 1)
    rig.wait(seconds=8)
    assert rig.task(run).state is State.WAITING
    rig.deliver(caller.beat())
    rig.wait(seconds=4)
    second = rig.take_order()
    assert second.attempt == 2
    rig.deliver(caller.report(second, Outcome.FAILED, cause=Cause.ERROR))
    assert rig.task(run).state is State.FAILED
    (ended,) = rig.do(lambda tx: tx.tasks.attempts(TaskRef(run, 0)))
    assert (ended.attempt, ended.ended, ended.message) == (1, "retry", "once")


def test_a_cause_that_is_not_retried_fails_at_once(rig: Rig, caller: Hand) -> None:
    run = rig.submit({"a": call(retry={"count": 5, "on": ["timeout"]})})
    rig.deliver(caller.report(rig.take_order(), Outcome.FAILED, cause=Cause.EXIT))
    assert rig.task(run).state is State.FAILED


def test_a_try_follows_one_exit_code_and_not_another(rig: Rig, worker: Hand) -> None:
    run = rig.submit({"a": job(retry={"count": 5, "delay": 0, "not_on": ["exit:3"]})})
    for code, state in [(4, State.WAITING), (3, State.FAILED)]:
        grant = rig.grant(worker, rig.take_order())
        rig.deliver(worker.report(grant, Outcome.FAILED, cause=Cause.EXIT, exit_code=code))
        assert rig.task(run).state is state
        rig.wait(seconds=1)


def test_the_part_that_failed_is_the_cause(rig: Rig, worker: Hand) -> None:
    run, grant = rig.start(worker, retry={"count": 1, "on": ["before"]})
    rig.deliver(worker.report(grant, Outcome.FAILED, cause=Cause.BEFORE, exit_code=2))
    row = rig.task(run)
    assert (row.state, row.cause, row.exit_code) == (State.WAITING, "before", 2)


def test_a_success_tells_the_exits_of_its_parts(rig: Rig, worker: Hand) -> None:
    run, grant = rig.start(worker)
    rig.deliver(worker.report(grant, message="main exit 3, masked by after"))
    row = rig.task(run)
    assert (row.state, row.message, row.exit_code) == (State.SUCCEEDED, "main exit 3, masked by after", 0)


@pytest.mark.parametrize(("causes", "state"), [(["exit"], State.FAILED), (["oom"], State.WAITING)])
def test_want_of_memory_is_a_cause_of_its_own(rig: Rig, worker: Hand, causes: list[str], state: State) -> None:
    run = rig.submit({"a": job(retry={"count": 1, "on": causes})})
    grant = rig.grant(worker, rig.take_order())
    rig.deliver(worker.report(grant, Outcome.FAILED, cause=Cause.OOM, exit_code=137))
    assert (rig.task(run).state, rig.task(run).cause) == (state, Cause.OOM)


def test_a_quick_call_that_failed_names_its_worker_in_every_attempt(rig: Rig, caller: Hand) -> None:
    run = rig.submit({"a": call(retry={"count": 1, "delay": "1s"})})
    rig.deliver(caller.report(rig.take_order(), Outcome.FAILED, cause=Cause.ERROR))
    assert rig.task(run).worker is None
    assert [one.worker for one in rig.do(lambda tx: tx.tasks.attempts(TaskRef(run, 0)))] == [caller.name]
    rig.wait(seconds=2)
    rig.deliver(caller.report(rig.take_order(), Outcome.FAILED, cause=Cause.ERROR))
    assert rig.task(run).worker == caller.name


def test_an_output_that_is_too_large_is_an_error(rig: Rig, caller: Hand) -> None:
    run = rig.submit({"a": call()})
    rig.deliver(caller.report(rig.take_order(), output="x" * 70_000))
    row = rig.task(run)
    assert row.state is State.FAILED
    assert "65,536" in (row.message or "")


@pytest.mark.parametrize("text", ["я" * 32_000, "兔" * 21_000, "🐇" * 16_000])
def test_an_output_may_have_as_many_bytes_in_any_script(rig: Rig, caller: Hand, text: str) -> None:
    run = rig.submit({"a": call()})
    rig.deliver(caller.report(rig.take_order(), output=text))
    assert json.loads(rig.task(run).output or "") == text


def test_a_report_is_applied_once(rig: Rig, worker: Hand) -> None:
    run = rig.submit({"a": job()})
    grant = rig.grant(worker, rig.take_order())
    rig.deliver(worker.report(grant, output=1))
    rig.deliver(worker.report(grant, output=2))
    assert [receipt.applied for receipt in worker.receipts] == [True, True]
    assert rig.task(run).output == "1"
    assert rig.strays(run) == []
    assert rig.told(run).count("succeeded") == 1


def test_a_failure_that_is_tried_again_is_reported_twice_and_counted_once(rig: Rig, worker: Hand) -> None:
    run = rig.submit({"a": job(retry=3)})
    grant = rig.grant(worker, rig.take_order())
    for _ in range(2):
        rig.deliver(worker.report(grant, Outcome.FAILED, cause=Cause.EXIT))
    assert rig.task(run).tries == 1
    assert [receipt.applied for receipt in worker.receipts] == [True, True]
    assert rig.strays(run) == []


def test_a_late_report_is_evidence(rig: Rig, worker: Hand) -> None:
    run = rig.submit({"a": job()})
    grant = rig.grant(worker, rig.take_order())
    rig.wait(seconds=36)
    assert rig.task(run).state is State.READY
    rig.deliver(worker.report(grant))
    assert [receipt.applied for receipt in worker.receipts] == [False]
    assert rig.strays(run) == ["its attempt is over"]
    assert rig.task(run).state in (State.READY, State.ORDERED)


def test_a_strangers_word_on_a_past_attempt_is_not_kept(rig: Rig, worker: Hand) -> None:
    run = rig.submit({"a": job()})
    grant = rig.grant(worker, rig.take_order())
    rig.wait(seconds=36)
    rig.deliver(worker.report(grant.model_copy(update={"token": "0" * 32})))
    assert worker.receipts == []
    assert rig.strays(run) == []


def test_success_after_the_task_was_given_up_is_evidence(rig: Rig, worker: Hand) -> None:
    run = rig.submit({"a": job(on_lost="fail")})
    grant = rig.grant(worker, rig.take_order())
    rig.wait(seconds=36)
    assert (rig.task(run).state, rig.task(run).cause) == (State.FAILED, Cause.LOST)
    rig.deliver(worker.report(grant))
    assert [receipt.applied for receipt in worker.receipts] == [False]
    assert rig.strays(run) == ["its attempt is over"]


def test_a_forged_report_moves_nothing_and_is_evidence_if_a_token_was_stolen(
    rig: Rig, worker: Hand, caller: Hand
) -> None:
    run = rig.submit({"a": job(), "b": call()})
    grant, direct = rig.grant(worker, rig.take_order("a")), rig.take_order("b")
    thief = Hand("job-z", Kind.JOB)
    rig.hire(thief)
    rig.deliver(thief.report(grant))  # the right token, another worker
    rig.deliver(worker.report(grant.model_copy(update={"token": "0" * 32})))
    rig.deliver(caller.report(direct.model_copy(update={"token": "0" * 32})))
    assert rig.states(run) == {"a": State.RUNNING, "b": State.ORDERED}
    assert rig.strays(run, 0) == ["its token does not prove this attempt"]
    assert rig.strays(run, 1) == []
    assert worker.receipts == thief.receipts == caller.receipts == []


def test_a_job_is_not_reported_without_a_claim(rig: Rig, worker: Hand) -> None:
    run = rig.submit({"a": job()})
    order = rig.take_order()
    token = rig.terms.keys.claims.direct_token(order.ref, "job")
    rig.deliver(worker.report(order.model_copy(update={"token": token})))
    assert rig.task(run).state is State.ORDERED


def test_a_direct_call_needs_no_receipt(rig: Rig, caller: Hand) -> None:
    run = rig.submit({"a": call()})
    rig.deliver(caller.report(rig.take_order(), output="x"))
    assert rig.task(run).state is State.SUCCEEDED
    assert caller.receipts == []


@pytest.mark.parametrize("column", ["policy", "state"])
def test_a_report_of_a_task_that_is_left_aside_is_kept_by_its_worker(rig: Rig, worker: Hand, column: str) -> None:
    run = rig.submit({"a": job()})
    grant = rig.grant(worker, rig.take_order())
    was = rig.do(lambda tx: tx.tasks._connection.exec_driver_sql(f"SELECT {column} FROM tasks").scalar_one())
    rig.do(lambda tx: tx.tasks._connection.exec_driver_sql(f"UPDATE tasks SET {column} = 'broken'"))
    rig.crash()
    rig.hire(worker)
    rig.deliver(worker.report(grant))
    assert worker.receipts == []
    rig.do(lambda tx: tx.tasks._connection.exec_driver_sql(f"UPDATE tasks SET {column} = ?", (was,)))
    rig.crash()
    rig.deliver(worker.report(grant))
    assert [receipt.applied for receipt in worker.receipts] == [True]
    assert rig.task(run).state is State.SUCCEEDED


def test_a_grant_that_came_too_late_costs_a_task_nothing(rig: Rig, worker: Hand) -> None:
    run = rig.submit({"a": job(on_lost="fail")})
    grant = rig.grant(worker, rig.take_order())
    rig.deliver(worker.report(grant, Outcome.FAILED, cause=Cause.LOST, begun=False))
    assert (rig.task(run).state, rig.task(run).attempt, rig.task(run).tries) == (State.ORDERED, 2, 0)


def test_a_call_that_asked_for_its_lease_late_took_as_long_as_it_says(rig: Rig, worker: Hand) -> None:
    run = rig.submit({"a": job()})
    order = rig.take_order()
    rig.wait(seconds=1)
    grant = rig.grant(worker, order)
    rig.wait(seconds=1)
    rig.deliver(worker.report(grant, seconds=1.9))
    task = rig.task(run)
    assert task.started_at is not None
    assert task.finished_at is not None
    assert (task.finished_at - task.started_at).total_seconds() == pytest.approx(1.9, abs=0.1)
