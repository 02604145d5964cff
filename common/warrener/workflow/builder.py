"""Workflows written in Python; they become the same definition as YAML.

    wf = Workflow("seattle-weather", params={"year": 2012})
    python = wf.task("python", env={"requirements": ["matplotlib==3.9.4"]})
    plot = wf.task("plot", job={"argv": ["python", "plot.py", wf.params["year"]], "environment": python})
    wf.call("images.thumbnail", path=plot.output["path"])
    print(wf.to_yaml())

A reference (`plot.output["path"]`, `wf.params["year"]`, `wf.run["id"]`) stands for a value that is known later. Alone
it keeps its type, inside an f-string it becomes text. A task that refers to another's output needs that task
automatically.

References of the Python builder: expressions about values that are known later.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Mapping
from dataclasses import KW_ONLY, dataclass
from datetime import timedelta
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, NamedTuple, NoReturn, Self

import yaml

from warrener.core.errors import InvalidWorkflowError
from warrener.core.run_states import InterimRunResult
from warrener.workflow.loader import load_workflow, parse_plain_scalar
from warrener.workflow.planning.definition import WorkflowDefinition

if TYPE_CHECKING:
    from warrener.core.json_utils import Json
if TYPE_CHECKING:
    from pathlib import Path

    from warrener.core.json_utils import Json


_ESCAPES = {"\\": "\\\\", "'": "\\'", "{": "\\x7b", "}": "\\x7d", "\n": "\\n", "\r": "\\r"}
"""Letters of a text that need another form inside a template's quotes; line ends would all become alike there."""
_IDENTIFIER_PATTERN = re.compile(r"[A-Za-z_][A-Za-z0-9_]*", re.ASCII)


class Reference:
    """A value that is known later; `[…]` goes into it.

    A comparison such as `plot.output["bytes"] > 0` is a reference too: a condition for `when`. Join conditions by `&`
    and `|`, and turn one round by `~`; Python's own `and`, `or` and `not` would need the value now.
    """

    __slots__ = ("_expression",)

    def __init__(self, expression: str) -> None:
        self._expression = expression

    def __getitem__(self, key: str | int) -> Reference:
        return Reference(self._expression + format_accessor(key))

    def __iter__(self) -> Any:  # without this, Python would iterate by __getitem__ for ever
        raise TypeError(f"{self} is known only when the task runs; it cannot be iterated")

    def __bool__(self) -> NoReturn:
        raise TypeError(f"{self} is known only when the task runs; join conditions by & and |, and negate one by ~")

    def __str__(self) -> str:
        return f"{{{{ {self._expression} }}}}"

    def __repr__(self) -> str:
        return f"Reference({self._expression!r})"

    def __hash__(self) -> int:
        return hash(self._expression)

    def __eq__(self, other: object) -> Reference:  # type: ignore[override]
        return self._build_binary("==", other)

    def __ne__(self, other: object) -> Reference:  # type: ignore[override]
        return self._build_binary("!=", other)

    def __lt__(self, other: Reference | Json) -> Reference:
        return self._build_binary("<", other)

    def __le__(self, other: Reference | Json) -> Reference:
        return self._build_binary("<=", other)

    def __gt__(self, other: Reference | Json) -> Reference:
        return self._build_binary(">", other)

    def __ge__(self, other: Reference | Json) -> Reference:
        return self._build_binary(">=", other)

    def __and__(self, other: Reference | bool) -> Reference:
        return self._build_binary("and", other)

    def __or__(self, other: Reference | bool) -> Reference:
        return self._build_binary("or", other)

    def __invert__(self) -> Reference:
        return Reference(f"(not {self._expression})")

    def _build_binary(self, operator: str, other: object) -> Reference:
        return Reference(f"({self._expression} {operator} {_format_literal(other)})")


def format_accessor(key: str | int) -> str:
    """Write the way into a value."""
    if isinstance(key, int):
        return f"[{key}]"
    return f".{key}" if _IDENTIFIER_PATTERN.fullmatch(key) else f"[{_quote_string(key)}]"


def _format_literal(value: Any) -> str:
    """Write a value inside an expression."""
    if isinstance(value, Reference):
        return value._expression  # noqa: SLF001 - of the same class
    if isinstance(value, str):
        return _quote_string(value)
    if isinstance(value, (list, tuple)):
        return f"[{', '.join(map(_format_literal, value))}]"
    if value is None or isinstance(value, (bool, int, float)):
        return repr(value).lower()  # none, true, false, or a number
    raise TypeError(f"an expression cannot hold {value!r}; it knows text, numbers, true, false, null and lists")


def _quote_string(text: str) -> str:
    return f"'{''.join(_ESCAPES.get(char, char) for char in text)}'"


class Edge(NamedTuple):
    """A need with a condition: `needs=[fetch.failed]`."""

    task: Task
    condition: Mapping[str, Json]


