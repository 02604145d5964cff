"""The findings of the doctor: one for each examined thing."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from enum import StrEnum
from typing import Any

from warrener.config.settings import Settings


class CheckStatus(StrEnum):
    """The condition of a thing."""

    OK = "well"
    WARNING = "warning"
    FAULT = "fault"
    SKIPPED = "unused"


@dataclass(frozen=True, slots=True)
class Finding:
    """The condition of a thing, and its remedy; `do` is empty if there is nothing to do."""

    subject: str
    status: CheckStatus
    message: str
    remedy: str = ""


DoctorCheck = Callable[[Settings], Coroutine[Any, Any, list[Finding]]]
"""Looks at one thing."""


def ok(subject: str, message: str) -> Finding:
    """The thing is as it should be."""
    return Finding(subject, CheckStatus.OK, message)


def warning(subject: str, message: str, remedy: str) -> Finding:
    """The thing works, and a person should look at it."""
    return Finding(subject, CheckStatus.WARNING, message, remedy)


def fault(subject: str, message: str, remedy: str) -> Finding:
    """The thing does not work before this is mended."""
    return Finding(subject, CheckStatus.FAULT, message, remedy)


def skipped(subject: str, message: str) -> Finding:
    """The thing plays no part here."""
    return Finding(subject, CheckStatus.SKIPPED, message)
