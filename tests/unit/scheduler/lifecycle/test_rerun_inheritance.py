"""Tests of what a task that runs again keeps from earlier runs: its checkpoint, its approval and its awaited events.

It keeps them only if it continues unchanged work. In all other cases it starts over.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from tests.support import scheduler_harness
from tests.support.events_harness import EventsHarness
from tests.support.run_driver import RunDriver
from tests.support.scheduler_harness import call, job
from warrener.messages.file_requests import (
    InputQuery,
)
from warrener.model.ids import TaskRef
from warrener.model.task_kinds import TaskKind

pytestmark = pytest.mark.expensive

CHECKPOINT = {"checkpoint": {"signal": "USR1"}}


def repeat_source_alone_then_rerun(driver: RunDriver) -> None:
    driver.rerun("source", only=True)
    driver.finish()
    driver.rerun()


def cancel_unstarted_run_then_rerun(driver: RunDriver) -> None:
    driver.run = driver.harness.request_rerun(driver.run)
    driver.cancel()
    driver.rerun()


COMMANDS: dict[str, Callable[[RunDriver], None]] = {
    "rerun": lambda driver: driver.rerun(),
    "rerun, cancel, rerun": cancel_unstarted_run_then_rerun,
    "--from source": lambda driver: driver.rerun("source"),
    "--from work": lambda driver: driver.rerun("work"),
    "--only work": lambda driver: driver.rerun("work", only=True),
    "--only source, rerun": repeat_source_alone_then_rerun,
}
"""The commands that run the failed task `work` again."""
CONTINUES = [(command, command.startswith("rerun")) for command in COMMANDS]
"""Each command, with whether the task continues its earlier work."""


def run_again(driver: RunDriver, command: str) -> None:
    COMMANDS[command](driver)
    if "source" in driver.running:
        driver.succeed("source")


@pytest.mark.parametrize(("command", "continues"), CONTINUES)
def test_checkpoint_is_used_only_to_continue_the_same_work(command: str, continues: bool) -> None:
    work = job(needs=["source"], retries={"count": 1, "delay": "1s"}, **CHECKPOINT)
    driver = RunDriver({"source": job(), "work": work}, kind=TaskKind.JOB)
    first = driver.run
    driver.succeed("source")
    for _ in range(2):
        driver.fail("work")
        driver.settle(seconds=2)
    run_again(driver, command)
    driver.harness.crash()
    owner = TaskRef(first if continues else driver.run, 1)
    for _ in range(2):
        assert driver.get_dispatch("work").checkpoint_ref == owner
        driver.fail("work")
        driver.settle(seconds=2)
    driver.rerun()
    assert driver.get_dispatch("work").checkpoint_ref == owner


@pytest.mark.parametrize(("command", "continues"), CONTINUES)
def test_map_keeps_its_items_and_their_checkpoints_only_to_continue(command: str, continues: bool) -> None:
    driver = RunDriver(
        {"source": job(), "work": job(needs=["source"], for_each=[0, 1], **CHECKPOINT)}, kind=TaskKind.JOB
    )
    first = driver.run
    driver.succeed("source", "work[0]")
    driver.fail("work[1]")
    run_again(driver, command)
    owners = {name: driver.get_dispatch(name).checkpoint_ref.run for name in driver.running}
    assert owners == ({"work[1]": first} if continues else {"work[0]": driver.run, "work[1]": driver.run})


@pytest.mark.parametrize(
    ("fields", "top"), [({}, {"finally": ["work"]}), ({"needs": [{"task": "source", "on": "done"}]}, {})]
)
def test_checkpoint_is_not_used_after_an_upstream_task_has_run_again(fields: Any, top: Any) -> None:
    driver = RunDriver({"source": job(), "work": job(**CHECKPOINT, **fields)}, kind=TaskKind.JOB, **top)
    driver.fail("source")
    driver.fail("work")
    driver.rerun()
    driver.succeed("source")
    assert driver.get_dispatch("work").checkpoint_ref == TaskRef(driver.run, 1)


@pytest.mark.parametrize(("command", "continues"), CONTINUES)
@pytest.mark.parametrize(("fields", "name"), [({}, "work"), ({"for_each": [0]}, "work[0]")])
def test_approval_holds_only_to_continue_the_same_work(fields: Any, name: str, command: str, continues: bool) -> None:
    driver = RunDriver({"source": call(), "work": call(needs=["source"], approve=True, **fields)})
    driver.succeed("source")
    driver.command("approve", tasks=["work"])
    driver.fail(name)
    run_again(driver, command)
    assert driver.running == [name] * continues
    driver.command("approve", tasks=["work"])
    assert driver.finish() == [name]


def edit_script(driver: RunDriver, monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the worker report that a file has changed now."""
    edited_s = driver.harness.now.timestamp()

    def answer(query: InputQuery) -> dict[str, Any]:
        return {"n": query.n, "change": "ship.sh changed" if getattr(query, "time_s", 0) < edited_s else ""}

    monkeypatch.setattr(scheduler_harness, "_answer_query", answer)
    driver.settle()


