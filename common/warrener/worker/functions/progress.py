"""How a function, or a job in Python, says how far it is: `warrener.progress(0.4, "epoch 4")`."""

from __future__ import annotations

import os
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING

from warrener.scheduling.progress import line_of, plain, reach, read_line
from warrener.worker.functions import process_state

if TYPE_CHECKING:
    from warrener.worker.executor import Assignment


def progress(share: float | None = None, words: str = "") -> None:
    """Say how far this work is: a share from 0 to 1, a few words, or both. Outside of Warrener nothing happens.

    Say it as often as you like: people see the last word every few seconds.
    """
    if share is not None:
        share = round(min(1.0, max(0.0, float(share))), 4)
    words = plain(str(words))
    assignment = _assignment()
    if assignment is not None:
        assignment.progress = reach(assignment.progress, share, words, time.monotonic())
    elif process_state.tell_progress is not None:
        process_state.reached = (share, words)
        process_state.tell_progress()
    elif path := os.environ.get("WARRENER_PROGRESS"):
        with Path(path).open("a", encoding="utf-8") as file:
            file.write(f"{line_of(share, words)}\n")


def last_progress() -> tuple[float | None, str] | None:
    """Return what the attempt before this one said last, as `progress` takes it; None if there was none."""
    assignment = _assignment()
    if assignment is not None:
        line = assignment.order.progress
    else:
        line = process_state.last_line if process_state.is_apart else os.environ.get("WARRENER_LAST_PROGRESS", "")
    return read_line(line) if line else None


def _assignment() -> Assignment | None:
    """Return the attempt whose function runs here; None in a process that is no worker."""
    call_log = sys.modules.get("warrener.worker.functions.log_capture")  # a job need not load a worker's libraries
    return None if call_log is None else call_log.printing.get()
