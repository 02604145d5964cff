"""The names of topics, consumers and waits."""

from __future__ import annotations

import hashlib
from typing import Literal

from warrener.core.ids import TaskRef

AWAITS, CACHE, ANSWER = WAIT_SORTS = ("awaits", "cache", "answer")
"""The waits that one task can have, in their order."""


def topic(sort: Literal["data", "event", "runs", "jobs", "trigger", "watch"], project: str, name: str) -> str:
    """Name something of a project."""
    return f"{sort}:{project}/{name}"


def source_topic(name: str) -> str:
    """Name a source, and the topic of its events. Like its queue, it is one for all projects."""
    return f"source:/{name}"


def name_in(text: str) -> str:
    """Return the name that people know a topic or a consumer by."""
    return text.partition("/")[2]


def place_of(project: str, path: str) -> tuple[str, str]:
    """Return the topic and the partition of a path of data."""
    name, _, partition = path.partition("/")
    return topic("data", project, name), partition


def task_name(ref: TaskRef) -> str:
    """Name a task as the subject of a memo, or as a borrower."""
    return f"{ref.run}/{ref.n}"


def answers_topic(ref: TaskRef) -> str:
    """Name the topic of the answers to a deferred task."""
    return f"answers:{task_name(ref)}"


def short_digest(text: str) -> str:
    """Return a key for a text that is long, or secret."""
    return hashlib.blake2b(text.encode(errors="replace"), digest_size=16).hexdigest()
