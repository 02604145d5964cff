"""For loops with a time of their own: a thread would end at a moment that this time knows nothing of."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any


class InlineExecutorLoop(asyncio.BaseEventLoop):
    """A loop that runs at once what would have a thread of its own."""

    def run_in_executor(self, executor: Any, func: Callable[..., Any], *args: Any) -> Any:
        future = self.create_future()
        try:
            future.set_result(func(*args))
        except Exception as error:  # noqa: BLE001 - whoever waits gets it
            future.set_exception(error)
        return future
