"""One broken URL opens the circuit breaker of its host, but other sensors for that host keep working."""

from __future__ import annotations

from tests.support.events_harness import EventsHarness
from tests.support.scheduler_harness import call


def start_sensors(events_harness: EventsHarness, *paths: str, faults: int = 0) -> None:
    for path in paths:
        events_harness.start_run({"a": call(awaits={"http": f"https://podaac/{path}", "every": 1})})
    for _ in range(faults):
        events_harness.answer_sensor_checks("down")
        events_harness.advance_and_settle()


def test_open_circuit_allows_check_of_sensor_without_failures() -> None:
    start_sensors(events_harness := EventsHarness(), "broken", faults=5)
    start_sensors(events_harness, "sound")
    assert [result.location for result in events_harness.answer_sensor_checks("present")] == ["https://podaac/sound"]


def test_every_sensor_is_eventually_probed_while_circuit_is_open() -> None:
    start_sensors(events_harness := EventsHarness(), "broken", "fixed", faults=3)
    assert not events_harness.answer_sensor_checks("down")
    events_harness.advance_and_settle(minutes=5)
    assert len(events_harness.answer_sensor_checks("down")) == 2


def test_manually_opened_circuit_blocks_all_sensors() -> None:
    (events_harness := EventsHarness()).client.pause("circuit/host:podaac")
    start_sensors(events_harness, "sound")
    assert not events_harness.answer_sensor_checks("present")
