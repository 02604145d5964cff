"""Snapshots of runs and tasks for the checks. They are read with plain SQL, independently of the code under test."""

from __future__ import annotations

import json
from dataclasses import dataclass, field, fields
from typing import NamedTuple

from warrener.model.run_states import COUNTS_AS_FAILED
from warrener.model.task_states import TaskState


class RunSnapshot(NamedTuple):
    """The state of a run after a commit."""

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
    concurrency: str | None
    max_runs: int | None
    first_run: str | None
    latest_run: str | None


@dataclass(frozen=True, slots=True)
class TaskSnapshot:
    """The state of a task after a commit."""

    run: str
    n: int
    state: TaskState
    attempt: int
    unmet_needs: int
    worker: str | None
    instance_id: str | None
    output: str | None
    cause: str | None
    tries: int
    policy: str = field(compare=False)  # The scheduler replaces a corrupted one.
    started_at: int | None
    due_at: int | None
    scheduling_key: str
    excused: int | None = field(compare=False)  # Another task may handle the failure later.
    parent: int | None
    name: str
    kind: str
    exit_code: int | None
    wait_type: str | None
    flags: int = field(compare=False)  # The scheduler can also change the flags of a finished task.
    message: str | None = field(compare=False)

    @property
    def has_failed(self) -> bool:
        """Whether the task makes its run fail, because either the task or a run that it awaits has failed."""
        return self.state in COUNTS_AS_FAILED or (self.state is TaskState.UPSTREAM_FAILED and self.cause == "awaits")

    @property
    def is_finally(self) -> bool:
        """Whether this is a `finally` task, which starts once all other tasks have finished."""
        return '"is_finally"' in self.policy

    @property
    def is_teardown(self) -> bool:
        """Whether this is a `finally` task or a helper of one. These still run after their run was cancelled."""
        return self.is_finally or '"survives_cancel"' in self.policy

    @property
    def is_internal(self) -> bool:
        """Whether this task reads the item file of a map, or works on the files of other tasks."""
        return self.name.endswith(("[]", "[recreate]"))

    @property
    def case(self) -> str | None:
        """The case that was chosen, if this task is a switch."""
        return json.loads(self.output) if self.scheduling_key == "switch" and self.output else None


RUNS_QUERY = f"SELECT {', '.join(RunSnapshot._fields)} FROM runs"
TASKS_QUERY = f"SELECT {', '.join(field.name for field in fields(TaskSnapshot))} FROM tasks"
