"""A builder for programs that generate workflows, such as importers. It produces the same definition as a YAML file.

People write workflows with the decorators of `warrener.sdk` instead.

    wf = WorkflowBuilder("seattle-weather", params={"year": 2012})
    plot = wf.task("plot", argv=["python", "plot.py", wf.params["year"]], pip=["matplotlib==3.9.4"])
    wf.call("images.thumbnail", path=plot.output["path"])
    print(wf.to_yaml())

A `TemplateReference`, such as `plot.output["path"]` or `wf.params["year"]`, is a placeholder for a value that
is known only at run time. Used on its own, it keeps the type of the value. Inside an f-string, it becomes a string. A
task that refers to the output of another task automatically depends on that task. A task that is used as
a value stands for its output.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass
from datetime import timedelta
from pathlib import Path
from types import MappingProxyType
from typing import Any, NamedTuple, NoReturn, Self

import yaml

from warrener.core.errors import InvalidWorkflowError
from warrener.core.json_utils import Json
from warrener.core.run_states import RunResultBeforeFinally
from warrener.workflows.loader import load_workflow, parse_plain_scalar
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.spec.directory import WORKFLOW_DIRECTORY_FIELDS
from warrener.workflows.templates.compiler import RUN_FIELDS

_ESCAPES = {"\\": "\\\\", "'": "\\'", "{": "\\x7b", "}": "\\x7d", "\n": "\\n", "\r": "\\r"}
"""Characters that must be escaped in a template's string literal. Unescaped line endings would be normalized."""
_IDENTIFIER_PATTERN = re.compile(r"[A-Za-z_][A-Za-z0-9_]*", re.ASCII)


class TemplateReference:
    """A placeholder for a value that is known only at run time. Index it with `[…]` to select a key or an element.

    A comparison such as `plot.output["bytes"] > 0` is also a reference, and can be used as a `when` condition. Combine
    conditions with `&` and `|`, and negate them with `~`. Python's `and`, `or` and `not` do not work, because they need
    the value immediately.
    """

    __slots__ = ("_expression",)

    def __init__(self, expression: str) -> None:
        self._expression = expression

    def __getitem__(self, key: str | int) -> TemplateReference:
        return TemplateReference(self._expression + format_accessor(key))

    def __iter__(self) -> Any:  # Without this method, Python would iterate forever through __getitem__.
        raise TypeError(f"{self} is known only when the task runs; it cannot be iterated")

    def __bool__(self) -> NoReturn:
        raise TypeError(
            f"{self} is known only when the task runs; combine conditions with & and |, and negate them with ~"
        )

    def __str__(self) -> str:
        return f"{{{{ {self._expression} }}}}"

    def __repr__(self) -> str:
        return f"Reference({self._expression!r})"

    def __hash__(self) -> int:
        return hash(self._expression)

    def __eq__(self, other: object) -> TemplateReference:  # type: ignore[override]
        return self._build_binary("==", other)

    def __ne__(self, other: object) -> TemplateReference:  # type: ignore[override]
        return self._build_binary("!=", other)

    def __lt__(self, other: TemplateReference | Json) -> TemplateReference:
        return self._build_binary("<", other)

    def __le__(self, other: TemplateReference | Json) -> TemplateReference:
        return self._build_binary("<=", other)

    def __gt__(self, other: TemplateReference | Json) -> TemplateReference:
        return self._build_binary(">", other)

    def __ge__(self, other: TemplateReference | Json) -> TemplateReference:
        return self._build_binary(">=", other)

    def __and__(self, other: TemplateReference | bool) -> TemplateReference:
        return self._build_binary("and", other)

    def __or__(self, other: TemplateReference | bool) -> TemplateReference:
        return self._build_binary("or", other)

    def __invert__(self) -> TemplateReference:
        return TemplateReference(f"(not {self._expression})")

    def _build_binary(self, operator: str, other: object) -> TemplateReference:
        return TemplateReference(f"({self._expression} {operator} {_format_literal(other)})")


