"""`for_each`: a task that runs once for each item of a list.

The needs of a task: other tasks, each with the end that it must come to.

Chains of maps: `needs: [{task: resize, each: true}]` follows another task item by item.

`repeat`: a task that runs again and again, each time with its output before.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from datetime import timedelta
from typing import Annotated, Any, Literal, NamedTuple

from pydantic import AfterValidator, BeforeValidator, Field, TypeAdapter, ValidationError

from warrener.core.json_utils import Json, dump_json
from warrener.core.validation import MAX_PROBLEMS, JsonPath, Problem, describe_value
from warrener.scheduling.joins import ON_CASE, ON_EACH
from warrener.scheduling.maps import MAX_MAP_ITEMS
from warrener.scheduling.retries import Duration
from warrener.workflow.spec.base import SpecModel, reject_unsupported_fields, validate_model
from warrener.workflow.spec.kinds import UNRENDERED_CONTEXT, RelativePath
from warrener.workflow.templates import TEMPLATE_OPEN

_PATH_ADAPTER = TypeAdapter(RelativePath)
_PERCENT_PATTERN = re.compile(r"(?:100|[0-9]{1,2})(?:\.[0-9]{1,3})?%")
_RESERVED_NAMES = (
    "params",
    "run",
    "tasks",
    "attempt",
    "true",
    "false",
    "none",
    "and",
    "or",
    "not",
    "in",
    "is",
    "if",
    "else",
)


def _validate_variable_name(name: str) -> str:
    if name in _RESERVED_NAMES:
        raise ValueError(f"'{name}' has a meaning in expressions already; choose another name")
    return name


def _validate_tolerance(value: int | str) -> int | str:
    if isinstance(value, str) and not _PERCENT_PATTERN.fullmatch(value):
        raise ValueError("tolerate is a number of items, or a share of them such as 5%")
    return value


class ForEachSpec(SpecModel):
    """The fields of `for_each`."""

    over: Any = None
    """The items: a list, or an expression that gives one."""
    literal: bool = Field(default=False, strict=True)
    """Whether the listed items are data, in which `{{` is plain text. The lines of a file always are."""
    lines: str | None = None
    """A file whose lines are the items. `attached` has replaced a file beside the workflow by them."""
    json_lines: str | None = None
    made_by: str | None = Field(default=None, min_length=1, max_length=128)
    """The task that leaves that file in the run's folder."""
    matrix: dict[str, Any] = Field(default={}, max_length=20)
    """Every combination of these values is an item."""
    include: tuple[dict[str, Any], ...] = Field(default=(), max_length=10_000)
    exclude: tuple[dict[str, Any], ...] = Field(default=(), max_length=10_000)
    name: Annotated[str, AfterValidator(_validate_variable_name)] = Field(
        default="item", alias="as", pattern=r"^[A-Za-z_][A-Za-z0-9_]{0,63}$"
    )
    key: str | None = None
    """An expression of the item; it names its task."""
    batch: int | None = Field(default=None, ge=1, le=100_000, strict=True)
    max_items: int = Field(default=1_000, ge=1, le=MAX_MAP_ITEMS, strict=True)
    max_parallel: int | None = Field(default=None, ge=1, le=MAX_MAP_ITEMS, strict=True)
    tolerate: Annotated[int | str, AfterValidator(_validate_tolerance)] = 0
    on_failure: Literal["wait", "fail_fast"] = "wait"

    @property
    def templated_lists(self) -> dict[str, Json]:
        """The written lists of items that contain templates, by their fields."""
        lists = {} if self.literal else {
            "over": () if isinstance(self.over, str) else self.over,
            "matrix": {name: values for name, values in self.matrix.items() if not isinstance(values, str)},
            "include": self.include, "exclude": self.exclude,
        }  # fmt: skip
        return {field: value for field, value in lists.items() if TEMPLATE_OPEN in dump_json(value)}

    @property
    def files(self) -> dict[str, str]:
        """The files that it names, by their fields."""
        named = {"lines": self.lines, "json_lines": self.json_lines}
        return {field: file for field, file in named.items() if file is not None}


def parse_for_each(raw: Json, path: JsonPath, problems: list[Problem]) -> ForEachSpec | None:
    """Read `for_each`; a list or a text is short for `over`."""
    fields = raw if isinstance(raw, dict) else {"over": raw}
    found = validate_model(ForEachSpec, reject_unsupported_fields(fields, "for_each", path, problems), path, problems)
    if found is None:
        return None
    if found.made_by is not None:
        _validate_generated_file(found, path, problems)
    elif file := found.lines or found.json_lines:
        message = (
            f"only who submits can read {file[:80]}: submit the file of the workflow, or write the items into over:"
        )
        problems.append(Problem(path, f"{message}; if a task makes the file, add made_by: TASK"))
    elif ("over" in fields) == bool(found.matrix):
        problems.append(Problem(path, "say either over: with a list, or matrix: with lists to combine"))
    if not found.matrix and (found.include or found.exclude):
        problems.append(Problem(path, "include and exclude belong to a matrix; put items into over:"))
    return found


