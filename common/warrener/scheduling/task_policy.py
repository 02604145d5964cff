"""The policy of a task: the rules for running it, as the workflow, the task's class and its target define them.

A policy is immutable and holds no run-time state. It is stored as JSON in the `policy` column, and `parse_policy`
returns one shared object for all tasks with the same text, so reading a task normally involves no validation.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cached_property, lru_cache
from typing import Any, Literal, Self

from pydantic import BaseModel, ConfigDict, Field

from warrener.formats.duration_fields import PositiveDuration
from warrener.formats.field_types import Seconds
from warrener.formats.json_utils import dump_json
from warrener.scheduling.joins import JoinMode
from warrener.scheduling.retries import RetryPolicy, RetryResourceGrowth

OnLost = Literal["retry", "hold", "fail"]
QueueOrder = Literal["path", "fifo", "lifo"]
StartTimeoutBase = Literal["ready", "run", "logical"]
OnSiteLost = Literal["wait", "fail"]


class PlacementPreference(BaseModel):
    """A placement preference."""

    model_config = ConfigDict(frozen=True, extra="forbid", serialize_by_alias=True, defer_build=True)

    condition: str = Field(alias="if")
    """A condition on the worker's attributes."""
    weight: int = Field(default=10, ge=-100, le=100, strict=True)
    """The penalty in seconds for a worker that does not meet the condition.

    A negative weight avoids the workers that meet it.
    """


class PlacementSpread(BaseModel):
    """Spreads the tasks of a run that have this field across locations, such as hosts."""

    model_config = ConfigDict(frozen=True, extra="forbid", defer_build=True)

    over: Literal["run"] = "run"
    """The scope within which tasks are spread."""
    by: str = "host"
    """The worker attribute that defines a location."""
    max: int | None = Field(default=None, ge=1, le=1_000_000, strict=True)
    """The maximum number of concurrent tasks per location."""
    weight: int = Field(default=10, ge=0, le=100, strict=True)
    """The penalty in seconds for each such task that is already at a location."""


class PlacementAffinity(BaseModel):
    """Places a task where other tasks of its run ran."""

    model_config = ConfigDict(frozen=True, extra="forbid", serialize_by_alias=True, defer_build=True)

    tasks: tuple[str, ...] = Field((), alias="with")
    """The upstream tasks to run near, which must be in `needs`. The default is the run's first task with this field."""
    by: str = "host"
    """The worker attribute that defines a location."""
    weight: int = Field(default=20, ge=0, le=100, strict=True)
    """The penalty in seconds for any other location."""
    required: bool = Field(default=False, strict=True)
    """Whether the same location is required, not just preferred."""


class ApprovalPolicy(BaseModel):
    """Makes a task wait for manual approval."""

    model_config = ConfigDict(frozen=True, extra="forbid", defer_build=True)

    timeout: PositiveDuration | None = None
    """How long to wait for a response."""
    default: Literal["approve", "reject"] = "reject"
    """The decision that applies after the timeout."""


