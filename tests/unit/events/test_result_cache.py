"""The cache: one leads, and every question is counted once."""

from __future__ import annotations

from itertools import groupby
from typing import Any

import pytest

from tests.support.events_harness import Mill
from tests.support.scheduler_harness import call, job, jobber
from warrener.core.ids import RunId
from warrener.db.rows.limits import LimitRow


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


def blocked_leader(mill: Mill, obstacle: str) -> RunId:
    """Start a run whose task `a` leads the key of `ask`, and is then held back."""
    cached = call(cache=True, args={"n": 0})
    if obstacle == "limit":
        mill.do(lambda tx: tx.limits.set(LimitRow("tape", 1, "anna", "", mill.now)))
        mill.crash()
        return mill.begin({"a": {**cached, "limits": "tape"}, "holder": call(limits="tape")})
    if obstacle == "worker":
        return mill.begin({"a": {**cached, "requires": "gpu == 'large'"}})
    if obstacle == "retry":
        return mill.begin({"a": {**cached, "retry": {"count": 1, "delay": "1m"}}})
    if obstacle == "pause":
        return mill.begin({"a": cached})
    top = {"groups": {"g": {"max": 1}}} if obstacle == "group" else {"max_parallel": 1}
    return mill.begin({"a": {**cached, "group": "g"}, "holder": call(group="g")}, top=top)


@pytest.mark.parametrize("obstacle", ["max_parallel", "group", "limit", "worker", "retry", "pause"])
def test_a_follower_takes_over_from_a_leader_that_cannot_work(mill: Mill, obstacle: str) -> None:
    leader, follower = blocked_leader(mill, obstacle), ask(mill)
    assert mill.task(follower).state == "deferred"
    if obstacle == "pause":
        mill.wish(leader, "pause")
    if obstacle in ("retry", "pause"):  # the follower has already seen it work
        mill.end(leader, cause="error" if obstacle == "retry" else "lost")
    mill.later(seconds=6)
    assert [one.run for one in mill.flying() if one.task_name == "a"] == [follower]
    mill.end(follower, output=7)
    if obstacle == "retry":
        mill.later(minutes=2)
    assert (mill.task(leader).output, counts(mill)) == ("7", (0, 1, 1))


def test_a_sub_workflow_takes_over_from_a_leader_that_waits_for_it(mill: Mill) -> None:
    inner = {"tasks": {"fetch": call(), "index": call(needs=["fetch"], cache=True)}}
    tasks = {"index": call(cache=True), "part": {"workflow": "inner"}}
    run = mill.begin(tasks, top={"max_parallel": 1, "workflows": {"inner": inner}})
    for _ in range(3):
        mill.end()
        mill.later(seconds=6)
    assert (mill.run(run).state, counts(mill)) == ("succeeded", (0, 1, 1))


def test_a_follower_that_holds_the_limit_of_its_leader_takes_over(mill: Mill) -> None:
    mill.do(lambda tx: tx.limits.set(LimitRow("tape", 1, "anna", "", mill.now)))
    mill.crash()
    runs = [ask(mill, limits={"name": "tape", "keep": "task"}, retry={"count": 1, "delay": "8s"}) for _ in range(2)]
    mill.end(cause="error")
    for _ in range(6):
        mill.later(seconds=6)
        mill.end()
    assert [mill.run(run).state for run in runs] == ["succeeded"] * 2


@pytest.mark.parametrize("has_worker", [True, False])
def test_a_leader_keeps_the_key_if_its_follower_would_wait_as_well(mill: Mill, has_worker: bool) -> None:
    if has_worker:
        mill.hire(jobber("j"))
        mill.begin({f"busy{n}": job(priority=9) for n in range(4)})
    leader = mill.begin({"a": job(cache=True)})
    follower = mill.begin({"a": job(cache=True)}, owner="other" if has_worker else "me")
    for _ in range(2):
        mill.later(seconds=6)
        assert (mill.task(leader).state, mill.task(follower).state) == ("ready", "deferred")


def test_blocked_tasks_take_turns_at_growing_intervals_and_keep_their_age(mill: Mill) -> None:
    began, runs = mill.now, [mill.begin({"a": job(cache=True)}, owner=owner) for owner in ("me", "other")]
    leaders = []
    for _ in range(12):
        mill.later(seconds=5)
        (leader,) = (row for row in map(mill.task, runs) if row.state == "ready")
        leaders.append(leader.run)
        assert leader.ready_at == began
    assert [len([*same]) for _, same in groupby(leaders)] == [2, 2, 4, 4]
    mill.hire(jobber("j"))
    mill.end()
    assert [mill.run(run).state for run in runs] == ["succeeded"] * 2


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


