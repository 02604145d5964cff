"""Tests that drained hosts get no work and heavily loaded hosts get less."""

from __future__ import annotations

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, job, make_job_worker
from warrener.model.task_states import TaskState
from warrener_services.control_plane.db.rows.suspensions import ActiveSuspensions, SuspensionRow


def test_drained_worker_is_notified_and_gets_no_dispatches(harness: SchedulerHarness) -> None:
    one = make_job_worker("one", slots=4)
    harness.add_workers(one)
    harness.drain("worker", "one", "new disk")
    harness.advance(seconds=1)
    assert [(limit.slots, limit.reason) for limit in one.limits] == [(0, "drained by anna: new disk")]
    harness.submit({"a": job()})
    assert not harness.dispatches


def test_host_drain_applies_to_workers_that_start_later(harness: SchedulerHarness) -> None:
    harness.drain("host", "one")
    one = make_job_worker("one")
    harness.add_workers(one)
    harness.advance(seconds=1)
    assert one.slot_limits == [0]
    run = harness.submit({"a": job()})
    assert harness.get_states(run) == {"a": TaskState.READY}


def test_acknowledged_slot_limit_is_not_resent_and_is_lifted_after_drain(harness: SchedulerHarness) -> None:
    one = make_job_worker("one")
    harness.add_workers(one)
    harness.drain("worker", "one")
    harness.advance(seconds=1)
    for _ in range(5):
        harness.deliver(one.heartbeat(limit=0))
        harness.advance(seconds=3)
    assert one.slot_limits == [0]
    harness.transact(lambda tx: tx.suspensions.delete("worker", "one"))
    harness.advance(seconds=1)
    assert one.slot_limits == [0, None]


def test_unacknowledged_slot_limit_is_resent(harness: SchedulerHarness) -> None:
    one = make_job_worker("one")
    harness.add_workers(one)
    harness.drain("worker", "one")
    harness.advance(seconds=1)
    harness.advance(seconds=5)
    assert one.slot_limits == [0, 0]


def test_attempt_running_on_drained_worker_finishes_normally(harness: SchedulerHarness) -> None:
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


def test_claim_of_drained_worker_is_refused_and_another_worker_gets_task(harness: SchedulerHarness) -> None:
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


def test_dispatch_addressed_to_drained_worker_is_redirected_immediately(harness: SchedulerHarness) -> None:
    one, two = make_job_worker("one", slots=2), make_job_worker("two", slots=2)
    harness.add_workers(one)
    harness.submit({"a": job(slots=2)})
    assert harness.routes[-1][0] == "worker.one"
    harness.drain("worker", "one")
    harness.deliver(two.heartbeat())
    harness.advance(seconds=1)
    assert harness.routes[-1][0] == "worker.two"


def test_long_call_on_drained_worker_still_gets_lease(harness: SchedulerHarness) -> None:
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


def test_attempts_on_drained_worker_do_not_use_capacity_of_other_workers(harness: SchedulerHarness) -> None:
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


def test_loaded_host_gets_fewer_dispatches(harness: SchedulerHarness) -> None:
    one = make_job_worker("one", slots=4)
    harness.add_workers(one)
    harness.deliver(one.heartbeat(withheld=3))
    harness.submit({f"a{n}": job() for n in range(4)})
    assert len(harness.dispatches) == 1
    harness.deliver(one.heartbeat())
    assert len(harness.dispatches) == 4


def test_host_withholding_all_slots_gets_no_dispatch_in_any_queue(harness: SchedulerHarness) -> None:
    one = make_job_worker("one", slots=4)
    harness.add_workers(one)
    harness.deliver(one.heartbeat(withheld=4))
    harness.submit({"a": job(), "b": job(slots=2)})
    assert not harness.dispatches


def test_dispatch_is_redirected_even_if_drained_worker_sends_heartbeat(harness: SchedulerHarness) -> None:
    one, two = make_job_worker("one", slots=2), make_job_worker("two", slots=2)
    harness.add_workers(one)
    harness.submit({"a": job(slots=2)})
    assert harness.routes[-1][0] == "worker.one"
    harness.drain("worker", "one")
    harness.engine.state.fleet.restrictions.suspensions = ActiveSuspensions(
        [SuspensionRow("worker", "one", "anna", "", harness.now)]
    )
    harness.deliver(one.heartbeat(), two.heartbeat())
    harness.advance(seconds=2)
    assert harness.routes[-1][0] == "worker.two"
