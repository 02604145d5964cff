"""So many runs with one key go on at once, over all schedulers."""

from __future__ import annotations

from itertools import pairwise

import pytest

from tests.support.cluster_harness import ClusterHarness, sleep_job
from warrener.messages.submissions import SubmissionResult


def submit(cluster: ClusterHarness, when_full: str, owner: str = "me", key: str = "x") -> SubmissionResult:
    top = {"params": {"k": ""}, "concurrency": {"key": "{{ params.k }}", "when_full": when_full}, "finally": ["last"]}
    answer = cluster.try_submit({"a": sleep_job(9), "last": sleep_job(2)}, owner, top, params={"k": key})
    cluster.run_for(2)
    return answer


@pytest.fixture
def cluster() -> ClusterHarness:
    found = ClusterHarness(2)
    found.add_worker("a", 9)
    return found


@pytest.mark.parametrize(
    ("when_full", "ends"),
    [("queue", "sss"), ("replace_waiting", "scs"), ("cancel_running", "ccs")],
)
def test_runs_with_one_key_go_on_one_after_another_with_their_closing_tasks(
    cluster: ClusterHarness, when_full: str, ends: str
) -> None:
    runs = [submit(cluster, when_full).run for _ in range(3)]
    for harness in cluster.schedulers:
        harness.crash()
    cluster.run_for(50)
    assert "".join(cluster.first_scheduler.get_run(run).state[0] for run in runs) == ends
    assert all(
        one.ends_s <= then.at_s and one.dispatch.run <= then.dispatch.run for one, then in pairwise(cluster.starts)
    )


def test_one_more_is_rejected_and_another_key_is_not(cluster: ClusterHarness) -> None:
    first = submit(cluster, "reject").run
    assert f"taken by {first}" in submit(cluster, "reject").problems[0]
    assert submit(cluster, "reject", key="y").run
    assert "concurrency.key" in submit(cluster, "reject", key="").problems[0]


def test_nobody_cancels_the_run_of_another_owner(cluster: ClusterHarness) -> None:
    runs = [submit(cluster, "cancel_running", owner).run for owner in ("ada", "bob", "eve")]
    cluster.run_for(50)
    assert {cluster.first_scheduler.get_run(run).state for run in runs} == {"succeeded"}


def test_the_newest_runs_stay_when_several_come_at_once(cluster: ClusterHarness) -> None:
    top, runs = {"concurrency": {"key": "k", "max": 2, "when_full": "cancel_running"}}, []
    for _ in range(2):
        runs += [cluster.submit({"a": sleep_job(99)}, top=top) for _ in range(2)]
        cluster.run_for(9)
    assert "".join(cluster.first_scheduler.get_run(run).state[0] for run in runs) == "ccrr"
