"""Tests for tasks that wait for datasets, events, files and external answers, and for circuit breakers."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.events_harness import EventsHarness
from tests.support.scheduler_harness import call, job, make_job_worker
from warrener.core.errors import InvalidRequestError, InvalidWorkflowError
from warrener.messages.heartbeats import HeartbeatAttempt
from warrener.messages.usage_and_progress import ProgressReport
from warrener.workflows.planning.definition import WorkflowDefinition

GOT = {"got": "{{ awaited }}"}


def test_partition_window_is_satisfied_by_enough_usable_partitions(events_harness: EventsHarness) -> None:
    run = events_harness.start_run(
        {"a": call(args=GOT)}, top={"awaits": {"dataset": "a/{{ day }}", "days": "TODAY-2..TODAY", "at_least": 2}}
    )
    events_harness.client.announce("a/2026-02-27")
    events_harness.client.announce("a/2026-02-27")
    events_harness.settle()
    assert "a/2026-02-28 (not announced), a/2026-03-01 (not announced) (1 of 3 available)" in events_harness.explain(
        run
    )
    events_harness.client.announce("a/2026-02-28")
    events_harness.settle()
    assert [item["version"] for item in events_harness.last_dispatch().body["args"]["got"][0]] == [2, 1]


def test_alert_about_long_waits_lasts_until_the_last_one_of_the_run_ends(events_harness: EventsHarness) -> None:
    events_harness.start_run({name: call(awaits={"event": name, "timeout": "2h"}) for name in ("a", "b")})
    events_harness.advance_and_settle(minutes=61)
    events_harness.client.signal("a")
    events_harness.settle()
    assert [resolved for _, resolved in events_harness.list_alerts("wait-stuck")] == [False, False]
    events_harness.client.signal("b")
    events_harness.settle()
    assert [resolved for _, resolved in events_harness.list_alerts("wait-stuck")] == [False, False, True]


def test_dataset_that_gets_too_old_during_wait_is_awaited_again(events_harness: EventsHarness) -> None:
    events_harness.client.announce("a")
    run = events_harness.start_run({"a": call(awaits=[{"dataset": "a", "max_age": "1m"}, {"event": "go"}])})
    events_harness.advance_and_settle(minutes=2)
    events_harness.client.signal("go")
    events_harness.advance_and_settle(hours=2)
    assert events_harness.get_task(run).state == "deferred"
    events_harness.client.announce("a")
    events_harness.settle()
    assert events_harness.get_task(run).state == "dispatched"


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("awaits", "got"),
    [
        ({"event": "x"}, [1]), ({"event": "x", "lookback": "3h"}, [0]), ({"event": "x", "lookback": 0}, [2]),
        ({"event": "x", "match": "event > params.n"}, [4]), ({"event": "x", "key": "k{{ params.n }}"}, [2]),
        ({"event": "x", "first": 2}, [[1, 2]]), ({"event": ["x", "y", "z"], "first": 2}, [{"x": 1, "y": 3}]),
        ([{"event": "x"}] * 3, [1, 2, 4]),
    ],
)  # fmt: skip
def test_events_match_from_lookback_start_and_only_once_each(
    events_harness: EventsHarness, awaits: Any, got: Any
) -> None:
    for n, name in enumerate("xxxyx"):
        if n == 2:
            events_harness.start_run({"a": call(awaits=awaits, args=GOT)}, top={"params": {"n": 2}})
        events_harness.client.signal(name, n, key=f"k{n}")
        events_harness.advance_and_settle(seconds=1 if n else 7200)
    assert [dispatch.body["args"]["got"] for dispatch in events_harness.dispatches] == [got]


def test_why_reports_events_that_did_not_match(events_harness: EventsHarness) -> None:
    run = events_harness.start_run({"a": call(awaits={"event": "x", "match": "event.n > 5"})})
    assert "did not match" not in events_harness.explain(run)
    for n, name in enumerate("xxy"):
        events_harness.client.signal(name, {"n": n})
        events_harness.advance_and_settle()
    assert '(2 did not match, most recently at 2026-03-01T12:00:01Z: {"n":1})' in events_harness.explain(run)


def test_items_wait_individually_only_if_condition_uses_item(events_harness: EventsHarness) -> None:
    tasks = {
        name: call(for_each=[1, 2], awaits={"dataset": path}, args=GOT)
        for name, path in (("a", "d/{{ item }}"), ("b", "d/2"))
    }
    events_harness.start_run(tasks)
    events_harness.client.announce("d/2")
    events_harness.settle()
    assert sorted(dispatch.task_name for dispatch in events_harness.dispatches) == ["a[1]", "b[0]", "b[1]"]


@pytest.mark.parametrize("what", ["cancel", "skip"])
def test_cancelled_or_skipped_task_leaves_no_wait_interests(events_harness: EventsHarness, what: str) -> None:
    run = events_harness.start_run({"a": call(awaits={"dataset": "a"}, produces="b")})
    events_harness.send_command(run, what, tasks=["a"])
    assert events_harness.get_run(run).finished_at
    assert events_harness.transact(lambda tx: tx.events.interests.find(9)) == []


def test_file_counts_once_stable_and_waiting_tasks_share_sensor_checks(events_harness: EventsHarness) -> None:
    runs = [events_harness.start_run({"a": call(awaits={"file": "/f", "every": 10, "stable": 15})}) for _ in range(2)]
    for state, mark in [("absent", ""), ("present", "1"), ("present", "2"), ("down", ""), ("present", "2")]:
        assert not events_harness.dispatches
        assert len(events_harness.answer_sensor_checks(state, fingerprint=mark)) == 1
        events_harness.advance_and_settle(seconds=10)
    assert {dispatch.run for dispatch in events_harness.dispatches} == {*runs}


@pytest.mark.slow
def test_unreachable_host_opens_circuit_but_missing_file_does_not(
    events_harness: EventsHarness,
) -> None:
    run = events_harness.start_run({"a": call(awaits={"http": "https://podaac/x", "every": 1})})
    for state in ["absent"] * 6 + ["down"] * 5:
        assert events_harness.answer_sensor_checks(state)
        events_harness.advance_and_settle()
    assert not events_harness.answer_sensor_checks("present")
    assert "blocked: host:podaac down since" in events_harness.explain(run)
    events_harness.advance_and_settle(seconds=4)
    events_harness.answer_sensor_checks("present")
    assert (events_harness.get_task(run).state, events_harness.client.get("circuits")) == ("dispatched", [])


def start_deferring_task(events_harness: EventsHarness, **more: Any) -> tuple[str, str]:
    run = events_harness.start_run({"a": call(defer={"timeout": "1h"}, args={"token": "{{ defer_token }}"}, **more)})
    return run, events_harness.last_dispatch().body["args"]["token"]


@pytest.mark.parametrize("answer_before_report", [True, False])
def test_first_answer_completes_deferred_task(events_harness: EventsHarness, answer_before_report: bool) -> None:
    run, token = start_deferring_task(events_harness, produces="a/{{ output }}")
    if not answer_before_report:
        events_harness.finish_attempts(output={"deferred": True})
        assert (events_harness.get_task(run).state, events_harness.list_in_flight()) == ("deferred", [])
    with pytest.raises(InvalidRequestError, match="404"):
        events_harness.client.complete(token[:-8] + "0" * 8)
    assert [events_harness.client.complete(token, n).result for n in (1, 2)] == ["accepted", "duplicate"]
    events_harness.finish_attempts(output={"deferred": True})
    assert (events_harness.get_task(run).output, events_harness.client.get("dataset/a/1").versions) == ("1", 1)


def test_late_answer_is_recorded_and_does_not_complete_next_attempt(events_harness: EventsHarness) -> None:
    run, token = start_deferring_task(events_harness, retries=1)
    events_harness.finish_attempts(output={"deferred": True})
    events_harness.advance_and_settle(hours=1)
    events_harness.advance_and_settle(seconds=30)
    events_harness.finish_attempts(output={"deferred": True})
    assert (events_harness.client.complete(token).result, events_harness.list_stale_reasons(run)) == (
        "late",
        ["the callback arrived too late"],
    )
    events_harness.client.complete(events_harness.last_dispatch().body["args"]["token"], error="spilt")
    events_harness.settle()
    assert (events_harness.get_task(run).state, events_harness.get_task(run).message) == ("failed", "spilt")


@pytest.mark.parametrize("state", ["cancelled", "failed"])
def test_external_job_is_killed_repeatedly_until_confirmed_gone(events_harness: EventsHarness, state: str) -> None:
    run = events_harness.start_run({"a": {"external": {"name": "demo"}, "timeout": "1h"}})
    events_harness.finish_attempts(output={"deferred": True, "id": "j7", "job": {}})
    assert events_harness.answer_sensor_checks("running")[0].type == "job"
    events_harness.send_command(run, "cancel") if state == "cancelled" else events_harness.advance_and_settle(hours=1)
    for seen in ("running", "down", "absent"):
        assert events_harness.get_task(run).state == "deferred"
        assert [(result.type, result.location) for result in events_harness.answer_sensor_checks(seen)] == [
            ("end", "j7")
        ]
        events_harness.advance_and_settle(seconds=2)
    assert events_harness.get_run(run).state == state


def test_call_cannot_delay_cancel_by_posing_as_external_job(events_harness: EventsHarness) -> None:
    run, _ = start_deferring_task(events_harness)
    events_harness.finish_attempts(output={"deferred": True, "id": "j7", "job": {}})
    events_harness.send_command(run, "cancel")
    assert (events_harness.get_run(run).state, events_harness.answer_sensor_checks("running")) == ("cancelled", [])


@pytest.mark.slow
def test_open_circuit_allows_one_probe_and_uses_no_retries(events_harness: EventsHarness) -> None:
    runs, probes = [events_harness.start_run({"a": call()}) for _ in range(5)], []
    events_harness.finish_attempts(cause="target_down", message="503")
    for second in range(1, 45):
        events_harness.advance_and_settle()
        probes += [second] * len(events_harness.list_in_flight())
        events_harness.finish_attempts(cause="target_down", message="503")
    assert probes == [6, 16, 36]
    assert (
        "blocked: external:demo down since 2026-03-01 12:00:00 UTC (503), next try 12:01:15"
        in events_harness.explain(runs[0])
    )
    for seconds in (31, 1, 1):
        events_harness.advance_and_settle(seconds=seconds)
        events_harness.finish_attempts()
    assert [(events_harness.get_task(run).state, events_harness.get_task(run).tries) for run in runs] == [
        ("succeeded", 0)
    ] * 5
    assert [resolved for _, resolved in events_harness.list_alerts("circuit-open")] == [False, True]


@pytest.mark.slow
def test_task_eventually_fails_if_only_it_reports_target_down(events_harness: EventsHarness) -> None:
    run = events_harness.start_run({"a": call()})
    for _ in range(10):
        events_harness.finish_attempts(run, cause="target_down")
        events_harness.finish_attempts(events_harness.start_run({"a": call()}))
        events_harness.advance_and_settle(seconds=2)
    assert (events_harness.get_task(run).state, events_harness.get_task(run).cause) == ("failed", "target_down")


def test_manually_opened_circuit_stays_open_until_manually_closed(events_harness: EventsHarness) -> None:
    events_harness.add_workers(make_job_worker("j"))
    events_harness.client.pause("circuit/target:local")
    events_harness.advance_and_settle()
    run = events_harness.start_run({"a": job()})
    events_harness.advance_and_settle(hours=1)
    events_harness.advance_and_settle()
    assert events_harness.get_task(run).state == "ready"
    events_harness.client.resume("circuit/target:local")
    events_harness.advance_and_settle()
    assert events_harness.get_task(run).state == "dispatched"


@pytest.mark.parametrize(
    ("fields", "description"),
    [
        ({"awaits": "sst"}, "awaits[0]: expected a mapping with exactly one of"),
        ({"awaits": {"workflow": "x", "runs": "TODAY..TODAY-1"}}, "ends before it begins"),
        ({"awaits": {"workflow": "x", "runs": "TODAY+1"}}, "needs a timeout"),
        ({"awaits": {"workflow": "self", "runs": "TODAY+1", "timeout": 1}}, "later run of the same workflow"),
        ({"awaits": {"dataset": "{{ run.id }}"}}, "without templates"),
        ({"awaits": {"dataset": "a/{{ day }}"}}, "unknown name 'day'"),
        ({"awaits": {"event": "x", "look_back": 1}}, "did you mean 'lookback'"),
        ({"args": GOT}, "unknown name 'awaited'"),
        ({"cache": "7d"}, "{ttl: 7d}"),
        ({"produces": "loop/1"}, "loop → w → loop"),
        ({"cache": True, "args": {"n": "{{ attempt }}"}}, "must be the same in every attempt"),
        ({"cache": True, "args": {"n": "$WARRENER_RUN"}}, "not part of the cache key"),
    ],
)
def test_validation_errors_include_location(fields: Any, description: str) -> None:
    with pytest.raises(InvalidWorkflowError) as caught:
        WorkflowDefinition.parse({"workflow": "w", "on": {"datasets": "loop"}, "tasks": {"a": call(**fields)}})
    (problem,) = caught.value.problems
    assert problem.startswith("tasks.a.")
    assert description in problem


@pytest.mark.parametrize("by_report", [True, False])
def test_job_that_cannot_reach_its_host_opens_circuit_and_acts_as_probe(
    events_harness: EventsHarness, by_report: bool
) -> None:
    events_harness.add_workers(worker := make_job_worker("j", slots=2))
    _, grant = events_harness.start_job(worker)
    del events_harness.workers["j"]

    def heartbeat(**progress: Any) -> None:
        events_harness.deliver(
            worker.heartbeat(attempts=[HeartbeatAttempt(**dict(grant), progress=ProgressReport(**progress))])
        )
        events_harness.advance_and_settle(seconds=2)

    for n in range(12):
        if n == 5:
            run = events_harness.start_run({"a": job()})
        heartbeat(message="refused", is_target_down=True)
    assert "blocked: target:local down since" in events_harness.explain(run)
    events_harness.deliver(worker.report(grant)) if by_report else heartbeat()
    events_harness.advance_and_settle()
    assert (events_harness.get_task(run).state, events_harness.client.get("circuits")) == ("dispatched", [])


def test_wait_is_deleted_with_its_run(events_harness: EventsHarness) -> None:
    events_harness.client.announce("a")
    events_harness.finish_attempts(run := events_harness.start_run({"a": call(awaits={"dataset": "a"})}))
    events_harness.advance_and_settle()
    shard = events_harness.get_run(run).shard
    rows = events_harness.transact(lambda tx: tx.retention.find_expired_rows(shard, events_harness.now, 99))
    events_harness.transact(lambda tx: tx.retention.delete_rows(rows, events_harness.now))
    assert events_harness.transact(lambda tx: tx.events.waits.count(9)) == 0
