"""The items of a `for_each` task (a map), and the lists that give their values.

The items are built once (see `item_builder.py`) and stored in chunks. They are never built again implicitly. A worker
lists the matches of a glob, or reads the files that a `for_each` names, and returns them in pages.
"""

from __future__ import annotations

import itertools
import json
import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from pydantic import BaseModel, ConfigDict, Field

from warrener.core.shell_and_paths import normalize_path
from warrener.formats.field_types import Count, ShortString
from warrener.formats.json_utils import Json, dump_json
from warrener.formats.validation_messages import ValidationProblem, describe_value, format_path
from warrener.model.task_kinds import MAX_OUTPUT_BYTES
from warrener.scheduling.joins import ON_NOT_FAILED, EdgeCondition
from warrener.scheduling.maps import DEFAULT_MAX_ITEMS
from warrener.workflows.planning.item_names import name_listed_items
from warrener.workflows.planning.matrix import Matrix
from warrener.workflows.spec.base import TaskKindSpec
from warrener.workflows.spec.control_flow import get_item_file_error
from warrener.workflows.spec.globs import get_glob_error, list_wildcards
from warrener.workflows.spec.task_kinds import WorkflowDirectorySpec
from warrener.workflows.templates.compiler import compile_expression, compile_template, render_value
from warrener.workflows.templates.filters import (
    TemplateError,
    TemplateOutputBudget,
    to_text,
)

CHUNK_MAX_ITEMS = 1_000
CHUNK_MAX_CHARS = 1_000_000
"""The maximum number of items and of characters in one chunk. A chunk with a single item may be longer."""
_MAX_KEY_LENGTH = 100
MAX_ITEMS_CHARS = 64 * 1024 * 1024
"""The maximum total length of the items of one map."""
MAX_BUILT_ITEMS_CHARS = 2 * MAX_ITEMS_CHARS
"""The same with their keys, outputs and links, as they are stored."""
ITEM_SOURCE_FIELDS = frozenset({"over", "matrix", "include", "exclude", "literal", "templated", "batch", "max_items"})
"""The `for_each` fields that define the list of items. They are dropped once that list has been computed."""

_COMBINATIONS_PER_ITEM = 10
"""A matrix may have this many times more combinations than items, because `exclude` may remove most of them."""

ItemChunk = tuple[int, str]
"""The index of a chunk's first item, and the chunk's items as a JSON list."""


class InputFile(NamedTuple):
    """A file that an item gathers, or that may turn out not to exist.

    Attributes:
        path: Its path.
        values: The values that the gathered variables have for it.
        writers: The position of a link and the index of an upstream item, for each item that writes it.
        origin: The line of the table that names it, unless an item writes it.
    """

    path: str
    values: Mapping[str, Json]
    writers: list[tuple[int, int]]
    origin: str = ""


class MapItem(NamedTuple):
    """An item of a map.

    Attributes:
        key: Names its task, as in `align[KEY]`.
        variables: The values for its templates.
        needs: For each link, the indexes of the upstream items that it waits for. One that it follows is first.
        outputs: Its declared outputs, with `*` for what is not known before it starts.
        origin: The lines of the tables that it comes from, as in `samples.csv:3`.
        files: The files that `select_inputs` must examine, by entry of `inputs`. They are lists once they are stored.
        is_skipped: Whether it is already known not to run.
    """

    key: str
    variables: Mapping[str, Json]
    needs: Sequence[Sequence[int]] = ()
    outputs: Sequence[str] = ()
    origin: str = ""
    files: Mapping[str, Sequence[InputFile]] = {}
    is_skipped: bool = False


class ItemLink(NamedTuple):
    """How the items of a task relate to those of an upstream task. Inputs are given as they are written.

    Attributes:
        task: The name of the upstream task.
        n: Its number.
        is_map: Whether it has items. Otherwise it counts as one item.
        is_followed: Whether the task has the same items, so that `tasks.NAME` means the one with the same key.
        on: The condition of the dependency, if the task can do without this writer.
        followed_inputs: The inputs that the item with the same key writes.
        inputs: The inputs that are looked up among the outputs of all upstream items.
        optional_inputs: The inputs that are optional outputs or splits.
        sources: The inputs that get their variables from the upstream items, each with the variables in the output.
        splits: For each of those that uses a wildcard of the output, that output.
    """

    task: str
    n: int
    is_map: bool
    is_followed: bool
    on: str | None
    followed_inputs: Sequence[str]
    inputs: Sequence[str]
    optional_inputs: Sequence[str]
    sources: Mapping[str, Sequence[str]]
    splits: Mapping[str, str]

    def get_condition(self, *, is_first: bool) -> EdgeCondition | None:
        """Return the condition of the edge from one of the upstream items that an item needs."""
        if self.is_followed and is_first:
            return EdgeCondition(self.on) if self.on else None
        return ON_NOT_FAILED  # `select_inputs` decides what a skipped writer means.


