"""So many runs with one key go on at once, over all schedulers."""

from __future__ import annotations

from itertools import pairwise

import pytest

from tests.support.cluster_harness import Yard, nap
from warrener.messages.submissions import Acceptance


def submit(yard: Yard, when_full: str, owner: str = "me", key: str = "x") -> Acceptance:
    top = {"params": {"k": ""}, "concurrency": {"key": "{{ params.k }}", "when_full": when_full}, "finally": ["last"]}
    answer = yard.ask({"a": nap(9), "last": nap(2)}, owner, top, params={"k": key})
    yard.work(2)
    return answer


@pytest.fixture
def yard() -> Yard:
    found = Yard(2)
    found.hire("a", 9)
    return found


@pytest.mark.parametrize(
    ("when_full", "ends"),
    [("queue", "sss"), ("replace_waiting", "scs"), ("cancel_running", "ccs")],
)
def test_runs_with_one_key_go_on_one_after_another_with_their_closing_tasks(
    yard: Yard, when_full: str, ends: str
) -> None:
    runs = [submit(yard, when_full).run for _ in range(3)]
    for rig in yard.rigs:
        rig.crash()
    yard.work(50)
    assert "".join(yard.rig.run(run).state[0] for run in runs) == ends
    assert all(one.ends_s <= then.at_s and one.order.run <= then.order.run for one, then in pairwise(yard.starts))


def test_one_more_is_rejected_and_another_key_is_not(yard: Yard) -> None:
    first = submit(yard, "reject").run
    assert f"taken by {first}" in submit(yard, "reject").problems[0]
    assert submit(yard, "reject", key="y").run
    assert "concurrency.key" in submit(yard, "reject", key="").problems[0]


def test_nobody_cancels_the_run_of_another_owner(yard: Yard) -> None:
    runs = [submit(yard, "cancel_running", owner).run for owner in ("ada", "bob", "eve")]
    yard.work(50)
    assert {yard.rig.run(run).state for run in runs} == {"succeeded"}


def test_the_newest_runs_stay_when_several_come_at_once(yard: Yard) -> None:
    top, runs = {"concurrency": {"key": "k", "max": 2, "when_full": "cancel_running"}}, []
    for _ in range(2):
        runs += [yard.submit({"a": nap(99)}, top=top) for _ in range(2)]
        yard.work(9)
    assert "".join(yard.rig.run(run).state[0] for run in runs) == "ccrr"
