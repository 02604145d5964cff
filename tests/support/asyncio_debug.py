"""Runs services in asyncio's debug mode, in which a thread that touches their event loop gets an error.

Without that mode, such a call usually works, and fails only once in many runs.
"""

from __future__ import annotations

DEBUG_ENV = {"PYTHONASYNCIODEBUG": "1"}


def list_unsafe_calls(*logs: str) -> list[str]:
    """Return the lines that report such a call. A service may have logged the error, and then have continued."""
    return [line for log in logs for line in log.splitlines() if "non-thread-safe operation" in line.lower()]
