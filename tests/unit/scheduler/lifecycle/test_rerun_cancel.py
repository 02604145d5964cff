"""Tests that `rerun --cancel` stops tasks and reruns them without the run finishing in between."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.events_harness import EventsHarness
from tests.support.scheduler_harness import call, job, make_job_worker
from warrener.core.ids import RunId
from warrener.core.task_states import TaskState
from warrener.messages.reports import AttemptOutcome

TOP = {"concurrency": {"key": "k"}, "notify": {"on": ["ended"]}}


class StoppableRun:
    """A run whose jobs `a` and `b` are running on a worker that stops one each time `stop_next` is called."""

    def __init__(self, tasks: dict[str, Any], top: dict[str, Any]) -> None:
        self.harness, self.worker = EventsHarness(), make_job_worker("worker", slots=9)
        self.harness.add_workers(self.worker)
        self.outer = self.harness.start_run(tasks, top=top)
        self.grants = [self.harness.grant(self.worker, dispatch) for dispatch in self.harness.list_in_flight()]
        self.run: RunId = self.grants[0].run

    def stop_next(self) -> None:
        self.harness.deliver(self.worker.report(self.grants.pop(0), AttemptOutcome.FAILED, cause="cancelled"))
        self.harness.advance_and_settle(seconds=2)
        self.harness.check_invariants()

    def active(self) -> list[str]:
        return sorted(dispatch.task_name for dispatch in self.harness.list_in_flight())


@pytest.mark.sampled
@pytest.mark.parametrize("crashes", [False, True])
@pytest.mark.parametrize("shape", ["plain", "teardown"])
def test_run_never_appears_finished_while_its_tasks_stop(shape: str, crashes: bool) -> None:
    tasks, top = {"a": job(), "b": job()}, dict[str, Any](TOP)
    if shape == "teardown":
        tasks |= {"last": call()}
        top["finally"] = ["last"]
    case = StoppableRun(tasks, top)
    events_harness = case.harness
    waiting = events_harness.start_run({"other": call()}, top=TOP)
    events_harness.send_command(case.run, "rerun", tasks=["a", "b"], cancel=True)
    for _ in range(2):
        if crashes:
            events_harness.crash()
        case.stop_next()
    assert sorted(dispatch.task_name for dispatch in events_harness.dispatches) == ["a", "a", "b", "b"]
    assert {*events_harness.list_published_states(case.run), *events_harness.list_published_states(case.outer)} == {
        "running"
    }
    assert (events_harness.get_run(waiting).state, events_harness.list_alerts("run-ended")) == ("accepted", [])
    for _ in range(3):
        events_harness.finish_attempts(case.run)
    assert events_harness.get_run(case.outer).state == "succeeded"


def test_cancel_supersedes_rerun_that_waits_for_tasks_to_stop() -> None:
    tasks = {"a": job(), "b": job(), "last": call()}
    case = StoppableRun(tasks, {"finally": ["last"]})
    events_harness = case.harness
    events_harness.send_command(case.run, "rerun", tasks=["a", "b"], cancel=True)
    case.stop_next()
    events_harness.send_command(case.run, "cancel")
    assert events_harness.get_run(case.run).state == "cancelling"
    case.stop_next()
    assert case.active() == ["last"]
    events_harness.finish_attempts()
    assert (events_harness.get_run(case.run).state, events_harness.get_states(case.run)["a"]) == (
        "cancelled",
        TaskState.CANCELLED,
    )
