"""Drained and loaded hosts get less, or nothing."""

from __future__ import annotations

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, job, make_job_worker
from warrener.core.task_states import TaskState
from warrener.db.rows.host_restrictions import DrainRow


def test_a_drained_worker_is_told_so_and_gets_nothing(harness: SchedulerHarness) -> None:
    one = make_job_worker("one", slots=4)
    harness.add_workers(one)
    harness.drain("worker", "one", "new disk")
    harness.advance(seconds=1)
    assert [(limit.slots, limit.reason) for limit in one.limits] == [(0, "drained by anna: new disk")]
    harness.submit({"a": job()})
    assert not harness.dispatches


def test_a_drained_host_drains_its_workers_also_those_to_come(harness: SchedulerHarness) -> None:
    harness.drain("host", "one")
    one = make_job_worker("one")
    harness.add_workers(one)
    harness.advance(seconds=1)
    assert one.slot_limits == [0]
    run = harness.submit({"a": job()})
    assert harness.get_states(run) == {"a": TaskState.READY}


def test_a_worker_that_obeys_is_not_told_again_and_after_the_drain_it_is_told(harness: SchedulerHarness) -> None:
    one = make_job_worker("one")
    harness.add_workers(one)
    harness.drain("worker", "one")
    harness.advance(seconds=1)
    for _ in range(5):
        harness.deliver(one.heartbeat(limit=0))
        harness.advance(seconds=3)
    assert one.slot_limits == [0]
    harness.transact(lambda tx: tx.host_restrictions.delete_drain("worker", "one"))
    harness.advance(seconds=1)
    assert one.slot_limits == [0, None]


def test_a_word_that_was_lost_is_said_again(harness: SchedulerHarness) -> None:
    one = make_job_worker("one")
    harness.add_workers(one)
    harness.drain("worker", "one")
    harness.advance(seconds=1)
    harness.advance(seconds=5)
    assert one.slot_limits == [0, 0]


def test_what_runs_on_a_drained_worker_ends_as_planned(harness: SchedulerHarness) -> None:
    one = make_job_worker("one")
    harness.add_workers(one)
    run = harness.submit({"a": job()})
    grant = harness.grant(one, harness.last_dispatch())
    harness.drain("worker", "one")
    harness.advance(seconds=1)
    harness.deliver(one.heartbeat(grant, limit=0))
    assert grant.ref in one.extended
    harness.deliver(one.report(grant))
    assert harness.get_states(run) == {"a": TaskState.SUCCEEDED}


def test_a_drained_worker_is_refused_what_it_had_not_begun_and_another_gets_it(harness: SchedulerHarness) -> None:
    one, two = make_job_worker("one"), make_job_worker("two")
    harness.add_workers(one)
    run = harness.submit({"a": job()})
    harness.drain("worker", "one")
    harness.advance(seconds=1)
    harness.deliver(one.claim(harness.last_dispatch()))
    assert [reason for _, reason in one.refusals] == ["one is drained by anna"]
    harness.add_workers(two)
    harness.deliver(two.report(harness.grant(two, harness.last_dispatch())))
    assert harness.get_states(run) == {"a": TaskState.SUCCEEDED}


def test_what_was_meant_for_a_drained_worker_goes_to_another_at_once(harness: SchedulerHarness) -> None:
    one, two = make_job_worker("one", slots=2), make_job_worker("two", slots=2)
    harness.add_workers(one)
    harness.submit({"a": job(weight=2)})
    assert harness.routes[-1][0] == "worker.one"
    harness.drain("worker", "one")
    harness.deliver(two.heartbeat())
    harness.advance(seconds=1)
    assert harness.routes[-1][0] == "worker.two"


def test_a_long_call_of_a_drained_worker_gets_its_lease(harness: SchedulerHarness) -> None:
    one = FakeWorker("one")
    harness.add_workers(one)
    harness.submit({"a": call()})
    dispatch = harness.last_dispatch()
    harness.drain("worker", "one")
    harness.advance(seconds=1)
    claims = one.claim(dispatch)
    harness.deliver(
        claims.model_copy(update={"claims": [claims.claims[0].model_copy(update={"token": dispatch.token})]})
    )
    assert [grant.ref for grant in one.grants] == [dispatch.ref]


def test_what_runs_on_drained_slots_takes_nothing_from_the_others(harness: SchedulerHarness) -> None:
    one, two = make_job_worker("one", slots=4), make_job_worker("two", slots=4)
    harness.add_workers(one)
    harness.submit({f"a{n}": job() for n in range(4)})
    held = [harness.grant(one, dispatch) for dispatch in list(harness.dispatches)]
    harness.drain("worker", "one")
    harness.deliver(two.heartbeat(), one.heartbeat(*held))
    harness.advance(seconds=1)
    harness.dispatches.clear()
    harness.submit({f"b{n}": job() for n in range(4)})
    assert len(harness.dispatches) == 4


def test_a_loaded_host_gets_fewer_orders(harness: SchedulerHarness) -> None:
    one = make_job_worker("one", slots=4)
    harness.add_workers(one)
    harness.deliver(one.heartbeat(withheld=3))
    harness.submit({f"a{n}": job() for n in range(4)})
    assert len(harness.dispatches) == 1
    harness.deliver(one.heartbeat())
    assert len(harness.dispatches) == 4


def test_a_host_that_withholds_everything_gets_no_order_in_either_lane(harness: SchedulerHarness) -> None:
    one = make_job_worker("one", slots=4)
    harness.add_workers(one)
    harness.deliver(one.heartbeat(withheld=4))
    harness.submit({"a": job(), "b": job(weight=2)})
    assert not harness.dispatches


def test_what_a_host_was_to_do_goes_to_others_also_if_it_beats_meanwhile(harness: SchedulerHarness) -> None:
    one, two = make_job_worker("one", slots=2), make_job_worker("two", slots=2)
    harness.add_workers(one)
    harness.submit({"a": job(weight=2)})
    assert harness.routes[-1][0] == "worker.one"
    harness.drain("worker", "one")
    harness.engine.state.fleet.restrictions.drains = {
        ("worker", "one"): DrainRow("worker", "one", "anna", "", harness.now)
    }
    harness.deliver(one.heartbeat(), two.heartbeat())
    harness.advance(seconds=2)
    assert harness.routes[-1][0] == "worker.two"
