"""Reads the items of a map from a function's result that is stored in a file.

Small items go to the scheduler as they are. Each larger one becomes a stored value of its own, so that its task loads
and transfers only that item, and its cache key follows only that item's content.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import BinaryIO

from warrener.core.json_utils import Json
from warrener.sdk.encoding import CONTENT_FILE, VALUES_DIR, SerializationError, get_digest
from warrener.sdk.serialization import INLINE_ITEM_BYTES, is_too_deep
from warrener.sdk.storage import ValueStore, build_reference, find_nested_references
from warrener.workflows.planning.map_items import (
    MAX_ITEM_FILE_BYTES,
    MAX_ITEM_FILE_LINES,
    PAGE_BYTES,
    ItemFileCursor,
    ItemFilePage,
    ReadItemFileSpec,
)
from warrener.workflows.templates.filters import StoredList, TemplateError

_REFERENCE_BYTES = 128


def build_read_request(reference: StoredList, max_items: int) -> ReadItemFileSpec:
    """Return the request for the first page of a stored list. Raises `TemplateError` if the list cannot be used."""
    length = reference.get("length")
    try:
        path = f"{VALUES_DIR}/{get_digest(reference)}/{CONTENT_FILE}"
    except SerializationError as error:
        raise TemplateError(str(error)) from None
    if not isinstance(length, int) or not 0 < length <= min(max_items, MAX_ITEM_FILE_LINES):
        raise TemplateError(
            f"the list has {length} items, and the maximum is {min(max_items, MAX_ITEM_FILE_LINES):,}; "
            "return a list of batches instead"
        )
    # The scheduler holds the whole list, so the more items there are, the smaller they must be.
    inline_bytes = max(_REFERENCE_BYTES, min(INLINE_ITEM_BYTES, MAX_ITEM_FILE_BYTES // 4 // length))
    return ReadItemFileSpec(read=path, is_json=True, max_items=length, inline_bytes=inline_bytes)


def read_stored_page(file: BinaryIO, request: ReadItemFileSpec, run_dir: Path) -> ItemFilePage:
    """Read one page of a stored list. Raises `ValueError` if the file is damaged, and `OSError`."""
    assert request.inline_bytes is not None
    store, items = ValueStore(run_dir / VALUES_DIR), list[Json]()
    start, available_bytes = file.seek(request.cursor.start_bytes), PAGE_BYTES
    while available_bytes > request.inline_bytes + _REFERENCE_BYTES and (line := file.readline()):
        start += len(line)
        if len(line) <= request.inline_bytes and not is_too_deep(item := json.loads(line)):
            items.append(item)
            available_bytes -= len(line)
        else:
            digest = store.write(lambda output: output.write(line))
            items.append(build_reference(digest, "json", nested=bool(find_nested_references([line]))))
            available_bytes -= _REFERENCE_BYTES + 16
    return ItemFilePage(items=items, next=ItemFileCursor(start_bytes=start) if file.read(1) else None)
