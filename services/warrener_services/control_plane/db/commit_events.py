"""Wakes the loops of this process when one of its stores has committed something that they wait for.

The services of a local server share a process, so they need not poll the database for each other's changes. The commits
of other processes set no event.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from enum import Enum, auto

from warrener_services.control_plane.db.changes import ChangeSet


class CommitTopic(Enum):
    """What a commit has changed."""

    ALERTS = auto()  # There are new alerts or notifications.
    TASKS = auto()  # Tasks were added or updated.


_watchers: dict[asyncio.Event, tuple[CommitTopic, asyncio.AbstractEventLoop]] = {}


@contextmanager
def watch_commits(topic: CommitTopic, event: asyncio.Event) -> Iterator[None]:
    """Set `event` after each commit with this topic, while the context is open."""
    _watchers[event] = (topic, asyncio.get_running_loop())
    try:
        yield
    finally:
        del _watchers[event]


def announce_commit(topics: Collection[CommitTopic]) -> None:
    """Set the events that watch these topics. They may belong to the event loop of another thread."""
    for event, (topic, loop) in _watchers.copy().items():
        if topic in topics and not event.is_set():
            loop.call_soon_threadsafe(event.set)


def list_topics(changes: ChangeSet) -> set[CommitTopic]:
    """Return the topics of a change set."""
    topics = set[CommitTopic]()
    if changes.alerts:
        topics.add(CommitTopic.ALERTS)
    if changes.tasks.new or changes.tasks.updated:
        topics.add(CommitTopic.TASKS)
    return topics
