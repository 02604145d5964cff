"""Tests for computing a group's metrics from scheduler demand reports and the list of workers."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

from warrener.api.admin import WorkerView
from warrener.messages.control import DEMAND_TTL_S, QueueDemand, SchedulerDemand
from warrener.model.task_kinds import TaskKind
from warrener_plugins.autoscaler.demand_tracker import HEARTBEAT_TTL_S, DemandTracker
from warrener_plugins.autoscaler.drivers.base import ScalingGroupMembers
from warrener_plugins.autoscaler.policy import ScalingGroupLoad


def make_worker(name: str, **fields: Any) -> WorkerView:
    defaults = {"kind": TaskKind.JOB, "site": "here", "host": "h", "slots": 4, "free": 4}
    return WorkerView(name=name, last_heartbeat_at=datetime(2026, 1, 1, tzinfo=UTC), **defaults | fields)


def make_demand(scheduler: str = "s1", **task_queues: QueueDemand) -> SchedulerDemand:
    return SchedulerDemand(scheduler=scheduler, task_queues=task_queues)


def make_members(*working: str, leaving: tuple[str, ...] = ()) -> ScalingGroupMembers:
    names = {*working, *leaving}
    return ScalingGroupMembers(
        frozenset(working), frozenset(leaving), lambda worker: worker.name if worker.name in names else None
    )  # fmt: skip


def test_demand_is_summed_over_schedulers_and_task_queues() -> None:
    tracker = DemandTracker(0.0)
    job = QueueDemand(in_flight=2, ready=8, queued=8, oldest_s=3, mean_s=1)
    tracker.record_demand(
        make_demand("s1", job=job, env=QueueDemand(in_flight=0, ready=10, queued=10, oldest_s=9, mean_s=4)), 1
    )
    tracker.record_demand(make_demand("s2", job=job, stage=job), 1)
    metrics = tracker.get_group_metrics(["job", "env"], "here", make_members(), 2)
    assert metrics == ScalingGroupLoad(queued=26, in_flight=4, mean_s=(20 * 1 + 10 * 4) / 30, oldest_s=9)


def test_mean_duration_is_unknown_if_unknown_for_any_task_queue() -> None:
    tracker = DemandTracker(0.0)
    known = QueueDemand(in_flight=0, ready=1, queued=1, mean_s=1)
    tracker.record_demand(make_demand(job=known, env=QueueDemand(in_flight=0, ready=1, queued=1)), 1)
    assert tracker.get_group_metrics(["job", "env"], "here", make_members(), 2).mean_s == 0


def test_tasks_pinned_to_another_site_are_not_counted() -> None:
    tracker = DemandTracker(0.0)
    tracker.record_demand(
        make_demand(job=QueueDemand(in_flight=0, ready=9, queued=9, sites={"there": 5, "here": 3})), 1
    )
    assert tracker.get_group_metrics(["job"], "here", make_members(), 2).queued == 4


def test_group_members_are_counted_separately_from_other_workers() -> None:
    tracker = DemandTracker(0.0)
    tracker.record_demand(make_demand(job=QueueDemand(in_flight=9, ready=0)), 1)
    workers = [
        make_worker("own", attempts=3),
        make_worker("going", attempts=2, state="draining"),
        make_worker("other", attempts=4, slots=6),
        make_worker("far", site="there"),
        make_worker("drained", limit=0),
        make_worker("env-1", kind=TaskKind.ENV),
    ]
    tracker.record_workers(workers, 1)
    ours = make_members("own", leaving=("going",))
    metrics = tracker.get_group_metrics(["job"], "here", ours, 2)
    # Attempts on a draining worker do not need a new worker.
    assert (metrics.in_flight, metrics.other_slots, metrics.busy) == (7, 6, 3)
    assert tracker.get_member_load(ours) == {"own": 3, "going": 2}


def test_worker_with_workflow_functions_counts_as_full() -> None:
    tracker = DemandTracker(0.0)
    tracker.record_demand(make_demand(), 1)
    tracker.record_workers([make_worker("keeps", slots=4, drivers=1), make_worker("works", attempts=3)], 1)
    ours = make_members("keeps", "works")
    assert tracker.get_group_metrics(["job"], "here", ours, 2).busy == 7
    assert tracker.get_member_load(ours) == {"keeps": 4, "works": 3}


def test_driver_that_cannot_identify_members_owns_all_workers() -> None:
    tracker = DemandTracker(0.0)
    tracker.record_demand(make_demand(job=QueueDemand(in_flight=3, ready=0)), 1)
    tracker.record_workers([make_worker("a", attempts=3)], 1)
    metrics = tracker.get_group_metrics(["job"], "here", ScalingGroupMembers(owns_all_workers=True), 2)
    assert (metrics.other_slots, metrics.busy) == (0, 3)


def test_workers_that_time_out_or_leave_are_forgotten() -> None:
    tracker = DemandTracker(0.0)
    tracker.record_demand(make_demand(), 100)
    tracker.record_workers([make_worker("a", state="silent"), make_worker("b", state="gone")], 100)
    assert tracker.get_group_metrics(["job"], "here", make_members(), 100).other_slots == 0


def test_list_of_workers_expires_if_gateway_is_unavailable() -> None:
    tracker = DemandTracker(0.0)
    tracker.record_workers([make_worker("a")], 100 - HEARTBEAT_TTL_S)
    tracker.record_demand(make_demand(), 99)
    assert tracker.get_group_metrics(["job"], "here", make_members(), 99).other_slots == 4
    assert tracker.get_group_metrics(["job"], "here", make_members(), 100).other_slots == 0


def test_metrics_report_time_without_any_scheduler_report() -> None:
    tracker = DemandTracker(100.0)
    assert tracker.get_group_metrics(["job"], "here", make_members(), 107).silent_s == 7
    tracker.record_demand(make_demand(), 110)
    assert tracker.get_group_metrics(["job"], "here", make_members(), 111).silent_s is None
    assert tracker.get_group_metrics(["job"], "here", make_members(), 110 + DEMAND_TTL_S).silent_s == DEMAND_TTL_S


def test_only_the_demand_and_workers_of_the_groups_pool_are_counted() -> None:
    tracker, other = DemandTracker(0.0, "lab"), QueueDemand(in_flight=0, ready=9, queued=9)
    tracker.record_demand(make_demand(job=other, **{"job@lab": QueueDemand(in_flight=1, ready=2, queued=2)}), 1)
    workers = [make_worker("lab.a", pool="lab", attempts=1), make_worker("a", attempts=3), make_worker("b")]
    tracker.record_workers(workers, 1)
    metrics = tracker.get_group_metrics(["job"], "here", make_members("a"), 2)
    assert metrics == ScalingGroupLoad(queued=2, in_flight=1, busy=1)
