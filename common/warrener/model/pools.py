"""The names of worker pools, and of the things that belong to a pool.

A worker pool is a group of workers that share a broker user, and therefore trust each other. Everything that a worker
names is qualified by its pool, so that no pool can speak about another. Names in the pool `default` stay unqualified.

* `lab.w1` is the worker `w1` of the pool `lab`.
* `node1@lab` and `job@lab` are a host and a task queue of that pool.
* `pool.lab.2` is its second broker user.
"""

from __future__ import annotations

import re
from functools import lru_cache

from warrener.model.ids import WorkerName
from warrener.model.task_queues import TaskQueue

DEFAULT_POOL = "default"
"""The pool that exists without any setup."""
POOL_NAME_PATTERN = r"[a-z0-9](?:[a-z0-9_-]{0,30}[a-z0-9])?"
_USER_PATTERN = rf"pool\.({POOL_NAME_PATTERN})\.[0-9]{{1,9}}"


def qualify_worker(pool: str, name: str) -> WorkerName:
    """Return the full name of a pool's worker. `name` must not contain a dot."""
    return WorkerName(name if pool == DEFAULT_POOL else f"{pool}.{name}")


def get_worker_pool(worker: str) -> str:
    """Return the pool of the worker with this full name."""
    return worker.rpartition(".")[0] or DEFAULT_POOL


def qualify_name(pool: str, name: str) -> str:
    """Return `NAME@POOL` for a pool's host, task queue or circuit. Different pools never get the same result."""
    return name if pool == DEFAULT_POOL and "@" not in name else f"{name}@{pool}"


def split_name(qualified: str) -> tuple[str, str]:
    """Return the pool and the name that were passed to `qualify_name`."""
    name, separator, pool = qualified.rpartition("@")
    return (pool, name) if separator else (DEFAULT_POOL, qualified)


class PoolQueue(str):
    """The qualified name of one pool's part of a task queue. Slots, credit and demand are counted for each of these."""

    __slots__ = ()

    @property
    def pool(self) -> str:
        return split_name(self)[0]

    @property
    def task_queue(self) -> TaskQueue:
        return TaskQueue(split_name(self)[1])


@lru_cache(maxsize=4096)  # This function is called several times for every task.
def get_pool_queue(pool: str, task_queue: str) -> PoolQueue:
    """Return a pool's part of a task queue."""
    return PoolQueue(qualify_name(pool, task_queue))


def format_pool_user(pool: str, number: int) -> str:
    """Return the name of a pool's broker user. The number increases with each rotation."""
    return f"pool.{pool}.{number}"


def parse_pool_user(user: str) -> str | None:
    """Return the pool in the name of a broker user, or None. The user may have been revoked, or never existed."""
    match = re.fullmatch(_USER_PATTERN, user)
    return match[1] if match else None
