"""Waits, products, the cache and triggers where they meet maps, inner runs, and the changes that people make."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.support.events_harness import Mill
from tests.support.scheduler_harness import call, job, jobber

TODAY = {"workflow": "up", "runs": "TODAY"}
TASK_OR_ITEM = pytest.mark.parametrize(("more", "key"), [({}, "k"), ({"for_each": ["k"]}, "{{ item }}")])


def within(mill: Mill, task: Any, name: str = "w", **top: Any) -> str:
    return mill.begin({"a": {"workflow": "inner"}}, name, {"workflows": {"inner": {"tasks": {"a": task}}}, **top})


def args(mill: Mill) -> list[Any]:
    mill.later()
    return [one.body["args"] for one in mill.flying()]


@TASK_OR_ITEM
@pytest.mark.parametrize("early", [1, 2])
def test_a_change_reaches_a_waiter_and_loses_no_event(mill: Mill, more: Any, key: str, early: int) -> None:
    awaits = {"event": "x", "key": key, "first": 2, "match": "event >= 0"}
    task = call(awaits=awaits, args={"n": "{{ params.n }}", "got": "{{ awaited[0] }}"}, **more)
    run = mill.begin({"a": task}, top={"params": {"n": 1}})
    mill.wish(run, "pause")
    for n in range(early):
        mill.client.signal("x", n, key="k")
    mill.later(hours=2)
    mill.wish(run, "change", params={"n": 2})
    mill.client.signal("x", early, key="k")
    mill.wish(run, "resume")
    assert args(mill) == [{"n": 2, "got": [0, 1]}]


@TASK_OR_ITEM
def test_a_change_keeps_the_clock_of_a_wait_and_a_retry_does_not(mill: Mill, more: Any, key: str) -> None:
    run = mill.begin({"a": call(awaits={"event": "x", "key": key, "timeout": "1h"}, **more)})
    mill.later(minutes=50)
    mill.wish(run, "change", priority=9)
    mill.later(minutes=10)
    assert mill.run(run).state == "failed"
    mill.wish(run, "retry")
    mill.later(minutes=50)
    assert mill.run(run).state == "running"


@pytest.mark.parametrize(("path", "attempts"), [("d/{{ iteration }}", 1), ("d/1", 2)])
def test_an_iteration_waits_if_its_conditions_are_other_ones(mill: Mill, path: str, attempts: int) -> None:
    mill.client.announce("d/1")
    run = mill.begin({"a": call(repeat={"max": 2}, approve=True, awaits={"dataset": path})})
    mill.wish(run, "approve", tasks=["a"])
    mill.end()
    mill.later()
    assert len(mill.orders) == attempts
    mill.client.announce("d/2")
    mill.later()
    assert len(mill.orders) == 2


def test_a_waiter_goes_by_the_new_output_of_a_need_that_runs_again_alone(mill: Mill) -> None:
    run = mill.begin({"a": call(), "b": call(awaits={"dataset": "d/{{ tasks.a.output }}"})})
    mill.end(output=1)
    mill.wish(run, "rerun", tasks=["a"], alone=True)
    mill.end(output=2)
    assert "d/2 (not announced)" in mill.why(run, "b")


@pytest.mark.parametrize("how", ["rerun", "join"])
def test_a_result_is_not_kept_under_the_key_of_other_work(mill: Mill, how: str) -> None:
    cached = {"cache": True, "job": {"argv": ["echo", "{{ tasks.a.output | default('old') }}"]}}
    if how == "rerun":
        run = mill.begin({"a": call(), "b": cached})
        mill.end(output="old")
        mill.wish(run, "rerun", tasks=["a"], alone=True)
    else:
        mill.begin({"a": call(delay=5), "c": call(), "b": {**cached, "needs": ["a", "c"], "join": "any"}})
        mill.end()
        mill.later(seconds=5)
    mill.end(output="new")
    mill.hire(jobber("j"))
    mill.end(output=mill.flying()[0].body["argv"][1])
    other = mill.begin({"a": {"cache": True, "job": {"argv": ["echo", "old"]}}})
    mill.end(output="old")
    assert mill.task(other).output == '"old"'


@pytest.mark.parametrize("scope", ["task", "workflow"])
def test_inner_workflows_of_one_name_have_the_scopes_of_their_outer_ones(mill: Mill, scope: str) -> None:
    for name in ("one", "two", "one"):
        within(mill, call(cache={"key": "k", "scope": scope}), name)
        mill.end()
    assert len(mill.orders) == 2


def test_the_items_of_a_chain_wait_and_announce_by_the_outputs_before_them(mill: Mill) -> None:
    data = {"awaits": {"dataset": "d/{{ tasks.a.output }}"}, "produces": "e/{{ tasks.a.output }}"}
    run = mill.begin({"a": call(for_each=[1]), "b": call(needs=[{"task": "a", "each": True}], **data)})
    mill.client.announce("d/7")
    mill.end(output=7)
    mill.end()
    assert mill.run(run).state == "succeeded"
    assert mill.client.dataset("e/7").versions == 1


def test_a_product_of_the_whole_map_is_announced_once_beside_those_of_its_items(mill: Mill) -> None:
    mill.begin({"a": call(for_each=[1, 2], produces=["part/{{ item }}", "whole"])})
    mill.end()
    assert [mill.client.dataset(name).versions for name in ("part", "whole")] == [2, 1]


def test_a_job_that_goes_on_from_its_checkpoint_asks_no_person_again(mill: Mill) -> None:
    mill.hire(jobber("j"))
    run = mill.begin({"a": {"approve": True, "job": {"argv": ["x"], "checkpoint": {"exit": 85}}}})
    mill.wish(run, "approve", tasks=["a"])
    mill.end(cause="exit", exit_code=85)
    mill.later()
    assert mill.task(run).state == "ordered"


def test_an_item_that_waits_takes_no_place_of_a_throttle(mill: Mill) -> None:
    mill.client.announce("d/3")
    mill.begin({"a": call(for_each=[1, 2, 3], awaits={"dataset": "d/{{ item }}"})}, top={"max_parallel": 1})
    assert [one.task_name for one in mill.orders] == ["a[2]"]


def test_closing_tasks_do_not_wait_for_the_conditions_of_their_workflow(mill: Mill) -> None:
    run = mill.begin({"a": call(), "z": call()}, top={"awaits": {"dataset": "d"}, "finally": ["z"]})
    mill.wish(run, "cancel")
    mill.end()
    assert mill.run(run).state == "cancelled"


def test_an_event_counts_although_the_clock_was_set_back(mill: Mill) -> None:
    run = mill.begin({"a": call(awaits={"event": "x", "look_back": 0})})
    mill.later(seconds=-5)
    mill.client.signal("x")
    mill.later(seconds=6)
    assert mill.task(run).state == "ordered"


def test_a_run_that_never_came_does_not_meet_a_window_once_the_day_is_over(mill: Mill) -> None:
    mill.put_up("up")
    run = mill.begin({"a": call(awaits={**TODAY, "timeout": "1d"})})
    mill.later(days=1)
    assert mill.task(run).cause == "timeout"
    mill.wish(run, "retry")
    assert mill.task(run).state == "deferred"


def test_a_fire_that_a_change_has_dropped_is_skipped_and_not_before_the_beginning(mill: Mill) -> None:
    mill.put_up("up", schedule="30 * * * *")
    mill.client.pause_schedule("up")
    mill.go_to("13:00")
    run = mill.begin({"a": call(awaits={"workflow": "up", "runs": "HOUR", "skipped": "fail"})})
    mill.go_to("15:00")
    mill.put_up("up", schedule="45 * * * *")
    mill.client.resume_schedule("up")
    mill.later()
    assert mill.task(run).state == "upstream_failed"


def test_a_circle_through_inner_runs_is_found(mill: Mill) -> None:
    runs = [within(mill, call(awaits={**TODAY, "workflow": "y"}), "x")]
    runs += [mill.begin({"b": call(), "a": call(needs=["b"], awaits={**TODAY, "workflow": "x"})}, "y")]
    mill.end()
    mill.later(seconds=2)
    assert [mill.run(run).state for run in runs] == ["failed"] * 2


def test_an_inner_run_counts_in_the_zone_of_its_outer_one(mill: Mill) -> None:
    inner = {"inner": {"tasks": {"a": call(awaits={"dataset": "d/{{ day }}", "days": "TODAY"})}}}
    mill.client.announce("d/2026-03-02")
    mill.put_up("w", {"a": {"workflow": "inner"}}, workflows=inner, schedule={"cron": "@daily", "zone": "Asia/Tokyo"})
    mill.go_to("15:00")
    assert mill.flying()


def test_self_in_an_inner_run_is_the_outer_workflow(mill: Mill) -> None:
    mill.end(mill.begin({"a": call()}), cause="error")
    mill.later()
    assert mill.run(within(mill, call(awaits={"workflow": "self", "runs": "LAST_RUN"}))).state == "failed"


def test_a_loan_passes_through_an_inner_run(mill: Mill) -> None:
    maker = mill.begin({"a": job(produces="d")}, "maker")
    within(mill, call(awaits={"dataset": "d"}), "up")
    mill.begin({"a": call(priority=9, awaits=TODAY)})
    assert mill.task(maker).priority == 9


@pytest.mark.parametrize("has_tried", [False, True])
def test_a_loan_and_a_new_priority_outlast_each_other(mill: Mill, has_tried: bool) -> None:
    up = mill.begin({"a": call(retry={"count": 1, "delay": "1h"}) if has_tried else job()}, "up")
    mill.end(cause="error")
    run = mill.begin({"a": call(priority=9, awaits=TODAY)})
    mill.wish(up, "change", priority=2)
    assert mill.task(up).priority == 9
    mill.wish(run, "cancel")
    assert mill.task(up).priority == 2


def test_a_rerun_does_not_keep_an_old_loan(mill: Mill) -> None:
    up = mill.begin({"a": call(priority=1)}, "up")
    mill.begin({"a": call(priority=9, awaits=TODAY)})
    mill.end()
    mill.wish(up, "rerun", tasks=["a"])
    assert mill.task(up).priority == 1


def triggered(mill: Mill, *paths: str, **on: Any) -> None:
    mill.put_up("w", on={"datasets": "a", "params": {"got": "{{ announcements }}"}, **on}, params={"got": []})
    for path in paths:
        mill.client.announce(path)
        mill.later()


def taken(mill: Mill) -> list[str]:
    mill.later(minutes=2)
    runs = (json.loads(run.params)["got"] for run in mill.runs_of("w"))
    return [" ".join("{dataset}/{partition}".format(**one) for one in got) for got in runs]


@pytest.mark.parametrize(
    ("old", "new", "runs"),
    [
        ({"batch": {"max": 9}}, {}, ["a/1", "a/2"]),
        ({"datasets": ["a", "b"]}, {}, ["a/1", "a/2"]),
        ({"datasets": ["a", "b"]}, {"datasets": ["a", "b"], "when": "any"}, ["a/1", "a/2"]),
        ({"batch": {"wait": "1d"}}, {"batch": {"wait": "1m"}}, ["a/1 a/2"]),
        ({"batch": {"max": 9}}, {"datasets": ["a", "b"]}, []),
    ],
)
def test_held_announcements_go_by_the_new_rule(mill: Mill, old: Any, new: Any, runs: list[str]) -> None:
    triggered(mill, "a/1", "a/2", **old)
    triggered(mill, **new)
    assert taken(mill) == runs


@pytest.mark.parametrize("on", [{"throttle": {"max": 1, "per": 60}}, {"consume": "latest"}])
def test_no_run_starts_with_half_of_its_data_after_a_retraction(mill: Mill, on: Any) -> None:
    triggered(mill, "a/1", "b/1", "a/2", "b/2", datasets=["a", "b"], **on)
    mill.client.retract("b/2")
    mill.end()
    assert taken(mill) == ["a/1 b/1"]
    mill.client.announce("b/2")
    assert taken(mill) == ["a/1 b/1", "a/2 b/2"]


def test_a_replayed_announcement_does_not_supersede_a_newer_one(mill: Mill) -> None:
    triggered(mill, "a/1", consume="latest", logical_time="{{ partition }}")
    triggered(mill, "a/2", "a/3", consume="latest")
    mill.client.steer_consumer("trigger", "w", "replay")
    mill.later()
    mill.end()
    assert taken(mill) == ["a/2", "a/3"]