def get_item_fields(unresolved_spec: Mapping[str, Json]) -> Mapping[str, Json]:
    """Return the `for_each` fields of a map, or the like of a single task that gathers or reads optional outputs."""
    fields: Mapping[str, Json] = unresolved_spec.get("for_each") or unresolved_spec.get("gather", {})
    return fields


def bind_item(fields: Mapping[str, Json], item: Json) -> dict[str, Json]:
    """Return the template variables for one item. The parts of a glob and the `columns` of a matrix are among them."""
    names = item if fields.get("unpack") else fields.get("columns", ())
    return {fields["as"]: item, **{name: item.get(name) for name in names}}


def is_table(fields: Mapping[str, Json]) -> bool:
    """Return whether the items of a map are rows. With `batch`, those of a matrix are values of a list instead."""
    return "table" in fields or ("matrix" in fields and "batch" not in fields)


def has_reader(fields: Mapping[str, Json]) -> bool:
    """Return whether a worker has to read or list the items of a map."""
    return "source" in fields


def list_links(fields: Mapping[str, Json]) -> list[ItemLink]:
    """Return the links in the result of `get_item_fields`."""
    return [*map(ItemLink._make, fields.get("links", ()))]


def group_alternatives(alternatives: Mapping[str, tuple[str, ...]]) -> list[Json]:
    """Return `TaskFileDependencies.alternatives` for an unresolved spec, with each distinct list stored once."""
    groups: dict[tuple[str, ...], list[str]] = {}
    for text, others in alternatives.items():
        groups.setdefault(others, []).append(text)
    return [[texts, [*others]] for others, texts in groups.items()]


def parse_alternatives(fields: Mapping[str, Json]) -> dict[str, Sequence[str]]:
    """Return `TaskFileDependencies.alternatives`, given the result of `get_item_fields`."""
    return {text: others for texts, others in fields.get("alternatives", ()) for text in texts}


def resolve_values(fields: Mapping[str, Json], context: Mapping[str, Json], budget: TemplateOutputBudget) -> list[Json]:
    """Return the values of the items in a list or a matrix.

    Raises:
        TemplateError: If an expression fails, or if there are too many items.
    """
    items: list[Json]
    if "matrix" in fields:
        items = [row.cells for row in resolve_matrix(fields, context, budget).to_table().rows]
    else:
        items = _evaluate_list(_render_lists(fields, context, budget)["over"], context, budget)
    if size := fields.get("batch"):
        items = [items[n : n + size] for n in range(0, len(items), size)]
    check_item_count(fields, len(items))
    return items


def resolve_matrix(fields: Mapping[str, Json], context: Mapping[str, Json], budget: TemplateOutputBudget) -> Matrix:
    """Evaluate the lists of a matrix. Raise `TemplateError` if that fails, or if it certainly has too many rows."""
    lists = _render_lists(fields, context, budget)
    axes = {name: _evaluate_list(values, context, budget) for name, values in lists["matrix"].items()}
    max_combinations = fields.get("max_items", DEFAULT_MAX_ITEMS) * _COMBINATIONS_PER_ITEM
    matrix = Matrix(axes, lists.get("include", ()), lists.get("exclude", ()), max_combinations)
    size = math.prod(map(len, axes.values()))
    if not matrix.exclude and "group_by" not in fields:
        check_item_count(fields, math.ceil((size + len(matrix.include)) / fields.get("batch", 1)))
    matrix.check_count(size)
    longest = sum(max((len(dump_json(value)) for value in values), default=0) for values in axes.values())
    budget.consume(size * longest)
    return matrix


def check_item_count(fields: Mapping[str, Json], count: int) -> None:
    """Raise `TemplateError` if a map may not have this many items."""
    max_items = fields.get("max_items", DEFAULT_MAX_ITEMS)
    if count > max_items:
        raise TemplateError(f"{count:,} items exceed max_items ({max_items:,}); raise max_items if this is intended")


