"""Settings that are texts with a meaning: lists, names, paths and periods."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

from pydantic import AfterValidator, BeforeValidator

from warrener.ids import is_name
from warrener.rules.retries import PositiveDuration
from warrener.values.sizes import read_size


def _listed(value: object) -> object:
    if not isinstance(value, str):
        return value
    return tuple(part.strip() for part in value.split(",") if part.strip())


def _checked(value: str) -> str:
    if value and not is_name(value):
        raise ValueError("a name has 1 to 64 of a-z, 0-9 and -, and begins and ends without -")
    return value


def _sized(value: object) -> object:
    return read_size(value) if isinstance(value, str) else value


Size = Annotated[int, BeforeValidator(_sized)]
"""A size such as `50GB`, in bytes."""

Listed = Annotated[tuple[str, ...], BeforeValidator(_listed)]
"""Texts, separated by commas."""

Name = Annotated[str, AfterValidator(_checked)]
"""A name, or nothing."""

OptionalPath = Annotated[Path | None, BeforeValidator(lambda value: value or None)]
"""A path. An empty variable is like none; it does not mean the current folder."""

OR_FOREVER = BeforeValidator(lambda value: None if value == "forever" else value)

KeptFor = Annotated[PositiveDuration | None, OR_FOREVER]
"""How long something is kept; None, written `forever`, has no end."""
