"""Tests that tasks which share a wait behave as if each had its own."""

from __future__ import annotations

import itertools
from random import Random
from typing import Any

import pytest

from tests.support.events_harness import EventsHarness
from tests.support.sampling import case_count
from tests.support.scheduler_harness import call, run_sync
from warrener.messages.control import SchedulerWakeupMessage
from warrener.model.ids import RunId
from warrener_services.scheduler.events import wait_changes

NAMES = "abcdef"
CONDITIONS: list[Any] = [
    {"dataset": "d"},
    {"event": "x", "lookback": 0},
    {"event": "x", "first": 2, "timeout": "100s"},
    [{"dataset": "d"}, {"event": "y", "match": "event > 3"}],
]


def start_waiters(harness: EventsHarness, number: int) -> RunId:
    return harness.start_run({f"t{n}": call("absent.f", awaits={"dataset": "d"}) for n in range(number)})


def count_ready(harness: EventsHarness, run: RunId) -> int:
    return sum(state == "ready" for state in harness.get_states(run).values())


def play(seed: int) -> list[Any]:
    """Apply random events and commands to a run, and return what its user sees after each."""
    rng, harness, seen = Random(seed), EventsHarness(), list[Any]()
    conditions = rng.sample(CONDITIONS, 2)
    tasks = {name: call(awaits=rng.choice(conditions), args={"got": "{{ awaited }}"}, needs=["up"]) for name in NAMES}
    run = harness.start_run({**tasks, "up": call()})
    harness.finish_attempts()
    for step in range(14):
        match rng.choice(["signal", "signal", "announce", "task", "task", "run", "finish", "crash", "time"]):
            case "signal":
                harness.client.signal(rng.choice("xy"), step)
            case "announce":
                harness.client.announce("d")
            case "task" | "run" if harness.get_run(run).is_finished:
                run = harness.rerun(run, rng.choice([*NAMES, "up"]))
            case "task":
                harness.send_command(run, "skip", tasks=[rng.choice([*NAMES, "up"])])
            case "run":
                harness.send_command(run, rng.choice(["pause", "resume", "cancel"]))
            case "finish":
                harness.finish_attempts()
            case "crash":
                harness.crash()
            case _:
                harness.advance_and_settle(seconds=55)
        if rng.random() < 0.4:  # The next step may then find wakeups that have not been applied yet.
            run_sync(harness.event_processor.step())
            continue
        harness.advance_and_settle()
        states = harness.get_states(run)
        seen += [states, sorted(harness.list_alerts("processing-error"))]
        seen += [harness.explain(run, name) for name in NAMES if states[name] in ("deferred", "succeeded", "failed")]
    harness.send_command(run, "cancel")
    harness.check_invariants()
    assert harness.transact(lambda tx: [*tx.events.interests.find(1), *tx.events.waits.find(1, is_open=True)]) == []
    return [*seen, sorted((dispatch.task_name, str(dispatch.body)) for dispatch in harness.dispatches)]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(case_count(10)))
def test_sharing_is_invisible(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    shared = play(seed)
    monkeypatch.setattr(wait_changes, "_MAX_TASKS_PER_WAIT", 1)
    assert shared == play(seed)


def test_one_wakeup_serves_all_tasks_of_a_run(events_harness: EventsHarness) -> None:
    runs = [start_waiters(events_harness, 30) for _ in range(2)]
    events_harness.client.announce("d")
    run_sync(events_harness.event_processor.step())
    assert events_harness.transact(lambda tx: tx.events.wakeups.count(99)) == len(runs)
    events_harness.settle()
    assert [count_ready(events_harness, run) for run in runs] == [30, 30]


@pytest.mark.slow
def test_partly_applied_wakeup_survives_crashes() -> None:
    readings, step_s = itertools.count(), 0.0
    harness = EventsHarness(cpu_clock=lambda: next(readings) * step_s)
    run, counts = start_waiters(harness, 30), list[int]()
    harness.client.announce("d")
    run_sync(harness.event_processor.step())
    step_s = 0.004
    for _ in range(12):
        harness.crash()
        harness.deliver(SchedulerWakeupMessage(shards=[*harness.epochs], event_processor=True))
        counts.append(count_ready(harness, run))
    assert 0 < counts[0] < counts[-1] == 30
    assert harness.transact(lambda tx: tx.events.wakeups.count(1)) == 0
