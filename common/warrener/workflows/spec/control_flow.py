"""The task fields for control flow: `for_each` and `needs`.

A task with `for_each` (a map) runs once for each item of a list. `needs` lists the upstream tasks, each with the
outcome that it must have. A dependency such as `{task: resize, each: true}` chains two maps, so that the task follows
the upstream task item by item.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from functools import cached_property
from typing import Annotated, Any, Literal, NamedTuple

from pydantic import AfterValidator, Field, PlainValidator, model_validator

from warrener.formats.json_utils import Json, dump_json
from warrener.formats.validation_messages import MAX_PROBLEMS, JsonPath, ValidationProblem, describe_value
from warrener.formats.yaml_shorthands import OneOrMany, ShortForm, ShortFormModel
from warrener.scheduling.joins import ON_EACH, EdgeCondition
from warrener.scheduling.maps import DEFAULT_MAX_ITEMS, MAX_MAP_ITEMS
from warrener.workflows.spec.base import validate_model
from warrener.workflows.spec.globs import get_glob_error, is_glob, list_glob_variables
from warrener.workflows.spec.paths import check_declared_path
from warrener.workflows.spec.task_kinds import JOB_VARIABLES
from warrener.workflows.templates import TEMPLATE_OPEN

_PERCENT_PATTERN = re.compile(r"(?:100|[0-9]{1,2})(?:\.[0-9]{1,3})?%")
_RANGE_PATTERN = re.compile(r"range\(.*\)|[0-9]+\.\.[0-9]+")
_TEMPLATE_VARIABLES = ("params", "run", "tasks", "attempt", *JOB_VARIABLES)
_TEMPLATE_KEYWORDS = ("true", "false", "none", "and", "or", "not", "in", "is", "if", "else")
RESERVED_NAMES = frozenset((*_TEMPLATE_VARIABLES, *_TEMPLATE_KEYWORDS, "awaited", "defer_token"))
"""The names that cannot be item variables."""
TABLES = "(tables)"
"""The `source` of the variables that are columns of a table."""


def is_variable_name(column: str) -> bool:
    """Return whether a column is a variable. Others are available as `item.run` or `item['read length']`."""
    return column.isidentifier() and column not in RESERVED_NAMES


def _validate_variable_name(name: str) -> str:
    if name in RESERVED_NAMES:
        raise ValueError(f"'{name}' is reserved in expressions; choose another name")
    return name


def _validate_items(value: Json) -> Json:
    if value is None or isinstance(value, (list, str)):
        return value
    raise ValueError(f"expected a list, or an expression such as params.days, got {describe_value(value)}")


def _validate_tolerance(value: int | str) -> int | str:
    if isinstance(value, str) and not _PERCENT_PATTERN.fullmatch(value):
        raise ValueError("tolerate must be a number of items, or a percentage such as 5%")
    return value


class ForEachSpec(ShortFormModel):
    """The settings of a task that runs once for each item of a list."""

    short_form = ShortForm(
        "over", (list, str), "a list, a glob, an expression such as params.days, or a mapping with over:"
    )

    over: Annotated[Any, PlainValidator(_validate_items, json_schema_input_type=list[Any] | str | None)] = None
    """The items: a list, an expression that gives a list or a mapping's keys, or a glob such as `data/{sample}.fq`."""
    literal: bool = Field(default=False, strict=True)
    """Whether the listed items are data, in which `{{` is plain text. Items from a file are always data."""
    table: Annotated[tuple[str, ...], Field(max_length=10), OneOrMany()] = ()
    """A CSV, TSV or .xlsx file with a header, or several to join. Each row is an item, each column a variable."""
    group_by: Annotated[tuple[str, ...], Field(max_length=20), OneOrMany()] | None = None
    """Columns. The rows with equal values in them are one item, which gathers their inputs. `[]` is all rows."""
    lines: str | None = None
    """A file with one item per line. Like a table, it is in the workflow's directory, or a task writes it."""
    json_lines: str | None = None
    """Like `lines`, but each line is a JSON value."""
    matrix: dict[str, Any] = Field(default={}, max_length=20)
    """Named lists of values. Every combination is a row, and each name a variable. It is joined with `table`."""
    include: tuple[dict[str, Any], ...] = Field(default=(), max_length=10_000)
    """Additional rows for the matrix."""
    exclude: tuple[dict[str, Any], ...] = Field(default=(), max_length=10_000)
    """Removes the combinations that have all values of an entry, which can also name columns of `table`."""
    name: Annotated[str, AfterValidator(_validate_variable_name)] = Field(
        default="item", alias="as", pattern=r"^[A-Za-z_][A-Za-z0-9_]{0,63}$"
    )
    """The name of the item variable in expressions and templates."""
    key: str | None = None
    """An expression that names the task of each item. The default is the item's value, or else its index."""
    batch: int | None = Field(default=None, ge=1, le=100_000, strict=True)
    """Groups the items into lists of this size."""
    max_items: int = Field(default=DEFAULT_MAX_ITEMS, ge=1, le=MAX_MAP_ITEMS, strict=True)
    """A longer list is rejected before any item starts."""
    max_parallel: int | None = Field(default=None, ge=1, le=MAX_MAP_ITEMS, strict=True)
    """The maximum number of items that run at the same time."""
    tolerate: Annotated[int | str, AfterValidator(_validate_tolerance)] = 0
    """The number or percentage of items that may fail, such as 3 or `5%`."""
    on_failure: Literal["wait", "fail_fast"] = "wait"
    """Whether to wait for the other items or to cancel them once `tolerate` is exceeded."""

    @model_validator(mode="before")
    @classmethod
    def _name_item_after_glob(cls, value: Any) -> Any:
        fields = {"over": value} if isinstance(value, str) else value
        over = fields.get("over") if isinstance(fields, dict) else None
        names = list_glob_variables(over) if isinstance(over, str) and is_glob(over) else ()
        for name in names:
            _validate_variable_name(name)
        return {"as": names[0], **fields} if len(names) == 1 else value

    @cached_property
    def glob(self) -> str | None:
        """`over`, if it is a glob."""
        return self.over if isinstance(self.over, str) and is_glob(self.over) else None

    @property
    def variables(self) -> tuple[str, ...]:
        """The names by which templates refer to the item, and to its parts if a glob has several variables."""
        return tuple(dict.fromkeys((self.name, *list_glob_variables(self.glob or ""))))

    @property
    def has_open_columns(self) -> bool:
        """Whether the variables are known only once the rows have been read and grouped."""
        return bool(self.table) or self.group_by is not None

    @property
    def columns(self) -> tuple[str, ...]:
        """The names of the matrix that are variables of each item, unless the columns are open."""
        if self.has_open_columns or self.batch:
            return ()
        return tuple(name for name in self.matrix if is_variable_name(name) and name != self.name)

    @cached_property
    def source_key(self) -> str:
        """A text that is the same for two maps if they declare the same items under the same name."""
        sources = (self.over, self.literal, self.files, self.matrix, self.include, self.exclude)
        return repr((self.name, self.batch, sources))

    def to_fields(self) -> dict[str, Json]:
        """Return the settings in the form in which they are stored with the task."""
        derived = {
            "templated": bool(self.templated_lists),
            "unpack": len(self.variables) > 1,
            "columns": [*self.columns],
        }
        declared = self.model_dump(mode="json", by_alias=True, exclude_defaults=True)
        return {"as": self.name, **declared, **{name: value for name, value in derived.items() if value}}

    @property
    def templated_lists(self) -> dict[str, Json]:
        """The literal item lists that contain templates, by field name."""
        lists = {} if self.literal else {
            "over": () if isinstance(self.over, str) else self.over,
            "matrix": {name: values for name, values in self.matrix.items() if not isinstance(values, str)},
            "include": self.include, "exclude": self.exclude,
        }  # fmt: skip
        return {field: value for field, value in lists.items() if TEMPLATE_OPEN in dump_json(value)}

    @property
    def files(self) -> list[tuple[str, str]]:
        """The files that list the items, each after the name of its field."""
        named = (("lines", self.lines), ("json_lines", self.json_lines), *(("table", file) for file in self.table))
        return [(field, file) for field, file in named if file is not None]


