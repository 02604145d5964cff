"""Runs stay at the site where something of them is done."""

from __future__ import annotations

from tests.support.scheduler_harness import Hand, Rig, job
from warrener.core.errors import Cause
from warrener.core.kinds import Kind
from warrener.core.run_states import RunState
from warrener.db.base import Changes
from warrener.db.rows.commands import Wish
from warrener.messages.reports import Outcome


def test_a_run_stays_at_its_site(rig: Rig) -> None:
    north, south = Hand("job-n", Kind.JOB, site="north"), Hand("job-s", Kind.JOB, site="south")
    rig.hire(north, south)
    run = rig.submit({"a": job(), "b": job(needs=["a"]), "c": job(needs=["b"])})
    rig.deliver(north.report(rig.grant(north, rig.take_order("a"))))
    assert rig.run(run).site == "north"
    assert rig.routes[-1] == ("worker.job-n", ["b"], True)
    rig.crash()
    rig.deliver(north.beat(), south.beat())
    rig.deliver(south.claim(rig.take_order("b")))
    assert south.grants == []
    rig.deliver(north.report(rig.grant(north, rig.take_order("b"))))
    assert rig.routes[-1] == ("worker.job-n", ["c"], True)


def test_a_run_whose_site_is_lost_begins_at_another_one(rig: Rig) -> None:
    north, south = Hand("job-n", Kind.JOB, site="north"), Hand("job-s", Kind.JOB, site="south")
    rig.hire(north, south)
    run = rig.submit({"a": job(), "b": job(needs=["a"])})
    rig.grant(north, rig.take_order("a"))
    rig.outlive(south)
    assert rig.run(run).site is None
    rig.deliver(south.report(rig.grant(south, rig.take_order("a"))))
    assert rig.run(run).site == "south"
    rig.deliver(south.report(rig.grant(south, rig.take_order("b"))))
    assert rig.run(run).state == RunState.SUCCEEDED


def test_a_run_waits_for_the_lost_site_where_something_of_it_is_done(rig: Rig) -> None:
    north, south = Hand("job-n", Kind.JOB, site="north"), Hand("job-s", Kind.JOB, site="south")
    rig.hire(north, south)
    run = rig.submit({"a": job(), "b": job(needs=["a"])})
    rig.deliver(north.report(rig.grant(north, rig.take_order("a"))))
    rig.grant(north, rig.take_order("b"))
    rig.orders.clear()
    rig.outlive(south)
    assert rig.run(run).site == "north"
    assert not rig.orders
    rig.deliver(north.beat())
    rig.deliver(north.report(rig.grant(north, rig.take_order("b"))))
    assert rig.run(run).state == RunState.SUCCEEDED


def test_a_run_that_begins_anew_leaves_a_lost_site(rig: Rig) -> None:
    north, south = Hand("job-n", Kind.JOB, site="north"), Hand("job-s", Kind.JOB, site="south")
    rig.hire(north, south)
    run = rig.submit({"a": job(), "b": job(needs=["a"])})
    rig.deliver(north.report(rig.grant(north, rig.take_order("a"))))
    rig.grant(north, rig.take_order("b"))
    rig.outlive(south)
    for again, site in (("b", "north"), ("a", None)):
        rig.do(
            lambda tx, again=again: tx.write(
                Changes(wanted=[Wish(run, "rerun", rig.now, None, f'{{"tasks":["{again}"]}}')])
            )
        )
        rig.wait(seconds=2)
        assert rig.run(run).site == site
    rig.deliver(south.beat())
    for task in ("a", "b"):
        rig.deliver(south.report(rig.grant(south, rig.take_order(task))))
    assert rig.run(run).state == RunState.SUCCEEDED


def test_a_retried_run_goes_back_to_its_site(rig: Rig) -> None:
    north, south = Hand("job-n", Kind.JOB, site="north"), Hand("job-s", Kind.JOB, site="south")
    rig.hire(north, south)
    run = rig.submit({"a": job()})
    rig.deliver(north.report(rig.grant(north, rig.take_order()), Outcome.FAILED, cause=Cause.EXIT))
    assert rig.engine.book.sites == {}
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "retry", rig.now)])))
    rig.wait(seconds=2)
    assert rig.routes[-1] == ("worker.job-n", ["a"], True)
