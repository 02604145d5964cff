"""Tests that generated tasks, rescued tasks and staged files of an earlier execution do not change a run's result."""

from __future__ import annotations

import pytest

from tests.support.run_driver import RunDriver
from tests.support.scheduler_harness import call
from warrener.core.run_states import RunState
from warrener.core.task_kinds import TaskKind
from warrener.core.task_states import TaskState

STAGE = {"stage": [{"from": "file:///data/", "to": "in/"}]}


@pytest.mark.parametrize("on", ["done", "failed"])
def test_dependent_does_not_wait_for_generated_tasks_if_generator_fails_in_rerun(on: str) -> None:
    follower = call(needs=[{"task": "look", "on": on, "with_generated": True}])
    driver = RunDriver({"look": call(generates_tasks=True, allow_failure=True), "tell": follower})
    driver.succeed("look", output={"tasks": {"dig": call()}})
    driver.finish()
    driver.command("rerun", tasks=["look"])
    driver.harness.crash()
    driver.fail("look")
    assert driver.finish() == ["tell"]
    assert driver.state == RunState.SUCCEEDED


@pytest.mark.parametrize("join", ["any", "none_failed", "all_done"])
def test_generated_task_is_not_rerun_unless_generated_again(join: str) -> None:
    tasks = {"other": call(), "ask": call(), "look": call(generates_tasks=True, when="tasks.ask.output")}
    driver = RunDriver(tasks)
    driver.succeed("other", "ask", output=True)
    driver.succeed("look", output={"tasks": {"dig": call(needs=["other"], join=join)}})
    driver.finish()
    driver.command("rerun", tasks=["ask"])
    assert driver.running == ["ask"]
    driver.succeed("ask", output=False)
    assert driver.finish() == []
    assert driver.harness.get_states(driver.run)["dig"] is TaskState.SKIPPED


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


def test_outputs_of_task_that_is_not_generated_again_are_stale() -> None:
    merge = {"argv": ["true"], "needs": [{"task": "look", "with_generated": True}]}
    driver = RunDriver({"look": {"argv": ["true"], "generates_tasks": True}, "merge": merge}, kind=TaskKind.JOB)
    driver.succeed("look", output={"tasks": {"dig": {"argv": ["true"], "outputs": ["out/dig"], "cache": False}}})
    n = driver.get_dispatch("dig").n
    driver.finish()
    driver.command("rerun", tasks=["look"])
    driver.succeed("look", output={"tasks": {}})
    assert driver.get_dispatch("merge").stale_outputs == [(n, n, 1)]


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
