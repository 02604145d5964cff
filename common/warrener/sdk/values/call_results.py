"""Encodes what the function of a long-running worker has returned."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from warrener.sdk.encoding import TAG, VALUE
from warrener.sdk.storage import ValueStore
from warrener.sdk.values.previews import add_previews
from warrener.sdk.values.serialization import Encoder


def encode_result(result: Any, encoder: Encoder, limit: int) -> Any:
    """Return the JSON form of a result with its previews, and store its parts of more than about `limit` bytes."""
    node = encoder.encode(result, limit, name="result")
    if isinstance(node, (list, dict)):
        add_previews(node, result, limit // 4)
    return node


def capture_copy(store: ValueStore, path: Any) -> dict[str, Any] | None:
    """Store the file at a path if it is the call's copy of an argument, because that is removed after the call."""
    full = Path(path).resolve()
    is_copy = Path(store.directory).resolve().parents[1] in full.parents and full.exists()
    return {TAG: "file", VALUE: store.add_path(str(full), link=True)} if is_copy else None
