"""`for_each`: a task that runs once for each item of a list."""

from __future__ import annotations

import re
from typing import Annotated, Any, Literal

from pydantic import AfterValidator, Field, TypeAdapter, ValidationError

from warrener.rules.maps import MOST_ITEMS
from warrener.values.json_text import Json, compact
from warrener.values.problems import Path, Problem
from warrener.workflows.fields.checks import check_fields, without_not_built
from warrener.workflows.sections import OPEN, UNRENDERED, RelativePath
from warrener.workflows.written import Written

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
