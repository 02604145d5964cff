"""Data sets, and the workflows that they start."""

from __future__ import annotations

import json
from collections import Counter
from typing import Any

import pytest

from tests.support.events_harness import Mill
from tests.support.scheduler_harness import call
from warrener.core.errors import Refused


def triggered(mill: Mill, tasks: Any = None, **on: Any) -> None:
    mill.put_up("w", tasks, on={"params": {"got": "{{ announcements }}"}, **on}, params={"got": []})


def announce(mill: Mill, *paths: str, apart_s: float = 1) -> None:
    for path in paths:
        mill.client.announce(path)
        mill.later(seconds=apart_s)


def taken(mill: Mill) -> list[str]:
    return [
        " ".join("{dataset}/{partition}".format(**one) for one in json.loads(run.params)["got"])
        for run in mill.runs_of("w")
    ]


def outcomes(mill: Mill) -> list[str]:
    return [one.outcome for one in reversed(mill.client.uptakes("trigger", "w"))]


@pytest.mark.parametrize("is_paused", [False, True])
@pytest.mark.parametrize(
    ("on", "paths", "runs"),
    [
        ({"datasets": "a/*/x"}, "a/1/x a/1/y b/1/x a/1/x", ["a/1/x", "a/1/x"]),
        ({"datasets": ["a", "b"]}, "a/1 b/2 a/2 a/1 b/1 a/1", ["b/2 a/2", "a/1 b/1"]),
        ({"datasets": ["a", "b"], "when": "any"}, "a/1 b/1", ["a/1", "b/1"]),
        ({"datasets": ["a", "b", "c"], "when": "2 of 3"}, "a/1 c/1 b/1", ["a/1 c/1"]),
        (
            {"datasets": ["a", "b", "c"], "when": "2 of 3", "wait": 2.5},
            "a/1 c/1 b/1 a/2 b/2 a/3 c/2",
            ["a/1 c/1 b/1", "a/2 b/2"],
        ),
        (
            {"datasets": ["a", "b"], "key": "partition | date('%Y-%m')"},
            "a/2026-03-01 b/2026-04-01 b/2026-03-09",
            ["a/2026-03-01 b/2026-03-09"],
        ),
        ({"datasets": "a", "batch": {"max": 2, "wait": 2.5}}, "a/1 a/2 a/3 b b a/4", ["a/1 a/2", "a/3", "a/4"]),
        ({"datasets": "a", "debounce": {"wait": 1.5, "max_wait": 2.5}}, "a/1 a/2 a/3 a/4 b a/5", ["a/3", "a/4", "a/5"]),
        ({"datasets": "a", "drop_above": {"max": 2, "per": 3}}, "a/1 a/2 a/3 a/4", ["a/1", "a/2", "a/4"]),
    ],
)
def test_a_trigger_makes_the_same_runs_however_late_it_looks(
    mill: Mill, on: Any, paths: str, runs: list[str], is_paused: bool
) -> None:
    announce(mill, "a/0")
    triggered(mill, **on)
    mill.client.steer_consumer("trigger", "w", "pause" if is_paused else "resume")
    announce(mill, *paths.split())
    mill.later(seconds=9)
    assert bool(taken(mill)) != is_paused
    mill.crash()
    mill.client.steer_consumer("trigger", "w", "resume")
    mill.later()
    assert taken(mill) == runs


def test_latest_takes_only_the_newest_once_its_run_has_ended(mill: Mill) -> None:
    triggered(mill, datasets="a", consume="latest")
    announce(mill, "a/1", "a/2", "a/3", "a/4")
    assert "goes on" in mill.client.consumers("trigger")[0].blocked
    mill.end()
    mill.later()
    assert (taken(mill), outcomes(mill)) == (["a/1", "a/4"], ["taken", "superseded", "superseded", "taken"])


