"""Tests that `finally` tasks run to completion once, unless an operator cancels the run twice."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.run_driver import RunDriver
from tests.support.scheduler_harness import call
from warrener.core.run_states import RunState
from warrener.core.task_states import TaskState

TWO_STEPS = {"tasks": {"drain": call(), "delete": call(needs=["drain"])}}
TEARDOWN_SHAPES = {
    "task": (call(), ["down"]),
    "map": (call(for_each={"over": [0, 1], "max_parallel": 1}), ["down[0]", "down[1]"]),
    "workflow": ({"workflow": "two-steps"}, ["drain", "delete"]),
    "map of workflows": ({"workflow": "two-steps", "for_each": [0]}, ["drain", "delete"]),
}
each_form = pytest.mark.parametrize("form", TEARDOWN_SHAPES)


def with_teardown(form: str) -> dict[str, Any]:
    """Return a workflow in which the task `down` is the teardown of the task `up`."""
    down = TEARDOWN_SHAPES[form][0]
    return {"tasks": {"up": call(), "down": down}, "finally": ["down"]}


@pytest.mark.sampled
@each_form
def test_teardown_survives_pause_automatic_cancels_and_one_operator_cancel(form: str) -> None:
    driver = RunDriver(**with_teardown(form), workflows={"two-steps": TWO_STEPS})
    driver.succeed("up")
    driver.command("pause")
    driver.command("cancel")
    driver.cancel()
    driver.command("cancel")
    assert driver.finish() == TEARDOWN_SHAPES[form][1]
    assert driver.harness.get_states(driver.run)["down"] is TaskState.SUCCEEDED


@pytest.mark.sampled
@each_form
def test_second_operator_cancel_stops_teardown(form: str) -> None:
    driver = RunDriver(**with_teardown(form), workflows={"two-steps": TWO_STEPS})
    driver.succeed("up")
    driver.cancel()
    driver.harness.crash()
    driver.cancel()
    assert (driver.finish(), driver.state) == ([], RunState.CANCELLED)


@pytest.mark.parametrize("form", ["map", "workflow"])
def test_rerun_with_cancel_waits_for_running_teardown_even_when_paused(form: str) -> None:
    driver = RunDriver(**with_teardown(form), workflows={"two-steps": TWO_STEPS})
    driver.succeed("up")
    driver.command("pause")
    driver.command("rerun", tasks=["up"], cancel=True)
    driver.command("resume")
    steps = TEARDOWN_SHAPES[form][1]
    assert (driver.finish(), driver.state) == ([*steps, "up", *steps], RunState.SUCCEEDED)


def test_retry_resets_count_of_operator_cancels() -> None:
    driver = RunDriver(**with_teardown("task"))
    driver.cancel()
    driver.finish()
    driver.command("rerun")
    driver.succeed("up")
    driver.cancel()
    assert driver.finish() == ["down"]


@pytest.mark.sampled
@pytest.mark.parametrize("has_started", [True, False])
@pytest.mark.parametrize("cause", ["timeout", "fail_fast", "timeout and cancel"])
def test_child_run_finishes_its_teardown_however_it_is_stopped(has_started: bool, cause: str) -> None:
    tasks = {"part": {"workflow": "inner", "timeout": "20s" if "timeout" in cause else "1h"}, "other": call()}
    workflows = {"inner": with_teardown("workflow"), "two-steps": TWO_STEPS}
    driver = RunDriver(tasks, workflows=workflows, on_failure="fail_fast")
    if has_started:
        driver.succeed("up")
    if cause == "fail_fast":
        driver.fail("other")
    else:
        driver.succeed("other")
    if "timeout" in cause:
        driver.settle(seconds=21)
    if "cancel" in cause:
        driver.cancel()
    assert driver.finish() == ["drain", "delete"]
    assert (driver.harness.get_states(driver.run)["part"] is TaskState.SUCCEEDED) == has_started


def test_pause_delays_teardown_of_stopped_child_run() -> None:
    tasks = {"part": {"workflow": "inner"}, "other": call()}
    driver = RunDriver(tasks, workflows={"inner": with_teardown("task")}, on_failure="fail_fast")
    driver.command("pause")
    driver.fail("other")
    driver.settle(seconds=6)
    assert driver.running == []
    driver.cancel()
    assert driver.finish() == ["down"]


def test_on_failure_stop_starts_nothing_new_in_child_run() -> None:
    tasks = {"part": {"workflow": "two-steps", "retries": 1}, "other": call()}
    driver = RunDriver(tasks, workflows={"two-steps": TWO_STEPS}, on_failure="stop")
    driver.fail("other")
    assert (driver.finish(), driver.state) == (["drain"], RunState.FAILED)
    driver.command("rerun")
    assert (driver.finish(), driver.state) == (["delete", "other"], RunState.SUCCEEDED)