class TaskPolicy(BaseModel):
    """The rules for running a task.

    Times are in seconds, and None means no limit. For `lease_s`, None means the installation's default.
    """

    model_config = ConfigDict(frozen=True, extra="ignore", defer_build=True)

    timeout_s: float | None = None
    """The maximum run time of one attempt."""
    lease_s: float | None = None
    """The maximum time that an attempt may go without a heartbeat."""
    job_requires: tuple[tuple[str, ...], ...] = ()
    """For a generated env task, the distinct `requires` of the jobs that must run at the site that it chooses."""
    start_timeout_s: Seconds | None = None
    """The start timeout, counted from `start_timeout_from`. The task expires if it has not started by then."""
    start_timeout_from: StartTimeoutBase = "ready"
    deadline_at: str | None = None
    """The time of day at which the result is due, followed by its time zone unless that is UTC."""
    deadline_s: Seconds | None = None
    """When the result is due, counted from the start of the run. It affects only the order of ready tasks."""
    expected_duration_s: float | None = None
    """The expected run time. It affects only the order of ready tasks. If None, it is estimated from earlier runs."""
    retries: RetryPolicy = RetryPolicy()
    auto_memory: RetryResourceGrowth | None = None
    """For a job with `memory: auto`, how its memory grows after it has run out, and its maximum."""
    has_templated_timeout: bool = False
    """Whether `timeout_s` is taken from the job's rendered spec for each attempt, and is unknown until then."""
    on_lost: OnLost = "retry"
    on_site_lost: OnSiteLost = "wait"
    run_site: str = ""
    """The site that the workflow specifies for its run directory."""
    allows_cross_site: bool = False
    """Whether the job may run at another site than its run. It must declare its files, and a site or target."""
    is_confinable: bool = False
    """Whether a worker pool that requires containers can run the task, and all others that share its run directory."""
    once: bool = False
    """Whether a call must be claimed before it starts. Env, stage and job tasks are always claimed."""
    join: JoinMode = JoinMode.ALL_SUCCEEDED
    """Which outcomes of its dependencies allow the task to run."""
    handles_failure: bool = False
    """Whether the success of this task compensates for the upstream failures that it handles."""
    allow_failure: bool = False
    """Whether the run can succeed even if this task fails."""
    is_finally: bool = False
    """Whether this is a `finally` task, which starts after all other tasks have finished."""
    survives_cancel: bool = False
    """Whether only a second cancellation stops this internal task, such as the deletion of temporary files."""
    has_temporary_outputs: bool = False
    reads_temporary_files: bool = False
    """Whether the task may read a temporary output of another task."""
    continue_exit: int | None = None
    """The exit code with which a job requests another attempt. It does not count as a failure."""
    is_workflow_function: bool = False
    """Whether the job executes a workflow function, whose calls become the other tasks of its run."""
    is_dynamic: bool = False
    """Whether a workflow function or an Executor has added the task while its run was active."""
    group: str | None = None
    """The group in which the task is shown and counted."""
    groups: tuple[str, ...] = ()
    """The `max_parallel` limits that apply to the task: "" for that of its run, and `m[]` for that of its map `m`."""
    delay_s: Seconds | None = None
    """How long the task waits after it could otherwise start."""
    approve: ApprovalPolicy | None = None
    rate_limit: str = ""
    """The task's own rate, as `parse_rate` takes it."""
    task_class: str = ""
    queue_order: QueueOrder = "path"
    """How the task's class orders tasks that have the same priority and deadline."""
    requires: tuple[str, ...] = ()
    prefer: tuple[PlacementPreference, ...] = ()
    spread: PlacementSpread | None = None
    together: PlacementAffinity | None = None
    uses_events: bool = False
    """Whether the task has `awaits`, `produces` or `defer`, which the event processor handles, or `cache`."""

    @property
    def has_start_gate(self) -> bool:
        """Whether the task waits for a delay or an approval before it starts."""
        return self.delay_s is not None or self.approve is not None

    @property
    def is_teardown(self) -> bool:
        """Whether this is a `finally` task, an item of one, or an internal task with `survives_cancel`.

        Such a task runs to completion when its run is cancelled or halted. Only a second cancellation by an operator
        stops it.
        """
        return self.is_finally or self.survives_cancel

    @property
    def sets_affinity(self) -> bool:
        """Whether the worker that runs this task decides where the run's other tasks with `together` are placed.

        This is the case if the task has `together` without `with`.
        """
        return self.together is not None and not self.together.tasks

    @cached_property
    def text(self) -> str:
        """The value of the `policy` column: the fields that differ from their defaults, as JSON."""
        return self.model_dump_json(exclude_defaults=True)

    @cached_property
    def groups_text(self) -> str:
        """The value of the `groups` column: all groups of the task, with or without a limit, as a JSON list."""
        return dump_json([*self.groups] if self.group is None else [*self.groups, self.group])

    def model_copy(self, *, update: Mapping[str, Any] | None = None, deep: bool = False) -> Self:
        """Return a copy with some fields replaced, without the cached JSON texts, which would be outdated."""
        copy = super().model_copy(update=update, deep=deep)
        for name in ("text", "groups_text"):
            vars(copy).pop(name, None)
        return copy

    def __eq__(self, other: object) -> bool:
        return isinstance(other, TaskPolicy) and self.text == other.text

    def __hash__(self) -> int:
        return hash(self.text)


@lru_cache(maxsize=4096)
def parse_policy(text: str) -> TaskPolicy:
    """Parse the `policy` column of a task. Raise `ValueError` if the text is invalid."""
    return TaskPolicy.model_validate_json(text)
