"""Derives the parameters of a workflow from the signature of its function.

Values always pass through JSON and are then converted to the annotated type, whether they come from Python, from the
command line or from a schedule. The workflow function and the tasks therefore see the same value in every case.
"""

from __future__ import annotations

import inspect
import typing
from collections.abc import Callable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import PurePath
from types import NoneType
from typing import Any
from uuid import UUID

from warrener.client.tracing.errors import locate_function
from warrener.client.tracing.pending import get_main_type, is_record_type, list_alternatives
from warrener.core.errors import InvalidWorkflowError
from warrener.core.json_utils import Json
from warrener.sdk.conversion import convert, describe_type, get_field_types
from warrener.sdk.values import SerializationError, to_parameter
from warrener.workflows.spec.params import ParamType

_PARAM_TYPES: tuple[tuple[tuple[type, ...], ParamType], ...] = (
    ((bool,), "boolean"),
    ((int,), "integer"),
    ((float, timedelta), "number"),
    ((str, bytes, date, time, PurePath, UUID, Decimal), "string"),
    ((Mapping,), "object"),
    ((Sequence, AbstractSet), "list"),
)


@dataclass(frozen=True)
class WorkflowParameter:
    """One parameter of a workflow function."""

    name: str
    hint: Any
    """The annotated type, or else the type of the default, or else `Any`."""
    default: Any
    """The default, or `inspect.Parameter.empty`."""

    @property
    def is_optional(self) -> bool:
        """Whether None is a valid value."""
        return not {Any, NoneType}.isdisjoint(list_alternatives(self.hint))

    def declare(self) -> dict[str, Json]:
        """Return the entry for `params`. Raise `ValueError` if the type or the default is not supported."""
        describe_type(self.hint)
        fields = _declare_type(get_main_type(self.hint))
        if self.default is not inspect.Parameter.empty:
            return {**fields, "default": self.to_json(self.default)}
        return {**fields, "required": NoneType not in list_alternatives(self.hint)}

    def to_json(self, value: Any) -> Json:
        """Return a Python value as JSON. Raise `ValueError` if converting that back would not give the same value."""
        found = to_parameter(value)
        # Text and other JSON are accepted as they would be on the command line.
        if found != value and not _is_equivalent(self.from_json(found), value):
            name = type(value).__name__
            raise ValueError(
                f"this {name} would not reach the tasks unchanged; annotate the parameter with its full type"
            )
        return found

    def from_json(self, value: Json) -> Any:
        """Convert JSON to the annotated type. Raise `ValueError` if it does not fit."""
        if value is None and not self.is_optional:
            raise ValueError("None is not allowed; to allow it, annotate the parameter with `… | None`")
        return convert(value, describe_type(self.hint))


def _is_equivalent(converted: Any, given: Any) -> bool:
    if isinstance(converted, (list, tuple)) and isinstance(given, (list, tuple, range)):
        return len(converted) == len(given) and all(map(_is_equivalent, converted, given))
    return bool(converted == given) or (isinstance(given, PurePath) and converted == str(given))


def list_parameters(function: Callable[..., Any]) -> dict[str, WorkflowParameter]:
    """Return the parameters of a workflow function by name, or raise `InvalidWorkflowError`."""
    hints, found = get_field_types(inspect.unwrap(function)), {}
    for name, parameter in inspect.signature(function).parameters.items():
        problem = None
        if parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD):
            problem = "a workflow cannot take *args or **kwargs; use a list or a dict"
        elif name not in hints and parameter.annotation is not parameter.empty:
            problem = f"the type {parameter.annotation} is not defined at the top level of the module; import it there"
        if problem:
            raise InvalidWorkflowError([f"{locate_function(function)}: parameter {name}: {problem}"])
        default = parameter.default
        hint = hints.get(name, Any if default is parameter.empty or default is None else type(default))
        found[name] = WorkflowParameter(name, typing.Optional[hint] if default is None else hint, default)  # noqa: UP045
    return found


def _declare_type(hint: Any) -> dict[str, Json]:
    cls = typing.get_origin(hint) or hint
    if cls is typing.Literal or (isinstance(cls, type) and issubclass(cls, Enum)):
        choices = [to_parameter(choice) for choice in typing.get_args(hint) or hint if choice is not None]
        types = {type(choice) for choice in choices}
        return {**(_declare_type(types.pop()) if len(types) == 1 else {}), "choices": choices}
    if cls is date:
        return {"type": "date"}
    if cls in (Any, object) or not isinstance(cls, type):
        return {}
    if is_record_type(cls):
        return {} if issubclass(cls, tuple) else {"type": "object"}
    for classes, name in _PARAM_TYPES:
        if issubclass(cls, classes) or (name == "list" and issubclass(list, cls)):
            return {"type": name}
    raise SerializationError(
        f"a {cls.__name__} cannot be a parameter, because it has no form as JSON; "
        "take a path or a name instead, and load the value in a task"
    )
