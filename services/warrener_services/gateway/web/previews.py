"""Build the previews of files and of Python values, which the macro `preview` of `results.html` displays.

Both come from jobs, and are untrusted. Only the beginning of a file is read, and no value is ever decoded: its job has
described it (see `warrener.sdk.values.previews`).
"""

from __future__ import annotations

import re
import zlib
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice

from warrener.formats.json_utils import Json
from warrener.formats.sizes import format_binary_size
from warrener.formats.text import decode_text
from warrener.fs.threads import run_in_thread
from warrener.messages.run_files import MAX_PREVIEW_BYTES
from warrener.sdk.encoding import PREVIEW, VALUE, get_tag, to_plain, to_readable
from warrener.workflows.tables.layout import MAX_COMMENT_LINES, MAX_ROWS_ABOVE_HEADER, SEPARATORS
from warrener.workflows.tables.reader import parse_table
from warrener.workflows.tables.records import TableError
from warrener.workflows.tables.workbooks import convert_workbook, is_workbook, parse_worksheets
from warrener_services.gateway.storage.run_reader import FileStart, RunReader
from warrener_services.gateway.web.documents import DocumentType, get_document_type
from warrener_services.gateway.web.formatting import format_json, format_value

START_BYTES = 128 * 1024
"""How much of most files `preview_file` needs."""
_MAX_UNPACKED_BYTES = 4 * MAX_PREVIEW_BYTES
_HEAD_BYTES = 16 * 1024
_MAX_ROWS = 50
_MAX_COLUMNS = 30
_MAX_CELL_CHARS = 200
_MAX_LINES = 200
_MAX_PARTS = 20
_MAX_GZIP_MEMBERS = 256
_MAX_PIXELS = 100_000_000
_TABLE_SUFFIXES = (".csv", ".tsv", ".vcf")
_GZIP_SIGNATURE = b"\x1f\x8b"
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
        note: Which lines or worksheets were skipped.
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
    note: str = ""


async def load_preview(reader: RunReader, path: str, first_entry: int = 0) -> tuple[FileStart, Preview]:
    """Return the beginning of a file or a directory of a run, and the file's preview."""
    file = await reader.read_start(path, _get_start_bytes(path), first_entry=first_entry)
    return file, await run_in_thread(preview_file, path, file)


def _get_start_bytes(path: str) -> int:
    # A workbook can only be read whole, and a VCF file may list thousands of contigs above its header.
    return MAX_PREVIEW_BYTES if is_workbook(path) or path.lower().endswith((".vcf", ".vcf.gz")) else START_BYTES


def preview_file(path: str, file: FileStart) -> Preview:
    """Return the preview of a file from its beginning."""
    document_type = get_document_type(path)
    if document_type in ("html", "pdf") and file.size_bytes:
        return Preview(path=path, document_type=document_type)
    head = file.content
    if not head:
        problem = "The file is large, and is not stored at the run's site." if file.size_bytes else "The file is empty."
        return Preview(problem=problem)
    if image_type := next((name for name, pattern in _IMAGE_PATTERNS.items() if re.match(pattern, head)), ""):
        pixels = int.from_bytes(head[16:20]) * int.from_bytes(head[20:24]) if image_type == "image/png" else 0
        if file.size_bytes > MAX_PREVIEW_BYTES or pixels > _MAX_PIXELS:
            limits = f"{format_binary_size(MAX_PREVIEW_BYTES)} or {_MAX_PIXELS:,} pixels"
            return Preview(problem=f"The image has more than {limits}.")
        return Preview(path=path, image_type=image_type)
    if is_workbook(path):
        return _preview_workbook(file)
    return _preview_data(path, head, is_partial=file.size_bytes > len(head))


def _preview_workbook(file: FileStart) -> Preview:
    if file.size_bytes > MAX_PREVIEW_BYTES:
        return Preview(problem=f"The workbook has more than {format_binary_size(MAX_PREVIEW_BYTES)}.")
    name = "workbook.xlsx"
    try:
        text = convert_workbook(name, file.content, MAX_ROWS_ABOVE_HEADER, _MAX_UNPACKED_BYTES)
    except TableError as error:
        return Preview(problem=str(error).partition(": ")[2].partition(";")[0])
    if table := _preview_table(name, text, is_partial=False):
        return table
    sheets = parse_worksheets(name, text)
    if not sheets:
        return Preview(problem="The workbook is empty.")
    return _preview_text("".join("\t".join(cells) + "\n" for _, cells in sheets[0].rows), is_partial=len(sheets) > 1)


