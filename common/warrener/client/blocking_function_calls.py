"""Function calls for the blocking client, which return `concurrent.futures` futures.

An event loop in a background thread makes the calls of all threads, so they share requests in the same way as on
`AsyncClient`. This loop is independent of any event loop in the application, such as that of a notebook.
"""

from __future__ import annotations

import asyncio
import inspect
import os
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
from warrener.core.task_kinds import REGISTRATION_ATTRIBUTE

T = TypeVar("T")


class FunctionCallThread:
    """The background thread that makes the function calls of a `Client`.

    A forked process inherits this object but not the thread, so it starts its own thread for its first call.
    """

    def __init__(self, create_client: Callable[[], AsyncClient]) -> None:
        self._create_client = create_client
        self._lock, self._is_closed = Lock(), False
        self._start()

    def _start(self) -> None:
        self._client = self._create_client()
        self._loop = asyncio.new_event_loop()
        self._thread = Thread(target=self._loop.run_forever, name="warrener-calls", daemon=True)
        self._thread.start()
        self._pid = os.getpid()

    def call(self, function: RemoteFunction, args: Arguments) -> futures.Future[Json]:
        with self._lock:  # A call scheduled after `close` would never complete.
            if self._is_closed:
                raise ClientClosedError
            if self._pid != os.getpid():
                self._start()
            return asyncio.run_coroutine_threadsafe(self._client.calls.call(function, args), self._loop)

    def map(self, function: RemoteFunction, argument_sets: Iterator[Arguments], in_flight: int) -> Iterator[Json]:
        """Yield the result of each call in order. Pending calls are cancelled if the iteration stops early."""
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
        """Stop waiting for unfinished calls, and stop the thread. The calls' runs continue."""
        with self._lock:
            self._is_closed = True
        if self._pid != os.getpid():
            return
        asyncio.run_coroutine_threadsafe(self._client.close(), self._loop).result()
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()


class RemoteExecutor(futures.Executor):
    """An executor that runs functions on users' own workers. Create one with `Client.create_executor`."""

    def __init__(self, thread: FunctionCallThread, *, once: bool, task: Mapping[str, Any] | None) -> None:
        self._thread = thread
        self._function = lru_cache(partial(RemoteFunction.create, once=once, task=task))
        self._pending: set[futures.Future[Any]] = set()
        self._lock = Lock()
        self._is_shut_down = False

    def submit(self, fn: Callable[..., T] | str, /, *args: Any, **kwargs: Any) -> futures.Future[T]:
        """Call a function on a worker.

        Args:
            fn: A function that was registered with `@worker.function`, or its name as `app.function`.
            *args: Positional arguments, which are allowed only if `fn` is the function itself.
            **kwargs: Keyword arguments.

        Returns:
            A future for the function's return value.

        Raises:
            TypeError: If `fn` is not a registered function, or the arguments cannot be passed by name.
            RuntimeError: If the executor has been shut down.
        """
        name, arguments = _bind_arguments(fn, args, kwargs)
        with self._lock:
            if self._is_shut_down:
                raise RuntimeError("cannot schedule new futures after shutdown")
            future = self._thread.call(self._function(name), arguments)
            self._pending.add(future)
        future.add_done_callback(self._pending.discard)
        return future

    # the signature of Executor.shutdown
    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:  # noqa: FBT001, FBT002
        """Stop accepting calls.

        Args:
            wait: Whether to wait until all pending calls have finished.
            cancel_futures: Whether to cancel all unfinished calls, including those that are already running.
        """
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
    """Return the function's registered name and its arguments as keywords, or raise `TypeError`."""
    if isinstance(function, str):
        if args:
            raise TypeError(
                f"pass the arguments of {function} by name, as in submit({function!r}, path=…); to use "
                "positional arguments, import the function from its worker's module and pass the function itself"
            )
        return function, kwargs
    name, registered = getattr(function, REGISTRATION_ATTRIBUTE, ("", None))
    if registered is not function:
        raise TypeError(f"{function!r} is not a worker function; register it with @worker.function, or pass its name")
    signature = inspect.signature(function)
    bound = signature.bind(*args, **kwargs).arguments
    for parameter in signature.parameters.values():
        if parameter.kind is parameter.VAR_KEYWORD:
            bound |= bound.pop(parameter.name, {})
        elif parameter.kind in (parameter.POSITIONAL_ONLY, parameter.VAR_POSITIONAL) and parameter.name in bound:
            raise TypeError(
                f"{name} takes {parameter.name} by position only, but remote calls pass all arguments by name"
            )
    return name, bound
