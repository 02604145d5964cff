"""Tests that every number, string, collection and timestamp in messages and API models has bounds."""

from __future__ import annotations

import inspect
from collections.abc import Iterator, Mapping
from pathlib import Path
from re import _parser  # type: ignore[attr-defined]
from typing import Annotated, Any

import pytest
from fastapi.dependencies.utils import get_flat_params
from pydantic import BaseModel, Field, TypeAdapter, ValidationError

import warrener
from generators.message_types import MESSAGE_TYPES
from warrener.api import admin, alerts, datasets_and_events, runs, schedules, tasks
from warrener.core.errors import InvalidMessageError
from warrener.formats import field_types
from warrener.formats.field_types import UtcDatetime
from warrener.messages.base import decode
from warrener.messages.dispatches import ClaimRejection
from warrener.messages.heartbeats import Heartbeat
from warrener_services.gateway import routes

MODELS: dict[str, type[BaseModel]] = {
    **MESSAGE_TYPES,
    **{
        name: found
        for part in (admin, alerts, datasets_and_events, runs, schedules, tasks)
        for name, found in vars(part).items()
        if inspect.isclass(found) and issubclass(found, BaseModel) and found is not BaseModel
    },
}
WITHIN = ("schema", "items_schema", "keys_schema", "values_schema")

CoreSchema = Mapping[str, Any]
"""A pydantic core schema. See https://docs.pydantic.dev/latest/api/pydantic_core_schema/."""


def walk_schema(
    core_schema: CoreSchema, path: str, known: Mapping[str, CoreSchema]
) -> Iterator[tuple[str, CoreSchema]]:
    """Yield the path and the core schema of every node in a model's schema."""
    known = {**known, **{item["ref"]: item for item in core_schema.get("definitions", ())}}
    if core_schema["type"] == "definition-ref":
        core_schema = known[core_schema["schema_ref"]]
    if core_schema["type"] == "function-wrap" and core_schema["function"]["function"] is field_types._validate_datetime:
        return
    yield path, core_schema
    if core_schema["type"] == "model-fields":
        for name, field in core_schema["fields"].items():
            yield from walk_schema(field["schema"], f"{path}.{name}", known)
    choices = core_schema.get("choices", ())
    for choice in choices.values() if isinstance(choices, dict) else choices:
        yield from walk_schema(choice[0] if isinstance(choice, tuple) else choice, path, known)
    for inner in () if is_json(core_schema) else WITHIN:
        schemas = core_schema.get(inner, [])
        for schema in schemas if isinstance(schemas, list) else [schemas]:  # A tuple has one schema per position.
            yield from walk_schema(schema, path, known)


def list_model_nodes() -> list[tuple[str, CoreSchema]]:
    return [
        found for name, model in MODELS.items() for found in walk_schema(model.__pydantic_core_schema__, name, {})
    ]  # fmt: skip


def parameters() -> list[tuple[str, CoreSchema]]:
    """Return the schema nodes of the gateway's path, query and header parameters."""
    return [
        part
        for router in routes.load_routers(tuple(routes.ROUTE_MODULES))
        for route in router.routes
        for given in get_flat_params(route.dependant)
        for part in walk_schema(
            TypeAdapter(Annotated[given.field_info.annotation, given.field_info]).core_schema,
            f"{route.name}({given.name})",
            {},
        )
    ]


def is_json(part: CoreSchema) -> bool:
    """Return whether the node is free-form JSON, which is bounded by the size limit of the whole body."""
    return part["type"] == "dict" and part["values_schema"]["type"] == "any"


def is_bounded(part: CoreSchema) -> bool:
    match part["type"]:
        case "int":
            return {"ge", "le"} <= part.keys()
        case "float":
            return {"ge", "le"} <= part.keys() and part.get("allow_inf_nan") is False
        case "str":
            return "max_length" in part or _parser.parse(part.get("pattern", ".*")).getwidth()[1] <= 255
        case "dict" if is_json(part):
            return True
        case "list" | "dict" | "tuple" | "set" | "frozenset" | "bytes":
            return "max_length" in part or (part["type"] == "tuple" and "variadic_item_index" not in part)
        case kind:
            return kind not in {"datetime", "date", "time", "timedelta", "decimal", "complex", "generator"}


