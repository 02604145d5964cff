"""The part of `warrener.progress` that handles `call` tasks."""

from __future__ import annotations

import sys
import time
from typing import TYPE_CHECKING

from warrener.scheduling.attempt_progress import sanitize_progress_message, update_progress
from warrener.worker.functions import process_globals

if TYPE_CHECKING:
    from warrener.worker.executor import AssignedAttempt


def report_call_progress(fraction: float | None, message: str) -> bool:
    """Record the progress of the `call` task that is running in this context, and return whether there is one."""
    message = sanitize_progress_message(message)
    if (assignment := _get_current_assignment()) is not None:
        assignment.progress = update_progress(assignment.progress, fraction, message, time.monotonic())
    elif process_globals.progress_callback is not None:
        process_globals.current_progress = (fraction, message)
        process_globals.progress_callback()
    else:
        return False
    return True


def get_previous_call_progress() -> str | None:
    """Return the last progress line of the previous attempt, or `None` outside a `call` task."""
    if (assignment := _get_current_assignment()) is not None:
        return assignment.dispatch.progress
    return process_globals.previous_progress_line if process_globals.progress_callback else None


def _get_current_assignment() -> AssignedAttempt | None:
    # Look the module up instead of importing it, because a subprocess does not need the worker's libraries.
    log_capture = sys.modules.get("warrener.worker.functions.log_capture")
    return None if log_capture is None else log_capture.current_assignment.get()
