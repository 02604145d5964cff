"""Tests for jobs that save a checkpoint and ask for another attempt."""

from __future__ import annotations

from tests.support.scheduler_harness import SchedulerHarness, make_job_worker
from warrener.core.errors import FailureCause
from warrener.messages.reports import AttemptOutcome
from warrener.model.task_states import TaskState


def test_job_that_exits_with_checkpoint_code_continues_without_failing(harness: SchedulerHarness) -> None:
    worker = make_job_worker("job-a")
    harness.add_workers(worker)
    run, grant = harness.start_job(worker, checkpoint={"exit": 85})
    harness.deliver(worker.report(grant, AttemptOutcome.FAILED, cause=FailureCause.EXIT, exit_code=85))
    assert (harness.get_states(run), harness.get_task(run).tries) == ({"a": TaskState.WAITING}, 0)
    harness.advance(seconds=2)
    assert harness.get_states(run) == {"a": TaskState.DISPATCHED}
