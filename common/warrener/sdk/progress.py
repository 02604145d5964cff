"""Progress reporting for functions and Python jobs, for example `warrener.progress(0.4, "epoch 4")`."""

from __future__ import annotations

import os
import re
import sys

_WORKER_MODULE = "warrener.worker.functions.progress"
"""Handles the progress of `call` tasks. It is looked up and not imported, because only a `Worker` loads it."""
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
    worker = sys.modules.get(_WORKER_MODULE)
    if worker is not None and worker.report_call_progress(fraction, str(message)):
        return
    if path := os.environ.get("WARRENER_PROGRESS"):
        line = format_progress_line(fraction, " ".join(str(message)[:1_000].split()))
        with open(path, "a", encoding="utf-8", errors="replace") as file:  # noqa: PTH123 - pathlib is slow to import
            file.write(f"{line}\n")


def last_progress() -> tuple[float | None, str] | None:
    """Return the last progress that the task's previous attempt reported.

    Returns:
        The `fraction` and the `message` that were passed to `progress`, or `None` if there are none.
    """
    worker = sys.modules.get(_WORKER_MODULE)
    line = None if worker is None else worker.get_previous_call_progress()
    if line is None:
        line = os.environ.get("WARRENER_LAST_PROGRESS", "")
    found = _LINE_PATTERN.fullmatch(line) if line else None
    return None if found is None else (None if found[1] is None else float(found[1]), found[2])


def format_progress_line(fraction: float | None, message: str) -> str:
    """Format a fraction and a message as a progress line."""
    return message if fraction is None else f"{fraction:.4f} {message}".strip()
