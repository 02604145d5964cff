"""Work goes only to the worker pools that serve its project, and no pool can delay another."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from datetime import timedelta
from functools import cache
from random import Random
from unittest.mock import Mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support.cluster_harness import ClusterHarness, sleep_job, sleep_jobs
from tests.support.scheduler_harness import START, FakeWorker, SchedulerHarness, job
from warrener.core.errors import FailureCause
from warrener.messages.reports import AttemptOutcome
from warrener.messages.sensors import SensorCheck
from warrener.model.ids import RunId
from warrener.model.pools import get_worker_pool, qualify_name, qualify_worker, split_name
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import TaskState
from warrener_services.control_plane.db.rows.pools import PoolDirectory, PoolRow
from warrener_services.control_plane.db.rows.workers import WorkerRow
from warrener_services.gateway.storage.full_logs import choose_job_worker
from warrener_services.scheduler.events.conditions.base import SensorRequest
from warrener_services.scheduler.loop.event_processing import EventProcessorLoop

POOLS = st.sampled_from(["default", "lab", "west"])


def count_by_pool(cluster: ClusterHarness, *runs: RunId) -> Counter[str]:
    return Counter(get_worker_pool(start.worker) for run in runs for start in cluster.list_starts(run))


def make_shared_project(schedulers: int = 1) -> ClusterHarness:
    cluster = ClusterHarness(schedulers)
    cluster.set_pool("lab", "a")
    cluster.set_pool("west", "a")
    cluster.add_worker("lab.w", 2, site="lab")
    cluster.add_worker("west.w", 2, site="west", attribute_fields={"gpus": 1})
    return cluster


@given(POOLS, st.lists(st.sampled_from(["@", "lab", "default", "n"])).map("".join))
def test_qualified_names_of_different_pools_never_collide(pool: str, name: str) -> None:
    assert split_name(qualify_name(pool, name)) == (pool, name)


@given(st.dictionaries(POOLS, st.none() | st.lists(st.sampled_from("ab")).map(tuple)), POOLS)
def test_revoking_a_pool_gives_no_project_to_another(lists: dict[str, tuple[str, ...] | None], revoked: str) -> None:
    before = PoolDirectory(PoolRow(*entry) for entry in lists.items())
    after = PoolDirectory(
        row._replace(revoked_at=START if name == revoked else None) for name, row in before.rows.items()
    )
    for project in "abc":
        assert {*after.list_serving(project)} == {*before.list_serving(project)} - {revoked}
    assert revoked not in [after.get_user_pool(user, "service") for user in (f"pool.{revoked}.1", "service")]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_every_task_runs_once_in_a_pool_of_its_project(seed: int) -> None:
    rng = Random(seed)
    cluster = ClusterHarness(1 + seed % 2, seed=seed, **({"shares": {"by": "owner"}} if seed % 3 == 0 else {}))
    cluster.set_limit("licence", 2)
    runs: dict[RunId, str] = {}

    def submit_runs() -> None:
        for project in "abcd":
            options = [{}, {}, {"slots": 2}, {"priority": 8}, {"limits": ["licence"]}, {"resources": {"cpus": 6}}]
            tasks = {f"t{n}": sleep_job(rng.randint(1, 3), **rng.choice(options)) for n in range(4)}
            runs[cluster.submit(tasks, rng.choice(["ada", "bob"]), project=project)] = project

    submit_runs()  # These tasks share their ready queues, because there are no pools yet.
    cluster.run_for(2)
    cluster.set_pool("lab", "a", "c")
    cluster.set_pool("west", "b", "c")
    for pool in ("default", "lab", "west"):
        cluster.add_worker(qualify_worker(pool, "w"), rng.randint(2, 4), site_dir_id=pool + "0")
    submit_runs()
    cluster.run_for(55, until=lambda: len(cluster.starts) == 4 * len(runs) and not cluster.running)
    allowed = {"a": ["lab"], "b": ["west"], "c": ["lab", "west"], "d": ["default"]}
    for run, project in runs.items():
        assert count_by_pool(cluster, run) in [{pool: 4} for pool in allowed[project]]
    for scheduler in cluster.schedulers:
        assert not any(
            load.in_flight or load.reservations for load in scheduler.engine.state.attempts.queue_loads.values()
        )


def stall_with_urgent_backlog(cluster: ClusterHarness) -> None:
    cluster.add_worker("lab.w", 20)
    cluster.stalled.add("lab.w")
    cluster.submit(sleep_jobs(40, 1, priority=9), project="a")


def invent_workers_and_slots(cluster: ClusterHarness) -> None:
    for number in range(8):
        cluster.add_worker(f"lab.w{number}", 100_000, dedicated=["project=b"] * (number % 2))


def claim_older_site_directory(cluster: ClusterHarness) -> None:
    cluster.add_worker("lab.w", site_dir_id="0000")


def fail_tasks(cluster: ClusterHarness, **failure: object) -> None:
    cluster.add_worker("lab.w", 8, host="node1")
    cluster.stalled.add("lab.w")
    cluster.submit(sleep_jobs(8, 1), project="a")
    harness, worker = cluster.first_scheduler, cluster.workers["lab.w"]
    for grant in [harness.grant(worker, dispatch) for _, dispatch in list(cluster.queued)]:
        harness.deliver(worker.report(grant, AttemptOutcome.FAILED, **failure))


def blame_the_host(cluster: ClusterHarness) -> None:
    fail_tasks(cluster, cause=FailureCause.ERROR, blames_host=True)
    assert [*cluster.first_scheduler.engine.state.fleet.restrictions.quarantines] == ["node1@lab"]


def report_the_target_down(cluster: ClusterHarness) -> None:
    fail_tasks(cluster, cause=FailureCause.TARGET_DOWN)
    assert [*cluster.first_scheduler.engine.state.events.circuits] == ["target:local@lab"]


@cache
def schedule_beside(disturb: Callable[[ClusterHarness], object]) -> list[tuple[str, int, float]]:
    """Return the starts of a run in the pool `default`, after another pool has done something."""
    cluster = ClusterHarness()
    cluster.first_scheduler.engine.state.fleet.max_workers = 5
    cluster.set_pool("lab", "a")
    disturb(cluster)
    cluster.add_worker("w", 2, host="node1", site_dir_id="5555")
    tasks = {f"t{n}": sleep_job(1 + n % 2, site="local", priority=n % 3) for n in range(8)}
    run = cluster.submit(tasks, project="b")
    assert [queue for queue, dispatch in cluster.queued if dispatch.run == run] == ["job", "job"]
    cluster.run_for(10)
    assert count_by_pool(cluster, run) == {"default": 8}
    return [(start.dispatch.task_name, start.dispatch.attempt, start.at_s) for start in cluster.list_starts(run)]


@pytest.mark.sampled
@pytest.mark.parametrize(
    "disturb",
    [
        stall_with_urgent_backlog,
        invent_workers_and_slots,
        claim_older_site_directory,
        blame_the_host,
        report_the_target_down,
    ],
)
def test_schedule_does_not_depend_on_another_pool(disturb: Callable[[ClusterHarness], None]) -> None:
    assert schedule_beside(disturb) == schedule_beside(id)


def test_pools_of_one_project_are_filled_evenly() -> None:
    cluster = make_shared_project()
    for _ in range(6):
        cluster.submit(sleep_jobs(1, 50), project="a")
    assert [queue for queue, _ in cluster.queued] == ["job@lab", "job@west"] * 2


def test_idle_pool_without_matching_worker_does_not_delay_a_task() -> None:
    cluster = make_shared_project()
    cluster.step_s = 0.25
    run = cluster.submit(sleep_jobs(4, 0.25, resources={"gpus": 1}), project="a")
    cluster.run_for(1)
    assert count_by_pool(cluster, run) == {"west": 4}


def test_task_leaves_a_stalled_pool_after_one_timeout() -> None:
    cluster = make_shared_project()
    cluster.stalled.add("lab.w")
    run = cluster.submit(sleep_jobs(1, 1), project="a")
    cluster.run_for(70)
    assert [(start.worker, start.dispatch.attempt) for start in cluster.list_starts(run)] == [("west.w", 2)]


def test_schedulers_divide_the_slots_of_each_pool_separately() -> None:
    cluster = ClusterHarness(2)
    cluster.set_pool("lab", "a")
    for project in "aaaaaab":
        cluster.submit(sleep_jobs(8, 50), project=project)
    cluster.run_for(3)
    cluster.add_worker("w", 6)
    cluster.add_worker("lab.w", 12)
    assert Counter(queue for queue, _ in cluster.queued) == {"job": 6, "job@lab": 12}


def test_revoked_pool_loses_dispatches_at_once_and_attempts_with_their_leases() -> None:
    cluster = ClusterHarness()
    cluster.set_pool("lab", "a")
    cluster.add_worker("lab.w", site="lab")
    started = cluster.submit(sleep_jobs(1, 500), project="a")
    cluster.run_for(1)
    cluster.kill("lab.w")
    unclaimed = cluster.submit(sleep_jobs(1, 1), project="a")
    cluster.first_scheduler.acquire_shards()  # The pools of the attempts must survive a reload.
    cluster.set_pool("west", "a")
    cluster.add_worker("west.w", site="west")
    cluster.set_pool("lab", "a", is_revoked=True)
    assert (count_by_pool(cluster, unclaimed), count_by_pool(cluster, started)) == ({"west": 1}, {"lab": 1})
    cluster.run_for(45)
    assert count_by_pool(cluster, started) == {"lab": 1, "west": 1}
    assert not cluster.first_scheduler.alerts


def test_pinned_run_follows_its_directory_to_another_pool() -> None:
    cluster = ClusterHarness()
    cluster.add_worker("w", site_dir_id="5555")
    run = cluster.submit({"a": sleep_job(6), "b": sleep_job(1, needs=["a"])}, project="a")
    cluster.set_pool("lab", "a")
    cluster.set_pool("west", "a")
    cluster.add_worker("lab.w", site_dir_id="0000")
    cluster.run_for(6)
    cluster.add_worker("west.w", site_dir_id="5555")
    cluster.run_for(1)
    assert [start.worker for start in cluster.list_starts(run)] == ["w", "west.w"]

    harness = cluster.first_scheduler
    harness.transact(lambda tx: tx.workers.save(harness.engine.state.fleet.list_rows()))
    assert harness.transact(lambda tx: choose_job_worker(tx, "w", tx.runs.load([run])[run], harness.now)) == "west.w"


@pytest.mark.parametrize(
    ("is_revoked", "expected"),
    [
        (False, "Project a uses only the workers of the pool lab."),
        (True, "no worker pool serves its project a (revoked: lab)"),
    ],
)
def test_why_explains_that_a_task_waits_for_its_pool(is_revoked: bool, expected: str) -> None:
    cluster = ClusterHarness()
    cluster.set_pool("lab", "a", is_revoked=is_revoked)
    cluster.add_worker("w")
    run = cluster.submit({"a": sleep_job(1)}, project="a")
    cluster.run_for(1)
    view = cluster.explain(run)
    assert (view.state, view.is_stuck) == (TaskState.READY, True)
    assert expected in view.model_dump_json()


def test_why_does_not_count_workers_that_have_left() -> None:
    cluster = ClusterHarness()
    cluster.add_worker("present")
    cluster.add_worker("removed")
    cluster.first_scheduler.deliver(cluster.workers.pop("removed").heartbeat(state="leaving"))
    run = cluster.submit({"a": sleep_job(1, requires="memory >= 64GiB")})
    cluster.run_for(1)
    view = cluster.explain(run)
    assert "1 worker: 1 without memory >= 64GiB" in view.explanation


def test_workers_of_one_pool_do_not_displace_others_from_the_table() -> None:
    harness = ClusterHarness().first_scheduler
    rows = [WorkerRow.from_heartbeat(FakeWorker(name).heartbeat(), START) for name in ("w", "lab.a", "lab.b", "lab.c")]
    harness.transact(lambda tx: (tx.workers.save(rows), tx.workers.purge(START, 2)))
    assert [row.pool for row in harness.transact(lambda tx: tx.workers.list_recent(START))] == ["lab", "lab", "default"]


def test_pool_cannot_use_up_an_owners_fair_share_with_an_invented_run_time() -> None:
    cluster = ClusterHarness(shares={"by": "owner"})
    cluster.set_pool("lab", "a")
    cluster.add_worker("lab.w")
    cluster.submit(sleep_jobs(1, 50), "ada", project="a")
    cluster.run_for(2)
    harness = cluster.first_scheduler
    harness.deliver(cluster.workers["lab.w"].report(cluster.starts[0].grant, seconds=1e6))
    assert harness.engine.state.ready_queues.groups["job"].share_clock.tags["ada"] == pytest.approx(2, abs=0.1)


def test_sensor_checks_go_to_their_projects_pool_although_another_pool_answers_none() -> None:
    cluster = ClusterHarness()
    cluster.set_pool("lab", "a")
    harness = cluster.first_scheduler
    harness.deliver(*(FakeWorker(name, TaskKind.STAGE).heartbeat() for name in ("s", "lab.s")))
    loop = EventProcessorLoop(harness.engine, harness.store, Mock(), Mock(now=lambda: harness.now), harness.config)
    loop._request_checks = send = Mock()
    for number, project in enumerate("a" * 100 + "b"):
        request = SensorRequest(SensorCheck(type="file", location="/f"), "stage", None, f"host:{number}", project)
        loop._processor.sensors.requests[str(number)] = request
    loop._send_sensor_checks(Mock())
    sent = Counter(
        (call.args[0].name, entry.project) for call in send.call_args_list for entry in call.args[1].values()
    )
    assert sent == {("lab.s", "a"): 64, ("s", "b"): 1}


IN_CONTAINER = {"shell": "true", "container": "debian:12"}


@pytest.mark.parametrize("is_mixed", [False, True])
def test_pool_that_requires_containers_gets_only_runs_that_it_can_finish(is_mixed: bool) -> None:
    cluster = ClusterHarness()
    cluster.set_pool("lab", "a", is_confined=True)
    cluster.set_pool("west", "a")
    cluster.submit({"a": IN_CONTAINER} | ({"b": sleep_job(1, needs=["a"])} if is_mixed else {}), project="a")
    for name in ("lab.e", "west.e"):
        cluster.first_scheduler.deliver(FakeWorker(name, TaskKind.ENV).heartbeat())
        cluster.run_for(1)
    sent = [(split_name(queue)[0], dispatch.is_confined) for queue, dispatch in cluster.queued]
    assert sent == [("west", False) if is_mixed else ("lab", True)]


@pytest.mark.parametrize("has_other_pool", [False, True])
def test_plain_job_waits_until_a_pool_allows_it_and_why_explains(has_other_pool: bool) -> None:
    cluster = ClusterHarness()
    cluster.set_pool("lab", "a", is_confined=True)
    cluster.set_pool("west", "a" if has_other_pool else "b")
    cluster.add_worker("lab.w")
    run = cluster.submit({"a": sleep_job(1)}, project="a")
    cluster.run_for(3)
    view = cluster.explain(run)
    assert (view.state, view.is_stuck) == (TaskState.READY, True)
    assert "require containers, and it has no image" in view.model_dump_json()
    cluster.set_pool("lab", "a")
    cluster.run_for(3)
    assert count_by_pool(cluster, run) == {"lab": 1}


@pytest.mark.parametrize(("project", "state"), [("other", TaskState.FAILED), ("default", TaskState.READY)])
def test_only_pools_of_its_project_keep_the_site_of_a_run_alive(project: str, state: TaskState) -> None:
    harness, own, other = SchedulerHarness(), FakeWorker("w", TaskKind.JOB), FakeWorker("lab.w", TaskKind.STAGE)
    harness.engine.reconfigure(replace(harness.config, site_lost_after=timedelta(seconds=30)))
    harness.add_workers(own)
    run = harness.submit({"a": job(), "b": job(needs=["a"], on_site_lost="fail")})
    harness.deliver(own.report(harness.grant(own, harness.last_dispatch())), own.heartbeat(state="leaving"))
    harness.transact(lambda tx: tx.pools.save(PoolRow("lab", (project,))))
    harness.acquire_shards()
    for _ in range(15):
        harness.advance(seconds=5)
        harness.deliver(other.heartbeat())
    assert harness.get_states(run)["b"] is state
