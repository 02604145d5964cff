"""Tests that generated tasks and staged files of an earlier execution do not change a run's result."""

from __future__ import annotations

from tests.support.run_driver import RunDriver
from tests.support.scheduler_harness import call
from warrener.core.task_kinds import TaskKind

STAGE = {"stage": [{"from": "file:///data/", "to": "in/"}]}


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


def test_files_of_stage_task_skipped_in_rerun_are_stale() -> None:
    tasks = {
        "ask": STAGE,
        "get": STAGE | {"when": "tasks.ask.output"},
        "put": STAGE | {"needs": ["get"], "join": "all_done"},
    }
    driver = RunDriver(tasks, kind=TaskKind.STAGE)
    driver.succeed("ask", output=True)
    driver.finish()
    driver.command("rerun", tasks=["ask"])
    driver.succeed("ask", output=False)
    assert driver.get_dispatch("put").stale_outputs == [(1, 1, 1)]


def test_stage_dispatch_includes_iteration_number() -> None:
    driver = RunDriver({"get": STAGE | {"repeat": {"max": 2}}}, kind=TaskKind.STAGE)
    driver.succeed("get")
    assert driver.get_dispatch("get").iteration == 2
