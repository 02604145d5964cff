"""A type alias for JSON values, and compact JSON encoders for messages and storage."""

from __future__ import annotations

import json
from typing import Any

Json = Any
"""A JSON value. All outputs, parameters and arguments are JSON values."""

dump_json = json.JSONEncoder(separators=(",", ":")).encode
"""Serialize a value as compact JSON.

This raises the same exceptions as `json.dumps`, but does not create a new encoder for every call.
"""

dump_json_unicode = json.JSONEncoder(separators=(",", ":"), ensure_ascii=False).encode
"""Serialize a value as compact JSON without escaping non-ASCII characters.

`dump_json` writes most of these characters as six-character escape sequences.
"""


def parse_json_object(text: str | None) -> dict[str, Json]:
    """Parse a stored JSON object. The result is empty if the text is missing, corrupt or not an object."""
    try:
        parsed = json.loads(text or "{}")
    except (ValueError, TypeError, RecursionError):
        return {}
    return parsed if isinstance(parsed, dict) else {}


def is_same_json(first: str, second: str) -> bool:
    """Return whether two JSON texts have the same value. Unlike in Python, `1`, `1.0` and `true` all differ."""
    return first == second or len({json.dumps(json.loads(text), sort_keys=True) for text in (first, second)}) == 1
