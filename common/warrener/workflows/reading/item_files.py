"""Files of items that a task has made: a worker reads them in pages, and each page is the output of an attempt."""

from __future__ import annotations

import json
import os
from codecs import BOM_UTF8
from typing import BinaryIO

from pydantic import BaseModel, ConfigDict, Field
from pydantic_core import from_json

from warrener.kinds import MAX_OUTPUT_BYTES
from warrener.values.bounds import Count, Word
from warrener.values.json_text import Json
from warrener.workflows.sections import RelativePath, Section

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
