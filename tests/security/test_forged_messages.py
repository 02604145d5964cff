"""An attacker who can publish to the broker cannot affect a scheduler without valid proof.

Each attack comes with a control, which shows that the same message takes effect when a legitimate sender sends it.
"""

from __future__ import annotations

import json
import pickle
from datetime import timedelta
from typing import Any

import pytest

from tests.support.complexity import is_superlinear
from tests.support.cpu_clock import create_counting_clock
from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, job
from warrener.core.errors import InvalidMessageError
from warrener.messages.base import MAX_HELD_ATTEMPTS, decode
from warrener.messages.control import AutoscalerStatus, GossipMemberInfo, MembershipUpdate, SchedulerDemand
from warrener.messages.heartbeats import DeletedQueueNotice, HeartbeatAttempt
from warrener.messages.reports import AttemptOutcome
from warrener.messages.submissions import RunSubmission
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import TaskState
from warrener_plugins.autoscaler.demand_tracker import DemandTracker
from warrener_services.control_plane.rules.quarantine import HostQuarantine
from warrener_services.gateway.state.cluster_status import ScalingGroupRegistry
from warrener_services.scheduler.state.workers.pending_claims import HEARTBEAT_WAIT
from warrener_services.scheduler.state.workers.registry import WorkerRegistry

WRONG = "0" * 32


@pytest.fixture
def victim(harness: SchedulerHarness) -> FakeWorker:
    worker = FakeWorker("job-a", TaskKind.JOB)
    harness.add_workers(worker)
    return worker


def impostor(of: FakeWorker, **more: Any) -> FakeWorker:
    """Return a worker that impersonates `of`, but does not receive the scheduler's responses to it."""
    fields = {
        "app": (of.apps or ["demo"])[0],
        "slots": of.slots,
        "site": of.site,
        "instance_id": of.instance_id,
        **more,
    }
    return FakeWorker(of.name, of.kind, **fields)


# ── heartbeats ───────────────────────────────────────────────────────────────────────────────────────────────


def test_forged_heartbeat_with_wrong_token_stops_nothing(harness: SchedulerHarness, victim: FakeWorker) -> None:
    run = harness.submit({"a": job()})
    grant = harness.grant(victim, harness.last_dispatch())
    harness.deliver(impostor(victim).heartbeat(grant.model_copy(update={"token": WRONG})))
    assert victim.stops == []
    assert harness.get_task(run).state is TaskState.RUNNING
    assert harness.engine.state.ignored["heartbeat with invalid claim token"] == 1
    harness.deliver(victim.heartbeat(grant))
    assert victim.extended == [grant.ref]


def test_former_holder_of_attempt_is_sent_stop(harness: SchedulerHarness, victim: FakeWorker) -> None:
    harness.submit({"a": job()})
    grant = harness.grant(victim, harness.last_dispatch())
    harness.advance(seconds=36)
    harness.deliver(victim.heartbeat(grant))
    assert [(stop.ref, stop.reason) for stop in victim.stops] == [(grant.ref, "revoked")]


def test_restarted_worker_that_recovered_expired_attempt_is_sent_stop(
    harness: SchedulerHarness, victim: FakeWorker
) -> None:
    harness.submit({"a": job()})
    grant = harness.grant(victim, harness.last_dispatch())
    harness.advance(seconds=36)
    later = FakeWorker(victim.name, TaskKind.JOB, instance_id="b2")
    harness.add_workers(later)
    held = HeartbeatAttempt(
        run=grant.run, n=grant.n, attempt=grant.attempt, token=grant.token, instance_id=victim.instance_id
    )
    harness.deliver(later.heartbeat(attempts=[held]))
    assert [stop.ref for stop in later.stops] == [grant.ref]


# ── reports ──────────────────────────────────────────────────────────────────────────────────────────────────


def test_report_with_wrong_token_gets_no_receipt(harness: SchedulerHarness, victim: FakeWorker) -> None:
    run = harness.submit({"a": job()})
    grant = harness.grant(victim, harness.last_dispatch())
    forged = grant.model_copy(update={"token": WRONG})
    for _ in range(100):
        harness.deliver(victim.report(forged, AttemptOutcome.FAILED))
    assert victim.receipts == []
    assert harness.list_stale_reasons(run) == []
    harness.deliver(victim.report(grant, output=1))
    assert [receipt.applied for receipt in victim.receipts] == [True]
    harness.deliver(victim.report(forged), victim.report(grant))
    assert [receipt.applied for receipt in victim.receipts] == [True, True]


# ── which messages each queue accepts ────────────────────────────────────────────────────────────────────────


