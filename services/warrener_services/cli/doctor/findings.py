"""The findings of the doctor: one for each examined thing."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from enum import StrEnum
from typing import Any

from warrener.config.settings import Settings


class Condition(StrEnum):
    """The condition of a thing."""

    WELL = "well"
    WARNING = "warning"
    FAULT = "fault"
    UNUSED = "unused"


@dataclass(frozen=True, slots=True)
class Finding:
    """The condition of a thing, and its remedy; `do` is empty if there is nothing to do."""

    about: str
    health: Condition
    says: str
    do: str = ""


Look = Callable[[Settings], Coroutine[Any, Any, list[Finding]]]
"""Looks at one thing."""


def well(about: str, says: str) -> Finding:
    """The thing is as it should be."""
    return Finding(about, Condition.WELL, says)


def warning(about: str, says: str, do: str) -> Finding:
    """The thing works, and a person should look at it."""
    return Finding(about, Condition.WARNING, says, do)


def fault(about: str, says: str, do: str) -> Finding:
    """The thing does not work before this is mended."""
    return Finding(about, Condition.FAULT, says, do)


def unused(about: str, says: str) -> Finding:
    """The thing plays no part here."""
    return Finding(about, Condition.UNUSED, says)
