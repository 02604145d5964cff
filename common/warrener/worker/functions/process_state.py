"""The workers that this process has made.

A process for isolated functions imports their modules, and finds them here.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

workers: dict[str, Any] = {}
"""By app."""
is_subprocess = False
"""Whether this is a process for isolated functions: it only has to know the workers."""
previous_progress_line = ""
"""How far the attempt before this one came; in a process for isolated functions."""
current_progress: tuple[float | None, str] | None = None
"""How far the present call of such a process is."""
progress_callback: Callable[[], None] | None = None
"""Tells the worker so."""
