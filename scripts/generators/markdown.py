"""Helpers that write Markdown from help texts and JSON Schemas."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

Schema = Mapping[str, Any]


def escape(text: str) -> str:
    """Escape the characters that Markdown would interpret in plain text. Code between backticks stays as it is."""
    return re.sub(r"(`[^`]*`)|([<*\[\\])", lambda found: found[1] or f"\\{found[2]}", text)


def render_table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Return a table without its empty columns, or an empty string if there are no rows."""
    cells = [[" ".join(cell.split()).replace("|", "\\|") for cell in row] for row in rows]
    used = [n for n in range(len(header)) if any(row[n] for row in cells)]
    lines = [header, ["---"] * len(header), *cells] if cells else []
    return "\n".join(f"| {' | '.join(line[n] for n in used)} |" for line in lines)


def join_blocks(blocks: Iterable[str]) -> str:
    """Return the blocks that are not empty, with blank lines between them."""
    return "\n\n".join(block for block in blocks if block) + "\n"


def get_reference_name(reference: str) -> str:
    """Return the name of the schema that a `$ref` points to."""
    return reference.rpartition("/")[2]


def describe_type(schema: Schema, describe_reference: Callable[[str], str]) -> str:
    """Describe the values that a JSON Schema allows, as in "list of string".

    Args:
        schema: The schema.
        describe_reference: Returns the text for a named schema, usually a link.
    """
    return " or ".join(_list_alternatives(schema, describe_reference))


def _list_alternatives(schema: Schema, describe_reference: Callable[[str], str]) -> list[str]:
    """Describe each form that a JSON Schema allows, without repetitions."""
    if "$ref" in schema:
        return [describe_reference(get_reference_name(schema["$ref"]))]
    if "enum" in schema or "const" in schema:
        return [", ".join(_format_value(value) for value in schema.get("enum") or [schema["const"]])]
    kind = schema.get("type", "any")
    forms = [{**schema, "type": one} for one in kind] if isinstance(kind, list) else None
    if forms := forms or (kind == "any" and (schema.get("anyOf") or schema.get("oneOf"))):
        described = (_list_alternatives(form, describe_reference) for form in forms if form.get("type") != "null")
        return list(dict.fromkeys(choice for choices in described for choice in choices))
    name, inner = {
        "array": ("list", schema.get("items")),
        "object": ("mapping", schema.get("additionalProperties")),
    }.get(kind, (kind, None))
    element = describe_type(inner, describe_reference) if isinstance(inner, Mapping) else "any"
    if element == "any":
        return [str(name)]
    return [f"{name} of ({element})" if " or " in element else f"{name} of {element}"]


def describe_default(schema: Schema, *, is_required: bool) -> str:
    """Return "required", a field's default value, or an empty string if the default only means "not set"."""
    default = schema.get("default")
    return "required" if is_required else "" if default in (None, "", [], {}) else _format_value(default)


def render_fields(schema: Schema, describe_reference: Callable[[str], str]) -> str:
    """Return the table of an object's fields."""
    rows = [
        (
            f"`{name}`",
            describe_type(field, describe_reference),
            describe_default(field, is_required=name in schema.get("required", ())),
            escape(field.get("description", "")),
        )
        for name, field in schema.get("properties", {}).items()
    ]
    return render_table(("field", "type", "default", "meaning"), rows)


def _format_value(value: Any) -> str:
    return f"`{value if isinstance(value, str) else json.dumps(value)}`"
