"""The pydantic types of the durations that people write."""

from __future__ import annotations

from datetime import timedelta
from typing import Annotated

from pydantic import (
    AfterValidator,
    BeforeValidator,
    PlainSerializer,
    WithJsonSchema,
)

from warrener.formats.durations import parse_duration


def _require_positive(value: timedelta) -> timedelta:
    if not value:
        raise ValueError("must be longer than 0")
    return value


MIN_LEASE = timedelta(seconds=2)


def _require_min_lease(value: timedelta) -> timedelta:
    if value < MIN_LEASE:
        raise ValueError(f"must be {MIN_LEASE.seconds}s or more, or the lease ends before a worker can start the task")
    return value


def _serialize_seconds(value: timedelta) -> float:
    seconds = value.total_seconds()
    return int(seconds) if seconds.is_integer() else seconds


DURATION_SCHEMA = {
    "type": ["number", "string"],
    "minimum": 0,
    "pattern": r"^\s*(\d+(\.\d+)?\s*|(\d+(\.\d+)?\s*(ms|s|m|h|d)\s*)+)$",
    "examples": ["30s", "1h30m"],
}
Duration = Annotated[
    timedelta,
    BeforeValidator(parse_duration),
    WithJsonSchema(DURATION_SCHEMA, mode="validation"),
    PlainSerializer(_serialize_seconds, return_type=float),
]
"""A duration field. It accepts seconds or text such as `30s`, `5m`, `2h`, `1d` and `500ms`, and serializes to seconds.
"""
PositiveDuration = Annotated[Duration, AfterValidator(_require_positive)]
LeaseDuration = Annotated[Duration, AfterValidator(_require_min_lease)]