def _validate_generated_file(for_each: ForEachSpec, path: JsonPath, problems: list[Problem]) -> None:
    """Check the file that a task makes, as far as its templates allow."""
    if len(for_each.files) != 1 or for_each.over is not None or for_each.matrix:
        problems.append(Problem(path, "made_by goes with one file: say lines: or json_lines:, and no other items"))
    for field, file in for_each.files.items():
        try:
            _PATH_ADAPTER.validate_python(file, context=UNRENDERED_CONTEXT)
        except ValidationError:
            message = f"{file[:80]!r} must be the path of a file below the run's folder: relative, without '..'"
            problems.append(Problem((*path, field), message))


class Dependency(NamedTuple):
    """A task that another one needs, and the condition of that edge, as `warrener.scheduling.joins` reads it."""

    task: str
    condition: str | None = None


def _normalize_cases(value: Json) -> Json:
    return (value,) if isinstance(value, str) else value


class DependencySpec(SpecModel):
    """The long form of a need. `case` names one case of a switch, or several.

    `each`: the items of the task follow those of the other one, each by itself. `with_added`: also what the task has
    added is needed; `warrener.workflow.planning.revision` sees to that.
    """

    task: str
    on: Literal["succeeded", "failed", "done", "skipped"] | None = None
    each: bool = Field(default=False, strict=True)
    with_added: bool = Field(default=False, strict=True)
    case: Annotated[tuple[str, ...] | None, Field(min_length=1), BeforeValidator(_normalize_cases)] = None


def parse_dependencies(raw: Json, path: JsonPath, problems: list[Problem]) -> tuple[Dependency, ...]:
    """Read the `needs` of a task: names, or mappings with a condition."""
    if not isinstance(raw, (list, tuple)):
        message = f"expected a list, got {describe_value(raw)}"
        problems.append(Problem(path, f"{message}; write [{raw}]" if isinstance(raw, str) else message))
        return ()
    found: dict[str, Dependency] = {}
    for n, item in enumerate(raw):
        need = Dependency(item) if isinstance(item, str) else _parse_dependency(item, (*path, n), problems)
        if need is None or len(problems) > MAX_PROBLEMS:
            continue
        if found.setdefault(need.task, need) != need:
            message = f"'{need.task}' stands here twice, with two conditions; keep one, or write case: [one, other]"
            problems.append(Problem((*path, n), message))
    return tuple(found.values())


def _parse_dependency(item: Json, path: JsonPath, problems: list[Problem]) -> Dependency | None:
    if not isinstance(item, dict):
        problems.append(Problem(path, f"expected a task's name, or {{task: …, on: …}}, got {describe_value(item)}"))
        return None
    need = validate_model(DependencySpec, reject_unsupported_fields(item, "need", path, problems), path, problems)
    if need is None:
        return None
    if need.each:
        if need.on or need.case:
            problems.append(Problem(path, "each: its items follow those that succeeded; leave out on and case"))
        return Dependency(need.task, ON_EACH)
    if need.case is None:
        return Dependency(need.task, None if need.on in (None, "succeeded") else need.on)
    if need.on is not None:
        problems.append(Problem(path, "has on and case; a case is only chosen by a switch that succeeded: keep case"))
    return Dependency(need.task, f"{ON_CASE}:{','.join(need.case)}")


class MapChain(NamedTuple):
    """The map whose items those of another one follow, the first map of the chain, and the name of their items."""

    upstream: str
    root: str
    item_name: str


ChainRoot = tuple[str, str] | None
"""The first map of a chain, and the name of its items; None if there is no map."""


def find_map_chain(tasks: Mapping[str, Json], name: str, root_cache: dict[str, ChainRoot]) -> MapChain | None:
    """Look along a chain of written tasks for its first map; None if there is no map.

    `known` keeps what was found, by name: chains may be long, and each of their tasks asks.
    """
    found, visited = None, list[str]()
    for current in _walk_chain(tasks, name):
        if current in root_cache:
            found = root_cache[current]
            break
        visited.append(current)
        for_each = tasks[current].get("for_each")
        if for_each is not None:
            item = for_each.get("as") if isinstance(for_each, dict) else None
            found = current, item if isinstance(item, str) else "item"
            break
    root_cache.update(dict.fromkeys(visited, found))
    return None if found is None else MapChain(name, *found)


def _walk_chain(tasks: Mapping[str, Any], name: str) -> Iterator[str]:
    """Yield a task, the one that it follows item by item, and so on."""
    seen: set[str] = set()
    while name in tasks and name not in seen and isinstance(tasks[name], dict):
        yield name
        seen.add(name)
        needs = tasks[name].get("needs")
        followed = (need.get("task") for need in needs or () if isinstance(need, dict) and need.get("each"))
        name = str(next(followed, "")) if isinstance(needs, (list, tuple)) else ""


FIRST_ITERATION_CONTEXT = {"iteration": 1, "former": None}
"""The further names of a task with `repeat`, in its first iteration; `former` is the output of the one before."""


class RepeatSpec(SpecModel):
    """The fields of `repeat`."""

    max: int = Field(ge=1, le=100_000, strict=True)
    until: str | None = None
    """An expression; once it is true, the task has succeeded. It also knows `output`."""
    delay: Duration = timedelta()

    def to_dict(self) -> dict[str, int | float | str | None]:
        """Return the fields as the row of a task keeps them."""
        return {"max": self.max, "until": self.until, "delay_s": self.delay.total_seconds()}
