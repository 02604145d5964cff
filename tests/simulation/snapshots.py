"""Runs and tasks as the checks see them: read from the database without the code under test."""

from __future__ import annotations

import json
from dataclasses import dataclass, field, fields
from typing import NamedTuple

from warrener.core.run_states import COUNTS_AS_FAILED
from warrener.core.task_states import TaskState


class RunSnapshot(NamedTuple):
    """A run as it stood after a commit."""

    id: str
    owner: str
    key: str
    state: str
    tasks: int
    unfinished: int
    failed: int
    cancelled: int
    finished_at: int | None
    paused_at: int | None
    digest: str
    params: str
    parent: str | None
    parent_n: int | None
    concurrency: str | None
    most_runs: int | None
    rerun_pending: bool | None


@dataclass(frozen=True, slots=True)
class TaskSnapshot:
    """A task as it stood after a commit."""

    run: str
    n: int
    state: TaskState
    attempt: int
    unmet: int
    worker: str | None
    boot: str | None
    output: str | None
    cause: str | None
    tries: int
    policy: str = field(compare=False)  # it may be mended once the task is final
    started_at: int | None
    due_at: int | None
    lane: str
    excused: int | None = field(compare=False)  # another task may make up for a failure later
    parent: int | None
    name: str
    kind: str
    exit_code: int | None
    message: str | None = field(compare=False)

    @property
    def has_failed(self) -> bool:
        """Whether the task fails its run: by itself, or by another run that it awaits."""
        return self.state in COUNTS_AS_FAILED or (self.state is TaskState.UPSTREAM_FAILED and self.cause == "awaits")

    @property
    def is_finally(self) -> bool:
        """Whether the task begins once all others have ended."""
        return '"closes"' in self.policy

    @property
    def is_cleanup(self) -> bool:
        """Whether the task cleans up after another one."""
        return '"cleans"' in self.policy

    @property
    def is_item_reader(self) -> bool:
        """Whether the task reads the file of a map."""
        return self.name.endswith("[]")

    @property
    def case(self) -> str | None:
        """The case that a switch has chosen."""
        return json.loads(self.output) if self.lane == "switch" and self.output else None


RUNS_QUERY = f"SELECT {', '.join(RunSnapshot._fields)} FROM runs"
TASKS_QUERY = f"SELECT {', '.join(one.name for one in fields(TaskSnapshot))} FROM tasks"
