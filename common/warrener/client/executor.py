"""Calls for programs that wait: their futures are those of `concurrent.futures`.

An event loop in a thread of its own makes the calls of all threads, so they share requests as those on asyncio do. It
is apart from any loop of the program, such as that of a notebook.
"""

from __future__ import annotations

import asyncio
import inspect
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent import futures
from functools import lru_cache, partial
from itertools import islice
from threading import Lock, Thread
from typing import Any, TypeVar

from warrener.client.async_client import AsyncClient
from warrener.client.function_calls import Arguments, RemoteFunction
from warrener.core.errors import ClientClosedError
from warrener.core.json_utils import Json
from warrener.core.kinds import REGISTRATION_ATTRIBUTE

T = TypeVar("T")


class FunctionCallThread:
    """The thread that makes the calls of a `Client`."""

    def __init__(self, client: AsyncClient) -> None:
        self._client = client
        self._loop = asyncio.new_event_loop()
        self._lock, self._is_closed = Lock(), False
        self._thread = Thread(target=self._loop.run_forever, name="warrener-calls", daemon=True)
        self._thread.start()

    def call(self, function: RemoteFunction, args: Arguments) -> futures.Future[Json]:
        with self._lock:  # after `close` nobody would answer
            if self._is_closed:
                raise ClientClosedError
            return asyncio.run_coroutine_threadsafe(self._client.calls.call(function, args), self._loop)

    def map(self, function: RemoteFunction, argument_sets: Iterator[Arguments], in_flight: int) -> Iterator[Json]:
        """Yield the result of each call in order. Calls that nobody waits for any more are cancelled."""
        pending: deque[futures.Future[Json]] = deque()
        try:
            while True:
                pending.extend(self.call(function, args) for args in islice(argument_sets, in_flight - len(pending)))
                if not pending:
                    return
                yield pending[0].result()
                pending.popleft()
        finally:
            for future in pending:
                future.cancel()

    def close(self) -> None:
        """Give up the calls that have not ended; their runs go on."""
        with self._lock:
            self._is_closed = True
        asyncio.run_coroutine_threadsafe(self._client.close(), self._loop).result()
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()


class RemoteExecutor(futures.Executor):
    """An executor whose functions run on users' own workers, as `Client.executor` makes it."""

    def __init__(self, thread: FunctionCallThread, *, once: bool, task: Mapping[str, Any] | None) -> None:
        self._thread = thread
        self._function = lru_cache(partial(RemoteFunction.create, once=once, task=task))
        self._pending: set[futures.Future[Any]] = set()
        self._lock = Lock()
        self._is_shut_down = False

    def submit(self, fn: Callable[..., T] | str, /, *args: Any, **kwargs: Any) -> futures.Future[T]:
        """Call a function, given as the one that `@worker.function` registered, or by its name `app.function`.

        With a name alone, arguments go by name, too.
        """
        name, arguments = _bind_arguments(fn, args, kwargs)
        with self._lock:
            if self._is_shut_down:
                raise RuntimeError("cannot schedule new futures after shutdown")
            future = self._thread.call(self._function(name), arguments)
            self._pending.add(future)
        future.add_done_callback(self._pending.discard)
        return future

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:  # noqa: FBT001, FBT002 - as Executor has it
        """Take no more calls. With `cancel_futures` those that have not ended are cancelled, running ones too."""
        with self._lock:
            self._is_shut_down = True
            pending = list(self._pending)
        if cancel_futures:
            for future in pending:
                future.cancel()
        if wait:
            futures.wait(pending)


def _bind_arguments(
    function: Callable[..., Any] | str, args: Sequence[Any], kwargs: Arguments
) -> tuple[str, Arguments]:
    """Return the name of a function and its arguments by name; raises TypeError."""
    if isinstance(function, str):
        if args:
            raise TypeError(
                f"arguments of {function} go by name: submit({function!r}, path=…); by position they need the function"
                " itself, imported from the module of its worker"
            )
        return function, kwargs
    name, registered = getattr(function, REGISTRATION_ATTRIBUTE, ("", None))
    if registered is not function:
        raise TypeError(f"{function!r} is no function of a worker: register it with @worker.function, or give its name")
    signature = inspect.signature(function)
    bound = signature.bind(*args, **kwargs).arguments
    for parameter in signature.parameters.values():
        if parameter.kind is parameter.VAR_KEYWORD:
            bound |= bound.pop(parameter.name, {})
        elif parameter.kind in (parameter.POSITIONAL_ONLY, parameter.VAR_POSITIONAL) and parameter.name in bound:
            raise TypeError(f"{name} takes {parameter.name} by position only, and arguments of calls go by name")
    return name, bound
