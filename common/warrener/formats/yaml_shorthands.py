"""Shorthands for the files that people write, such as `retries: 3` for `retries: {count: 3}`.

Each one both expands the value during validation and appears in the JSON Schema of workflow files, so that the two
cannot disagree.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, ClassVar, NamedTuple

from pydantic import BaseModel, BeforeValidator, ConfigDict, GetCoreSchemaHandler, GetJsonSchemaHandler, model_validator
from pydantic_core import CoreSchema, core_schema

from warrener.formats.json_utils import Json
from warrener.formats.validation_messages import describe_value


class ShortForm(NamedTuple):
    """Describes a YAML shorthand in which a plain value stands for a mapping, such as `3` for `{count: 3}`.

    Attributes:
        field: The field that the value sets, as users write it.
        types: The types that the value may have.
        expected: Describes both forms, for the error about a value that is neither.
    """

    field: str
    types: tuple[type, ...]
    expected: str


class ShortFormModel(BaseModel):
    """An immutable model that users may also write as a single plain value, as its `short_form` describes.

    An unknown field is an error.
    """

    model_config = ConfigDict(frozen=True, extra="forbid", defer_build=True)

    short_form: ClassVar[ShortForm]

    @model_validator(mode="before")
    @classmethod
    def _expand_short_form(cls, value: Any) -> Any:
        if isinstance(value, (dict, cls)):
            return value
        if type(value) in cls.short_form.types:
            return {cls.short_form.field: value}
        raise ValueError(f"expected {cls.short_form.expected}, got {describe_value(value)}")


def ensure_list(value: Json) -> Json:
    """Wrap a single value in a list, and return a list or tuple unchanged."""
    return value if isinstance(value, (list, tuple)) else [value]


class OneOrMany:
    """Annotates a tuple field that also accepts a single item. It must follow any constraints on the length."""

    def __get_pydantic_core_schema__(self, source: Any, handler: GetCoreSchemaHandler) -> CoreSchema:
        return core_schema.no_info_before_validator_function(ensure_list, handler(source))

    def __get_pydantic_json_schema__(self, schema: CoreSchema, handler: GetJsonSchemaHandler) -> dict[str, Any]:
        many = handler(schema)
        return {"anyOf": [many["items"], many]}


def accept_boolean(model: type[BaseModel], example: str) -> BeforeValidator:
    """Return a validator for an optional model, where `true` means its defaults and `false` means None.

    Args:
        model: The model of the long form.
        example: An example of the long form, for the error about a value of another type.
    """

    def expand(value: Json) -> Json:
        if isinstance(value, bool):
            return {} if value else None
        if value is None or isinstance(value, dict):
            return value
        raise ValueError(f"expected true, or a mapping such as {example}, got {describe_value(value)}")

    return BeforeValidator(expand, json_schema_input_type=bool | model | None)


@dataclass(frozen=True, slots=True)
class JsonSchemaTypeHint:
    """An annotation that tells the JSON Schema which type users write in a field that custom code parses."""

    input_type: Any
