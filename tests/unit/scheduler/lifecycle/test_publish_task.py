"""When the scheduler runs the task that delivers a workflow's `publish` entries."""

from __future__ import annotations

from typing import Any

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, finish_call, submit_run
from warrener.model.ids import RunId
from warrener.model.task_kinds import PUBLISH_TASK_NAME, TaskKind
from warrener.model.task_states import TaskState


def write(path: str, **fields: Any) -> dict[str, Any]:
    return {"shell": "true", "outputs": [path], "cache": False, **fields}


def submit(harness: SchedulerHarness, tasks: dict[str, Any]) -> RunId:
    harness.add_workers(FakeWorker("stage-a", TaskKind.STAGE))
    return submit_run(harness, tasks, publish=["out/"], directory="/project")


def finish_job(harness: SchedulerHarness, worker: FakeWorker, name: str) -> None:
    harness.deliver(worker.report(harness.grant(worker, harness.last_dispatch(name))))


def test_nothing_is_published_if_a_producer_cannot_run(
    harness: SchedulerHarness, worker: FakeWorker, call_worker: FakeWorker
) -> None:
    run = submit(harness, {"a": write("out/a"), "check": call(), "b": write("out/b", needs=["check"])})
    finish_job(harness, worker, "a")
    finish_call(harness, call_worker, "check", code=1)
    assert harness.get_states(run)[PUBLISH_TASK_NAME] is TaskState.UPSTREAM_FAILED


def test_skipped_producer_does_not_hold_back_other_results(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run = submit(harness, {"a": write("out/a"), "b": write("out/b", when=False)})
    finish_job(harness, worker, "a")
    harness.advance(seconds=1)
    assert harness.get_states(run)[PUBLISH_TASK_NAME] is TaskState.DISPATCHED
    assert harness.last_dispatch(PUBLISH_TASK_NAME).body == {"publish": {"files": ["out"]}, "directory": "/project"}
