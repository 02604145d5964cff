"""Resolves the items of a `for_each` task (a map).

The items are resolved once and stored in chunks. They are never resolved again implicitly.

If the items are in a file that another task has produced, a worker reads that file in pages, and returns each page as
the output of one attempt. The matches of a glob are listed in the same way.
"""

from __future__ import annotations

import itertools
import json
import os
import re
from codecs import BOM_UTF8
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, BinaryIO

from pydantic import BaseModel, ConfigDict, Field
from pydantic_core import from_json

from warrener.core.field_types import Count, ShortString
from warrener.core.json_utils import Json, dump_json
from warrener.core.task_kinds import MAX_OUTPUT_BYTES
from warrener.core.validation_messages import ValidationProblem, describe_value, format_path
from warrener.scheduling.maps import DEFAULT_MAX_ITEMS
from warrener.workflows.spec.task_kinds import RelativePath, TaskKindSpec, WorkflowDirectorySpec
from warrener.workflows.templates.compiler import compile_expression, render_value
from warrener.workflows.templates.filters import (
    ITEM_COST,
    TemplateCostBudget,
    TemplateError,
    TemplateOutputBudget,
    to_text,
)

MAX_KEYED_ITEMS = 20_000
"""The maximum number of items in a map with a custom `key`. All keys are compared before the first item starts."""
CHUNK_MAX_ITEMS, CHUNK_MAX_CHARS = 1_000, 1_000_000
"""The maximum number of items and of characters in one chunk. A chunk with a single item may be longer."""
_MAX_KEY_LENGTH = 100
_NATURAL_KEY_PATTERN = re.compile(r"\w[\w.+@=,: -]{0,63}(?<! )")
"""The values that can name an item. They contain nothing that is special in a URL, a glob or a quoted string."""
_EXCLUDE_COMPARISON_COST = 10
"""The cost of comparing one combination with one character of `exclude`, in `TemplateCostBudget` units."""
MAX_ITEMS_CHARS = 64 * 1024 * 1024
"""The maximum total length of the items of one map."""
ITEM_SOURCE_FIELDS = frozenset({"over", "matrix", "include", "exclude", "literal", "templated", "batch", "max_items"})
"""The `for_each` fields that define the list of items. They are dropped once that list has been computed."""

ItemChunk = tuple[int, str]
"""The index of a chunk's first item, and the chunk's items as a JSON list."""


def bind_item(fields: Mapping[str, Json], item: Json) -> dict[str, Json]:
    """Return the template variables for one item. With `unpack`, each entry of the item is a variable too."""
    return {fields["as"]: item, **(item if fields.get("unpack") else {})}


def has_reader(fields: Mapping[str, Json]) -> bool:
    """Return whether a worker has to read or list the items of a map."""
    return "made_by" in fields or "glob" in fields


def list_followed_maps(fields: Mapping[str, Json]) -> list[Mapping[str, Any]]:
    """Return the maps that a planned map follows item by item.

    Each has the name `task` and the number `of`, and `first` is the number of the map that stores its list. If it may
    be skipped in favour of another one, `on` is the condition of the edges between the items.
    """
    return [fields, *fields.get("also", ())] if "of" in fields else []


def resolve_items(fields: Mapping[str, Json], context: Mapping[str, Json], budget: TemplateOutputBudget) -> list[Json]:
    """Return the items that the `for_each` fields define.

    Raises:
        TemplateError: If an expression fails, if there are too many items, or if two items have the same key.
    """
    if fields.get("templated"):  # Only lists written by the workflow's author have this flag. Data is never rendered.
        fields = {**fields, **_render_lists(fields, context, budget)}
    items = (
        _expand_matrix(fields, context, budget)
        if "matrix" in fields
        else _evaluate_list(fields["over"], context, budget)
    )
    if size := fields.get("batch"):
        items = [items[n : n + size] for n in range(0, len(items), size)]
    max_items = fields.get("max_items", DEFAULT_MAX_ITEMS)
    if len(items) > max_items:
        raise TemplateError(
            f"{len(items):,} items exceed max_items ({max_items:,}); raise max_items if this is intended"
        )
    if "key" in fields:
        _validate_unique_keys(fields, items, context, budget.eval_budget)
    return items


