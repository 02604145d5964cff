"""Lets a service tell the process that hosts it that it has started, as `sd_notify` tells systemd."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar

READY_CALLBACK: ContextVar[Callable[[], None]] = ContextVar("ready_callback", default=lambda: None)
"""What `notify_ready` calls. A host sets it in the asyncio task that runs the service."""


def notify_ready() -> None:
    """Report that the current service accepts work. This may be called more than once."""
    READY_CALLBACK.get()()
