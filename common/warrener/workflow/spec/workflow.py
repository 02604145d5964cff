"""The top-level fields of a workflow, and the parser that builds a `WorkflowSpec` from them.

User input is validated strictly: an unknown field is an error that suggests the closest known field. All problems are
collected, and none is raised here.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Annotated, Any, Literal

from pydantic import AfterValidator, Field

from warrener.core.json_utils import Json
from warrener.core.kinds import TaskKind
from warrener.core.validation import Problem, format_name
from warrener.messages.base import DigestText
from warrener.workflow.spec.base import NameRule, SpecModel, reject_unsupported_fields, validate_model, validate_name
from warrener.workflow.spec.data import TopicName, parse_awaits
from warrener.workflow.spec.params import ParamSpec, apply_env_values, parse_params
from warrener.workflow.spec.task import (
    INHERITED_FIELD,
    ClassName,
    InheritedSpec,
    SiteName,
    TaskSpec,
    validate_submit_time_template,
)
from warrener.workflow.spec.task_parser import TaskParser, assign_sites, parse_defaults
from warrener.workflow.spec.triggers import DatasetSpec

if TYPE_CHECKING:
    from collections.abc import Mapping

MAX_WORKFLOW_BYTES = 64 * 1024 * 1024
"""The maximum size of a definition in UTF-8, whether it is YAML or JSON."""
MAX_TASKS = 100_000
"""The maximum number of tasks in a definition."""
MAX_SUB_WORKFLOWS = 100
"""The maximum number of sub-workflows in a definition."""
MAX_GENERATOR_TASKS = 100
"""The maximum number of tasks that generate other tasks."""
MAX_READY_QUEUES = 1_000
"""The maximum number of ready queues that a definition's tasks use. Schedulers visit every queue in every tick."""


_WORKFLOW_NAME_RULE = NameRule(
    re.compile(r"[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?"),
    "a workflow name must have 1 to 64 characters of a-z, 0-9 and -, and must not begin or end with -",
)


def get_size_error(text: str) -> str | None:
    """Return an error message if the YAML or JSON text of a definition is too large, and otherwise None."""
    size_bytes = len(text.encode(errors="replace"))
    return (
        f"has {size_bytes:,} bytes, and the maximum is {MAX_WORKFLOW_BYTES:,}"
        if size_bytes > MAX_WORKFLOW_BYTES
        else None
    )


class GroupSpec(SpecModel):
    """A task group. At most `max` of its tasks are active at the same time in one run."""

    max: int = Field(ge=1, le=1_000_000, strict=True)


class ConcurrencySpec(SpecModel):
    """Limits how many runs with the same key are active in a project. `when_full` decides what happens to the next."""

    key: Annotated[str, AfterValidator(validate_submit_time_template)] = Field(min_length=1, max_length=1_000)
    max: int = Field(default=1, ge=1, le=1_000, strict=True)
    when_full: Literal["queue", "reject", "replace_waiting", "cancel_running"] = "queue"


class CodePackageSpec(SpecModel):
    """The code package with the files of all jobs. `source` describes its origin, for display only."""

    digest: DigestText
    source: str = Field(default="", max_length=2_000)


class NotifySpec(SpecModel):
    """The events for which the owner of a run receives an email."""

    on: tuple[Literal["ended", "failed", "late"], ...] = Field(min_length=1, max_length=3)
    to: Literal["owner"] = "owner"


class WorkflowFieldsSpec(SpecModel):
    """The top-level fields of a workflow."""

    workflow: str
    version: str = Field(default="", max_length=64)
    description: str = ""
    params: dict[str, Any] = Field(default={})
    values: dict[str, dict[str, Any]] = Field(default={}, max_length=20)
    values_for: str | None = None
    code: CodePackageSpec | None = None
    notify: NotifySpec | None = None
    site: SiteName = ""
    task_class: ClassName = Field(default="", alias="class")
    concurrency: ConcurrencySpec | None = None
    schedule: Any = None
    on: Any = None
    awaits: Any = None
    datasets: dict[TopicName, DatasetSpec] = Field(default={}, max_length=100)
    calendars: dict[str, Any] = Field(default={})
    defaults: dict[str, Any] = Field(default={})
    tasks: dict[str, Any]
    finally_tasks: tuple[str, ...] = Field(default=(), alias="finally", max_length=1_000)
    on_failure: Literal["continue", "stop", "fail_fast"] = "continue"
    workflows: dict[str, Any] = Field(default={}, max_length=MAX_SUB_WORKFLOWS)
    max_parallel: int | None = Field(default=None, ge=1, le=1_000_000, strict=True)
    groups: dict[str, GroupSpec] = Field(default={}, max_length=1_000)


@dataclass(frozen=True, slots=True)
class WorkflowSpec:
    """A parsed workflow whose task dependencies have not been validated yet."""

    name: str
    version: str
    params: Mapping[str, ParamSpec]
    tasks: tuple[TaskSpec, ...]
    finally_tasks: tuple[str, ...] = ()
    """The names of the `finally` tasks, which start after all other tasks have finished."""
    on_failure: str | None = None
    groups: Mapping[str, int] = field(default_factory=dict)
    concurrency: ConcurrencySpec | None = None


