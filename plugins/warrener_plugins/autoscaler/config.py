"""The autoscaler's configuration file. Validation is strict, and reports the line number of every problem."""

from __future__ import annotations

import re
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path
from typing import Annotated, Literal, Self

from pydantic import BaseModel, BeforeValidator, ConfigDict, Field, ValidationError, model_validator

from warrener.config.base import OptionalPath
from warrener.config.settings import Settings
from warrener.core.errors import InvalidSettingsError, InvalidWorkflowError
from warrener.formats.duration_fields import Duration, PositiveDuration
from warrener.formats.validation_messages import (
    ValidationProblem,
    convert_validation_error,
    format_problems,
)
from warrener.formats.yaml_shorthands import ensure_list
from warrener.model.ids import is_valid_name
from warrener.model.pools import (
    DEFAULT_POOL,
    POOL_NAME_PATTERN,
)
from warrener.model.task_kinds import SERVICE_BY_KIND
from warrener.workflows.yaml_reader import build_locator, parse_yaml, read_source_file
from warrener_plugins.autoscaler.policy import ScalingPolicy

_APP_QUEUE_PATTERN = re.compile(r"call\.(.+)")
_QUEUE_HINT = 'write env, stage, job, or call.APP for the functions with @task(worker="APP")'


class AutoscalerSettings(Settings):
    """Settings for the autoscaler."""

    autoscaler: OptionalPath = None
    """The file of autoscaling rules by which `warrener serve autoscaler` starts and stops workers."""


class _StrictModel(BaseModel):
    model_config = ConfigDict(frozen=True, extra="forbid")


class ProcessDriverConfig(_StrictModel):
    """Run workers as local processes. They keep running when the autoscaler exits."""

    argv: tuple[str, ...] = ()
    """The command that starts a worker.

    The default is `warrener serve …` for the group's task queues. A group of Python workers must set the command.
    """
    environment: dict[str, str] = {}
    """Settings and other environment variables for the workers, added to those of the autoscaler."""


class ComposeDriverConfig(_StrictModel):
    """Run workers as the containers of a Docker Compose service."""

    service: str = Field(min_length=1)
    directory: Path = Path()
    """The directory that contains the Compose file."""
    compose: tuple[str, ...] = Field(default=("docker", "compose"), min_length=1)
    """The Compose command. Use `[docker-compose]` for Compose version 1."""
    docker: tuple[str, ...] = Field(default=("docker",), min_length=1)


class ScriptDriverConfig(_StrictModel):
    """Scale workers with a user-supplied command that receives the desired number of workers."""

    argv: tuple[str, ...] = Field(min_length=1)
    """The scaling command. The placeholders `{count}` and `{group}` are substituted in its arguments."""
    count: tuple[str, ...] = ()
    """A command that prints the current number of workers.

    Without it, an autoscaler that takes over the group could not know that number, and dead workers would go unnoticed.
    """
    timeout: PositiveDuration = timedelta(minutes=2)
    """The time limit for either command. After that, the command is killed together with its child processes."""

    @model_validator(mode="after")
    def _require_count_command(self) -> Self:
        if not self.count:
            raise ValueError(
                "count is missing: add a command that prints the number of workers, for example count: "
                "[./count-workers]"
            )
        return self


