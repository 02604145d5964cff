"""Tests that only a retry of unchanged work resumes. In all other cases a task that runs again starts over."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from tests.support.run_driver import RunDriver
from tests.support.scheduler_harness import call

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
    work: dict[str, Any] = call()
    if how == "join":
        work["needs"] = [{"task": "source", "on": "done"}]
    top = {"finally": ["work"]} if how == "finally" else {}
    driver = RunDriver({"source": call(), "work": work}, **top)
    driver.fail("source")
    driver.fail("work")
    driver.command("rerun")
    driver.succeed("source")
    assert driver.get_dispatch("work").first_attempt == 2


def test_delay_applies_again_after_rerun_of_upstream_task() -> None:
    driver = RunDriver({"ship": call(), "verify": call(needs=["ship"], delay="10s")})
    driver.finish()
    driver.command("rerun", tasks=["ship"])
    driver.succeed("ship")
    assert driver.running == []
    assert driver.finish() == ["verify"]
