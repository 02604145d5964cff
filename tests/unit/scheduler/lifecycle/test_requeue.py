"""Every way back to `ready` has a back-off and a limit, and no task starts after its grace."""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta
from itertools import pairwise
from typing import Any

import pytest

from tests.support.scheduler_harness import START, Hand, Rig, call, job, jobber
from warrener.core.errors import Cause
from warrener.core.ids import RunId
from warrener.core.task_states import State
from warrener.messages.reports import Outcome
from warrener.scheduling.alerts import AlertKind
from warrener_services.scheduler.lifecycle import requeue
from warrener_services.scheduler.lifecycle.requeue import MAX_LOST


@pytest.fixture
def worker(rig: Rig) -> Hand:
    hand = jobber("job-a")
    rig.hire(hand)
    return hand


def lose(rig: Rig, worker: Hand, *, begun: bool = True) -> None:
    rig.deliver(worker.report(rig.grant(worker, rig.take_order()), Outcome.FAILED, cause=Cause.LOST, begun=begun))


def grant_too_late(rig: Rig, worker: Hand) -> None:
    lose(rig, worker, begun=False)


def lose_queue(rig: Rig, _: Hand) -> None:
    rig.lose_queues()
    rig.wait(seconds=1)


def never_claim(rig: Rig, worker: Hand) -> None:
    rig.now += timedelta(seconds=61)
    rig.deliver(worker.beat())


def sit_out_backoff(rig: Rig, worker: Hand, run: RunId) -> None:
    if rig.task(run).state is State.WAITING:
        rig.now = rig.task(run).due_at
        rig.deliver(worker.beat())


@pytest.mark.parametrize("fault", [lose, grant_too_late, lose_queue, never_claim])
def test_repeated_attempts_slow_down_and_end(
    rig: Rig, worker: Hand, fault: Callable[[Rig, Hand], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(requeue, "MAX_REQUEUES", 12)
    run, ordered_at = rig.submit({"a": job()}), []
    while rig.task(run).state is State.ORDERED and len(ordered_at) < 20:
        assert rig.task(run).ready_at == START, "it keeps its age"
        ordered_at.append(rig.task(run).ordered_at)
        fault(rig, worker)
        sit_out_backoff(rig, worker, run)
    row = rig.task(run)
    assert (row.state, row.cause, row.attempt, row.tries) == (
        State.FAILED,
        "lost",
        MAX_LOST if fault is lose else 12,
        0,
    )
    gaps_s = [(after - before).total_seconds() for before, after in pairwise(ordered_at)]
    assert all(gap_s >= least_s for gap_s, least_s in zip(gaps_s[3:9], (1, 2, 4, 8, 16, 32), strict=True))


def test_waiting_for_a_busy_worker_never_fails_a_task(rig: Rig, worker: Hand, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(requeue, "MAX_REQUEUES", 3)
    run = rig.submit({"a": job()})
    for _ in range(5):
        rig.now += timedelta(seconds=61)
        rig.deliver(worker.beat(free=0))
    assert (rig.task(run).state, rig.task(run).attempt) == (State.ORDERED, 6)


def test_a_failed_try_resets_the_count(rig: Rig, worker: Hand) -> None:
    run = rig.submit({"a": job(retry={"count": 1, "delay": 5})})
    for _ in range(2):
        for _ in range(MAX_LOST - 1):
            lose(rig, worker)
            sit_out_backoff(rig, worker, run)
        rig.deliver(worker.report(rig.grant(worker, rig.take_order()), Outcome.FAILED, cause=Cause.EXIT))
        sit_out_backoff(rig, worker, run)
    assert (rig.task(run).cause, rig.task(run).tries) == ("exit", 2)


def test_a_lease_that_is_too_short_to_start_anything_is_rejected(rig: Rig) -> None:
    answer = rig.reply(rig.ask({"a": job(lease="1ms")})).results[0]
    assert "must be 2s or more" in str(answer.problems)


def assert_expired(rig: Rig, run: RunId) -> None:
    assert (rig.task(run).state, rig.run(run).state) == (State.EXPIRED, "failed")
    assert AlertKind.GRACE_MISSED in {alert.kind for alert in rig.alerts}


@pytest.mark.parametrize("task", [job(grace="3s"), job(grace="3s", weight=2), call(grace="3s")])
@pytest.mark.parametrize("first", ["claim", "timer", "restart"])
def test_a_dispatched_task_expires_at_the_end_of_its_grace(rig: Rig, task: dict[str, Any], first: str) -> None:
    hand = jobber("a", slots=2) if "job" in task else Hand("a")
    rig.hire(hand)
    run = rig.submit({"a": task})
    assert rig.take_order().token is None, "it must not start without a claim"
    if first == "restart":
        rig.crash()
    rig.now += timedelta(seconds=3)
    if first != "claim":
        rig.deliver(hand.beat())
        assert_expired(rig, run)
    rig.deliver(hand.claim(rig.take_order()))
    assert (len(hand.grants), len(hand.refusals)) == (0, 1)
    assert_expired(rig, run)


def test_grants_that_start_nothing_do_not_stop_the_grace(rig: Rig, worker: Hand) -> None:
    run = rig.submit({"a": job(grace="5s")})
    while rig.now < START + timedelta(seconds=5):
        grant_too_late(rig, worker)
        sit_out_backoff(rig, worker, run)
    rig.deliver()
    assert_expired(rig, run)
    assert rig.task(run).finished_at == START + timedelta(seconds=5)


def test_a_task_that_has_started_once_does_not_expire(rig: Rig, worker: Hand) -> None:
    run = rig.submit({"a": job(grace="3s")})
    lose(rig, worker)
    rig.wait(seconds=9)
    rig.grant(worker, rig.take_order())
    assert rig.task(run).state is State.RUNNING


def test_a_task_without_any_grace_period_runs_on_an_idle_worker(rig: Rig, worker: Hand) -> None:
    run = rig.submit({"a": job(grace=0)})
    rig.wait(milliseconds=100)
    rig.grant(worker, rig.take_order())
    assert rig.task(run).state is State.RUNNING


def test_a_call_with_a_distant_grace_needs_no_claim(rig: Rig) -> None:
    rig.hire(Hand("a"))
    rig.submit({"a": call(grace="7d")})
    assert rig.take_order().token is not None


def test_a_task_does_not_wait_behind_an_overbooked_worker_while_another_is_idle(rig: Rig) -> None:
    first, second = jobber("a", slots=2), jobber("b", slots=2)
    rig.hire(first, second)
    rig.submit({"shared": job()})
    run = rig.submit({"heavy": job(weight=2)})
    chosen, idle = (first, second) if rig.task(run).worker == "a" else (second, first)
    rig.grant(chosen, rig.take_order("shared"))
    for _ in range(4):
        rig.wait(seconds=1)
    assert (rig.task(run).state, rig.task(run).worker) == (State.ORDERED, idle.name)
