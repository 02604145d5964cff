"""After a backup was brought back, what followed it has no effect, and nothing new is mistaken for it."""

from __future__ import annotations

from dataclasses import replace

from tests.support.scheduler_harness import Hand, Rig, job
from warrener.core.task_states import State
from warrener.db.base import Incarnation


def bring_back(rig: Rig, number: int) -> None:
    """Let a scheduler begin with what the store has, as if a backup had brought it back."""
    restored = Incarnation(number, max(rig.all_runs()), rig.now)
    rig.terms = replace(rig.terms, keys=rig.terms.keys.of([number]), restored=restored)
    rig.crash()
    rig.hire(*rig.hands.values())


def test_what_ran_before_is_stopped_and_its_report_is_evidence(rig: Rig, worker: Hand) -> None:
    run = rig.submit({"a": job()})
    past = rig.grant(worker, rig.take_order())
    bring_back(rig, 7)
    rig.deliver(worker.beat(past))
    assert [stop.reason for stop in worker.stops] == ["not yours"]
    rig.deliver(worker.report(past))
    assert [receipt.applied for receipt in worker.receipts] == [False]
    assert rig.strays(run) == ["its token does not prove this attempt"]
    assert rig.task(run).state is State.RUNNING
    rig.wait(seconds=36)
    rig.hire(worker)
    grant = rig.grant(worker, rig.take_order())
    assert grant.attempt > 700
    rig.deliver(worker.report(past), worker.report(grant))
    assert rig.task(run).state is State.SUCCEEDED
    assert rig.strays(run)[1:] == ["its attempt is over"]


def test_a_report_on_a_run_that_the_backup_did_not_have_is_kept_if_its_token_fits(rig: Rig, worker: Hand) -> None:
    run = rig.submit({"a": job()})
    past = rig.grant(worker, rig.take_order())
    bring_back(rig, 7)
    unknown = past.model_copy(update={"run": run[:-1] + ("0" if run[-1] != "0" else "1")})
    token = rig.terms.keys.past[0].token(unknown.ref, worker.name, worker.boot)
    rig.deliver(worker.report(unknown.model_copy(update={"token": token})), worker.report(unknown))
    assert [receipt.applied for receipt in worker.receipts] == [False]
    assert rig.strays(unknown.run) == ["its attempt is over"]


def test_new_runs_begin_with_their_first_attempt(rig: Rig, worker: Hand) -> None:
    rig.submit({"a": job()})
    rig.wait(seconds=1)
    bring_back(rig, 7)
    rig.submit({"b": job()})
    assert rig.take_order("b").attempt == 1
    grant = rig.grant(worker, rig.take_order("b"))
    rig.deliver(worker.beat(grant), worker.report(grant))
    assert [receipt.applied for receipt in worker.receipts] == [True]
