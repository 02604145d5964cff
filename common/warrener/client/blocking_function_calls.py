"""Function calls for the blocking client, which return `concurrent.futures` futures.

An event loop in a background thread makes the calls of all threads, so they share requests in the same way as on
`AsyncClient`. This loop is independent of any event loop in the application, such as that of a notebook.
"""

from __future__ import annotations

import asyncio
import os
from collections import deque
from collections.abc import Callable, Iterator
from concurrent import futures
from itertools import islice
from threading import Lock, Thread

from warrener.client.async_client import AsyncClient
from warrener.client.function_calls import Arguments, RemoteFunction
from warrener.core.errors import ClientClosedError
from warrener.core.json_utils import Json


class FunctionCallThread:
    """The background thread that makes the function calls of a `Client`.

    A forked process inherits this object but not the thread, so it starts its own thread for its first call.
    """

    def __init__(self, create_client: Callable[[], AsyncClient]) -> None:
        self._create_client = create_client
        self._lock = Lock()
        self._is_closed = False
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
