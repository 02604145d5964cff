"""Generate the reference of workflow fields from the JSON Schema of workflow files."""

from __future__ import annotations

import re
from collections.abc import Iterator

from generators.base import replace_section
from generators.markdown import Schema, describe_type, escape, join_blocks, render_fields
from warrener.workflows.spec.json_schema import build_json_schema

FILE = "reference/yaml.md"
_TITLES = {
    "TaskFieldsSpec": "Task",
    "WorkflowDefaultsSpec": "Defaults",
    "ParamSpec": "Parameter",
    "ForEachSpec": "For each",
    "HttpSensorSpec": "HTTP sensor",
}
"""The titles that do not follow from the name of the model."""


def render_page(current: str) -> str:
    """Return the page with a section for the top level, and one for each kind of nested mapping."""
    return replace_section(current, "yaml", join_blocks(_iter_blocks(build_json_schema())))


def _iter_blocks(schema: Schema) -> Iterator[str]:
    definitions = schema["$defs"]

    def describe_reference(name: str) -> str:
        if "enum" in definitions[name]:
            return describe_type(definitions[name], describe_reference)
        return f"[{_get_title(name)}](#{_get_title(name).lower().replace(' ', '-')})"

    yield from ("## Top level", render_fields(schema, describe_reference))
    for name in sorted(definitions, key=lambda name: (name != "TaskFieldsSpec", _get_title(name))):
        if "enum" in definitions[name]:
            continue
        *short_forms, mapping = definitions[name].get("anyOf", [definitions[name]])
        yield from (f"## {_get_title(name)}", escape(mapping["description"]))
        for form in short_forms:
            field = next(key for key, field in mapping["properties"].items() if _is_same_field(field, form))
            yield f"As a short form, write the value of `{field}` instead of this mapping."
        yield render_fields(mapping, describe_reference)


def _is_same_field(field: Schema, short_form: Schema) -> bool:
    return bool(field["description"] == short_form["description"])


def _get_title(name: str) -> str:
    return _TITLES.get(name) or re.sub(r"(?<=[a-z])(?=[A-Z])", " ", name.removesuffix("Spec")).capitalize()
