"""A job's timeout, batch options and resources can have templates, which are checked against its target."""

import pytest

from warrener.core.errors import InvalidWorkflowError, TaskFailedError
from warrener.formats.json_utils import Json
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.plan import RunAttributes, TaskPlan
from warrener.workflows.planning.unresolved_spec import resolve_spec
from warrener.workflows.targets_config import parse_targets_config
from warrener_services.control_plane.configuration.target_plans import apply_targets

TARGET = {"defaults": {"timeout": "5m"}, "max": {"timeout": "2h"}, "options": {"partition": ["short", "long"]}}
REQUESTS = {"timeout": "{{ item.time }}", "target_options": {"partition": "{{ item.queue }}"}}
MAP = {"for_each": [{"time": "1h", "queue": "short"}], "shell": "ls"}


def plan(task: dict[str, Json], **fields: Json) -> TaskPlan:
    definition = WorkflowDefinition.parse({"workflow": "w", "tasks": {"t": task}, **fields})
    config = parse_targets_config({"targets": {"local": TARGET}})
    return apply_targets(definition.plan({}, run=RunAttributes("0" * 16, "ada")), config).tasks[0]


@pytest.mark.parametrize(("own", "defaults"), [(REQUESTS, {}), ({}, REQUESTS)])
def test_each_item_has_its_own_requests(own: dict[str, Json], defaults: dict[str, Json]) -> None:
    task = plan(MAP | own, defaults=defaults)
    body = resolve_spec(task.spec, {}, {"item": {"time": "90m", "queue": "long"}})
    assert (body["timeout"], body["target_options"]) == (5400, {"partition": "long"})
    assert "target_options" not in resolve_spec(task.spec, {}, {"item": {"time": 60, "queue": None}})


def test_own_timeout_replaces_a_templated_default() -> None:
    task = plan({"shell": "ls", "timeout": "1m"}, params={"time": "1h"}, defaults={"timeout": "{{ params.time }}"})
    assert (task.policy.timeout_s, task.policy.has_templated_timeout) == (60, False)


@pytest.mark.parametrize(
    ("item", "expected"),
    [
        ({"time": "3h", "queue": "long"}, "timeout: 3h exceeds the time limit on local: 2h"),
        ({"time": "soon", "queue": "long"}, "timeout: "),
        ({"time": "1h", "queue": "gpu"}, "cannot use the partition 'gpu'; allowed values: short, long"),
        ({"time": "1h", "queue": "long\n#SBATCH --uid=0"}, "is not a valid partition"),
        ({"time": "1h", "queue": "{{ item }}"}, "is not a valid partition"),
    ],
)
def test_invalid_request_of_an_item_fails_it(item: dict[str, Json], expected: str) -> None:
    with pytest.raises(TaskFailedError, match=expected):
        resolve_spec(plan(MAP | REQUESTS).spec, {}, {"item": item})


@pytest.mark.parametrize(
    ("task", "expected"),
    [
        ({"shell": "ls", "timeout": "{{ 3 }}h"}, "3h exceeds the time limit"),
        ({"shell": "ls", "target_options": {"qos": "{{ 'high' }}"}}, "cannot set qos"),
        ({"shell": "ls", "timeout": "{{ inputs.size_mib }}m"}, "the task has no inputs"),
        ({"shell": "ls", "inputs": "a", "timeout": "{{ inputs.size_mb }}m"}, "only inputs.size_mib"),
        ({"shell": "echo {{ inputs.size_mib }}", "inputs": "a"}, "available only in resources, timeout"),
        ({"call": {"function": "app.f"}, "timeout": "{{ 1 }}m"}, "templates are allowed only in the fields of a job"),
    ],
)
def test_invalid_request_is_rejected_at_submission(task: dict[str, Json], expected: str) -> None:
    with pytest.raises(InvalidWorkflowError, match=expected):
        plan(task)