@pytest.mark.parametrize("queue", ["reports.0", "submissions"])
def test_heartbeat_is_accepted_only_from_control_queue(
    harness: SchedulerHarness, victim: FakeWorker, queue: str
) -> None:
    unknown_worker = FakeWorker("ghost", TaskKind.JOB)
    harness.deliver(harness.make_delivery(unknown_worker.heartbeat(), queue=queue))
    assert harness.engine.state.fleet.get("ghost") is None
    (dead_letters,) = harness.transact(lambda tx: tx.diagnostics.list_dead_letters(10))
    assert "unexpected message kind" in dead_letters.reason
    harness.deliver(harness.make_delivery(unknown_worker.heartbeat(), queue="heartbeats.one"))
    assert harness.engine.state.fleet.get("ghost") is not None


def test_submissions_and_reports_from_wrong_queue_are_ignored(harness: SchedulerHarness, victim: FakeWorker) -> None:
    submit = harness.make_submission({"a": job()}, RunSubmission(key="one"))
    harness.deliver(
        harness.make_delivery(submit, queue="reports.0"), harness.make_delivery(submit, queue="control.one")
    )
    assert harness.list_runs() == []
    run = harness.submit({"a": job()})
    grant = harness.grant(victim, harness.last_dispatch())
    harness.deliver(harness.make_delivery(victim.report(grant), queue="submissions"))
    assert harness.get_task(run).state is TaskState.RUNNING
    harness.deliver(victim.report(grant))
    assert harness.get_task(run).state is TaskState.SUCCEEDED


def test_unreadable_control_message_is_dropped_not_dead_lettered(harness: SchedulerHarness) -> None:
    harness.deliver()  # Ignored messages are logged on this first tick, and then once a minute.
    harness.deliver(
        *(harness.make_delivery(b"{", kind=kind, queue="control.one") for kind in ("heartbeat/1", "members/9", "x"))
    )
    assert harness.transact(lambda tx: tx.diagnostics.list_dead_letters(10)) == []
    assert harness.engine.state.ignored["invalid control message"] == 3


# ── claims ───────────────────────────────────────────────────────────────────────────────────────────────────


def test_claim_of_unknown_worker_is_refused_and_changes_nothing(harness: SchedulerHarness, victim: FakeWorker) -> None:
    run = harness.submit({"a": job()})
    dispatch = harness.last_dispatch()
    unknown_worker = FakeWorker("ghost", TaskKind.JOB)
    harness.deliver(unknown_worker.claim(dispatch))
    harness.workers["ghost"] = unknown_worker  # It receives responses, but never sends a heartbeat.
    harness.advance(seconds=HEARTBEAT_WAIT.total_seconds())
    assert (unknown_worker.grants, unknown_worker.refusals) == (
        [],
        [(dispatch.ref, "no heartbeat was received from ghost")],
    )
    assert (harness.get_task(run).state, harness.get_task(run).attempt) == (TaskState.DISPATCHED, 1)
    assert harness.grant(victim, dispatch)


def test_claim_before_first_heartbeat_is_granted_when_heartbeat_arrives(
    harness: SchedulerHarness, victim: FakeWorker
) -> None:
    harness.submit({"a": job()})
    earlier = FakeWorker("job-b", TaskKind.JOB)
    harness.deliver(earlier.claim(harness.last_dispatch()))
    harness.add_workers(earlier)
    assert [grant.ref for grant in earlier.grants] == [harness.last_dispatch().ref]


def test_claim_of_worker_restarted_at_other_site_waits_for_its_heartbeat(
    harness: SchedulerHarness, victim: FakeWorker
) -> None:
    harness.submit({"a": job()})
    harness.add_workers(FakeWorker("job-b", TaskKind.JOB, site="elsewhere", instance_id="b1"))
    again = FakeWorker("job-b", TaskKind.JOB, instance_id="b2")
    harness.deliver(again.claim(harness.last_dispatch()))
    harness.add_workers(again)
    assert [grant.ref for grant in again.grants] == [harness.last_dispatch().ref]


@pytest.mark.parametrize(
    "unknown_worker",
    [
        FakeWorker("ghost", TaskKind.ENV),
        FakeWorker("ghost", TaskKind.CALL, app="other"),
        FakeWorker("ghost", TaskKind.JOB, site="elsewhere"),
    ],
    ids=["kind", "app", "site"],
)
def test_claim_from_worker_of_other_task_queue_changes_nothing(
    harness: SchedulerHarness, victim: FakeWorker, unknown_worker: FakeWorker
) -> None:
    run = harness.submit({"a": job()})
    dispatch = harness.last_dispatch()
    harness.add_workers(unknown_worker)
    unknown_worker.site = "local"  # The site that it states in its claim.
    if unknown_worker.kind is TaskKind.JOB:
        assert harness.engine.state.fleet.get("ghost").site == "elsewhere"
    for _ in range(50):
        harness.deliver(unknown_worker.claim(dispatch))
    harness.advance(seconds=2)
    assert unknown_worker.grants == []
    assert (harness.get_task(run).state, harness.get_task(run).attempt) == (TaskState.DISPATCHED, 1)
    assert harness.grant(victim, dispatch)


