"""Lanes: the queues of orders. Workers share those of their kind, or of their apps, and each has one of its own.

`job`, `stage` and `env` are lanes of kinds. `job.hpc` is the lane of jobs for the target `hpc`, `call.plots` that of
the app `plots`, and `worker.w1` that of one worker. Where owners have accounts of their own, `job.hpc--ada` has the
jobs for the account `ada`.

Ready tasks with the same limits stand in a line of their own: `licence@job` has the jobs with the limit `licence`.
So do those that name a site, `job/west`, and those with a profile, `job?p9` (`warrener.scheduling.scheduling_key`).
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import lru_cache
from typing import NewType

from warrener.core.ids import is_valid_name
from warrener.core.kinds import SITE_BOUND_KINDS, TaskKind

TaskQueue = NewType("TaskQueue", str)

LOCAL_TARGET = "here"
"""The name of the target of jobs that name none."""

ACCOUNT_SEPARATOR = "--"
"""Stands between a target and an account there. No target has it in its name, so no job can name an account."""

_APP_PREFIX, _WORKER_PREFIX = "call.", "worker."
SITE_BOUND_QUEUES = frozenset(TaskQueue(kind.value) for kind in SITE_BOUND_KINDS)
"""The lanes whose tasks of one run must share a file system, unless they name a site."""


def get_kind_queues(kind: TaskKind, apps: Iterable[str] = ()) -> tuple[TaskQueue, ...]:
    """Return the lanes that a worker of a kind shares with others.

    One of calls has a lane for each app, and one of jobs may have one for each target that jobs name.
    """
    named = tuple(dict.fromkeys(TaskQueue(f"{kind}.{app}") for app in apps))
    return named if named or kind is TaskKind.CALL else (TaskQueue(kind.value),)


def get_app_queue(app: str) -> TaskQueue:
    """Return the lane of an app's functions."""
    return TaskQueue(f"{_APP_PREFIX}{app}")


def get_job_queue(target: str | None) -> TaskQueue:
    """Return the lane of jobs for a target; None, or `here`: any worker of jobs."""
    return TaskQueue(TaskKind.JOB.value if target in (None, LOCAL_TARGET) else f"{TaskKind.JOB}.{target}")


def qualify_with_account(target: str, account: str) -> str:
    """Return the name under which the jobs of an account at a target are served; without one, that of the target."""
    return f"{target}{ACCOUNT_SEPARATOR}{account}" if account else target


def is_target_name(text: str) -> bool:
    """Tell whether a text may name a target."""
    return is_valid_name(text) and ACCOUNT_SEPARATOR not in text


def get_queue_target(task_queue: str) -> str | None:
    """Return the target whose jobs have this lane; None for every other lane."""
    kind, _, target = task_queue.partition(".")
    return (target.partition(ACCOUNT_SEPARATOR)[0] or LOCAL_TARGET) if kind == TaskKind.JOB.value else None


def get_queue_targets(task_queues: Iterable[str]) -> list[str]:
    """Return the targets whose jobs have these lanes."""
    return [target for task_queue in task_queues if (target := get_queue_target(task_queue)) is not None]


def get_worker_queue(name: str) -> TaskQueue:
    """Return the lane of one worker alone."""
    return TaskQueue(f"{_WORKER_PREFIX}{name}")


@lru_cache(maxsize=4096)  # asked twice for every call
def get_queue_app(task_queue: str) -> str | None:
    """Return the app whose lane this is; None for every other lane."""
    return task_queue.removeprefix(_APP_PREFIX) if task_queue.startswith(_APP_PREFIX) else None


def is_worker_queue(task_queue: str) -> bool:
    """Tell whether a lane belongs to one worker alone."""
    return task_queue.startswith(_WORKER_PREFIX)


def build_ready_queue_name(task_queue: TaskQueue, limits: str, site: str = "", scheduling_key: str = "") -> TaskQueue:
    """Return the line of a lane in which tasks with these limits, this site and this profile stand while ready."""
    task_queue = TaskQueue(f"{task_queue}/{site}") if site else task_queue
    task_queue = TaskQueue(f"{task_queue}?{scheduling_key}") if scheduling_key else task_queue
    return TaskQueue(f"{limits}@{task_queue}") if limits else task_queue


@lru_cache(maxsize=4096)
def parse_task_queue(ready_queue: TaskQueue) -> TaskQueue:
    """Return the lane of a line."""
    return TaskQueue(ready_queue.rpartition("@")[2].partition("?")[0].partition("/")[0])


@lru_cache(maxsize=4096)
def parse_queue_site(ready_queue: str) -> str:
    """Return the site that all tasks in a line name; empty for none."""
    return ready_queue.rpartition("@")[2].partition("?")[0].partition("/")[2]


def parse_queue_limits(ready_queue: str) -> str:
    """Return the limits of all tasks in a line; empty for none."""
    return ready_queue.rpartition("@")[0]


def parse_queue_scheduling_key(ready_queue: str) -> str:
    """Return the profile of all tasks in a line; empty for plain ones."""
    return ready_queue.partition("?")[2]
