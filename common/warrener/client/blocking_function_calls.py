"""Function calls for the blocking client, which return `concurrent.futures` futures.

A thread stores its call itself. While it does, an event loop in a background thread stores the calls of the others, so
that they share requests as on `AsyncClient`. That loop also waits for all results. It is independent of any event loop
in the application, such as that of a notebook.
"""

from __future__ import annotations

import asyncio
import logging
import os
import time
from collections import deque
from collections.abc import Callable, Iterator
from concurrent import futures
from contextlib import contextmanager, suppress
from functools import partial
from itertools import islice
from queue import SimpleQueue
from threading import Lock, Thread, current_thread
from typing import Any

from warrener.client.async_client import AsyncClient
from warrener.client.remote_function import PreparedCall, RemoteFunction
from warrener.core.errors import ClientClosedError, UnavailableError
from warrener.formats.json_utils import Json

_SERIES_PAUSE_S = 0.05
"""Calls that follow each other within this time are a series. Their results are requested together, when it pauses."""
_MAX_SERIES_S = 0.5
"""They are also requested after this time, and as soon as the program waits for one."""

_Callbacks = SimpleQueue[Callable[[], object] | None]


class CallFuture(futures.Future[Any]):
    """The future of a stored call. Its `id` is for `Client.get_call`."""

    def __init__(self, call: str, on_wait: Callable[[], None], callbacks: _Callbacks) -> None:
        super().__init__()
        self.id = call
        self._on_wait = on_wait
        self._callbacks = callbacks

    def add_done_callback(self, fn: Callable[[futures.Future[Any]], object]) -> None:
        """Have a function called in the client's thread for callbacks, where it may wait for other calls."""
        super().add_done_callback(fn if self.done() else lambda _: self._callbacks.put(partial(fn, self)))

    def result(self, timeout: float | None = None) -> Any:
        self._on_wait()
        return super().result(timeout)

    def exception(self, timeout: float | None = None) -> BaseException | None:
        self._on_wait()
        return super().exception(timeout)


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
        self._storing = Lock()
        self._unwatched: list[tuple[RemoteFunction, CallFuture]] = []
        self._last_call_s = 0.0
        self._thread = Thread(target=self._loop.run_forever, name="warrener-calls", daemon=True)
        self._thread.start()
        self._callbacks = _Callbacks()
        self._callback_thread = Thread(
            target=_run_callbacks, args=[self._callbacks], name="warrener-callbacks", daemon=True
        )
        self._callback_thread.start()
        self._pid = os.getpid()

    def call(self, call: PreparedCall) -> CallFuture:
        """Store a call, and return the future of its result."""
        run = self._store_directly(call) or self._store_with_others(call)
        with self._use_loop():
            future = CallFuture(run, self._watch_soon, self._callbacks)
            self._unwatched.append((call.function, future))
            now_s = time.monotonic()
            if len(self._unwatched) == 1:
                is_series = now_s < self._last_call_s + _SERIES_PAUSE_S
                self._loop.call_soon_threadsafe(self._watch_after_series, now_s + is_series * _MAX_SERIES_S)
            self._last_call_s = now_s
        return future

    def _store_directly(self, call: PreparedCall) -> str | None:
        """Store a call without the thread, unless another is being stored, or the thread should keep trying."""
        storing = self._storing
        if not storing.acquire(blocking=False):
            return None
        try:
            return self._store(call)
        except UnavailableError:
            if not self._client.calls.has_connected:
                raise
            return None  # The call's key prevents a second run.
        finally:
            storing.release()

    def _store_with_others(self, call: PreparedCall) -> str:
        with self._use_loop():
            stored = asyncio.run_coroutine_threadsafe(self._client.calls.submit(call), self._loop)
        try:
            return stored.result().id
        finally:
            stored.cancel()

    @contextmanager
    def _use_loop(self) -> Iterator[None]:
        with self._lock:  # What is scheduled after `close` would never complete.
            if self._is_closed:
                raise ClientClosedError
            if self._pid != os.getpid():
                self._start()
            yield

    def _schedule(self, call: PreparedCall) -> futures.Future[Any]:
        with self._use_loop():
            return asyncio.run_coroutine_threadsafe(self._client.calls.call(call), self._loop)

    def _watch_soon(self) -> None:
        if self._unwatched:
            with suppress(RuntimeError):  # The loop has just been closed.
                self._loop.call_soon_threadsafe(self._watch)

    def _watch_after_series(self, deadline_s: float) -> None:
        if (delay_s := min(deadline_s, self._last_call_s + _SERIES_PAUSE_S) - time.monotonic()) <= 0:
            self._watch()
        elif self._unwatched:
            self._loop.call_later(delay_s, self._watch_after_series, deadline_s)

    def _watch(self) -> None:
        """Start waiting for the results of the new calls. This runs in the thread."""
        with self._lock:
            new, self._unwatched = self._unwatched, []
        for function, future in new:
            task = self._client.calls.watch(function, future.id)
            task.add_done_callback(partial(_take_outcome, future))
            futures.Future.add_done_callback(future, partial(self._pass_cancellation, task))

    def _pass_cancellation(self, task: asyncio.Task[Any], future: futures.Future[Any]) -> None:
        if future.cancelled():
            with suppress(RuntimeError):
                self._loop.call_soon_threadsafe(task.cancel)

    async def _close(self) -> None:
        self._watch()
        await asyncio.sleep(0)  # The calls of cancelled futures are cancelled first.
        await self._client.close()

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
        asyncio.run_coroutine_threadsafe(self._close(), self._loop).result()
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()
        self._callbacks.put(None)
        if current_thread() is not self._callback_thread:
            self._callback_thread.join()


def _run_callbacks(callbacks: _Callbacks) -> None:
    for callback in iter(callbacks.get, None):
        try:
            callback()
        except BaseException:
            logging.getLogger("warrener").exception("the callback of a call's future has failed")


def _take_outcome(future: futures.Future[Any], task: asyncio.Task[Any]) -> None:
    if task.cancelled():
        future.cancel()
    error = None if task.cancelled() else task.exception()
    if future.set_running_or_notify_cancel():
        if error is None:
            future.set_result(task.result())
        else:
            future.set_exception(error)
