"""Sources: every event is stored, and gets its outcome. Subscriptions: no event is missed."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.events_harness import Mill
from tests.support.scheduler_harness import call
from warrener.core.errors import Refused


def source(mill: Mill, **rule: Any) -> None:
    mill.client.apply_sources({"sources": {"s": {"map": {"announce": "a/{{ event.id }}"}, **rule}}})


def ingested(mill: Mill, *bodies: str) -> list[str]:
    mill.client.ingest("s", bodies)
    mill.later()
    return [one.outcome for one in reversed(mill.client.uptakes("source", "s", limit=len(bodies)))]


@pytest.mark.parametrize(
    ("body", "says"),
    [
        ("no", "is no JSON"), ("[" * 5_000, "is no JSON"), ('{"id": NaN}', "is no JSON"), ('"\\ud800"', "is no JSON"),
        ("\0", "is no JSON"), ("{}", "filter: event has no 'id'"), ('{"id": "a b"}', "map.announce.dataset"),
        ('{"id": null}', "key: expected a line"),
    ],
    ids=range(8),
)  # fmt: skip
def test_a_bad_event_is_a_dead_letter_with_its_reason_and_holds_up_no_other(mill: Mill, body: str, says: str) -> None:
    source(mill, filter="event.id != 0", key="event.id")
    assert ingested(mill, body, '{"id": 1}', '{"id": 0}', '{"id": 1}') == ["dead", "taken", "filtered", "double"]
    assert says in mill.alerted("dead-letter")[0][0]


def test_a_key_expires_and_doubles_do_not_prolong_it(mill: Mill) -> None:
    source(mill, key="event.id", expire=2.5)
    assert [ingested(mill, '{"id": 1}')[0] for _ in range(5)] == ["taken", "double", "double", "taken", "double"]


def test_dead_letters_stay_and_are_replayed_once(mill: Mill) -> None:
    source(mill, key="event.id", map={"run": "w", "params": {"n": "{{ event.id }}"}})
    assert ingested(mill, '{"id": 1}', '{"id": 1}', '{"id": "x"}') == ["dead"] * 3
    mill.later(days=40)
    mill.put_up("w", params={"n": 0})
    for number in (3, 1):
        assert mill.client.steer_consumer("source", "s", "replay").number == number
        mill.later()
    assert mill.client.consumers("source")[0].counts == {"taken": 1, "double": 1, "dead": 1}
    assert [run.params for run in mill.runs_of("w")] == ['{"n":1}']
    with pytest.raises(Refused, match="wait or are dead"):
        mill.client.remove_source("s")
    mill.client.steer_consumer("source", "s", "discard")
    mill.client.remove_source("s")


def test_a_source_that_is_behind_refuses_its_own_events_only(mill: Mill) -> None:
    source(mill, backlog=2, max_bytes=9)
    mill.client.apply_sources({"sources": {"other": {"map": {"signal": "go"}, "backlog": 2}}})
    mill.client.ingest("s", ["1", "2"])
    for body, status in (("3", "429"), ("3" * 10, "422")):
        with pytest.raises(Refused, match=status):
            mill.client.ingest("s", [body])
    mill.client.ingest("other", ["4"])
    mill.begin({"a": call(awaits={"event": "go"}, args={"x": "{{ awaited[0] }}"})})
    assert mill.take_order().body["args"] == {"x": 4}


def test_a_task_with_a_damaged_policy_leaves_its_wait_and_its_promise(mill: Mill) -> None:
    run = mill.begin({"a": call(awaits={"dataset": "a"}, produces=["b"])})
    mill.do(lambda tx: tx._connection.exec_driver_sql("UPDATE tasks SET policy = 'broken'"))
    mill.crash()
    mill.wish(run, "cancel")
    assert mill.task(run).state == "cancelled"
    assert mill.do(lambda tx: tx._connection.exec_driver_sql("SELECT * FROM interests").all()) == []


def test_a_damaged_row_of_the_dispatcher_stops_no_other() -> None:
    mill = Mill()
    source(mill)
    bad, good = (mill.begin({"a": call(awaits={"dataset": "a"})}) for _ in range(2))
    for damage in (
        "UPDATE consumers SET rule = '[', due_at = 0",
        f"UPDATE waits SET conditions = '[' WHERE run = '{bad}'",
        "INSERT INTO memos VALUES (99, 'wait', '', '[', 0)",
    ):
        mill.do(lambda tx, damage=damage: tx._connection.exec_driver_sql(damage))
    mill.client.announce("a")
    mill.later()
    assert (mill.task(bad).state, mill.task(good).state, len(mill.alerted("row-aside"))) == ("failed", "ordered", 3)


def test_a_watcher_resumes_at_any_offset_and_is_told_when_it_is_too_late(mill: Mill) -> None:
    mill.begin({"a": call()})
    mill.end()
    assert mill.do(lambda tx: tx.dispatch.last_offset()) == 0
    mill.client.subscribe("all")
    mill.client.subscribe("some", about=["runs"], states=["succeeded"], workflows=["w"])
    mill.later()
    mill.begin({"a": call(once=True, produces="a/1")})
    mill.crash()
    mill.end()
    events = mill.client.events("all").events
    told = "runs running, tasks running, data announced, tasks succeeded, runs succeeded"
    assert ", ".join("{about} {state}".format(**one) for one in events) == told
    assert len(mill.client.events("some").events) == 1
    mill.later(hours=24)
    for n, one in enumerate(events, 1):
        assert mill.client.events("all", after=one["offset"]).events == events[n:]
    mill.later(hours=2)
    assert mill.client.events("all", after=events[-1]["offset"]).events == []
    with pytest.raises(Refused, match="are gone"):
        mill.client.events("all", after=events[0]["offset"])
