"""The part of `warrener.progress` that handles `call` tasks."""

from __future__ import annotations

import time
from collections.abc import Callable

from warrener.scheduling.attempt_progress import sanitize_progress_message, update_progress
from warrener.worker.functions.log_capture import current_assignment

previous_progress_line = ""
"""In a subprocess, the last progress of the previous attempt."""
progress_callback: Callable[[float | None, str], None] | None = None
"""In a subprocess, sends the progress of the current call to the worker."""


def report_call_progress(fraction: float | None, message: str) -> bool:
    """Record the progress of the `call` task that is running in this context, and return whether there is one."""
    message = sanitize_progress_message(message)
    if (assignment := current_assignment.get()) is not None:
        assignment.progress = update_progress(assignment.progress, fraction, message, time.monotonic())
    elif progress_callback is not None:
        progress_callback(fraction, message)
    else:
        return False
    return True


def get_previous_call_progress() -> str | None:
    """Return the last progress line of the previous attempt, or `None` outside a `call` task."""
    if (assignment := current_assignment.get()) is not None:
        return assignment.dispatch.progress
    return previous_progress_line if progress_callback else None
