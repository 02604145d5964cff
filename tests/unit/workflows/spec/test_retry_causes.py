"""Tests for the failure causes that a `retries` policy may not list."""

from __future__ import annotations

import json

import pytest

from warrener.core.errors import InvalidWorkflowError
from warrener.workflows.planning.definition import WorkflowDefinition

WORKFLOW = {
    "workflow": "w",
    "defaults": {"retries": {"on": ["rejected"]}},
    "tasks": {"a": {"argv": ["true"], "retries": {"count": 1, "on": ["exit", "lost"]}}},
}


def test_unsupported_retry_cause_is_rejected_with_location_and_reason():
    with pytest.raises(InvalidWorkflowError) as caught:
        WorkflowDefinition.parse(WORKFLOW)
    template, lost = caught.value.problems
    assert template.startswith("defaults.retries.on[0]: 'rejected' is never retried")
    assert lost.startswith(
        "tasks.a.retries.on[1]: 'lost' is retried automatically and does not count against `retries`; remove it"
    )


def test_not_on_accepts_only_same_causes_as_on():
    retry = {"not_on": ["lost"]}
    with pytest.raises(InvalidWorkflowError, match=r"retries\.not_on\[0\]: 'lost' is retried automatically"):
        WorkflowDefinition.parse({"workflow": "w", "tasks": {"a": {"argv": ["true"], "retries": retry}}})


@pytest.mark.parametrize(
    "wrong", [{"retries": {"on": "lost"}}, {"retries": []}, {"retries": {"on": [["lost"]]}}, None, []]
)
def test_malformed_retry_raises_validation_error(wrong):
    with pytest.raises(InvalidWorkflowError):
        WorkflowDefinition.parse({"workflow": "w", "tasks": {"a": wrong}})


MORE_MEMORY = {"grow": {"memory": "2x"}}
MORE_TIME = {"grow": {"timeout": "2x"}}


def parse_with_retries(default, own, memory="1GiB"):
    task = {"shell": "true", "timeout": 60, "resources": {"memory": memory}, "retries": own}
    return WorkflowDefinition.parse({"workflow": "w", "defaults": {"retries": default}, "tasks": {"a": task}})


@pytest.mark.parametrize(
    ("default", "own", "location", "cause"),
    [
        (2, {"on": ["exit"], **MORE_MEMORY}, "tasks.a.retries.grow.memory", "oom"),
        (2, {"not_on": ["timeout"], **MORE_TIME}, "tasks.a.retries.grow.timeout", "timeout"),
        ({"on": ["exit"]}, MORE_MEMORY, "tasks.a.retries.grow.memory", "oom"),
        ({"on": ["exit"], **MORE_MEMORY}, 2, "tasks.a.retries.grow.memory", "oom"),
        (MORE_MEMORY, {"not_on": ["oom"]}, "tasks.a.retries.grow.memory", "oom"),
    ],
)
def test_adjustment_for_a_cause_that_is_not_retried_is_rejected(default, own, location, cause):
    with pytest.raises(InvalidWorkflowError) as caught:
        parse_with_retries(default, own)
    (problem,) = caught.value.problems
    assert problem.startswith(location)
    assert f"has no effect, because '{cause}' is not retried; add '{cause}' to retries.on" in problem


@pytest.mark.parametrize(
    ("default", "own"),
    [
        (2, {"on": ["oom"], **MORE_MEMORY}),
        (MORE_MEMORY, {"not_on": ["oom"], "grow": None}),
    ],
)
def test_adjustment_is_accepted_if_it_can_apply_or_is_removed(default, own):
    parse_with_retries(default, own)


def test_default_growth_does_not_concern_a_task_without_the_resource():
    defaults = {"retries": {"on": ["exit"], "grow": {"memory": "2x", "timeout": "2x"}}}
    WorkflowDefinition.parse({"workflow": "w", "defaults": defaults, "tasks": {"a": {"shell": "true"}}})


def test_stored_definition_with_ineffective_defaults_still_loads():
    defaults = {"timeout": 60, "retries": {"on": ["exit"], **MORE_TIME}}
    definition = {"workflow": "w", "defaults": defaults, "tasks": {"a": {"shell": "true"}}}
    with pytest.raises(InvalidWorkflowError, match="It comes from defaults"):
        WorkflowDefinition.parse(definition)
    assert WorkflowDefinition.load_stored(json.dumps(definition)).name == "w"


def test_automatic_memory_grows_unless_not_on_excludes_it():
    parse_with_retries(0, {"on": ["exit"], **MORE_MEMORY}, memory="auto")
    with pytest.raises(InvalidWorkflowError, match="'oom' is not retried"):
        parse_with_retries(0, {"not_on": ["oom"], **MORE_MEMORY}, memory="auto")
