"""Tests for task placement by requirements, preferences, resources, affinity and host capabilities."""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Callable, Iterator
from datetime import timedelta
from types import SimpleNamespace
from typing import Any

import pytest

from tests.support.cluster_harness import ClusterHarness, sleep_job, sleep_jobs
from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, job
from warrener.messages.heartbeats import HostAttributes
from warrener.model.alerts import AlertKind
from warrener.model.ids import RunId
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import TaskState
from warrener.scheduling.placement.strategies import GreedyStrategy, PlacementSolution
from warrener_services.control_plane.db.rows.suspensions import SuspensionRow
from warrener_services.scheduler.dispatch import placer


def workers(cluster: ClusterHarness, run: RunId) -> Counter[str]:
    return Counter(start.worker for start in cluster.list_starts(run))


@pytest.fixture
def cluster() -> Iterator[ClusterHarness]:
    found = ClusterHarness()
    found.add_worker("cpu", attribute_fields={"labels": {"rack": "a"}})
    found.add_worker("gpu", attribute_fields={"gpus": 2, "labels": {"rack": "b", "cuda": "12.10"}})
    yield found
    found.first_scheduler.check_invariants()


@pytest.mark.slow
def test_tasks_waiting_for_full_workers_do_not_block_others(cluster: ClusterHarness) -> None:
    constrained = cluster.submit(sleep_jobs(1200, 99, requires="version(cuda) >= version('12.4')"))
    plain = cluster.submit(sleep_jobs(4, 99))
    cluster.run_for(2)
    assert (workers(cluster, constrained), workers(cluster, plain)) == ({"gpu": 4}, {"cpu": 4})


@pytest.mark.slow
def test_tasks_waiting_for_site_of_their_run_do_not_block_others() -> None:
    cluster = ClusterHarness()
    cluster.add_worker("e", 1, site="east")
    cluster.submit(sleep_jobs(1200, 99))
    cluster.run_for(1)
    cluster.add_worker("w", 1, site="west")
    other = cluster.submit(sleep_jobs(1, 1))
    cluster.run_for(3)
    assert workers(cluster, other) == {"w": 1}


def test_unmet_requirement_raises_alert_and_matching_worker_gets_task_immediately(cluster: ClusterHarness) -> None:
    run = cluster.submit(sleep_jobs(1, 1, requires="memory >= 64GiB"))
    cluster.run_for(12)
    (alert,) = cluster.first_scheduler.alerts
    assert (alert.kind, alert.cause) == (
        AlertKind.NO_MATCH,
        "2 workers: 2 without memory >= 64GiB (their memory: 16 GiB)",
    )
    assert alert.text.endswith("(it requires memory >= 64GiB)")
    cluster.add_worker("large", attribute_fields={"memory_mib": 65_536})
    assert cluster.first_scheduler.get_task(run).worker == "large"
    cluster.run_for(15)
    assert cluster.first_scheduler.alerts[-1].resolved


def test_unmet_requirement_is_not_resolved_by_handing_its_shard_over(cluster: ClusterHarness) -> None:
    cluster.submit(sleep_jobs(1, 1, requires="memory >= 64GiB"))
    cluster.run_for(12)
    cluster.first_scheduler.acquire_shards(only=())
    for _ in range(3):
        cluster.first_scheduler.advance(seconds=6)
    assert [alert.resolved for alert in cluster.first_scheduler.alerts if alert.kind == AlertKind.NO_MATCH] == [False]


def test_worker_gets_no_gpu_job_until_it_sends_requested_attributes(cluster: ClusterHarness) -> None:
    cluster.first_scheduler.crash()
    effects = cluster.first_scheduler.deliver(cluster.workers["cpu"].heartbeat(digest="unknown"))
    assert any(b'"describe":["cpu"]' in message.body for message in effects.best_effort_messages)
    assert (
        cluster.first_scheduler.get_task(cluster.submit(sleep_jobs(1, 1, resources={"gpus": 1}))).state
        is TaskState.READY
    )


def test_claim_is_refused_if_worker_attributes_changed_since_dispatch(cluster: ClusterHarness) -> None:
    cluster.submit(sleep_jobs(1, 1, requires="cuda is defined"))
    cluster.add_worker("gpu")
    cluster.run_for(3)
    assert not cluster.starts


def start_busy_worker() -> tuple[SchedulerHarness, FakeWorker]:
    """Start a scheduler whose only worker has two cores, and has recently completed many jobs."""
    harness, worker = SchedulerHarness(), FakeWorker("a", TaskKind.JOB, slots=2)
    attributes = HostAttributes(cores=2, memory_mib=1024)
    harness.workers[worker.name] = worker
    harness.deliver(worker.heartbeat(attributes=attributes, digest=attributes.digest))
    harness.engine.state.attempts.queue_loads["job"].per_second = 100
    return harness, worker