def test_claim_from_wrong_site_does_not_invalidate_dispatch(harness: SchedulerHarness) -> None:
    north, south = FakeWorker("job-n", TaskKind.JOB, site="north"), FakeWorker("job-s", TaskKind.JOB, site="south")
    harness.add_workers(north, south)
    run = harness.submit({"a": job(), "b": job()})
    harness.grant(north, harness.last_dispatch("a"))
    dispatch = harness.last_dispatch("b")
    for _ in range(20):
        harness.deliver(impostor(south).claim(dispatch))
    assert harness.grant(north, dispatch)
    assert harness.get_task(run, dispatch.n).attempt == 1


# ── task queues that are reported lost ───────────────────────────────────────────────────────────────────────


def test_lost_queue_reports_are_limited_to_its_workers_and_throttled(
    harness: SchedulerHarness, victim: FakeWorker
) -> None:
    run = harness.submit({"a": job()})
    other_app_worker = FakeWorker("call-z", app="other")
    harness.add_workers(other_app_worker)
    for _ in range(20):
        harness.now += timedelta(seconds=0.1)
        harness.deliver(
            other_app_worker.heartbeat(
                lost_queues=[
                    DeletedQueueNotice(task_queue="job", ago_s=0),
                    DeletedQueueNotice(task_queue="worker.job-a", ago_s=0),
                ]
            )
        )
    assert harness.get_task(run).attempt == 1
    for _ in range(100):
        harness.now += timedelta(seconds=0.1)
        harness.deliver(victim.heartbeat(lost_queues=[DeletedQueueNotice(task_queue="job", ago_s=0)]))
    assert 2 <= harness.get_task(run).attempt <= 4


# ── forged workers ───────────────────────────────────────────────────────────────────────────────────────────


def test_forged_workers_are_bounded_and_raise_one_alert(harness: SchedulerHarness, victim: FakeWorker) -> None:
    harness.engine.state.fleet.max_workers = 100
    for start in range(0, 1_000, 100):
        harness.deliver(*(FakeWorker(f"w{number}", TaskKind.ENV).heartbeat() for number in range(start, start + 100)))
        harness.advance(seconds=1)
    assert len(harness.engine.state.fleet) == 100
    assert [alert.subject for alert in harness.alerts] == ["workers"]
    run = harness.submit({"a": job()})
    harness.deliver(victim.report(harness.grant(victim, harness.last_dispatch())))
    assert harness.get_task(run).state is TaskState.SUCCEEDED


def test_forged_task_queues_are_bounded(harness: SchedulerHarness, victim: FakeWorker) -> None:
    """The scheduler's demand message lists the task queues, and has size limits like every message."""
    for number in range(160):
        unknown_worker = FakeWorker(f"ghost-{number}", TaskKind.CALL)
        harness.deliver(unknown_worker.heartbeat(apps=[f"a{number}-{app}" for app in range(64)]))
    harness.advance(seconds=6)
    run = harness.submit({"a": job()})
    harness.deliver(victim.report(harness.grant(victim, harness.last_dispatch())))
    assert harness.get_task(run).state is TaskState.SUCCEEDED


def test_task_queues_in_demand_message_are_bounded(harness: SchedulerHarness) -> None:
    for first in (0, 550):
        harness.submit({f"t{n}": {"call": {"function": f"app{n}.f"}} for n in range(first, first + 550)})
    harness.advance(seconds=6)
    demand = harness.hints[-1]
    assert isinstance(demand, SchedulerDemand)
    assert len(demand.task_queues) == 1_000


def test_site_directories_and_instances_from_one_worker_are_bounded(
    harness: SchedulerHarness, victim: FakeWorker
) -> None:
    fleet = harness.engine.state.fleet
    for number in range(300):
        fleet.record_heartbeat(
            FakeWorker("evil", TaskKind.ENV, instance_id=f"b{number}").heartbeat(site_dir_id=f"{999 - number:013}"),
            harness.now,
        )
    assert len(fleet.get_observations("default").site_directories._seen["local"]) == 100
    assert len(fleet.duplicates._known["evil"].hosts) == 100
    for number in range(5_100):
        fleet.record_heartbeat(
            FakeWorker("evil", TaskKind.ENV, site=f"s{number}").heartbeat(site_dir_id="0"), harness.now
        )
    assert len(fleet.get_observations("default").site_directories._seen) == 5_000
    run = harness.submit({"a": job()})
    harness.deliver(victim.report(harness.grant(victim, harness.last_dispatch())))
    assert harness.get_task(run).state is TaskState.SUCCEEDED


