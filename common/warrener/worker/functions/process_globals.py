"""The progress of the call in a subprocess for isolated functions."""

from __future__ import annotations

from collections.abc import Callable

previous_progress_line = ""
"""In a subprocess, the last progress of the previous attempt."""
current_progress: tuple[float | None, str] | None = None
"""In a subprocess, the latest progress of the current call."""
progress_callback: Callable[[], None] | None = None
"""In a subprocess, sends `current_progress` to the worker."""
