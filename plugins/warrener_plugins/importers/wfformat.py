"""Converts a WfFormat execution trace to a workflow that replays the recorded task durations.

WfFormat is the JSON format of the WfCommons project (https://wfcommons.org/format, version 1.5).
`workflow.specification` holds the dependencies of the tasks, and `workflow.execution` holds their run times. Commands
and files are ignored. Each replayed task only sleeps, either in a worker of the `replay` app or as a job.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from typing import Any

from pydantic import BaseModel, ConfigDict, Field, ValidationError

from warrener.core.errors import InvalidRequestError, InvalidWorkflowError
from warrener.core.ids import sanitize_name
from warrener.core.validation_messages import (
    MAX_PROBLEMS,
    JsonPath,
    ValidationProblem,
    convert_validation_error,
    describe_value,
    format_name,
    format_path,
    format_problems,
)
from warrener.workflows.loader import read_source_file
from warrener.workflows.planning.graph import find_cycle, format_cycle
from warrener_plugins.importers.base import (
    Importer,
    ImportReport,
    ImportRequest,
    ImportResult,
    build_task_names,
)
from warrener_services.cli.input_parsing import read_stdin

SCHEMA_VERSION = "1.5"

_REPLAY_FUNCTION = "replay.wait"
_MAX_TIME_SCALE = 1e9


@dataclass(frozen=True, slots=True)
class WfFormatTask:
    """A recorded task, with its duration and dependencies."""

    id: str
    duration_s: float
    needs: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class RecordedExecution:
    """A recorded workflow execution. The tasks are in document order, and their dependencies have no cycles."""

    name: str
    tasks: tuple[WfFormatTask, ...]


# ── Parsing the document ────────────────────────────────────────────────────────────────────────────────────


class _WfFormatModel(BaseModel):
    model_config = ConfigDict(frozen=True, extra="ignore")


class _WfFormatTaskSpecification(_WfFormatModel):
    id: str
    parents: tuple[str, ...] = ()
    children: tuple[str, ...] = ()


class _WfFormatSpecification(_WfFormatModel):
    tasks: tuple[_WfFormatTaskSpecification, ...] = Field(min_length=1)


class _WfFormatTaskExecution(_WfFormatModel):
    id: str
    seconds: float | None = Field(default=None, alias="runtimeInSeconds", ge=0, allow_inf_nan=False, strict=True)


class _WfFormatExecution(_WfFormatModel):
    tasks: tuple[_WfFormatTaskExecution, ...] = ()


class _WfFormatWorkflow(_WfFormatModel):
    specification: _WfFormatSpecification
    execution: _WfFormatExecution = _WfFormatExecution()


class _WfFormatDocument(_WfFormatModel):
    name: str = ""
    workflow: _WfFormatWorkflow


def parse_execution(text: str, source: str) -> RecordedExecution:
    """Parse a WfFormat document.

    Raises:
        InvalidWorkflowError: If the document is invalid. The error lists all problems, each prefixed with `source`.
    """

    def locate(path: JsonPath) -> str:
        return f"{source}: {format_path(path)}" if path else source

    problems: list[ValidationProblem] = []
    document = _parse_document(text, problems)
    tasks = _build_tasks(document.workflow, problems) if document else ()
    if document is None or problems:
        raise InvalidWorkflowError(format_problems(problems, locate))
    execution = RecordedExecution(document.name, tasks)
    if cycle := _describe_cycle(execution):
        raise InvalidWorkflowError([f"{source}: dependency cycle: {cycle}"])
    return execution


def _parse_document(text: str, problems: list[ValidationProblem]) -> _WfFormatDocument | None:
    try:
        value: Any = json.loads(text)
    except json.JSONDecodeError as error:
        problems.append(ValidationProblem((), f"invalid JSON: line {error.lineno}, column {error.colno}: {error.msg}"))
        return None
    # The text has a number with thousands of digits, or thousands of nested brackets.
    except (ValueError, RecursionError):
        problems.append(
            ValidationProblem((), "cannot parse the JSON: a number is too long, or the nesting is too deep")
        )
        return None
    if not isinstance(value, dict):
        problems.append(
            ValidationProblem((), f"not a WfFormat document: expected a mapping, got {describe_value(value)}")
        )
    elif "schemaVersion" not in value:
        problems.append(ValidationProblem((), "not a WfFormat document: schemaVersion is missing"))
    elif value["schemaVersion"] != SCHEMA_VERSION:
        message = f"WfFormat {format_name(value['schemaVersion'])} is not supported, only {SCHEMA_VERSION}"
        problems.append(ValidationProblem((), f"{message}; upgrade older files with the tools from wfcommons.org"))
    else:
        try:
            return _WfFormatDocument.model_validate(value)
        except ValidationError as error:
            problems.extend(problem for problem, _ in convert_validation_error(error, _WfFormatDocument, ()))
    return None


def _build_tasks(workflow: _WfFormatWorkflow, problems: list[ValidationProblem]) -> tuple[WfFormatTask, ...]:
    """Merge the specification and the execution record of each task. Either end of an edge may declare it."""
    specified = workflow.specification.tasks
    seconds = {task.id: task.seconds for task in workflow.execution.tasks if task.seconds is not None}
    needs: dict[str, dict[str, None]] = {task.id: dict.fromkeys(task.parents) for task in specified}
    for task in specified:
        for child in task.children:
            if child in needs:
                needs[child][task.id] = None
    problems.extend(islice(_validate_tasks(specified, seconds, needs), MAX_PROBLEMS))
    return tuple(WfFormatTask(task.id, seconds.get(task.id, 0.0), tuple(needs[task.id])) for task in specified)


def _validate_tasks(
    tasks: Collection[_WfFormatTaskSpecification], seconds: Mapping[str, float], known: Mapping[str, object]
) -> Iterator[ValidationProblem]:
    base_path: JsonPath = ("workflow", "specification", "tasks")
    for name, count in Counter(task.id for task in tasks).items():
        if count > 1:
            yield ValidationProblem(base_path, f"{count} tasks have the id '{format_name(name)}'; ids must be unique")
    if tasks and not seconds:
        yield ValidationProblem(
            (), "no task run times are recorded (workflow.execution); only a recorded execution can be replayed"
        )
        return
    for task in tasks:
        if task.id not in seconds:
            message = f"the task '{format_name(task.id)}' has no runtimeInSeconds"
            yield ValidationProblem(("workflow", "execution", "tasks"), message)
        for field, named in (("parents", task.parents), ("children", task.children)):
            for other in named:
                if other not in known:
                    yield ValidationProblem(
                        (*base_path, format_name(task.id), field),
                        f"there is no task '{format_name(other)}'",
                        other,
                        known,
                    )


def _describe_cycle(execution: RecordedExecution) -> str:
    numbers = {task.id: n for n, task in enumerate(execution.tasks)}
    cycle = find_cycle([[numbers[need] for need in task.needs] for task in execution.tasks])
    return format_cycle([format_name(execution.tasks[n].id) for n in cycle])


# ── Building the workflow ───────────────────────────────────────────────────────────────────────────────────


def build_replay_workflow(
    execution: RecordedExecution, *, time_scale: float = 1.0, real: bool = False, name: str | None = None
) -> dict[str, Any]:
    """Return the definition of a workflow that replays an execution. Recorded names are kept where they are valid.

    Args:
        execution: The recorded execution.
        time_scale: The factor by which all durations are multiplied.
        real: If true, the tasks are jobs that run `sleep`. Otherwise they are calls of `replay.wait`.
        name: The workflow name. By default it is derived from the name of the execution.
    """
    names = build_task_names(task.id for task in execution.tasks)
    scaled = "" if time_scale == 1 else f", with run times multiplied by {time_scale:g}"
    tasks = {}
    for task in execution.tasks:
        seconds = round(task.duration_s * time_scale, 6)
        spec = {"argv": ["sleep", f"{seconds:f}"]} if real else _build_wait_call(seconds)
        needs = [names[need] for need in task.needs]
        fields = {"description": task.id} if names[task.id] != task.id else {}
        tasks[names[task.id]] = fields | ({"needs": needs} if needs else {}) | {"expected_duration": seconds, **spec}
    description = f"A replay of {format_name(execution.name)}{scaled}"
    return {"workflow": name or sanitize_name(execution.name, "replay"), "description": description, "tasks": tasks}


def _build_wait_call(seconds: float) -> dict[str, Any]:
    return {"call": {"function": _REPLAY_FUNCTION, "args": {"seconds": seconds}}}


# ── The plug-in ─────────────────────────────────────────────────────────────────────────────────────────────


@dataclass(frozen=True, slots=True, kw_only=True)
class _ReplayImportResult(ImportResult):
    total_duration_s: float

    def format_counts(self) -> str:
        return f"{ImportResult.format_counts(self)}, lasting {self.total_duration_s:.6g} s in total"


class WfFormatImporter(Importer):
    """Imports a recorded execution from a file, or from stdin if the file is `-`."""

    options = ("--time-scale", "--real")

    def convert(self, request: ImportRequest) -> ImportResult:
        time_scale = request.time_scale
        if not 0 < time_scale <= _MAX_TIME_SCALE:
            raise InvalidRequestError(f"--time-scale {time_scale:g}: the factor must be above 0 and at most 1e9")
        if request.file == "-":
            execution = parse_execution(read_stdin(), "stdin")
        else:
            execution = parse_execution(read_source_file(Path(request.file), request.file), request.file)
        workflow = build_replay_workflow(execution, time_scale=time_scale, real=request.real, name=request.name)
        note = "Its tasks need a worker for the replay app: warrener up --app warrener.replay --slots 32"
        return _ReplayImportResult(
            workflow,
            ImportReport(),
            {"tasks": len(execution.tasks)},
            note="" if request.real else note,
            total_duration_s=sum(task.duration_s for task in execution.tasks) * time_scale,
        )