def format_accessor(key: str | int) -> str:
    """Return the template syntax that selects a key or an index, such as `.name` or `[0]`."""
    if isinstance(key, int):
        return f"[{key}]"
    return f".{key}" if _IDENTIFIER_PATTERN.fullmatch(key) else f"[{_quote_string(key)}]"


def _format_literal(value: Any) -> str:
    """Format a value as an operand of a template expression."""
    if isinstance(value, TemplateReference):
        return value._expression  # noqa: SLF001 - private access within this module
    if isinstance(value, str):
        return _quote_string(value)
    if isinstance(value, (list, tuple)):
        return f"[{', '.join(map(_format_literal, value))}]"
    if value is None or isinstance(value, (bool, int, float)):
        return repr(value).lower()  # none, true, false or a number
    raise TypeError(f"an expression cannot contain {value!r}; use strings, numbers, booleans, None or lists")


def _quote_string(text: str) -> str:
    return f"'{''.join(_ESCAPES.get(char, char) for char in text)}'"


class ConditionalDependency(NamedTuple):
    """A dependency with a condition, as in `needs=[fetch.failed]`."""

    task: BuilderTask
    condition: Mapping[str, Json]


@dataclass(frozen=True, eq=False)
class BuilderTask:
    """A task of a workflow.

    A task has exactly one of `shell`, `argv`, `environment`, `stage`, `call`, `external`, `switch` and `workflow`, or
    it requests manual approval with `approve`.
    The other fields are the same as in YAML, and None means that a field is omitted.

    Durations may be given as `timedelta` objects. `needs` accepts tasks or task names. A
    dependency may have a condition, as in `needs=[fetch.failed]` or `needs=[kind.case("large")]`.
    """

    name: str
    _: KW_ONLY
    task_class: str | None = None
    description: str | None = None
    join: str | None = None
    when: TemplateReference | str | bool | None = None
    handles_failure: bool | None = None
    allow_failure: bool | None = None
    for_each: Mapping[str, Any] | Iterable[Any] | TemplateReference | str | None = None
    delay: timedelta | float | str | None = None
    approve: Mapping[str, Any] | bool | None = None
    driver: Mapping[str, Any] | None = None
    generates_tasks: bool | None = None
    repeat: Mapping[str, Any] | None = None
    abort_on: Mapping[str, Any] | None = None
    sets_result: bool | None = None
    group: str | None = None
    priority: int | None = None
    slots: int | None = None
    timeout: timedelta | float | str | None = None
    lease: timedelta | float | str | None = None
    start_timeout: timedelta | float | str | None = None
    deadline: timedelta | float | str | None = None
    expected_duration: timedelta | float | str | None = None
    retries: Mapping[str, Any] | int | None = None
    on_lost: str | None = None
    on_site_lost: str | None = None
    limits: Iterable[Mapping[str, Any] | str] | Mapping[str, Any] | str | None = None
    site: str | None = None
    requires: Iterable[str] | str | None = None
    prefer: Iterable[Mapping[str, Any] | str] | Mapping[str, Any] | str | None = None
    spread: Mapping[str, Any] | None = None
    together: Mapping[str, Any] | None = None
    start_timeout_from: str | None = None
    deadline_at: str | None = None
    generated_by: str | None = None
    env: Mapping[str, Any] | None = None
    stage: Iterable[Mapping[str, Any]] | None = None
    environment: Mapping[str, Any] | None = None
    shell: str | None = None
    argv: Iterable[Any] | TemplateReference | str | None = None
    application: str | None = None
    function: str | None = None
    kwargs: Mapping[str, Any] | None = None
    args: Iterable[Any] | TemplateReference | str | None = None
    pip: Iterable[Any] | bool | None = None
    conda: Iterable[Any] | bool | None = None
    packages: Mapping[str, Any] | bool | None = None
    container: TemplateReference | str | bool | None = None
    modules: Iterable[Any] | bool | None = None
    files: Mapping[str, str] | None = None
    before: Mapping[str, Any] | None = None
    after: Mapping[str, Any] | None = None
    checkpoint: Mapping[str, Any] | None = None
    resources: Mapping[str, Any] | None = None
    inputs: Mapping[str, Any] | Iterable[Any] | TemplateReference | str | None = None
    outputs: Mapping[str, Any] | Iterable[Any] | TemplateReference | str | None = None
    temporary: Iterable[str] | str | bool | None = None
    target: str | None = None
    target_options: Mapping[str, str] | None = None
    call: Mapping[str, Any] | None = None
    switch: Mapping[str, Any] | None = None
    workflow: WorkflowBuilder | str | None = None
    params: Mapping[str, Any] | None = None
    external: Mapping[str, Any] | None = None
    awaits: Iterable[Mapping[str, Any]] | Mapping[str, Any] | None = None
    produces: Iterable[Mapping[str, Any] | str] | Mapping[str, Any] | str | None = None
    cache: Mapping[str, Any] | bool | None = None
    defer: Mapping[str, Any] | bool | None = None
    needs: Iterable[BuilderTask | ConditionalDependency | Mapping[str, Any] | str] = ()

    def __repr__(self) -> str:
        """Show the fields that are set. `needs` is omitted, because it would print all upstream tasks."""
        given = (f"{name}={value!r}" for name, value in vars(self).items() if value is not None and name != "needs")
        return f"BuilderTask({', '.join(given)})"

    def __str__(self) -> str:
        """Return the template for the task's output, so that a task in an f-string means what it does elsewhere."""
        return str(self.output)

    @property
    def output(self) -> TemplateReference:
        """A reference to the task's output. A task that uses it automatically depends on this task."""
        return TemplateReference(f"tasks{format_accessor(self.name)}.output")

    @property
    def state(self) -> TemplateReference:
        """A reference to the task's final state. It is available to tasks that list this task in `needs`."""
        return TemplateReference(f"tasks{format_accessor(self.name)}.state")

    @property
    def states(self) -> TemplateReference:
        """A reference to the final states of the items of a `for_each` task, in item order."""
        return TemplateReference(f"tasks{format_accessor(self.name)}.states")

    @property
    def failed(self) -> ConditionalDependency:
        """A dependency that is satisfied only if this task fails."""
        return ConditionalDependency(self, {"on": "failed"})

    @property
    def done(self) -> ConditionalDependency:
        """A dependency that is satisfied whether this task succeeds or fails."""
        return ConditionalDependency(self, {"on": "done"})

    @property
    def skipped(self) -> ConditionalDependency:
        """A dependency that is satisfied only if this task is skipped."""
        return ConditionalDependency(self, {"on": "skipped"})

    @property
    def each(self) -> ConditionalDependency:
        """A per-item dependency: the downstream task runs for each item of this task once that item succeeds."""
        return ConditionalDependency(self, {"each": True})

    @property
    def with_generated(self) -> ConditionalDependency:
        """A dependency on this task and on all tasks that it generates."""
        return ConditionalDependency(self, {"with_generated": True})

    def case(self, *names: str) -> ConditionalDependency:
        """Return a dependency that is satisfied only if this switch task selects one of the given cases."""
        return ConditionalDependency(self, {"case": names[0] if len(names) == 1 else list(names)})

    def to_dict(self) -> dict[str, Json]:
        """Return the task's fields as they appear under its name in YAML."""
        needs = self.needs if isinstance(self.needs, (str, Mapping)) else list(self.needs or ())
        return _to_fields({**vars(self), "name": None, "needs": needs or None})


