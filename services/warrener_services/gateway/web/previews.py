"""Build the previews of files and of Python values, which the macro `preview` of `results.html` displays.

Both come from jobs, and are untrusted. Only the beginning of a file is read, and no value is ever decoded: its job has
described it (see `warrener.sdk.previews`).
"""

from __future__ import annotations

import csv
import io
import re
import zlib
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice

from warrener.core.json_utils import Json
from warrener.core.sizes import format_binary_size
from warrener.messages.run_files import MAX_PREVIEW_BYTES
from warrener.sdk.encoding import PREVIEW, VALUE, get_tag, to_plain, to_readable
from warrener_services.gateway.run_reader import FileStart
from warrener_services.gateway.web.documents import DocumentType, get_document_type
from warrener_services.gateway.web.formatting import format_json, format_value

START_BYTES = 128 * 1024
"""How much of a file `preview_file` needs."""
_HEAD_BYTES = 16 * 1024
_MAX_ROWS = 50
_MAX_COLUMNS = 30
_MAX_CELL_CHARS = 200
_MAX_LINES = 200
_MAX_PARTS = 20
_MAX_PIXELS = 100_000_000
_DELIMITERS = {"csv": ",", "tsv": "\t", "vcf": "\t"}
_IMAGE_PATTERNS = {
    "image/png": rb"\x89PNG\r\n",
    "image/jpeg": rb"\xff\xd8\xff",
    "image/gif": rb"GIF8[79]a",
    "image/webp": rb"(?s)RIFF.{4}WEBP",
    "image/svg+xml": rb"\s*+(?:<[?!][^<>]*+>\s*+)*+<svg[\s>]",  # This excludes the declarations of entities.
}


@dataclass(frozen=True)
class Preview:
    """A table, a text, an image, a report, or the reason why there is none of them.

    Attributes:
        title: What a value is.
        path: The path of a file among those of its run. A preview with nothing else is loaded by the browser.
        columns: The names of a table's columns.
        types: Their types, if they are known.
        rows: Its first rows.
        text: The beginning of a text.
        image_type: The media type of an image.
        document_type: The type of a report. One in Markdown also has its `text`.
        problem: Why the content cannot be shown.
        is_partial: Whether some of the table or text is left out.
    """

    title: str = ""
    path: str = ""
    columns: Sequence[str] = ()
    types: Sequence[str] = ()
    rows: Sequence[Sequence[str]] = ()
    text: str = ""
    image_type: str = ""
    document_type: DocumentType | None = None
    problem: str = ""
    is_partial: bool = False


def preview_file(path: str, file: FileStart) -> Preview:
    """Return the preview of a file from its first `START_BYTES`."""
    document_type = get_document_type(path)
    if document_type in ("html", "pdf") and file.size_bytes:
        return Preview(path=path, document_type=document_type)
    head = file.content
    if not head:
        problem = "The file is large, and is not stored at the run's site." if file.size_bytes else "The file is empty."
        return Preview(problem=problem)
    if document_type == "markdown":
        text = head[:START_BYTES].decode("utf-8-sig", "replace")
        return Preview(path=path, text=text, document_type=document_type, is_partial=file.size_bytes > START_BYTES)
    if image_type := next((name for name, pattern in _IMAGE_PATTERNS.items() if re.match(pattern, head)), ""):
        pixels = int.from_bytes(head[16:20]) * int.from_bytes(head[20:24]) if image_type == "image/png" else 0
        if file.size_bytes > MAX_PREVIEW_BYTES or pixels > _MAX_PIXELS:
            limits = f"{format_binary_size(MAX_PREVIEW_BYTES)} or {_MAX_PIXELS:,} pixels"
            return Preview(problem=f"The image has more than {limits}.")
        return Preview(path=path, image_type=image_type)
    return _preview_data(path, head)


def _preview_data(path: str, head: bytes) -> Preview:
    is_partial = False
    if head.startswith(b"\x1f\x8b"):
        try:
            stream = zlib.decompressobj(zlib.MAX_WBITS | 16)
            head = stream.decompress(head, _HEAD_BYTES)
        except zlib.error:
            head = b""
        if not head:
            return Preview(problem="The compressed file is damaged or empty.")
        is_partial = not stream.eof or bool(stream.unused_data)
    is_partial = is_partial or len(head) > _HEAD_BYTES
    text = head[:_HEAD_BYTES].decode("utf-8-sig", "replace")
    text = (is_partial and text.rpartition("\n")[0]) or text
    if "\0" in text or text.count("\ufffd") > len(text) / 10:
        return Preview(problem="The file is neither text nor an image.")
    return _preview_text(text, path.lower().removesuffix(".gz").rpartition(".")[2], is_partial=is_partial)


def _preview_text(text: str, extension: str, *, is_partial: bool) -> Preview:
    if delimiter := _DELIMITERS.get(extension):
        with suppress(csv.Error, ValueError):  # A malformed table is shown as text.
            records = (line for line in io.StringIO(text, newline="") if line.strip() and not line.startswith("##"))
            header, *rows = csv.reader(records, delimiter=delimiter)
            is_cut = is_partial or len(rows) > _MAX_ROWS or max(map(len, (header, *rows))) > _MAX_COLUMNS
            return Preview(columns=_format_row(header), rows=[*map(_format_row, rows[:_MAX_ROWS])], is_partial=is_cut)
    lines = text.splitlines(keepends=True)
    return Preview(text="".join(lines[:_MAX_LINES]), is_partial=is_partial or len(lines) > _MAX_LINES)


def preview_value(output: Json) -> list[Preview]:
    """Return the previews of a task's output: its plain form, and then the tables, objects and files in it."""
    parts = [*islice(_iter_parts(output, ""), _MAX_PARTS)]
    if output in (None, {"exit_code": 0}) or (
        parts and get_tag(output) and not isinstance(to_readable(output), (list, dict))
    ):
        return parts
    return [Preview(text=format_json(simplify_value(output), 2)), *parts]


def simplify_value(node: Json) -> Json:
    """Return an encoded value as plain JSON, in which a returned file is its name."""

    def replace_files(value: Json) -> Json:
        if isinstance(value, dict):
            return {key: replace_files(item) for key, item in value.items()}
        if isinstance(value, list):
            return [*map(replace_files, value)]
        return re.sub(r"^\.values/[0-9a-f]{64}/", "", value) if isinstance(value, str) else value

    return replace_files(to_readable(node))


def _iter_parts(node: Json, label: str) -> Iterator[Preview]:
    tag = get_tag(node)
    with suppress(ValueError, TypeError, LookupError, AttributeError):  # Any job can write what looks like a tag.
        if tag == "file":
            yield Preview(path=to_plain(node))
        elif tag and (stored := node.get(PREVIEW)):
            yield Preview(
                title=format_value(f"{label}{stored['title']}", _MAX_CELL_CHARS),
                columns=_format_row(stored.get("columns", ())),
                types=_format_row(stored.get("types", ())),
                rows=[*map(_format_row, stored.get("rows", ())[:_MAX_ROWS])],
                text=str(stored.get("text", "")),
            )
        elif tag not in (None, "data"):
            yield from _iter_parts(
                {str(key): item for key, item in node[VALUE]} if tag == "dict" else node[VALUE], label
            )
        elif tag is None and isinstance(node, (list, dict)):
            for key, item in node.items() if isinstance(node, dict) else enumerate(node):
                yield from _iter_parts(item, f"{label}{key}: ")


def _format_row(cells: Sequence[Json]) -> list[str]:
    return ["" if cell == "" else format_value(cell, _MAX_CELL_CHARS) for cell in cells[:_MAX_COLUMNS]]
