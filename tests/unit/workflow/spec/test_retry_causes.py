"""Causes that `retry` cannot name."""

from __future__ import annotations

import pytest

from warrener.core.errors import InvalidWorkflowError
from warrener.workflow.planning.definition import WorkflowDefinition

WORKFLOW = {
    "workflow": "w",
    "defaults": {"retry": {"on": ["refused"]}},
    "tasks": {"a": {"job": {"argv": ["true"]}, "retry": {"count": 1, "on": ["exit", "lost"]}}},
}


def test_a_cause_that_does_not_count_is_refused_with_its_place_and_the_reason():
    with pytest.raises(InvalidWorkflowError) as caught:
        WorkflowDefinition.parse(WORKFLOW)
    template, lost = caught.value.problems
    assert template.startswith("defaults.retry.on[0]: 'refused' is never tried again")
    assert lost.startswith("tasks.a.retry.on[1]: 'lost' is tried again by itself and costs no retry; leave it out")


def test_causes_that_are_excluded_are_held_to_the_same_words():
    retry = {"not_on": ["lost"]}
    with pytest.raises(InvalidWorkflowError, match=r"retry\.not_on\[0\]: 'lost' is tried again by itself"):
        WorkflowDefinition.parse({"workflow": "w", "tasks": {"a": {"job": {"argv": ["true"]}, "retry": retry}}})


@pytest.mark.parametrize("wrong", [{"retry": {"on": "lost"}}, {"retry": []}, {"retry": {"on": [["lost"]]}}, None, []])
def test_what_has_another_form_is_left_to_the_other_checks(wrong):
    with pytest.raises(InvalidWorkflowError):
        WorkflowDefinition.parse({"workflow": "w", "tasks": {"a": wrong}})