class _TemplateReferenceMap(Mapping[str, TemplateReference]):
    """A mapping from names to references, as in `params["year"]`."""

    def __init__(self, root: str, names: Iterable[str]) -> None:
        self._root, self._names = root, tuple(names)

    def __getitem__(self, name: str) -> TemplateReference:
        if name not in self._names:
            raise KeyError(f"{self._root} has no {name!r}; available names: {', '.join(self._names) or 'none'}")
        return TemplateReference(self._root + format_accessor(name))

    def __iter__(self) -> Any:
        return iter(self._names)

    def __len__(self) -> int:
        return len(self._names)


class WorkflowBuilder:
    """A builder for a workflow definition.

    The keyword arguments of the constructor are the top-level fields of a YAML workflow.
    """

    def __init__(
        self,
        name: str,
        *,
        version: str | None = None,
        description: str | None = None,
        params: Mapping[str, Json] | None = None,
        values: Mapping[str, Mapping[str, Json]] | None = None,
        values_for: str | None = None,
        code: Mapping[str, str] | None = None,
        directory: Path | str | None = None,
        publish: Iterable[str] | Mapping[str, Any] | str | None = None,
        notify: str | Sequence[str] | Mapping[str, Any] | None = None,
        defaults: Mapping[str, Any] | None = None,
        on_failure: str | None = None,
        max_parallel: int | None = None,
        groups: Mapping[str, Any] | None = None,
        site: str | None = None,
        task_class: str | None = None,
        concurrency: Mapping[str, Any] | None = None,
        schedule: Mapping[str, Any] | str | None = None,
        on: Mapping[str, Any] | None = None,
        awaits: Iterable[Mapping[str, Any]] | Mapping[str, Any] | None = None,
        datasets: Mapping[str, Any] | None = None,
        calendars: Mapping[str, Any] | None = None,
        returns: Json = None,
    ) -> None:
        self.name = name
        self.params = _TemplateReferenceMap("params", params or {})
        """References to the workflow's parameters, by name."""
        self.run = _TemplateReferenceMap("run", (*RUN_FIELDS, *RunResultBeforeFinally._fields))
        """References to the attributes of the run, such as `id` and `logical_time`."""
        self.item = TemplateReference("item")
        """A reference to the current item of a `for_each` task, unless the task renames the item with `as`."""
        self.attempt = TemplateReference("attempt")
        """A reference to the task's attempt number, starting at 1."""
        self._header = {
            "workflow": name,
            "version": version,
            "description": description,
            "params": params,
            "site": site,
            "values": values,
            "values_for": values_for,
            "code": code,
            "directory": None if directory is None else str(Path(directory).resolve()),
            "publish": publish,
            "notify": notify,
            "on_failure": on_failure,
            "max_parallel": max_parallel,
            "groups": groups,
            "task_class": task_class,
            "concurrency": concurrency,
            "schedule": schedule,
            "calendars": calendars,
            "on": on,
            "awaits": awaits,
            "datasets": datasets,
            "defaults": defaults,
            "returns": returns,
        }
        self._tasks: dict[str, BuilderTask] = {}
        self._finally_tasks: list[BuilderTask] = []
        # Preserves the key order, empty fields and sub-workflows of a loaded file.
        self._loaded: Mapping[str, Any] = {}

    def __repr__(self) -> str:
        """Show the workflow's name and its number of tasks."""
        return f"<WorkflowBuilder {self.name}, tasks: {len(self._tasks):,}>"

    @classmethod
    def from_yaml(cls, path_or_text: Path | str) -> Self:
        """Load a workflow from YAML, so that it can be extended in Python.

        If the workflow is written back unchanged, it has the same digest. Files that it references are embedded in it.

        Args:
            path_or_text: The path of a YAML file as a `Path`, or the YAML text as a `str`.

        Raises:
            InvalidWorkflowError: If the workflow is invalid, or if a `str` argument looks like a file name.
        """
        if isinstance(path_or_text, str) and "\n" not in path_or_text and path_or_text.endswith((".yaml", ".yml")):
            raise InvalidWorkflowError(
                [f"a str argument is parsed as YAML text; to load a file, pass Path({path_or_text[:200]!r})"]
            )
        loaded = load_workflow(path_or_text).definition
        workflow = cls(loaded["workflow"])
        workflow.params = _TemplateReferenceMap("params", loaded.get("params") or {})
        workflow._header |= {name: loaded[name] for name in loaded if name not in ("workflows", "tasks", "finally")}
        workflow._loaded = loaded
        for name, fields in loaded["tasks"].items():
            workflow.task(name, **fields)
        workflow.finally_(*(workflow.tasks[name] for name in loaded.get("finally", ())))
        return workflow

    @property
    def tasks(self) -> Mapping[str, BuilderTask]:
        """A read-only mapping of the workflow's tasks by name."""
        return MappingProxyType(self._tasks)

    def task(self, name: str, **fields: Any) -> BuilderTask:
        """Create a task, add it to the workflow and return it. See `BuilderTask` for the fields."""
        return self.add(BuilderTask(name, **fields))

    def add(self, task: BuilderTask) -> BuilderTask:
        """Add a task to the workflow and return it.

        Raises:
            InvalidWorkflowError: If the workflow already has a task with this name.
        """
        if task.name in self._tasks:
            raise InvalidWorkflowError(
                [f"tasks.{task.name}: a task with this name already exists; choose another name"]
            )
        self._tasks[task.name] = task
        return task

    def finally_(self, *tasks: BuilderTask) -> None:
        """Run these tasks after all other tasks have finished, regardless of their outcome."""
        self._finally_tasks.extend(tasks)

    def call(
        self,
        function: str,
        /,
        *,
        name: str | None = None,
        needs: Iterable[BuilderTask | ConditionalDependency | str] = (),
        once: bool = False,
        task: Mapping[str, Any] | None = None,
        **args: Any,
    ) -> BuilderTask:
        """Add a task that calls a Python function, and return it.

        Args:
            function: The function to call, as `app.function`.
            name: The task name. Defaults to the name of the function, with a numeric suffix if that name is taken.
            needs: The task's dependencies.
            once: The `once` field of the call.
            task: Additional task fields, such as `retries` and `timeout`.
            **args: The arguments of the function. To pass an argument that has the same name as a parameter of this
                method, use `wf.task(…, call={…})` instead.
        """
        call = {"function": function} | ({"args": args} if args else {}) | ({"once": True} if once else {})
        return self.task(
            name or self._make_unique_name(function.rpartition(".")[2]), call=call, needs=needs, **(task or {})
        )

    def switch(
        self,
        name: str,
        on: TemplateReference | str | None = None,
        *,
        cases: Mapping[Any, str],
        default: str | None = None,
        **fields: Any,
    ) -> BuilderTask:
        """Add a switch task, which selects one of several cases, and return it.

        Downstream tasks depend on a case with `needs=[choice.case("large")]`.

        Args:
            name: The task name.
            on: The value to switch on.
            cases: Maps each value of `on` to a case name. Without `on`, the keys are conditions, and the first true
                condition selects the case.
            default: The case to select if no other case matches.
            **fields: Additional task fields.
        """
        named = {_format_case_key(value): case for value, case in cases.items()}
        switch_fields = {"on": on, "cases": named, "default": default}
        return self.task(
            name, switch={field: value for field, value in switch_fields.items() if value is not None}, **fields
        )

    def _make_unique_name(self, preferred: str) -> str:
        base = preferred.strip("_") or "call"
        name, n = base, 1
        while name in self._tasks:
            n += 1
            name = f"{base}-{n}"
        return name

    def definition(self) -> dict[str, Json]:
        """Return the definition as a dictionary with the same structure as the YAML file.

        Raises:
            InvalidWorkflowError: If two different sub-workflows have the same name, or if a workflow runs itself.
        """
        return self._build_definition(())

    def _build_definition(self, outer: tuple[WorkflowBuilder, ...]) -> dict[str, Json]:
        if self in outer:
            raise InvalidWorkflowError([f"workflows.{self.name}: a workflow cannot run itself; use repeat or for_each"])
        header: dict[str, Json] = _to_json(
            {**self._loaded, **{name: value for name, value in self._header.items() if value}}
        )
        if inner := self._build_sub_workflows((*outer, self)):
            header["workflows"] = inner
        if self._finally_tasks:
            header["finally"] = [task.name for task in self._finally_tasks]
        loaded_tasks = header.get("tasks", {})
        return {
            **header,
            "tasks": {name: loaded_tasks.get(name, {}) | task.to_dict() for name, task in self._tasks.items()},
        }

    def _build_sub_workflows(self, outer: tuple[WorkflowBuilder, ...]) -> dict[str, Json]:
        """Return the definitions of all direct and nested sub-workflows, by name."""
        found: dict[str, Json] = _to_json(self._loaded.get("workflows", {}))
        children = (task.workflow for task in self._tasks.values() if isinstance(task.workflow, WorkflowBuilder))
        for child in dict.fromkeys(children):
            inner = child._build_definition(outer)  # noqa: SLF001 - private access within the same class
            for field in WORKFLOW_DIRECTORY_FIELDS:  # Sub-workflows share the directory of the top-level workflow.
                inner.pop(field, None)
            for name, body in (*inner.pop("workflows", {}).items(), (inner.pop("workflow"), inner)):
                # Compare the reprs, because key order matters and 1 must differ from True.
                if repr(found.setdefault(name, body)) != repr(body):
                    raise InvalidWorkflowError(
                        [f"workflows.{name}: two different workflows have this name; rename one"]
                    )
        return found

    def parse(self) -> WorkflowDefinition:
        """Validate the workflow and return the parsed definition.

        Raises:
            InvalidWorkflowError: If the workflow is invalid. The error lists all problems.
        """
        return WorkflowDefinition.parse(self.definition())

    def to_yaml(self) -> str:
        """Return the workflow as YAML text."""
        return dump_yaml(self.definition())


