"""Fields that a person writes."""

from __future__ import annotations

from pydantic import BaseModel, ConfigDict

from warrener.values.json_text import Json


class Written(BaseModel):
    """Fields that a person writes: an unknown one is an error."""

    model_config = ConfigDict(frozen=True, extra="forbid")


def listed(value: Json) -> Json:
    """Read one value as a list of it."""
    return value if isinstance(value, (list, tuple)) else [value]
