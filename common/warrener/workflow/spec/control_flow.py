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

from warrener.core.json_utils import Json, compact
from warrener.core.validation import ENOUGH, Path, Problem, show
from warrener.scheduling.joins import CASE, EACH
from warrener.scheduling.maps import MOST_ITEMS
from warrener.scheduling.retries import Duration
from warrener.workflow.spec.base import Written, check_fields, without_not_built
from warrener.workflow.spec.kinds import OPEN, UNRENDERED, RelativePath

_PATH = TypeAdapter(RelativePath)
_PERCENT = re.compile(r"(?:100|[0-9]{1,2})(?:\.[0-9]{1,3})?%")
_TAKEN = ("params", "run", "tasks", "attempt", "true", "false", "none", "and", "or", "not", "in", "is", "if", "else")


def _variable(name: str) -> str:
    if name in _TAKEN:
        raise ValueError(f"'{name}' has a meaning in expressions already; choose another name")
    return name


def _tolerance(value: int | str) -> int | str:
    if isinstance(value, str) and not _PERCENT.fullmatch(value):
        raise ValueError("tolerate is a number of items, or a share of them such as 5%")
    return value


class ForEachFields(Written):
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
    name: Annotated[str, AfterValidator(_variable)] = Field(
        default="item", alias="as", pattern=r"^[A-Za-z_][A-Za-z0-9_]{0,63}$"
    )
    key: str | None = None
    """An expression of the item; it names its task."""
    batch: int | None = Field(default=None, ge=1, le=100_000, strict=True)
    max_items: int = Field(default=1_000, ge=1, le=MOST_ITEMS, strict=True)
    max_parallel: int | None = Field(default=None, ge=1, le=MOST_ITEMS, strict=True)
    tolerate: Annotated[int | str, AfterValidator(_tolerance)] = 0
    on_failure: Literal["wait", "fail_fast"] = "wait"

    @property
    def lists_with_templates(self) -> dict[str, Json]:
        """The written lists of items that contain templates, by their fields."""
        written = {} if self.literal else {
            "over": () if isinstance(self.over, str) else self.over,
            "matrix": {name: values for name, values in self.matrix.items() if not isinstance(values, str)},
            "include": self.include, "exclude": self.exclude,
        }  # fmt: skip
        return {field: value for field, value in written.items() if OPEN in compact(value)}

    @property
    def files(self) -> dict[str, str]:
        """The files that it names, by their fields."""
        named = {"lines": self.lines, "json_lines": self.json_lines}
        return {field: file for field, file in named.items() if file is not None}


def read_for_each(raw: Json, path: Path, problems: list[Problem]) -> ForEachFields | None:
    """Read `for_each`; a list or a text is short for `over`."""
    fields = raw if isinstance(raw, dict) else {"over": raw}
    found = check_fields(ForEachFields, without_not_built(fields, "for_each", path, problems), path, problems)
    if found is None:
        return None
    if found.made_by is not None:
        _check_made(found, path, problems)
    elif file := found.lines or found.json_lines:
        says = f"only who submits can read {file[:80]}: submit the file of the workflow, or write the items into over:"
        problems.append(Problem(path, f"{says}; if a task makes the file, add made_by: TASK"))
    elif ("over" in fields) == bool(found.matrix):
        problems.append(Problem(path, "say either over: with a list, or matrix: with lists to combine"))
    if not found.matrix and (found.include or found.exclude):
        problems.append(Problem(path, "include and exclude belong to a matrix; put items into over:"))
    return found


def _check_made(each: ForEachFields, path: Path, problems: list[Problem]) -> None:
    """Check the file that a task makes, as far as its templates allow."""
    if len(each.files) != 1 or each.over is not None or each.matrix:
        problems.append(Problem(path, "made_by goes with one file: say lines: or json_lines:, and no other items"))
    for field, file in each.files.items():
        try:
            _PATH.validate_python(file, context=UNRENDERED)
        except ValidationError:
            says = f"{file[:80]!r} must be the path of a file below the run's folder: relative, without '..'"
            problems.append(Problem((*path, field), says))


class Needed(NamedTuple):
    """A task that another one needs, and the condition of that edge, as `warrener.scheduling.joins` reads it."""

    task: str
    condition: str | None = None


