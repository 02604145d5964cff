"""Tests that event sources store every event with its outcome, and that subscriptions miss no event."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.events_harness import EventsHarness
from tests.support.scheduler_harness import call
from warrener.core.errors import InvalidRequestError


def source(events_harness: EventsHarness, **rule: Any) -> None:
    events_harness.client.apply({"sources": {"s": {"map": {"announce": "a/{{ event.id }}"}, **rule}}})


def ingest_and_get_outcomes(events_harness: EventsHarness, *bodies: str) -> list[str]:
    events_harness.client.ingest("s", bodies)
    events_harness.advance_and_settle()
    return [
        delivery.outcome for delivery in reversed(events_harness.client.list_history("source/s", limit=len(bodies)))
    ]


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("body", "description"),
    [
        ("no", "is not valid JSON"), ("[" * 5_000, "is not valid JSON"), ('{"id": NaN}', "is not valid JSON"),
        ('"\\ud800"', "is not valid JSON"),
        ("\0", "is not valid JSON"), ("{}", "filter: event has no 'id'"), ('{"id": "a b"}', "map.announce.dataset"),
        ('{"id": null}', "key: expected a line"),
    ],
    ids=range(8),
)  # fmt: skip
def test_invalid_event_becomes_dead_letter_without_blocking_others(
    events_harness: EventsHarness, body: str, description: str
) -> None:
    source(events_harness, filter="event.id != 0", key="event.id")
    assert ingest_and_get_outcomes(events_harness, body, '{"id": 1}', '{"id": 0}', '{"id": 1}') == [
        "dead",
        "accepted",
        "filtered",
        "duplicate",
    ]
    assert description in events_harness.list_alerts("dead-letter")[0][0]


def test_deduplication_key_expires_and_duplicates_do_not_extend_it(events_harness: EventsHarness) -> None:
    source(events_harness, key="event.id", expire=2.5)
    assert [ingest_and_get_outcomes(events_harness, '{"id": 1}')[0] for _ in range(5)] == [
        "accepted",
        "duplicate",
        "duplicate",
        "accepted",
        "duplicate",
    ]


def test_dead_letters_are_retained_and_replayed_once(events_harness: EventsHarness) -> None:
    source(events_harness, key="event.id", map={"run": "w", "params": {"n": "{{ event.id }}"}})
    assert ingest_and_get_outcomes(events_harness, '{"id": 1}', '{"id": 1}', '{"id": "x"}') == ["dead"] * 3
    events_harness.advance_and_settle(days=40)
    events_harness.deploy_workflow("w", params={"n": 0})
    for number in (3, 1):
        assert events_harness.client.replay("source/s").count == number
        events_harness.advance_and_settle()
    assert events_harness.client.get("sources")[0].counts == {"accepted": 1, "duplicate": 1, "dead": 1}
    assert [run.params for run in events_harness.list_runs_of("w")] == ['{"n":1}']
    with pytest.raises(InvalidRequestError, match="pending or dead-lettered"):
        events_harness.client.delete("source/s")
    events_harness.client.discard("source/s")
    events_harness.client.delete("source/s")


def test_source_with_full_backlog_rejects_only_its_own_events(events_harness: EventsHarness) -> None:
    source(events_harness, backlog=2, max_bytes=9)
    events_harness.client.apply({"sources": {"other": {"map": {"signal": "go"}, "backlog": 2}}})
    events_harness.client.ingest("s", ["1", "2"])
    for body, status in (("3", "429"), ("3" * 10, "422")):
        with pytest.raises(InvalidRequestError, match=status):
            events_harness.client.ingest("s", [body])
    events_harness.client.ingest("other", ["4"])
    events_harness.start_run({"a": call(awaits={"event": "go"}, args={"x": "{{ awaited[0] }}"})})
    assert events_harness.last_dispatch().body["args"] == {"x": 4}


def test_corrupt_event_processor_rows_do_not_block_others() -> None:
    events_harness = EventsHarness()
    source(events_harness)
    bad, good = (events_harness.start_run({"a": call(awaits={"dataset": "a"})}) for _ in range(2))
    for damage in (
        "UPDATE consumers SET rule = '[', due_at = 0",
        f"UPDATE waits SET conditions = '[' WHERE run = '{bad}'",
        "INSERT INTO inbox_items VALUES (99, 'wait', '', '[', 0)",
    ):
        events_harness.transact(lambda tx, damage=damage: tx._connection.exec_driver_sql(damage))
    events_harness.client.announce("a")
    events_harness.advance_and_settle()
    assert (
        events_harness.get_task(bad).state,
        events_harness.get_task(good).state,
        len(events_harness.list_alerts("processing-error")),
    ) == ("failed", "dispatched", 3)


def test_subscriber_resumes_at_any_offset_and_gets_error_if_events_expired(events_harness: EventsHarness) -> None:
    events_harness.start_run({"a": call()})
    events_harness.finish_attempts()
    assert events_harness.transact(lambda tx: tx.events.get_last_offset()) == 0
    events_harness.client.apply({"subscriptions": {"all": {}}})
    events_harness.client.apply(
        {"subscriptions": {"some": {"topics": ["runs"], "states": ["succeeded"], "workflows": ["w"]}}}
    )
    events_harness.advance_and_settle()
    events_harness.start_run({"a": call(once=True, produces="a/1")})
    events_harness.crash()
    events_harness.finish_attempts()
    events = events_harness.client.poll_events("all").events
    summary = "runs running, tasks running, data announced, tasks succeeded, runs succeeded"
    assert ", ".join("{topic} {state}".format(**event) for event in events) == summary
    assert len(events_harness.client.poll_events("some").events) == 1
    events_harness.advance_and_settle(hours=24)
    for n, event in enumerate(events, 1):
        assert events_harness.client.poll_events("all", after=event["offset"]).events == events[n:]
    events_harness.advance_and_settle(hours=2)
    assert events_harness.client.poll_events("all", after=events[-1]["offset"]).events == []
    with pytest.raises(InvalidRequestError, match="have expired"):
        events_harness.client.poll_events("all", after=events[0]["offset"])
