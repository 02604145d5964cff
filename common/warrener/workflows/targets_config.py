"""The targets file, in which administrators describe an installation's targets and their programs.

Users only refer to targets and programs by name.

    targets:
      hpc:
        defaults: {memory: 2GiB, timeout: 1h}
        max: {cpus: 128, memory: 500GiB, timeout: 2d}
        options: {partition: [batch, gpu]}                # jobs may choose only these values
        init: [source /etc/profile.d/modules.sh]
      cloud:
        type: kubernetes                                  # a plug-in, which defines the fields of `config`
        config: {namespace: jobs}
    programs:
      gromacs:
        hpc: {modules: [gromacs/2024], argv: [gmx]}
        local: {argv: [/opt/gmx]}

A job that names no target runs on its run's target, which is `local` by default. The file does not say how a worker
connects to its target; that belongs in the worker's settings.

This module also checks jobs against the file: the targets and programs that a job names must exist, and its
requests must be within the target's limits. The file is applied to a plan before the plan is stored, so a run keeps the
defaults, programs and limits that it was planned with. Applying it involves no I/O.
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from datetime import timedelta
from functools import cache, cached_property
from typing import TYPE_CHECKING, Annotated, Any, Literal, NamedTuple

from pydantic import AfterValidator, Field, ValidationError, model_validator
from pydantic.json_schema import SkipJsonSchema

from warrener.core.errors import InvalidWorkflowError
from warrener.core.ids import is_valid_name
from warrener.core.json_utils import Json, dump_json
from warrener.core.sizes import format_binary_size
from warrener.core.task_kinds import TaskKind
from warrener.core.task_queues import (
    LOCAL_TARGET,
    get_job_queue,
    get_queue_target,
    get_target_queue,
    is_target_name,
    qualify_with_account,
)
from warrener.core.task_states import TaskRole
from warrener.core.validation_messages import (
    MAX_PROBLEMS,
    JsonPath,
    ValidationProblem,
    describe_value,
    find_non_json,
    format_location,
    format_name,
    format_problems,
    sort_problems,
)
from warrener.plugins import PluginError
from warrener.scheduling.retries import PositiveDuration, format_duration
from warrener.scheduling.task_policy import TaskPolicy
from warrener.targets.shell_setup import validate_module_name
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.plan import MAX_PLAN_BYTES, RunPlan, TaskPlan
from warrener.workflows.planning.target_settings import (
    TargetJobSettings,
    apply_target_settings,
    get_extra_time_s,
    validate_option_values,
    validate_resource_limits,
    validate_timeout,
    validate_total_time,
)
from warrener.workflows.spec.base import (
    NameSyntaxRule,
    SpecModel,
    reject_misplaced_fields,
    validate_model,
    validate_name,
)
from warrener.workflows.spec.batch_options import parse_batch_options, validate_batch_option
from warrener.workflows.spec.resources import ResourcesSpec
from warrener.workflows.spec.task_kinds import PROGRAM_NAME_REGEX
from warrener.workflows.templates import TEMPLATE_OPEN

if TYPE_CHECKING:
    from warrener.db.base import Transaction

MAX_TARGETS_FILE_BYTES = 256 * 1024
"""The maximum size of the targets file as JSON."""

_PROGRAM_NAME_RULE = NameSyntaxRule(
    re.compile(PROGRAM_NAME_REGEX.strip("^$")),
    "a program name must have 1 to 64 letters, digits, ., _, + and -",
)
_MAX_LINE_LENGTH = 500
_MAX_ACCOUNT_LENGTH = 32
_MAX_ACCOUNT_TARGET_LENGTH = 20
"""The maximum lengths of an account's name and its target's name. Both become part of the worker's name."""


def _validate_line(value: str) -> str:
    """Validate a single line of text, without control characters that could affect a terminal or end a command."""
    if not value.strip() or len(value) > _MAX_LINE_LENGTH or not value.isprintable():
        raise ValueError(f"{format_name(value)!r} must be one line of 1 to {_MAX_LINE_LENGTH} visible characters")
    return value


