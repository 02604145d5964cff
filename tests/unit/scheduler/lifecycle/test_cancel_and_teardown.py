"""Tests that `finally` tasks run to completion once, unless an operator cancels the run twice."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.run_driver import RunDriver
from tests.support.scheduler_harness import call
from warrener.model.run_states import RunState
from warrener.model.task_states import TaskState

TEARDOWN_SHAPES = {
    "task": (call(), ["down"]),
    "map": (call(for_each={"over": [0, 1], "max_parallel": 1}), ["down[0]", "down[1]"]),
}
each_form = pytest.mark.parametrize("form", TEARDOWN_SHAPES)


def with_teardown(form: str) -> dict[str, Any]:
    """Return a workflow in which the task `down` is the teardown of the task `up`."""
    down = TEARDOWN_SHAPES[form][0]
    return {"tasks": {"up": call(), "down": down}, "finally": ["down"]}


@pytest.mark.sampled
@each_form
def test_teardown_survives_pause_automatic_cancels_and_one_operator_cancel(form: str) -> None:
    driver = RunDriver(**with_teardown(form))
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
    driver = RunDriver(**with_teardown(form))
    driver.succeed("up")
    driver.cancel()
    driver.harness.crash()
    driver.cancel()
    assert (driver.finish(), driver.state) == ([], RunState.CANCELLED)


def test_retry_resets_count_of_operator_cancels() -> None:
    driver = RunDriver(**with_teardown("task"))
    driver.cancel()
    driver.finish()
    driver.rerun()
    driver.succeed("up")
    driver.cancel()
    assert driver.finish() == ["down"]