def _render_lists(
    fields: Mapping[str, Json], context: Mapping[str, Json], budget: TemplateOutputBudget
) -> dict[str, Json]:
    """Render the templates inside the item lists that are written out in `for_each`.

    A string in place of a list is an expression, and is evaluated later.
    """
    problems: list[ValidationProblem] = []

    def render_list(value: Json, *path: str) -> Json:
        return value if isinstance(value, str) else render_value(value, context, budget, path, problems)

    found = {name: render_list(fields[name], name) for name in ("over", "include", "exclude") if name in fields}
    if "matrix" in fields:
        found["matrix"] = {name: render_list(values, "matrix", name) for name, values in fields["matrix"].items()}
    if problems:
        raise TemplateError(f"{format_path(problems[0].path)}: {problems[0].message}")
    return found


def _evaluate_list(over: Json, context: Mapping[str, Json], budget: TemplateOutputBudget) -> list[Json]:
    found = compile_expression(over).render(context, budget) if isinstance(over, str) else over
    if not isinstance(found, (list, tuple)):
        raise TemplateError(f"expected a list, got {describe_value(found)}")
    return list(found)


def _expand_matrix(fields: Mapping[str, Any], context: Mapping[str, Json], budget: TemplateOutputBudget) -> list[Json]:
    values = {name: _evaluate_list(over, context, budget) for name, over in fields["matrix"].items()}
    max_items, size = fields.get("max_items", DEFAULT_MAX_ITEMS), 1
    for axis in values.values():
        size *= len(axis)
    if size > max_items * 10:  # This is the size before `exclude` is applied.
        raise TemplateError(
            f"{size:,} combinations exceed max_items ({max_items:,}); raise max_items if this is intended"
        )
    excluded = fields.get("exclude", ())
    _charge_matrix_cost(
        size * (2 * ITEM_COST * len(values) + _EXCLUDE_COMPARISON_COST * len(dump_json(excluded))), budget.eval_budget
    )
    longest = sum(max((len(dump_json(entry)) for entry in axis), default=0) for axis in values.values())
    budget.consume(size * longest)
    combined = (dict(zip(values, axis, strict=True)) for axis in itertools.product(*values.values()))
    included = [item for item in combined if not any(_matches_subset(item, entry) for entry in excluded)]
    return [*included, *fields.get("include", ())]


def _charge_matrix_cost(cost: int, eval_budget: TemplateCostBudget) -> None:
    """Deduct the cost of expanding a `for_each` matrix from the run's budget, or raise `TemplateError` if too high."""
    try:
        eval_budget.consume(cost)
    except TemplateError:
        message = "the run's matrices take too long to expand; generate the list in a task, and use its output in over:"
        raise TemplateError(message) from None


def _matches_subset(item: Mapping[str, Json], subset: Mapping[str, Json]) -> bool:
    return all(name in item and item[name] == value for name, value in subset.items())


def _validate_unique_keys(
    fields: Mapping[str, Json], items: Sequence[Json], context: Mapping[str, Json], eval_budget: TemplateCostBudget
) -> None:
    if len(items) > MAX_KEYED_ITEMS:
        message = f"{len(items):,} items are too many for a custom key; remove key to identify items by their index"
        raise TemplateError(message)
    first: dict[str, int] = {}
    for n, item in enumerate(items):
        key = get_item_key(fields, n, item, context, eval_budget)
        if first.setdefault(key, n) != n:
            raise TemplateError(f"items {first[key]} and {n} have the same key, {describe_value(key)}")


def has_natural_keys(fields: Mapping[str, Json], items: Sequence[Json]) -> bool:
    """Return whether the items of a map are named by their values, which must then be distinct short strings."""
    if "key" in fields or not items or _get_natural_key(fields, items[0]) is None:
        return False
    keys = {_get_natural_key(fields, item) for item in items}
    return None not in keys and len(keys) == len(items)


