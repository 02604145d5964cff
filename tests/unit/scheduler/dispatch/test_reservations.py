"""Tests for reservations, which let a large task start within a stated time despite a constant stream of small tasks.

Small tasks keep running while the large task waits.
"""

from __future__ import annotations

from collections import Counter

import pytest

from tests.support.cluster_harness import ClusterHarness, sleep_job, sleep_jobs
from tests.support.sampling import case_count, sample
from warrener.model.ids import get_run_shard


def get_reservation_bounds(cluster: ClusterHarness) -> list[float]:
    """Return the latest start time that each reservation states, in seconds from now."""
    return [
        reservation.vacancy.in_s
        for harness in cluster.schedulers
        for reservation in harness.engine.state.attempts.queue_loads["job"].reservations.values()
    ]


def make_busy_cluster(seed: int = 1, schedulers: int = 1, *, timeouts: bool = True) -> ClusterHarness:
    cluster = ClusterHarness(schedulers, seed=seed)
    for name in "abc":
        cluster.add_worker(name)
    for _ in range(6):
        lengths = [cluster.rng.randint(1, 9) for _ in range(60)]
        cluster.submit(
            {f"t{n}": sleep_job(s, **({"timeout": s + 2} if timeouts else {})) for n, s in enumerate(lengths)}
        )
    cluster.run_for(cluster.rng.randint(3, 12))
    return cluster


@pytest.mark.slow
@pytest.mark.parametrize("seed", sample(range(100), case_count(5)))
def test_largest_task_starts_within_stated_bound(seed: int) -> None:
    cluster = make_busy_cluster(seed)
    heavy = cluster.submit({"heavy": sleep_job(1, slots=4, priority=cluster.rng.choice((0, 9)))})
    cluster.run_for(30, lambda: get_reservation_bounds(cluster) or cluster.list_starts(heavy))
    bound_s = cluster.now_s + max(get_reservation_bounds(cluster), default=0)
    assert bound_s - cluster.now_s <= 11
    cluster.run_for(15, lambda: cluster.list_starts(heavy))
    assert cluster.list_starts(heavy)[0].at_s <= bound_s


@pytest.mark.slow
@pytest.mark.parametrize("schedulers", [1, 2])
def test_large_tasks_start_without_time_estimates_while_small_tasks_continue(schedulers: int) -> None:
    cluster = make_busy_cluster(schedulers=schedulers, timeouts=False)
    before = len(cluster.starts)
    cluster.submit({"giant": sleep_job(1, slots=5, priority=9)})
    heavy = cluster.submit(sleep_jobs(3, 1, slots=4, priority=8))
    cluster.run_for(40)
    assert len(cluster.list_starts(heavy)) == 3
    assert len(cluster.starts) - before > 60


@pytest.fixture
def cluster() -> ClusterHarness:
    """Provide a cluster with one four-slot worker, whose GPU and one slot are in use for 30 seconds."""
    found = ClusterHarness()
    found.add_worker("a", attribute_fields={"gpus": 1})
    found.submit({"first": sleep_job(29, timeout=30, resources={"gpus": 1})})
    found.run_for(1)
    return found


def names(cluster: ClusterHarness) -> list[str]:
    return [start.dispatch.task_name for start in cluster.starts[1:]]


def test_only_tasks_that_finish_in_time_use_reserved_slots(cluster: ClusterHarness) -> None:
    cluster.submit({"heavy": sleep_job(1, slots=4)})
    cluster.submit(
        {"long": sleep_job(1, timeout=60), "unknown": sleep_job(1), "short": sleep_job(1, timeout=10)}, priority=9
    )
    cluster.run_for(32)
    assert names(cluster) == ["short", "heavy", "long", "unknown"]


def test_other_tasks_can_use_slots_that_reservation_does_not_need(cluster: ClusterHarness) -> None:
    cluster.submit({"heavy": sleep_job(1, slots=2, resources={"gpus": 1})})
    cluster.submit(sleep_jobs(3, 99))
    cluster.run_for(29)
    assert names(cluster) == ["t0", "t1", "heavy"]


def test_task_with_reservation_holds_no_limit_and_cancel_frees_its_slots(cluster: ClusterHarness) -> None:
    cluster.set_limit("tape", 1)
    heavy = cluster.submit({"heavy": sleep_job(1, slots=4, limits="tape")})
    cluster.submit({"light": sleep_job(99)})
    cluster.run_for(2)
    assert (names(cluster), cluster.first_scheduler.engine.state.limits.used) == ([], {})
    cluster.send_command(heavy, "cancel")
    cluster.run_for(2)
    assert names(cluster) == ["light"]


def test_reservation_ends_when_its_worker_dies(cluster: ClusterHarness) -> None:
    cluster.submit({"heavy": sleep_job(1, slots=4)})
    cluster.kill("a")
    cluster.add_worker("b")
    cluster.run_for(2)
    assert (names(cluster), get_reservation_bounds(cluster)) == (["heavy"], [])


@pytest.mark.slow
def test_schedulers_share_workers_that_tasks_of_both_require() -> None:
    cluster = ClusterHarness(2)
    cluster.add_worker("cpu", 8)
    cluster.add_worker("gpu", 4, attribute_fields={"gpus": 1})
    runs = [cluster.submit(sleep_jobs(60, 2, requires="gpu.count > 0")) for _ in range(6)]
    cluster.run_for(60)
    starts = Counter(get_run_shard(start.dispatch.run) % 2 for run in runs for start in cluster.list_starts(run))
    assert min(starts[0], starts[1]) >= 25


def test_expected_duration_alone_does_not_open_reserved_slots(cluster: ClusterHarness) -> None:
    cluster.submit({"heavy": sleep_job(1, slots=4)})
    cluster.submit({"liar": sleep_job(999, expected_duration=1)})
    cluster.run_for(32)
    assert names(cluster) == ["heavy", "liar"]


def test_reservations_use_at_most_half_of_workers_except_for_higher_priority() -> None:
    cluster = ClusterHarness()
    for name in "abcd":
        cluster.add_worker(name)
        cluster.submit(sleep_jobs(1, 999, requires=f"worker == '{name}'"))
    cluster.submit({f"t{n}": sleep_job(1, slots=4, requires=f"slots > {n}") for n in range(4)}, priority=0)
    cluster.run_for(2)
    assert len(get_reservation_bounds(cluster)) == 2
    cluster.submit(sleep_jobs(1, 1, slots=4, requires="slots > 0"), priority=9)
    cluster.run_for(2)
    assert len(get_reservation_bounds(cluster)) == 3


def test_scheduler_requests_no_more_slots_than_its_tasks_can_use() -> None:
    cluster = ClusterHarness(2)
    for harness, tasks in zip(
        cluster.schedulers, (sleep_jobs(99, 999, resources={"gpus": 1}), sleep_jobs(30, 999)), strict=True
    ):
        while get_run_shard(run := cluster.submit(tasks)) not in harness.epochs:
            cluster.send_command(run, "cancel")
    cluster.run_for(3)
    cluster.add_worker("a", 16, attribute_fields={"gpus": 1})
    cluster.run_for(9)
    assert len(cluster.running) >= 14