def submit_short_jobs(count: int) -> tuple[SchedulerHarness, FakeWorker, RunId]:
    """Submit jobs that each need all cores of the only worker."""
    harness, worker = start_busy_worker()
    tasks = {f"t{n}": job(resources={"cpus": 2}, expected_duration="5ms") for n in range(count)}
    return harness, worker, harness.submit(tasks)


def test_short_job_with_resources_takes_a_list_of_others_to_its_worker() -> None:
    harness, _, _ = submit_short_jobs(40)
    assert [(queue, len(names)) for queue, names, _ in harness.routes] == [("worker.a", 16)]


def test_short_jobs_go_in_lists_again_once_no_job_waits_for_placement() -> None:
    harness, worker = start_busy_worker()
    tasks = {f"t{n}": job(expected_duration="5ms") for n in range(40)}
    harness.submit({"placed": job(resources={"cpus": 1}, expected_duration="1m"), **tasks})
    assert [queue for queue, _, _ in harness.routes] == ["worker.a", "worker.a"]
    harness.routes.clear()
    harness.deliver(worker.claim(*harness.dispatches))
    assert max(len(names) for _, names, _ in harness.routes) > 8
    harness.check_invariants()


def test_listed_job_with_resources_is_placed_again_when_its_worker_gives_it_back() -> None:
    harness, worker, run = submit_short_jobs(3)
    harness.deliver(worker.claim(*harness.dispatches))
    harness.deliver(worker.release(worker.grants[2]))
    row = harness.get_task(run, worker.grants[2].n)
    assert (row.state, row.requeues, row.tries) == (TaskState.READY, 0, 0)
    harness.check_invariants()


@pytest.mark.parametrize(
    ("resources", "expected_running"), [({"gpus": 1}, 2), ({"memory": "5GiB"}, 6), ({"cpus": 3.5}, 4)]
)
def test_jobs_consume_resources_as_well_as_slots_across_restart(
    cluster: ClusterHarness, resources: dict[str, Any], expected_running: int
) -> None:
    run = cluster.submit(sleep_jobs(12, 4, resources=resources))
    cluster.run_for(1)
    cluster.first_scheduler.crash()
    cluster.send_heartbeats()
    cluster.run_for(2)
    assert len(cluster.running) == expected_running
    cluster.run_for(30)
    assert (cluster.first_scheduler.get_run(run).state, cluster.first_scheduler.engine.state.attempts.resources) == (
        "succeeded",
        {},
    )


def test_min_cost_flow_leaves_scarce_workers_to_tasks_that_require_them(cluster: ClusterHarness) -> None:
    tasks = {f"g{n}": sleep_job(99, requires="gpu.count > 0") for n in range(4)}
    cluster.submit({**sleep_jobs(4, 99, priority=9, prefer="rack == 'b'"), **tasks})
    cluster.run_for(2)
    assert len(cluster.running) == 8


