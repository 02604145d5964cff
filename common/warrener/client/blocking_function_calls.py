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
from threading import Lock, Thread, current_thread
from typing import Any

from warrener.client.async_client import AsyncClient
from warrener.client.remote_function import PreparedCall
from warrener.core.errors import ClientClosedError
from warrener.core.json_utils import Json


class CallFuture(futures.Future[Any]):
    """The future of a stored call. Its `id` is for `Client.get_call`."""

    def __init__(self, call: str, source: futures.Future[Any]) -> None:
        super().__init__()
        self.id = call
        self.add_done_callback(lambda _: source.cancel())
        source.add_done_callback(self._take_outcome)

    def _take_outcome(self, source: futures.Future[Any]) -> None:
        if source.cancelled():
            self.cancel()
        if self.set_running_or_notify_cancel():
            if (error := source.exception()) is None:
                self.set_result(source.result())
            else:
                self.set_exception(error)


class FunctionCallThread:
    """The background thread that makes the function calls of a `Client`.

    A forked process inherits this object but not the thread, so it starts its own thread for its first call.

    Args:
        create_client: Creates the thread's client.
        store: Stores a call without the thread, and returns its ID.
    """

    def __init__(self, create_client: Callable[[], AsyncClient], store: Callable[[PreparedCall], str]) -> None:
        self._create_client = create_client
        self._store = store
        self._lock = Lock()
        self._is_closed = False
        self._start()

    def _start(self) -> None:
        self._client = self._create_client()
        self._loop = asyncio.new_event_loop()
        self._thread = Thread(target=self._loop.run_forever, name="warrener-calls", daemon=True)
        self._thread.start()
        self._pid = os.getpid()

    def call(self, call: PreparedCall) -> CallFuture:
        """Store a call, and return the future of its result."""
        if current_thread() is self._thread:  # A future's callback cannot wait for this thread.
            return CallFuture(self._store(call), self._schedule(call))  # The call's key prevents a second run.
        stored = futures.Future[str]()
        result = self._schedule(call, stored.set_result)
        try:
            futures.wait([stored, result], return_when=futures.FIRST_COMPLETED)
            if not stored.done():
                result.result()  # This raises the error of the submission.
        except BaseException:
            result.cancel()
            raise
        return CallFuture(stored.result(), result)

    def _schedule(self, call: PreparedCall, on_stored: Callable[[str], object] = id) -> futures.Future[Any]:
        with self._lock:  # A call scheduled after `close` would never complete.
            if self._is_closed:
                raise ClientClosedError
            if self._pid != os.getpid():
                self._start()
            return asyncio.run_coroutine_threadsafe(self._client.calls.call(call, on_stored), self._loop)

    def map(self, calls: Iterator[PreparedCall], in_flight: int) -> Iterator[Json]:
        """Yield the result of each call in order. Pending calls are cancelled if the iteration stops early."""
        pending: deque[futures.Future[Json]] = deque()
        try:
            while True:
                pending.extend(self._schedule(call) for call in islice(calls, in_flight - len(pending)))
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
