"""Progress reporting for functions and Python jobs, for example `warrener.progress(0.4, "epoch 4")`."""

from __future__ import annotations

import os
import re

from warrener.sdk.task_run import find_served_call

_LINE_PATTERN = re.compile(r"(?:([01]\.\d{4})(?: |$))?(.*)", re.DOTALL)


def progress(fraction: float | None = None, message: str = "") -> None:
    """Report the progress of the current task. Outside Warrener, this does nothing.

    You can call it as often as you like. Users see the latest value every few seconds.

    Args:
        fraction: How much of the work is done, from 0 to 1.
        message: A short description of the current step.
    """
    if fraction is not None:
        fraction = round(min(1.0, max(0.0, float(fraction))), 4)
    if (call := find_served_call()) is not None:
        call.report_progress(fraction, str(message))
    elif path := os.environ.get("WARRENER_PROGRESS"):
        line = format_progress_line(fraction, " ".join(str(message)[:1_000].split()))
        with open(path, "a", encoding="utf-8", errors="replace") as file:
            file.write(f"{line}\n")


def last_progress() -> tuple[float | None, str] | None:
    """Return the last progress that the task's previous attempt reported.

    Returns:
        The `fraction` and the `message` that were passed to `progress`, or `None` if there are none.
    """
    call = find_served_call()
    line = os.environ.get("WARRENER_LAST_PROGRESS", "") if call is None else call.request["last_progress"]
    found = _LINE_PATTERN.fullmatch(line) if line else None
    return None if found is None else (None if found[1] is None else float(found[1]), found[2])


def format_progress_line(fraction: float | None, message: str) -> str:
    """Format a fraction and a message as a progress line."""
    return message if fraction is None else f"{fraction:.4f} {message}".strip()
