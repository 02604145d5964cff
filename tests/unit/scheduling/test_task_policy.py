"""Tests for the stored form of task policies."""

from __future__ import annotations

from warrener.scheduling.task_policy import TaskPolicy, parse_policy


def test_tasks_with_the_same_policy_share_one_object() -> None:
    text = TaskPolicy(timeout_s=5, groups=("", "io")).text
    assert parse_policy(text) is parse_policy("".join(text))


def test_copy_does_not_keep_the_stored_texts_of_the_original() -> None:
    policy = TaskPolicy(group="a")
    assert (policy.text, policy.groups_text) == ('{"group":"a"}', '["a"]')
    copy = policy.model_copy(update={"group": "b"})
    assert (copy.text, copy.groups_text) == ('{"group":"b"}', '["b"]')