@pytest.mark.parametrize(("fields", "names"), [({}, ["ship"]), ({"for_each": [0, 1]}, ["ship[0]", "ship[1]"])])
def test_approval_does_not_cover_a_changed_file(fields: Any, names: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    driver = RunDriver({"ship": job(approve=True, **fields)}, kind=TaskKind.JOB)

    def fail_and_rerun() -> None:
        for name in names:
            driver.fail(name)
        driver.rerun()

    driver.command("approve", tasks=["ship"])
    fail_and_rerun()
    assert driver.running == names
    edit_script(driver, monkeypatch)
    fail_and_rerun()
    assert driver.running == []
    driver.cancel()
    driver.rerun()
    driver.harness.crash()
    driver.settle()
    assert driver.running == []
    driver.command("approve", tasks=["ship"])
    fail_and_rerun()
    assert driver.finish() == names


@pytest.mark.parametrize("action", ["cancel", "reject"])
def test_task_that_was_not_approved_asks_again(action: Any) -> None:
    driver = RunDriver({"ship": call(approve=True)})
    driver.command(action, tasks=["ship"])
    driver.rerun()
    assert driver.harness.get_states(driver.run) == {"ship": "deferred"}


@pytest.mark.parametrize("gate", [{}, {"for_each": [0]}])
def test_succeeded_task_needs_no_second_approval(gate: Any) -> None:
    driver = RunDriver({"ship": call(approve=True, **gate), "verify": call(needs=["ship"])})
    driver.command("approve", tasks=["ship"])
    driver.succeed(*driver.running)
    driver.fail("verify")
    driver.rerun()
    assert driver.running == ["verify"]


@pytest.mark.parametrize(("command", "continues"), CONTINUES)
def test_delay_applies_again_unless_the_same_work_continues(command: str, continues: bool) -> None:
    driver = RunDriver({"source": call(), "work": call(needs=["source"], delay="10s")})
    driver.succeed("source")
    driver.settle(seconds=10)
    driver.fail("work")
    run_again(driver, command)
    assert driver.running == ["work"] * continues
    assert driver.finish() == ["work"]


def test_failed_task_keeps_the_event_that_it_has_awaited(events_harness: EventsHarness) -> None:
    run = events_harness.start_run({"a": call(awaits={"event": "x", "lookback": 0}, args={"got": "{{ awaited }}"})})
    events_harness.client.signal("x", 1)
    events_harness.advance_and_settle()
    (first,) = events_harness.list_in_flight()
    events_harness.finish_attempts(cause="error")
    events_harness.advance_and_settle()
    events_harness.rerun(run)
    (second,) = events_harness.list_in_flight()
    assert second.body == first.body


def test_succeeded_task_does_not_wait_again_unless_it_is_named(events_harness: EventsHarness) -> None:
    run = events_harness.start_run({"a": call(awaits={"event": "x", "lookback": 0}), "b": call(needs=["a"])})
    events_harness.client.signal("x", 1)
    events_harness.advance_and_settle()
    events_harness.finish_attempts()
    events_harness.finish_attempts(cause="error")
    events_harness.advance_and_settle()
    assert events_harness.get_states(events_harness.rerun(run)) == {"a": "succeeded", "b": "dispatched"}
    events_harness.finish_attempts()
    assert events_harness.get_states(events_harness.rerun(run, "a")) == {"a": "deferred", "b": "waiting"}


@pytest.mark.parametrize(("named", "count"), [([], 1), (["a"], 2)])
def test_data_set_is_announced_again_only_if_its_producer_runs_again(
    events_harness: EventsHarness, named: list[str], count: int
) -> None:
    events_harness.deploy_workflow("reader", on={"datasets": ["d"]})
    run = events_harness.start_run({"a": call(produces="d"), "b": call(needs=["a"])})
    events_harness.finish_attempts(run)
    events_harness.finish_attempts(run, cause="error")
    events_harness.advance_and_settle()
    events_harness.finish_attempts(events_harness.rerun(run, *named))
    events_harness.advance_and_settle(seconds=2)
    assert len(events_harness.list_runs_of("reader")) == count


def test_failure_alert_stays_open_until_a_run_repeats_the_task() -> None:
    driver = RunDriver({"a": call(), "b": call()})
    first = driver.run
    driver.fail("a")
    driver.succeed("b")

    def list_alerts() -> list[tuple[str, bool]]:
        return [(alert.subject, alert.resolved) for alert in driver.harness.alerts if alert.kind == "task-failed"]

    driver.rerun("b")
    driver.finish()
    assert list_alerts() == [(f"{first}/a", False)]
    driver.rerun()
    assert list_alerts() == [(f"{first}/a", False), (f"{first}/a", True)]


@pytest.mark.parametrize("runs", [True, False])
def test_failure_alert_of_a_map_is_resolved_when_it_is_repeated_or_skipped(runs: bool) -> None:
    driver = RunDriver({"m": call(for_each=[0], when="params.runs")}, params={"runs": True})
    first = driver.run
    driver.fail("m[0]")
    driver.rerun(params={"runs": runs})
    driver.finish()
    alerts = [(alert.subject, alert.resolved) for alert in driver.harness.alerts if alert.kind == "task-failed"]
    assert alerts == [(f"{first}/m", False), (f"{first}/m", True)]
