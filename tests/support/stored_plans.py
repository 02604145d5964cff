"""Compare a parsed definition with the one that is loaded from its stored plan."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import fields, is_dataclass
from typing import Any

from pydantic import BaseModel

from warrener.workflows.planning import definition


def forget_definitions() -> None:
    """Make this process load stored definitions as it would after a restart."""
    definition._loaded.clear()


def describe(value: Any) -> Any:
    """Return a comparable form of all nested fields and of the order of mappings. Plain tuples count as lists."""
    if is_dataclass(value):
        return {field.name: describe(getattr(value, field.name)) for field in fields(value) if field.init}
    if isinstance(value, BaseModel):
        return {name: describe(getattr(value, name)) for name in type(value).model_fields}
    if isinstance(value, Mapping):
        return [(key, describe(item)) for key, item in value.items()]
    if isinstance(value, (list, tuple)):
        return [getattr(value, "_fields", None), *map(describe, value)]
    return value
