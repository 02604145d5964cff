"""Tests for parsing the resource requests of a job."""

from __future__ import annotations

import pytest

from warrener.core.errors import InvalidWorkflowError
from warrener.targets.base import JobResources
from warrener.workflows.loader import load_workflow
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.plan import RunAttributes, TaskPlan
from warrener.workflows.spec.task_kinds import ResourcesSpec


def task(resources, **fields):
    return {"workflow": "w", "tasks": {"t": {"job": {"argv": ["a"], "resources": resources}, **fields}}}


def planned(definition) -> TaskPlan:
    (one,) = WorkflowDefinition.parse(definition).plan({}, run=RunAttributes("0123456789abcdef", "me")).tasks
    return one


def problems(resources, **fields):
    with pytest.raises(InvalidWorkflowError) as wrong:
        WorkflowDefinition.parse(task(resources, **fields))
    return wrong.value.problems


def test_sizes_are_parsed_with_units():
    request = ResourcesSpec.model_validate({"cpus": 1.5, "memory": "4GiB", "gpus": 2, "disk": "10 GB"})
    assert request.to_resources() == JobResources(1.5, 4 * 1024**3, 2, 10 * 10**9)


@pytest.mark.parametrize(
    ("resources", "description"),
    [
        ({"memory": 4}, "memory: 4 bytes is too small; add a unit, as in 500MB or 4GiB"),
        ({"memory": "4"}, "memory: 4 bytes is too small; add a unit, as in 500MB or 4GiB"),
        ({"memory": "much"}, "memory: 'much' is not a valid size; write 500MB, 10GB, 2TB, or 10GiB"),
        ({"disk": "9999999TB"}, "disk: must be at most 1024 TiB"),
        ({"cpus": 0}, "cpus: must be at least 0.01, not 0"),
        ({"gpus": 1.5}, "gpus: expected a whole number, got the number 1.5"),
        ({"time": 30}, "time: 30 needs a unit"),
        ({"time": "30"}, "write 30m or 30s"),
        ({"mem_mb": 400}, "as in memory: 4GiB"),
        ({"slurm_partition": "long"}, "write options: {partition: NAME}"),
        ({"cpu": 1}, "cpu: unknown field 'cpu'; did you mean 'cpus'?"),
        ({"time": "{{ run.id }}"}, "time: this sets the task's timeout, which cannot be a template"),
        ("{{ run.id }}", "resources: expected a mapping such as {cpus: 4, memory: 8GiB}"),
    ],
)
def test_invalid_resource_error_suggests_fix(resources, description):
    (problem,) = problems(resources)
    assert description in problem


def test_default_time_needs_a_unit():
    with pytest.raises(InvalidWorkflowError, match="30 needs a unit"):
        WorkflowDefinition.parse({"defaults": {"resources": {"time": 30}}, **task({"cpus": 1})})


def test_values_may_be_templates():
    request = planned({"params": {"n": 2}, **task({"cpus": "{{ params.n * 2 }}", "memory": "{{ params.n }}GiB"})})
    assert request.spec["resources"] == {"cpus": 4.0, "memory": 2 * 1024**3}


def test_resources_time_sets_task_timeout():
    assert planned(task({"time": "2h"})).policy.timeout_s == 7200
    assert planned(task({"time": "2h"}, timeout="120m")).policy.timeout_s == 7200


def test_resources_time_overrides_default_timeout():
    assert planned({"defaults": {"timeout": "5m"}, **task({"time": "2h"})}).policy.timeout_s == 7200


def test_conflicting_time_and_timeout_are_rejected():
    assert problems({"time": "2h"}, timeout="3h") == (
        "tasks.t.job.resources.time: conflicts with the task's timeout, which means the same; set only one of the two",
    )


def test_task_spec_has_resources_without_time():
    assert planned(task({"memory": "1GiB", "time": "2h"})).spec["resources"] == {"memory": 1024**3}
    assert "resources" not in planned(task({"time": "2h"})).spec


@pytest.mark.parametrize(
    ("text", "minutes"),
    [('"01:00:00"', 60), ("12:00:00", 720), ("90:30", 90.5), ("2-00:00:00", 2880), ("1-2", 1560), ("1-0:30", 1470)],
)
def test_time_may_be_written_as_for_sbatch(text, minutes):
    workflow = load_workflow(f"workflow: w\ntasks: {{t: {{argv: [a], resources: {{time: {text} }} }} }}", "w.yaml")
    assert planned(workflow.definition).policy.timeout_s == minutes * 60
