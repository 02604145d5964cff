"""The scheduling policy that administrators define: task classes, rules, fair shares and quotas."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from datetime import timedelta
from functools import cached_property
from typing import Annotated, Any, Literal, Self

from pydantic import AfterValidator, BeforeValidator, Field, PlainValidator, WithJsonSchema, model_validator

from warrener.core.errors import InvalidWorkflowError
from warrener.formats.duration_fields import Duration, PositiveDuration
from warrener.formats.json_utils import Json, dump_json
from warrener.formats.names import NAME_REGEX
from warrener.formats.validation_messages import (
    JsonPath,
    ValidationProblem,
    describe_value,
    find_non_json,
    format_location,
    format_name,
    format_problems,
    sort_problems,
    suggest_name,
)
from warrener.formats.yaml_shorthands import ShortForm, ShortFormModel
from warrener.messages.base import NameText
from warrener.model.ids import is_valid_name
from warrener.scheduling.limits import (
    MAX_LIMIT_VALUE,
    QUOTA_PREFIX,
)
from warrener.scheduling.ordering import DEFAULT_SHARE_KEY
from warrener.scheduling.retries import RetryPolicy
from warrener.scheduling.task_policy import QueueOrder
from warrener.workflows.spec.base import SpecModel, validate_model
from warrener.workflows.spec.task import ClassName, LimitList, Priority
from warrener.workflows.templates import TEMPLATE_OPEN
from warrener.workflows.templates.requirement_expressions import parse_requirement

MAX_POLICY_BYTES = 1024 * 1024
HIGHEST_PRIORITY = 9
DEFAULT_CLASS = "default"
"""The task class of tasks that have no other class. It applies only if the policy defines it."""
_RULE_ATTRIBUTES = ("workflow", "owner", "project")
_BUILT_IN_CLASSES: Mapping[str, dict[str, Json]] = {
    "urgent": {"priority": 9, "start_timeout": "1m", "retries": 0},
    "batch": {"priority": 2, "start_timeout": "7d", "retries": {"count": 3, "delay": "30m", "backoff": 1}},
}
_TASK_QUEUE_PATTERN = re.compile(rf"env|stage|job(\.{NAME_REGEX})?|call\.{NAME_REGEX}")
_MAX_LOW_PRIORITY_PERCENT = 25


def _validate_keys(entries: dict[str, Any]) -> dict[str, Any]:
    for name in entries:
        if name != DEFAULT_SHARE_KEY and not is_valid_name(name):
            raise ValueError(
                f"{format_name(name)!r} is not a valid name; use a-z, 0-9, _ and -, or '*' for the default"
            )
    return entries


class SlotReservationSpec(SpecModel):
    """The worker slots that are reserved for a task class, per site and task queue, as in `{job: 2, strict: true}`."""

    slots: dict[str, int]
    strict: bool = Field(default=False, strict=True)
    """Whether the slots are also withheld from the guaranteed share of low-priority tasks (`low_priority_share`)."""
    lend: bool = Field(default=False, strict=True)
    """Whether other classes may borrow the slots. The class gets them back as the borrowing tasks finish."""

    @model_validator(mode="before")
    @classmethod
    def _group_by_queue(cls, value: Json) -> Json:
        if not isinstance(value, dict):
            raise ValueError(f"expected slots per task queue, such as {{job: 2}}, got {describe_value(value)}")  # noqa: TRY004
        slots = {task_queue: number for task_queue, number in value.items() if task_queue not in ("strict", "lend")}
        for task_queue, number in slots.items():
            if not _TASK_QUEUE_PATTERN.fullmatch(task_queue):
                raise ValueError(
                    f"{format_name(task_queue)!r} is not a task queue; use env, stage, job, job.TARGET or call.APP"
                )
            if type(number) is not int or not 1 <= number <= MAX_LIMIT_VALUE:
                raise ValueError(f"expected a number of slots for {task_queue}, got {describe_value(number)}")
        return {"slots": slots, **{name: value[name] for name in value.keys() - slots.keys()}}


class TaskClassAccessSpec(ShortFormModel):
    """The owners and projects that may use a task class. A plain list is short for `owners`."""

    short_form = ShortForm("owners", (list,), "a list of owners, or a mapping with owners: and projects:")

    owners: frozenset[NameText] = frozenset()
    projects: frozenset[NameText] = frozenset()


class TaskClassSpec(SpecModel):
    """A task class: defaults for task fields, limits, reserved slots, and who may use the class."""

    priority: Priority | None = None
    start_timeout: Duration | None = None
    deadline: Duration | None = None
    retries: RetryPolicy | None = None
    limits: LimitList = ()
    order: QueueOrder = "path"
    reserve: Annotated[SlotReservationSpec, WithJsonSchema({"type": "object", "examples": [{"job": 2}]})] | None = None
    allow: TaskClassAccessSpec | None = None
    max_priority: Priority | None = None

    @model_validator(mode="after")
    def _reject_task_specific(self) -> Self:
        if any(TEMPLATE_OPEN in use.name for use in self.limits):
            raise ValueError("the limits of a class cannot contain templates")
        if self.retries is not None and self.retries.grow:
            raise ValueError("`grow` can be set only in the retry of a task, not in a class")
        return self


def _validate_rule_condition(text: str) -> str:
    for name in sorted(parse_requirement(text).names - {*_RULE_ATTRIBUTES}):
        raise ValueError(
            "rules can use workflow, owner and project, "
            f"not '{format_name(name)}'{suggest_name(name, _RULE_ATTRIBUTES)}"
        )
    return text


class TaskClassRuleSpec(SpecModel):
    """A rule that assigns a task class and a priority to matching runs, unless they specify their own."""

    when: Annotated[str, AfterValidator(_validate_rule_condition)]
    task_class: ClassName = ""
    priority: Priority | None = None


class FairShareSpec(SpecModel):
    """How the workers of each task queue are shared among owners or projects, according to their weights."""

    by: Literal["owner", "project"] = "owner"
    weights: Annotated[
        dict[str, Annotated[float, Field(ge=0.001, le=MAX_LIMIT_VALUE)]], AfterValidator(_validate_keys)
    ] = Field({})
    half_life: PositiveDuration = timedelta(hours=1)


class OwnerQuotaSpec(SpecModel):
    """An owner's maximum number of running tasks (`max_running`) and of unfinished runs (`max_queued`)."""

    max_running: int | None = Field(default=None, ge=0, le=MAX_LIMIT_VALUE, strict=True)
    max_queued: int | None = Field(default=None, ge=0, le=10**9, strict=True)


