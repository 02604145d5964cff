"""Tests for datasets and the workflows that they trigger."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.support.events_harness import EventsHarness
from tests.support.scheduler_harness import call
from warrener.core.errors import InvalidRequestError
from warrener_services.control_plane.db.base import Transaction


def deploy_with_trigger(events_harness: EventsHarness, tasks: Any = None, **on: Any) -> None:
    events_harness.deploy_workflow("w", tasks, on={"params": {"got": "{{ announcements }}"}, **on}, params={"got": []})


def announce(events_harness: EventsHarness, *paths: str, interval_s: float = 1) -> None:
    for path in paths:
        events_harness.client.announce(path)
        events_harness.advance_and_settle(seconds=interval_s)


def list_consumed_announcements(events_harness: EventsHarness) -> list[str]:
    return [
        " ".join("{dataset}/{partition}".format(**item) for item in json.loads(run.params)["got"])
        for run in events_harness.list_runs_of("w")
    ]


def outcomes(events_harness: EventsHarness) -> list[str]:
    return [delivery.outcome for delivery in reversed(events_harness.client.list_history("trigger/w"))]


@pytest.mark.sampled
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
    ],
)
def test_trigger_creates_same_runs_regardless_of_processing_delay(
    events_harness: EventsHarness, on: Any, paths: str, runs: list[str], is_paused: bool
) -> None:
    announce(events_harness, "a/0")
    deploy_with_trigger(events_harness, **on)
    (events_harness.client.pause if is_paused else events_harness.client.resume)("trigger/w")
    announce(events_harness, *paths.split())
    events_harness.advance_and_settle(seconds=9)
    assert bool(list_consumed_announcements(events_harness)) != is_paused
    events_harness.crash()
    events_harness.client.resume("trigger/w")
    events_harness.advance_and_settle()
    assert list_consumed_announcements(events_harness) == runs


def test_consume_latest_takes_only_newest_version_after_run_finishes(events_harness: EventsHarness) -> None:
    deploy_with_trigger(events_harness, datasets="a", consume="latest")
    announce(events_harness, "a/1", "a/2", "a/3", "a/4")
    assert "is still active" in events_harness.client.get("triggers")[0].blocked
    events_harness.finish_attempts()
    events_harness.advance_and_settle()
    assert (list_consumed_announcements(events_harness), outcomes(events_harness)) == (
        ["a/1", "a/4"],
        ["accepted", "superseded", "superseded", "accepted"],
    )


def test_all_pending_batches_are_processed_when_they_exceed_one_step(
    events_harness: EventsHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("warrener_services.scheduler.events.consumer._DUE_BATCH_LIMIT", 2)
    monkeypatch.setattr("warrener_services.scheduler.events.consumer.ENTRY_BATCH_SIZE", 2)
    deploy_with_trigger(events_harness, datasets=["a", "b"], when="any", wait=5)
    events_harness.client.announce_many({"dataset": f"a/{n}"} for n in range(7))
    events_harness.advance_and_settle(seconds=6)
    assert sorted(list_consumed_announcements(events_harness)) == [f"a/{n}" for n in range(7)]


def test_lineage_records_producing_run_and_source_versions(events_harness: EventsHarness) -> None:
    product = "b/{{ output.day }}"
    deploy_with_trigger(events_harness, {"a": call(produces=product, awaits={"dataset": "mask"})}, datasets="a/1")
    assert (events_harness.client.get("dataset/a").starts, events_harness.client.get("dataset/a/2").starts) == (
        ["w"],
        [],
    )
    announce(events_harness, "a/1", "mask")
    events_harness.finish_attempts(output={"day": 7})
    made, *sources = events_harness.client.get("dataset/b/7", lineage="upstream").lineage
    assert (made.run, [source.dataset for source in sources]) == (
        *events_harness.list_runs(),
        ["a/1", "mask"],
    )
    assert [item.dataset for item in events_harness.client.get("dataset/mask", lineage="downstream").lineage] == [
        "mask",
        "b/7",
    ]


@pytest.mark.sampled
@pytest.mark.parametrize("output", [None, {"day": "../x"}, {"day": "*"}, {"day": "\0"}, {"day": "x" * 300}])
def test_invalid_produced_dataset_name_fails_task_and_announces_nothing(
    events_harness: EventsHarness, output: Any
) -> None:
    run = events_harness.start_run({"a": call(produces=["a", "b/{{ output.day }}"])})
    events_harness.finish_attempts(output=output)
    assert (events_harness.get_task(run).cause, events_harness.client.get("datasets")) == ("template", [])
    assert "produces[1].dataset" in events_harness.get_task(run).message


@pytest.mark.parametrize(("path", "versions"), [("a/{{ item }}", 3), ("a", 1)])
def test_map_announces_per_item_if_dataset_path_uses_item(
    events_harness: EventsHarness, path: str, versions: int
) -> None:
    events_harness.start_run({"a": call(for_each=[1, 2, 3], produces=path)})
    events_harness.finish_attempts()
    assert events_harness.client.get("dataset/a").versions == versions


def test_repeated_key_creates_no_new_version(events_harness: EventsHarness) -> None:
    assert [events_harness.client.announce("a", key=key).version for key in "xyx"] == [1, 2, 1]


def test_trigger_cycle_is_rejected_with_its_path_until_link_is_removed(events_harness: EventsHarness) -> None:
    events_harness.deploy_workflow("one", {"a": call(produces="b")}, on={"datasets": "a"})
    with pytest.raises(InvalidRequestError, match="two → a → one → b → two"):
        events_harness.deploy_workflow("two", {"a": call(produces="a")}, on={"datasets": "b"})
    events_harness.client.undeploy("one")
    events_harness.deploy_workflow("two", {"a": call(produces="a")}, on={"datasets": "b"})


def test_dead_letter_alert_resolves_when_trigger_is_removed(events_harness: EventsHarness) -> None:
    deploy_with_trigger(events_harness, datasets="a", filter="announcement.missing > 0")
    announce(events_harness, "a/1")
    events_harness.deploy_workflow("w")
    assert [resolved for _, resolved in events_harness.list_alerts("dead-letter")] == [False, True]


def test_entries_are_retained_while_consumer_is_paused_and_purged_afterwards(events_harness: EventsHarness) -> None:
    deploy_with_trigger(events_harness, datasets="a")
    events_harness.client.pause("trigger/w")
    announce(events_harness, "a/1", interval_s=40 * 86_400)
    events_harness.client.resume("trigger/w")
    events_harness.advance_and_settle(days=8)
    assert (
        list_consumed_announcements(events_harness),
        outcomes(events_harness),
        events_harness.client.get("dataset/a").newest[0].consumed_by,
    ) == (["a/1"], [], events_harness.list_runs())


def test_misspelled_references_cause_warnings(events_harness: EventsHarness) -> None:
    events_harness.start_run({"a": call(produces="orders")})
    events_harness.finish_attempts()
    workflow = {"workflow": "w", "on": {"datasets": "order"}, "params": {"day": 1}, "tasks": {"a": call()}}
    assert "did you mean 'orders'" in events_harness.client.deploy(workflow).warnings[0]
    assert (
        "map.params.dya"
        in events_harness.client.apply({"sources": {"s": {"map": {"run": "w", "params": {"dya": 1}}}}})
        .changes[0]
        .warnings[0]
    )


def test_job_that_announces_its_own_trigger_stops_with_an_alert(
    events_harness: EventsHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    events_harness.deploy_workflow("w", {"a": call()}, on={"datasets": "d"})
    monkeypatch.setenv("WARRENER_RUN", "0" * 16)  # The job belongs to another installation.
    announce(events_harness, "d/first")
    monkeypatch.setenv("WARRENER_RUN", events_harness.list_runs_of("w")[0].id)
    announce(events_harness, "d/next")
    events_harness.finish_attempts()
    events_harness.advance_and_settle()
    assert len(events_harness.list_runs_of("w")) == 1
    assert "trigger each other in a loop" in str(events_harness.client.get("alerts"))


@pytest.mark.parametrize("action", [{"run": "w"}, {"announce": "d/{{ event }}"}])
def test_cycle_through_a_source_stops_with_an_alert(
    events_harness: EventsHarness, monkeypatch: pytest.MonkeyPatch, action: dict[str, str]
) -> None:
    events_harness.deploy_workflow("w", {"a": call()}, on={"datasets": "d"})
    events_harness.client.apply({"sources": {"s": {"map": action}}})
    for event in ("1", "2"):
        events_harness.client.ingest("s", [event])
        events_harness.advance_and_settle(seconds=1)
        events_harness.finish_attempts()
        monkeypatch.setenv("WARRENER_RUN", events_harness.list_runs_of("w")[0].id)
    assert len(events_harness.list_runs_of("w")) == 1
    assert "trigger each other in a loop" in str(events_harness.client.get("alerts"))


@pytest.mark.parametrize(
    ("top", "task", "field"),
    [
        ({"on": {"datasets": "a", "batch": {"max": 2}}}, {}, "batch"),
        ({"on": {"datasets": "a", "debounce": {"wait": 1, "max_wait": 2}}}, {}, "debounce"),
        ({"on": {"datasets": "a", "quality": "checked"}}, {}, "quality"),
        ({"datasets": {"a": {"max_age": "1d"}}}, {}, "datasets"),
        ({}, {"awaits": {"dataset": "a", "quality": "checked"}}, "quality"),
        ({}, {"produces": {"dataset": "a", "checks": {"filled": "true"}}}, "checks"),
    ],
)
def test_removed_field_is_unknown(events_harness: EventsHarness, top: Any, task: Any, field: str) -> None:
    with pytest.raises(InvalidRequestError, match=f"unknown field '{field}'"):
        events_harness.client.deploy({"workflow": "w", "tasks": {"a": call(**task)}, **top})


@pytest.mark.parametrize(
    ("section", "fields", "field"),
    [
        ("sources", {"map": {"signal": "a"}, "throttle": {"max": 1, "per": 1}}, "throttle"),
        ("sources", {"map": {"signal": "a"}, "drop_above": {"max": 1, "per": 1}}, "drop_above"),
        ("subscriptions", {"amqp": True}, "amqp"),
    ],
)
def test_removed_option_is_unknown(events_harness: EventsHarness, section: str, fields: Any, field: str) -> None:
    with pytest.raises(InvalidRequestError, match=f"unknown field '{field}'"):
        events_harness.client.apply({section: {"s": fields}})


def test_stored_rule_with_a_removed_field_makes_dead_letters_until_it_is_deployed_again(
    events_harness: EventsHarness,
) -> None:
    def add_throttle(tx: Transaction) -> None:
        (row,) = tx.events.consumers.find(1)
        rule = {**json.loads(row.rule), "quality": "announced", "throttle": {"max": 1, "per": 60}}
        tx.events.consumers.put(row._replace(rule=json.dumps(rule)))

    deploy_with_trigger(events_harness, datasets="a")
    events_harness.transact(add_throttle)
    announce(events_harness, "a/1")
    ((text, _),) = events_harness.list_alerts("dead-letter")
    assert "the field 'throttle' has been removed; the changelog says what to write instead" in text
    deploy_with_trigger(events_harness, datasets="a/*")
    events_harness.client.replay("trigger/w")
    events_harness.advance_and_settle()
    assert list_consumed_announcements(events_harness) == ["a/1"]
