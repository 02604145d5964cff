"""Gives each project its own staging locations on a worker that serves several.

An entry of `WARRENER_STAGE_ROOTS` or `WARRENER_STAGE_SFTP` may contain `{project}`. All tasks of a worker share its
transfers, so the project is in a context variable, which is set wherever work for a project begins: an attempt, a
sensor check, a dry run's question, and a request for remote files. Where it is not set, such entries allow nothing.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextvars import ContextVar
from typing import Final

READ_ONLY_PREFIX = "ro:"
"""The prefix that marks a root in the settings as read-only."""
PROJECT_PLACEHOLDER: Final = "{project}"

current_project: Final[ContextVar[str | None]] = ContextVar("current_project", default=None)
"""The project for which the current asyncio task is working, together with the tasks and threads that it starts."""


def expand_roots(roots: Iterable[str]) -> list[str]:
    """Return the directories or URLs that the current project may use."""
    if (project := current_project.get()) is None:
        return [root for root in roots if PROJECT_PLACEHOLDER not in root]
    return [root.replace(PROJECT_PLACEHOLDER, project) for root in roots]
