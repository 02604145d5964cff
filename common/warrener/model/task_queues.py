"""Functions that build and parse the names of task queues.

A task queue carries dispatches to workers. Workers share the queue of their task kind or of their apps, and each worker
also has a queue of its own:

* `job`, `stage` and `env` are the queues of those task kinds.
* `job.hpc` holds the jobs for the target `hpc`, and `env.hpc` the tasks that build their environments.
* `job.hpc--ada` holds the jobs for the account `ada`, if owners have their own accounts on that target.
* `call.plots` holds the function calls of the app `plots`.
* `worker.w1` holds the dispatches for the worker `w1`.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import lru_cache
from typing import NewType

from warrener.model.ids import is_valid_name
from warrener.model.task_kinds import SITE_BOUND_KINDS, TaskKind

TaskQueue = NewType("TaskQueue", str)

LOCAL_TARGET = "local"
"""The target of jobs that do not specify one."""

ACCOUNT_SEPARATOR = "--"
"""Separates a target name from an account name. Target names cannot contain it, so a job cannot choose an account."""

_APP_PREFIX = "call."
_WORKER_PREFIX = "worker."
SITE_BOUND_QUEUES = frozenset(TaskQueue(kind.value) for kind in SITE_BOUND_KINDS)
"""The task queues whose tasks must share a file system within a run, unless they specify a site."""


def get_kind_queues(kind: TaskKind, apps: Iterable[str] = ()) -> tuple[TaskQueue, ...]:
    """Return the task queues that a worker of the given kind shares with other workers.

    A function worker has one queue per app. For a job worker, `apps` may list targets, each of which has its own queue.
    """
    named = tuple(dict.fromkeys(TaskQueue(f"{kind}.{app}") for app in apps))
    return named if named or kind is TaskKind.CALL else (TaskQueue(kind.value),)


def get_app_queue(app: str) -> TaskQueue:
    """Return the task queue for an app's function calls."""
    return TaskQueue(f"{_APP_PREFIX}{app}")


def get_job_queue(target: str | None) -> TaskQueue:
    """Return the task queue for a target's jobs. `None` and `local` both select the default job queue."""
    return get_target_queue(TaskKind.JOB, target)


def get_target_queue(kind: TaskKind, target: str | None) -> TaskQueue:
    """Return the task queue for the jobs or the env tasks of a target."""
    return TaskQueue(kind.value if target in (None, LOCAL_TARGET) else f"{kind}.{target}")


def qualify_with_account(target: str, account: str) -> str:
    """Return `TARGET--ACCOUNT`, the name under which an account's jobs are queued, or `TARGET` without an account."""
    return f"{target}{ACCOUNT_SEPARATOR}{account}" if account else target


def remove_account(task_queue: str) -> str:
    """Return the queue of a target for the queue of one of its accounts, and any other task queue unchanged."""
    has_target = task_queue.startswith((f"{TaskKind.JOB}.", f"{TaskKind.ENV}."))
    return task_queue.partition(ACCOUNT_SEPARATOR)[0] if has_target else task_queue


def is_target_name(text: str) -> bool:
    """Return whether a text is a valid target name."""
    return is_valid_name(text) and ACCOUNT_SEPARATOR not in text


def get_queue_target(task_queue: str) -> str | None:
    """Return the target of a job queue, or `None` if the queue is not a job queue."""
    kind, _, target = task_queue.partition(".")
    return (target.partition(ACCOUNT_SEPARATOR)[0] or LOCAL_TARGET) if kind == TaskKind.JOB.value else None


def get_queue_targets(task_queues: Iterable[str]) -> list[str]:
    """Return the targets of all job queues among the given task queues."""
    return [target for task_queue in task_queues if (target := get_queue_target(task_queue)) is not None]


def get_worker_queue(name: str) -> TaskQueue:
    """Return the task queue that only the named worker consumes."""
    return TaskQueue(f"{_WORKER_PREFIX}{name}")


@lru_cache(maxsize=4096)  # This function is called twice for every `call` task.
def get_queue_app(task_queue: str) -> str | None:
    """Return the app of a function call queue, or `None` for any other queue."""
    return task_queue.removeprefix(_APP_PREFIX) if task_queue.startswith(_APP_PREFIX) else None


def is_worker_queue(task_queue: str) -> bool:
    """Return whether a task queue belongs to a single worker."""
    return task_queue.startswith(_WORKER_PREFIX)
