"""Builds and parses the names of topics, consumers and waits."""

from __future__ import annotations

import hashlib
from typing import Literal

from warrener.model.ids import TaskRef
from warrener.model.task_states import DeferredWaitType

EVENT_WAIT_TYPES = (DeferredWaitType.AWAITS, DeferredWaitType.CALLBACK)
"""The types of the waits that the event processor manages, in the order in which they occur."""


def format_topic(
    topic_type: Literal["data", "event", "runs", "jobs", "source", "trigger", "subscription"], project: str, name: str
) -> str:
    """Return the name of a topic that belongs to a project."""
    return f"{topic_type}:{project}/{name}"


def get_display_name(text: str) -> str:
    """Return the user-facing name of a topic or consumer."""
    return text.partition("/")[2]


def split_data_path(project: str, path: str) -> tuple[str, str]:
    """Return the topic and the partition for a data path."""
    name, _, partition = path.partition("/")
    return format_topic("data", project, name), partition


def format_task_key(ref: TaskRef) -> str:
    """Return `RUN/N`, the string that identifies a task to the event processor."""
    return f"{ref.run}/{ref.n}"


def format_wait_name(ref: TaskRef, wait_type: DeferredWaitType) -> str:
    """Return the name of a task's wait of the given type."""
    return f"{format_task_key(ref)}/{wait_type}"


def format_deferred_topic(ref: TaskRef) -> str:
    """Return the topic for the results of a deferred task."""
    return f"callbacks:{format_task_key(ref)}"


def compute_short_digest(text: str) -> str:
    """Return a short hash to use as the key for a long or secret text."""
    return hashlib.blake2b(text.encode(errors="replace"), digest_size=16).hexdigest()
