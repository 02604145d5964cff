"""The schema of the targets file, in which administrators describe where an installation's jobs can run.

The file lists targets and their programs, to which users only refer by name.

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
connects to its target; that belongs in the worker's settings. `target_plans.py` applies the file to jobs.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import cached_property
from typing import Annotated, Any, Literal

from pydantic import AfterValidator, Field, model_validator
from pydantic.json_schema import SkipJsonSchema

from warrener.core.errors import InvalidWorkflowError
from warrener.formats.duration_fields import PositiveDuration
from warrener.formats.json_utils import Json, dump_json
from warrener.formats.validation_messages import (
    JsonPath,
    ValidationProblem,
    describe_value,
    find_non_json,
    format_location,
    format_name,
    format_problems,
    sort_problems,
)
from warrener.model.ids import is_valid_name
from warrener.model.task_queues import LOCAL_TARGET, is_target_name
from warrener.plugins import PluginError
from warrener.targets.shell_setup import validate_module_name
from warrener.workflows.spec.base import (
    NameSyntaxRule,
    SpecModel,
    reject_misplaced_fields,
    validate_model,
    validate_name,
)
from warrener.workflows.spec.batch_options import validate_batch_option
from warrener.workflows.spec.resources import ResourcesSpec
from warrener.workflows.spec.task_kinds import PROGRAM_NAME_REGEX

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