def _render_lists(
    fields: Mapping[str, Json], context: Mapping[str, Json], budget: TemplateOutputBudget
) -> dict[str, Json]:
    """Return the fields with the templates rendered inside the item lists that are written out in `for_each`.

    A string in place of a list is an expression, and is evaluated later.
    """
    if not fields.get("templated"):  # Only lists written by the workflow's author have this flag. Data has none.
        return dict(fields)
    problems: list[ValidationProblem] = []

    def render_list(value: Json, *path: str) -> Json:
        return value if isinstance(value, str) else render_value(value, context, budget, path, problems)

    found = {name: render_list(fields[name], name) for name in ("over", "include", "exclude") if name in fields}
    if "matrix" in fields:
        found["matrix"] = {name: render_list(values, "matrix", name) for name, values in fields["matrix"].items()}
    if problems:
        raise TemplateError(f"{format_path(problems[0].path)}: {problems[0].message}")
    return {**fields, **found}


def _evaluate_list(over: Json, context: Mapping[str, Json], budget: TemplateOutputBudget) -> list[Json]:
    found = compile_expression(over).render(context, budget) if isinstance(over, str) else over
    if not isinstance(found, (list, tuple, Mapping)):  # The items of a mapping are its keys.
        raise TemplateError(f"expected a list or a mapping, got {describe_value(found)}")
    return list(found)


def iter_items(
    fields: Mapping[str, Json], values: Sequence[Json], context: Mapping[str, Json], *, has_old_names: bool = False
) -> Iterator[MapItem]:
    """Yield an item for each value. Without a `key`, texts name their items, and indexes all others.

    Raises:
        TemplateError: If the `key` expression fails, or gives an invalid or a duplicate key.
    """
    if "key" in fields:
        unnamed = [MapItem("", bind_item(fields, value)) for value in values]
        keys: Iterable[str] = iter_custom_keys(fields["key"], unnamed, context)
    else:
        parts = (",".join(value.values()) if fields.get("unpack") else value for value in values)
        texts = [part if isinstance(part, str) else "" for part in parts]
        keys = name_listed_items(texts, has_old_names=has_old_names)
    return (MapItem(key, bind_item(fields, value)) for key, value in zip(keys, values, strict=True))


def iter_custom_keys(expression: str, items: Sequence[MapItem], context: Mapping[str, Json]) -> Iterator[str]:
    """Evaluate a `key` expression for each item. Raise `TemplateError` at the first invalid or repeated key."""
    first: dict[str, int] = {}
    for n, item in enumerate(items):
        budget = TemplateOutputBudget()
        key = to_text(compile_expression(expression).render({**context, **item.variables}, budget), budget)
        if not 0 < len(key) <= _MAX_KEY_LENGTH or not key.isprintable() or "]" in key:
            raise TemplateError(
                f"the key of item {item.origin or n} is {describe_value(key)}; "
                f"a key must have 1 to {_MAX_KEY_LENGTH} printable characters, and no ']'"
            )
        if (other := first.setdefault(key, n)) != n:
            both = f"{items[other].origin or other} and {item.origin or n}"
            raise TemplateError(f"items {both} have the same key, {describe_value(key)}")
        yield key


def chunk_items(items: Sequence[MapItem]) -> Iterator[ItemChunk]:
    """Split the items of a `for_each` task into JSON chunks of limited size, for storage in the database."""
    for start in range(0, len(items), CHUNK_MAX_ITEMS):
        chunk = [item if any(item[2:]) else item[:2] for item in items[start : start + CHUNK_MAX_ITEMS]]
        # This is ten times faster than encoding each item separately.
        text = dump_json(chunk)
        if len(text) <= CHUNK_MAX_CHARS:
            yield start, text
        else:
            yield from _chunk_by_length(chunk, start)


def chunk_built_items(items: Sequence[MapItem]) -> Iterator[ItemChunk]:
    """Yield the results of `chunk_items`. Raise `TemplateError` as soon as they are too long to be stored."""
    length = 0
    for chunk in chunk_items(items):
        if (length := length + len(chunk[1])) > MAX_BUILT_ITEMS_CHARS:
            raise TemplateError(
                f"the items have more than {MAX_BUILT_ITEMS_CHARS:,} characters; use fewer columns or rows"
            )
        yield chunk


def _chunk_by_length(items: Sequence[Json], start: int) -> Iterator[ItemChunk]:
    texts = list[str]()
    length = 0
    for n, item in enumerate(items, start):
        text = dump_json(item)
        if texts and length + len(text) > CHUNK_MAX_CHARS:
            yield start, f"[{','.join(texts)}]"
            start = n
            texts = []
            length = 0
        texts.append(text)
        length += len(text)
    if texts:
        yield start, f"[{','.join(texts)}]"


