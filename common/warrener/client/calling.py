"""The methods of `Client` that call functions of users' own workers; `AsyncCalling` in `calls.py` has the same.

The code behind them is loaded with the first call, because most commands make none.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from concurrent.futures import Future
from threading import Lock
from typing import TYPE_CHECKING, Any

from warrener.client.requests import IN_FLIGHT
from warrener.errors import ClientClosedError
from warrener.values.json_text import Json

if TYPE_CHECKING:
    from warrener.client.executor import CallExecutor, CallThread
    from warrener.client.on_asyncio import AsyncClient


class Calling:
    """The calls of `Client`."""

    def __init__(self, connect: Callable[[], AsyncClient]) -> None:
        self._connect = connect
        self._thread: CallThread | None = None
        self._is_closed = False
        self._starting = Lock()

    def call(
        self, function: str, /, *, once: bool = False, task: Mapping[str, Any] | None = None, **args: Json
    ) -> Future[Json]:
        """Call `app.function` of a user's own worker: `client.call("images.thumbnail", path="a.png").result()`.

        `task` holds further fields of the task (`retry`, `timeout`, …). Cancelling the future cancels the call; a
        time-out of `result` does not. `result` raises TaskFailed, with cause and message, when the function fails.
        """
        from warrener.client.calls import Function

        return self._calls().call(Function.of(function, once=once, task=task), args)

    def map(
        self,
        function: str,
        /,
        *,
        in_flight: int = IN_FLIGHT,
        once: bool = False,
        task: Mapping[str, Any] | None = None,
        **args: Iterable[Json],
    ) -> Iterator[Json]:
        """Call a function for each value of its arguments; yield the results in this order.

        `client.map("images.thumbnail", path=paths, size=itertools.repeat(64))`. At most `in_flight` calls are under way
        or wait to be yielded. The first failure is raised, and ends the others.
        """
        from warrener.client.calls import Function

        called = Function.of(function, once=once, task=task)
        return self._calls().map(called, called.each(args, in_flight), in_flight)

    def executor(self, *, once: bool = False, task: Mapping[str, Any] | None = None) -> CallExecutor:
        """Return a `concurrent.futures.Executor` whose functions run on users' own workers."""
        from warrener.client.executor import CallExecutor

        return CallExecutor(self._calls(), once=once, task=task)

    def _calls(self) -> CallThread:
        from warrener.client.executor import CallThread

        with self._starting:
            if self._is_closed:
                raise ClientClosedError
            if self._thread is None:
                self._thread = CallThread(self._connect())
            return self._thread

    def _end_calls(self) -> None:
        """Give up the calls that have not ended; their runs go on."""
        with self._starting:
            thread, self._thread, self._is_closed = self._thread, None, True
        if thread is not None:
            thread.close()
