"""The results that the checks of `warrener admin doctor` produce. Plug-ins produce them too."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum


class DoctorCheckStatus(StrEnum):
    """The outcome of a check."""

    OK = "ok"
    WARNING = "warning"
    FAULT = "fault"
    SKIPPED = "skipped"


@dataclass(frozen=True, slots=True)
class DoctorFinding:
    """The result of one check by `warrener admin doctor`. `remedy` says how to fix it, or is empty if all is well."""

    subject: str
    status: DoctorCheckStatus
    message: str
    remedy: str = ""


def ok(subject: str, message: str) -> DoctorFinding:
    """Create the result of a diagnostic check that passed."""
    return DoctorFinding(subject, DoctorCheckStatus.OK, message)


def warning(subject: str, message: str, remedy: str) -> DoctorFinding:
    """Create the result of a diagnostic check that found something that works but needs attention."""
    return DoctorFinding(subject, DoctorCheckStatus.WARNING, message, remedy)


def fault(subject: str, message: str, remedy: str) -> DoctorFinding:
    """Create the result of a diagnostic check that found something that will not work until it is fixed."""
    return DoctorFinding(subject, DoctorCheckStatus.FAULT, message, remedy)


def skipped(subject: str, message: str) -> DoctorFinding:
    """Create the result of a diagnostic check that does not apply to this setup."""
    return DoctorFinding(subject, DoctorCheckStatus.SKIPPED, message)
