"""Describes the differences between two versions of a configuration file."""

from __future__ import annotations

from collections.abc import Mapping

from warrener.formats.json_utils import Json, dump_json
from warrener.formats.validation_messages import JsonPath, format_location, format_name

_DIFF_CONTEXT_CHARS = 40


def diff_configs(before: Json, after: Json) -> list[str]:
    """Return one line for each value that was added, removed or changed between two configuration files."""
    old = dict(_flatten(before, ()))
    new = dict(_flatten(after, ()))
    lines = []
    for path in [*old, *(path for path in new if path not in old)]:
        if path not in new:
            lines.append(f"- {format_location(path)}: {format_name(old[path])}")
        elif path not in old:
            lines.append(f"+ {format_location(path)}: {format_name(new[path])}")
        elif old[path] != new[path]:
            lines.append(f"~ {format_location(path)}: {_format_difference(old[path], new[path])}")
    return lines


def _format_difference(old: str, new: str) -> str:
    """Format an old and a new value. Long values are shown from shortly before their first difference."""
    common_length = next(
        (n for n, pair in enumerate(zip(old, new, strict=False)) if pair[0] != pair[1]), min(len(old), len(new))
    )
    start = max(0, common_length - _DIFF_CONTEXT_CHARS)
    return " → ".join("…" * bool(start) + format_name(text[start:]) for text in (old, new))


def _flatten(value: Json, path: JsonPath) -> list[tuple[JsonPath, str]]:
    if isinstance(value, Mapping) and value:
        return [leaf for name, inner in value.items() for leaf in _flatten(inner, (*path, name))]
    return [] if value in (None, {}) and not path else [(path, dump_json(value))]