def _validate_account(value: str) -> str:
    if not is_valid_name(value) or len(value) > _MAX_ACCOUNT_LENGTH:
        raise ValueError(
            f"{format_name(value)!r} is not a valid account name: "
            f"use 1 to {_MAX_ACCOUNT_LENGTH} characters of a-z, 0-9, _ and -"
        )
    return value


def _validate_option_choices(value: dict[str, tuple[str, ...]]) -> dict[str, tuple[str, ...]]:
    for name, allowed in value.items():
        for choice in allowed or ("",):
            validate_batch_option(name, choice)
    return value


SingleLine = Annotated[str, AfterValidator(_validate_line)]


class TargetResourcesSpec(ResourcesSpec):
    """The default or the maximum request of a job on a target."""

    timeout: PositiveDuration | None = None
    """How long one attempt may run."""


class TargetSpec(SpecModel):
    """The defaults, limits and accounts of one target, such as a cluster, as written in the targets file."""

    type: str | None = None
    """The name of the target's plug-in. It is needed only for `config`, because the workers' settings select it."""
    config: dict[str, Any] = Field(default={})
    """The settings that the plug-in defines."""
    defaults: TargetResourcesSpec = TargetResourcesSpec()
    """The resources of a job that does not request any."""
    max: TargetResourcesSpec = TargetResourcesSpec()
    options: Annotated[dict[str, tuple[str, ...]], AfterValidator(_validate_option_choices)] = Field(default={})
    """The batch system options that a job may set, each with its allowed values."""
    init: tuple[SingleLine, ...] = Field(default=(), max_length=20)
    """Shell lines that run before each command."""
    account: Literal["service", "per owner"] = "service"
    """Whether all jobs run under one service account, or each job runs under the account of its run's owner."""
    accounts: dict[SingleLine, Annotated[str, AfterValidator(_validate_account)]] = Field(default={}, max_length=10_000)
    """The account on the target for each owner who has one."""

    @model_validator(mode="after")
    def _validate_accounts(self) -> TargetSpec:
        if self.account == "service" and self.accounts:
            raise ValueError("`accounts` requires `account: per owner`; without it, all jobs run under one account")
        if self.account == "per owner" and not self.accounts:
            raise ValueError("`account: per owner` needs the account of each owner: accounts: {ada: ada42}")
        return self

    @model_validator(mode="after")
    def _validate_defaults(self) -> TargetSpec:
        for name in ("memory", "disk", "timeout"):
            maximum = getattr(self.max, name)
            default = getattr(self.defaults, name)
            if maximum is not None and default is None:
                raise ValueError(
                    f"max.{name} requires defaults.{name}; otherwise a job that does not set it would have no limit"
                )
        for name, maximum in (dict(self.max) | self.max_resources).items():
            default = getattr(self.defaults, name)
            if maximum is not None and default is not None and default > maximum:
                raise ValueError(f"defaults.{name} is more than max.{name}")
        return self

    @cached_property
    def default_resources(self) -> dict[str, float]:
        """The default resources except the timeout. Limited CPUs and GPUs default to one core and no GPU."""
        bounded = {"cpus": 1, "gpus": 0}
        implicit = {name: value for name, value in bounded.items() if getattr(self.max, name) is not None}
        return implicit | get_resource_amounts(self.defaults)

    @cached_property
    def max_resources(self) -> dict[str, float]:
        """The resource limits except the timeout. A job gets at most one node unless administrators allow more."""
        return {"nodes": 1} | get_resource_amounts(self.max)

    @property
    def max_time_s(self) -> float | None:
        """The maximum run time of a job, or None if it is unlimited."""
        return None if self.max.timeout is None else self.max.timeout.total_seconds()


def get_resource_amounts(resources: ResourcesSpec) -> dict[str, float]:
    """Return the resources that are set, except the timeout."""
    return resources.model_dump(exclude_none=True, exclude={"timeout"})