def _to_fields(keywords: Mapping[str, Any]) -> dict[str, Json]:
    """Convert keyword arguments to the fields of a YAML file, omitting those that are None."""
    return {name: _to_json(value, (name,)) for name, value in keywords.items() if value is not None}


def dump_yaml(definition: Mapping[str, Json]) -> str:
    """Serialize a workflow definition as YAML."""
    return yaml.dump(
        definition, Dumper=_WorkflowYamlDumper, sort_keys=False, allow_unicode=True, width=100, default_flow_style=False
    )


def _format_case_key(value: Any) -> str:
    """Format the value of a case in the same way as a template formats it inside a string."""
    return str(value) if isinstance(value, (str, TemplateReference)) else json.dumps(value)


_TASK_NAME_FIELDS = frozenset({
    ("needs",), ("needs", "task"), ("generated_by",),
    ("for_each", "made_by"), ("together", "with"),
})  # fmt: skip
"""The fields of a task that name another task. Anywhere else, a task stands for its output."""


def _to_json(value: Any, field: tuple[str, ...] = ()) -> Json:
    """Convert a Python value to its YAML form. `field` is its path within a task, without list indexes."""
    if isinstance(value, TemplateReference) or (isinstance(value, BuilderTask) and field not in _TASK_NAME_FIELDS):
        return str(value)
    if isinstance(value, (BuilderTask, WorkflowBuilder, ConditionalDependency)):
        return {"task": value.task.name, **value.condition} if isinstance(value, ConditionalDependency) else value.name
    if isinstance(value, timedelta):
        seconds = value.total_seconds()
        return int(seconds) if seconds.is_integer() else seconds
    if isinstance(value, Mapping):
        return {
            str(key) if isinstance(key, TemplateReference) else key: _to_json(item, (*field, str(key)))
            for key, item in value.items()
        }
    if isinstance(value, (list, tuple, set, frozenset)):
        return [_to_json(item, field) for item in (sorted(value) if isinstance(value, (set, frozenset)) else value)]
    return value


class _WorkflowYamlDumper(yaml.SafeDumper):
    """A YAML dumper whose output the workflow loader reads back unchanged.

    A string is quoted if the loader would otherwise parse it as another type.
    """

    def ignore_aliases(self, data: Any) -> bool:  # noqa: ARG002 - repeat shared values instead of writing YAML aliases
        return True


def _represent_text(dumper: yaml.SafeDumper, text: str) -> yaml.ScalarNode:
    if "\n" in text and not any(line != line.rstrip() for line in text.split("\n")):
        return dumper.represent_scalar("tag:yaml.org,2002:str", text, style="|")
    style = None if isinstance(parse_plain_scalar(text), str) else '"'
    return dumper.represent_scalar("tag:yaml.org,2002:str", text, style=style)


_WorkflowYamlDumper.add_representer(str, _represent_text)