class ScalingGroupConfig(_StrictModel):
    """The scaling configuration of one scaling group."""

    serves: Annotated[tuple[str, ...], BeforeValidator(ensure_list)] = Field(min_length=1)
    """The task queues whose backlog drives this group: `env`, `stage`, `job` or `call.APP`."""
    site: str | None = None
    """The site of the group's workers (default: `WARRENER_SITE`). Tasks pinned to other sites are not counted."""
    pool: str = Field(default=DEFAULT_POOL, pattern=f"^{POOL_NAME_PATTERN}$")
    """The worker pool whose broker user the group's workers have. Only its tasks and workers are counted."""
    minimum: int = Field(default=0, ge=0, le=10_000)
    maximum: int = Field(ge=0, le=10_000)
    slots: int | None = Field(default=None, ge=1, le=100_000)
    """The number of slots per worker for each of its task queues (default: `WARRENER_SLOTS`)."""
    clear_backlog_within: PositiveDuration = timedelta(seconds=30)
    """The target time for clearing the backlog. A shorter time starts more workers for a shorter period."""
    max_wait: PositiveDuration | None = None
    """If the oldest ready task has waited longer than this, one more worker is started."""
    up_after: Duration = timedelta(seconds=5)
    """The cooldown between scale-ups. A longer cooldown gives new workers time to affect the backlog."""
    down_after: PositiveDuration = timedelta(minutes=1)
    """How long fewer workers must have been enough before scaling down. Longer is more stable but more expensive."""
    drain_timeout: PositiveDuration = timedelta(hours=1)
    """How long a worker may take to drain. After that, it is stopped and its attempts are requeued."""
    processes: ProcessDriverConfig | None = None
    compose: ComposeDriverConfig | None = None
    command: ScriptDriverConfig | None = None

    @model_validator(mode="before")
    @classmethod
    def _default_empty_driver(cls, value: object) -> object:
        """Treat an empty `processes:` key as the process driver with default options."""
        if isinstance(value, dict) and "processes" in value and value["processes"] is None:
            return {**value, "processes": {}}
        return value

    @model_validator(mode="after")
    def _validate_group(self) -> Self:
        for number, task_queue in enumerate(self.serves):
            if task_queue in self.serves[:number]:
                raise ValueError(f"serves: {task_queue[:40]} is listed twice")
            app = _APP_QUEUE_PATTERN.fullmatch(task_queue)
            if task_queue not in SERVICE_BY_KIND and not (app and is_valid_name(app[1])):
                raise ValueError(f"serves: there is no task queue {task_queue[:40]!r}; {_QUEUE_HINT}")
        if self.site is not None and not is_valid_name(self.site):
            raise ValueError(
                f"site: {self.site[:40]!r} is not a valid site name; use 1 to 64 characters from a-z, 0-9, _ and -"
            )
        if self.minimum > self.maximum:
            raise ValueError(f"minimum {self.minimum} is more than maximum {self.maximum}; swap them")
        drivers = [name for name in ("processes", "compose", "command") if getattr(self, name) is not None]
        if len(drivers) != 1:
            found = f"it has {' and '.join(drivers)}" if drivers else "it has none"
            raise ValueError(
                f"a group needs exactly one of processes, compose and command to start its workers; {found}"
            )
        if (
            self.processes is not None
            and not self.processes.argv
            and any(task_queue not in SERVICE_BY_KIND for task_queue in self.serves)
        ):
            raise ValueError(
                "processes: a group that serves calls needs argv, for example [warrener, serve, app, images]"
            )
        return self

    def build_policy(self, slots: int) -> ScalingPolicy:
        """Build the group's scaling policy. `slots` is the number of slots per worker if the group does not set one."""
        return ScalingPolicy(
            minimum=self.minimum, maximum=self.maximum, slots=self.slots or slots,
            clear_backlog_within_s=self.clear_backlog_within.total_seconds(),
            max_wait_s=None if self.max_wait is None else self.max_wait.total_seconds(),
            up_after_s=self.up_after.total_seconds(), down_after_s=self.down_after.total_seconds(),
        )  # fmt: skip


class AutoscalerConfig(_StrictModel):
    """The top level of the autoscaler's configuration file."""

    autoscaler: Literal[1] = 1
    """The version of the file format."""
    every: PositiveDuration = timedelta(seconds=1)
    """How often the groups are evaluated. A shorter interval reacts to bursts sooner."""
    groups: dict[str, ScalingGroupConfig] = Field(min_length=1)


def read_autoscaler_config(path: Path) -> AutoscalerConfig:
    """Read and validate the configuration file.

    Raises:
        InvalidSettingsError: If the file is unreadable or invalid. The error lists every problem with its line number.
    """
    try:
        value, lines = parse_yaml(read_source_file(path, str(path)), str(path))
    except InvalidWorkflowError as error:
        advice = "; check WARRENER_AUTOSCALER" if isinstance(error.__cause__, OSError) else ""
        raise InvalidSettingsError(f"{error}{advice}") from error
    if not isinstance(value, dict):
        raise InvalidSettingsError(f"{path}: expected a mapping with the key groups")
    try:
        config = AutoscalerConfig.model_validate(value)
        problems = list(_check_across_groups(config))
    except ValidationError as error:
        problems = [problem for problem, _ in convert_validation_error(error, AutoscalerConfig, ())]
    if problems:
        raise InvalidSettingsError("\n".join(format_problems(problems, build_locator(str(path), lines))))
    return config


def _check_across_groups(config: AutoscalerConfig) -> Iterator[ValidationProblem]:
    """Yield problems with group names, and conflicts between groups."""
    served: dict[tuple[str, str, str | None], str] = {}
    for name, group in config.groups.items():
        if not is_valid_name(name) or len(name) > _MAX_GROUP_NAME_CHARS:
            yield ValidationProblem(
                ("groups", name),
                f"a group's name must have 1 to {_MAX_GROUP_NAME_CHARS} characters from a-z, 0-9, _ and -, "
                "and must not start or end with -",
            )
        for task_queue in group.serves:
            other = served.setdefault((group.pool, task_queue, group.site), name)
            if other != name:
                yield ValidationProblem(
                    ("groups", name, "serves"),
                    f"the group {other} already serves {task_queue} at the same site; "
                    "both groups would scale for the same backlog",
                )


_MAX_GROUP_NAME_CHARS = 24
"""A group's name is the prefix of its workers' names, which are limited to 64 characters."""
