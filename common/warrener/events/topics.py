"""The names of topics, consumers and waits."""

from __future__ import annotations

import hashlib
from typing import Literal

from warrener.core.ids import TaskRef

AWAITS_WAIT, CACHE_WAIT, DEFERRED_WAIT = WAIT_TYPES = ("awaits", "cache", "answer")
"""The waits that one task can have, in their order."""


def format_topic(
    topic_type: Literal["data", "event", "runs", "jobs", "trigger", "watch"], project: str, name: str
) -> str:
    """Name something of a project."""
    return f"{topic_type}:{project}/{name}"


def format_source_topic(name: str) -> str:
    """Name a source, and the topic of its events. Like its queue, it is one for all projects."""
    return f"source:/{name}"


def get_display_name(text: str) -> str:
    """Return the name that people know a topic or a consumer by."""
    return text.partition("/")[2]


def split_data_path(project: str, path: str) -> tuple[str, str]:
    """Return the topic and the partition of a path of data."""
    name, _, partition = path.partition("/")
    return format_topic("data", project, name), partition


def format_task_key(ref: TaskRef) -> str:
    """Name a task as the subject of a memo, or as a borrower."""
    return f"{ref.run}/{ref.n}"


def format_deferred_topic(ref: TaskRef) -> str:
    """Name the topic of the answers to a deferred task."""
    return f"answers:{format_task_key(ref)}"


def compute_short_digest(text: str) -> str:
    """Return a key for a text that is long, or secret."""
    return hashlib.blake2b(text.encode(errors="replace"), digest_size=16).hexdigest()
