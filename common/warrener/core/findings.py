"""The results that the checks of `warrener admin doctor` produce. Plug-ins produce them too."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum


class CheckStatus(StrEnum):
    """The outcome of a check."""

    OK = "ok"
    WARNING = "warning"
    FAULT = "fault"
    SKIPPED = "skipped"


@dataclass(frozen=True, slots=True)
class Finding:
    """The result of one check by `warrener admin doctor`. `remedy` says how to fix it, or is empty if all is well."""

    subject: str
    status: CheckStatus
    message: str
    remedy: str = ""


def ok(subject: str, message: str) -> Finding:
    """Create the result of a diagnostic check that passed."""
    return Finding(subject, CheckStatus.OK, message)


def warning(subject: str, message: str, remedy: str) -> Finding:
    """Create the result of a diagnostic check that found something that works but needs attention."""
    return Finding(subject, CheckStatus.WARNING, message, remedy)


def fault(subject: str, message: str, remedy: str) -> Finding:
    """Create the result of a diagnostic check that found something that will not work until it is fixed."""
    return Finding(subject, CheckStatus.FAULT, message, remedy)


def skipped(subject: str, message: str) -> Finding:
    """Create the result of a diagnostic check that does not apply to this setup."""
    return Finding(subject, CheckStatus.SKIPPED, message)
