"""Generates the JSON Schema of workflow files, for editors, from the models that validate them.

`WorkflowDefinition.parse` remains authoritative, because a schema cannot check that dependencies exist or that
templates are valid.

The description of a property is the docstring of its field. The docstrings are read from the source code here, and not
by pydantic's `use_attribute_docstrings`, which would read it whenever a process imports the models.
"""

from __future__ import annotations

import ast
import inspect
import sys
from collections.abc import Iterator
from datetime import timedelta
from functools import cache
from itertools import pairwise
from typing import Any

from pydantic import BaseModel, TypeAdapter
from pydantic.json_schema import GenerateJsonSchema, JsonSchemaValue
from pydantic_core import core_schema

from warrener.formats.durations import format_duration_literal
from warrener.formats.yaml_shorthands import JsonSchemaTypeHint, ShortFormModel
from warrener.fs.python_imports import parse_source
from warrener.workflows.spec.task_kinds import JobSpec
from warrener.workflows.spec.workflow import WorkflowFieldsSpec

_JSON_TYPES: dict[type, str] = {str: "string", int: "integer", list: "array"}


@cache
def build_json_schema() -> JsonSchemaValue:
    """Return the JSON Schema (draft 2020-12) of a workflow file. The result is cached, so do not modify it."""
    schema = WorkflowFieldsSpec.model_json_schema(schema_generator=_WorkflowSchemaGenerator)
    definitions = schema.pop("$defs")
    _add_job_fields(definitions)
    # Nested declarations have the short forms of the top-level ones.
    nested = definitions["ParamSpec"]["properties"]
    nested["fields"] = {
        **schema["properties"]["params"],
        "type": ["object", "null"],
        "description": nested["fields"]["description"],
    }
    return {"$schema": GenerateJsonSchema.schema_dialect, **schema, "title": "Warrener workflow", "$defs": definitions}


def _add_job_fields(definitions: dict[str, JsonSchemaValue]) -> None:
    """Add the fields of a job to the schema of a task. Only a task with a command can have them."""
    task = definitions["TaskFieldsSpec"]
    job = JobSpec.model_json_schema(schema_generator=_WorkflowSchemaGenerator)
    definitions |= job["$defs"]
    task["properties"] |= job["properties"]
    task["oneOf"] += job["oneOf"]
    task |= {"if": {"anyOf": job["oneOf"]}, "else": {"properties": dict.fromkeys(job["properties"], False)}}


class _WorkflowSchemaGenerator(GenerateJsonSchema):
    """Generates a JSON Schema for the YAML that users write: with descriptions, short forms and durations as text."""

    def model_schema(self, schema: core_schema.ModelSchema) -> JsonSchemaValue:
        model = schema["cls"]
        result = super().model_schema(schema)
        del result["title"]
        result["description"] = result["description"].partition("\n\n")[0]  # The rest is written for developers.
        properties = result["properties"]
        docstrings = _get_field_docstrings(model)
        for name, field in model.model_fields.items():
            if (key := field.alias or name) not in properties:
                continue
            for parsed_as in (item for item in field.metadata if isinstance(item, JsonSchemaTypeHint)):
                properties[key] = self.generate_inner(TypeAdapter(parsed_as.input_type).core_schema)
            properties[key] = {**properties[key], "description": docstrings.get(name, "")}
        if not issubclass(model, ShortFormModel):
            return result
        field_name, types, _ = model.short_form
        return {"anyOf": [{**properties[field_name], "type": [_JSON_TYPES[type_] for type_ in types]}, result]}

    def default_schema(self, schema: core_schema.WithDefaultSchema) -> JsonSchemaValue:
        """Return the JSON Schema of a field that has a default value.

        The default is listed only if a user could write it, and not if it merely means "not set".
        """
        result = self.generate_inner(schema["schema"])
        default = schema.get("default")
        if isinstance(default, timedelta):
            default = format_duration_literal(default.total_seconds())
        return {**result, "default": default} if isinstance(default, (int, float, str)) and default != "" else result

    def field_title_should_be_set(self, schema: Any) -> bool:  # noqa: ARG002 - a title would only repeat the name
        return False


def _get_field_docstrings(model: type[BaseModel]) -> dict[str, str]:
    """Return the docstrings of a model's fields, including the inherited fields."""
    return {
        name: docstring
        for base in reversed(model.__mro__)
        if issubclass(base, BaseModel) and base is not BaseModel
        for name, docstring in _iter_attribute_docstrings(_parse_classes(base.__module__)[base.__name__])
    }


@cache
def _parse_classes(module: str) -> dict[str, ast.ClassDef]:
    tree = parse_source(inspect.getsource(sys.modules[module]).encode())
    return {node.name: node for node in tree.body if isinstance(node, ast.ClassDef)}


def _iter_attribute_docstrings(definition: ast.ClassDef) -> Iterator[tuple[str, str]]:
    for statements in pairwise(definition.body):
        match statements:
            case ast.AnnAssign(target=ast.Name(id=name)), ast.Expr(value=ast.Constant(value=str(docstring))):
                yield name, " ".join(docstring.split())