@pytest.mark.parametrize("rule", [{"consume": "latest"}, {"debounce": {"wait": 30, "max_wait": 60}}])
@pytest.mark.parametrize(("retracted", "runs"), [("4", ["a/3"]), ("34", ["a/2"]), ("234", [])])
def test_the_newest_usable_version_replaces_a_retracted_one(mill: Mill, rule: Any, retracted: str, runs: Any) -> None:
    triggered(mill, datasets="a", **rule)
    announce(mill, "a/1", apart_s=31)
    announce(mill, "a/2", "a/3", "a/4")
    for partition in retracted:
        mill.client.retract(f"a/{partition}")
    mill.end()
    mill.later(seconds=31)
    assert taken(mill) == ["a/1", *runs]
    assert +Counter(mill.client.consumers("trigger")[0].counts) == Counter(outcomes(mill))


def test_a_throttle_delays_and_drops_nothing(mill: Mill) -> None:
    triggered(mill, datasets="a", throttle={"max": 2, "per": 10})
    announce(mill, *(f"a/{n}" for n in range(5)), apart_s=0)
    for number in (2, 4, 5):
        assert len(taken(mill)) == number
        mill.later(seconds=10)


def test_more_gatherings_than_a_turn_reads_all_go(mill: Mill, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("warrener.events.consumer._AT_ONCE", 2)
    monkeypatch.setattr("warrener.events.consumer.AT_ONCE", 2)
    triggered(mill, datasets="a", batch={"key": "partition", "wait": 5})
    mill.client.announce_many({"dataset": f"a/{n % 7}"} for n in range(14))
    mill.later(seconds=6)
    assert sorted(taken(mill)) == [f"a/{n} a/{n}" for n in range(7)]


def test_a_version_starts_once_when_it_is_first_good_enough_and_a_retracted_one_never(mill: Mill) -> None:
    triggered(mill, datasets=["a", "b"], needs="checked")
    announce(mill, "a/1", "b/1", "a/2", "b/2")
    for path, result in [("a/1", "warned"), ("b/1", "failed"), ("a/2", "passed")]:
        mill.client.check_dataset(path, {"range": result})
        mill.later()
    mill.client.retract("a/2")
    for path, result in [("b/2", "passed"), ("b/1", "passed"), ("a/1", "passed"), ("b/1", "warned")]:
        mill.client.check_dataset(path, {"range": result})
        mill.later()
    assert (taken(mill), outcomes(mill)) == (["a/1 b/1"], [*["filtered"] * 4, "taken", "withdrawn", "held", "taken"])
    assert ("Version 1 of b/1 has failed range, and is blocked.", False) in mill.alerted("data-check")


@pytest.mark.parametrize(("is_replaced", "fates"), [(False, ["taken"]), (True, ["withdrawn", "taken"])])
def test_a_version_that_was_blocked_at_its_turn_starts_once_it_passes(
    mill: Mill, fates: Any, *, is_replaced: bool
) -> None:
    triggered(mill, datasets="a", batch={"wait": "1m"})
    announce(mill, "a/1")
    for result in ("failed", "passed") * 2:
        mill.client.check_dataset("a/1", {"range": result}, version=1)
        mill.later(minutes=2)
        if is_replaced:
            mill.client.announce("a/1", key="once")
    assert (taken(mill), outcomes(mill)) == (["a/1"], fates)


def test_lineage_says_who_made_which_version_from_which(mill: Mill) -> None:
    product = {"dataset": "b/{{ output.day }}", "checks": {"filled": "output.day > 0"}}
    triggered(mill, {"a": call(produces=product, awaits={"dataset": "mask"})}, datasets="a/1")
    assert (mill.client.dataset("a").starts, mill.client.dataset("a/2").starts) == (["w"], [])
    announce(mill, "a/1", "mask")
    mill.end(output={"day": 7})
    made, *sources = mill.client.dataset("b/7", lineage="upstream").lineage
    assert (made.state, made.run, [one.dataset for one in sources]) == ("checked", *mill.all_runs(), ["a/1", "mask"])
    assert [one.dataset for one in mill.client.dataset("mask", lineage="downstream").lineage] == ["mask", "b/7"]


@pytest.mark.parametrize("output", [None, {"day": "../x"}, {"day": "*"}, {"day": "\0"}, {"day": "x" * 300}])
def test_a_product_without_a_name_fails_its_task_and_nothing_is_announced(mill: Mill, output: Any) -> None:
    run = mill.begin({"a": call(produces=["a", "b/{{ output.day }}"])})
    mill.end(output=output)
    assert (mill.task(run).cause, mill.client.datasets()) == ("template", [])
    assert "produces[1].dataset" in mill.task(run).message


@pytest.mark.parametrize(("path", "versions"), [("a/{{ item }}", 3), ("a", 1)])
def test_a_map_announces_for_each_item_if_it_names_the_item(mill: Mill, path: str, versions: int) -> None:
    mill.begin({"a": call(for_each=[1, 2, 3], produces=path)})
    mill.end()
    assert mill.client.dataset("a").versions == versions


def test_a_repeated_key_makes_no_version(mill: Mill) -> None:
    assert [mill.client.announce("a", key=key).version for key in "xyx"] == [1, 2, 1]


def test_a_loop_is_refused_with_its_chain_until_a_link_is_gone(mill: Mill) -> None:
    mill.put_up("one", {"a": call(produces="b")}, on={"datasets": "a"})
    with pytest.raises(Refused, match="two → a → one → b → two"):
        mill.put_up("two", {"a": call(produces="a")}, on={"datasets": "b"})
    mill.client.undeploy("one")
    mill.put_up("two", {"a": call(produces="a")}, on={"datasets": "b"})


def test_a_stale_data_set_is_alerted_once(mill: Mill) -> None:
    mill.put_up("w", datasets={"a": {"fresh": "26h"}})
    announce(mill, "a/1", "a/2", apart_s=25 * 3600)
    assert mill.alerted("data-stale") == []
    mill.client.announce("a/3", checks={"range": "failed"})
    announce(mill, "b", "b", "a/4", apart_s=7200)
    assert [over for _, over in mill.alerted("data-stale")] == [False, True]


@pytest.mark.parametrize("sound", [0, 1])
def test_versions_that_are_taken_back_keep_no_data_set_fresh(mill: Mill, sound: int) -> None:
    mill.put_up("w", datasets={"a": {"fresh": "26h"}})
    for day in range(2):
        mill.client.announce(f"a/{day}")
        if day >= sound:
            mill.client.retract(f"a/{day}")
        assert mill.alerted("data-stale") == []
        mill.later(days=1)
    assert [over for _, over in mill.alerted("data-stale")] == [False]


def test_the_alert_of_dead_letters_ends_with_their_trigger(mill: Mill) -> None:
    triggered(mill, datasets="a", filter="announcement.missing > 0")
    announce(mill, "a/1")
    mill.put_up("w")
    assert [over for _, over in mill.alerted("dead-letter")] == [False, True]


def test_entries_stay_for_a_paused_consumer_and_leave_after_it(mill: Mill) -> None:
    triggered(mill, datasets="a")
    mill.client.steer_consumer("trigger", "w", "pause")
    announce(mill, "a/1", apart_s=40 * 86_400)
    mill.client.steer_consumer("trigger", "w", "resume")
    mill.later(days=8)
    assert (taken(mill), outcomes(mill), mill.client.dataset("a").newest[0].taken_by) == (["a/1"], [], mill.all_runs())


def test_misspelt_wiring_is_warned_of_and_a_blocked_product_is_noted(mill: Mill) -> None:
    run = mill.begin({"a": call(produces={"dataset": "orders", "checks": {"filled": "false"}})})
    mill.end()
    assert mill.task(run).message == "note: the check filled blocks orders"
    workflow = {"workflow": "w", "on": {"datasets": "order"}, "params": {"day": 1}, "tasks": {"a": call()}}
    assert "did you mean 'orders'" in mill.client.deploy(workflow).warnings[0]
    assert (
        "map.params.dya"
        in mill.client.apply_sources({"sources": {"s": {"map": {"run": "w", "params": {"dya": 1}}}}}).warnings[0]
    )
