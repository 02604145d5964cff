"""Tests for the stored form of task policies."""

from __future__ import annotations

import pytest

from warrener.scheduling.task_policy import CorruptTaskPolicy, TaskPolicy, parse_policy
from warrener.workflows.spec.placement import validate_stored_policy


def test_tasks_with_the_same_policy_share_one_object() -> None:
    text = TaskPolicy(timeout_s=5, groups=("", "io")).text
    assert parse_policy(text) is parse_policy("".join(text))


def test_copy_does_not_keep_the_stored_texts_of_the_original() -> None:
    policy = TaskPolicy(group="a")
    assert (policy.text, policy.groups_text) == ('{"group":"a"}', '["a"]')
    copy = policy.model_copy(update={"group": "b"})
    assert (copy.text, copy.groups_text) == ('{"group":"b"}', '["b"]')


@pytest.mark.parametrize("text", ["", "broken", "[]", '{"lease_s": "long"}'])
def test_corrupt_policy_stays_corrupt_when_it_is_copied_and_written_back(text: str) -> None:
    policy = parse_policy(text).model_copy(update={"allow_failure": True})
    assert isinstance(policy, CorruptTaskPolicy)
    assert policy.text == text
    with pytest.raises(ValueError, match="its policy is invalid"):
        validate_stored_policy(policy)


def test_stored_requirement_must_compile() -> None:
    with pytest.raises(ValueError, match="not a condition"):
        validate_stored_policy(parse_policy('{"requires":["cpus"]}'))