def parse_item_chunk(text: str) -> list[MapItem]:
    """Return the items in a stored chunk."""
    return [*itertools.starmap(MapItem, json.loads(text))]


MAX_ITEM_FILE_BYTES = 16 * 1024 * 1024
"""The maximum size of a file that a `for_each` names."""
MAX_GLOB_MATCHES = 250_000
MAX_LISTING_BYTES = 64 * 1024 * 1024
"""The maximum size as JSON of the matches of one glob, or of the texts of all files that one `for_each` names."""
PAGE_BYTES = MAX_OUTPUT_BYTES - 1024
"""The maximum total size of the entries in one page, as JSON."""
_MAX_PATH_LENGTH = 4_096


class ListingCursor(BaseModel):
    """Where the next page of a listing starts.

    For files, `version` is a digest of their texts. For a glob, it is a random name for this one listing.
    """

    model_config = ConfigDict(frozen=True, defer_build=True)

    after: str = Field(default="", max_length=8_192)
    version: ShortString | None = None


class ListingPage(BaseModel):
    """Some matches of a glob, or pieces of files, each as the file's position and a text. `next` is None at the end."""

    model_config = ConfigDict(frozen=True, defer_build=True)

    items: list[Json]
    next: ListingCursor | None


class ItemSourceSpec(WorkflowDirectorySpec):
    """The glob or the files of a `for_each`, and where to look for them."""

    pattern: str = ""
    files: tuple[str, ...] = ()
    produced: tuple[int, ...] = ()
    """The positions of the `files` that an upstream task writes, and that never come from the workflow's directory."""
    in_run: bool = False
    """Whether to search the outputs of upstream tasks too, which a map without dependencies does not do."""
    task_queue: str = ""
    """The queue of the map's items. An absolute pattern is matched on the host where they run."""


class ListingSpec(TaskKindSpec):
    """A request to a worker for one `ListingPage`. Only schedulers and dry runs create it.

    `item_count` and `item_bytes` are the number and the size of the entries on the previous pages.
    """

    source: ItemSourceSpec
    table_map: dict[str, Json] | None = None
    """A part of the unresolved spec of a map over a table, with which the worker checks that its inputs exist."""
    max_items: Count = MAX_GLOB_MATCHES
    cursor: ListingCursor = ListingCursor()
    item_count: Count = 0
    item_bytes: Count = 0
    is_complete: bool = False
    """Whether the last page has been stored."""

    def join_pages(self, entries: Sequence[Json]) -> Sequence[Json]:
        """Return what `build_items` needs as `listed`, given the entries of all pages."""
        files = enumerate(self.source.files)
        return [(name, "".join(text for of, text in entries if of == n)) for n, name in files] or entries


def format_too_many_matches(max_items: int) -> str:
    """Return the error message for a glob with more matches than the `max_items` of its `ListingSpec`."""
    if max_items < MAX_GLOB_MATCHES:
        return f"more than {max_items:,} files match; narrow the glob, or raise max_items"
    return f"more than {max_items:,} files match, which is the limit for a glob; narrow it, or match their directories"


def build_listing(spec: Mapping[str, Json], context: Mapping[str, Json], task_queue: str = "") -> ListingSpec:
    """Return the request for the first page of a map's glob or files. Raise `TemplateError` if a path is invalid."""
    fields = spec["for_each"]
    source = spec["for_each"]["source"]

    def render(text: str) -> Json:
        return compile_template(text).render(context, TemplateOutputBudget(_MAX_PATH_LENGTH))

    if "pattern" in source:
        glob = render(source["pattern"])
        if list_wildcards(glob) != list_wildcards(source["pattern"]) or "{{" in glob or get_glob_error(glob):
            raise TemplateError(f"the glob is {describe_value(glob)}, but a value in a glob cannot contain *, {{ or }}")
        limit = min(MAX_GLOB_MATCHES, fields.get("max_items", DEFAULT_MAX_ITEMS) * fields.get("batch", 1))
        return ListingSpec(source=source | {"pattern": glob, "task_queue": task_queue}, max_items=limit)
    files = [*map(render, source["files"])]
    for message in filter(None, map(get_item_file_error, files)):
        raise TemplateError(message)
    is_checked = "table" in fields and "awaits" not in spec.get("item_data", ())
    table_map = {name: spec[name] for name in ("task", "known", "for_each")} if is_checked else None
    return ListingSpec(source=source | {"files": [*map(normalize_path, files)]}, table_map=table_map)