class InstalledProgramSpec(SpecModel):
    """How to run a program on one target."""

    argv: tuple[SingleLine, ...] = Field(min_length=1, max_length=100)
    """The start of the command. The job's arguments are appended to it."""
    modules: tuple[Annotated[str, AfterValidator(validate_module_name)], ...] = Field(default=(), max_length=20)


ProgramSpec = Annotated[dict[str, InstalledProgramSpec], Field(min_length=1)]
"""How a program is installed on each target, by the target's name."""


class TargetsConfig(SpecModel):
    """The targets and programs of an installation.

    If both are empty, every target name is accepted and no program is available.
    """

    targets: dict[str, TargetSpec] = Field(default={}, max_length=1_000)
    programs: dict[str, ProgramSpec] = Field(default={}, max_length=1_000)

    allow_any_options: bool = Field(default=False, strict=True)
    """Whether jobs may set every batch system option that their target does not list, to any value."""
    local_capacity: SkipJsonSchema[dict[str, int]] = Field(default={})
    """The cores and bytes of a single user's machine, which its server records. No larger worker can ever join it."""

    def __bool__(self) -> bool:
        return bool(self.targets or self.programs)

    def get_target(self, name: str) -> TargetSpec | None:
        """Return the target with this name, or None if there is none. The target `local` always exists."""
        return self.targets.get(name, TargetSpec() if name == LOCAL_TARGET or not self else None)

    def find_personal_target(self, owner: str, user: str) -> str | None:
        """Return the name of a target on which an owner has an account that another user does not share, if any."""
        for name, target in self.targets.items():
            if target.accounts.get(owner) not in (None, target.accounts.get(user)):
                return name
        return None


EMPTY_TARGETS_CONFIG = TargetsConfig()


class ActiveTargetsConfig(NamedTuple):
    """The targets file that is in effect. Version 0 means that no file has ever been applied."""

    version: int = 0
    config: TargetsConfig = EMPTY_TARGETS_CONFIG


NO_ACTIVE_TARGETS = ActiveTargetsConfig()
"""The value of a cache before the first load. The database may have defaults, which also have version 0."""


def load_active_targets(tx: Transaction, cached: ActiveTargetsConfig) -> ActiveTargetsConfig:
    """Return the current targets file, which is usually the cached one. Raise `ValueError` if it is unreadable."""
    if cached is not NO_ACTIVE_TARGETS and tx.targets.get_version() == cached.version:
        return cached
    row = tx.targets.get_effective()
    if row is None:
        return ActiveTargetsConfig()
    try:
        config = parse_targets_config(json.loads(row.text), is_applied=True)
        capacity = tx.targets.get_default().get("local_capacity", {})
        return ActiveTargetsConfig(row.version, config.model_copy(update={"local_capacity": capacity}))
    except InvalidWorkflowError as error:  # The file was written by a later release.
        raise ValueError(f"version {row.version} of the targets file cannot be read: {error}") from error