def test_attempts_in_heartbeats_are_counted_but_not_stored(harness: SchedulerHarness) -> None:
    held = [HeartbeatAttempt(run="0" * 16, n=n, attempt=1, token=WRONG) for n in range(MAX_HELD_ATTEMPTS)]
    fleet = harness.engine.state.fleet
    fleet.record_heartbeat(FakeWorker("evil", TaskKind.JOB).heartbeat(attempts=held), harness.now)
    assert [worker.attempts for worker in fleet.list_rows()] == [MAX_HELD_ATTEMPTS]
    assert len(pickle.dumps(list(fleet))) < 10_000


def test_forged_groups_and_schedulers_are_bounded(harness: SchedulerHarness) -> None:
    groups, tracker = ScalingGroupRegistry(), DemandTracker(0.0)
    for number in range(1_100):
        counts = {"minimum": 0, "maximum": 1, "desired": 1, "running": 1}
        groups.record_report(
            AutoscalerStatus(
                autoscaler_id="a", host="h", group="p", leader_lock=f"t{number}", is_leader=True, **counts
            ),
            harness.now,
        )
        tracker.record_demand(SchedulerDemand(scheduler=f"s{number}"), 0.0)
    assert len(groups.list(harness.now)) == 1_000
    assert len(tracker._demands) == 100


def test_member_tags_beyond_serf_limit_are_rejected() -> None:
    seen = {"name": "m", "status": "alive", "tags": {f"{number:04}": "x" * 500 for number in range(2)}}
    with pytest.raises(InvalidMessageError, match="512 characters"):
        decode(MembershipUpdate.KIND, json.dumps({"members": [seen]}).encode(), MembershipUpdate)


def test_silent_workers_are_evicted_for_new_ones() -> None:
    harness = SchedulerHarness()
    fleet = WorkerRegistry(max_workers=10)
    for number in range(10):
        fleet.record_heartbeat(FakeWorker(f"old-{number}").heartbeat(), harness.now)
    assert not fleet.record_heartbeat(FakeWorker("new").heartbeat(), harness.now)
    fleet.rejected_count = 0
    assert fleet.record_heartbeat(FakeWorker("new").heartbeat(), harness.now + timedelta(seconds=40))


def test_applying_quarantines_scales_linearly_with_workers() -> None:
    harness = SchedulerHarness()
    until = harness.now + timedelta(minutes=5)

    def restrict_hosts(number: int) -> None:
        fleet = WorkerRegistry(max_workers=number)
        quarantine = HostQuarantine("h", 5, 1, until, "disk", harness.now)
        fleet.restrictions.quarantines = {f"h{index}": quarantine for index in range(number)}
        for index in range(number):
            fleet.record_heartbeat(FakeWorker(f"w{index}", TaskKind.JOB).heartbeat(host=f"h{index}"), harness.now)
        for _ in range(5):
            fleet.apply_restrictions(harness.now)

    assert not is_superlinear(restrict_hosts, 1_000, 4_000)


# ── gossip ───────────────────────────────────────────────────────────────────────────────────────────────────


def test_forged_members_are_bounded(harness: SchedulerHarness) -> None:
    fleet = harness.engine.state.fleet
    fleet.max_workers = 50
    for start in range(0, 500, 100):
        members = [GossipMemberInfo(name=f"m{number}", status="failed") for number in range(start, start + 100)]
        harness.deliver(MembershipUpdate(members=members))
    assert len(fleet._failed_at) == 50


def test_direct_call_report_requires_dispatch_token(harness: SchedulerHarness) -> None:
    caller = FakeWorker("call-a")
    harness.add_workers(caller)
    run = harness.submit({"a": call()})
    dispatch = harness.last_dispatch()
    harness.deliver(caller.report(dispatch.model_copy(update={"token": WRONG})))
    assert harness.get_task(run).state is TaskState.DISPATCHED
    harness.deliver(caller.report(dispatch))
    assert harness.get_task(run).state is TaskState.SUCCEEDED


COSTLY = (
    [f"{{{{{number}}}}}" for number in range(88_000)],
    ["{{" + str(number) + "+1" * 7_900 + "}}" for number in range(60)],
    ["{{[" + str(number) + ",1" * 7_900 + "]|length}}" for number in range(60)],
)


@pytest.mark.parametrize("value", COSTLY, ids=("many", "long sums", "long lists"))
def test_templates_too_expensive_to_parse_are_rejected(value: list[str]) -> None:
    harness = SchedulerHarness(cpu_clock=create_counting_clock(0.4))
    tasks = {"a": {"call": {"function": "app.f", "args": {"value": value}}}}
    request = harness.make_delivery(harness.make_submission(tasks), reply_to="replies.client", correlation_id="c")
    harness.deliver(request)
    [result] = harness._replies.pop("c").results
    assert result.run is None
    assert "CPU time limit of 1 s" in result.problems[0]
