"""Tests for the `max_parallel` that a submission sets for its run."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.run_driver import RunDriver

CALL = {"call": {"function": "demo.f"}}
FIVE = {f"t{n}": CALL for n in range(5)}
SHAPES: dict[str, dict[str, Any]] = {
    "tasks": FIVE,
    "map": {"m": {**CALL, "for_each": [1, 2, 3, 4, 5]}},
}


@pytest.mark.sampled
@pytest.mark.parametrize("shape", SHAPES)
@pytest.mark.parametrize("is_cancelled", [False, True])
def test_limit_covers_all_tasks_and_can_be_changed(shape: str, is_cancelled: bool) -> None:
    driver = RunDriver(SHAPES[shape], request={"max_parallel": 2})
    assert len(driver.running) == 2
    if is_cancelled:
        driver.cancel()
        driver.finish()
        driver.rerun(max_parallel=3)
    else:
        driver.command("throttle", max_parallel=3)
    assert len(driver.running) == 3
    driver.command("throttle", max_parallel=1)
    driver.succeed(*driver.running)
    assert len(driver.running) == 1
    driver.finish()
    assert driver.state == "succeeded"


@pytest.mark.parametrize(("own", "requested"), [(1, 3), (3, 1)])
def test_lower_of_workflow_limit_and_run_limit_applies(own: int, requested: int) -> None:
    assert len(RunDriver(FIVE, request={"max_parallel": requested}, max_parallel=own).running) == 1


def test_run_without_limit_cannot_be_throttled() -> None:
    driver = RunDriver(FIVE)
    driver.command("throttle", max_parallel=1)
    (entry,) = driver.harness.transact(lambda tx: tx.commands.list_audit_entries(driver.run))
    assert "submitted without `max_parallel`" in entry.problem
