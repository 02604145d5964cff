"""The class of the Tasks of Warrener's backend, which accepts Warrener's options in Django's decorator."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from django.tasks import Task

OPTION_NAMES = ("retries", "timeout", "soft_timeout", "on_lost", "rate_limit", "limits")


@dataclass(frozen=True, slots=True, kw_only=True)
class WarrenerTask(Task):
    """A Task with the options of `warrener.task` that have the same names. None stands for the backend's default."""

    retries: Any = field(default=None, hash=False)
    timeout: Any = None
    soft_timeout: Any = None
    on_lost: Any = None
    rate_limit: Any = None
    limits: Any = field(default=None, hash=False)


def get_options(task: Task) -> dict[str, Any]:
    """Return the options of a Task, completed with the `OPTIONS` of its backend."""
    own = {name: value for name in OPTION_NAMES if (value := getattr(task, name, None)) is not None}
    return {**task.get_backend().options, **own}