def parse_targets_config(value: Json, *, is_applied: bool = False) -> TargetsConfig:
    """Validate a targets file. Raise `InvalidWorkflowError` with all its problems.

    Args:
        value: The content of the file.
        is_applied: Whether the gateway has already accepted the file. The plug-ins of its targets are then not loaded,
            so that a missing one does not make the whole file unreadable.
    """
    if value is None:
        return EMPTY_TARGETS_CONFIG
    if not isinstance(value, Mapping):
        raise InvalidWorkflowError(
            [f"{_locate(())}: expected a mapping with targets: and programs:, got {describe_value(value)}"]
        )
    problems = list(find_non_json(dict(value)))
    if not problems and len(dump_json(dict(value))) > MAX_TARGETS_FILE_BYTES:
        problems.append(ValidationProblem((), f"is larger than {MAX_TARGETS_FILE_BYTES // 1024} KiB"))
    if problems:
        raise InvalidWorkflowError(format_problems(problems, _locate))
    targets = {
        name: reject_misplaced_fields(fields, "target", ("targets", name), problems)
        for name, fields in _get_mapping(value, "targets").items()
        if isinstance(fields, Mapping)
    }
    accepted = {**value, "targets": {**value["targets"], **targets}} if targets else value
    found = validate_model(TargetsConfig, accepted, (), problems)
    _validate_names(_get_mapping(value, "targets"), _get_mapping(value, "programs"), problems)
    for name, target in found.targets.items() if found is not None else ():
        if not is_applied:
            _validate_type_config(target, ("targets", name), problems)
        if target.accounts and (name == LOCAL_TARGET or len(name) > _MAX_ACCOUNT_TARGET_LENGTH):
            message = f"a target with accounts needs its own name, of at most {_MAX_ACCOUNT_TARGET_LENGTH} characters"
            problems.append(ValidationProblem(("targets", name), message))
    if problems or found is None:
        raise InvalidWorkflowError(format_problems(sort_problems(problems, value), _locate))
    return found


def _validate_type_config(target: TargetSpec, path: JsonPath, problems: list[ValidationProblem]) -> None:
    """Validate a target's `config` with the model of its plug-in."""
    if target.type is None:
        if target.config:
            problems.append(
                ValidationProblem((*path, "config"), "requires `type`, the name of the plug-in that it is for")
            )
        return
    from warrener.targets.provider import TARGET_PROVIDERS

    try:
        model = TARGET_PROVIDERS.load(target.type).config_model
    except PluginError as error:
        problems.append(ValidationProblem((*path, "type"), str(error)))
    else:
        validate_model(model, target.config, (*path, "config"), problems)


def _validate_names(
    targets: Mapping[str, Json], programs: Mapping[str, Json], problems: list[ValidationProblem]
) -> None:
    for name in targets:
        if not is_target_name(name):
            message = (
                f"{format_name(name)!r} is not a valid target name: use 1 to 64 characters of a-z, 0-9, _ and single -"
            )
            problems.append(ValidationProblem(("targets", name), message))
    for name, installations in programs.items():
        validate_name(name, _PROGRAM_NAME_RULE, ("programs", name), problems)
        for target in installations if isinstance(installations, Mapping) else ():
            if target not in targets and target != LOCAL_TARGET:
                message = f"there is no target '{format_name(target)}' in targets:"
                problems.append(
                    ValidationProblem(("programs", name, target), message, target, [*targets, LOCAL_TARGET])
                )


def _locate(path: JsonPath) -> str:
    return format_location(path) if path else "the targets file"


def _get_mapping(value: Mapping[str, Any], part: str) -> Mapping[str, Any]:
    found = value.get(part)
    return found if isinstance(found, Mapping) else {}


def diff_configs(before: Json, after: Json) -> list[str]:
    """Return one line for each value that was added, removed or changed between two configuration files."""
    old = dict(_flatten(before, ()))
    new = dict(_flatten(after, ()))
    lines = []
    for path in [*old, *(path for path in new if path not in old)]:
        if path not in new:
            lines.append(f"- {format_location(path)}: {format_name(old[path])}")
        elif path not in old:
            lines.append(f"+ {format_location(path)}: {format_name(new[path])}")
        elif old[path] != new[path]:
            lines.append(f"~ {format_location(path)}: {_format_difference(old[path], new[path])}")
    return lines


def _format_difference(old: str, new: str) -> str:
    """Format an old and a new value. Long values are shown from shortly before their first difference."""
    common_length = next(
        (n for n, pair in enumerate(zip(old, new, strict=False)) if pair[0] != pair[1]), min(len(old), len(new))
    )
    start = max(0, common_length - _DIFF_CONTEXT_CHARS)
    return " → ".join("…" * bool(start) + format_name(text[start:]) for text in (old, new))


_DIFF_CONTEXT_CHARS = 40


