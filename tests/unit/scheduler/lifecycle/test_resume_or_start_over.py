"""Tests that only a retry of unchanged work resumes. In all other cases a task that runs again starts over."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from tests.support.run_driver import RunDriver
from tests.support.scheduler_harness import call
from warrener.core.run_states import RunState

INNER = {"params": {"p": 0}, "tasks": {"load": call(), "check": call(needs=["load"])}}
PROGRESS = {"progress": {"fraction": 0.5, "message": "half"}}


def rerun_source_alone_then_retry(driver: RunDriver) -> None:
    driver.command("rerun", tasks=["source"], skip_downstream=True)
    driver.succeed("source")
    driver.command("rerun")


COMMANDS: dict[str, tuple[Callable[[RunDriver], None], bool]] = {
    "rerun": (lambda driver: driver.command("rerun"), True),
    "rerun --from source": (lambda driver: driver.command("rerun", tasks=["source"]), False),
    "rerun --from work": (lambda driver: driver.command("rerun", tasks=["work"]), False),
    "rerun --only work": (lambda driver: driver.command("rerun", tasks=["work"], skip_downstream=True), False),
    "rerun --only source, retry": (rerun_source_alone_then_retry, False),
}
"""The commands that run the failed task `work` again, each with whether the task is expected to resume."""


def run_again(driver: RunDriver, command: str) -> bool:
    send, resumes = COMMANDS[command]
    send(driver)
    if "source" in driver.running:
        driver.succeed("source")
    return resumes


@pytest.mark.sampled
@pytest.mark.parametrize("command", COMMANDS)
def test_child_run_is_resumed_only_by_retry(command: str) -> None:
    tasks = {"source": call(), "work": {"workflow": "inner", "needs": ["source"]}}
    driver = RunDriver(tasks, workflows={"inner": INNER})
    driver.succeed("source", "load")
    driver.fail("check")
    resumes = run_again(driver, command)
    assert (driver.finish(), driver.state) == (["check"] if resumes else ["load", "check"], RunState.SUCCEEDED)


@pytest.mark.sampled
@pytest.mark.parametrize("command", COMMANDS)
def test_checkpoint_and_progress_are_passed_only_to_retry(command: str) -> None:
    driver = RunDriver({"source": call(), "work": call(needs=["source"], retries={"count": 1, "delay": "1s"})})
    driver.succeed("source")
    driver.fail("work", **PROGRESS)
    driver.settle(seconds=2)
    assert (driver.get_dispatch("work").first_attempt, bool(driver.get_dispatch("work").progress)) == (1, True)
    driver.fail("work", **PROGRESS)
    resumes = run_again(driver, command)
    driver.harness.crash()
    dispatch = driver.get_dispatch("work")
    assert (dispatch.first_attempt, bool(dispatch.progress)) == ((1, True) if resumes else (3, False))
    driver.fail("work")
    driver.settle(seconds=2)
    assert (driver.get_dispatch("work").first_attempt, bool(driver.get_dispatch("work").progress)) == (
        dispatch.first_attempt,
        resumes,
    )


@pytest.mark.sampled
@pytest.mark.parametrize("command", ["rerun", "rerun --from source", "rerun --from work", "rerun --only work"])
def test_map_keeps_finished_items_only_on_retry(command: str) -> None:
    driver = RunDriver({"source": call(), "work": call(needs=["source"], for_each=[0, 1])})
    driver.succeed("source", "work[0]")
    driver.fail("work[1]")
    resumes = run_again(driver, command)
    dispatches = [driver.get_dispatch(name) for name in driver.running]
    expected = [("work[1]", True)] if resumes else [("work[0]", False), ("work[1]", False)]
    assert [(dispatch.task_name, dispatch.first_attempt < dispatch.attempt) for dispatch in dispatches] == expected


@pytest.mark.parametrize("how", ["finally", "join"])
def test_retry_does_not_resume_task_whose_upstream_task_runs_again(how: str) -> None:
    work: dict[str, Any] = {"workflow": "inner"}
    if how == "join":
        work["needs"] = [{"task": "source", "on": "done"}]
    top = {"finally": ["work"]} if how == "finally" else {}
    driver = RunDriver({"source": call(), "work": work}, workflows={"inner": INNER}, **top)
    driver.fail("source")
    driver.succeed("load")
    driver.fail("check")
    driver.command("rerun")
    assert driver.finish() == ["source", "load", "check"]


def test_each_loop_iteration_starts_over() -> None:
    driver = RunDriver({"work": call(repeat={"max": 3})})
    driver.succeed("work")
    assert driver.get_dispatch("work").first_attempt == 2
    driver.fail("work")
    driver.command("rerun")  # A retry returns to the first iteration.
    assert driver.get_dispatch("work").first_attempt == 3


def test_retry_of_loop_does_not_resume_child_run_of_later_iteration() -> None:
    driver = RunDriver({"work": {"workflow": "inner", "repeat": {"max": 2}}}, workflows={"inner": INNER})
    driver.succeed("load", "check", "load")
    driver.fail("check")
    driver.command("rerun")
    assert driver.finish() == ["load", "check"] * 2


@pytest.mark.parametrize("is_finished", [False, True])
def test_rerun_does_not_adopt_child_run_retried_by_operator(is_finished: bool) -> None:
    driver = RunDriver({"work": {"workflow": "inner"}}, workflows={"inner": INNER})
    driver.succeed("load")
    inner = driver.get_dispatch("check").run
    driver.fail("check")
    driver.command("rerun", inner)
    if is_finished:
        driver.succeed("check")
    driver.command("rerun", tasks=["work"])
    assert driver.finish() == ["load", "check"]


def test_delay_applies_again_after_rerun_of_upstream_task() -> None:
    driver = RunDriver({"ship": call(), "verify": call(needs=["ship"], delay="10s")})
    driver.finish()
    driver.command("rerun", tasks=["ship"])
    driver.succeed("ship")
    assert driver.running == []
    assert driver.finish() == ["verify"]
