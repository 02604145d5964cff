"""Process-wide state for function workers.

A subprocess for isolated functions imports the user's modules, and then finds their `Worker` objects here.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

workers: dict[str, Any] = {}
"""The `Worker` objects created in this process, by app name."""
is_subprocess = False
"""Whether this is a subprocess for isolated functions, in which workers are only registered and never run."""
previous_progress_line = ""
"""In a subprocess, the last progress of the previous attempt."""
current_progress: tuple[float | None, str] | None = None
"""In a subprocess, the latest progress of the current call."""
progress_callback: Callable[[], None] | None = None
"""In a subprocess, sends `current_progress` to the worker."""
