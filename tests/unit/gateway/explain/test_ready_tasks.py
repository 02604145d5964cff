"""Tests that `warrener why` words the reasons that real schedulers have recorded for their ready tasks."""

from __future__ import annotations

import re
from datetime import timedelta
from random import Random
from typing import Any

import pytest

from tests.support.cluster_harness import ClusterHarness, sleep_job, sleep_jobs
from tests.support.sampling import SEED, case_count
from tests.support.scheduler_harness import SchedulerHarness, call, job, make_job_worker
from warrener.messages.control import DEMAND_TTL_S, QueueWait, SchedulerDemand
from warrener.model.ids import RunId
from warrener.model.task_states import TaskState, WaitReason
from warrener.scheduling.limits import StartRateLimit
from warrener_services.control_plane.db.rows.suspensions import SuspensionRow
from warrener_services.control_plane.db.scheduling_keys import compute_scheduling_key_digest
from warrener_services.gateway.explain import ready_tasks
from warrener_services.scheduler.dispatch import queue_waits

LONG_S = 9_999
STRICT_RESERVE = {"urgent": {"reserve": {"job": 1, "strict": True}}}


def long_job(**fields: Any) -> dict[str, Any]:
    return sleep_job(LONG_S, expected_duration=LONG_S, **fields)


def start_cluster(*running: dict[str, Any], slots: int = 2, **policy: Any) -> ClusterHarness:
    """Return a cluster with the worker `w`, on which these jobs are running."""
    cluster = ClusterHarness(**policy)
    cluster.add_worker("w", slots)
    for task in running:
        cluster.submit({"other": task})
    cluster.run_for(1)
    return cluster


def suspend(cluster: ClusterHarness, scope: Any, name: str, **window: Any) -> None:
    harness = cluster.first_scheduler
    harness.transact(
        lambda tx: tx.suspensions.set(SuspensionRow(scope, name, "anna", "repairs", harness.now, **window))
    )
    cluster.run_for(2)


def explain(cluster: ClusterHarness, task: dict[str, Any], **others: Any) -> tuple[str, bool, str]:
    """Submit a task `a`, and return the summary of its wait, whether it is stuck, and the explanation."""
    run = cluster.submit({**others, "a": task})
    cluster.run_for(3)
    view = cluster.explain(run)
    assert view.state is TaskState.READY
    assert re.fullmatch(r"[A-Z][^`:\n]{3,58}[^.]", view.summary), "a summary is short, without times or commands"
    return view.summary, view.is_stuck, view.explanation


def test_every_reason_has_words() -> None:
    assert set(ready_tasks._DESCRIBE_BY_REASON) == set(WaitReason)


@pytest.mark.parametrize("running", [0, 2])
@pytest.mark.parametrize(
    ("task", "summary", "text"),
    [
        (long_job(slots=8), "No worker has 8 slots", "the largest worker, w, has only 2"),
        (long_job(resources={"gpus": 1}), "No worker has a GPU", "(1 worker: 1 without 1 GPU)"),
        (long_job(requires="rack == 'a'"), "No worker matches rack == 'a'", "no worker has the attribute"),
        (long_job(site="north"), "No worker is up at site north", "only at local: start one with"),
        (call("absent.f"), "No worker is up for queue call.absent", "no worker for app absent is running"),
    ],
)
def test_task_that_no_worker_can_run_is_stuck_also_while_all_slots_are_busy(
    running: int, task: dict[str, Any], summary: str, text: str
) -> None:
    found = explain(start_cluster(*[long_job()] * running), task)
    assert found[:2] == (summary, True)
    assert text in found[2]


@pytest.mark.parametrize(
    ("running", "task", "summary", "text"),
    [
        (
            [long_job(slots=2)],
            long_job(priority=9, deadline="9h"),
            "All 2 slots of job are busy",
            "in use; it will start in queue order (priority 9, its deadline, its age, an estimated 2 h left",
        ),
        ([long_job(slots=2)], long_job(start_timeout="1m"), "All 2 slots of job are busy", "(it expires at 12:01:01"),
        (
            [long_job(resources={"cpus": 6})],
            long_job(resources={"cpus": 4}),
            "All matching workers are busy",
            "1 worker matches and has no capacity for 4 cpus; capacity on w is reserved for it, and it will start by",
        ),
        (
            [long_job(), long_job(slots=2)],
            sleep_job(1),
            "Held back by a reservation",
            "capacity on w is reserved for other of run",
        ),
    ],
)
def test_task_that_waits_for_capacity_is_not_stuck(
    running: list[dict[str, Any]], task: dict[str, Any], summary: str, text: str
) -> None:
    found = explain(start_cluster(*running), task)
    assert found[:2] == (summary, False)
    assert text in found[2]


