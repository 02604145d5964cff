"""The cache: one leads, and every question is counted once."""

from __future__ import annotations

from typing import Any

import pytest

from mill import Mill
from rig import call, jobber


def ask(mill: Mill, n: int = 0, **more: Any) -> str:
    return mill.begin({"a": call(**{"cache": True, "args": {"n": n}, **more})})


def counts(mill: Mill) -> tuple[int, int, int]:
    stats = mill.client.cache_stats()
    assert stats.asked == stats.returned + stats.waited + stats.executed
    return stats.returned, stats.waited, stats.executed


def test_one_leads_and_has_the_priority_of_its_followers(mill: Mill) -> None:
    leader, follower, _ = ask(mill), ask(mill, priority=9, timeout=5, weight=2), ask(mill, 1)
    assert (len(mill.orders), mill.task(leader).priority) == (2, 9)
    assert f"the same work, which runs in {leader}/a" in mill.why(follower)
    mill.end(output=7)
    assert (mill.task(follower).output, mill.task(ask(mill)).message) == ("7", f"from the cache, made by {leader}/a")
    assert counts(mill) == (1, 1, 2)


@pytest.mark.parametrize("how", ["failed", "cancelled", "invalidated"])
def test_a_leader_that_gives_no_result_hands_over(mill: Mill, how: str) -> None:
    leader, *followers = (ask(mill) for _ in range(3))
    if how == "invalidated":
        mill.client.invalidate(workflow="w")
        mill.settle()
        assert len(mill.flying()) == 1
    if how == "cancelled":
        mill.wish(leader, "cancel")
        mill.later(seconds=6)
    mill.end(leader, **({"cause": "error"} if how == "failed" else {}))
    assert len(mill.flying()) == 1
    mill.end(output=2)
    assert ([mill.task(run).output for run in followers], counts(mill)) == (["2", "2"], (0, 1, 2))


def test_a_lost_attempt_keeps_the_lead_and_is_counted_apart(mill: Mill) -> None:
    leader, _ = ask(mill), ask(mill)
    mill.end(cause="lost")
    mill.crash()
    assert [one.run for one in mill.flying()] == [leader]
    mill.end()
    assert (counts(mill), mill.client.cache_stats().lost) == ((0, 1, 1), 1)


@pytest.mark.parametrize(
    ("which", "dropped"),
    [
        ({"older_than_s": 5}, 1),
        ({"older_than_s": 50}, 0),
        ({"dataset": "d"}, 1),
        ({"dataset": "e"}, 0),
        ({"key": "x"}, 0),
        ({"workflow": "v"}, 0),
    ],
)
def test_invalidation(mill: Mill, which: Any, dropped: int) -> None:
    mill.client.announce_many([{"dataset": "d"}, {"dataset": "e"}])
    mill.end(ask(mill, awaits={"dataset": "d"}))
    mill.later(seconds=10)
    assert mill.client.invalidate(**which).number == dropped
    assert len(mill.flying(ask(mill, awaits={"dataset": "d"}))) == dropped


@pytest.mark.parametrize("cache", [{"ttl": 5}, {"version": 2}, {"scope": "workflow"}, {"key": "k"}])
def test_another_key_or_an_old_result_is_a_miss(mill: Mill, cache: Any) -> None:
    mill.end(ask(mill))
    mill.later(seconds=10)
    assert mill.flying(ask(mill, cache=cache))


def test_the_items_of_a_map_share_their_work_and_a_person_is_asked_once(mill: Mill) -> None:
    run = mill.begin(
        {"a": call(cache=True, for_each=[1, 2, 1, 1], args={"n": "{{ item }}"}), "b": call(cache=True, approve=True)}
    )
    mill.wish(run, "approve", tasks=["b"])
    mill.end()
    assert (mill.run(run).state, counts(mill)) == ("succeeded", (0, 2, 3))


def test_of_those_that_find_the_files_gone_only_one_makes_them_again(mill: Mill) -> None:
    mill.hire(jobber("j", slots=4))
    tasks = {"a": {"cache": True, "job": {"argv": ["x"], "outputs": ["f"]}}}
    mill.end(mill.begin(tasks))
    runs = [mill.begin(tasks) for _ in range(2)]
    mill.end(cause="error", message="gone")
    assert ["argv" in one.body for one in mill.flying()] == [True]
    mill.end(output=2)
    mill.end()
    assert ([mill.task(run).output for run in runs], counts(mill), mill.client.cache_stats().gone) == (
        ["2", "2"],
        (0, 1, 2),
        1,
    )
