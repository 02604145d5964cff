"""Progress reporting for functions and Python jobs, for example `warrener.progress(0.4, "epoch 4")`."""

from __future__ import annotations

import os
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING

from warrener.scheduling.attempt_progress import (
    format_progress_line,
    parse_progress_line,
    sanitize_progress_message,
    update_progress,
)
from warrener.worker.functions import process_globals

if TYPE_CHECKING:
    from warrener.worker.executor import AssignedAttempt


def progress(fraction: float | None = None, message: str = "") -> None:
    """Report the progress of the current task. Outside Warrener, this does nothing.

    You can call it as often as you like. Users see the latest value every few seconds.

    Args:
        fraction: How much of the work is done, from 0 to 1.
        message: A short description of the current step.
    """
    if fraction is not None:
        fraction = round(min(1.0, max(0.0, float(fraction))), 4)
    message = sanitize_progress_message(str(message))
    assignment = _get_current_assignment()
    if assignment is not None:
        assignment.progress = update_progress(assignment.progress, fraction, message, time.monotonic())
    elif process_globals.progress_callback is not None:
        process_globals.current_progress = (fraction, message)
        process_globals.progress_callback()
    elif path := os.environ.get("WARRENER_PROGRESS"):
        with Path(path).open("a", encoding="utf-8") as file:
            file.write(f"{format_progress_line(fraction, message)}\n")


def last_progress() -> tuple[float | None, str] | None:
    """Return the last progress that the task's previous attempt reported.

    Returns:
        The `fraction` and the `message` that were passed to `progress`, or `None` if there are none.
    """
    assignment = _get_current_assignment()
    if assignment is not None:
        line = assignment.dispatch.progress
    elif process_globals.is_subprocess:
        line = process_globals.previous_progress_line
    else:
        line = os.environ.get("WARRENER_LAST_PROGRESS", "")
    return parse_progress_line(line) if line else None


def _get_current_assignment() -> AssignedAttempt | None:
    """Return the attempt whose function is running in this context, or `None` outside a worker process."""
    # Look the module up instead of importing it, so that a job does not load the worker's libraries.
    log_capture = sys.modules.get("warrener.worker.functions.log_capture")
    return None if log_capture is None else log_capture.current_assignment.get()
