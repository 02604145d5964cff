"""Converters between the tasks of frameworks whose formats do not fit.

They are written into a new definition as ordinary tasks, so a stored one needs no plug-in. Doing it again changes
nothing: a client, a gateway and a scheduler may each read the same submission.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import NamedTuple

from warrener.core.errors import Cause, TaskFailed
from warrener.core.json_utils import Json
from warrener.core.validation import ENOUGH, Path, Problem, not_json, printable
from warrener.external.registry import CONVERTERS, blaming, converters, find_adapter
from warrener.workflow.spec.data import checked
from warrener.workflow.spec.external import FRAMEWORK, FrameworkFields

_OUTPUT = re.compile(r"""(?<![\w.])tasks(?:\.(\w+)|\[\s*['"]([\w-]+)['"]\s*\])(?:\.output\b|\[['"]output['"]\])""")


class _Formats(NamedTuple):
    framework: str
    reads: tuple[str, ...]
    writes: tuple[str, ...]


def with_converters(definition: Mapping[str, Json], problems: list[Problem], path: Path = ()) -> dict[str, Json]:
    """Return a definition with the converters that it needs. Its other faults are left to those that read it next."""
    found, inner = dict(definition), definition.get("workflows")
    if isinstance(found.get("tasks"), dict):
        found["tasks"] = _Conversions(found["tasks"], (*path, "tasks"), problems).tasks()
    if isinstance(inner, dict) and not path:
        found["workflows"] = {
            name: with_converters(body, problems, ("workflows", name)) if isinstance(body, dict) else body
            for name, body in inner.items()
        }
    return found


class _Conversions:
    def __init__(self, written: Mapping[str, Json], path: Path, problems: list[Problem]) -> None:
        self._written, self._path, self._problems = written, path, problems
        self._formats: dict[str, _Formats] = {}
        self._found: dict[str, Json] = {}

    def tasks(self) -> dict[str, Json]:
        for step in (self._note_formats, self._fit):
            for name, task in self._written.items():
                try:
                    step(name, task)
                except TaskFailed as error:
                    self._problems.append(Problem((*self._path, name, FRAMEWORK), str(error)))
                if len(self._problems) > ENOUGH:
                    break
        return self._found

    def _note_formats(self, name: str, task: Json) -> None:
        if isinstance(task, dict) and FRAMEWORK in task and (said := checked(FrameworkFields, task[FRAMEWORK], (), [])):
            adapter = find_adapter(said["name"])
            formats = (tuple(said.get(side, getattr(adapter, side, ()))) for side in ("reads", "writes"))
            self._formats[name] = _Formats(said["name"], *formats)

    def _fit(self, name: str, task: Json) -> None:
        """Keep a task, behind its converters; they stand in for the writers in its needs and its templates."""

        def output(found: re.Match[str]) -> str:
            source = self._source(writer := found[1] or found[2], name)
            return found[0] if source == writer else _output_of(source)

        if name in self._formats:
            task = {**task, FRAMEWORK: _replaced(task[FRAMEWORK], output)}
            if isinstance(task.get("needs"), list):
                task["needs"] = [self._need(one, name) for one in task["needs"]]
        self._found[name] = task

    def _need(self, need: Json, reader: str) -> Json:
        if isinstance(need, dict) and isinstance(need.get("task"), str) and need.get("on") in (None, "succeeded"):
            return {**need, "task": self._source(need["task"], reader)}
        return self._source(need, reader) if isinstance(need, str) else need

    def _source(self, writer: str, reader: str) -> str:
        """Return the task from which a reader gets the results of a writer; raises TaskFailed if there is none."""
        first, second = self._formats.get(writer), self._formats[reader]
        if first is None or not (first.writes and second.reads) or {*first.writes} & {*second.reads}:
            return writer
        fitting = (
            (label, one) for label, one in converters() if one.reads in first.writes and one.writes in second.reads
        )
        label, converter = next(fitting, ("", None))
        if converter is None:
            raise TaskFailed(
                Cause.REFUSED,
                f"{printable(writer)} ({first.framework}) writes {' and '.join(first.writes)}, but {printable(reader)}"
                f" ({second.framework}) reads {' or '.join(second.reads)}; install a converter ({CONVERTERS}), put a"
                " task between them, or write reads: [] if no data passes",
            )
        name = f"{writer}-as-{converter.writes}"
        if name in self._found and name not in self._written:
            return name
        with blaming(f"the converter {label}"):
            task = {**converter.task(_output_of(writer)), "needs": [_following(writer, self._written[writer])]}
            if FRAMEWORK in task:
                task[FRAMEWORK] = {**task[FRAMEWORK], "reads": [converter.reads], "writes": [converter.writes]}
            for problem in not_json(task):
                raise ValueError(problem.says)
        if name in self._written:
            raise TaskFailed(Cause.REFUSED, f"its converter needs the name of the task {printable(name)}; rename that")
        self._found[name] = task
        return name


def _following(writer: str, task: Mapping[str, Json]) -> Json:
    """Return the need of a converter: the items of a map are converted one by one."""
    needs = task["needs"] if isinstance(task.get("needs"), list) else ()
    is_map = task.get("for_each") is not None or any(isinstance(one, dict) and one.get("each") for one in needs)
    return {"task": writer, "each": True} if is_map else writer


def _output_of(task: str) -> str:
    return f"tasks['{task}'].output"


def _replaced(value: Json, output: Callable[[re.Match[str]], str]) -> Json:
    """Replace the outputs of tasks within the templates of a value."""
    if isinstance(value, dict):
        return {name: _replaced(one, output) for name, one in value.items()}
    if isinstance(value, list):
        return [_replaced(one, output) for one in value]
    if not isinstance(value, str):
        return value
    before, *templates = value.split("{{")
    parts = (one.rpartition("}}") for one in templates)
    return "{{".join([before, *(_OUTPUT.sub(output, within) + end + rest for within, end, rest in parts)])