@dataclass(frozen=True, eq=False)
class Task:
    """One task.

    It has exactly one of `env`, `stage`, `job`, `call`, `framework`, `switch` and `workflow`, or asks a person by
    `approve`. The other fields are those of YAML, None if they are left out.

    Durations may be timedeltas, `needs` and a job's `environment` tasks or names. A need may have a condition:
    `needs=[fetch.failed]`, `needs=[kind.case("large")]`.
    """

    name: str
    _: KW_ONLY
    env: Mapping[str, Any] | None = None
    stage: Iterable[Mapping[str, Any]] | None = None
    job: Mapping[str, Any] | None = None
    call: Mapping[str, Any] | None = None
    framework: Mapping[str, Any] | None = None
    switch: Mapping[str, Any] | None = None
    workflow: Workflow | str | None = None
    params: Mapping[str, Any] | None = None
    needs: Iterable[Task | Edge | Mapping[str, Any] | str] = ()
    join: str | None = None
    when: Reference | str | bool | None = None
    recovers: bool | None = None
    allow_failure: bool | None = None
    for_each: Mapping[str, Any] | Iterable[Any] | Reference | str | None = None
    delay: timedelta | float | str | None = None
    approve: Mapping[str, Any] | bool | None = None
    awaits: Iterable[Mapping[str, Any]] | Mapping[str, Any] | None = None
    produces: Iterable[Mapping[str, Any] | str] | Mapping[str, Any] | str | None = None
    cache: Mapping[str, Any] | bool | None = None
    defer: Mapping[str, Any] | bool | None = None
    adds: bool | None = None
    added_by: str | None = None
    repeat: Mapping[str, Any] | None = None
    cleanup: Mapping[str, Any] | None = None
    abort_on: Mapping[str, Any] | None = None
    decides: bool | None = None
    group: str | None = None
    site: str | None = None
    description: str | None = None
    priority: int | None = None
    weight: int | None = None
    timeout: timedelta | float | str | None = None
    lease: timedelta | float | str | None = None
    grace: timedelta | float | str | None = None
    deadline: timedelta | float | str | None = None
    grace_from: str | None = None
    deadline_at: str | None = None
    expect: timedelta | float | str | None = None
    retry: Mapping[str, Any] | int | None = None
    on_lost: str | None = None
    on_site_lost: str | None = None
    limits: Iterable[Mapping[str, Any] | str] | Mapping[str, Any] | str | None = None
    task_class: str | None = None
    """`class` in YAML."""
    requires: Iterable[str] | str | None = None
    prefer: Iterable[Mapping[str, Any] | str] | Mapping[str, Any] | str | None = None
    spread: Mapping[str, Any] | None = None
    together: Mapping[str, Any] | None = None

    def __repr__(self) -> str:
        """Show the fields that were given, except `needs`: those would show all tasks before this one."""
        given = (f"{name}={value!r}" for name, value in vars(self).items() if value is not None and name != "needs")
        return f"Task({', '.join(given)})"

    @property
    def output(self) -> Reference:
        """The task's output; using it in another task makes that task wait for this one."""
        return Reference(f"tasks{format_accessor(self.name)}.output")

    @property
    def state(self) -> Reference:
        """The state in which the task ended, for tasks that name it in `needs`."""
        return Reference(f"tasks{format_accessor(self.name)}.state")

    @property
    def states(self) -> Reference:
        """The states in which the items of a map ended, in their order."""
        return Reference(f"tasks{format_accessor(self.name)}.states")

    @property
    def failed(self) -> Edge:
        """A need that goes on only if this task fails."""
        return Edge(self, {"on": "failed"})

    @property
    def done(self) -> Edge:
        """A need that goes on whether this task succeeds or fails."""
        return Edge(self, {"on": "done"})

    @property
    def skipped(self) -> Edge:
        """A need that goes on only if this task is skipped."""
        return Edge(self, {"on": "skipped"})

    @property
    def each(self) -> Edge:
        """A need of a task that runs for each item of this one, as soon as that item has succeeded."""
        return Edge(self, {"each": True})

    @property
    def with_added(self) -> Edge:
        """A need of this task and of those that it adds."""
        return Edge(self, {"with_added": True})

    def case(self, *names: str) -> Edge:
        """Return a need that goes on only if this switch chooses one of these cases."""
        return Edge(self, {"case": names[0] if len(names) == 1 else list(names)})

    def to_dict(self) -> dict[str, Json]:
        """Return the fields of the task as YAML has them under its name."""
        values = {"class": self.task_class} | {name: getattr(self, name) for name in _TASK_FIELDS}
        needs = self.needs if isinstance(self.needs, (str, Mapping)) else list(self.needs or ())
        return {name: _to_json(value) for name, value in values.items() if value is not None} | (
            {"needs": _to_json(needs)} if needs else {}
        )