def validate_item_source(for_each: ForEachSpec, path: JsonPath) -> Iterator[ValidationProblem]:
    """Yield a problem unless `for_each` has exactly one source of items."""
    has_rows = bool(for_each.table or for_each.matrix)
    lists = [source for source in (for_each.over, for_each.lines, for_each.json_lines) if source is not None]
    if has_rows + len(lists) != 1:
        choices = "over:, table:, lines:, json_lines: and matrix:"
        yield ValidationProblem(path, f"set exactly one of {choices}, or else table: with matrix:")
    yield from _validate_matrix(for_each.matrix, (*path, "matrix"))
    for field, file in for_each.files:
        if TEMPLATE_OPEN not in file and (message := get_item_file_error(file)):
            yield ValidationProblem((*path, field), message)
    if (for_each.has_open_columns and for_each.batch) or (for_each.group_by is not None and not has_rows):
        yield ValidationProblem(path, "group the rows of a table or a matrix with group_by, and other items with batch")
    if for_each.glob is not None:
        yield from _validate_glob(for_each, for_each.glob, path)
    if {} in for_each.exclude:
        yield ValidationProblem((*path, "exclude"), "an empty entry would exclude every row; remove it")
    if not for_each.matrix and (for_each.include or for_each.exclude):
        yield ValidationProblem(path, "include and exclude require matrix; otherwise list the items in over:")


def _validate_matrix(matrix: Mapping[str, Json], path: JsonPath) -> Iterator[ValidationProblem]:
    for name, values in matrix.items():
        only = values[0] if isinstance(values, list) and len(values) == 1 else None
        if values is None and name.endswith(")"):
            advice = "put the expression in quotes, as in seed: 'range(1, 11)'"
            yield ValidationProblem(path, f"a comma ends a value inside braces; {advice}")
        elif _RANGE_PATTERN.fullmatch(str(only)) or (
            isinstance(values, str) and ".." in values and values[0].isdigit()
        ):
            advice = f"for the numbers from 1 to 3, write {name}: 'range(1, 4)', without brackets"
            yield ValidationProblem((*path, name), f"this is no list of numbers; {advice}")
        elif not isinstance(values, (list, dict, str)):
            yield ValidationProblem((*path, name), f"expected a list, got {describe_value(values)}; put it in brackets")


