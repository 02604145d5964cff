"""Small inputs that cost much: each once held the dispatcher, a tick or the gateway for seconds."""

from __future__ import annotations

import asyncio
import json
from typing import Any

import pytest

from tests.support.events_harness import Mill
from tests.support.scheduler_harness import at_once, call
from warrener.client.requests import Ask
from warrener.core.errors import Refused, TaskFailed
from warrener.transfers.http import GuardedHttp
from warrener_services.gateway.events import ingestion

DAYS = "'2026-01-01' | back_to('2024-01-01', {'every': 1, 'unit': 'days', 'anchor': '2000-01-01'}) | length > 0"


def with_source(**rule: Any) -> Mill:
    mill = Mill()
    mill.client.apply_sources({"sources": {"s": {"map": {"signal": "x"}, **rule}}})
    return mill


def left_by_one_turn(mill: Mill, event: Any, number: int) -> int:
    mill.client.ingest("s", [json.dumps(event)] * number)
    at_once(mill.dispatcher.step())
    return mill.client.consumers("source")[0].behind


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
    mill = with_source(map={"announce": {"dataset": "a", "uri": "é" * 1_900}})
    for n in range(20):
        mill.client.subscribe(f"s{n}")
    assert 0 < left_by_one_turn(mill, 1, 100) < 100


def test_a_batch_of_costly_events_closes_while_one_turn_can_read_it() -> None:
    mill = with_source(filter=DAYS, batch={"max": 1_000})
    left_by_one_turn(mill, 1, 100)
    assert mill.client.consumers("source")[0].counts.get("taken", 0) > 1


def test_of_a_huge_event_from_the_broker_only_the_beginning_is_kept() -> None:
    mill = with_source(max_bytes=256 * 1024)
    asyncio.run(
        ingestion.store(mill.gateway, "s", [ingestion.RawEvent(b"1" + b" " * 2**21, None, {})], may_refuse=False)
    )
    mill.later()
    (dead,) = mill.client.uptakes("source", "s", limit=1)
    assert (dead.outcome, len(dead.event)) == ("dead", 256 * 1024)
    assert "2,097,153 bytes" in dead.detail


def test_a_wait_gathers_no_more_events_than_its_task_could_get() -> None:
    mill = with_source()
    run = mill.begin({"a": call(awaits={"event": "x", "first": 100})})
    mill.client.ingest("s", [json.dumps("x" * 60_000)] * 10)
    mill.later()
    assert "await fewer, or shorter ones" in str(mill.task(run).message)


def test_a_wide_template_is_not_computed_for_each_day_of_a_long_window() -> None:
    mill, paths = Mill(), ("a/{{ [" + "1+1," * 480 + "] | length }}", "a/{{ day | date('%Y/%j') }}")
    wide, plain = (mill.begin({"a": call(awaits={"dataset": one, "days": "TODAY-1999..TODAY"})}) for one in paths)
    assert "write a shorter template" in str(mill.task(wide).message)
    assert mill.task(plain).state == "deferred"


def test_many_long_windows_over_many_cron_lines_are_refused() -> None:
    mill = Mill()
    mill.put_up("up", schedule={"cron": [f"{n} 3 * * *" for n in range(20)]})
    window = {"workflow": "up", "runs": "TODAY+1..TODAY+10", "timeout": "1d"}
    many, few = (mill.begin({"a": call(awaits=[window] * number)}) for number in (20, 2))
    assert "spread them over several tasks" in str(mill.task(many).message)
    assert mill.task(few).state == "deferred"


@pytest.mark.parametrize(("path", "status"), [("/callbacks/x", "404"), ("/signals", "422")])
def test_thousands_of_unknown_fields_get_a_short_answer(path: str, status: str) -> None:
    with pytest.raises(Refused, match=f"^{status}") as refused:
        Mill().client._ask(Ask("POST", path, body={f"field{n}": 0 for n in range(3_000)}))
    assert len(str(refused.value)) < 20_000


@pytest.mark.parametrize("port", [65_536, 10**30])
def test_an_impossible_port_is_refused_before_a_socket_breaks_at_it(port: int) -> None:
    with pytest.raises(TaskFailed, match="impossible port"):
        asyncio.run(GuardedHttp(["127.0.0.1"]).request("GET", f"http://127.0.0.1:{port}/"))