def parse_workflow_spec(definition: Mapping[str, Json], problems: list[Problem]) -> WorkflowSpec | None:
    """Parse a definition given as JSON. Return None if its problems prevent parsing the tasks."""
    raw_fields = reject_unsupported_fields(definition, "workflow", (), problems)
    inherited = (
        validate_model(InheritedSpec, raw_fields.pop(INHERITED_FIELD, {}), (INHERITED_FIELD,), problems)
        or InheritedSpec()
    )
    header = _parse_header(raw_fields, problems)
    if header is None:
        return None
    if not header.tasks:
        problems.append(Problem(("tasks",), "a workflow needs at least one task"))
    if len(header.tasks) > MAX_TASKS:
        problems.append(Problem(("tasks",), f"{len(header.tasks)} tasks; a workflow can have at most {MAX_TASKS}"))
        return None
    params = apply_env_values(parse_params(header.params, problems), header.values, header.values_for, problems)
    for n, name in enumerate(header.finally_tasks):
        if name not in header.tasks:
            problems.append(Problem(("finally", n), f"there is no task '{name[:80]}'", name, header.tasks))
    groups = {name: group.max for name, group in header.groups.items()}
    if header.max_parallel is not None:
        groups[""] = header.max_parallel
    defaults = parse_defaults(({"class": header.task_class} if header.task_class else {}) | header.defaults, problems)
    parser = TaskParser(defaults, header.tasks, problems, frozenset(header.finally_tasks), groups, inherited)
    tasks = assign_sites(tuple(parser.parse(name) for name in header.tasks), header.site, header.tasks, problems)
    tasks = _apply_workflow_settings(header, tasks, inherited.zone, problems)
    if sum(task.policy.generates_tasks for task in tasks) > MAX_GENERATOR_TASKS:
        message = (
            f"more than {MAX_GENERATOR_TASKS} tasks add other tasks, and each addition parses the whole workflow again"
        )
        problems.append(Problem(("tasks",), f"{message}; add them all from one task"))
    if len({(task.scheduling_key, task.templated_limits, task.policy.requires) for task in tasks}) > MAX_READY_QUEUES:
        message = (
            f"the tasks use more than {MAX_READY_QUEUES:,} different combinations of limits, requires, "
            "site and app; use fewer"
        )
        problems.append(Problem(("tasks",), message))
    on_failure = None if header.on_failure == "continue" else header.on_failure
    groups = groups | parser.map_groups
    return WorkflowSpec(
        header.workflow, header.version, params, tasks, header.finally_tasks, on_failure, groups, header.concurrency
    )


def _apply_workflow_settings(
    header: WorkflowFieldsSpec, tasks: tuple[TaskSpec, ...], outer_zone: str | None, problems: list[Problem]
) -> tuple[TaskSpec, ...]:
    """Apply the workflow's wait conditions, code package and time zone to its tasks."""
    if awaits := parse_awaits(header.awaits, (), problems):
        tasks = tuple(_add_workflow_awaits(task, awaits) for task in tasks)
    if header.code is not None:
        for job in (task for task in tasks if task.kind is TaskKind.JOB):
            job.spec["code"] = header.code.digest
    zone = header.schedule.get("zone") if isinstance(header.schedule, dict) else outer_zone
    if isinstance(zone, str):
        tasks = tuple(_apply_timezone(task, zone) for task in tasks)
    return tasks


def _add_workflow_awaits(task: TaskSpec, awaits: list[Json]) -> TaskSpec:
    """Append the workflow's wait conditions to those of a task, if it is a root task."""
    if task.needs or task.policy.is_finally or task.cleanup_of is not None:
        return task
    data = {**task.data, "awaits": [*task.data.get("awaits", ()), *awaits]}
    return replace(task, spec=dict(task.spec), data=data, policy=task.policy.model_copy(update={"uses_events": True}))


def _apply_timezone(task: TaskSpec, zone: str) -> TaskSpec:
    """Apply the schedule's time zone to a task's wait windows and `deadline_at`, unless they specify their own."""
    if "awaits" in task.data:
        task = replace(
            task, data={**task.data, "awaits": [{"zone": zone, **condition} for condition in task.data["awaits"]]}
        )
    wall_time = task.policy.deadline_at
    if wall_time is None or " " in wall_time:
        return task
    return replace(task, policy=task.policy.model_copy(update={"deadline_at": f"{wall_time} {format_name(zone)}"}))


def _parse_header(fields: Mapping[str, Json], problems: list[Problem]) -> WorkflowFieldsSpec | None:
    """Parse the top-level fields. Invalid fields are reported and dropped, so that the tasks can still be checked."""
    found: list[Problem] = []
    header = validate_model(WorkflowFieldsSpec, fields, (), found)
    problems.extend(found)
    if header is None:
        invalid_fields = {problem.path[0] for problem in found if problem.path}
        if "tasks" in invalid_fields or "tasks" not in fields:
            return None
        valid_fields = {name: value for name, value in fields.items() if name not in invalid_fields}
        return validate_model(WorkflowFieldsSpec, {"workflow": "unnamed", **valid_fields}, (), problems)
    validate_name(header.workflow, _WORKFLOW_NAME_RULE, ("workflow",), problems)
    return header