def _validate_glob(for_each: ForEachSpec, glob: str, path: JsonPath) -> Iterator[ValidationProblem]:
    names = list_glob_variables(glob)
    if message := get_glob_error(glob):
        yield ValidationProblem(path, message)
    elif len(names) == 1 and for_each.name != names[0]:
        yield ValidationProblem((*path, "as"), f"the glob already names the item {names[0]}; remove as")
    elif len(names) > 1 and (for_each.batch or for_each.name in names):
        message = f"a glob with several variables cannot have batch, or a variable named {for_each.name}"
        yield ValidationProblem(path, message)


def get_item_file_error(path: Json) -> str | None:
    """Return why the rendered path of a table or of a list of lines is invalid, or None if it is valid."""
    if not isinstance(path, str) or "*" in path or "://" in path:
        return f"expected the path of one file, got {describe_value(path)}; for a URL, download it with a stage task"
    try:
        check_declared_path(path, is_input=True)
    except ValueError as error:
        return str(error)
    return None


class ItemVariable(NamedTuple):
    """An item variable. `source` identifies the list that has its values, and `glob` is the glob that gives them."""

    name: str
    source: str
    glob: str | None = None


class InputSource(NamedTuple):
    """An output of another task from whose items an input gets the values of its variables.

    Attributes:
        input: The entry of `inputs`.
        writer: The number of that task.
        variables: The variables in the output.
        split: The output as written, if the input uses one of its wildcards.
        is_same_item: Whether the input names the output of exactly one item.
    """

    input: str
    writer: int
    variables: tuple[str, ...]
    split: str
    is_same_item: bool


class ItemRule(NamedTuple):
    """Where the item variables of a task come from; see `planning/item_rules.py`.

    Attributes:
        variables: The variables that its templates can use.
        list_id: For a map, a text that is equal for the maps that have the same items.
        keys: The variables for each value of which it runs.
        sources: The outputs from which its inputs get variables.
        wildcards: The new wildcards in its outputs.
    """

    variables: tuple[ItemVariable, ...] = ()
    list_id: str = ""
    keys: tuple[str, ...] = ()
    sources: tuple[InputSource, ...] = ()
    wildcards: tuple[str, ...] = ()

    @property
    def names(self) -> tuple[str, ...]:
        """The names of the `variables`."""
        return tuple(variable.name for variable in self.variables)


class Dependency(NamedTuple):
    """An upstream task, and the outcome or switch case that it must have. None means that it must succeed."""

    task: str
    condition: EdgeCondition | None = None


class DependencySpec(ShortFormModel):
    """A dependency on an upstream task."""

    short_form = ShortForm("task", (str,), "a task's name, or {task: …, on: …}")

    task: str
    """The upstream task."""
    on: Literal["succeeded", "failed", "done", "skipped"] | None = None
    """The required outcome of the upstream task, by default `succeeded`. `done` means that it succeeded or failed."""
    each: bool = Field(default=False, strict=True)
    """Whether to run once per item of the upstream task, as soon as that item has succeeded."""
    case: Annotated[tuple[str, ...], Field(min_length=1), OneOrMany()] | None = None
    """The case that the upstream switch must select, or a list of cases."""


def parse_dependencies(raw: Json, path: JsonPath, problems: list[ValidationProblem]) -> tuple[Dependency, ...]:
    """Parse a task's `needs`, a list of task names or of mappings with a condition."""
    if not isinstance(raw, (list, tuple)):
        message = f"expected a list, got {describe_value(raw)}"
        problems.append(ValidationProblem(path, f"{message}; write [{raw}]" if isinstance(raw, str) else message))
        return ()
    found: dict[str, Dependency] = {}
    for n, item in enumerate(raw):
        need = Dependency(item) if isinstance(item, str) else _parse_dependency(item, (*path, n), problems)
        if need is None or len(problems) > MAX_PROBLEMS:
            continue
        if found.setdefault(need.task, need) != need:
            message = f"'{need.task}' is listed twice with different conditions; keep one, or write case: [one, other]"
            problems.append(ValidationProblem((*path, n), message))
    return tuple(found.values())


def _parse_dependency(item: Json, path: JsonPath, problems: list[ValidationProblem]) -> Dependency | None:
    need = validate_model(DependencySpec, item, path, problems)
    if need is None:
        return None
    if need.each:
        if need.on or need.case:
            problems.append(
                ValidationProblem(
                    path, "each cannot be combined with on or case: it follows only the items that succeeded"
                )
            )
        return Dependency(need.task, ON_EACH)
    if need.case is None:
        return Dependency(need.task, None if need.on in (None, "succeeded") else EdgeCondition(need.on))
    if need.on is not None:
        problems.append(
            ValidationProblem(
                path, "on cannot be combined with case, which already implies that the switch succeeded; remove on"
            )
        )
    return Dependency(need.task, EdgeCondition("case", need.case))