def _flatten(value: Json, path: JsonPath) -> list[tuple[JsonPath, str]]:
    if isinstance(value, Mapping) and value:
        return [leaf for name, inner in value.items() for leaf in _flatten(inner, (*path, name))]
    return [] if value in (None, {}) and not path else [(path, dump_json(value))]


def apply_targets(plan: RunPlan, targets_config: TargetsConfig) -> RunPlan:
    """Return the plan with the settings of each job's target applied.

    Raises:
        InvalidWorkflowError: If a job does not fit its target. The error lists all problems.
    """
    if plan.run.target is not None:
        plan = replace(plan, tasks=_route_to_run_target(plan.tasks, plan.run.target))
    if not targets_config and not any(
        task.kind is TaskKind.JOB and _requires_targets_config(task, targets_config) for task in plan.tasks
    ):
        return plan
    applier = _TargetSettingsApplier(targets_config, plan.run.target)
    tasks = tuple(applier.apply(task) if task.kind is TaskKind.JOB else task for task in plan.tasks)
    if any(target.accounts for target in targets_config.targets.values()):
        tasks = tuple(_route_to_account(task, plan.run.owner, targets_config, applier.problems) for task in tasks)
    applier.problems += _validate_env_targets(tasks, targets_config)
    tasks = tuple(_apply_to_env_task(task, plan.run.owner, targets_config) for task in tasks)
    size = plan.size_bytes + sum(
        len(task.spec_json) - len(old.spec_json) for task, old in zip(tasks, plan.tasks, strict=True)
    )
    if size > MAX_PLAN_BYTES:
        message = f"the jobs of this run exceed {MAX_PLAN_BYTES:,} bytes after their targets' settings are applied"
        applier.problems.append(ValidationProblem(("tasks",), message))
    if applier.problems:
        raise InvalidWorkflowError(format_problems(applier.problems))
    return replace(plan, tasks=tasks, size_bytes=size)


def validate_jobs(definition: WorkflowDefinition, targets_config: TargetsConfig) -> Iterator[ValidationProblem]:
    """Check a workflow's jobs against the targets file, and yield the problems that do not depend on parameters."""
    for task in definition.task_templates:
        if task.kind is TaskKind.JOB:
            problems: list[ValidationProblem] = []
            _resolve_target_settings(task, targets_config, None, problems)
            yield from problems
    yield from _validate_env_targets(definition.task_templates, targets_config)


def _validate_env_targets(tasks: Iterable[TaskPlan], targets_config: TargetsConfig) -> Iterator[ValidationProblem]:
    """Check the targets of the env tasks that the user wrote. Those of generated ones are checked with their jobs."""
    for task in tasks:
        if task.kind is TaskKind.ENV and task.role is not TaskRole.BUILDER:
            name = task.spec.get("template", task.spec).get("target") or LOCAL_TARGET
            if targets_config.get_target(name) is None:
                yield _describe_unknown_target(task, name, targets_config)


def _describe_unknown_target(task: TaskPlan, name: str, targets_config: TargetsConfig) -> ValidationProblem:
    message = f"there is no target '{format_name(name)}' in this installation"
    return ValidationProblem((*task.spec_path, "target"), message, name, [*targets_config.targets, LOCAL_TARGET])


def _route_to_run_target(tasks: tuple[TaskPlan, ...], name: str) -> tuple[TaskPlan, ...]:
    """Route the jobs and env tasks that name no target to their run's target. Their cache keys stay the same."""
    policies: dict[int, TaskPolicy] = {}  # Many tasks share one policy.
    unmark = cache(lambda policy: policy.model_copy(update={"is_confinable": False}))

    def route(task: TaskPlan) -> TaskPlan:
        if task.policy.is_confinable:
            task = replace(task, policy=unmark(task.policy))
        if task.kind not in (TaskKind.JOB, TaskKind.ENV) or task.spec.get("template", task.spec).get("target"):
            return task
        if id(task.policy) not in policies:  # The job still uses its run's directory.
            policies[id(task.policy)] = task.policy.model_copy(update={"allows_cross_site": True})
        key = task.scheduling_key._replace(task_queue=get_target_queue(task.kind, name))
        return replace(task, scheduling_key=key, policy=policies[id(task.policy)])

    return tuple(map(route, tasks))


