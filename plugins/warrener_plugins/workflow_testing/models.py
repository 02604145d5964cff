"""The types that a test passes to the fixture `run_workflow` and gets from it."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from functools import cached_property
from os import PathLike
from pathlib import Path
from typing import Any, Protocol


@dataclass(frozen=True)
class Files:
    """A stub, or the return value of a stub, that writes a task's output files.

    Attributes:
        contents: Text, bytes, or the `Path` of a file or directory to copy, by the path to write. A path with `*`
            stands for all declared outputs that it matches, so that one stub can serve every item of a map.
        output: The task's output, if it should not be the default.
    """

    contents: Mapping[str, str | bytes | Path] | Mapping[Path, str | bytes | Path]
    output: Any = None


@dataclass(frozen=True)
class Command:
    """What a stubbed command would have run, with all templates rendered.

    Attributes:
        task: The name of the task or map item, such as `align[B]`.
        text: The script, or the quoted arguments.
        env: The environment variables that the task sets, without its secrets.
        inputs: The absolute path of each input file that exists, by the path that the command would use.
        outputs: The declared outputs, as the command would write them.
    """

    task: str
    text: str
    env: dict[str, str]
    inputs: dict[str, Path]
    outputs: list[str]


@dataclass(frozen=True)
class TaskResult:
    """How a task, a map or an item of a map has ended.

    Attributes:
        state: `succeeded`, `failed`, `skipped`, `cancelled` or another task state.
        attempts: How often it was started.
        error: The error message if it failed, and otherwise an empty string.
        log: What its last attempt printed on stdout and stderr.
        calls: The arguments of each call of its stub: a dictionary, or a `Command`. For a map, these are the calls for
            all items, in the order of the items.
    """

    state: str
    attempts: int
    error: str
    log: str = field(repr=False)
    calls: list[Any] = field(repr=False)
    _load_output: Callable[[], Any] = field(repr=False, compare=False)

    @cached_property
    def output(self) -> Any:
        """The return value of a function or the JSON output of another task, or the list of these for a map.

        It is `None` unless the task has succeeded.
        """
        return self._load_output()


@dataclass(frozen=True)
class RunResult:
    """A finished run.

    Attributes:
        state: `succeeded`, `failed` or `cancelled`.
        result: The return value of a Python workflow that has succeeded, and otherwise `None`.
        tasks: The tasks, maps and map items by name, such as `align` and `align[B]`. A Python workflow has one
            entry for each call.
        directory: The run directory, with the files that the tasks have produced.
        published: The temporary directory to which `publish` has delivered, instead of `results/`.
        saved_state: What a Python workflow that has succeeded leaves in `current_run().state`, if it has used that.
    """

    state: str
    result: Any
    tasks: dict[str, TaskResult] = field(repr=False)
    directory: Path
    published: Path
    saved_state: dict[str, Any] | None = None

    @property
    def states(self) -> dict[str, str]:
        """The state of each task, by name."""
        return {name: task.state for name, task in self.tasks.items()}


class RunWorkflow(Protocol):
    """The type of the fixture `run_workflow`."""

    def __call__(
        self,
        workflow: Callable[..., Any] | str | PathLike[str] | Mapping[str, Any],
        params: Mapping[str, Any] | None = None,
        *,
        stubs: Mapping[Any, Any] | None = None,
        check: bool = True,
        timeout: float = 60,
        secrets: Mapping[str, str] | None = None,
        logical_time: datetime | None = None,
        code: str | PathLike[str] | None = None,
    ) -> RunResult:
        """Run a workflow to its end, on a new and empty installation in this process.

        Args:
            workflow: A `@workflow` function, a definition as a mapping, or a YAML or Python file as `FILE` or
                `FILE:NAME`. A relative path starts at pytest's root directory.
            params: The values of the workflow's parameters.
            stubs: What replaces some of the tasks: a value, `Files`, or a callable that returns one of these. A key is
                a `@task` function, or the name of a task or of a map item (`align[B]`).
                A Python workflow also takes `now`, `approve`, `wait` and `state`.
            check: Whether to raise an error if the run does not succeed.
            timeout: The number of seconds after which the run is stopped.
            secrets: The secrets that tasks may ask for, by name.
            logical_time: The logical time of the run, as a schedule would set it.
            code: The directory to package for a YAML workflow, as with `--dir`.

        Raises:
            InvalidWorkflowError: If the workflow or the parameters are invalid.
            ValueError: If a stub matches no task.
            TaskFailedError: With `check`, if the run has not succeeded. It shows the failed task and its log.
            TimeoutError: If the run has not ended in time. It says what the run was waiting for.
        """
        ...
