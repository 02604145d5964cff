"""Tests for the scheduling policy file and its task classes."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest

from tests.support.scheduler_harness import job
from warrener.core.errors import InvalidWorkflowError
from warrener.scheduling.limits import LimitUse
from warrener.scheduling.scheduling_key import SchedulingKey
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.plan import RunAttributes, TaskPlan
from warrener.workflows.scheduling_policy import parse_scheduling_policy
from warrener_services.control_plane.configuration.active_policy import apply_task_classes

FILE = parse_scheduling_policy(
    {
        "classes": {
            "urgent": {"allow": ["ops"]},
            "default": {"max_priority": 6},
            "io": {"limits": {"name": "disk", "units": 2}},
        },
        "rules": [
            {"when": "owner == 'bot'", "task_class": "urgent", "priority": 8},
            {"when": "project like 're-*'", "task_class": "batch"},
        ],
    }
)


def planned(fields: dict[str, Any], owner: str = "ada", **facts: Any) -> TaskPlan:
    plan = WorkflowDefinition.parse({"workflow": "w", "tasks": {"a": job(**fields)}}).plan(
        {}, run=RunAttributes("r", owner, **facts)
    )
    return apply_task_classes(plan, FILE).tasks[0]


def test_class_fills_only_unset_fields() -> None:
    usual, own = (
        planned({"task_class": "batch"}),
        planned({"task_class": "batch", "priority": 4, "retries": 0, "start_timeout": 5}),
    )
    assert (usual.priority, usual.policy.retries.count, usual.policy.retries.delay) == (2, 3, timedelta(minutes=30))
    assert (own.priority, own.policy.retries.count, own.policy.start_timeout_s) == (4, 0, 5)
    assert planned({"task_class": "io", "limits": "tape"}).scheduling_key == SchedulingKey(
        "job", (LimitUse("disk", 2), LimitUse("tape", 1))
    )


def test_task_cannot_bypass_restrictions_of_its_class() -> None:
    assert planned({"task_class": "io", "limits": "disk"}).scheduling_key == SchedulingKey(
        "job", (LimitUse("disk", 2),)
    )
    with pytest.raises(InvalidWorkflowError, match="exceeds the maximum priority of the class batch: 6"):
        planned({"task_class": "batch", "priority": 9})
    file = parse_scheduling_policy({"classes": {"urgent": {"allow": []}, **{f"c{n}": {} for n in range(12)}}})
    tasks = {name: job(task_class=name) for name in file.classes}
    with pytest.raises(InvalidWorkflowError, match="may not use the class urgent"):
        apply_task_classes(
            WorkflowDefinition.parse({"workflow": "w", "tasks": tasks}).plan({}, run=RunAttributes("r", "eve")), file
        )


def test_submission_overrides_workflow_which_overrides_first_matching_rule() -> None:
    assert planned({}, "bot", project="re-1").priority == 8
    assert planned({}, project="re-1").policy.task_class == "batch"
    assert planned({"task_class": "io"}, "bot").policy.task_class == "io"
    assert planned({"task_class": "io"}, "ops", task_class="urgent").priority == 9


@pytest.mark.parametrize(
    ("fields", "description"),
    [
        ({"task_class": "urgent"}, "ada may not use"),
        ({"task_class": "bach"}, "did you mean 'batch'"),
        ({"priority": 7}, "maximum priority of the class default: 6"),
    ],
)
def test_forbidden_or_unknown_class_and_excess_priority_are_rejected(fields: dict[str, Any], description: str) -> None:
    with pytest.raises(InvalidWorkflowError, match=description):
        planned(fields)


@pytest.mark.parametrize(
    ("file", "description"),
    [
        ({"rules": [{"when": "ownr == 'a'", "priority": 1}]}, "did you mean 'owner'"),
        ({"rules": [{"when": "owner like '*'", "priority": 1}] * 2}, r"rules\[0\].when: the rule matches every run"),
        ({"rules": [{"when": "true", "task_class": "bach"}]}, "did you mean 'batch'"),
        ({"classes": {"a": {"reserve": {"jobs": 1}}}}, "classes.a.reserve: 'jobs' is not a task queue"),
        ({"classes": {"a": {"preemptible": True}}}, "unknown field 'preemptible'"),
        ({"shares": {"weights": {"ada": 0}}}, "shares.weights.ada"),
        ({"low_priority_share": "60%"}, "from 0% to 25%"),
    ],
)
def test_invalid_policy_is_rejected_with_location(file: dict[str, Any], description: str) -> None:
    with pytest.raises(InvalidWorkflowError, match=description):
        parse_scheduling_policy(file)