def test_missing_worker_comes_with_the_command_that_starts_one() -> None:
    cluster = ClusterHarness()
    assert "`warrener serve job_submission`; if one is already running, check its log" in explain(cluster, job())[2]
    cluster.set_pool("lab", "default")
    text = explain(cluster, job())[2]
    assert "`systemctl start warrener-pool-lab`" in text
    assert "warrener serve" not in text


@pytest.mark.parametrize(
    ("scope", "name", "summary", "text"),
    [
        ("worker", "w", "No worker is up for queue job", "end the drain with `warrener resume worker/w`, or start one"),
        ("host", "w", "No worker is up for queue job", "end the drain with `warrener resume host/w`, or start one"),
        ("target", "local", "Target local is paused", "repairs; resume it with `warrener resume target/local`"),
        ("workflow", "w", "Workflow w is paused", "repairs; resume it with `warrener resume workflow/w`"),
    ],
)
def test_drain_or_pause_comes_with_the_command_that_ends_it(scope: str, name: str, summary: str, text: str) -> None:
    cluster = start_cluster(long_job(slots=2))
    suspend(cluster, scope, name)
    found = explain(cluster, job())
    assert found[0] == summary
    assert text in found[2]


def test_pause_of_the_first_task_is_not_given_as_the_reason_of_others() -> None:
    cluster = start_cluster(long_job(slots=2), classes=STRICT_RESERVE)
    cluster.submit({"a": long_job()}, "ada")
    other = cluster.submit({"a": long_job()}, "bob")
    suspend(cluster, "owner", "ada")
    assert "ada" not in cluster.explain(other).summary


def test_only_matching_worker_is_named_while_it_is_drained() -> None:
    cluster = start_cluster()
    cluster.add_worker("gpu", attribute_fields={"gpus": 1})
    suspend(cluster, "worker", "gpu")
    summary, is_stuck, text = explain(cluster, long_job(resources={"gpus": 1}))
    assert (summary, is_stuck) == ("No matching worker is available", True)
    assert "only gpu could run it, and cannot take it now (gpu is draining: drained by anna: repairs)" in text


def test_outage_of_a_target_explains_both_ready_and_running_tasks() -> None:
    cluster = start_cluster()
    running = cluster.submit({"a": long_job()})
    cluster.run_for(1)
    cluster.heartbeat_fields["w"] |= {"state": "disconnected", "target_error": "no route to host"}
    cluster.send_heartbeats()
    view = cluster.explain(running)
    assert (view.summary, view.is_stuck) == ("Its target cannot be reached", True)
    assert view.explanation.endswith("Jobs that have already been submitted continue there.")
    cluster.run_for(40)  # The worker's last ordinary heartbeat expires.
    summary, is_stuck, text = explain(cluster, job())
    assert (summary, is_stuck) == ("Its target cannot be reached", True)
    assert "its worker w cannot reach its target: no route to host" in text


def test_silent_worker_is_named() -> None:
    cluster = start_cluster()
    cluster.kill("w")
    cluster.run_for(40)
    assert "no worker for kind job is accepting tasks (w is silent)" in explain(cluster, job())[2]


@pytest.mark.parametrize(("withheld", "running"), [(2, 0), (1, 1)])
def test_slots_that_are_withheld_for_host_load_are_named(withheld: int, running: int) -> None:
    cluster = ClusterHarness()
    cluster.add_worker("w", 2, withheld=withheld)
    _, is_stuck, text = explain(cluster, long_job(priority=0), **sleep_jobs(running, LONG_S, expected_duration=LONG_S))
    assert not is_stuck
    assert re.search(rf"\(w: {withheld} slots? withheld because of high host load", text)


def test_limits_are_named_with_their_usage() -> None:
    cluster = start_cluster(slots=8)
    cluster.set_limit("db", 2)
    cluster.set_limit("api", rate=StartRateLimit(1, 3_600, 1))
    cluster.submit({"holder": long_job(limits=["db", "api"])})
    cluster.run_for(2)
    assert (
        "its limit db has 1 of 2 units in use, and it needs 2"
        in explain(cluster, long_job(limits=[{"name": "db", "units": 2}]))[2]
    )
    assert "its limit api restricts task starts to 1/1h" in explain(cluster, long_job(limits=["api"]))[2]