def _parse_low_priority_share(value: Json) -> int:
    """Convert the percentage of task starts that is guaranteed to the lowest priority to "one in N", and return N.

    For example, `5%` gives 20. `0%` gives 0, which disables the guarantee.
    """
    found = re.fullmatch(r"([0-9]{1,2}(?:\.[0-9])?) ?%", value) if isinstance(value, str) else None
    if found is None or float(found[1]) > _MAX_LOW_PRIORITY_PERCENT:
        raise ValueError(f"expected a percentage from 0% to {_MAX_LOW_PRIORITY_PERCENT}%, got {describe_value(value)}")
    return int(100 / float(found[1])) if float(found[1]) else 0


def _merge_built_in_classes(classes: Json) -> Json:
    if not isinstance(classes, dict):
        return classes
    custom = {
        name: {**_BUILT_IN_CLASSES.get(name, {}), **overrides} if isinstance(overrides, dict) else overrides
        for name, overrides in classes.items()
    }
    return {**_BUILT_IN_CLASSES, **custom}


class SchedulingPolicy(SpecModel):
    """The scheduling policy. The classes `urgent` and `batch` always exist, and the file can override their fields."""

    classes: Annotated[dict[ClassName, TaskClassSpec], BeforeValidator(_merge_built_in_classes)] = Field(
        default={}, max_length=32, validate_default=True
    )
    rules: tuple[TaskClassRuleSpec, ...] = Field(default=(), max_length=200)
    shares: FairShareSpec | None = None
    quotas: Annotated[dict[str, OwnerQuotaSpec], AfterValidator(_validate_keys)] = Field(default={}, max_length=1_000)
    low_priority_share: Annotated[int, PlainValidator(_parse_low_priority_share, json_schema_input_type=str)] = Field(
        default=20, json_schema_extra={"default": "5%"}
    )
    locality_wait: Duration = timedelta(seconds=3)
    """The maximum time that a task waits for a preferred worker while another worker is free."""
    starvation_timeout: Duration = timedelta(minutes=1)
    """How long smaller tasks may overtake a task that is waiting for a large part of a limit."""

    def get_max_priority(self, task_class: str) -> int:
        """Return the highest priority that the tasks of a task class may have.

        An unrestricted class without its own `max_priority` gets the maximum of the `default` class, or its own default
        priority if that is higher. Users therefore cannot bypass the maximum by choosing another class.
        """
        fields = self.classes.get(task_class)
        if fields is not None and fields.max_priority is not None:
            return fields.max_priority
        if fields is None or fields.allow is not None or task_class == DEFAULT_CLASS:
            return HIGHEST_PRIORITY
        return max(self.get_max_priority(DEFAULT_CLASS), fields.priority or 0)

    def count_usable_slots(self, task_queue: str, task_class: str, slots: int, sites: int) -> int:
        """Return how many of a task queue's worker slots a task class can ever use, which is at least 1.

        The slots that are strictly reserved for other classes, and never lent out, are subtracted once per site.
        """
        others = (reserve for name, reserve in self.reserves.get(task_queue, {}).items() if name != task_class)
        return max(
            1,
            slots - sites * sum(reserve.slots[task_queue] for reserve in others if reserve.strict and not reserve.lend),
        )

    def get_quota(self, owner: str) -> OwnerQuotaSpec:
        """Return the quota of an owner."""
        return self.quotas.get(owner) or self.quotas.get(DEFAULT_SHARE_KEY, _NO_QUOTA)

    @property
    def quota_limits(self) -> dict[str, int]:
        """The limits that implement the `max_running` quotas, by limit name."""
        return {
            QUOTA_PREFIX + owner: quota.max_running
            for owner, quota in self.quotas.items()
            if quota.max_running is not None
        }

    @cached_property
    def reserves(self) -> Mapping[str, Mapping[str, SlotReservationSpec]]:
        """The slot reservations, by task queue and then by task class."""
        found: dict[str, dict[str, SlotReservationSpec]] = {}
        for name, fields in self.classes.items():
            if fields.reserve is not None:
                for task_queue in fields.reserve.slots:
                    found.setdefault(task_queue, {})[name] = fields.reserve
        return found


