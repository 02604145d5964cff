"""The items of a task with `for_each`: found once, kept in parts, and never silently found again.

Files of items that a task has made: a worker reads them in pages, and each page is the output of an attempt.
"""

from __future__ import annotations

import itertools
import json
import os
from codecs import BOM_UTF8
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, BinaryIO

from pydantic import BaseModel, ConfigDict, Field
from pydantic_core import from_json

from warrener.core.field_types import Count, Word
from warrener.core.json_utils import Json, compact
from warrener.core.kinds import MAX_OUTPUT_BYTES
from warrener.core.validation import Problem, join, show
from warrener.workflow.spec.kinds import RelativePath, Section
from warrener.workflow.templates.compiler import compile_expression, render
from warrener.workflow.templates.filters import AN_ITEM, Budget, Effort, TemplateProblem, as_text

MOST_KEYS = 20_000
"""With a key of its own, a map has at most so many items: all keys are compared before the first item begins."""
PART_ITEMS, PART_CHARACTERS = 1_000, 1_000_000
"""How many items are kept together, and how long their text is, unless one alone is longer."""
_LONGEST_KEY = 100
_A_COMPARED = 10
"""The cost of comparing a combination with a character of `exclude`, in characters that are looked through."""
MAX_ITEMS_CHARACTERS = 64 * 1024 * 1024
"""How long the items of one map are together."""
SOURCES = frozenset({"over", "matrix", "include", "exclude", "literal", "templated", "batch", "max_items"})
"""The fields of `for_each` that matter only until the items are found."""

Part = tuple[int, str]
"""The number of the first item of a part, and a list of items as JSON."""


def items_of(fields: Mapping[str, Json], context: Mapping[str, Json], budget: Budget) -> list[Json]:
    """Return the items that the fields of `for_each` name; raises TemplateProblem, also for equal keys."""
    if fields.get("templated"):  # only lists that an author wrote have this mark, never data
        fields = {**fields, **_rendered_lists(fields, context, budget)}
    items = _combined(fields, context, budget) if "matrix" in fields else _listed(fields["over"], context, budget)
    if size := fields.get("batch"):
        items = [items[n : n + size] for n in range(0, len(items), size)]
    most = fields.get("max_items", 1_000)
    if len(items) > most:
        raise TemplateProblem(f"{len(items):,} items; max_items allows {most:,}: raise it if they are meant")
    if "key" in fields:
        _compare_keys(fields, items, context, budget.work)
    return items


def _rendered_lists(fields: Mapping[str, Json], context: Mapping[str, Json], budget: Budget) -> dict[str, Json]:
    """Render the templates in the written lists. Text in place of a list is an expression, and is left for later."""
    problems: list[Problem] = []

    def one(value: Json, *path: str) -> Json:
        return value if isinstance(value, str) else render(value, context, budget, path, problems)

    found = {name: one(fields[name], name) for name in ("over", "include", "exclude") if name in fields}
    if "matrix" in fields:
        found["matrix"] = {name: one(values, "matrix", name) for name, values in fields["matrix"].items()}
    if problems:
        raise TemplateProblem(f"{join(problems[0].path)}: {problems[0].says}")
    return found


def _listed(over: Json, context: Mapping[str, Json], budget: Budget) -> list[Json]:
    found = compile_expression(over).render(context, budget) if isinstance(over, str) else over
    if not isinstance(found, (list, tuple)):
        raise TemplateProblem(f"expected a list, got {show(found)}")
    return list(found)


def _combined(fields: Mapping[str, Any], context: Mapping[str, Json], budget: Budget) -> list[Json]:
    values = {name: _listed(over, context, budget) for name, over in fields["matrix"].items()}
    most, size = fields.get("max_items", 1_000), 1
    for some in values.values():
        size *= len(some)
    if size > most * 10:  # before `exclude`
        raise TemplateProblem(f"{size:,} combinations; max_items allows {most:,}: raise it if they are meant")
    excluded = fields.get("exclude", ())
    _take(size * (2 * AN_ITEM * len(values) + _A_COMPARED * len(compact(excluded))), budget.work)
    longest = sum(max((len(compact(one)) for one in some), default=0) for some in values.values())
    budget.take(size * longest)
    combined = (dict(zip(values, some, strict=True)) for some in itertools.product(*values.values()))
    kept = [item for item in combined if not any(_has(item, one) for one in excluded)]
    return [*kept, *fields.get("include", ())]


def _take(cost: int, work: Effort) -> None:
    """Use up the cost of combining; raises TemplateProblem if that is more than a run may cost."""
    try:
        work.take(cost)
    except TemplateProblem:
        says = "the matrices of a run take too long to combine: let a task make the list, and name its output in over:"
        raise TemplateProblem(says) from None


def _has(item: Mapping[str, Json], some: Mapping[str, Json]) -> bool:
    return all(name in item and item[name] == value for name, value in some.items())


