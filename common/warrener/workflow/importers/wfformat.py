"""Executions in WfFormat become workflows whose tasks last as long as they did.

WfFormat is the JSON of the WfCommons project (https://wfcommons.org/format, version 1.5): `workflow.specification` has
the needs of tasks, `workflow.execution` their run times. Commands and files are ignored: a task of the replay waits, in
a worker of the app `replay` or as a process.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from pydantic import BaseModel, ConfigDict, Field, ValidationError

from warrener.core.errors import InvalidWorkflow
from warrener.core.validation import ENOUGH, Path, Problem, findings, join, meant, printable, sentences, show
from warrener.workflow.builder import Workflow
from warrener.workflow.importers.base import task_names, workflow_name
from warrener.workflow.planning.graph import find_circle, shown_circle

VERSION = "1.5"

_FUNCTION = "replay.wait"


@dataclass(frozen=True, slots=True)
class Ran:
    """A task as it ran: its run time and its needs."""

    id: str
    seconds: float
    needs: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Execution:
    """A workflow as it ran; its tasks are in the order of the document, and their needs have no circles."""

    name: str
    tasks: tuple[Ran, ...]


# ── the document ────────────────────────────────────────────────────────────────────────────────────────────


class _RecordedPart(BaseModel):
    model_config = ConfigDict(frozen=True, extra="ignore")


class _Specified(_RecordedPart):
    id: str
    parents: tuple[str, ...] = ()
    children: tuple[str, ...] = ()


class _Specification(_RecordedPart):
    tasks: tuple[_Specified, ...] = Field(min_length=1)


class _Timed(_RecordedPart):
    id: str
    seconds: float | None = Field(default=None, alias="runtimeInSeconds", ge=0, allow_inf_nan=False, strict=True)


class _RecordedTimes(_RecordedPart):
    tasks: tuple[_Timed, ...] = ()


class _RecordedWorkflow(_RecordedPart):
    specification: _Specification
    execution: _RecordedTimes = _RecordedTimes()


class _Document(_RecordedPart):
    name: str = ""
    workflow: _RecordedWorkflow


def read_execution(text: str, source: str) -> Execution:
    """Read a document; raises InvalidWorkflow with all its problems, each beginning with the `source`."""

    def place(path: Path) -> str:
        return f"{source}: {join(path)}" if path else source

    problems: list[Problem] = []
    document = _document(text, problems)
    tasks = _tasks(document.workflow, problems) if document else ()
    if document is None or problems:
        raise InvalidWorkflow(sentences(problems, place))
    execution = Execution(document.name, tasks)
    if circle := _circle(execution):
        raise InvalidWorkflow([f"{source}: tasks need one another in a circle: {circle}"])
    return execution


def _document(text: str, problems: list[Problem]) -> _Document | None:
    try:
        value: Any = json.loads(text)
    except json.JSONDecodeError as error:
        problems.append(Problem((), f"is no JSON: line {error.lineno}, column {error.colno}: {error.msg}"))
        return None
    except (ValueError, RecursionError):  # a number of thousands of digits, thousands of brackets
        problems.append(Problem((), "is no JSON that can be read: a number is too long, or it is nested too deep"))
        return None
    if not isinstance(value, dict):
        problems.append(Problem((), f"is no WfFormat: expected a mapping, got {show(value)}"))
    elif "schemaVersion" not in value:
        problems.append(Problem((), "is no WfFormat: it says no schemaVersion"))
    elif value["schemaVersion"] != VERSION:
        says = f"is WfFormat {printable(value['schemaVersion'])}, and only {VERSION} is read here"
        problems.append(Problem((), f"{says}; the tools of wfcommons.org bring older ones up to date"))
    else:
        try:
            return _Document.model_validate(value)
        except ValidationError as error:
            problems.extend(problem for problem, _ in findings(error, _Document, ()))
    return None


def _tasks(workflow: _RecordedWorkflow, problems: list[Problem]) -> tuple[Ran, ...]:
    """Join the specification and the execution of each task. Either of two tasks may name the need between them."""
    specified = workflow.specification.tasks
    seconds = {task.id: task.seconds for task in workflow.execution.tasks if task.seconds is not None}
    needs: dict[str, dict[str, None]] = {task.id: dict.fromkeys(task.parents) for task in specified}
    for task in specified:
        for child in task.children:
            if child in needs:
                needs[child][task.id] = None
    problems.extend(_faults(specified, seconds, needs))
    return tuple(Ran(task.id, seconds.get(task.id, 0.0), tuple(needs[task.id])) for task in specified)


def _faults(
    tasks: Collection[_Specified], seconds: Mapping[str, float], known: Mapping[str, object]
) -> Iterator[Problem]:
    at: Path = ("workflow", "specification", "tasks")
    for name, count in Counter(task.id for task in tasks).items():
        if count > 1:
            yield Problem(at, f"{count} tasks have the id '{printable(name)}'; an id names one task")
    if tasks and not seconds:
        yield Problem((), "says nowhere how long a task ran (workflow.execution): only an execution can be replayed")
        return
    for count, task in enumerate(tasks):
        if count > ENOUGH:
            return
        if task.id not in seconds:
            says = f"of the task '{printable(task.id)}' no runtimeInSeconds is told"
            yield Problem(("workflow", "execution", "tasks"), says)
        for field, named in (("parents", task.parents), ("children", task.children)):
            for other in named:
                if other not in known:
                    yield Problem((*at, task.id, field), f"there is no task '{printable(other)}'{meant(other, known)}")


def _circle(execution: Execution) -> str:
    numbers = {task.id: n for n, task in enumerate(execution.tasks)}
    circle = find_circle([[numbers[need] for need in task.needs] for task in execution.tasks])
    return shown_circle([printable(execution.tasks[n].id) for n in circle])


# ── the workflow ────────────────────────────────────────────────────────────────────────────────────────────


def replay(execution: Execution, *, time_scale: float = 1.0, real: bool = False, name: str | None = None) -> Workflow:
    """Build the workflow that replays an execution, its run times multiplied by `time_scale`.

    Its tasks are calls of `replay.wait`, or, if `real`, jobs that sleep. Names are those of the execution, as far as
    they are valid here.
    """
    names = task_names(task.id for task in execution.tasks)
    scaled = "" if time_scale == 1 else f", its run times times {time_scale:g}"
    workflow = Workflow(
        name or workflow_name(execution.name, "replay"), description=f"A replay of {printable(execution.name)}{scaled}"
    )
    for task in execution.tasks:
        seconds = round(task.seconds * time_scale, 6)
        section = {"job": {"argv": ["sleep", f"{seconds:f}"]}} if real else _wait(seconds)
        needs = [names[need] for need in task.needs]
        description = None if names[task.id] == task.id else task.id
        workflow.task(names[task.id], needs=needs, expect=seconds, description=description, **section)
    return workflow


def _wait(seconds: float) -> dict[str, Any]:
    return {"call": {"function": _FUNCTION, "args": {"seconds": seconds}}}
