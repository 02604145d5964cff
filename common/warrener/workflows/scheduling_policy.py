"""The scheduling policy that administrators define: task classes, rules, fair shares and quotas.

This module validates the policy file, and applies its classes to the plan of a run. Classes are applied before the plan
is stored, so a run keeps the settings that it was planned with. Applying them involves no I/O.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from datetime import timedelta
from functools import cached_property
from itertools import islice
from typing import TYPE_CHECKING, Annotated, Any, Literal, NamedTuple, Self

from pydantic import AfterValidator, BeforeValidator, Field, PlainValidator, WithJsonSchema, model_validator

from warrener.core.duration_fields import Duration, PositiveDuration
from warrener.core.errors import InvalidWorkflowError
from warrener.core.ids import NAME_REGEX, is_valid_name
from warrener.core.json_utils import Json, dump_json
from warrener.core.task_kinds import WORKERLESS_KINDS
from warrener.core.users import OWNER_SEPARATOR, Role
from warrener.core.validation_messages import (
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
from warrener.core.yaml_shorthands import ShortForm, ShortFormModel
from warrener.messages.base import NameText
from warrener.scheduling.limits import (
    MAX_LIMIT_VALUE,
    PROJECT_PREFIX,
    QUOTA_PREFIX,
    LimitUse,
    get_limit_project,
    merge_limit_uses,
)
from warrener.scheduling.ordering import DEFAULT_SHARE_KEY
from warrener.scheduling.retries import RetryPolicy
from warrener.scheduling.task_policy import QueueOrder
from warrener.workflows.planning.plan import RunAttributes, RunPlan, TaskPlan, add_limits
from warrener.workflows.spec.base import SpecModel, validate_model
from warrener.workflows.spec.task import ClassName, LimitList, Priority
from warrener.workflows.templates import TEMPLATE_OPEN
from warrener.workflows.templates.requirement_expressions import parse_requirement

if TYPE_CHECKING:
    from warrener.db.base import Transaction
    from warrener.db.rows.users import ProjectRow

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


class ActiveSchedulingPolicy(NamedTuple):
    """The scheduling policy that is in effect. Version 0 means that no policy has ever been applied."""

    version: int = 0
    policy: SchedulingPolicy = DEFAULT_POLICY
    projects: Mapping[str, ProjectRow] = {}
    """The projects that have quotas or a maximum priority."""

    def has_run_quota(self, owner: str, project: str) -> bool:
        """Return whether a quota may keep an owner from having another run in a project."""
        return project in self.projects or self.policy.get_quota(owner).max_queued is not None

    def get_user_max_priority(self, tx: Transaction, name: str, project: str) -> int:
        """Return the highest priority that a user or an owner may choose in a project.

        An owner who is not a user was chosen by an administrator. Expired OIDC groups still count, because a schedule
        must not depend on a daily login.
        """
        if (row := self.projects.get(project)) is None or row.max_priority is None:
            return HIGHEST_PRIORITY
        user = tx.users.get(name.partition(OWNER_SEPARATOR)[0])
        is_exempt = user is None or user.is_admin or tx.projects.get_roles(user, None).get(project) is Role.MAINTAINER
        return HIGHEST_PRIORITY if is_exempt else row.max_priority


def describe_max_priority(project: str, maximum: int) -> str:
    """Return why a submitter cannot have a higher priority, and what to do."""
    return (
        f"the submitters of the project {project} can use priorities up to {maximum}; ask a maintainer to change the "
        "priority once the run has started, or an administrator to raise the project's `max_priority`"
    )


def limit_priorities(plan: RunPlan, maximum: int) -> RunPlan:
    """Lower the priorities above a maximum. Rejecting them could fail a run long after it was accepted."""
    if maximum >= HIGHEST_PRIORITY:
        return plan
    tasks = (replace(task, priority=maximum) if task.priority > maximum else task for task in plan.tasks)
    return replace(plan, tasks=tuple(tasks))


def load_active_policy(tx: Transaction, cached: ActiveSchedulingPolicy) -> ActiveSchedulingPolicy:
    """Return the current policy, which is usually the cached one. Raise `ValueError` if it cannot be parsed."""
    projects = tx.projects.load_limited()
    if tx.scheduling.get_version() == cached.version:
        return cached._replace(projects=projects)
    row = tx.scheduling.get_latest()
    try:
        return (
            ActiveSchedulingPolicy(projects=projects)
            if row is None
            else ActiveSchedulingPolicy(row.version, parse_scheduling_policy(json.loads(row.text)), projects)
        )
    except InvalidWorkflowError as error:  # The policy was written by a later release.
        raise ValueError(f"the scheduling file cannot be read: {error}") from error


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


_EMPTY_CLASS = TaskClassSpec()
_EMPTY_RULE = TaskClassRuleSpec(when="true")


def apply_task_classes(plan: RunPlan, scheduling_policy: SchedulingPolicy) -> RunPlan:
    """Return the plan with the task classes and the owner's quota applied.

    The class given in the submission takes precedence, then the class in the workflow, and then the first matching
    rule.

    Raises:
        InvalidWorkflowError: If a class is unknown or not permitted, if a priority exceeds the maximum of its class,
            or if a task uses a limit of another project.
    """
    _check_limit_projects(plan)
    run = plan.run
    if not (
        plan.classes
        or run.task_class
        or scheduling_policy.rules
        or scheduling_policy.quotas
        or DEFAULT_CLASS in scheduling_policy.classes
    ):
        return plan
    named = {run.task_class} if run.task_class else plan.classes
    if problems := list(
        islice(filter(None, (_get_class_error(name, run, scheduling_policy) for name in sorted(named))), 10)
    ):
        raise InvalidWorkflowError(problems)
    attributes = {"workflow": plan.name, "owner": run.owner, "project": run.project}
    rule = next(
        (candidate for candidate in scheduling_policy.rules if parse_requirement(candidate.when).matches(attributes)),
        _EMPTY_RULE,
    )
    cache: dict[object, dict[str, Any]] = {}
    tasks = []
    for task in plan.tasks:
        key = task.scheduling_key, task.priority, task.policy, task.explicit_fields
        if key not in cache:
            cache[key] = _get_class_overrides(task, run, rule, scheduling_policy)
        tasks.append(replace(task, **cache[key]))
    return replace(plan, tasks=tuple(tasks))


def _check_limit_projects(plan: RunPlan) -> None:
    """Reject the limits of other projects. This needs the plan, because a template can build the name of a limit."""
    for task in plan.tasks:
        for use in task.scheduling_key.limits:
            if get_limit_project(use.name) not in (None, plan.run.project):
                advice = f"use a shared limit, or one named {PROJECT_PREFIX}{plan.run.project}:NAME"
                raise InvalidWorkflowError(
                    [f"tasks.{task.name}.limits: {use.name} belongs to another project; {advice}"]
                )


def _get_class_error(name: str, run: RunAttributes, scheduling_policy: SchedulingPolicy) -> str | None:
    if name not in scheduling_policy.classes:
        return (
            f"task_class: there is no class '{name}'; "
            f"available classes: {', '.join(scheduling_policy.classes)}{suggest_name(name, scheduling_policy.classes)}"
        )
    allow = scheduling_policy.classes[name].allow
    if allow is None or run.owner in allow.owners or run.project in allow.projects:
        return None
    return f"task_class: {run.owner} may not use the class {name}; an admin can add the owner or project to its `allow`"


def _get_class_overrides(
    task: TaskPlan, run: RunAttributes, rule: TaskClassRuleSpec, scheduling_policy: SchedulingPolicy
) -> dict[str, Any]:
    """Return the scheduling key, priority and policy that a task has after its task class is applied."""
    chosen = run.task_class or task.policy.task_class
    name = chosen or rule.task_class or (DEFAULT_CLASS if DEFAULT_CLASS in scheduling_policy.classes else "")
    fields = scheduling_policy.classes.get(name, _EMPTY_CLASS)
    priority = task.priority
    max_priority = scheduling_policy.get_max_priority(name)
    if run.priority is None and "priority" not in task.explicit_fields:
        defaults = (fields.priority, rule.priority) if chosen else (rule.priority, fields.priority)
        priority = min(next(candidate for candidate in (*defaults, priority) if candidate is not None), max_priority)
    if priority > max_priority:
        where = f"tasks.{task.name}.priority" if run.priority is None else "priority"
        raise InvalidWorkflowError(
            [f"{where}: {priority} exceeds the maximum priority of the class {name}: {max_priority}"]
        )
    policy = task.policy.model_copy(update={"task_class": name, **_get_class_defaults(task, fields)})
    quota = (
        [] if scheduling_policy.get_quota(run.owner).max_running is None else [LimitUse(QUOTA_PREFIX + run.owner, 1)]
    )
    # A task that uses one of the limits of its class may take more units or hold them longer, but never less.
    uses = [*task.scheduling_key.limits, *(limit.to_use() for limit in fields.limits), *quota]
    key = add_limits(task.scheduling_key, merge_limit_uses(uses))
    return {"scheduling_key": key, "priority": priority, "policy": policy}


def _get_class_defaults(task: TaskPlan, fields: TaskClassSpec) -> dict[str, Any]:
    """Return the queue order of a task class, and those of its defaults that the task does not set itself.

    A task that runs without a worker gets no defaults.
    """
    if task.kind in WORKERLESS_KINDS:
        return {}
    found: dict[str, Any] = {"queue_order": fields.order}
    for name, default in (("start_timeout_s", fields.start_timeout), ("deadline_s", fields.deadline)):
        if default is not None and getattr(task.policy, name) is None:
            found[name] = default.total_seconds()
    if task.policy.deadline_at is not None:
        found.pop("deadline_s", None)
    if fields.retries is not None and "retries" not in task.explicit_fields:
        found["retries"] = fields.retries
    return found