def _route_to_account(
    task: TaskPlan, owner: str, targets_config: TargetsConfig, problems: list[ValidationProblem]
) -> TaskPlan:
    """Route a job to the task queue for its owner's account, if its target uses per-owner accounts."""
    name = get_queue_target(task.scheduling_key.task_queue) or ""
    target = targets_config.targets.get(name)
    if target is None or not target.accounts:
        return task
    if owner in target.accounts:
        task_queue = get_job_queue(qualify_with_account(name, target.accounts[owner]))
        return replace(task, scheduling_key=task.scheduling_key._replace(task_queue=task_queue))
    if len(problems) <= MAX_PROBLEMS:
        message = f"the owner '{format_name(owner)}' has no account on {name}; an admin can add one to the targets file"
        problems.append(ValidationProblem((*task.spec_path, "target"), message))
    return task


def _apply_to_env_task(task: TaskPlan, owner: str, targets_config: TargetsConfig) -> TaskPlan:
    """Give an env task the account, the `init` lines and the `config` that the jobs of its target get."""
    if task.kind is not TaskKind.ENV:
        return task
    name = task.scheduling_key.task_queue.partition(".")[2]
    target = targets_config.targets.get(name) or targets_config.targets.get(LOCAL_TARGET) or TargetSpec()
    if owner in target.accounts:
        task_queue = get_target_queue(task.kind, qualify_with_account(name, target.accounts[owner]))
        task = replace(task, scheduling_key=task.scheduling_key._replace(task_queue=task_queue))
    setup = {key: value for key, value in (("init", [*target.init]), ("config", dict(target.config))) if value}
    if not setup:
        return task
    fields = {**task.spec.get("template", task.spec), **setup}
    spec = {**task.spec, "template": fields} if task.is_unresolved else fields
    return replace(task, spec=spec, spec_json=dump_json(spec))


def _requires_targets_config(task: TaskPlan, config: TargetsConfig) -> bool:
    """Return whether a job uses a field that only a targets file can resolve."""
    raw_spec = task.spec.get("template", task.spec)
    return (
        "program" in raw_spec
        or "target_options" in raw_spec
        or ("resources" in raw_spec and bool(config.local_capacity))
    )


@dataclass(slots=True)
class _TargetSettingsApplier:
    """Applies the defaults and limits in the targets file to the jobs of one run.

    Results are cached, because many tasks share their spec or policy.
    """

    config: TargetsConfig
    run_target: str | None
    problems: list[ValidationProblem] = field(default_factory=list)
    _task_cache: dict[tuple[int, int], TaskPlan] = field(default_factory=dict)
    _policy_cache: dict[tuple[int, str, float], TaskPolicy] = field(default_factory=dict)

    def apply(self, task: TaskPlan) -> TaskPlan:
        """Return the plan of a job with its target's settings applied."""
        key = (id(task.spec), id(task.policy))
        cached = self._task_cache.get(key)
        if cached is not None:
            return replace(task, spec=cached.spec, spec_json=cached.spec_json, policy=cached.policy)
        found: list[ValidationProblem] = []
        result = task if len(self.problems) > MAX_PROBLEMS else self._apply_uncached(task, found)
        if not found:
            self._task_cache[key] = result
        self.problems += found
        return result

    def _apply_uncached(self, task: TaskPlan, problems: list[ValidationProblem]) -> TaskPlan:
        settings = _resolve_target_settings(task, self.config, self.run_target, problems)
        if problems:
            return task
        if "template" in task.spec:
            spec = {**task.spec, "target_settings": settings._asdict()}
        else:
            spec = apply_target_settings(task.spec, settings, task.spec_path, problems)
        return replace(task, spec=spec, spec_json=dump_json(spec), policy=self._get_policy(task, settings.target))

    def _get_policy(self, task: TaskPlan, name: str) -> TaskPolicy:
        extra_s = get_extra_time_s(task.spec.get("template", task.spec))
        key = (id(task.policy), name, extra_s)
        if key not in self._policy_cache:
            target = self.config.get_target(name) or TargetSpec()
            self._policy_cache[key] = _apply_target_policy(task.policy, target, extra_s)
        return self._policy_cache[key]


