"""Tests that task names may contain dots, so that a parameter sweep can name its tasks after floats."""

from __future__ import annotations

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, finish_call, submit_run


def test_task_named_after_a_float_runs_and_can_be_referenced(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    report = {"function": "demo.report", "args": {"loss": "{{ tasks['lr-0.1'].output }}"}}
    submit_run(harness, {"lr-0.1": {"call": {"function": "demo.train"}}, "report": {"call": report}})

    finish_call(harness, call_worker, "lr-0.1", output=0.25)

    assert harness.last_dispatch("report").body["args"] == {"loss": 0.25}
