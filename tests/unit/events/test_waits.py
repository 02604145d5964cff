"""Waiting for data, events, files and answers; circuits."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.support.events_harness import Mill
from tests.support.scheduler_harness import call, job, jobber
from warrener.core.errors import InvalidWorkflow, Refused
from warrener.messages.heartbeats import Held
from warrener.messages.usage import Progress
from warrener.workflow.planning.definition import Definition

GOT = {"got": "{{ awaited }}"}


def test_a_window_of_partitions_is_met_by_enough_usable_ones(mill: Mill) -> None:
    run = mill.begin(
        {"a": call(args=GOT)}, top={"awaits": {"dataset": "a/{{ day }}", "days": "TODAY-2..TODAY", "at_least": 2}}
    )
    mill.client.announce("a/2026-02-27")
    mill.client.announce("a/2026-02-28", checks={"range": "failed"})
    mill.settle()
    assert "a/2026-02-28 (blocked), a/2026-03-01 (not announced) (1 of 3 are there)" in mill.why(run)
    mill.client.announce("a/2026-02-28")
    mill.settle()
    assert [one["version"] for one in mill.take_order().body["args"]["got"][0]] == [1, 2]


def test_data_that_is_retracted_during_a_wait_is_awaited_again(mill: Mill) -> None:
    mill.client.announce("a")
    run = mill.begin({"a": call(awaits=[{"dataset": "a"}, {"event": "go"}])})
    mill.client.retract("a")
    mill.client.signal("go")
    mill.later(hours=2)
    assert mill.task(run).state == "deferred"
    mill.client.announce("a")
    mill.settle()
    assert mill.task(run).state == "ordered"


@pytest.mark.parametrize(
    ("awaits", "got"),
    [
        ({"event": "x"}, [1]), ({"event": "x", "look_back": "3h"}, [0]), ({"event": "x", "look_back": 0}, [2]),
        ({"event": "x", "match": "event > params.n"}, [4]), ({"event": "x", "key": "k{{ params.n }}"}, [2]),
        ({"event": "x", "first": 2}, [[1, 2]]), ({"event": ["x", "y", "z"], "first": 2}, [{"x": 1, "y": 3}]),
        ([{"event": "x"}] * 3, [1, 2, 4]),
    ],
)  # fmt: skip
def test_events_count_from_the_look_back_and_each_once(mill: Mill, awaits: Any, got: Any) -> None:
    for n, name in enumerate("xxxyx"):
        if n == 2:
            mill.begin({"a": call(awaits=awaits, args=GOT)}, top={"params": {"n": 2}})
        mill.client.signal(name, n, key=f"k{n}")
        mill.later(seconds=1 if n else 7200)
    assert [one.body["args"]["got"] for one in mill.orders] == [got]


def test_why_tells_of_the_events_that_did_not_match(mill: Mill) -> None:
    run = mill.begin({"a": call(awaits={"event": "x", "match": "event.n > 5"})})
    assert "did not match" not in mill.why(run)
    for n, name in enumerate("xxy"):
        mill.client.signal(name, {"n": n})
        mill.later()
    assert '(2 did not match, the last at 2026-03-01T12:00:01Z: {"n":1})' in mill.why(run)


def test_items_wait_each_for_its_own_and_a_map_for_all(mill: Mill) -> None:
    tasks = {
        name: call(for_each=[1, 2], awaits={"dataset": path}, args=GOT)
        for name, path in (("a", "d/{{ item }}"), ("b", "d/2"))
    }
    mill.begin(tasks)
    mill.client.announce("d/2")
    mill.settle()
    assert sorted(one.task_name for one in mill.orders) == ["a[1]", "b[0]", "b[1]"]


@pytest.mark.parametrize("what", ["cancel", "skip"])
def test_a_task_that_leaves_its_wait_leaves_nothing_behind(mill: Mill, what: str) -> None:
    run = mill.begin({"a": call(awaits={"dataset": "a"}, produces="b")})
    mill.wish(run, what, tasks=["a"])
    assert mill.run(run).finished_at
    assert mill.do(lambda tx: tx.dispatch.interests.find(9)) == []


def test_a_file_counts_once_it_has_rested_and_waiters_share_their_looks(mill: Mill) -> None:
    runs = [mill.begin({"a": call(awaits={"file": "/f", "every": 10, "stable": 15})}) for _ in range(2)]
    for state, mark in [("absent", ""), ("there", "1"), ("there", "2"), ("down", ""), ("there", "2")]:
        assert not mill.orders
        assert len(mill.see(state, mark=mark)) == 1
        mill.later(seconds=10)
    assert {one.run for one in mill.orders} == {*runs}


def test_a_host_that_cannot_be_asked_opens_its_circuit_and_one_without_the_file_does_not(mill: Mill) -> None:
    run = mill.begin({"a": call(awaits={"http": "https://podaac/x", "every": 1})})
    for state in ["absent"] * 6 + ["down"] * 5:
        assert mill.see(state)
        mill.later()
    assert not mill.see("there")
    assert "blocked: host:podaac down since" in mill.why(run)
    mill.later(seconds=4)
    mill.see("there")
    assert (mill.task(run).state, mill.client.circuits()) == ("ordered", [])


def deferring(mill: Mill, **more: Any) -> tuple[str, str]:
    run = mill.begin({"a": call(defer={"timeout": "1h"}, args={"token": "{{ defer_token }}"}, **more)})
    return run, mill.take_order().body["args"]["token"]


@pytest.mark.parametrize("is_early", [True, False])
def test_the_first_answer_ends_a_deferred_task(mill: Mill, is_early: bool) -> None:
    run, token = deferring(mill, produces="a/{{ output }}")
    if not is_early:
        mill.end(output={"deferred": True})
        assert (mill.task(run).state, mill.flying()) == ("deferred", [])
    with pytest.raises(Refused, match="404"):
        mill.client.complete(token[:-8] + "0" * 8)
    assert [mill.client.complete(token, n).fate for n in (1, 2)] == ["taken", "double"]
    mill.end(output={"deferred": True})
    assert (mill.task(run).output, mill.client.dataset("a/1").versions) == ("1", 1)


def test_a_late_answer_is_kept_and_does_not_end_the_next_try(mill: Mill) -> None:
    run, token = deferring(mill, retry=1)
    mill.end(output={"deferred": True})
    mill.later(hours=1)
    mill.later(seconds=30)
    mill.end(output={"deferred": True})
    assert (mill.client.complete(token).fate, mill.strays(run)) == ("late", ["its answer came too late"])
    mill.client.complete(mill.take_order().body["args"]["token"], error="spilt")
    mill.settle()
    assert (mill.task(run).state, mill.task(run).message) == ("failed", "spilt")


@pytest.mark.parametrize("state", ["cancelled", "failed"])
def test_the_job_of_a_framework_is_killed_until_it_is_seen_gone(mill: Mill, state: str) -> None:
    run = mill.begin({"a": {"framework": {"name": "demo"}, "timeout": "1h"}})
    mill.end(output={"deferred": True, "id": "j7", "job": {}})
    assert mill.see("running")[0].what == "job"
    mill.wish(run, "cancel") if state == "cancelled" else mill.later(hours=1)
    for seen in ("running", "down", "absent"):
        assert mill.task(run).state == "deferred"
        assert [(one.what, one.at) for one in mill.see(seen)] == [("end", "j7")]
        mill.later(seconds=2)
    assert mill.run(run).state == state


def test_a_call_cannot_outlast_a_cancel_as_the_job_of_a_framework(mill: Mill) -> None:
    run, _ = deferring(mill)
    mill.end(output={"deferred": True, "id": "j7", "job": {}})
    mill.wish(run, "cancel")
    assert (mill.run(run).state, mill.see("running")) == ("cancelled", [])


def test_an_open_circuit_lets_one_probe_through_and_costs_no_retry(mill: Mill) -> None:
    runs, probes = [mill.begin({"a": call()}) for _ in range(5)], []
    mill.end(cause="target_down", message="503")
    for second in range(1, 45):
        mill.later()
        probes += [second] * len(mill.flying())
        mill.end(cause="target_down", message="503")
    assert probes == [6, 16, 36]
    assert "blocked: framework:demo down since 2026-03-01 12:00:00 UTC (503), next try 12:01:15" in mill.why(runs[0])
    for seconds in (31, 1, 1):
        mill.later(seconds=seconds)
        mill.end()
    assert [(mill.task(run).state, mill.task(run).tries) for run in runs] == [("succeeded", 0)] * 5
    assert [over for _, over in mill.alerted("circuit-open")] == [False, True]


def test_a_task_that_alone_has_faults_fails_in_the_end(mill: Mill) -> None:
    run = mill.begin({"a": call()})
    for _ in range(10):
        mill.end(run, cause="target_down")
        mill.end(mill.begin({"a": call()}))
        mill.later(seconds=2)
    assert (mill.task(run).state, mill.task(run).cause) == ("failed", "target_down")


def test_a_person_opens_a_circuit_until_a_person_closes_it(mill: Mill) -> None:
    mill.hire(jobber("j"))
    mill.client.steer_circuit("target:here", "open")
    mill.later()
    run = mill.begin({"a": job()})
    mill.later(hours=1)
    mill.later()
    assert mill.task(run).state == "ready"
    mill.client.steer_circuit("target:here", "close")
    mill.later()
    assert mill.task(run).state == "ordered"


@pytest.mark.parametrize(
    ("fields", "says"),
    [
        ({"awaits": "sst"}, "awaits[0]: expected a mapping with exactly one of"),
        ({"awaits": {"workflow": "x", "runs": "TODAY..TODAY-1"}}, "ends before it begins"),
        ({"awaits": {"workflow": "x", "runs": "TODAY+1"}}, "needs a timeout"),
        ({"awaits": {"workflow": "self", "runs": "TODAY+1", "timeout": 1}}, "later one of its own"),
        ({"awaits": {"dataset": "{{ run.id }}"}}, "without templates"),
        ({"awaits": {"dataset": "a/{{ day }}"}}, "unknown name 'day'"),
        ({"awaits": {"event": "x", "lookback": 1}}, "did you mean 'look_back'"),
        ({"args": GOT}, "unknown name 'awaited'"),
        ({"cache": "7d"}, "{ttl: 7d}"),
        ({"awaits": {"file": "/in/*.csv"}}, "knows no *"),
        ({"produces": "loop/1"}, "loop → w → loop"),
        ({"cache": True, "args": {"n": "{{ attempt }}"}}, "its key cannot"),
        ({"cache": True, "args": {"n": "$WARRENER_RUN"}}, "no part of its key"),
    ],
)
def test_mistakes_are_placed(fields: Any, says: str) -> None:
    with pytest.raises(InvalidWorkflow) as caught:
        Definition.parse({"workflow": "w", "on": {"datasets": "loop"}, "tasks": {"a": call(**fields)}})
    (problem,) = caught.value.problems
    assert problem.startswith("tasks.a.")
    assert says in problem


@pytest.mark.parametrize("by_report", [True, False])
def test_a_job_that_cannot_reach_its_host_opens_the_circuit_and_is_its_probe(mill: Mill, by_report: bool) -> None:
    mill.hire(hand := jobber("j", slots=2))
    _, grant = mill.start(hand)
    del mill.hands["j"]

    def beat(**progress: Any) -> None:
        mill.deliver(hand.beat(attempts=[Held(**dict(grant), progress=Progress(**progress))]))
        mill.later(seconds=2)

    for n in range(12):
        if n == 5:
            run = mill.begin({"a": job()})
        beat(words="refused", down=True)
    assert "blocked: target:here down since" in mill.why(run)
    mill.deliver(hand.report(grant)) if by_report else beat()
    mill.later()
    assert (mill.task(run).state, mill.client.circuits()) == ("ordered", [])


def test_a_wait_goes_into_the_archive_with_its_run_and_comes_back(mill: Mill) -> None:
    mill.client.announce("a")
    mill.end(run := mill.begin({"a": call(awaits={"dataset": "a"})}))
    mill.later()
    shard = mill.run(run).shard
    rows = mill.do(lambda tx: tx.past.find(shard, mill.now, 99))
    mill.do(lambda tx: tx.past.drop(rows, mill.now))
    assert mill.do(lambda tx: tx.dispatch.waits.count(9)) == 0
    lines = json.loads(json.dumps([{"table": row.table, **row.fields} for row in rows]))
    mill.do(lambda tx: tx.past.bring_back(run, lines, mill.now))
    assert "It has awaited a." in mill.why(run)