def _compare_keys(fields: Mapping[str, Json], items: Sequence[Json], context: Mapping[str, Json], work: Effort) -> None:
    if len(items) > MOST_KEYS:
        says = (
            f"{len(items):,} items are too many to compare their keys; leave key out: the place in the list is the key"
        )
        raise TemplateProblem(says)
    first: dict[str, int] = {}
    for n, item in enumerate(items):
        key = key_of(fields, n, item, context, work)
        if first.setdefault(key, n) != n:
            raise TemplateProblem(f"items {first[key]} and {n} have the same key, {show(key)}")


def key_of(fields: Mapping[str, Json], n: int, item: Json, context: Mapping[str, Json], work: Effort) -> str:
    """Return the key of an item, by default its place in the list; raises TemplateProblem."""
    if "key" not in fields:
        return str(n)
    budget = Budget(work=work)
    key = as_text(compile_expression(fields["key"]).render({**context, fields["as"]: item}, budget), budget)
    if not 0 < len(key) <= _LONGEST_KEY or not key.isprintable() or "]" in key:
        says = f"the key of item {n} is {show(key)}; a key has 1 to {_LONGEST_KEY} printable letters, and no ']'"
        raise TemplateProblem(says)
    return key


def cut(items: Sequence[Json]) -> Iterator[Part]:
    """Cut items into the parts that are kept together."""
    for begin in range(0, len(items), PART_ITEMS):
        some = items[begin : begin + PART_ITEMS]
        if len(text := compact(some)) <= PART_CHARACTERS:  # ten times as fast as encoding each item
            yield begin, text
        else:
            yield from _cut_by_length(some, begin)


def _cut_by_length(items: Sequence[Json], begin: int) -> Iterator[Part]:
    texts, length = list[str](), 0
    for n, item in enumerate(items, begin):
        text = compact(item)
        if texts and length + len(text) > PART_CHARACTERS:
            yield begin, f"[{','.join(texts)}]"
            begin, texts, length = n, [], 0
        texts.append(text)
        length += len(text)
    if texts:
        yield begin, f"[{','.join(texts)}]"


def read_part(text: str) -> list[Json]:
    """Return the items of a part."""
    found: list[Json] = json.loads(text)
    return found


MAX_FILE_BYTES = 16 * 1024 * 1024
MOST_LINES = 250_000
"""The most lines with text in one file: a scheduler makes a list of them in one tick."""
PAGE_BYTES = MAX_OUTPUT_BYTES - 1024
"""How long the items of a page are together, as JSON."""


class Bookmark(BaseModel):
    """The beginning of a page. `version` tells the file from a later one of the same name."""

    model_config = ConfigDict(frozen=True)

    start_bytes: int = Field(default=0, ge=0, le=MAX_FILE_BYTES)
    line: Count = 1
    version: Word | None = None


class Page(BaseModel):
    """Some items of a file; the last page has no `next`."""

    model_config = ConfigDict(frozen=True)

    items: list[Json]
    next: Bookmark | None


class ReadSection(Section):
    """The order to read a page. Only schedulers write it; `kept` and `kept_bytes` count the items before the page."""

    read: RelativePath
    is_json: bool = False
    most: Count = MOST_LINES
    at: Bookmark = Bookmark()
    kept: Count = 0
    kept_bytes: Count = 0
    is_whole: bool = False
    """Whether the last page is kept."""


def read_page(file: BinaryIO, at: Bookmark, *, is_json: bool) -> Page:
    """Read a page of a regular file; lines without text are no items. Raises ValueError with the file's problem."""
    version = _version(file, at.version)
    items: list[Json] = []
    start, number, room = file.seek(at.start_bytes), at.line, PAGE_BYTES
    while start <= MAX_FILE_BYTES and (line := file.readline(PAGE_BYTES + 1)):
        _check_length(len(line), number)
        if line.removeprefix(BOM_UTF8).strip():
            item, length = _item(line, number, is_json=is_json)
            room -= length
            if room < 0:
                break
            items.append(item)
        start, number = start + len(line), number + 1
    _version(file, version)
    return Page(items=items, next=Bookmark(start_bytes=start, line=number, version=version) if room < 0 else None)


def _version(file: BinaryIO, before: str | None) -> str:
    about = os.fstat(file.fileno())
    version = f"{about.st_size}-{about.st_mtime_ns}"
    if before not in (None, version):
        raise ValueError("it has changed while it was read; let the map need every task that writes it")
    if about.st_size > MAX_FILE_BYTES:
        raise ValueError(f"it has {about.st_size:,} bytes, and {MAX_FILE_BYTES:,} are read at most; split it")
    return version


def _item(line: bytes, number: int, *, is_json: bool) -> tuple[Json, int]:
    """Return the item of a line, and its length in a page."""
    try:
        text = line.decode("utf-8-sig").rstrip("\r\n")
        item = from_json(text) if is_json else text
        length = len(json.dumps(item, allow_nan=False)) + 1
    except ValueError as error:
        wanted = "JSON; write one value on each line" if is_json else "text; write it in UTF-8"
        raise ValueError(f"line {number:,} is not {wanted}") from error
    _check_length(length, number)
    return item, length


def _check_length(length: int, number: int) -> None:
    if length > PAGE_BYTES:
        raise ValueError(f"line {number:,} has more than {PAGE_BYTES:,} bytes as JSON; pass large data in files")
