"""Merges layers of parameter values, such as defaults, files and the options of a command.

Mappings are merged key by key, at any depth. Any other value, including a list and null, replaces the earlier one. So
does a mapping that has the entry `_replace: true`.

A client merges its layers first, and the server then applies the result to the defaults. That gives the same values as
applying one layer after another, because the merged layer has `_replace` wherever one of its parts replaces a mapping.
"""

from __future__ import annotations

from collections.abc import Container, Mapping
from typing import Final

from warrener.formats.json_utils import Json
from warrener.formats.validation_messages import MAX_DEPTH

REPLACE_KEY: Final = "_replace"


def merge_params(*layers: Mapping[str, Json]) -> dict[str, Json]:
    """Return one layer with the effect of several. Later ones take precedence, and none is modified."""
    merged: dict[str, Json] = {}
    for layer in layers:
        for name, value in layer.items():
            merged[name] = merge_values(merged[name], value) if name in merged else value
    return merged


def update_params(names: Container[str], earlier: Mapping[str, Json], changes: Mapping[str, Json]) -> dict[str, Json]:
    """Return the values for a linked run: the earlier ones of those parameters that it still has, and the changes."""
    return merge_params({name: value for name, value in earlier.items() if name in names}, changes)


def merge_values(earlier: Json, later: Json) -> Json:
    """Like `merge_params`, for two values of one parameter."""
    if not isinstance(later, dict) or later.get(REPLACE_KEY) is True:
        return later
    return merge_params(earlier, later) if isinstance(earlier, dict) else as_replacement(later)


def as_replacement(value: Json) -> Json:
    """Return a value in the form in which it replaces those of earlier layers."""
    return {**value, REPLACE_KEY: True} if isinstance(value, dict) else value


def drop_markers(value: Json) -> Json:
    """Return a merged value without its `_replace` entries."""
    if not isinstance(value, dict):
        return value
    return {key: drop_markers(item) for key, item in value.items() if key != REPLACE_KEY or item is not True}


def build_layer(name: str, value: Json) -> dict[str, Json]:
    """Return the layer that sets one value with a dotted name, such as `trim.quality`."""
    first, *keys = name.split(".", MAX_DEPTH)
    for key in reversed(keys):
        value = {key: value}
    return {first: value}


def get_nested_value(values: Mapping[str, Json], name: str, default: Json = None) -> Json:
    """Return the value with a dotted name, or `default` if there is none."""
    found: Json = values
    for key in name.split("."):
        if not isinstance(found, Mapping) or key not in found:
            return default
        found = found[key]
    return found
