"""Tests for which step of a job (`before`, the main command or `after`) determines its result."""

from __future__ import annotations

import pytest

from warrener.core.errors import FailureCause
from warrener.targets.base import JobFinished, JobStepResult
from warrener.workflows.spec.task_kinds import JobSpec
from warrener_services.job_submission.outcome import DecidingJobStep, select_deciding_step

LATE = "`after` ran longer than its timeout of 300 s and was stopped"


def evaluate_steps(*parts, always=False, sets_result=False):
    """Return the result of a job whose steps ended as given. Each step has an exit code or an error message."""
    after = {"argv": ["c"], "always": always, "sets_result": sets_result}
    spec = JobSpec.model_validate({"argv": ["b"], "before": {"argv": ["a"], "skip_exit": 5}, "after": after})
    ends = [JobStepResult(name, -15, end) if isinstance(end, str) else JobStepResult(name, end) for name, end in parts]
    result = next(end for end in reversed(ends) if end.part != "after")
    stopped = "timeout" if result.error == "timeout" else None
    error = result.error if result.error != "timeout" else None
    found = select_deciding_step(JobFinished(result.exit_code, 1.0, stopped, error, parts=ends), spec)
    return found.status.exit_code, found.status.stop_reason or found.status.error, found.cause, found.exit_summary


@pytest.mark.parametrize(
    ("parts", "how", "result"),
    [
        ([("before", 0), ("main", 0), ("after", 0)], {}, (0, None, None, "before exit 0, main exit 0, after exit 0")),
        ([("main", 3), ("after", 0)], {}, (3, None, None, "main exit 3, after exit 0")),
        ([("main", 3), ("after", 4)], {}, (3, None, None, "main exit 3, after exit 4")),
        ([("main", 0), ("after", 4)], {}, (4, None, FailureCause.AFTER, "main exit 0, after exit 4")),
        ([("main", 3), ("after", 0)], {"sets_result": True}, (0, None, None, "main exit 3, masked by after")),
        ([("main", -9), ("after", 4)], {"sets_result": True}, (4, None, None, "main exit 137, after exit 4")),
        (
            [("main", "timeout"), ("after", 0)],
            {"sets_result": True},
            (0, None, None, "main timed out, masked by after"),
        ),
        ([("main", "timeout"), ("after", 0)], {}, (-15, "timeout", None, "main timed out, after exit 0")),
        ([("main", 0), ("after", "timeout")], {}, (-15, LATE, FailureCause.AFTER, "main exit 0, after timed out")),
        ([("before", 4)], {}, (4, None, FailureCause.BEFORE, "before exit 4")),
        ([("before", 5)], {}, (0, None, None, "before exit 5: skipped")),
        ([("before", "none")], {}, (-15, "none", FailureCause.BEFORE, "before could not be started")),
        (
            [("before", 4), ("after", 0)],
            {"always": True},
            (4, None, FailureCause.BEFORE, "before exit 4, after exit 0"),
        ),
        (
            [("before", 4), ("after", 0)],
            {"always": True, "sets_result": True},
            (0, None, None, "before exit 4, masked by after"),
        ),
    ],
)
def test_one_step_determines_result_and_summary_lists_all_exits(parts, how, result):
    assert evaluate_steps(*parts, **how) == result


@pytest.mark.parametrize(
    "ended", [JobFinished(3, 1.0), JobFinished(-15, 1.0, "cancelled", parts=[JobStepResult("main", -15)])]
)
def test_single_command_or_stopped_job_keeps_its_own_status(ended):
    assert select_deciding_step(ended, JobSpec(argv=("a",))) == DecidingJobStep(ended)
