"""The policy of a task: the rules for running it.

The fields that say where a task may run, and where it would rather: `requires`, `prefer`, `spread`, `together`.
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
"""The most requirements of a task, and the most preferences."""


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
    """A wish: a worker for which it is not true counts as `weight` seconds slower. A negative weight is an aversion."""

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
    """The tasks of a run that say this keep apart: at most `max` at a time in one place, or `weight` seconds each."""

    over: Literal["run"] = "run"
    by: AttributeName = "host"
    max: int | None = Field(default=None, ge=1, le=1_000_000, strict=True)
    weight: int = Field(default=10, ge=0, le=100, strict=True)


class AffinitySpec(SpecModel):
    """A task runs where some of its needs ran; without `with`, where the first task of its run ran that says this."""

    model_config = ConfigDict(serialize_by_alias=True)

    tasks: Annotated[tuple[str, ...], Field(max_length=MAX_PLACEMENT_RULES), BeforeValidator(_wrap_in_list)] = Field(
        (), alias="with"
    )
    by: AttributeName = "host"
    weight: int = Field(default=20, ge=0, le=100, strict=True)
    must: bool = Field(default=False, strict=True)


OnLost = Literal["retry", "hold", "fail"]
QueueOrder = Literal["path", "fifo", "lifo"]
StartTimeoutBase = Literal["ready", "run", "logical"]
OnSiteLost = Literal["wait", "fail"]
APPROVED_CAUSE = "approved"
"""The cause that a task has for a moment, between a person's answer and its line."""


class AbortOnSpec(BaseModel):
    """The exit code of a task that ends its whole run at once, and the outcome of the run then."""

    model_config = ConfigDict(frozen=True, extra="forbid", populate_by_name=True)

    exit: int = Field(ge=0, le=255, strict=True)
    outcome: Literal["succeeded", "failed"] = Field(default="failed", alias="as")


class ApprovalPolicy(BaseModel):
    """A task that waits for a person; `default`: what happens if nobody answers within `timeout`."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    timeout: PositiveDuration | None = None
    default: Literal["approve", "reject"] = "reject"


class TaskPolicy(BaseModel):
    """The policy of a task. Times are in seconds; None: no limit (`lease_s`: the deployment's default)."""

    model_config = ConfigDict(frozen=True, extra="ignore")

    timeout_s: float | None = None
    """How long one attempt may run."""
    lease_s: float | None = None
    """How long an attempt may go without a heartbeat."""
    grace_s: float | None = None
    """How late the task may start, counted as `grace_from` says; then it expires."""
    grace_from: StartTimeoutBase = "ready"
    deadline_at: str | None = None
    """The time of day at which the result is due, with its zone unless that is UTC."""
    deadline_s: float | None = None
    """When the result is due, counted from the run's beginning; this only orders ready tasks."""
    expect_s: float | None = None
    """The expected run time, which only orders ready tasks. None: earlier runs tell."""
    retry: RetryPolicy = RetryPolicy()
    on_lost: OnLost = "retry"
    on_site_lost: OnSiteLost = "wait"
    run_site: str = ""
    """The site that the workflow names for the folder of its run."""
    portable: bool = False
    """Whether it may be a guest: a job that names its files, and a site or a target."""
    once: bool = False
    """Whether a call must be claimed before it starts; env, stage and job always are."""
    join: JoinMode = JoinMode.ALL_SUCCEEDED
    """Which ends of its needs let the task run."""
    recovers: bool = False
    """Whether the success of this task makes up for the failures that it followed."""
    allow_failure: bool = False
    """Whether the run may succeed although this task failed."""
    closes: bool = False
    """Whether it begins once all other tasks have ended."""
    cleans: bool = False
    """Whether it cleans up after another task. Only a second cancel ends it."""
    cleaned: bool = False
    """Whether such a task waits for its end."""
    outdated: bool = False
    """Whether it began before its run was given another form, which it takes when it runs again."""
    aborted: bool = False
    """Whether it has aborted its run, and that stands."""
    outlives: bool = False
    """Whether its attempt goes on without its worker, and without a lease, as in a batch system."""
    repeats: bool = False
    """Whether it begins again after a success, until it is done."""
    continue_exit: int | None = None
    """The exit code by which a job asks to be continued, which is no failure."""
    adds: bool = False
    """Whether its output has further tasks for its run."""
    decides: bool = False
    """Whether its end is that of the run."""
    outer_workflows: tuple[str, ...] = ()
    """The workflows that enclose its run. A pause of one of them holds this task too."""
    group: str | None = None
    """The group of the task if it has no bound: tasks are counted and listed by it."""
    groups: tuple[str, ...] = ()
    """The groups of the task whose number is bounded; "" has every task of the run."""
    delay_s: float | None = None
    """How long it waits once it could begin."""
    abort_on: AbortOnSpec | None = None
    approve: ApprovalPolicy | None = None
    task_class: str = ""
    retry_class: str | None = None
    """Of a task with an inner run: the `retry_class` of that run."""
    within: QueueOrder = "path"
    """The order of its class among tasks of one level and deadline."""
    requires: RequirementList = ()
    prefer: PreferenceList = ()
    spread: SpreadSpec | None = None
    together: AffinitySpec | None = None
    dispatched: bool = False
    """Whether it awaits, produces, defers or is cached."""
    own: Urgency | None = None
    """Its own urgency, while it has a loan."""

    @property
    def has_start_gate(self) -> bool:
        """Whether the task waits for time or for a person once it could begin."""
        return self.delay_s is not None or self.approve is not None


_PolicyFlag = Literal[
    "allow_failure", "recovers", "closes", "decides", "groups", "abort_on", "cleans", "cleaned", "outdated",
    "outlives", "repeats", "continue_exit", "adds", "portable", "together", "dispatched", "own",
]  # fmt: skip


@lru_cache(maxsize=4096)  # asked many times for every task
def has_flag(policy: str, flag: _PolicyFlag) -> bool:
    """Tell whether the `policy` column of a task says this of it.

    Its text has only what differs from the defaults. So this costs next to nothing for most tasks. If the word is
    there, the whole policy tells: a group, for example, may be called so. A damaged one says nothing.
    """
    if flag not in policy:
        return False
    try:
        return bool(getattr(parse_policy(policy), flag))
    except ValueError:
        return False


def is_teardown(policy: str) -> bool:
    """Return whether the `policy` column is that of a `finally` or `cleanup` task, or of one of its items.

    Such a task runs to its end when its run is cancelled or halted. Only an operator's second cancel stops it.
    """
    return has_flag(policy, "closes") or has_flag(policy, "cleans")


def may_use_events(policy: str) -> bool:
    """Tell whether the dispatcher may know a task. A damaged `policy` column cannot rule that out."""
    try:
        return "dispatched" in policy or parse_policy(policy).dispatched
    except ValueError:
        return True


@lru_cache(maxsize=4096)
def parse_policy(text: str) -> TaskPolicy:
    """Return the policy of a task's `policy` column."""
    return TaskPolicy.model_validate_json(text)