_NO_QUOTA = OwnerQuotaSpec()
DEFAULT_POLICY = SchedulingPolicy()


def parse_scheduling_policy(value: Json, locate: Callable[[JsonPath], str] = format_location) -> SchedulingPolicy:
    """Validate a scheduling policy. Raise `InvalidWorkflowError` with all its problems."""
    fields = {} if value is None else value
    if not isinstance(fields, dict):
        raise InvalidWorkflowError(
            [f"a scheduling file must be a mapping with classes:, rules: or shares:, not {describe_value(value)}"]
        )
    problems = list(find_non_json(fields))
    if not problems and len(dump_json(fields)) > MAX_POLICY_BYTES:
        raise InvalidWorkflowError([f"a scheduling file can be at most {MAX_POLICY_BYTES // 1024} KiB"])
    found = None if problems else validate_model(SchedulingPolicy, fields, (), problems)
    if found is not None:
        problems.extend(_validate_rules(found))
    if problems or found is None:
        raise InvalidWorkflowError(format_problems(sort_problems(problems, fields), locate))
    return found


def _validate_rules(policy: SchedulingPolicy) -> Iterator[ValidationProblem]:
    for n, rule in enumerate(policy.rules):
        if rule.task_class and rule.task_class not in policy.classes:
            yield ValidationProblem(
                ("rules", n, "task_class"), f"there is no class '{rule.task_class}'", rule.task_class, policy.classes
            )
        if not rule.task_class and rule.priority is None:
            yield ValidationProblem(("rules", n), "the rule has no effect; give it a class or a priority")
        if n < len(policy.rules) - 1 and re.fullmatch(
            r"""true|\w+ like ['"]\*+['"]""", parse_requirement(rule.when).text
        ):
            yield ValidationProblem(
                ("rules", n, "when"), "the rule matches every run, and the first match wins; make it the last rule"
            )