def _resolve_target_settings(
    task: TaskPlan, targets_config: TargetsConfig, run_target: str | None, problems: list[ValidationProblem]
) -> TargetJobSettings:
    """Return the settings of a job's target, and validate the job against them as far as its templates allow."""
    raw_spec: Mapping[str, Json] = task.spec.get("template", task.spec)
    path = task.spec_path
    # A target from `--target` has a generated name, so the file's entry for the default target applies to it.
    default = run_target if run_target is not None and run_target in targets_config.targets else LOCAL_TARGET
    name = raw_spec.get("target") or default
    program = raw_spec.get("program")
    installations = targets_config.programs.get(program or "", {})
    if program is not None and program not in targets_config.programs:
        message = f"there is no program '{format_name(program)}' in this installation"
        hint = "" if targets_config.programs else "; an admin can define programs with `warrener admin apply`"
        problems.append(ValidationProblem((*path, "program"), message + hint, program, targets_config.programs))
    target = targets_config.get_target(name)
    if target is None:
        problems.append(_describe_unknown_target(task, name, targets_config))
        return TargetJobSettings(name)
    if installations and name not in installations:
        message = (
            f"{format_name(program)} is available on {' and '.join(sorted(installations))}, "
            f"not on {name}{_format_target_hint(name)}"
        )
        problems.append(ValidationProblem((*path, "program"), message))
    installation = installations.get(name)
    is_local = (raw_spec.get("target") or run_target or LOCAL_TARGET) == LOCAL_TARGET
    options = parse_batch_options(raw_spec.get("target_options") or {}, has_templates=True)
    templated_options = [option for option, value in options.items() if TEMPLATE_OPEN in value]
    settings = TargetJobSettings(
        name,
        installation.argv if installation else (),
        target.init,
        installation.modules if installation else (),
        target.default_resources,
        target.max_resources if targets_config else {},
        target.max_time_s,
        _get_max_timeout_s(task.policy, target, get_extra_time_s(raw_spec)),
        config=target.config,
        capacity=targets_config.local_capacity if is_local else {},
        allowed_options={option: target.options[option] for option in templated_options if option in target.options},
    )
    problems.extend(_validate_options(options, name, target, targets_config, path))
    problems.extend(validate_resource_limits(_get_constant_resources(raw_spec.get("resources")), settings, path))
    problems.extend(_validate_growth_limits(task, name, target))
    problems.extend(validate_total_time(raw_spec, settings, path))
    return settings


def _format_target_hint(name: str) -> str:
    return " (the default target)" if name == LOCAL_TARGET else ""


def _validate_options(
    options: Mapping[str, str], name: str, target: TargetSpec, targets_config: TargetsConfig, path: JsonPath
) -> Iterator[ValidationProblem]:
    for option, value in options.items():
        option_path = (*path, "target_options", option)
        allowed = target.options.get(option)
        if allowed is None:
            if targets_config.allow_any_options:
                continue
            offers = f"it offers {', '.join(target.options)}" if target.options else "it offers no options"
            remedy = (
                f"An admin can add `options: {{{option}: [{format_name(value)}]}}` under `targets: {name}:` in the "
                "targets file, and apply it with `warrener admin apply FILE`"
            )
            yield ValidationProblem(
                option_path, f"jobs on {name}{_format_target_hint(name)} cannot set {option}; {offers}. {remedy}"
            )
        elif TEMPLATE_OPEN not in value:
            yield from validate_option_values({option: value}, {option: allowed}, name, path)


