"""What attempts used, and how far they are: kept, told, and given to the next attempt."""

from __future__ import annotations

from datetime import timedelta

import pytest

from tests.support.scheduler_harness import Hand, Rig, call, job
from warrener.core.errors import Cause
from warrener.core.ids import TaskRef
from warrener.core.task_states import State
from warrener.messages.dispatches import Grant
from warrener.messages.heartbeats import Held
from warrener.messages.reports import Outcome
from warrener.messages.usage import Asked, Progress, Used
from warrener_services.gateway.queries.runs import find_run, find_task, run_detail, task_detail

USED = Used(memory_bytes=2**30, cpu_s=3.5, read_bytes=0, written_bytes=7, asked=Asked(cpus=2))
HALF = Progress(share=0.5, words="epoch 5", left_s=60)


def with_progress(hand: Hand, grant: Grant, progress: Progress):
    held = Held(run=grant.run, n=grant.n, attempt=grant.attempt, token=grant.token, progress=progress)
    return hand.beat(attempts=[held])


def shown(rig: Rig, run: str):
    def look(tx):
        _, task, _ = find_task(tx, run, "a")
        return task_detail(tx, task)

    return rig.do(look)


def test_what_an_attempt_used_is_kept_with_it(rig: Rig, worker: Hand) -> None:
    run = rig.submit({"a": job(retry={"count": 1, "delay": "1s"})})
    first = rig.grant(worker, rig.take_order())
    rig.deliver(worker.report(first, Outcome.FAILED, cause=Cause.EXIT, used=USED))
    rig.wait(seconds=3)
    rig.deliver(worker.report(rig.grant(worker, rig.take_order()), used=USED.model_copy(update={"cpu_s": 9.0})))
    task = shown(rig, run)
    assert (task.state, task.attempts[0].used, task.used.cpu_s) == (State.SUCCEEDED, USED, 9.0)
    assert [event.used.cpu_s for event in rig.events if event.used] == [3.5, 9.0]


def test_a_running_attempt_shows_how_far_it_is_and_when_it_will_end(rig: Rig, worker: Hand) -> None:
    run = rig.submit({"a": job()})
    grant = rig.grant(worker, rig.take_order())
    rig.deliver(with_progress(worker, grant, HALF))
    (task,) = rig.do(lambda tx: run_detail(tx, find_run(tx, run))).tasks
    assert task.progress is not None
    assert (task.progress.share, task.progress.words) == (0.5, "epoch 5")
    assert task.progress.ends_at == task.progress.at + timedelta(seconds=60)


def test_the_same_word_again_writes_nothing(rig: Rig, worker: Hand) -> None:
    rig.submit({"a": job()})
    grant = rig.grant(worker, rig.take_order())
    for left_s in (60, 50, 40):
        rig.deliver(with_progress(worker, grant, HALF.model_copy(update={"left_s": left_s})))
    assert len([event for event in rig.events if event.progress]) == 1


def test_a_word_without_proof_has_no_effect(rig: Rig, worker: Hand) -> None:
    run = rig.submit({"a": job()})
    grant = rig.grant(worker, rig.take_order())
    rig.deliver(with_progress(worker, grant.model_copy(update={"token": "0" * 32}), HALF))
    assert shown(rig, run).progress is None


@pytest.mark.parametrize("crash", [False, True])
def test_the_next_attempt_is_told_how_far_the_last_one_came(rig: Rig, worker: Hand, crash: bool) -> None:
    rig.submit({"a": job(retry={"count": 1, "delay": "1s"})})
    order = rig.take_order()
    assert not order.progress
    grant = rig.grant(worker, order)
    rig.deliver(with_progress(worker, grant, HALF))
    if crash:
        rig.crash()
        rig.own()
        rig.hire(worker)
    rig.deliver(worker.report(grant, Outcome.FAILED, cause=Cause.EXIT, progress=Progress(share=0.75, words="epoch 7")))
    rig.wait(seconds=3)
    assert rig.take_order().progress == "0.7500 epoch 7"


def test_plain_calls_leave_nothing_behind(rig: Rig, caller: Hand) -> None:
    run = rig.submit({"a": call()})
    rig.deliver(caller.report(rig.take_order()))
    assert rig.do(lambda tx: tx.tasks.usage([TaskRef(run, 0)])) == []
