"""How a function, or a job in Python, says how far it is: `warrener.progress(0.4, "epoch 4")`."""

from __future__ import annotations

import os
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING

from warrener.scheduling.progress import (
    format_progress_line,
    parse_progress_line,
    sanitize_progress_message,
    update_progress,
)
from warrener.worker.functions import process_state

if TYPE_CHECKING:
    from warrener.worker.executor import Assignment


def progress(fraction: float | None = None, message: str = "") -> None:
    """Say how far this work is: a share from 0 to 1, a few words, or both. Outside of Warrener nothing happens.

    Say it as often as you like: people see the last word every few seconds.
    """
    if fraction is not None:
        fraction = round(min(1.0, max(0.0, float(fraction))), 4)
    message = sanitize_progress_message(str(message))
    assignment = _get_current_assignment()
    if assignment is not None:
        assignment.progress = update_progress(assignment.progress, fraction, message, time.monotonic())
    elif process_state.progress_callback is not None:
        process_state.current_progress = (fraction, message)
        process_state.progress_callback()
    elif path := os.environ.get("WARRENER_PROGRESS"):
        with Path(path).open("a", encoding="utf-8") as file:
            file.write(f"{format_progress_line(fraction, message)}\n")


def last_progress() -> tuple[float | None, str] | None:
    """Return what the attempt before this one said last, as `progress` takes it; None if there was none."""
    assignment = _get_current_assignment()
    if assignment is not None:
        line = assignment.dispatch.progress
    else:
        line = (
            process_state.previous_progress_line
            if process_state.is_subprocess
            else os.environ.get("WARRENER_LAST_PROGRESS", "")
        )
    return parse_progress_line(line) if line else None


def _get_current_assignment() -> Assignment | None:
    """Return the attempt whose function runs here; None in a process that is no worker."""
    # Look the module up instead of importing it, so that a job does not load the worker's libraries.
    log_capture = sys.modules.get("warrener.worker.functions.log_capture")
    return None if log_capture is None else log_capture.current_assignment.get()
