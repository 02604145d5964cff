"""The words for data and events in the JSON Schema of workflows: the names of their fields, and what they mean."""

from __future__ import annotations

from typing import Any

from pydantic import BaseModel

from warrener.workflows.data.awaits import CONDITIONS
from warrener.workflows.data.consumers import DatasetFields, TriggerFields
from warrener.workflows.data.frameworks import FrameworkFields
from warrener.workflows.data.reading import CacheFields, DeferFields, Product


def _fields(model: type[BaseModel], *short_forms: str) -> dict[str, Any]:
    return {
        "type": ["object", *short_forms],
        "description": model.__doc__,
        "properties": {name: {"title": name} for name in model.model_fields},
        "required": [name for name, field in model.model_fields.items() if field.is_required()],
        "additionalProperties": False,
    }


def _one_or_more(one: dict[str, Any], says: str) -> dict[str, Any]:
    return {"anyOf": [one, {"type": "array", "items": one}], "description": says}


_AWAITS = _one_or_more(
    {"anyOf": [*map(_fields, CONDITIONS.values())]}, "Runs, data, events, files and URLs to wait for."
)
OF_FRAMEWORKS = _fields(FrameworkFields)
OF_TASKS = {
    "awaits": _AWAITS,
    "produces": _one_or_more(_fields(Product, "string"), "The partitions that it announces when it succeeds."),
    "cache": _fields(CacheFields, "boolean"),
    "defer": _fields(DeferFields, "boolean"),
}
OF_WORKFLOWS = {
    "on": _fields(TriggerFields),
    "awaits": _AWAITS,
    "datasets": {
        "type": "object",
        "additionalProperties": _fields(DatasetFields),
        "description": "How fresh they are.",
    },
}