def _get_natural_key(fields: Mapping[str, Json], item: Json) -> str | None:
    """Return a short string itself, the file name of a path, or the values of a glob's variables."""
    if fields.get("unpack"):
        item = ",".join(item.values())
    key = item.rpartition("/")[2] if isinstance(item, str) else ""
    return key if _NATURAL_KEY_PATTERN.fullmatch(key) else None


def get_item_key(
    fields: Mapping[str, Json], n: int, item: Json, context: Mapping[str, Json], eval_budget: TemplateCostBudget, *,
    is_natural: bool = False,
) -> str:  # fmt: skip
    """Return the key that names the task of a `for_each` item.

    Args:
        fields: The map's `for_each` fields.
        n: The item's index, which is the key if there is no better one.
        item: The item's value.
        context: The variables for a `key` expression.
        eval_budget: Accumulates the cost of evaluating that expression.
        is_natural: The result of `has_natural_keys` for the map's whole list.

    Raises:
        TemplateError: If the `key` expression fails or gives an invalid key.
    """
    if "key" not in fields:
        return (is_natural and _get_natural_key(fields, item)) or str(n)
    budget = TemplateOutputBudget(eval_budget=eval_budget)
    key = to_text(compile_expression(fields["key"]).render({**context, **bind_item(fields, item)}, budget), budget)
    if not 0 < len(key) <= _MAX_KEY_LENGTH or not key.isprintable() or "]" in key:
        message = (
            f"the key of item {n} is {describe_value(key)}; "
            f"a key must have 1 to {_MAX_KEY_LENGTH} printable characters, and no ']'"
        )
        raise TemplateError(message)
    return key


def chunk_items(items: Sequence[Json]) -> Iterator[ItemChunk]:
    """Split the items of a `for_each` task into JSON chunks of limited size, for storage in the database."""
    for start in range(0, len(items), CHUNK_MAX_ITEMS):
        chunk = items[start : start + CHUNK_MAX_ITEMS]
        # This is ten times faster than encoding each item separately.
        if len(text := dump_json(chunk)) <= CHUNK_MAX_CHARS:
            yield start, text
        else:
            yield from _chunk_by_length(chunk, start)


def _chunk_by_length(items: Sequence[Json], start: int) -> Iterator[ItemChunk]:
    texts, length = list[str](), 0
    for n, item in enumerate(items, start):
        text = dump_json(item)
        if texts and length + len(text) > CHUNK_MAX_CHARS:
            yield start, f"[{','.join(texts)}]"
            start, texts, length = n, [], 0
        texts.append(text)
        length += len(text)
    if texts:
        yield start, f"[{','.join(texts)}]"


def parse_item_chunk(text: str) -> list[Json]:
    """Return the `for_each` items in a stored JSON chunk."""
    found: list[Json] = json.loads(text)
    return found


MAX_ITEM_FILE_BYTES = 16 * 1024 * 1024
MAX_ITEM_FILE_LINES = 250_000
"""The maximum number of non-blank lines in an item file. The scheduler builds the item list in a single tick."""
PAGE_BYTES = MAX_OUTPUT_BYTES - 1024
"""The maximum total size of the items in one page, as JSON."""


class ItemFileCursor(BaseModel):
    """The position in a `for_each` item file at which the next page of items starts.

    `version` is a part of the file's digest, which reveals a change between two pages. A glob uses
    only `after`, the last path of the previous page.
    """

    model_config = ConfigDict(frozen=True, defer_build=True)

    start_bytes: int = Field(default=0, ge=0, le=2**50)
    line: Count = 1
    version: ShortString | None = None
    after: str = Field(default="", max_length=8_192)


class ItemFilePage(BaseModel):
    """One page of `for_each` items read from a file. `next` is where the next page starts, or None at the end."""

    model_config = ConfigDict(frozen=True, defer_build=True)

    items: list[Json]
    next: ItemFileCursor | None


