"""Describes the tables, arrays and objects in a result, so that the web UI can show them without decoding them.

A preview is the entry `preview` of a tagged value. It has a `title`, and either `columns`, `types` and the first `rows`
as text, or the `text` of an object. It is no part of the value: `strip_previews` removes it before other tasks or
templates see the result.

Text is omitted instead of being cut off, because the worker recognizes only whole secrets.
"""

from __future__ import annotations

import json
import signal
from contextlib import suppress
from typing import Any

from warrener.sdk.encoding import PREVIEW, PREVIEWED_TAGS, VALUE, get_tag

_MAX_ROWS = 10
_MAX_COLUMNS = 20
_MAX_CELL_CHARS = 200
_MAX_PARTS = 20
"""How many items of a container are examined."""
_MAX_CPU_S = 1.0
"""The `repr` of objects that refer to each other can take exponential time."""


def add_previews(node: Any, value: Any, max_bytes: int = 8 * 1024) -> None:
    """Add previews of at most `max_bytes` in total to the encoded form of a value. This needs the main thread."""
    with suppress(BaseException):  # Neither the timer nor a panic in Polars raises an `Exception`.
        previous = signal.signal(signal.SIGVTALRM, signal.default_int_handler)
        try:
            signal.setitimer(signal.ITIMER_VIRTUAL, _MAX_CPU_S)
            _add_to_parts(node, value, max_bytes)
        finally:
            signal.setitimer(signal.ITIMER_VIRTUAL, 0)
            signal.signal(signal.SIGVTALRM, previous)


def _add_to_parts(node: Any, value: Any, max_bytes: int) -> int:
    """Add the previews, and return the unused bytes."""
    tag = get_tag(node)
    with suppress(Exception):  # The value's classes can raise anything, which must not fail its task.
        if tag in PREVIEWED_TAGS:
            preview = _describe(value)
            while (size_bytes := len(json.dumps(preview))) > max_bytes:
                preview["rows"].pop()
            node[PREVIEW] = preview
            return max_bytes - size_bytes
        inner = node[VALUE] if tag else node
        if tag and isinstance(value, dict):
            inner = [item for _, item in inner]
            value = [*value.values()]
        if isinstance(inner, (dict, list)) and tag != "file":
            for key in [*inner][:_MAX_PARTS] if isinstance(inner, dict) else range(len(inner))[:_MAX_PARTS]:
                part = getattr(value, key) if tag and isinstance(key, str) else value[key]
                max_bytes = _add_to_parts(inner[key], part, max_bytes)
    return max_bytes


def _describe(value: Any) -> dict[str, Any]:
    package = type(value).__module__.partition(".")[0]
    title = type(value).__name__
    if package in ("numpy", "pandas", "polars", "pyarrow") and hasattr(value, "shape"):
        title += " of " + " \N{MULTIPLICATION SIGN} ".join(f"{length:,}" for length in value.shape)
    elif isinstance(value, list):
        title = f"a list of {len(value)} items"
    elif isinstance(value, (str, bytes, dict, set, tuple)):
        return {"title": f"{title} of length {len(value):,}"}
    else:
        text = repr(value)
        is_useful = "..." not in text and " at 0x" not in text and "".join(text.split()).isprintable()
        return {"title": title, "text": text if is_useful else ""}
    columns, types, *rows = ([*map(_format_cell, row[:_MAX_COLUMNS])] for row in _read_head(value, package))
    return {"title": title, "columns": columns, "types": types, "rows": rows}


def _read_head(value: Any, package: str) -> list[Any]:
    """Return the names of a table's columns, their types, and then its first rows."""
    if package == "pandas":
        head = (value.to_frame() if value.ndim == 1 else value).iloc[:_MAX_ROWS, :_MAX_COLUMNS]
        if head.index.name is not None or head.index.dtype.kind != "i":
            head = head.reset_index(allow_duplicates=True)
        return [[*head.columns], [*head.dtypes], *head.itertuples(index=False, name=None)]
    head = value[:_MAX_ROWS]
    if package == "polars":
        head = head.to_frame() if len(head.shape) == 1 else head
        return [head.columns, head.dtypes, *head.rows()]
    if package == "pyarrow":
        return [head.column_names, head.schema.types, *([*row.values()] for row in head.to_pylist())]
    if package == "numpy":
        head = head[:, None] if head.ndim == 1 else head[:, :_MAX_COLUMNS]
        return [range(head.shape[1]), [head.dtype] * head.shape[1], *head]
    if all(isinstance(item, dict) for item in head):
        columns = [*head[0]][:_MAX_COLUMNS]
        return [columns, [], *([item.get(name) for name in columns] for item in head)]
    return [["item"], [], *([item] for item in head)]


def _format_cell(value: Any) -> str:
    if isinstance(value, (bytes, bytearray, list, tuple, dict, set)) and len(value) > _MAX_CELL_CHARS:
        return f"<{type(value).__name__} of length {len(value):,}>"  # Its text could exhaust the job's memory.
    text = f"{value:.10g}" if isinstance(value, float) else str(value)
    is_whole = isinstance(value, str) or "..." not in text
    return text if is_whole and len(text) <= _MAX_CELL_CHARS and text.isprintable() else f"<{len(text):,} characters>"
