"""Small inputs that cost much: each once held the dispatcher, a tick or the gateway for seconds."""

from __future__ import annotations

import asyncio
import json
from typing import Any

import pytest

from tests.support.events_harness import EventsHarness
from tests.support.scheduler_harness import call, run_sync
from warrener.client.requests import HttpRequest
from warrener.core.errors import InvalidRequestError, TaskFailedError
from warrener.transfers.http import RestrictedHttpClient
from warrener_services.gateway.events import ingestion

DAYS = "'2026-01-01' | back_to('2024-01-01', {'every': 1, 'unit': 'days', 'anchor': '2000-01-01'}) | length > 0"


def with_source(**rule: Any) -> EventsHarness:
    events_harness = EventsHarness()
    events_harness.client.apply_sources({"sources": {"s": {"map": {"signal": "x"}, **rule}}})
    return events_harness


def left_by_one_turn(events_harness: EventsHarness, event: Any, number: int) -> int:
    events_harness.client.ingest("s", [json.dumps(event)] * number)
    run_sync(events_harness.event_processor.step())
    return events_harness.client.list_consumers("source")[0].behind


@pytest.mark.parametrize(
    ("rule", "event", "number"),
    [
        ({"key": "event.observed_at"}, {f"observed_{n}": 0 for n in range(300)}, 40),
        ({"filter": f"[{'event|string,' * 140}] == 1"}, {"a": [None] * 300}, 40),
        ({"map": {"run": "w", "params": {"a": "{{ [" + "event," * 1_000 + "] }}"}}}, [0] * 300, 6),
    ],
    ids=["hints", "filter", "params"],
)
def test_costly_events_take_several_turns(rule: dict[str, Any], event: Any, number: int) -> None:
    assert 0 < left_by_one_turn(with_source(**rule), event, number) < number
    assert left_by_one_turn(with_source(), event, number) == 0


def test_announcements_for_many_watchers_take_several_turns() -> None:
    events_harness = with_source(map={"announce": {"dataset": "a", "uri": "é" * 1_900}})
    for n in range(20):
        events_harness.client.subscribe(f"s{n}")
    assert 0 < left_by_one_turn(events_harness, 1, 100) < 100


def test_a_batch_of_costly_events_closes_while_one_turn_can_read_it() -> None:
    events_harness = with_source(filter=DAYS, batch={"max": 1_000})
    left_by_one_turn(events_harness, 1, 100)
    assert events_harness.client.list_consumers("source")[0].counts.get("taken", 0) > 1


def test_of_a_huge_event_from_the_broker_only_the_beginning_is_kept() -> None:
    events_harness = with_source(max_bytes=256 * 1024)
    asyncio.run(
        ingestion.store_events(
            events_harness.gateway, "s", [ingestion.RawEvent(b"1" + b" " * 2**21, None, {})], enforce_size=False
        )
    )
    events_harness.advance_and_settle()
    (dead,) = events_harness.client.list_deliveries("source", "s", limit=1)
    assert (dead.outcome, len(dead.event)) == ("dead", 256 * 1024)
    assert "2,097,153 bytes" in dead.detail


def test_a_wait_gathers_no_more_events_than_its_task_could_get() -> None:
    events_harness = with_source()
    run = events_harness.start_run({"a": call(awaits={"event": "x", "first": 100})})
    events_harness.client.ingest("s", [json.dumps("x" * 60_000)] * 10)
    events_harness.advance_and_settle()
    assert "await fewer, or shorter ones" in str(events_harness.get_task(run).message)


def test_a_wide_template_is_not_computed_for_each_day_of_a_long_window() -> None:
    events_harness, paths = EventsHarness(), ("a/{{ [" + "1+1," * 480 + "] | length }}", "a/{{ day | date('%Y/%j') }}")
    wide, plain = (
        events_harness.start_run({"a": call(awaits={"dataset": one, "days": "TODAY-1999..TODAY"})}) for one in paths
    )
    assert "write a shorter template" in str(events_harness.get_task(wide).message)
    assert events_harness.get_task(plain).state == "deferred"


def test_many_long_windows_over_many_cron_lines_are_refused() -> None:
    events_harness = EventsHarness()
    events_harness.deploy_workflow("up", schedule={"cron": [f"{n} 3 * * *" for n in range(20)]})
    window = {"workflow": "up", "runs": "TODAY+1..TODAY+10", "timeout": "1d"}
    many, few = (events_harness.start_run({"a": call(awaits=[window] * number)}) for number in (20, 2))
    assert "spread them over several tasks" in str(events_harness.get_task(many).message)
    assert events_harness.get_task(few).state == "deferred"


@pytest.mark.parametrize(("path", "status"), [("/callbacks/x", "404"), ("/signals", "422")])
def test_thousands_of_unknown_fields_get_a_short_answer(path: str, status: str) -> None:
    with pytest.raises(InvalidRequestError, match=f"^{status}") as refused:
        EventsHarness().client._send(HttpRequest("POST", path, body={f"field{n}": 0 for n in range(3_000)}))
    assert len(str(refused.value)) < 20_000


@pytest.mark.parametrize("port", [65_536, 10**30])
def test_an_impossible_port_is_refused_before_a_socket_breaks_at_it(port: int) -> None:
    with pytest.raises(TaskFailedError, match="impossible port"):
        asyncio.run(RestrictedHttpClient(["127.0.0.1"]).request("GET", f"http://127.0.0.1:{port}/"))
