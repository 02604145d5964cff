"""Lets blocking work end early. A runner imports this module, which therefore does without asyncio."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextvars import ContextVar
from typing import TypeVar

T = TypeVar("T")
cancellation_check: ContextVar[Callable[[], None] | None] = ContextVar("cancellation_check", default=None)
"""Raises an exception if the blocking work of this context is no longer wanted."""


class DeadlineError(BaseException):
    """Some work has taken too long. Like a cancellation, this passes the handlers of ordinary errors."""


def raise_if_cancelled() -> None:
    """End a function of `run_in_thread` whose caller has been cancelled, or one of `call_within` that is overdue."""
    if (check := cancellation_check.get()) is not None:
        check()


def call_within(limit_s: float, function: Callable[[], T]) -> T:
    """Call a function, in which `raise_if_cancelled` raises `DeadlineError` after some time."""
    deadline_s = time.monotonic() + limit_s

    def check() -> None:
        if time.monotonic() > deadline_s:
            raise DeadlineError

    token = cancellation_check.set(check)
    try:
        return function()
    finally:
        cancellation_check.reset(token)
