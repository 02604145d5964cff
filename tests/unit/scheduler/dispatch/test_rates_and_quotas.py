"""Tests for limits held across attempts, rate limits and quotas, and that no limit is exceeded or leaked."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import Any

import pytest

from tests.support.cluster_harness import ClusterHarness, sleep_job, sleep_jobs
from tests.support.sampling import case_count, sample
from warrener.core.errors import ConflictError
from warrener.model.ids import RunId
from warrener.scheduling.limits import StartRateLimit


@pytest.fixture
def cluster() -> ClusterHarness:
    found = ClusterHarness()
    found.set_limit("tape", 1)
    found.set_limit("writer:*", 1)
    found.add_worker("a", 20)
    return found


@pytest.mark.parametrize(("keep", "order"), [("attempt", "aba"), ("task", "aab")])
def test_task_can_keep_limit_between_attempts(cluster: ClusterHarness, keep: str, order: str) -> None:
    limit = {"name": "tape", "keep": keep}
    cluster.submit(
        {"a": sleep_job(1, fails=True, retries={"count": 1, "delay": 6}, limits=limit), "b": sleep_job(1, limits=limit)}
    )
    cluster.run_for(3)
    cluster.first_scheduler.crash()
    cluster.run_for(12)
    assert "".join(start.dispatch.task_name for start in cluster.starts) == order


def test_limit_name_can_come_from_parameters(cluster: ClusterHarness) -> None:
    tasks, top = sleep_jobs(1, 9, limits="writer:{{ params.tile }}"), {"params": {"tile": ""}}
    runs = [cluster.submit(tasks, top=top, params={"tile": tile}) for tile in "xxy"]
    cluster.run_for(2)
    assert [start.dispatch.run for start in cluster.starts] == [runs[0], runs[2]]
    assert "is not a valid limit name" in cluster.try_submit(tasks, top=top, params={"tile": "a@call.b"}).problems[0]


def test_small_tasks_overtake_large_task_only_until_starvation_timeout(cluster: ClusterHarness) -> None:
    cluster.apply_policy(starvation_timeout="10s")
    cluster.set_limit("tape", 3)
    cluster.submit({f"t{n}": sleep_job(3 if n > 2 else n + 1, limits="tape") for n in range(99)})
    heavy = cluster.submit(sleep_jobs(1, 1, limits={"name": "tape", "units": 3}))
    cluster.run_for(20)
    assert 10 < cluster.list_starts(heavy)[0].at_s < 18


def test_task_acquires_two_limits_that_are_never_free_simultaneously(cluster: ClusterHarness) -> None:
    cluster.apply_policy(starvation_timeout="5s")
    for name in ("tape", "writer:x"):
        cluster.submit(sleep_jobs(20, 4, limits=name))
        cluster.run_for(2)
    both = cluster.submit(sleep_jobs(1, 1, limits=["tape", "writer:x"]), priority=9)
    cluster.run_for(20)
    assert cluster.list_starts(both)


@pytest.mark.slow
def test_large_task_acquires_slots_and_busy_limit_simultaneously(cluster: ClusterHarness) -> None:
    cluster.apply_policy(starvation_timeout="5s")
    cluster.add_worker("b", 1)
    cluster.submit(sleep_jobs(20, 5, limits="tape", requires="worker == 'b'"))
    cluster.submit({f"t{n}": sleep_job(10 + n % 7, requires="worker == 'a'") for n in range(99)})
    heavy = cluster.submit(sleep_jobs(1, 1, slots=20, limits="tape", delay=3), priority=9)
    cluster.run_for(40)
    assert cluster.list_starts(heavy)


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("heavy", "extra_limits", "is_reserved"),
    [({}, [], True), ({"requires": "nowhere"}, [], False), ({"priority": 0}, [], False), ({}, ["writer:x"], False)],
)
def test_limit_is_not_reserved_needlessly(
    cluster: ClusterHarness, heavy: dict[str, Any], extra_limits: list[str], is_reserved: bool
) -> None:
    cluster.apply_policy(starvation_timeout="3s")
    cluster.set_limit("tape", 2)
    cluster.submit(sleep_jobs(1, 999, limits=["tape", "writer:x"]))
    cluster.run_for(2)
    cluster.submit(sleep_jobs(1, 1, limits=[{"name": "tape", "units": 2}, *extra_limits], **heavy))
    light = cluster.submit(sleep_jobs(9, 1, limits="tape"))
    cluster.run_for(15)
    assert (len(cluster.list_starts(light)) < 9) == is_reserved


@pytest.mark.slow
@pytest.mark.parametrize("schedulers", [1, 2])
def test_rate_limit_allows_burst_then_steady_rate(schedulers: int) -> None:
    cluster = ClusterHarness(schedulers)
    cluster.set_limit("api", rate=StartRateLimit(30, 60, 5))
    cluster.add_worker("a", 50)
    for _ in range(6):
        cluster.submit(sleep_jobs(10, 1, limits="api"))
    for _ in range(4):
        cluster.run_for(10)
        assert cluster.now_s / 2 + 1 <= len(cluster.starts) <= cluster.now_s / 2 + 5
        cluster.first_scheduler.crash()
        cluster.send_heartbeats()


def test_task_waiting_for_rate_token_holds_no_other_limit(cluster: ClusterHarness) -> None:
    cluster.set_limit("api", rate=StartRateLimit(1, 3600, 1))
    cluster.submit(sleep_jobs(2, 1, limits=["api", "tape"]), priority=9)
    cluster.submit({"other": sleep_job(1, limits="tape")})
    cluster.run_for(5)
    assert [start.dispatch.task_name for start in cluster.starts] == ["t0", "other"]


def test_quotas_limit_tasks_and_runs_per_owner(cluster: ClusterHarness) -> None:
    cluster.apply_policy(quotas={"*": {"max_running": 2, "max_queued": 1}, "ada": {"max_running": 5}})
    runs = [cluster.submit(sleep_jobs(6, 9), owner) for owner in ("ada", "bob", "eve")]
    cluster.run_for(2)
    assert [len(cluster.list_starts(run)) for run in runs] == [5, 2, 2]
    assert (
        "bob has 1 unfinished runs, and the quota max_queued is 1"
        in cluster.try_submit(sleep_jobs(1, 1), "bob").problems[0]
    )
    cluster.run_for(30)
    cluster.submit(sleep_jobs(1, 1), "bob")


LIMIT_SIZES = {"tape": 1, "seat": 3}


class LimitFaultScenario:
    """Submits runs that use limits and injects random faults.

    The limits are checked only against the attempts that the workers started, not against the scheduler's counts.
    """

    def __init__(self, seed: int) -> None:
        self.cluster = ClusterHarness(2 + (seed % 4 == 0), seed=seed, step_s=5)
        self.rng, self.runs = self.cluster.rng, dict[RunId, list[dict[str, Any]]]()
        for name, maximum in LIMIT_SIZES.items():
            self.cluster.set_limit(name, maximum)
        self.cluster.add_worker("w", 9)

    def submit(self) -> None:
        rng, keep = self.rng, self.rng.choice(("attempt", "attempt", "task", "task"))
        names = rng.choice((["tape"], ["seat"], ["tape", "seat"]))
        limits = [{"name": name, "units": rng.randint(1, LIMIT_SIZES[name]), "keep": keep} for name in names]
        tasks = sleep_jobs(2, rng.choice((5, 10)), fails=rng.random() < 0.3, retries={"count": 1, "delay": 1}, lease=10)
        self.runs[self.cluster.submit(tasks, top={"defaults": {"limits": limits}})] = limits

    def inject_fault(self) -> None:
        cluster, harness = self.cluster, self.rng.choice(self.cluster.schedulers)
        match self.rng.choice(("crash", "move", "cancel", "rerun", "worker")):
            case "crash":
                harness.crash()
            case "move":  # The previous shard leader does not know about the move yet.
                harness.acquire_shards([self.rng.randrange(4)])
            case "worker":
                cluster.kill(*cluster.workers)
                cluster.add_worker(f"w{cluster.now_s:.0f}", 9)
            case "rerun":
                run = self.rng.choice([*self.runs])
                with suppress(ConflictError):  # The run is active, or has succeeded.
                    self.runs[cluster.first_scheduler.request_rerun(run)] = self.runs[run]
            case _:
                cluster.send_command(self.rng.choice([*self.runs]), "cancel")

    def check_limits_and_finished(self) -> bool:
        """Assert that no limit is exceeded, and return whether all runs have finished."""
        taken = {
            (limit["name"], limit["units"], attempt.dispatch.ref)
            for attempt in self.cluster.running
            for limit in self.runs[attempt.dispatch.run]
        }
        for name, maximum in LIMIT_SIZES.items():
            assert sum(units for limit_name, units, _ in taken if limit_name == name) <= maximum
        return not self.cluster.running and all(
            self.cluster.first_scheduler.transact(lambda tx: tx.runs.get_finished_flags(self.runs)).values()
        )


@pytest.mark.slow
@pytest.mark.parametrize("seed", sample(range(int(os.environ.get("TEST_LIMITS", "200"))), case_count(20)))
def test_no_limit_is_exceeded_or_leaked_under_random_faults(seed: int) -> None:
    scenario = LimitFaultScenario(seed)
    cluster = scenario.cluster
    for _ in range(4):
        scenario.submit()
        scenario.inject_fault()
        cluster.run_for(5)
        scenario.check_limits_and_finished()
    cluster.run_for(900, scenario.check_limits_and_finished)
    assert scenario.check_limits_and_finished()
    full_limit_run = cluster.submit(
        sleep_jobs(1, 5, limits=[{"name": name, "units": maximum} for name, maximum in LIMIT_SIZES.items()])
    )
    cluster.run_for(200, lambda: cluster.list_starts(full_limit_run))
    assert cluster.list_starts(full_limit_run), "a part of a limit is lost"
