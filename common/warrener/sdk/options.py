"""The options of `@task`, `@workflow` and `shell`, and the conditions that a task can wait for.

This module is imported by every function job, so it uses only the standard library.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Literal, TypedDict

if TYPE_CHECKING:
    import os
    from collections.abc import Mapping, Sequence
    from datetime import datetime, timedelta
    from os import PathLike
    from typing import Never, TypeAlias

    Duration: TypeAlias = timedelta | float | str
    """A `timedelta`, a number of seconds, or text such as `"90s"` or `"2h"`."""
    FilePath: TypeAlias = str | PathLike[str]
    Files: TypeAlias = FilePath | Sequence[FilePath] | Mapping[str, FilePath | Sequence[FilePath]]
    Condition: TypeAlias = "File | Dataset | str | Mapping[str, Any]"


class File:
    """A file, directory or URL that a task waits for, as in `awaits=File("incoming/{day}.csv")`.

    Args:
        path: The path, which can contain placeholders for the task's arguments. A relative path also becomes an input
            of the task. With `*`, at least one file must match, and the matches become the inputs.
            An HTTP or HTTPS URL is ready when it responds with the status 200.
        timeout: How long to wait before the task fails. By default, there is no limit.
        every: The interval between checks. The default is 30 seconds.
        stable: How long the file must stay unchanged.
    """

    def __init__(
        self,
        path: FilePath,
        *,
        timeout: Duration | None = None,
        every: Duration | None = None,
        stable: Duration | None = None,
    ) -> None:
        self.path = path
        self.settings = {"timeout": timeout, "every": every, "stable": stable}

    def __repr__(self) -> str:
        return f"File({self.path!r})"


class Dataset:
    """A partition of a data set that a task waits for, as in `awaits=Dataset("sales/{day}")`.

    Args:
        path: The name of the data set and the partition, which can contain placeholders for the task's arguments.
        timeout: How long to wait before the task fails. By default, there is no limit.
        max_age: The maximum age of the partition's version.
    """

    def __init__(
        self,
        path: str,
        *,
        timeout: Duration | None = None,
        max_age: Duration | None = None,
        **unknown: Never,
    ) -> None:
        self.path = path
        self.settings = {"timeout": timeout, "max_age": max_age, **unknown}  # Validation explains unknown fields.

    def __repr__(self) -> str:
        return f"Dataset({self.path!r})"


class TaskOptions(TypedDict, total=False):
    """The keyword arguments of `@task` and of `options`. None stands for Warrener's default."""

    worker: str | None
    """The name of a long-running worker, which a local run starts if needed. By default, each call gets a process."""
    isolate: bool | None
    """With `worker`, whether the function runs in a subprocess, which can be stopped. Only for `@task`."""
    soft_timeout: Duration | None
    """With `worker`, after how long the function gets a `SoftTimeoutError`. It implies `isolate`. Only for `@task`."""
    schedule: str | timedelta | Mapping[str, Any] | None
    """With `worker`, when the task is called once `warrener deploy` has registered it. See the workflow's option."""
    once: bool | None
    """With `worker`, whether each attempt of a `Client.call` is confirmed first, so that it cannot start twice."""
    private_arguments: bool | None
    """Whether the task's changes to arguments and variables are not meant for its caller, who may use the originals."""
    name: str | None
    """The name of the task in a run. The default is the name of the function, or of the command's program."""
    needs: object
    """A future, or a list of futures, to wait for without receiving the value. Only for `options`."""
    retries: int | Mapping[str, Any] | None
    """The number of retries after the first attempt, or a policy such as `{"count": 3, "delay": "1m"}`.

    Its `on` and `not_on` can list exception classes, as in `{"count": 3, "on": [ConnectionError]}`.
    """
    on_lost: Literal["retry", "hold", "fail"] | None
    """What happens if the worker is lost during an attempt. By default, the task runs again."""
    timeout: Duration | None
    """How long one attempt may run."""
    delay: Duration | datetime | None
    """How long a call waits before it starts, without a slot. With `.delay`, it can also be the time of the start."""
    cache: bool | Duration | Mapping[str, Any] | None
    """Whether to reuse the result of an identical call, for how long, or the fields of `cache`, such as `key`."""
    cpus: float | None
    """The number of CPU cores."""
    memory: str | int | None
    """The memory, as text such as `"8GiB"` or in bytes, or `"auto"` to derive it from earlier runs."""
    gpus: int | None
    """The number of GPUs."""
    disk: str | int | None
    """The disk space for the files that the task writes, as text such as `"50GB"` or in bytes."""
    priority: int | None
    """A priority from 0 to 9, where 9 starts first."""
    task_class: str | None
    """The scheduling class, such as `"urgent"` or `"batch"`."""
    deadline: Duration | None
    """When the result is due, counted from the start of the run."""
    limits: str | Sequence[str] | Mapping[str, int] | None
    """Concurrency limits that all runs share, by name, or with the number of units of each."""
    rate_limit: str | None
    """How often the task may start, such as `"100/1m"`, in all runs of the project. An administrator can change it."""
    max_parallel: int | None
    """The maximum number of items of a `map` that run at the same time."""
    target: str | None
    """The target to run on, such as a cluster."""
    target_options: Mapping[str, str | int | bool] | None
    """Options for the target's batch system, such as `{"partition": "gpu"}`."""
    env: Mapping[str, object] | None
    """Environment variables."""
    secrets: Mapping[str, str] | None
    """Environment variables that the worker fills from its secrets, each with the name of the secret."""
    pip: Sequence[str] | os.PathLike[str] | Mapping[str, Any] | Literal[False] | None
    """Python packages, such as `["pandas==3.1.1"]`, or the name of a requirements file or a lock file."""
    conda: Sequence[str] | os.PathLike[str] | Mapping[str, Any] | Literal[False] | None
    """Conda packages, such as `["gdal=3.10"]`, or the name of an `environment.yml` or an explicit lock file."""
    packages: Mapping[str, Sequence[str]] | Literal[False] | None
    """Packages for a package manager from a plug-in, by its name."""
    container: str | Literal[False] | None
    """The container image to run in."""
    modules: Sequence[str] | Literal[False] | None
    """The environment modules to load."""
    inputs: Files | None
    """The files that the task reads. Paths can contain placeholders for the task's arguments, such as `{day}`."""
    outputs: Files | None
    """The files that the task writes. Paths can contain placeholders."""
    workdir: Literal["project", "private"] | None
    """Where the task works. The default is the workflow's directory for a function, and `private` for a command."""
    input_mode: Literal["copy", "symlink"] | None
    """How a private directory gets its inputs: as clones or copies (the default), or as symbolic links."""
    old_outputs: Literal["replace", "keep", "keep_directories"] | None
    """Whether a command in the workflow's directory starts without its outputs of an earlier run, or finds them."""
    awaits: Condition | Sequence[Condition] | None
    """What to wait for before the task starts: a `File`, a `Dataset`, a URL, or an entry of `awaits` as a mapping."""
    produces: str | Sequence[str] | None
    """The data set partitions that the task announces when it succeeds. They can contain placeholders."""