def test_reserves_of_other_classes_are_named() -> None:
    cluster = start_cluster(long_job(), classes=STRICT_RESERVE)
    assert "(class urgent has reserved 1 at each site)" in explain(cluster, long_job())[2]
    _, is_stuck, text = explain(cluster, long_job(slots=2))
    assert is_stuck
    assert "strict reserves leave only 1 of the 2 slots of task queue job, and the task needs 2" in text


def test_placement_rule_that_excludes_the_free_workers_is_named() -> None:
    cluster = start_cluster()
    spread = {"spread": {"by": "host", "max": 1}}
    text = explain(cluster, long_job(**spread), first=long_job(priority=9, **spread))[2]
    assert "`spread` limits its run's active tasks to 1 per host" in text

    cluster = start_cluster()
    cluster.add_worker("other", 2)
    together = {"together": {"required": True}}
    text = explain(cluster, long_job(**together), first=long_job(priority=9, slots=2, **together))[2]
    assert "`together` requires the same host as its run" in text


def test_wait_for_a_preferred_worker_is_named() -> None:
    cluster = start_cluster(long_job(slots=2), locality_wait="1m")
    cluster.add_worker("other")
    summary, _, text = explain(cluster, long_job(prefer="worker == 'w'"))
    assert summary == "Waiting for a preferred worker"
    assert "after at most 60 s" in text


def test_scheduled_drain_is_named() -> None:
    cluster = start_cluster()
    suspend(cluster, "worker", "w", begins_at=cluster.first_scheduler.now + timedelta(hours=1))
    assert "when the free workers are drained (w: a drain scheduled from 13:00:01" in explain(cluster, long_job())[2]


def test_lost_site_comes_with_its_consequence_and_the_command_that_recreates_the_files() -> None:
    cluster = ClusterHarness()
    cluster.add_worker("w", site="north")
    run = cluster.submit({"fetch": sleep_job(1), "a": job(needs=["fetch"], delay=60, on_site_lost="fail")})
    cluster.run_for(5)
    cluster.kill("w")
    cluster.add_worker("other")
    cluster.run_for(62)
    text = cluster.explain(run).explanation
    assert "no worker for kind job is running at site north, which has its run's directory" in text
    assert "The task will fail if site north stays unavailable for WARRENER_SITE_LOST_AFTER." in text
    assert text.endswith(f"recreate them with `warrener rerun {run} --from fetch`.")


def test_missing_or_expired_record_is_reported_as_such() -> None:
    cluster = start_cluster()
    run = cluster.submit({"a": long_job(slots=8)})
    assert cluster.explain(run).summary == "Just became ready"
    cluster.run_for(1)
    assert cluster.explain(run).is_stuck
    harness = cluster.first_scheduler
    (demand, _), *_ = harness.demands.list(harness.now)
    harness.demands.record_report(demand, harness.now - timedelta(seconds=DEMAND_TTL_S))
    view = cluster.explain(run)
    assert (view.summary, view.is_stuck) == ("Its scheduler has not reported why", False)


def test_task_beyond_the_size_of_the_record_is_told_so(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queue_waits, "_MAX_RECORD_BYTES", 150)
    cluster = start_cluster()
    first = cluster.submit({"a": long_job(slots=8)})
    assert explain(cluster, long_job(slots=9))[0] == "One of too many kinds of waiting tasks"
    assert cluster.explain(first).summary == "No worker has 8 slots"


def list_published_reasons(harness: SchedulerHarness) -> list[list[WaitReason]]:
    demands = (hint for hint in harness.hints if isinstance(hint, SchedulerDemand))
    return [[wait.reason for wait in demand.waits.values()] for demand in demands]


def test_reason_is_published_once_and_then_needs_no_tick(harness: SchedulerHarness) -> None:
    harness.deliver()
    harness.hints.clear()
    harness.submit({"a": job()})
    assert harness.engine.state.next_tick_at == harness.now + queue_waits.MIN_WAIT
    for _ in range(20):
        harness.now += queue_waits.MIN_WAIT
        harness.deliver()
    assert list_published_reasons(harness) == [[WaitReason.NO_WORKER]]
    assert harness.engine.state.queue_waits.due_at is None


def test_jobs_that_start_at_once_cause_no_message_and_no_tick(harness: SchedulerHarness) -> None:
    worker = make_job_worker("w")
    harness.add_workers(worker)
    harness.hints.clear()
    harness.submit({"t0": job(), **{f"t{n}": job(needs=[f"t{n - 1}"]) for n in range(1, 4)}})
    for _ in range(4):
        harness.now += queue_waits.MIN_WAIT
        harness.deliver(worker.report(harness.grant(worker, harness.last_dispatch())))
        assert harness.engine.state.queue_waits.due_at is None
    assert list_published_reasons(harness) == []


