"""Declares annotated types as parameters, for the signature of a workflow and for the fields of an approval."""

from __future__ import annotations

import dataclasses
import types
import typing
from collections.abc import Mapping, Sequence
from collections.abc import Set as AbstractSet
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import PurePath
from typing import Any
from uuid import UUID

from warrener.sdk.conversion import convert, describe_type, get_field_types
from warrener.sdk.encoding import SerializationError
from warrener.sdk.serialization import to_plain_json

_UNION_TYPES = (typing.Union, getattr(types, "UnionType", typing.Union))  # Python 3.9 has only the first.
_PARAM_TYPES: tuple[tuple[tuple[type, ...], str], ...] = (
    ((bool,), "boolean"),
    ((int,), "integer"),
    ((float, timedelta), "number"),
    ((str, bytes, date, time, PurePath, UUID, Decimal), "string"),
    ((Mapping,), "object"),
    ((Sequence, AbstractSet), "list"),
)


def list_alternatives(hint: Any) -> list[Any]:
    """Return the members of a union, or else the type itself, without `Annotated`, `NewType` and aliases."""
    origin = typing.get_origin(hint)
    arguments = typing.get_args(hint)
    if origin is typing.Annotated:
        return list_alternatives(arguments[0])
    if origin in _UNION_TYPES:
        return [option for argument in arguments for option in list_alternatives(argument)]
    if origin is typing.Literal and None in arguments:
        return [hint, type(None)]
    inner = getattr(hint, "__supertype__", None) or getattr(hint, "__value__", None)
    return [hint] if inner is None else list_alternatives(inner)


def get_main_type(hint: Any) -> Any:
    """Return `X` for `X` and for `X | None`, and `Any` for other unions."""
    options = [option for option in list_alternatives(hint) if option is not type(None)]
    return options[0] if len(options) == 1 else Any


def declare_type(hint: Any) -> dict[str, Any]:
    """Return the `type` and the `choices` of a parameter. Raise `SerializationError` if it has no form as JSON."""
    cls = typing.get_origin(hint) or hint
    if cls is typing.Literal or (isinstance(cls, type) and issubclass(cls, Enum)):
        choices = [to_plain_json(choice) for choice in typing.get_args(hint) or hint if choice is not None]
        types = {type(choice) for choice in choices}
        return {**(declare_type(types.pop()) if len(types) == 1 else {}), "choices": choices}
    if cls is date:
        return {"type": "date"}
    if cls in (Any, object) or not isinstance(cls, type):
        return {}
    if any(hasattr(cls, name) for name in ("__dataclass_fields__", "_fields", "model_fields")):
        return {} if issubclass(cls, tuple) else {"type": "object"}
    for classes, name in _PARAM_TYPES:
        if issubclass(cls, classes) or (name == "list" and issubclass(list, cls)):
            return {"type": name}
    raise SerializationError(
        f"a {cls.__name__} has no form as JSON, so it can be passed only from Python; take a path or a name instead"
    )


class ApprovalFields:
    """The values that `approve` asks for. `fields` is a dataclass, or maps their names to their types."""

    def __init__(self, fields: Any) -> None:
        self._defaults: dict[str, Any] = {}
        if isinstance(fields, Mapping):
            self._create: Any = dict
            self._hints = dict(fields)
        elif isinstance(fields, type) and dataclasses.is_dataclass(fields):
            self._create = fields
            self._hints = {}
            hints = get_field_types(fields)
            for field in (field for field in dataclasses.fields(fields) if field.init):
                self._hints[field.name] = hints.get(field.name, Any)
                if field.default is not dataclasses.MISSING:
                    self._defaults[field.name] = field.default
                elif field.default_factory is not dataclasses.MISSING:
                    self._defaults[field.name] = field.default_factory()
        else:
            raise TypeError(f'fields must be a dataclass or a mapping such as {{"limit": float}}, got {fields!r:.60}')
        for name, hint in self._hints.items():
            if not (callable(hint) or typing.get_origin(hint) or hasattr(hint, "__value__")):
                raise TypeError(f"the field {name} must be a type, got {hint!r:.60}; for defaults, use a dataclass")
        if not self._hints:
            raise ValueError("fields is empty; name at least one value, or leave it out")

    def declare(self) -> dict[str, Any]:
        """Return the fields in the form of a workflow's `params`."""
        declarations = {}
        for name, hint in self._hints.items():
            declarations[name] = declare_type(get_main_type(hint))
            if name in self._defaults:
                declarations[name]["default"] = to_plain_json(self._defaults[name])
            is_optional = name in self._defaults or type(None) in list_alternatives(hint)
            declarations[name]["required"] = not is_optional
        return declarations

    def convert(self, answer: Mapping[str, Any]) -> Any:
        """Return a validated answer with the declared types, as a dictionary or as an instance of the dataclass."""
        values = {name: convert(answer.get(name), describe_type(hint)) for name, hint in self._hints.items()}
        return self._create(**values)