def is_hit(mill: Mill, task: str = "a", workflow: str = "w", owner: str = "me", **fields: Any) -> bool:
    """Run one cached call to its end, and return whether it needed no attempt."""
    before = len(mill.orders)
    mill.end(mill.begin({task: call(**fields)}, workflow, owner=owner))
    return len(mill.orders) == before


@pytest.mark.parametrize(
    ("scope", "shares_with"),
    [
        (None, ["same"]),
        ("workflow", ["same", "task"]),
        ("owner", ["same", "task", "workflow"]),
        ("project", ["same", "task", "workflow", "owner"]),
    ],
)
def test_an_explicit_key_is_shared_only_as_far_as_its_scope(mill: Mill, scope: str | None, shares_with: Any) -> None:
    cache = {"key": "monday"} | ({"scope": scope} if scope else {})
    assert not is_hit(mill, cache=cache)
    others: dict[str, Any] = {"same": {}, **{name: {name: "other"} for name in ("task", "workflow", "owner")}}
    assert [name for name, other in others.items() if is_hit(mill, cache=cache, **other)] == shares_with


def square_all(mill: Mill, tasks: Any, top: Any = None) -> list[int]:
    """Run a workflow to its end, and return the arguments of the calls that were not cache hits."""
    before, run = len(mill.orders), mill.begin(tasks, top=top)
    while mill.flying():
        mill.end()
    assert mill.run(run).state == "succeeded"
    return sorted(one.body["args"]["n"] for one in mill.orders[before:] if one.body.get("args"))


@pytest.mark.parametrize("shape", ["map", "wide map", "chain", "sub-workflows", "chain of sub-workflows", "nested"])
def test_an_explicit_key_belongs_to_the_value_of_its_item(mill: Mill, shape: str) -> None:
    cached = call(cache={"key": "monday"}, args={"n": "{{ item }}"})
    inner = {"params": {"n": 0}, "tasks": {"a": {**cached, **call(args={"n": "{{ params.n }}"})}}}
    middle = {"params": {"n": 0}, "tasks": {"a": {"workflow": "inner", "params": {"n": "{{ params.n }}"}}}}
    task = {
        "map": cached,
        "wide map": {**cached, "cache": {"key": "monday", "scope": "project"}},
        "sub-workflows": {"workflow": "inner", "params": {"n": "{{ item }}"}},
        "nested": {"workflow": "middle", "params": {"n": "{{ item }}"}},
    }.get(shape.removeprefix("chain of "), cached)
    for items, computed in (([1, 2], [1, 2]), ([3, 2, 1], [3])):
        tasks = {"a": {**task, "for_each": items}}
        if shape.startswith("chain"):
            tasks = {"first": call(for_each=items), "a": {**task, "needs": [{"task": "first", "each": True}]}}
        assert square_all(mill, tasks, {"workflows": {"inner": inner, "middle": middle}}) == computed


def test_items_share_a_wide_key_that_mentions_them(mill: Mill) -> None:
    cache = {"key": "{{ item > 1 }}", "scope": "workflow"}
    assert len(square_all(mill, {"a": call(cache=cache, for_each=[1, 2, 3], args={"n": "{{ item }}"})})) == 2


@pytest.mark.parametrize(("scope", "computed"), [("task", 2), ("workflow", 1)])
def test_two_calls_of_a_sub_workflow_share_only_a_wide_key(mill: Mill, scope: str, computed: int) -> None:
    inner = {"tasks": {"a": call(cache={"key": "k", "scope": scope}, args={"n": 1})}}
    tasks = {"one": {"workflow": "inner"}, "two": {"workflow": "inner"}}
    assert len(square_all(mill, tasks, {"workflows": {"inner": inner}})) == computed


def test_a_rerun_with_a_changed_upstream_output_misses(mill: Mill) -> None:
    run = mill.begin({"a": call(), "b": call(cache=True, args={"n": "{{ tasks.a.output }}"})})
    for upstream, result in ((1, "of 1"), (2, "of 2"), (1, None)):
        mill.end(output=upstream)
        assert bool(mill.flying()) == (result is not None)
        mill.end(output=result)
        assert mill.task(run, 1).output == f'"of {upstream}"'
        mill.wish(run, "rerun", tasks=["a"])


def test_a_hit_names_the_attempt_whose_files_it_wants(mill: Mill) -> None:
    mill.hire(jobber("j"))
    job = {"argv": ["x", "{{ tasks.a.output }}"], "outputs": ["f"]}
    run = mill.begin({"a": call(), "b": {"cache": True, "job": job}})
    for upstream in (1, 2):
        mill.end(output=upstream)
        mill.end()
        mill.wish(run, "rerun", tasks=["a"])
    mill.end(output=1)
    assert mill.flying()[0].body == {"errand": {"fetch": ["f"], "run": run, "n": 1, "attempt": 1}}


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