def test_greedy_strategy_does_not_reassign_tasks(cluster: ClusterHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    requested = []
    monkeypatch.setattr(placer, "get_placement_strategy", lambda name: requested.append(name) or GreedyStrategy())
    tasks = {f"g{n}": sleep_job(99, requires="gpu.count > 0") for n in range(4)}
    cluster.submit({**sleep_jobs(4, 99, priority=9, prefer="rack == 'b'"), **tasks})
    cluster.run_for(2)
    assert set(requested) == {"mincost"}
    assert len(cluster.running) < 8


def _make_cheaper(greedy: PlacementSolution, **fields: int) -> PlacementSolution:
    return PlacementSolution([item._replace(**fields) for item in greedy.assignments], -1, "broken")


@pytest.mark.parametrize(
    "improve",
    [
        pytest.param(lambda _: 1 / 0, id="raises"),
        pytest.param(lambda _: sys.exit(1), id="exits"),
        pytest.param(lambda _: None, id="returns nothing"),
        pytest.param(lambda greedy: _make_cheaper(greedy, node=99), id="unknown node"),
        pytest.param(lambda greedy: _make_cheaper(greedy, group=0), id="wrong group"),
    ],
)
def test_broken_strategy_leaves_greedy_placement(
    cluster: ClusterHarness, monkeypatch: pytest.MonkeyPatch, improve: Callable[[PlacementSolution], Any]
) -> None:
    strategy = SimpleNamespace(improve=lambda _groups, _costs, greedy: improve(greedy))
    monkeypatch.setattr(placer, "get_placement_strategy", lambda _: strategy)
    run = cluster.submit({"a": sleep_job(99, requires="rack == 'a'"), "b": sleep_job(99, requires="rack == 'b'")})
    cluster.run_for(2)
    assert workers(cluster, run) == {"cpu": 1, "gpu": 1}


def test_task_waits_limited_time_for_preferred_worker(cluster: ClusterHarness) -> None:
    run = cluster.submit(sleep_jobs(6, 99, prefer={"if": "rack == 'b'", "weight": 60}))
    cluster.run_for(2)
    assert workers(cluster, run) == {"gpu": 4}
    cluster.run_for(2)
    assert workers(cluster, run) == {"gpu": 4, "cpu": 2}


@pytest.mark.slow
def test_spread_limits_tasks_of_each_run_per_rack(cluster: ClusterHarness) -> None:
    runs = [cluster.submit(sleep_jobs(300, 99, spread={"by": "rack", "max": maximum})) for maximum in (1, 1, 2)]
    cluster.run_for(5)
    assert [workers(cluster, run) for run in runs] == [dict.fromkeys(("cpu", "gpu"), maximum) for maximum in (1, 1, 2)]


@pytest.mark.parametrize("names", [{}, {"with": "first"}])
def test_required_affinity_holds_across_scheduler_restart(cluster: ClusterHarness, names: dict[str, str]) -> None:
    first = sleep_job(1, requires="rack == 'a'", together={"required": True})
    run = cluster.submit(
        {"first": first, **sleep_jobs(12, 1, needs=["first"], delay=3, together={"required": True, **names})}
    )
    cluster.run_for(3)
    cluster.first_scheduler.crash()
    cluster.run_for(12)
    assert workers(cluster, run) == {"cpu": 13}


def test_dedicated_worker_runs_only_its_own_tasks_even_behind_long_queue(cluster: ClusterHarness) -> None:
    others, ada_run = cluster.submit(sleep_jobs(300, 99), "bob"), cluster.submit(sleep_jobs(2, 99), "ada")
    cluster.run_for(1)
    cluster.add_worker("own", dedicated=["owner=ada"])
    cluster.run_for(3)
    assert (workers(cluster, others), workers(cluster, ada_run), cluster.queued) == (
        {"cpu": 4, "gpu": 4},
        {"own": 2},
        [],
    )


def test_only_tasks_that_finish_in_time_start_before_planned_drain() -> None:
    cluster = ClusterHarness()
    cluster.add_worker("a")
    now = cluster.first_scheduler.now
    drain = SuspensionRow("host", "a", "anna", "", now, now + timedelta(seconds=10), now + timedelta(seconds=20))
    cluster.first_scheduler.transact(lambda tx: tx.suspensions.set(drain))
    cluster.run_for(1)
    cluster.submit({"long": sleep_job(30, expected_duration=30), "short": sleep_job(3, expected_duration=3)})
    cluster.run_for(25)
    assert [(start.dispatch.task_name, start.at_s) for start in cluster.starts] == [("short", 2), ("long", 20)]


def test_least_loaded_of_equal_hosts_is_chosen_first() -> None:
    cluster = ClusterHarness()
    for name, load in (("a", 0.9), ("b", 0.1), ("c", 1.5)):
        cluster.add_worker(name, load=load)
    run = cluster.submit(sleep_jobs(4, 9))
    cluster.run_for(1)
    assert workers(cluster, run) == {"b": 4}


@pytest.mark.slow
def test_worker_speed_is_measured_and_can_be_required(cluster: ClusterHarness) -> None:
    cluster.slowness["gpu"] = 3
    cluster.submit({"each": sleep_job(2, for_each=[*range(100)])})
    cluster.run_for(50)
    speeds = {item.name: item.row.speed for item in cluster.first_scheduler.engine.state.fleet}
    assert speeds["cpu"] / speeds["gpu"] == pytest.approx(3, rel=0.2)
    plain, slow = (
        cluster.submit(sleep_jobs(2, 2, expected_duration=2)),
        cluster.submit(sleep_jobs(1, 2, requires="speed < 1")),
    )
    cluster.run_for(1)
    assert (workers(cluster, plain), workers(cluster, slow)) == ({"cpu": 2}, {"gpu": 1})


def test_file_is_staged_at_site_that_has_it_cached(harness: SchedulerHarness) -> None:
    workers = [FakeWorker(site, TaskKind.STAGE, site=site) for site in "abc"]
    harness.deliver(*(worker.heartbeat(cached={worker.site * 16: 9_000}) for worker in workers))
    for site in "bac":
        run = harness.submit({"in": {"stage": [{"from": "https://example.org/x", "to": "x", "sha256": site * 64}]}})
        assert harness.get_task(run).worker == site


@pytest.mark.slow
def test_many_unmatched_requirements_are_not_reevaluated_every_second() -> None:
    cluster = ClusterHarness()
    cluster.add_worker("a")
    cluster.submit({f"t{n}": sleep_job(1, requires=f"rack == {n}") for n in range(600)})
    cluster.run_for(1)
    assert not cluster.first_scheduler.engine.state.ready_queues.wake_unmatched(
        cluster.first_scheduler.now + timedelta(seconds=1)
    )
    cluster.add_worker("b", attribute_fields={"labels": {"rack": "7"}})
    cluster.run_for(4)
    assert [start.dispatch.task_name for start in cluster.starts] == ["t7"]
