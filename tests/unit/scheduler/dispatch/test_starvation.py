"""Tests that no task starves within its priority, and that `warrener why` counts all tasks ahead of a task."""

from __future__ import annotations

from datetime import timedelta
from itertools import permutations
from typing import Any

import pytest

from tests.support.cluster_harness import ClusterHarness, sleep_job, sleep_jobs
from tests.support.events_harness import EventsHarness
from tests.support.sampling import case_count, sample
from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, job, make_job_worker
from warrener.model.ids import RunId
from warrener.scheduling.ordering import ARRIVAL_WINDOW


def make_two_worker_cluster(**file: Any) -> ClusterHarness:
    cluster = ClusterHarness(**file)
    cluster.add_worker("a", 3)
    cluster.add_worker("b", 3)
    return cluster


def wait_under_load(cluster: ClusterHarness, task: dict[str, Any], load: dict[str, Any], seconds: int) -> RunId:
    """Submit a task while other runs keep all slots busy and the queue non-empty.

    Returns the task's run as soon as the task has started, or after `seconds`.
    """
    submitted, run = 0, None
    for second in range(seconds):
        while submitted - len(cluster.starts) < (8 if run is None else 16):
            cluster.submit({"load": sleep_job(cluster.rng.randint(1, 3), **load)})
            submitted += 1
        cluster.run_for(1)
        run = cluster.submit({"late": task}) if second == 2 else run
        if run is not None and cluster.list_starts(run):
            break
    assert run is not None
    return run


@pytest.mark.expensive
@pytest.mark.parametrize(("slots", "schedulers"), [(1, 1), (3, 1), (3, 2)])
def test_short_task_is_not_starved_by_longer_tasks_of_newer_runs(slots: int, schedulers: int) -> None:
    cluster = make_two_worker_cluster(schedulers=schedulers)
    assert cluster.list_starts(
        wait_under_load(
            cluster, sleep_job(1, slots=slots, expected_duration="100ms"), {"expected_duration": 2, "timeout": 20}, 15
        )
    )


@pytest.mark.parametrize("slots", [1, 3])
def test_task_without_deadline_is_not_starved_by_tasks_with_deadlines(slots: int) -> None:
    cluster = make_two_worker_cluster()
    assert cluster.list_starts(wait_under_load(cluster, sleep_job(1, slots=slots), {"deadline": "1h"}, 20))


def test_lifo_class_overtakes_task_only_until_starvation_timeout() -> None:
    cluster = make_two_worker_cluster(classes={"default": {"order": "lifo"}}, starvation_timeout="6s")
    assert cluster.list_starts(wait_under_load(cluster, sleep_job(1), {}, 18))


@pytest.mark.parametrize("seed", sample(range(100), case_count(6)))
def test_no_task_is_overtaken_by_newer_task_of_another_run(seed: int) -> None:
    """The tasks have no timeouts, so none of them may use the slots reserved for a large task."""
    cluster = ClusterHarness(seed=seed)
    pick = cluster.rng.choice
    cluster.add_worker("a", 4)
    tasks = 0
    for _ in range(12):
        run = {}
        for n in range(pick((1, 1, 3))):
            needs = ["t0"] if n and pick((False, True)) else []
            run[f"t{n}"] = sleep_job(
                pick((1, 2, 3)), slots=pick((1, 1, 4)), expected_duration=pick((0.1, 5, 900)), needs=needs
            )
        cluster.submit(run)
        tasks += len(run)
        cluster.run_for(pick((0, 1, 2)))
    cluster.run_for(200, lambda: len(cluster.starts) == tasks)
    assert len(cluster.starts) == tasks
    rows = [cluster.first_scheduler.get_task(start.dispatch.run, start.dispatch.n) for start in cluster.starts]
    for old, young in permutations(rows, 2):
        if old.run != young.run and young.ready_at - old.ready_at >= ARRIVAL_WINDOW:
            assert old.dispatched_at <= young.dispatched_at
    cluster.first_scheduler.check_invariants()


def test_single_run_follows_longest_path_regardless_of_task_age(harness: SchedulerHarness) -> None:
    worker = FakeWorker("call-a", slots=1)
    harness.add_workers(worker)
    harness.submit(
        {
            "leaf": call(expected_duration=1),
            "first": call(expected_duration=9),
            "second": call(expected_duration=9, needs=["first"]),
        }
    )
    harness.now += timedelta(seconds=50)
    harness.deliver(worker.heartbeat(), worker.report(harness.last_dispatch("first"), seconds=50))
    assert [dispatch.task_name for dispatch in harness.dispatches] == ["first", "second"]


def test_older_run_is_dispatched_first_after_restart(harness: SchedulerHarness) -> None:
    harness.submit({"old": job(expected_duration=1)})
    harness.advance(seconds=2)
    harness.submit({"young": job(expected_duration="1h")})
    harness.crash()
    harness.add_workers(make_job_worker("a"))
    assert [dispatch.task_name for dispatch in harness.dispatches] == ["old"]


@pytest.mark.parametrize("slots", [6, 7])
def test_short_tasks_run_next_to_reserve_without_delaying_large_task(slots: int) -> None:
    cluster = ClusterHarness(classes={"urgent": {"reserve": {"job": 2}}})
    cluster.add_worker("a", 8)
    cluster.submit({"first": sleep_job(19, timeout=20)})
    cluster.run_for(2)
    heavy = cluster.submit({"heavy": sleep_job(1, slots=slots)})
    cluster.run_for(2)
    cluster.submit(
        {
            "long": sleep_job(99, timeout="1h", expected_duration="1h"),
            "unknown": sleep_job(99),
            **sleep_jobs(40, 3, timeout=5),
        }
    )
    cluster.run_for(2)
    assert len(cluster.running) == 6
    cluster.run_for(16)
    assert cluster.list_starts(heavy)
    assert {"long", "unknown"}.isdisjoint(
        start.dispatch.task_name for start in cluster.starts if start.at_s < cluster.list_starts(heavy)[0].at_s
    )


def test_why_counts_tasks_ahead_in_all_queues_served_by_same_workers() -> None:
    events_harness = EventsHarness()
    first = events_harness.submit({"heavy": job(slots=3), "other_workers": call()})
    events_harness.advance(seconds=2)
    events_harness.submit({"urgent": job(priority=9), "low": job(priority=0), "plain": job()})
    events_harness.advance(seconds=2)
    last = events_harness.submit({"a": job(slots=2)})
    assert "3 ready tasks are ahead of it, starting with urgent of run" in events_harness.explain(last)
    assert "1 ready task is ahead of it: urgent of run" in events_harness.explain(first, "heavy")
