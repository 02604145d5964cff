"""Tests for parsing the resource requests of a job."""

from __future__ import annotations

import pytest

from warrener.core.errors import InvalidWorkflowError
from warrener.targets.base import JobResources
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.plan import RunAttributes, TaskPlan
from warrener.workflows.spec.resources import ResourcesSpec


def task(resources, **fields):
    return {"workflow": "w", "tasks": {"t": {"argv": ["a"], "resources": resources, **fields}}}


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
        ({"time": 30}, "write timeout: 2h"),
        ({"mem_mb": 400}, "as in memory: 4GiB"),
        ({"slurm_partition": "long"}, "write target_options: {partition: NAME}"),
        ({"cpu": 1}, "cpu: unknown field 'cpu'; did you mean 'cpus'?"),
        ("{{ run.id }}", "resources: expected a mapping such as {cpus: 4, memory: 8GiB}"),
    ],
)
def test_invalid_resource_error_suggests_fix(resources, description):
    (problem,) = problems(resources)
    assert description in problem


def test_values_may_be_templates():
    request = planned({"params": {"n": 2}, **task({"cpus": "{{ params.n * 2 }}", "memory": "{{ params.n }}GiB"})})
    assert request.spec["resources"] == {"cpus": 4.0, "memory": 2 * 1024**3}
