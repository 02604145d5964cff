"""Tests for computing a pool's metrics from scheduler demand reports and worker heartbeats."""

from __future__ import annotations

from typing import Any

from warrener.core.kinds import TaskKind
from warrener.messages.control import DEMAND_TTL_S, QueueDemand, SchedulerDemand
from warrener.messages.heartbeats import Heartbeat, HeldAttempt
from warrener_plugins.autoscaler.drivers.base import PoolMembers
from warrener_plugins.autoscaler.metrics import HEARTBEAT_TTL_S, DemandTracker
from warrener_plugins.autoscaler.policy import PoolMetrics


def beat(worker: str, *, held: int = 0, **fields: Any) -> Heartbeat:
    whole = {
        "worker": worker,
        "instance_id": "b",
        "seq": 1,
        "task_kind": TaskKind.JOB,
        "site": "here",
        "host": "h",
        "slots": 4,
        "free": 4,
    }
    attempts = [HeldAttempt(run="d1zpmjh0g7qbnmez", n=n, attempt=1, token="0" * 32) for n in range(held)]
    return Heartbeat(**(whole | {"attempts": attempts} | fields))


def make_demand(scheduler: str = "s1", **task_queues: QueueDemand) -> SchedulerDemand:
    return SchedulerDemand(scheduler=scheduler, task_queues=task_queues)


def crew(*working: str, leaving: tuple[str, ...] = ()) -> PoolMembers:
    names = {*working, *leaving}
    return PoolMembers(
        frozenset(working), frozenset(leaving), lambda beat: beat.worker if beat.worker in names else None
    )  # fmt: skip


def test_demand_is_summed_over_schedulers_and_task_queues() -> None:
    picture = DemandTracker(0.0)
    job = QueueDemand(in_flight=2, ready=8, queued=8, oldest_s=3, mean_s=1)
    picture.record_demand(
        make_demand("s1", job=job, env=QueueDemand(in_flight=0, ready=10, queued=10, oldest_s=9, mean_s=4)), 1
    )
    picture.record_demand(make_demand("s2", job=job, stage=job), 1)
    seen = picture.get_pool_metrics(["job", "env"], "here", crew(), 2)
    assert seen == PoolMetrics(queued=26, in_flight=4, mean_s=(20 * 1 + 10 * 4) / 30, oldest_s=9)


def test_mean_duration_is_unknown_if_unknown_for_any_task_queue() -> None:
    picture = DemandTracker(0.0)
    known = QueueDemand(in_flight=0, ready=1, queued=1, mean_s=1)
    picture.record_demand(make_demand(job=known, env=QueueDemand(in_flight=0, ready=1, queued=1)), 1)
    assert picture.get_pool_metrics(["job", "env"], "here", crew(), 2).mean_s == 0


def test_tasks_pinned_to_another_site_are_not_counted() -> None:
    picture = DemandTracker(0.0)
    picture.record_demand(
        make_demand(job=QueueDemand(in_flight=0, ready=9, queued=9, sites={"there": 5, "here": 3})), 1
    )
    assert picture.get_pool_metrics(["job"], "here", crew(), 2).queued == 4


def test_pool_members_are_counted_separately_from_other_workers() -> None:
    picture = DemandTracker(0.0)
    picture.record_demand(make_demand(job=QueueDemand(in_flight=9, ready=0)), 1)
    picture.record_heartbeat(beat("own", held=3), 1)
    picture.record_heartbeat(beat("going", held=2, state="draining"), 1)
    picture.record_heartbeat(beat("other", held=4, slots=6), 1)
    picture.record_heartbeat(beat("far", site="there"), 1)
    picture.record_heartbeat(beat("drained", limit=0), 1)
    picture.record_heartbeat(beat("env-1", task_kind=TaskKind.ENV), 1)
    ours = crew("own", leaving=("going",))
    seen = picture.get_pool_metrics(["job"], "here", ours, 2)
    # Attempts on a draining worker do not need a new worker.
    assert (seen.in_flight, seen.other_slots, seen.busy) == (7, 6, 3)
    assert picture.get_member_load(ours) == {"own": 3, "going": 2}


def test_driver_that_cannot_identify_members_owns_all_workers() -> None:
    picture = DemandTracker(0.0)
    picture.record_demand(make_demand(job=QueueDemand(in_flight=3, ready=0)), 1)
    picture.record_heartbeat(beat("a", held=3), 1)
    seen = picture.get_pool_metrics(["job"], "here", PoolMembers(owns_all_workers=True), 2)
    assert (seen.other_slots, seen.busy) == (0, 3)


def test_workers_that_time_out_or_leave_are_forgotten() -> None:
    picture = DemandTracker(0.0)
    picture.record_demand(make_demand(), 100)
    picture.record_heartbeat(beat("a"), 100 - HEARTBEAT_TTL_S)
    picture.record_heartbeat(beat("b"), 100)
    picture.record_heartbeat(beat("b", state="leaving"), 100)
    assert picture.get_pool_metrics(["job"], "here", crew(), 100).other_slots == 0


def test_metrics_report_time_without_any_scheduler_report() -> None:
    picture = DemandTracker(100.0)
    assert picture.get_pool_metrics(["job"], "here", crew(), 107).silent_s == 7
    picture.record_demand(make_demand(), 110)
    assert picture.get_pool_metrics(["job"], "here", crew(), 111).silent_s is None
    assert picture.get_pool_metrics(["job"], "here", crew(), 110 + DEMAND_TTL_S).silent_s == DEMAND_TTL_S