def _get_constant_resources(resources: Json) -> dict[str, float]:
    """Return the resource requests that do not depend on templates."""
    if not resources or not isinstance(resources, Mapping):
        return {}
    plain = {
        name: value for name, value in resources.items() if not (isinstance(value, str) and TEMPLATE_OPEN in value)
    }
    try:
        return get_resource_amounts(ResourcesSpec.model_validate(plain))
    except ValidationError:  # This is reported when the job's fields are validated.
        return {}


# ── Time limits and resource growth ─────────────────────────────────────────────────────────────────────────


def _validate_growth_limits(task: TaskPlan, name: str, target: TargetSpec) -> Iterator[ValidationProblem]:
    """Yield a problem if a job's timeout, or a value to which `retries.grow` raises it or its memory, is too high.

    The limits are those of the job's target.
    """
    path = ("tasks", task.name)
    grow = task.policy.retries.grow
    limits = target.max
    max_time_s = target.max_time_s or math.inf
    yield from validate_timeout(task.policy.timeout_s or 0, target.max_time_s, name, path)
    if _get_last_step(grow.timeout if grow else None) > max_time_s:
        message = f"the last step exceeds the time limit on {name}: {format_duration(max_time_s)}"
        yield ValidationProblem((*path, "retries", "grow", "timeout"), message)
    if limits.memory is not None and _get_last_step(grow.memory if grow else None) > limits.memory:
        message = f"the last step exceeds the maximum per job on {name}: {format_binary_size(limits.memory)}"
        yield ValidationProblem((*path, "retries", "grow", "memory"), message)


def _get_max_timeout_s(policy: TaskPolicy, target: TargetSpec, extra_s: float) -> float:
    """Return the longest timeout that a job can reach on a target as retries increase it, or 0 if it has no timeout."""
    policy = _apply_target_policy(policy, target, extra_s)
    first_s = policy.timeout_s or 0.0
    grow = policy.retries.grow
    if grow is None or grow.timeout is None or grow.max.timeout is None:
        return first_s
    return max(first_s, min(_get_last_step(grow.timeout) or math.inf, grow.max.timeout.total_seconds()))


def _get_last_step(steps: float | tuple[float, ...] | None) -> float:
    """Return the last value of a `retries.grow` setting that lists explicit values, and otherwise 0.

    A setting that is a factor needs no check, because its result is capped at the target's limit.
    """
    return steps[-1] if isinstance(steps, tuple) else 0


def _apply_target_policy(policy: TaskPolicy, target: TargetSpec, extra_s: float) -> TaskPolicy:
    """Return a job's policy with the target's default timeout, and `retries.grow` capped at the target's limits."""
    changed: dict[str, object] = {}
    if policy.timeout_s is None and not policy.has_templated_timeout and target.defaults.timeout is not None:
        changed["timeout_s"] = target.defaults.timeout.total_seconds()
    grow = policy.retries.grow
    limits = target.max
    if grow is not None and (limits.memory or limits.timeout):
        # Subtract the extra time that `after` and `checkpoint` need.
        time = limits.timeout and limits.timeout - timedelta(seconds=extra_s)
        bounds = {
            "memory": min(filter(None, (grow.max.memory, limits.memory)), default=None),
            "timeout": min(filter(None, (grow.max.timeout, time)), default=None),
        }
        bounded = grow.model_copy(update={"max": grow.max.model_copy(update=bounds)})
        changed["retries"] = policy.retries.model_copy(update={"grow": bounded})
    if (auto := policy.auto_memory) is not None and limits.memory:
        maximum = auto.max.model_copy(update={"memory": min(auto.max.memory or limits.memory, limits.memory)})
        changed["auto_memory"] = auto.model_copy(update={"max": maximum})
    return policy.model_copy(update=changed) if changed else policy
