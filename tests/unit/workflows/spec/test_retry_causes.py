"""Tests for the failure causes that a `retries` policy may not list."""

from __future__ import annotations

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