def _cases(value: Json) -> Json:
    return (value,) if isinstance(value, str) else value


class NeedFields(Written):
    """The long form of a need. `case` names one case of a switch, or several.

    `each`: the items of the task follow those of the other one, each by itself. `with_added`: also what the task has
    added is needed; `warrener.workflow.planning.revision` sees to that.
    """

    task: str
    on: Literal["succeeded", "failed", "done", "skipped"] | None = None
    each: bool = Field(default=False, strict=True)
    with_added: bool = Field(default=False, strict=True)
    case: Annotated[tuple[str, ...] | None, Field(min_length=1), BeforeValidator(_cases)] = None


def read_needs(raw: Json, path: Path, problems: list[Problem]) -> tuple[Needed, ...]:
    """Read the `needs` of a task: names, or mappings with a condition."""
    if not isinstance(raw, (list, tuple)):
        says = f"expected a list, got {show(raw)}"
        problems.append(Problem(path, f"{says}; write [{raw}]" if isinstance(raw, str) else says))
        return ()
    found: dict[str, Needed] = {}
    for n, item in enumerate(raw):
        need = Needed(item) if isinstance(item, str) else _read(item, (*path, n), problems)
        if need is None or len(problems) > ENOUGH:
            continue
        if found.setdefault(need.task, need) != need:
            says = f"'{need.task}' stands here twice, with two conditions; keep one, or write case: [one, other]"
            problems.append(Problem((*path, n), says))
    return tuple(found.values())


def _read(item: Json, path: Path, problems: list[Problem]) -> Needed | None:
    if not isinstance(item, dict):
        problems.append(Problem(path, f"expected a task's name, or {{task: …, on: …}}, got {show(item)}"))
        return None
    need = check_fields(NeedFields, without_not_built(item, "need", path, problems), path, problems)
    if need is None:
        return None
    if need.each:
        if need.on or need.case:
            problems.append(Problem(path, "each: its items follow those that succeeded; leave out on and case"))
        return Needed(need.task, EACH)
    if need.case is None:
        return Needed(need.task, None if need.on in (None, "succeeded") else need.on)
    if need.on is not None:
        problems.append(Problem(path, "has on and case; a case is only chosen by a switch that succeeded: keep case"))
    return Needed(need.task, f"{CASE}:{','.join(need.case)}")


class Behind(NamedTuple):
    """The map whose items those of another one follow, the first map of the chain, and the name of their items."""

    task: str
    first: str
    item: str


First = tuple[str, str] | None
"""The first map of a chain, and the name of its items; None if there is no map."""


def behind(tasks: Mapping[str, Json], name: str, known: dict[str, First]) -> Behind | None:
    """Look along a chain of written tasks for its first map; None if there is no map.

    `known` keeps what was found, by name: chains may be long, and each of their tasks asks.
    """
    found, passed = None, list[str]()
    for at in _chain(tasks, name):
        if at in known:
            found = known[at]
            break
        passed.append(at)
        each = tasks[at].get("for_each")
        if each is not None:
            item = each.get("as") if isinstance(each, dict) else None
            found = at, item if isinstance(item, str) else "item"
            break
    known.update(dict.fromkeys(passed, found))
    return None if found is None else Behind(name, *found)


def _chain(tasks: Mapping[str, Any], name: str) -> Iterator[str]:
    """Yield a task, the one that it follows item by item, and so on."""
    seen: set[str] = set()
    while name in tasks and name not in seen and isinstance(tasks[name], dict):
        yield name
        seen.add(name)
        needs = tasks[name].get("needs")
        followed = (need.get("task") for need in needs or () if isinstance(need, dict) and need.get("each"))
        name = str(next(followed, "")) if isinstance(needs, (list, tuple)) else ""


FIRST = {"iteration": 1, "former": None}
"""The further names of a task with `repeat`, in its first iteration; `former` is the output of the one before."""


class Repeat(Written):
    """The fields of `repeat`."""

    max: int = Field(ge=1, le=100_000, strict=True)
    until: str | None = None
    """An expression; once it is true, the task has succeeded. It also knows `output`."""
    delay: Duration = timedelta()

    def packed(self) -> dict[str, int | float | str | None]:
        """Return the fields as the row of a task keeps them."""
        return {"max": self.max, "until": self.until, "delay_s": self.delay.total_seconds()}
