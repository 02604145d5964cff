"""Tests for the `site` fields of workflows and tasks."""

from __future__ import annotations

from typing import Any

import pytest

from warrener.formats.validation_messages import ValidationProblem
from warrener.scheduling.limits import LimitUse
from warrener.scheduling.scheduling_key import SchedulingKey
from warrener.workflows.spec.workflow import parse_workflow_spec

STAGE = {"stage": [{"from": "x", "to": "file:/y"}]}
JOB = {"argv": ["x"]}


def test_run_site_applies_to_all_tasks_that_share_run_directory() -> None:
    tasks = {
        "a": JOB | {"limits": "l"}, "b": JOB | {"site": "west"}, "c": STAGE | {"site": "east"},
        "d": {"argv": ["x"], "target": "hpc"}, "e": {"call": {"function": "app.f"}},
    }  # fmt: skip
    written = parse_workflow_spec({"workflow": "w", "tasks": tasks}, [])
    assert written is not None
    assert [task.scheduling_key for task in written.tasks] == [
        SchedulingKey("job", (LimitUse("l", 1),), "east"),
        SchedulingKey("job", site="west"),
        SchedulingKey("stage", site="east"),
        SchedulingKey("job.hpc"),
        SchedulingKey("call.app"),
    ]


@pytest.mark.parametrize(("top", "tasks", "description"), [
    ({"site": "east"}, {"a": STAGE | {"site": "west"}}, "staging must run at site east"),
    ({}, {"a": {"call": {"function": "app.f"}, "site": "west"}}, "allowed only for jobs, stage"),
    ({}, {"a": JOB | {"site": "l@job"}}, "expected the name of a site"),
    ({"site": ["a"]}, {"a": JOB}, "expected the name of a site"),
    ({"defaults": {"site": "east"}}, {"a": JOB}, "at the top"),
])  # fmt: skip
def test_invalid_site_assignment_is_rejected(top: dict[str, Any], tasks: dict[str, Any], description: str) -> None:
    problems: list[ValidationProblem] = []
    parse_workflow_spec({"workflow": "w", **top, "tasks": tasks}, problems)
    assert [description in problem.message for problem in problems] == [True]
