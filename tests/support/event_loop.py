"""A base class for event loops with virtual time, which cannot use threads because threads finish in real time."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any


class InlineExecutorLoop(asyncio.BaseEventLoop):
    """An event loop that runs executor functions inline instead of in a thread."""

    def run_in_executor(self, executor: Any, func: Callable[..., Any], *args: Any) -> Any:
        future = self.create_future()
        try:
            future.set_result(func(*args))
        except Exception as error:  # noqa: BLE001 - The future passes the error to its awaiter.
            future.set_exception(error)
        return future
