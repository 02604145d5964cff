"""The policy of a task, which holds the rules for running it.

This includes the placement fields, which say where a task may run and where it should preferably run: `requires`,
`prefer`, `spread` and `together`.
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Annotated, Literal

from pydantic import AfterValidator, BaseModel, BeforeValidator, ConfigDict, Field, model_validator

from warrener.core.json_utils import Json
from warrener.core.validation import describe_value
from warrener.scheduling.joins import JoinMode
from warrener.scheduling.ordering import Urgency
from warrener.scheduling.retries import PositiveDuration, RetryPolicy
from warrener.workflow.spec.base import SpecModel
from warrener.workflow.templates.requirements import parse_requirement

MAX_PLACEMENT_RULES = 16
"""The maximum number of requirements of a task, and also the maximum number of its preferences."""


def _validate_requirement(text: str) -> str:
    parse_requirement(text)
    return text


def _wrap_in_list(value: Json) -> Json:
    return [value] if isinstance(value, (str, dict)) else value


def _validate_attribute_name(name: str) -> str:
    if not re.fullmatch(r"[A-Za-z_][A-Za-z0-9_.]{0,63}", name):
        raise ValueError(f"expected an attribute such as host, site or rack, got {describe_value(name)}")
    parse_requirement(f"{name} is defined")
    return name


RequirementText = Annotated[str, AfterValidator(_validate_requirement)]
AttributeName = Annotated[str, AfterValidator(_validate_attribute_name)]
RequirementList = Annotated[
    tuple[RequirementText, ...], Field(max_length=MAX_PLACEMENT_RULES), BeforeValidator(_wrap_in_list)
]


class PreferenceSpec(SpecModel):
    """A placement preference. A worker that does not satisfy it is treated as `weight` seconds slower.

    A negative weight avoids the workers that satisfy the condition.
    """

    model_config = ConfigDict(serialize_by_alias=True)

    condition: RequirementText = Field(alias="if")
    weight: int = Field(default=10, ge=-100, le=100, strict=True)

    @model_validator(mode="before")
    @classmethod
    def _accept_short_form(cls, value: Json) -> Json:
        return {"if": value} if isinstance(value, str) else value


PreferenceList = Annotated[
    tuple[PreferenceSpec, ...], Field(max_length=MAX_PLACEMENT_RULES), BeforeValidator(_wrap_in_list)
]


class SpreadSpec(SpecModel):
    """Spreads the tasks of a run that have this field across locations, such as hosts.

    At most `max` of them run in one location at a time, or each one already there adds a penalty of `weight` seconds.
    """

    over: Literal["run"] = "run"
    by: AttributeName = "host"
    max: int | None = Field(default=None, ge=1, le=1_000_000, strict=True)
    weight: int = Field(default=10, ge=0, le=100, strict=True)


class AffinitySpec(SpecModel):
    """Places a task where the upstream tasks in `with` ran.

    Without `with`, the task is placed where the run's first task with this field ran.
    """

    model_config = ConfigDict(serialize_by_alias=True)

    tasks: Annotated[tuple[str, ...], Field(max_length=MAX_PLACEMENT_RULES), BeforeValidator(_wrap_in_list)] = Field(
        (), alias="with"
    )
    by: AttributeName = "host"
    weight: int = Field(default=20, ge=0, le=100, strict=True)
    required: bool = Field(default=False, strict=True)


OnLost = Literal["retry", "hold", "fail"]
QueueOrder = Literal["path", "fifo", "lifo"]
StartTimeoutBase = Literal["ready", "run", "logical"]
OnSiteLost = Literal["wait", "fail"]
APPROVED_CAUSE = "approved"
"""The cause that a task briefly has after it is approved, until it enters its ready queue."""


class AbortOnSpec(BaseModel):
    """An exit code that immediately ends the whole run, and the outcome that the run then has."""

    model_config = ConfigDict(frozen=True, extra="forbid", populate_by_name=True)

    exit: int = Field(ge=0, le=255, strict=True)
    outcome: Literal["succeeded", "failed"] = Field(default="failed", alias="as")


class ApprovalPolicy(BaseModel):
    """Makes a task wait for manual approval. `default` applies if nobody responds within `timeout`."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    timeout: PositiveDuration | None = None
    default: Literal["approve", "reject"] = "reject"


