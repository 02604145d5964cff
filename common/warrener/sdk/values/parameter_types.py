"""Declares annotated types as parameters, for the signature of a workflow and for the fields of an approval."""

from __future__ import annotations

import dataclasses
import math
import types
import typing
from collections.abc import Mapping, Sequence
from collections.abc import Set as AbstractSet
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import PurePath
from typing import Any
from uuid import UUID

from warrener.sdk.conversion import convert, describe_type, find_aliased_type, get_field_types
from warrener.sdk.encoding import SerializationError
from warrener.sdk.values.serialization import to_plain_json

_UNION_TYPES = (typing.Union, getattr(types, "UnionType", typing.Union))  # Python 3.9 has only the first.
_PARAM_TYPES: tuple[tuple[tuple[type, ...], str], ...] = (
    ((bool,), "boolean"),
    ((int,), "integer"),
    ((float, timedelta), "number"),
    ((str, bytes, date, time, PurePath, UUID, Decimal), "string"),
    ((Mapping,), "object"),
    ((Sequence, AbstractSet), "list"),
)
_TEXT_FORMS = {datetime: "datetime", time: "time", UUID: "uuid", Decimal: "decimal"}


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
    inner = find_aliased_type(hint)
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


def declare_shape(hint: Any, outer: tuple[type, ...] = ()) -> dict[str, Any]:  # noqa: PLR0911 - one for each kind
    """Return the declaration of a type at every depth, as `ParamSpec.shape` has it.

    `outer` has the classes that contain the value. A part that only its class can check has no type.
    """
    options = [option for option in list_alternatives(hint) if option is not type(None)]
    is_required = {Any, object, type(None)}.isdisjoint(list_alternatives(hint))
    if len(options) > 1:
        return {"options": [declare_shape(option, outer) for option in options], "required": is_required}
    main = get_main_type(hint)
    try:
        found = {"type": "any", **declare_type(main), "required": is_required}
    except SerializationError:
        return {"type": "any"}
    cls = typing.get_origin(main) or main
    arguments = typing.get_args(main)
    is_in_model = any(hasattr(one, "model_fields") for one in outer)
    if isinstance(cls, type) and issubclass(cls, Enum):  # It can also be given by its name.
        return {"choices": [*found["choices"], *(name for name in cls.__members__ if name not in found["choices"])]}
    if cls in _TEXT_FORMS or cls is timedelta:  # Pydantic accepts further forms.
        return {"type": "any"} if is_in_model else {**found, "text_form": _TEXT_FORMS.get(cls)}
    if "choices" in found or cls in outer:
        return found
    if cls is tuple and arguments and Ellipsis not in arguments:
        found["positions"] = [declare_shape(argument, outer) for argument in arguments]
    elif arguments and found["type"] == "list":
        found["items"] = declare_shape(arguments[0], outer)
    elif hasattr(cls, "model_fields") and "root" in cls.model_fields:
        return {"type": "any"}
    elif found["type"] == "object" and (fields := _declare_fields(cls, arguments, (*outer, cls))):
        found["fields"] = fields
    return found


def _declare_fields(cls: Any, arguments: Sequence[Any], outer: tuple[type, ...]) -> dict[str, Any]:
    def declare(hint: Any, default: Any, *, is_required: bool) -> dict[str, Any]:
        shape = declare_shape(hint, outer)
        shape["required"] = is_required and shape.get("required", False)
        return (
            {**shape, "default": default} if type(default) in (bool, int, float, str) and _is_finite(default) else shape
        )

    fields = {}
    if hasattr(cls, "model_fields"):
        has_aliases = any(info.validation_alias for info in cls.model_fields.values())
        for name, info in cls.model_fields.items():
            shape = declare(info.annotation, info.default, is_required=info.is_required() and not has_aliases)
            fields.update({key: {**shape, "description": info.description or ""} for key in (name, info.alias or name)})
        has_other_names = any(info.validation_alias != info.alias for info in cls.model_fields.values())
        if has_other_names or cls.model_config.get("extra") == "allow" or cls.model_computed_fields:
            fields["*"] = {"type": "any"}
    elif dataclasses.is_dataclass(cls):
        hints = get_field_types(cls)
        for field in dataclasses.fields(cls):
            is_required = field.init and field.default is field.default_factory is dataclasses.MISSING
            fields[field.name] = declare(hints.get(field.name, Any), field.default, is_required=is_required)
    elif hasattr(cls, "__required_keys__"):
        for name, hint in get_field_types(cls).items():
            fields[name] = declare(hint, None, is_required=name in cls.__required_keys__)
        fields["*"] = {"type": "any"}
    elif len(arguments) == len(("key", "value")):
        fields["*"] = declare_shape(arguments[1], outer[:-1])
    return fields


def _is_finite(value: Any) -> bool:
    return not isinstance(value, float) or math.isfinite(value)


def declare_inside(hint: Any) -> dict[str, Any]:
    """Return the `shape` of a parameter, unless that says no more than `declare_type`."""
    shape = declare_shape(hint)
    is_needed = any(map(shape.get, ("items", "fields", "options", "positions", "text_form")))
    return {"shape": {**shape, "required": False}} if is_needed else {}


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
            declarations[name] = {**declare_type(get_main_type(hint)), **declare_inside(hint)}
            if name in self._defaults:
                declarations[name]["default"] = to_plain_json(self._defaults[name])
            is_optional = name in self._defaults or type(None) in list_alternatives(hint)
            declarations[name]["required"] = not is_optional
        return declarations

    def convert(self, answer: Mapping[str, Any]) -> Any:
        """Return a validated answer with the declared types, as a dictionary or as an instance of the dataclass."""
        values = {name: convert(answer.get(name), describe_type(hint)) for name, hint in self._hints.items()}
        return self._create(**values)
