"""Added tasks, rescued tasks and staged files: what an earlier execution left must not change the result."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.run_driver import RunDriver
from tests.support.scheduler_harness import call, insert_run
from warrener.core.kinds import TaskKind
from warrener.core.run_states import RunState
from warrener.core.task_states import TaskState

STAGE = {"stage": [{"from": "file:///data/", "to": "in/"}]}


@pytest.mark.parametrize("on", ["done", "failed"])
def test_follower_does_not_wait_for_added_tasks_if_their_adder_fails_in_a_rerun(on: str) -> None:
    follower = call(needs=[{"task": "look", "on": on, "with_added": True}])
    driver = RunDriver({"look": call(adds=True, allow_failure=True), "tell": follower})
    driver.succeed("look", output={"tasks": {"dig": call()}})
    driver.finish()
    driver.command("rerun", tasks=["look"])
    driver.harness.crash()
    driver.fail("look")
    assert driver.finish() == ["tell"]
    assert driver.state == RunState.SUCCEEDED


@pytest.mark.parametrize("join", ["any", "none_failed", "all_done"])
def test_added_task_does_not_run_again_unless_it_is_added_again(join: str) -> None:
    tasks = {"other": call(), "ask": call(), "look": call(adds=True, when="tasks.ask.output")}
    driver = RunDriver(tasks)
    driver.succeed("other", "ask", output=True)
    driver.succeed("look", output={"tasks": {"dig": call(needs=["other"], join=join)}})
    driver.finish()
    driver.command("rerun", tasks=["ask"])
    assert driver.running == ["ask"]
    driver.succeed("ask", output=False)
    assert driver.finish() == []
    assert driver.harness.get_states(driver.run)["dig"] is TaskState.SKIPPED


def test_adder_that_finishes_during_a_cancel_adds_its_tasks_in_the_retry() -> None:
    driver = RunDriver({"look": call(adds=True), "other": call()})
    output, dispatch = {"tasks": {"dig": call()}}, driver.get_dispatch("look")
    driver.cancel()
    driver.harness.deliver(driver.worker.report(dispatch, output=output))
    driver.finish()
    driver.command("retry")
    driver.succeed("look", output=output)
    assert sorted(driver.finish()) == ["dig", "other"]


def test_adder_does_not_satisfy_the_join_of_an_added_task() -> None:
    driver = RunDriver({"look": call(adds=True)})
    added = {"a": call(), "b": call(), "first": call(needs=["a", "b"], join="any")}
    driver.succeed("look", output={"tasks": added})
    assert driver.running == ["a", "b"]
    driver.succeed("b")
    assert driver.running == ["a", "first"]


def test_outputs_of_a_task_that_is_not_added_again_are_stale() -> None:
    merge = {"job": {"argv": ["true"]}, "needs": [{"task": "look", "with_added": True}]}
    driver = RunDriver({"look": {"job": {"argv": ["true"]}, "adds": True}, "merge": merge}, kind=TaskKind.JOB)
    driver.succeed("look", output={"tasks": {"dig": {"job": {"argv": ["true"], "outputs": ["out/dig"]}}}})
    n = driver.get_dispatch("dig").n
    driver.finish()
    driver.command("rerun", tasks=["look"])
    driver.succeed("look", output={"tasks": {}})
    assert driver.get_dispatch("merge").stale_outputs == [(n, n, 1)]


def test_files_of_a_stage_task_that_is_skipped_in_a_rerun_are_stale() -> None:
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


def test_stage_task_is_told_its_iteration() -> None:
    driver = RunDriver({"get": STAGE | {"repeat": {"max": 2}}}, kind=TaskKind.STAGE)
    driver.succeed("get")
    assert driver.get_dispatch("get").iteration == 2


def rescued(done: dict[str, Any]) -> RunDriver:
    driver = RunDriver({"unrelated": call()})
    driver.finish()
    tasks = {"make": call(), "use": call(needs=["make"]), "drop": call(cleanup={"of": "make"}), "rest": call()}
    driver.run = insert_run(driver.harness, tasks, paused=True)
    driver.command("rescue", done=done)
    driver.settle()
    return driver


def test_rescued_task_is_cleaned_up() -> None:
    assert rescued({"make": 1}).finish() == ["rest", "use", "drop"]


def test_resource_is_created_again_if_its_cleanup_was_rescued() -> None:
    driver = rescued({"make": 1, "use": 1, "drop": 1})
    assert driver.finish() == ["rest"]
    driver.command("rerun", tasks=["use"])
    assert driver.finish() == ["make", "use", "drop"]