def test_schema_walk_finds_nested_fields() -> None:
    found = list_model_nodes()
    assert {"heartbeat/1.attempts.token", "SubmitRequest.runs.priority", "demand/1.task_queues.sites"} <= {
        one for one, _ in found
    }
    assert {part["type"] for _, part in found} >= {"str", "int", "float", "list", "dict", "any"}


def test_every_message_and_api_field_is_bounded() -> None:
    unbounded = {f"{place}: {part['type']}" for place, part in list_model_nodes() if not is_bounded(part)}
    assert unbounded == set()


def test_every_request_parameter_is_bounded() -> None:
    found = parameters()
    assert {"get_log_page(name)", "get_full_log_page(start)", "list_alerts(before)", "pause_worker(name)"} <= {
        place for place, _ in found
    }
    in_heads = {"str", "list"}  # These are bounded by the 64 KiB limit on the request line and headers.
    assert {place for place, part in found if part["type"] not in in_heads and not is_bounded(part)} == set()


def test_no_pattern_accepts_trailing_newline() -> None:
    patterns = {part["pattern"]: place for place, part in list_model_nodes() if "pattern" in part}
    assert len(patterns) > 4
    for pattern, place in patterns.items():
        check = TypeAdapter(Annotated[str, Field(pattern=pattern)])
        samples = ("a", "0" * 16, "0" * 32, "0" * 64, "class=a", f"00-{0:032}-{0:016}-01")
        sample = next(text for text in samples if accepts(check, text))
        assert place == "AckAlertRequest.note" or not accepts(check, f"{sample}\n"), f"{place}: {pattern}"


def accepts(check: TypeAdapter[Any], text: str) -> bool:
    try:
        check.validate_python(text)
    except ValidationError:
        return False
    return True


@pytest.mark.parametrize(("directory", "where"), [("common", ["field_types.py"]), ("services", []), ("plugins", [])])
def test_only_one_timestamp_type_is_used(directory: str, where: list[str]) -> None:
    """Unlike `UtcDatetime`, a plain `AwareDatetime` would accept timestamps at the extremes of the calendar."""
    top = Path(warrener.__file__).parents[2] / directory
    assert [path.name for path in top.rglob("*.py") if "AwareDatetime" in path.read_text()] == where


@pytest.mark.parametrize(
    ("text", "read"),
    [
        ("2026-12-18T09:30:00Z", "2026-12-18T09:30:00+00:00"),
        ("2026-12-18T09:30:00+14:00", "2026-12-17T19:30:00+00:00"),
        ("0002-01-01T00:00:00Z", "0002-01-01T00:00:00+00:00"),
        ("1958-07-01T00:00:00Z", "1958-07-01T00:00:00+00:00"),
        ("9998-12-31T23:59:59.999999Z", "9998-12-31T23:59:59.999999+00:00"),
        ("0001-01-01T00:00:00+23:59", "a timestamp must be between 0002-01-01 and 9998-12-31 in UTC"),
        ("9999-12-31T23:59:59-23:59", "a timestamp must be between 0002-01-01 and 9998-12-31 in UTC"),
        ("0002-01-01T00:00:00+00:01", "a timestamp must be between 0002-01-01 and 9998-12-31 in UTC"),
        ("9998-12-31T23:59:59-00:01", "a timestamp must be between 0002-01-01 and 9998-12-31 in UTC"),
        ("2026-12-18T09:30:00", "a timestamp must have a date, a time and a UTC offset, such as 2026-12-18T09:30:00Z"),
        ("yesterday", "a timestamp must have a date, a time and a UTC offset, such as 2026-12-18T09:30:00Z"),
        (1e300, "a timestamp must have a date, a time and a UTC offset, such as 2026-12-18T09:30:00Z"),
    ],
)
def test_timestamp_is_converted_to_utc_or_rejected_with_reason(text: object, read: str) -> None:
    try:
        found = TypeAdapter(UtcDatetime).validate_python(text).isoformat()
    except ValidationError as error:
        (problem,) = error.errors()
        found = problem["msg"]
    assert found == read


def test_human_readable_text_is_truncated_not_rejected() -> None:
    assert len(ClaimRejection(run="0" * 16, n=0, attempt=1, seq=1, reason="x" * 5_000).reason) == 1_000


def test_oversized_body_is_rejected_before_parsing() -> None:
    with pytest.raises(
        InvalidMessageError, match=r"^the heartbeat/1 message is too large: 900,000 bytes \(limit: 524,288\)$"
    ):
        decode("heartbeat/1", b"{" * 900_000, Heartbeat)
