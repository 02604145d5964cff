"""Tests for the `rate_limit` that a task declares itself."""

from __future__ import annotations

import pytest

from tests.support.cluster_harness import ClusterHarness, sleep_job, sleep_jobs
from warrener.scheduling.limits import StartRateLimit

HOURLY = sleep_jobs(1, 1, rate_limit="1/1h")


@pytest.fixture
def cluster() -> ClusterHarness:
    found = ClusterHarness()
    found.add_worker("a", 20)
    return found


def test_runs_share_the_rate_of_a_task_which_holds_back_no_other_task(cluster: ClusterHarness) -> None:
    for _ in range(2):
        cluster.submit({name: sleep_job(1, rate_limit="1/1h") for name in "ab"} | {"free": sleep_job(1)})
    cluster.run_for(4)
    assert sorted(start.dispatch.task_name for start in cluster.starts) == ["a", "b", "free", "free"]


def test_items_of_a_map_share_its_rate(cluster: ClusterHarness) -> None:
    cluster.submit({"a": sleep_job(1, rate_limit="1/5s", for_each=[1, 2, 3])})
    cluster.run_for(4)
    assert len(cluster.starts) == 1
    cluster.run_for(10)
    assert len(cluster.starts) == 3


def test_new_scheduler_knows_the_rate_and_its_spent_tokens(cluster: ClusterHarness) -> None:
    for _ in range(3):
        cluster.submit(HOURLY)
    cluster.run_for(3)
    cluster.first_scheduler.crash()
    cluster.send_heartbeats()
    cluster.run_for(4)
    assert len(cluster.starts) == 1


def test_projects_do_not_share_a_rate(cluster: ClusterHarness) -> None:
    for project in ("a", "a", "b", "b"):
        cluster.submit(HOURLY, project=project)
    cluster.run_for(4)
    assert sorted(start.dispatch.project for start in cluster.starts) == ["a", "b"]


@pytest.mark.parametrize(
    ("own", "override", "starts"), [("1/1h", StartRateLimit(9, 1, 9), 3), ("9/1s", StartRateLimit(1, 3600, 1), 1)]
)
def test_administrator_overrides_the_rate(
    cluster: ClusterHarness, own: str, override: StartRateLimit, starts: int
) -> None:
    cluster.set_limit("project:default:rate:w.t0", rate=override)
    cluster.run_for(2)
    for _ in range(3):
        cluster.submit(sleep_jobs(1, 1, rate_limit=own))
    cluster.run_for(5)
    assert len(cluster.starts) == starts


@pytest.mark.parametrize("rate", ["fast", "0/1s", "5/0s", "-1/1m", "", 5])
def test_bad_rate_is_refused(cluster: ClusterHarness, rate: object) -> None:
    (problem,) = cluster.try_submit(sleep_jobs(1, 1, rate_limit=rate)).problems
    assert "rate_limit" in problem
