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
    """The result of checking one subject. `remedy` says how to fix it, and is empty if no action is needed."""

    subject: str
    status: CheckStatus
    message: str
    remedy: str = ""


def ok(subject: str, message: str) -> Finding:
    """Create a finding for a subject that is healthy."""
    return Finding(subject, CheckStatus.OK, message)


def warning(subject: str, message: str, remedy: str) -> Finding:
    """Create a finding for a subject that works but needs attention."""
    return Finding(subject, CheckStatus.WARNING, message, remedy)


def fault(subject: str, message: str, remedy: str) -> Finding:
    """Create a finding for a subject that will not work until it is fixed."""
    return Finding(subject, CheckStatus.FAULT, message, remedy)


def skipped(subject: str, message: str) -> Finding:
    """Create a finding for a subject that does not apply to this setup."""
    return Finding(subject, CheckStatus.SKIPPED, message)