class GlobListingSpec(WorkflowDirectorySpec):
    """The glob of a `for_each`, and where to look for its matches."""

    pattern: str
    in_run: bool = False
    """Whether to search the outputs of upstream tasks too, which a map without dependencies does not do."""
    task_queue: str = ""
    """The queue of the map's items. An absolute pattern is matched on the host where they run."""


class ReadItemFileSpec(TaskKindSpec):
    """A request to a worker to read one page of `for_each` items, from the file `read` or from a `glob`.

    Only the scheduler creates it.

    `item_count` and `item_bytes` are the number and the size of the items on the previous pages.
    """

    read: RelativePath | None = None
    glob: GlobListingSpec | None = None
    is_json: bool = False
    max_items: Count = MAX_ITEM_FILE_LINES
    cursor: ItemFileCursor = ItemFileCursor()
    item_count: Count = 0
    item_bytes: Count = 0
    is_complete: bool = False
    """Whether the last page has been stored."""


def get_glob_page(items: Mapping[str, Json], cursor: ItemFileCursor) -> ItemFilePage:
    """Return the next page of a glob's items, which are given by path and in order."""
    page: list[Json] = []
    last, available_bytes = cursor.after, PAGE_BYTES
    for path, item in items.items():
        if path > cursor.after:
            length = len(json.dumps(item)) + 2
            if page and length + len(json.dumps(path)) > available_bytes:
                return ItemFilePage(items=page, next=ItemFileCursor(after=last))
            page.append(item)
            last, available_bytes = path, available_bytes - length
    return ItemFilePage(items=page, next=None)


def read_item_page(file: BinaryIO, cursor: ItemFileCursor, digest: str, *, is_json: bool) -> ItemFilePage:
    """Read one page of items from a regular file, skipping blank lines. Raise `ValueError` if the file is invalid."""
    version = _check_file_version(file, digest[:32], cursor.version)
    items: list[Json] = []
    start, number, available_bytes = file.seek(cursor.start_bytes), cursor.line, PAGE_BYTES
    while start <= MAX_ITEM_FILE_BYTES and (line := file.readline(PAGE_BYTES + 1)):
        _validate_line_length(len(line), number)
        if line.removeprefix(BOM_UTF8).strip():
            item, length = _parse_item(line, number, is_json=is_json)
            available_bytes -= length
            if available_bytes < 0:
                break
            items.append(item)
        start, number = start + len(line), number + 1
    return ItemFilePage(
        items=items,
        next=ItemFileCursor(start_bytes=start, line=number, version=version) if available_bytes < 0 else None,
    )


def _check_file_version(file: BinaryIO, version: str, expected: str | None) -> str:
    stats = os.fstat(file.fileno())
    if expected not in (None, version):
        raise ValueError("the file changed while it was being read; add every task that writes it to needs")
    if stats.st_size > MAX_ITEM_FILE_BYTES:
        raise ValueError(f"the file has {stats.st_size:,} bytes, and the maximum is {MAX_ITEM_FILE_BYTES:,}; split it")
    return version


def _parse_item(line: bytes, number: int, *, is_json: bool) -> tuple[Json, int]:
    """Parse one line of a `for_each` item file. Return the item and its size in bytes as JSON."""
    try:
        text = line.decode("utf-8-sig").rstrip("\r\n")
        item = from_json(text) if is_json else text
        length = len(json.dumps(item, allow_nan=False)) + 1
    except ValueError as error:
        expected = "JSON; write one value on each line" if is_json else "text; write it in UTF-8"
        raise ValueError(f"line {number:,} is not {expected}") from error
    _validate_line_length(length, number)
    return item, length


def _validate_line_length(length: int, number: int) -> None:
    if length > PAGE_BYTES:
        raise ValueError(f"line {number:,} has more than {PAGE_BYTES:,} bytes as JSON; pass large data in files")