_TASK_FIELDS = (
    "description", "join", "when", "recovers", "allow_failure", "for_each", "delay", "approve", "adds", "repeat",
    "cleanup", "abort_on", "decides", "group", "priority", "weight", "timeout", "lease", "grace", "deadline",
    "expect", "retry", "on_lost", "on_site_lost", "limits", "site", "requires", "prefer", "spread", "together",
    "grace_from", "deadline_at", "added_by", "env", "stage", "job", "call", "switch", "workflow", "params",
    "framework", "awaits", "produces", "cache", "defer",
)  # fmt: skip


class _ReferenceMap(Mapping[str, Reference]):
    """References by name: `params["year"]`."""

    def __init__(self, root: str, names: Iterable[str]) -> None:
        self._root, self._names = root, tuple(names)

    def __getitem__(self, name: str) -> Reference:
        if name not in self._names:
            raise KeyError(f"{self._root} has no {name!r}; it has {', '.join(self._names) or 'nothing'}")
        return Reference(self._root + format_accessor(name))

    def __iter__(self) -> Any:
        return iter(self._names)

    def __len__(self) -> int:
        return len(self._names)


class Workflow:
    """A workflow under construction."""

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
        notify: Mapping[str, Any] | None = None,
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
    ) -> None:
        self.name = name
        self.params = _ReferenceMap("params", params or {})
        """References to the parameters, by name."""
        self.run = _ReferenceMap("run", ("id", "logical_time", "owner", "workflow", *InterimRunResult._fields))
        """References to the facts of a run."""
        self.item = Reference("item")
        """The item of a task with `for_each`, unless that gives it another name by `as`."""
        self.attempt = Reference("attempt")
        """The number of a task's attempt, from 1."""
        self._header = {
            "workflow": name,
            "version": version,
            "description": description,
            "params": params,
            "site": site,
            "values": values,
            "values_for": values_for,
            "code": code,
            "notify": notify,
            "on_failure": on_failure,
            "max_parallel": max_parallel,
            "groups": groups,
            "class": task_class,
            "concurrency": concurrency,
            "schedule": schedule,
            "calendars": calendars,
            "on": on,
            "awaits": awaits,
            "datasets": datasets,
        }
        self._defaults = defaults
        self._tasks: dict[str, Task] = {}
        self._finally_tasks: list[Task] = []
        self._loaded: Mapping[str, Any] = {}  # for its order, its empty fields, and the workflows within it

    def __repr__(self) -> str:
        """Show its name, and how many tasks it has."""
        return f"<Workflow {self.name}, tasks: {len(self._tasks):,}>"

    @classmethod
    def from_yaml(cls, path_or_text: Path | str) -> Self:
        """Read a workflow from a file (a Path) or from its text, to build on it; raises InvalidWorkflow.

        Written back, it has the same digest. The files that it names beside it become a part of it.
        """
        if isinstance(path_or_text, str) and "\n" not in path_or_text and path_or_text.endswith((".yaml", ".yml")):
            raise InvalidWorkflowError(
                [f"a str is the text of a workflow; for a file, give Path({path_or_text[:200]!r})"]
            )
        loaded = load_workflow(path_or_text).definition
        header = {
            name: value for name, value in loaded.items() if name not in ("workflow", "workflows", "tasks", "finally")
        }
        workflow = cls(loaded["workflow"], **_to_keywords(header))
        workflow._loaded = loaded
        for name, fields in loaded["tasks"].items():
            workflow.task(name, **_to_keywords(fields))
        workflow.finally_(*(workflow.tasks[name] for name in loaded.get("finally", ())))
        return workflow

    @property
    def tasks(self) -> Mapping[str, Task]:
        """Its tasks by name."""
        return MappingProxyType(self._tasks)

    def task(self, name: str, **fields: Any) -> Task:
        """Make a task (see `Task` for its fields) and add it."""
        return self.add(Task(name, **fields))

    def add(self, task: Task) -> Task:
        """Add a task; raises InvalidWorkflow if the name is taken."""
        if task.name in self._tasks:
            raise InvalidWorkflowError([f"tasks.{task.name}: the workflow has a task of this name; choose another"])
        self._tasks[task.name] = task
        return task

    def finally_(self, *tasks: Task) -> None:
        """Let these tasks begin once all others have ended, whatever happened."""
        self._finally_tasks.extend(tasks)

    def call(
        self,
        function: str,
        /,
        *,
        name: str | None = None,
        needs: Iterable[Task | Edge | str] = (),
        once: bool = False,
        task: Mapping[str, Any] | None = None,
        **args: Any,
    ) -> Task:
        """Add a call of `app.function` with these arguments.

        Its name is the function's unless given, with a number if that is taken. `task` holds further fields
        (`retry`, `timeout`, …). An argument named like one of these parameters needs `wf.task(…, call={…})`.
        """
        call = {"function": function} | ({"args": args} if args else {}) | ({"once": True} if once else {})
        return self.task(
            name or self._make_unique_name(function.rpartition(".")[2]), call=call, needs=needs, **(task or {})
        )

    def switch(
        self, name: str, on: Reference | str | None = None, *, cases: Mapping[Any, str], default: str | None = None,
        **fields: Any,
    ) -> Task:  # fmt: skip
        """Add a choice of one case.

        `cases` has the name of a case for each value of `on`; without `on`, for each condition, and the first true one
        is chosen. Tasks follow with `needs=[choice.case("large")]`.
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
        """Return the definition, as YAML has it; raises InvalidWorkflow if two workflows within it share a name."""
        return self._build_definition(())

    def _build_definition(self, outer: tuple[Workflow, ...]) -> dict[str, Json]:
        if self in outer:
            raise InvalidWorkflowError([f"workflows.{self.name}: runs itself in a circle; use repeat or for_each"])
        header: dict[str, Json] = _to_json(
            {**self._loaded, **{name: value for name, value in self._header.items() if value}}
        )
        if self._defaults:
            header["defaults"] = _to_json(self._defaults)
        if inner := self._build_sub_workflows((*outer, self)):
            header["workflows"] = inner
        if self._finally_tasks:
            header["finally"] = _to_json(self._finally_tasks)
        loaded_tasks = header.get("tasks", {})
        return {
            **header,
            "tasks": {name: loaded_tasks.get(name, {}) | task.to_dict() for name, task in self._tasks.items()},
        }

    def _build_sub_workflows(self, outer: tuple[Workflow, ...]) -> dict[str, Json]:
        """Return the workflows that the tasks run, and those that these run in turn."""
        found: dict[str, Json] = _to_json(self._loaded.get("workflows", {}))
        children = (task.workflow for task in self._tasks.values() if isinstance(task.workflow, Workflow))
        for child in dict.fromkeys(children):
            inner = child._build_definition(outer)  # noqa: SLF001 - of the same class
            for name, body in (*inner.pop("workflows", {}).items(), (inner.pop("workflow"), inner)):
                if repr(found.setdefault(name, body)) != repr(body):  # order counts, and 1 is not true
                    raise InvalidWorkflowError(
                        [f"workflows.{name}: two different workflows have this name; rename one"]
                    )
        return found

    def parse(self) -> WorkflowDefinition:
        """Check the workflow; raises InvalidWorkflow with all its problems."""
        return WorkflowDefinition.parse(self.definition())

    def to_yaml(self) -> str:
        """Write the workflow as YAML."""
        return dump_yaml(self.definition())


def _to_keywords(fields: Mapping[str, Any]) -> dict[str, Any]:
    return {"task_class" if name == "class" else name: value for name, value in fields.items()}


def dump_yaml(definition: Mapping[str, Json]) -> str:
    """Write a definition as YAML."""
    return yaml.dump(
        definition, Dumper=_Dumper, sort_keys=False, allow_unicode=True, width=100, default_flow_style=False
    )


def _format_case_key(value: Any) -> str:
    """Write the value of a case as templates write it inside a text."""
    return str(value) if isinstance(value, (str, Reference)) else json.dumps(value)


def _to_json(value: Any) -> Json:
    """Turn values of Python code into those of YAML: references become templates, tasks their names."""
    if isinstance(value, Reference):
        return str(value)
    if isinstance(value, (Task, Workflow, Edge)):
        return {"task": value.task.name, **value.condition} if isinstance(value, Edge) else value.name
    if isinstance(value, timedelta):
        seconds = value.total_seconds()
        return int(seconds) if seconds.is_integer() else seconds
    if isinstance(value, Mapping):
        return {str(key) if isinstance(key, Reference) else key: _to_json(item) for key, item in value.items()}
    if isinstance(value, (list, tuple, set, frozenset)):
        return [_to_json(item) for item in (sorted(value) if isinstance(value, (set, frozenset)) else value)]
    return value


class _Dumper(yaml.SafeDumper):
    """Writes text so that `reading` reads the same text: in quotes if a word would mean something else."""

    def ignore_aliases(self, data: Any) -> bool:  # noqa: ARG002 - the same list twice is written twice
        return True


def _represent_text(dumper: yaml.SafeDumper, text: str) -> yaml.ScalarNode:
    if "\n" in text and not any(line != line.rstrip() for line in text.split("\n")):
        return dumper.represent_scalar("tag:yaml.org,2002:str", text, style="|")
    style = None if isinstance(parse_plain_scalar(text), str) else '"'
    return dumper.represent_scalar("tag:yaml.org,2002:str", text, style=style)


_Dumper.add_representer(str, _represent_text)
