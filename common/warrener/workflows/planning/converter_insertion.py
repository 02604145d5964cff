"""Inserts converter tasks between external jobs whose data formats are incompatible.

The converters are written into a new definition as ordinary tasks, so a stored definition does not need the converter
plug-ins. The operation is idempotent, because the client, the gateway and a scheduler may each process the same
submission.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import NamedTuple

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.json_utils import Json
from warrener.core.validation_messages import MAX_PROBLEMS, JsonPath, ValidationProblem, find_non_json, format_name
from warrener.external.base import CONVERTERS
from warrener.external.registry import find_adapter, iter_converters, wrap_plugin_errors
from warrener.workflows.spec.data_fields import validate_to_dict
from warrener.workflows.spec.external_jobs import EXTERNAL_FIELD, ExternalJobSpec

_OUTPUT_REFERENCE_PATTERN = re.compile(
    r"""(?<![\w.])tasks(?:\.(\w+)|\[\s*['"]([\w-]+)['"]\s*\])(?:\.output\b|\[['"]output['"]\])"""
)


class _TaskDataFormats(NamedTuple):
    system: str
    reads: tuple[str, ...]
    writes: tuple[str, ...]


def insert_converters(
    definition: Mapping[str, Json], problems: list[ValidationProblem], path: JsonPath = ()
) -> dict[str, Json]:
    """Return the definition with the required converters inserted. Other problems are left to later validation."""
    found, inner = dict(definition), definition.get("workflows")
    if isinstance(found.get("tasks"), dict):
        found["tasks"] = _ConverterInserter(found["tasks"], (*path, "tasks"), problems).build_tasks()
    if isinstance(inner, dict) and not path:
        found["workflows"] = {
            name: insert_converters(body, problems, ("workflows", name)) if isinstance(body, dict) else body
            for name, body in inner.items()
        }
    return found


class _ConverterInserter:
    def __init__(self, raw_tasks: Mapping[str, Json], path: JsonPath, problems: list[ValidationProblem]) -> None:
        self._raw_tasks, self._path, self._problems = raw_tasks, path, problems
        self._formats: dict[str, _TaskDataFormats] = {}
        self._result: dict[str, Json] = {}

    def build_tasks(self) -> dict[str, Json]:
        for step in (self._record_formats, self._rewrite_task):
            for name, task in self._raw_tasks.items():
                try:
                    step(name, task)
                except TaskFailedError as error:
                    self._problems.append(ValidationProblem((*self._path, name, EXTERNAL_FIELD), str(error)))
                if len(self._problems) > MAX_PROBLEMS:
                    break
        return self._result

    def _record_formats(self, name: str, task: Json) -> None:
        if (
            isinstance(task, dict)
            and EXTERNAL_FIELD in task
            and (external_spec := validate_to_dict(ExternalJobSpec, task[EXTERNAL_FIELD], (), []))
        ):
            adapter = find_adapter(external_spec["name"])
            formats = (tuple(external_spec.get(side, getattr(adapter, side, ()))) for side in ("reads", "writes"))
            self._formats[name] = _TaskDataFormats(external_spec["name"], *formats)

    def _rewrite_task(self, name: str, task: Json) -> None:
        """Copy a task to the result, preceded by any format converter tasks that it needs.

        The task's dependencies and output references are redirected to those converters.
        """

        def replace_output(found: re.Match[str]) -> str:
            source = self._resolve_source(writer := found[1] or found[2], name)
            return found[0] if source == writer else _format_output_reference(source)

        if name in self._formats:
            task = {**task, EXTERNAL_FIELD: _replace_output_references(task[EXTERNAL_FIELD], replace_output)}
            if isinstance(task.get("needs"), list):
                task["needs"] = [self._rewrite_dependency(need, name) for need in task["needs"]]
        self._result[name] = task

    def _rewrite_dependency(self, need: Json, reader: str) -> Json:
        if isinstance(need, dict) and isinstance(need.get("task"), str) and need.get("on") in (None, "succeeded"):
            return {**need, "task": self._resolve_source(need["task"], reader)}
        return self._resolve_source(need, reader) if isinstance(need, str) else need

    def _resolve_source(self, writer: str, reader: str) -> str:
        """Return the name of the task from which the task `reader` should read the output of the task `writer`.

        This is `writer` itself if their data formats are compatible. Otherwise it is a converter task, which is
        inserted if it does not exist yet.

        Raises:
            TaskFailedError: If the formats are incompatible and no converter can be inserted.
        """
        first, second = self._formats.get(writer), self._formats[reader]
        if first is None or not (first.writes and second.reads) or {*first.writes} & {*second.reads}:
            return writer
        candidates = (
            (label, candidate)
            for label, candidate in iter_converters()
            if candidate.reads in first.writes and candidate.writes in second.reads
        )
        label, converter = next(candidates, ("", None))
        if converter is None:
            raise TaskFailedError(
                FailureCause.REJECTED,
                f"{format_name(writer)} ({first.system}) writes {' and '.join(first.writes)}, but "
                f"{format_name(reader)} ({second.system}) reads {' or '.join(second.reads)}; install a "
                f"converter ({CONVERTERS.group}), put a task between them, or set reads: [] if no data is passed",
            )
        name = f"{writer}-as-{converter.writes}"
        if name in self._result and name not in self._raw_tasks:
            return name
        with wrap_plugin_errors(f"the converter {label}"):
            task = {
                **converter.task(_format_output_reference(writer)),
                "needs": [_build_dependency(writer, self._raw_tasks[writer])],
            }
            if EXTERNAL_FIELD in task:
                task[EXTERNAL_FIELD] = {
                    **task[EXTERNAL_FIELD],
                    "reads": [converter.reads],
                    "writes": [converter.writes],
                }
            for problem in find_non_json(task):
                raise ValueError(problem.message)
        if name in self._raw_tasks:
            raise TaskFailedError(
                FailureCause.REJECTED,
                f"the task name {format_name(name)} is needed for a converter task; rename the existing task",
            )
        self._result[name] = task
        return name


def _build_dependency(writer: str, task: Mapping[str, Json]) -> Json:
    """Return the `needs` entry with which a converter task depends on the task `writer`, whose output it converts.

    If `writer` runs once per item, the converter does so too.
    """
    needs = task["needs"] if isinstance(task.get("needs"), list) else ()
    is_map = task.get("for_each") is not None or any(isinstance(need, dict) and need.get("each") for need in needs)
    return {"task": writer, "each": True} if is_map else writer


def _format_output_reference(task: str) -> str:
    return f"tasks['{task}'].output"


def _replace_output_references(value: Json, replace_output: Callable[[re.Match[str]], str]) -> Json:
    """Rewrite the references to task outputs in all templates of a value."""
    if isinstance(value, dict):
        return {name: _replace_output_references(item, replace_output) for name, item in value.items()}
    if isinstance(value, list):
        return [_replace_output_references(item, replace_output) for item in value]
    if not isinstance(value, str):
        return value
    before, *templates = value.split("{{")
    parts = (item.rpartition("}}") for item in templates)
    return "{{".join(
        [before, *(_OUTPUT_REFERENCE_PATTERN.sub(replace_output, within) + end + rest for within, end, rest in parts)]
    )
