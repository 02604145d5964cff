"""Small inputs that are expensive to process. Each once blocked the event processor, a tick or the gateway."""

from __future__ import annotations

import asyncio
import json
from typing import Any

import pytest

from tests.support.cpu_clock import create_counting_clock
from tests.support.events_harness import EventsHarness
from tests.support.scheduler_harness import call, run_sync
from warrener.client.requests import HttpRequest
from warrener.core.errors import InvalidRequestError, TaskFailedError
from warrener.files.transfers.http import RestrictedHttpClient
from warrener_services.control_plane.events.journal import EventJournal
from warrener_services.gateway.events import ingestion


def with_source(reading_s: float = 0, **rule: Any) -> EventsHarness:
    events_harness = EventsHarness(cpu_clock=create_counting_clock(reading_s))
    events_harness.client.apply({"sources": {"s": {"map": {"signal": "x"}, **rule}}})
    return events_harness


def count_left_after_one_step(events_harness: EventsHarness, event: Any, number: int) -> int:
    events_harness.client.ingest("s", [json.dumps(event)] * number)
    run_sync(events_harness.event_processor.step())
    return events_harness.client.get("sources")[0].lag


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rule", "event", "number"),
    [
        ({"filter": f"[{'event|string,' * 140}] == 1"}, {"a": [None] * 300}, 40),
        ({"map": {"run": "w", "params": {"a": "{{ [" + "event," * 1_000 + "] }}"}}}, [0] * 300, 12),
    ],
    ids=["filter", "params"],
)
def test_expensive_events_are_spread_over_several_steps(rule: dict[str, Any], event: Any, number: int) -> None:
    assert 0 < count_left_after_one_step(with_source(0.0005, **rule), event, number) < number
    assert count_left_after_one_step(with_source(0.0005), event, number) == 0


def test_announcements_to_many_subscribers_are_spread_over_several_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    events_harness = with_source(map={"announce": {"dataset": "a", "uri": "é" * 1_900}})
    for n in range(20):
        events_harness.client.apply({"subscriptions": {f"s{n}": {}}})
    append = EventJournal.append

    def append_slowly(journal: EventJournal, topic: str, key: str, body: str, **options: Any) -> int:
        journal.add_time(len(body) * 1e-7)
        return append(journal, topic, key, body, **options)

    monkeypatch.setattr(EventJournal, "append", append_slowly)
    assert 0 < count_left_after_one_step(events_harness, 1, 100) < 100


def test_oversized_broker_event_is_stored_truncated() -> None:
    events_harness = with_source(max_bytes=256 * 1024)
    asyncio.run(
        ingestion.store_events(
            events_harness.gateway,
            "default",
            "s",
            [ingestion.IncomingEvent(b"1" + b" " * 2**21, None, {})],
            enforce_size=False,
        )
    )
    events_harness.advance_and_settle()
    (dead,) = events_harness.client.list_history("source/s", limit=1)
    assert (dead.outcome, len(dead.event)) == ("dead", 256 * 1024)
    assert "2,097,153 bytes" in dead.detail


def test_wait_collects_no_more_events_than_task_can_receive() -> None:
    events_harness = with_source()
    run = events_harness.start_run({"a": call(awaits={"event": "x", "first": 100})})
    events_harness.client.ingest("s", [json.dumps("x" * 60_000)] * 10)
    events_harness.advance_and_settle()
    assert "await fewer or smaller ones" in str(events_harness.get_task(run).message)


def test_expensive_template_over_long_window_is_rejected() -> None:
    events_harness = EventsHarness(cpu_clock=create_counting_clock(0.0002))
    paths = ("a/{{ [" + "1==1," * 48 + "] | length }}", "a/{{ day | date('%Y/%j') }}")
    wide, plain = (
        events_harness.start_run({"a": call(awaits={"dataset": path, "days": "TODAY-1999..TODAY"})}, owner=owner)
        for owner, path in zip(("hostile", "other"), paths, strict=True)
    )
    assert "CPU time limit of 1 s" in str(events_harness.get_task(wide).message)
    assert events_harness.get_task(plain).state == "deferred"


def test_many_long_windows_over_many_cron_expressions_are_rejected() -> None:
    events_harness = EventsHarness()
    events_harness.deploy_workflow("up", schedule={"cron": [f"{n} 3 * * *" for n in range(20)]})
    window = {"workflow": "up", "runs": "TODAY+1..TODAY+10", "timeout": "1d"}
    many, few = (events_harness.start_run({"a": call(awaits=[window] * number)}) for number in (20, 2))
    assert "spread them over several tasks" in str(events_harness.get_task(many).message)
    assert events_harness.get_task(few).state == "deferred"


@pytest.mark.parametrize(("path", "status"), [("/callbacks/x", "404"), ("/signals", "422")])
def test_error_for_thousands_of_unknown_fields_is_short(path: str, status: str) -> None:
    with pytest.raises(InvalidRequestError, match=f"^{status}") as refused:
        EventsHarness().client._send(HttpRequest("POST", path, body={f"field{n}": 0 for n in range(3_000)}))
    assert len(str(refused.value)) < 20_000


@pytest.mark.parametrize("port", [65_536, 10**30])
def test_out_of_range_port_is_rejected_before_connecting(port: int) -> None:
    with pytest.raises(TaskFailedError, match="invalid port"):
        asyncio.run(RestrictedHttpClient(["127.0.0.1"]).request("GET", f"http://127.0.0.1:{port}/"))