class TaskPolicy(BaseModel):
    """The rules for running a task.

    Times are in seconds, and None means no limit. For `lease_s`, None means the installation's default.
    """

    model_config = ConfigDict(frozen=True, extra="ignore")

    timeout_s: float | None = None
    """The maximum run time of one attempt."""
    lease_s: float | None = None
    """The maximum time that an attempt may go without a heartbeat."""
    start_timeout_s: float | None = None
    """The start timeout, counted from `start_timeout_from`. The task expires if it has not started by then."""
    start_timeout_from: StartTimeoutBase = "ready"
    deadline_at: str | None = None
    """The time of day at which the result is due, followed by its time zone unless that is UTC."""
    deadline_s: float | None = None
    """When the result is due, counted from the start of the run. It affects only the order of ready tasks."""
    expected_duration_s: float | None = None
    """The expected run time. It affects only the order of ready tasks. If None, it is estimated from earlier runs."""
    retry: RetryPolicy = RetryPolicy()
    on_lost: OnLost = "retry"
    on_site_lost: OnSiteLost = "wait"
    run_site: str = ""
    """The site that the workflow specifies for its run directory."""
    allows_cross_site: bool = False
    """Whether the job may run at another site than its run. It must declare its files, and a site or target."""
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
    is_cleanup: bool = False
    """Whether this is a cleanup task. Only a second cancellation stops it."""
    has_cleanup: bool = False
    """Whether a cleanup task waits for this task to finish."""
    outdated: bool = False
    """Whether the task started before its run was revised. The revision takes effect when the task runs again."""
    aborted: bool = False
    """Whether the task has aborted its run, and the abort is still in effect."""
    survives_worker: bool = False
    """Whether the attempt keeps running without its worker and without a lease, as a job in a batch system does."""
    repeats: bool = False
    """Whether the task has `repeat`, and so starts again after each success until it is done."""
    continue_exit: int | None = None
    """The exit code with which a job requests another attempt. It does not count as a failure."""
    generates_tasks: bool = False
    """Whether the task's output contains additional tasks for its run."""
    sets_result: bool = False
    """Whether the task's outcome determines the outcome of the run."""
    outer_workflows: tuple[str, ...] = ()
    """The workflows that enclose the task's run. Pausing any of them also pauses this task."""
    group: str | None = None
    """The task's group, if that group has no limit. It is used for counting and listing tasks."""
    groups: tuple[str, ...] = ()
    """The task's groups that have a concurrency limit. The group "" contains every task of the run."""
    delay_s: float | None = None
    """How long the task waits after it could otherwise start."""
    abort_on: AbortOnSpec | None = None
    approve: ApprovalPolicy | None = None
    task_class: str = ""
    retry_class: str | None = None
    """For a sub-workflow task, the `retry_class` of its child run."""
    queue_order: QueueOrder = "path"
    """How the task's class orders tasks that have the same priority and deadline."""
    requires: RequirementList = ()
    prefer: PreferenceList = ()
    spread: SpreadSpec | None = None
    together: AffinitySpec | None = None
    uses_events: bool = False
    """Whether the event processor handles the task, because it has `awaits`, `produces`, `defer` or `cache`."""
    base_urgency: Urgency | None = None
    """The task's own urgency, which is saved here while it inherits a higher one."""

    @property
    def has_start_gate(self) -> bool:
        """Whether the task waits for a delay or an approval before it starts."""
        return self.delay_s is not None or self.approve is not None


_PolicyFlag = Literal[
    "allow_failure",
    "handles_failure",
    "is_finally",
    "sets_result",
    "groups",
    "abort_on",
    "is_cleanup",
    "has_cleanup",
    "outdated",
    "survives_worker",
    "repeats",
    "continue_exit",
    "generates_tasks",
    "allows_cross_site",
    "together",
    "uses_events",
    "base_urgency",
]


@lru_cache(maxsize=4096)  # This is called many times for every task.
def has_flag(policy: str, flag: _PolicyFlag) -> bool:
    """Return whether a flag is set in a task's `policy` column.

    The column holds only the fields that differ from their defaults, so a cheap substring test is enough for most
    tasks. If the flag's name does occur, the policy is parsed, because the match could be something else, such as a
    group name. A corrupt policy has no flags.
    """
    if flag not in policy:
        return False
    try:
        return bool(getattr(parse_policy(policy), flag))
    except ValueError:
        return False


def is_teardown(policy: str) -> bool:
    """Return whether a `policy` column belongs to a `finally` or `cleanup` task, or to an item of such a task.

    Such a task runs to completion when its run is cancelled or halted. Only a second cancellation by an operator stops
    it.
    """
    return has_flag(policy, "is_finally") or has_flag(policy, "is_cleanup")


def may_use_events(policy: str) -> bool:
    """Return whether the event processor may hold state for a task. This is assumed if the policy is corrupt."""
    try:
        return "uses_events" in policy or parse_policy(policy).uses_events
    except ValueError:
        return True


@lru_cache(maxsize=4096)
def parse_policy(text: str) -> TaskPolicy:
    """Parse the `policy` column of a task."""
    return TaskPolicy.model_validate_json(text)
