"""Tests that a `JsonView` has the same fields as the model for which it stands."""

from __future__ import annotations

import inspect
from typing import Any, get_type_hints

import pytest
from pydantic import BaseModel, TypeAdapter

from warrener.api import runs, tasks
from warrener.client.endpoints.run_queries import RunQueryApi
from warrener.core.errors import GatewayUnavailableError
from warrener_services.cli.run_reader import JsonView

METHODS = [method for name, method in inspect.getmembers(RunQueryApi) if not name.startswith("_")]


def make_example(schema: dict[str, Any], definitions: dict[str, Any]) -> Any:
    """Return a value in which every field is set. All free text looks like a timestamp."""
    match schema:
        case {"$ref": reference}:
            return make_example(definitions[reference.rpartition("/")[2]], definitions)
        case {"anyOf": [first, *_]}:
            return make_example(first, definitions)
        case {"enum": [first, *_]}:
            return first
        case {"properties": fields}:
            return {name: make_example(field, definitions) for name, field in fields.items()}
        case {"items": item} | {"additionalProperties": dict() as item}:
            return [make_example(item, definitions)] if "items" in schema else {"at": make_example(item, definitions)}
    text = "name" if "pattern" in schema else "2026-12-04T02:00:00.5Z"
    return {"string": text, "object": {"at": 1}}.get(schema.get("type", "object"), 1)


def assert_same(view: Any, model: Any) -> None:
    if isinstance(model, BaseModel):
        assert view.model_dump(mode="json") == model.model_dump(mode="json")
        for name, value in model:
            assert_same(getattr(view, name), value)
    elif isinstance(model, list):
        for pair in zip(view, model, strict=True):
            assert_same(*pair)
    elif isinstance(model, dict) and any(isinstance(value, BaseModel) for value in model.values()):
        assert_same([*view.values()], [*model.values()])
    else:
        assert view == model


@pytest.mark.parametrize("method", METHODS)
def test_every_field_equals_that_of_model(method: Any) -> None:
    adapter = TypeAdapter(get_type_hints(method, localns=vars(runs) | vars(tasks))["return"])
    schema = adapter.json_schema()
    model = adapter.validate_python(make_example(schema, schema.get("$defs", {})))
    assert_same(JsonView({"response": adapter.dump_python(model, mode="json")}).response, model)


@pytest.mark.parametrize("body", [{}, {"accepted_at": "soon"}])
def test_response_of_other_server_is_reported(body: dict[str, str]) -> None:
    with pytest.raises(GatewayUnavailableError, match="not a valid gateway response"):
        _ = JsonView(body).accepted_at