# The property: every ready task has a reason, and that reason is what holds it up.

_RANDOM_FIELDS: list[dict[str, Any]] = [
    {"slots": 2},
    {"slots": 4},
    {"resources": {"gpus": 1}},
    {"resources": {"cpus": 6}},
    {"requires": "arch == 'arm64'"},
    {"site": "north"},
    {"limits": ["db"]},
    {"limits": ["api"]},
    {"task_class": "batch"},
    {"task_class": "urgent"},
    {"priority": 9},
]


def build_random_cluster(rng: Random) -> tuple[ClusterHarness, list[RunId]]:
    cluster = ClusterHarness(rng.randint(1, 2), seed=rng.getrandbits(32))
    cluster.apply_policy(classes={"batch": {}, **rng.choice([STRICT_RESERVE, {"urgent": {}}])})
    cluster.set_limit("db", rng.randint(0, 2))
    cluster.set_limit("api", rate=StartRateLimit(1, LONG_S, 1))
    for number in range(rng.randint(0, 3)):
        attributes = {"gpus": rng.randint(0, 1), "platform": rng.choice(["Linux arm64", "Linux x86_64"])}
        site = rng.choice(["local", "north"])
        cluster.add_worker(f"w{number}", rng.randint(1, 4), site=site, attribute_fields=attributes)
    for scope, name in rng.sample([("worker", "w0"), ("class", "batch"), ("owner", "ada")], rng.randint(0, 2)):
        suspend(cluster, scope, name)
    runs = []
    for _ in range(rng.randint(4, 10)):
        fields = {name: value for part in rng.sample(_RANDOM_FIELDS, rng.randint(0, 2)) for name, value in part.items()}
        runs.append(cluster.submit({"a": long_job(**fields)}, rng.choice(["ada", "bob"])))
        cluster.run_for(rng.randint(0, 1))
    cluster.run_for(4)
    return cluster, runs


def find_wait(cluster: ClusterHarness, run: RunId) -> QueueWait | None:
    """Return the recorded wait of a run's task, which must have one unless it has been dispatched."""
    task = cluster.first_scheduler.get_task(run)
    if task.state is not TaskState.READY:
        return None
    leader = next(harness for harness in cluster.schedulers if task.shard in harness.epochs)
    (demand,) = (demand for demand, _ in leader.demands.list(leader.now) if demand.scheduler == leader.name)
    return demand.waits[compute_scheduling_key_digest(task.scheduling_key)]


def remove_cause(cluster: ClusterHarness, wait: QueueWait, others: list[RunId]) -> None:
    """Do only what the explanation of a wait suggests."""
    match wait.reason:
        case WaitReason.PAUSED:
            cluster.first_scheduler.transact(lambda tx: tx.suspensions.delete(wait.scope, wait.name))
        case WaitReason.LIMIT | WaitReason.RATE_LIMIT:
            cluster.set_limit(wait.name)
        case WaitReason.WORKERS_UNAVAILABLE:
            cluster.first_scheduler.transact(lambda tx: tx.suspensions.delete("worker", wait.workers[0]))
        case WaitReason.NO_WORKER:
            cluster.add_worker("small", 1)
        case WaitReason.NO_WORKER_AT_SITE:
            cluster.add_worker("remote", 1, site=wait.site)
        case WaitReason.NO_MATCH | WaitReason.TOO_FEW_SLOTS:
            cluster.add_worker("large", 4, site="north", attribute_fields={"gpus": 1, "platform": "Linux arm64"})
        case WaitReason.STRICT_RESERVE:
            cluster.apply_policy(classes={"batch": {}, "urgent": {}})
        case _:  # It waits only for capacity that the other tasks take.
            for run in others:
                cluster.send_command(run, "cancel")
    cluster.run_for(8)


@pytest.mark.parametrize("seed", range(SEED, SEED + case_count(40)))
def test_removing_the_recorded_cause_starts_the_task_or_changes_the_reason(seed: int) -> None:
    rng = Random(seed)
    cluster, runs = build_random_cluster(rng)
    waiting = [run for run in runs if find_wait(cluster, run) is not None]
    for run in waiting:
        assert cluster.explain(run).explanation.startswith("It has been ready since")
    for run in rng.sample(waiting, min(1, len(waiting))):
        seen: list[tuple[WaitReason, str]] = []
        while (wait := find_wait(cluster, run)) is not None:
            assert (wait.reason, wait.name) not in seen[-1:], seen
            assert len(seen) < 10, seen
            seen.append((wait.reason, wait.name))
            remove_cause(cluster, wait, [other for other in runs if other != run])