WORKER_OPTIONS = ("worker", "isolate", "soft_timeout", "schedule", "once")
"""The options that apply only to the functions of a long-running worker."""
MAX_TASKS = 100_000
"""The limit for the tasks of a workflow, and for the calls of a run."""
COMMON_OPTIONS = (
    "name", "needs", "retries", "on_lost", "timeout", "priority", "task_class", "deadline", "limits", "max_parallel",
    "rate_limit", "awaits", "produces", "private_arguments", "delay",
)  # fmt: skip
"""Those that also apply to jobs. The rest apply only to jobs, also `cache`: a worker may have older code."""


class WorkflowOptions(TypedDict, total=False):
    """The keyword arguments of `@workflow`."""

    name: str | None
    """The name of the workflow. The default is the name of the function."""
    worker: str | None
    """A long-running worker that has imported the workflow, and executes it. Nothing is then packaged or built."""
    schedule: str | timedelta | Mapping[str, Any] | None
    """When the deployed workflow runs: a cron expression, an interval, or the fields of `schedule` as a mapping."""
    zone: str | None
    """The IANA time zone of the schedule. The default is UTC."""
    logical_date: str | None
    """The name of the parameter that receives the date, or the `datetime`, for which a run is scheduled."""
    on: str | Sequence[str] | None
    """The data sets whose announcements start the deployed workflow. A segment such as `{day}` sets that parameter."""
    publish: str | Sequence[str] | Mapping[str, str | Sequence[str]] | None
    """The output files and directories that are delivered to `results/`, or `{"to": …, "files": …}`."""
    application: Mapping[str, str | Sequence[str]] | None
    """Offers the deployed workflow as a form, as in `{"title": "Count words", "params": ["text"]}`."""
    concurrency: int | None
    """The maximum number of active runs of the workflow. Further runs wait."""
    max_parallel: int | None
    """The maximum number of tasks of one run that run at the same time."""
    defaults: TaskOptions | None
    """Options for all tasks that do not set them."""
    notify: str | Sequence[str] | Mapping[str, Any] | None
    """Whom to notify when a run fails: email addresses or webhooks. `{"on": …, "to": …}` selects other events."""
    inputs: str | Sequence[str] | None
    """The project's files that the function or its calls read. They are uploaded to a server that cannot see them."""
    driver: TaskOptions | None
    """The software, `env`, `secrets` and `memory` of the process that executes the workflow function itself."""
