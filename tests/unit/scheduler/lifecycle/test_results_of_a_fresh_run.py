"""Tests that generated tasks of an earlier execution do not change a run's result."""

from __future__ import annotations

from tests.support.run_driver import RunDriver
from tests.support.scheduler_harness import call


def test_generator_that_finishes_during_cancel_generates_its_tasks_on_retry() -> None:
    driver = RunDriver({"look": call(generates_tasks=True), "other": call()})
    output, dispatch = {"tasks": {"dig": call()}}, driver.get_dispatch("look")
    driver.cancel()
    driver.harness.deliver(driver.worker.report(dispatch, output=output))
    driver.finish()
    driver.command("rerun")
    driver.succeed("look", output=output)
    assert sorted(driver.finish()) == ["dig", "other"]


def test_generator_does_not_satisfy_join_of_generated_task() -> None:
    driver = RunDriver({"look": call(generates_tasks=True)})
    added = {"a": call(), "b": call(), "first": call(needs=["a", "b"], join="any")}
    driver.succeed("look", output={"tasks": added})
    assert driver.running == ["a", "b"]
    driver.succeed("b")
    assert driver.running == ["a", "first"]