def _preview_data(path: str, head: bytes, *, is_partial: bool) -> Preview:
    name = path.lower().removesuffix(".gz")
    is_markdown = get_document_type(path) == "markdown"
    max_bytes = _get_start_bytes(path) if is_markdown or name.endswith(_TABLE_SUFFIXES) else _HEAD_BYTES
    if head.startswith(_GZIP_SIGNATURE):
        head, is_complete = _inflate(head, max_bytes + 2)
        if not head:
            return Preview(problem="The compressed file is damaged or empty.")
        is_partial = is_partial or not is_complete
    is_partial = is_partial or len(head) > max_bytes
    try:
        text = decode_text(_cut_between_characters(head, max_bytes) if is_partial else head)
    except OSError:
        return Preview(problem="The file is neither text nor an image.")
    if is_markdown:
        return Preview(path=path, text=text, document_type="markdown", is_partial=is_partial)
    text = (is_partial and text[: max(text.rfind("\n"), text.rfind("\r"), 0)]) or text
    table = None
    if name.endswith(_TABLE_SUFFIXES):
        cut = next(islice(re.finditer(r"\r\n?|\n", text), MAX_COMMENT_LINES - 1, None), None)
        table = _preview_table(name, text[: cut.end()] if cut else text, is_partial=is_partial or bool(cut))
    return table or _preview_text(text, is_partial=is_partial)


def _inflate(data: bytes, max_bytes: int) -> tuple[bytes, bool]:
    """Return the beginning of a gzip file's content, and whether that is all. `bgzip` writes many short members."""
    content = bytearray()
    with suppress(zlib.error):
        for _ in range(_MAX_GZIP_MEMBERS):
            stream = zlib.decompressobj(zlib.MAX_WBITS | 16)
            content += stream.decompress(data, max_bytes - len(content))
            data = stream.unused_data
            if not (stream.eof and data) or len(content) >= max_bytes:
                return bytes(content), stream.eof and not data
    return bytes(content), False


def _cut_between_characters(data: bytes, max_bytes: int) -> bytes:
    """Shorten the beginning of a file so that it ends inside no character of UTF-8 or UTF-16."""
    last = min(max_bytes, len(data) - 2) // 2 * 2
    for end in range(last, max(last - 1024, 0), -2):
        is_continuation = 0x80 <= data[end] <= 0xBF  # noqa: PLR2004 - the later bytes of a character in UTF-8
        if not is_continuation and {*data[end : end + 2]}.isdisjoint(b"\xdc\xdd\xde\xdf"):  # a low surrogate
            return data[:end]
    return data[:max_bytes]


def _preview_table(name: str, text: str, *, is_partial: bool) -> Preview | None:
    """Return the preview of a table, or None if a value might appear under the wrong heading."""
    try:
        table = parse_table(name, text, is_preview=True)
        rows = [*islice(table.iter_rows(), _MAX_ROWS + 1)]
    except TableError:
        return None
    is_unsplit = len(table.columns) == 1 and any(separator in row.cells[0] for row in rows for separator in SEPARATORS)
    if not table.is_certain or table.unnamed_columns or is_unsplit:
        return None
    return Preview(
        columns=_format_row(table.columns),
        rows=[_format_row(row.cells) for row in rows[:_MAX_ROWS]],
        is_partial=is_partial or len(rows) > _MAX_ROWS or len(table.columns) > _MAX_COLUMNS,
        note=table.describe_skipped(),
    )


def _preview_text(text: str, *, is_partial: bool) -> Preview:
    shown = "".join(text[:_HEAD_BYTES].splitlines(keepends=True)[:_MAX_LINES])
    return Preview(text=shown, is_partial=is_partial or len(shown) < len(text))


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
