"""Tests for the limit on concurrent runs with the same concurrency key, across all schedulers."""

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


@pytest.mark.slow
@pytest.mark.parametrize(
    ("when_full", "expected_states"),
    [("queue", "sss"), ("replace_waiting", "scs"), ("cancel_running", "ccs")],
)
def test_runs_with_same_key_execute_sequentially_including_finally_tasks(
    cluster: ClusterHarness, when_full: str, expected_states: str
) -> None:
    runs = [submit(cluster, when_full).run for _ in range(3)]
    for harness in cluster.schedulers:
        harness.crash()
    cluster.run_for(50)
    assert "".join(cluster.first_scheduler.get_run(run).state[0] for run in runs) == expected_states
    assert all(
        one.ends_s <= then.at_s and runs.index(one.dispatch.run) <= runs.index(then.dispatch.run)
        for one, then in pairwise(cluster.starts)
    )


def test_reject_policy_rejects_extra_run_only_for_same_key(cluster: ClusterHarness) -> None:
    first = submit(cluster, "reject").run
    assert f"held by {first}" in submit(cluster, "reject").problems[0]
    assert submit(cluster, "reject", key="y").run
    assert "concurrency.key" in submit(cluster, "reject", key="").problems[0]


@pytest.mark.slow
def test_cancel_running_policy_does_not_cancel_runs_of_other_owners(cluster: ClusterHarness) -> None:
    runs = [submit(cluster, "cancel_running", owner).run for owner in ("ada", "bob", "eve")]
    cluster.run_for(50)
    assert {cluster.first_scheduler.get_run(run).state for run in runs} == {"succeeded"}


def test_newest_runs_are_kept_when_several_are_submitted_together(cluster: ClusterHarness) -> None:
    top, runs = {"concurrency": {"key": "k", "max": 2, "when_full": "cancel_running"}}, []
    for _ in range(2):
        runs += [cluster.submit({"a": sleep_job(99)}, top=top) for _ in range(2)]
        cluster.run_for(9)
    assert "".join(cluster.first_scheduler.get_run(run).state[0] for run in runs) == "ccrr"


@pytest.mark.parametrize("maximum", [2, 9])
def test_long_queue_keeps_its_order_and_uses_all_its_slots(cluster: ClusterHarness, maximum: int) -> None:
    top = {"concurrency": {"key": "k", "max": maximum}}
    runs = []
    for _ in range(12):
        runs.append(cluster.submit({"a": sleep_job(20)}, top=top))
        cluster.run_for(0.1)
    cluster.run_for(130)
    assert [start.dispatch.run for start in cluster.starts] == runs
    delays_s = [
        later.at_s - earlier.ends_s for earlier, later in zip(cluster.starts, cluster.starts[maximum:], strict=False)
    ]
    assert 0 <= min(delays_s) <= max(delays_s) <= 2
