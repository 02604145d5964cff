"""Breaks the `config` and the `params` of a script down into keys, so that a cache miss can name those that changed.

These parts are stored with a result, but do not count for its key. The name of one is `VALUE_PREFIX`, the name of the
part that it breaks down, and the path of a key, separated by tabs.
"""

from __future__ import annotations

import hashlib
import json
from collections import deque
from collections.abc import Iterable, Mapping
from functools import lru_cache
from typing import Final

from warrener.formats.json_utils import Json, dump_json

VALUE_PREFIX: Final = "value:"
_MAX_KEYS: Final = 100
"""Every result stores them, so beyond this number a mapping stands for its keys."""
_MAX_KEY_CHARS: Final = 100
_MAX_NAMED_KEYS: Final = 3


def list_value_parts(part: str, value: Json) -> Mapping[str, str]:
    """Return a digest for each key of a mapping and of those in it, from the outside in, as far as they fit."""
    return _list_parts(part, dump_json(value)) if value and isinstance(value, dict) else {}


@lru_cache(maxsize=8)
def _list_parts(part: str, text: str) -> Mapping[str, str]:
    """Implement `list_value_parts` for a value in JSON. The items of a map usually share their configuration."""
    parts: dict[str, str] = {}
    pending = deque([(VALUE_PREFIX + part, json.loads(text))])
    while pending:
        parent, mapping = pending.popleft()
        if len(parts) + len(mapping) > _MAX_KEYS or not all(map(_can_name, mapping)):
            continue
        for key, value in mapping.items():
            parts[f"{parent}\t{key}"] = hashlib.sha256(json.dumps(value).encode()).hexdigest()[:8]
            if isinstance(value, dict):
                pending.append((f"{parent}\t{key}", value))
    return parts


def _can_name(key: str) -> bool:
    return len(key) <= _MAX_KEY_CHARS and key.isprintable()


def describe_changed_keys(part: str, before: Mapping[str, str], after: Mapping[str, str]) -> str:
    """Name the innermost keys of a part that differ, as in `plots.dpi, seed`, or return nothing if none is known."""
    root = VALUE_PREFIX + part
    comparable = _list_parents(before) & _list_parents(after)
    changed = {
        name
        for name in before.keys() | after.keys()
        if name.startswith(f"{root}\t") and name.rpartition("\t")[0] in comparable
        if before.get(name) != after.get(name)
    }
    keys = sorted(name.removeprefix(f"{root}\t").replace("\t", ".") for name in changed - _list_parents(changed))
    more = len(keys) - _MAX_NAMED_KEYS
    return ", ".join(keys[:_MAX_NAMED_KEYS]) + (f" and {more:,} more" if more > 0 else "")


def _list_parents(names: Iterable[str]) -> set[str]:
    return {name.rpartition("\t")[0] for name in names if name.startswith(VALUE_PREFIX)}
