"""Calls functions on users' own workers. Each call is a run with one task, and its future holds the result.

Concurrent calls share requests, so thousands can be in flight. They are submitted in batches (see
`submission_batcher.py`), and one long poll waits for the results of many calls. A call survives a lost connection or a
restart of the gateway, and its idempotency key prevents a duplicate run.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections import deque
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Collection,
    Coroutine,
    Generator,
    Iterable,
    Iterator,
    Sequence,
)
from contextlib import suppress
from itertools import islice
from typing import Any

from warrener.api.runs import MAX_BULK_RUNS, RunResult, SubmittedRun
from warrener.client import requests, responses
from warrener.client.endpoints.calls import CallApi, read_call_value, warn_of_lowered_priority
from warrener.client.remote_function import PreparedCall, RemoteFunction
from warrener.client.requests import HttpRequest
from warrener.client.submission_batcher import RunSubmissionBatcher
from warrener.core.errors import ClientClosedError, UnavailableError, WarrenerError
from warrener.formats.json_utils import Json

_MAX_POLLS = 4
"""The maximum number of concurrent requests that poll for results.

The request that reaches this limit uses a short timeout, because newer calls cannot be polled until one ends.
"""
_SHORT_POLL_S = 0.1
_RETRY_DELAY_S = 0.5
"""The delay between retries while the gateway is unavailable."""
_CLOSE_TIMEOUT_S = 5.0
"""How long a closing client keeps trying to cancel the runs of cancelled calls."""


class _CallTask(asyncio.Task[Any]):
    """The task of a call, which reports when the program has asked for its outcome."""

    def __init__(self, call: Coroutine[Any, Any, Any], on_seen: Callable[[_CallTask], object]) -> None:
        super().__init__(call)
        self._on_seen = on_seen

    def __await__(self) -> Generator[Any, None, Any]:
        try:
            return (yield from super().__await__())
        finally:
            self._note_seen()

    def result(self) -> Any:
        self._note_seen()
        return super().result()

    def exception(self) -> BaseException | None:
        self._note_seen()
        return super().exception()

    def _note_seen(self) -> None:
        if self.done():
            self._on_seen(self)


class FunctionCallManager:
    """Submits the function calls of an `AsyncClient`, and polls for their results."""

    def __init__(
        self,
        client: CallApi[Any, Any],
        send: Callable[[HttpRequest], Awaitable[Json]],
        batcher: RunSubmissionBatcher,
        *,
        owner: str | None,
        overload_timeout_s: float,
    ) -> None:
        """Create the manager. A call retries its submission for `overload_timeout_s` while the gateway is down."""
        self._client = client
        self._has_warned = False
        self._send = send
        self._batcher = batcher
        self._owner = owner
        self._overload_timeout_s = overload_timeout_s
        self._active_calls: set[asyncio.Task[Any]] = set()
        self._unstored: dict[asyncio.Task[Any], asyncio.Future[None]] = {}
        """The calls of `start` that are not stored, each with a future for the end of its submission.

        One whose submission has failed stays until the program has seen the error.
        """
        self._result_futures: dict[str, asyncio.Future[RunResult]] = {}
        """The future of each accepted call, by run ID."""
        self._unpolled: dict[str, None] = {}
        """The runs of accepted calls that no poll currently covers."""
        self._poll_tasks: set[asyncio.Task[None]] = set()
        self._runs_to_cancel: list[str] = []
        self._cancel_task: asyncio.Task[None] | None = None
        self.has_connected = False
        """Whether the gateway has responded before, so that it is worth waiting for."""
        self._closed = False

    def start(self, call: PreparedCall) -> asyncio.Task[Any]:
        """Return a task for `call`. From now on, `close` either stores the call or raises its error."""

        def forget(task: asyncio.Task[Any]) -> None:
            self._unstored.pop(task, None)

        def end_submission(run: str | None) -> None:
            if run is not None or task.cancelled():
                forget(task)
            if not ended.done():
                ended.set_result(None)

        if self._closed:
            raise ClientClosedError
        ended = asyncio.get_running_loop().create_future()
        task = _CallTask(self.call(call, end_submission), forget)
        task.add_done_callback(lambda _: end_submission(None))
        self._unstored[task] = ended
        return task

    async def call(self, call: PreparedCall, on_stored: Callable[[str], object] = id) -> Any:
        """Call a function and return its result. `on_stored` gets the ID of the run, which a cancellation cancels."""
        task = asyncio.current_task()
        assert task is not None
        self._active_calls.add(task)
        try:
            run = await self.submit(call)
            on_stored(run.id)
            return await self._read_value(call.function, run.id)
        finally:
            self._active_calls.discard(task)

    def watch(self, function: RemoteFunction, run: str) -> asyncio.Task[Any]:
        """Return a task for the result of a call that has been stored without this manager."""
        self.has_connected = True
        task = asyncio.create_task(self._read_value(function, run))
        self._active_calls.add(task)
        task.add_done_callback(self._active_calls.discard)
        return task

    async def _read_value(self, function: RemoteFunction, run: str) -> Any:
        return await read_call_value(self._client, function, await self._wait_for_result(run))

    async def map(self, calls: Iterator[PreparedCall], in_flight: int) -> AsyncIterator[Json]:
        """Yield the result of each call in order. Pending calls are cancelled if the iteration stops early."""
        pending: deque[asyncio.Task[Json]] = deque()
        try:
            while True:
                pending.extend(asyncio.create_task(self.call(call)) for call in islice(calls, in_flight - len(pending)))
                if not pending:
                    return
                yield await pending[0]
                pending.popleft()
        finally:
            for task in pending:
                task.cancel()

    async def close(self) -> None:
        """Store the calls that have been started, and stop waiting for their results. Their runs continue.

        Pending cancellations are sent to the gateway.

        Raises:
            WarrenerError: That of a call that could not be stored, unless the program has seen it.
        """
        while submissions := [ended for ended in self._unstored.values() if not ended.done()]:
            await asyncio.wait(submissions)
        self._closed = True
        await self._batcher.close()
        for run, future in self._result_futures.items():
            if not future.done():
                future.set_exception(_build_closed_error(run))
        if self._active_calls:
            await asyncio.gather(*self._active_calls, return_exceptions=True)
        if self._cancel_task is not None:
            await asyncio.wait([self._cancel_task], timeout=_CLOSE_TIMEOUT_S)
            self._cancel_task.cancel()
        for poll_task in self._poll_tasks:
            poll_task.cancel()
        await asyncio.gather(*self._poll_tasks, return_exceptions=True)
        if errors := [error for task in [*self._unstored] if (error := task.exception())]:
            errors[0].add_note(f"Calls that were not stored when the client was closed: {len(errors):,}")
            raise errors[0]

    async def submit(self, call: PreparedCall) -> SubmittedRun:
        """Submit a run. If the gateway has responded to this client before, retry while it is unavailable."""
        deadline_s = time.monotonic() + self._overload_timeout_s
        while True:
            try:
                definition = call.function.definition
                if call.upload is not None or call.state_key:
                    definition = await self._client._prepare_call(call)  # noqa: SLF001 - a part of the client
                run = await self._batcher.submit_text(definition, self._owner, call.run, self._cancel)
            except UnavailableError:
                if self.has_connected:
                    await asyncio.sleep(_RETRY_DELAY_S)
                if not self.has_connected or self._closed or time.monotonic() > deadline_s:
                    raise
            else:
                self.has_connected = True
                warn_of_lowered_priority(run)
                return run

    # Results

    async def _wait_for_result(self, run: str) -> RunResult:
        if self._closed:
            raise _build_closed_error(run)
        future: asyncio.Future[RunResult] = asyncio.get_running_loop().create_future()
        self._result_futures[run] = future
        self._schedule_poll([run])
        try:
            return await future
        except asyncio.CancelledError:
            self._cancel(run)
            raise
        finally:
            del self._result_futures[run]
            self._unpolled.pop(run, None)

    def _schedule_poll(self, runs: Collection[str]) -> None:
        """Schedule a poll for these runs, together with all others added in the same event loop iteration."""
        if not self._unpolled:
            asyncio.get_running_loop().call_soon(self._start_polls)
        self._unpolled.update(dict.fromkeys(runs))

    def _start_polls(self) -> None:
        while self._unpolled and len(self._poll_tasks) < _MAX_POLLS:
            runs = list(islice(self._unpolled, MAX_BULK_RUNS))
            for run in runs:
                del self._unpolled[run]
            wait_s = requests.LONG_POLL_S if len(self._poll_tasks) < _MAX_POLLS - 1 else _SHORT_POLL_S
            poll_task = asyncio.create_task(self._poll_results(runs, wait_s))
            self._poll_tasks.add(poll_task)
            poll_task.add_done_callback(self._poll_tasks.discard)
            poll_task.add_done_callback(lambda _: self._start_polls())

    async def _poll_results(self, runs: Sequence[str], wait_s: float) -> None:
        """Poll once for the results of these runs, and resolve the futures of those that have finished."""
        try:
            request = requests.build_results_request(runs, wait_s)
            results = responses.parse_view(list[RunResult], await self._send(request))
            if not results and wait_s == requests.LONG_POLL_S:
                await self._warn_if_stuck(runs[0])
        except UnavailableError:
            await asyncio.sleep(_RETRY_DELAY_S)
            results = []
        except Exception as error:  # noqa: BLE001 - the exception is passed on to the callers
            for future in self._get_pending_futures(runs).values():
                future.set_exception(error)
            return
        for result in results:
            for future in self._get_pending_futures([result.run]).values():
                future.set_result(result)
        self._unpolled.update(dict.fromkeys(self._get_pending_futures(runs)))

    async def _warn_if_stuck(self, run: str) -> None:
        """Say once why the program waits, if no worker can take a call. Its future would never tell."""
        if not self._has_warned and self._get_pending_futures([run]):
            with suppress(WarrenerError):
                if (reason := (await self._client.explain_run(run)).wait_reason) is not None and reason.is_stuck:
                    self._has_warned = True
                    logging.getLogger("warrener").warning("call %s has not started. %s", run, reason.explanation)

    def _get_pending_futures(self, runs: Iterable[str]) -> dict[str, asyncio.Future[RunResult]]:
        """Return the futures of those runs that a caller is still waiting for."""
        return {
            run: future for run in runs if (future := self._result_futures.get(run)) is not None and not future.done()
        }

    # Cancelled calls

    def _cancel(self, run: str) -> None:
        self._runs_to_cancel.append(run)
        if self._cancel_task is None or self._cancel_task.done():
            self._cancel_task = asyncio.create_task(self._send_cancellations())

    async def _send_cancellations(self) -> None:
        while self._runs_to_cancel:
            batch = self._runs_to_cancel[:MAX_BULK_RUNS]
            try:
                body = {"runs": batch, "reason": "its future was cancelled"}
                await self._send(HttpRequest("POST", "/runs/cancel", body=body))
            except UnavailableError:
                await asyncio.sleep(_RETRY_DELAY_S)
            else:
                del self._runs_to_cancel[: len(batch)]


def _build_closed_error(run: str) -> ClientClosedError:
    return ClientClosedError(f"the client was closed, but run {run} continues; see `warrener status {run}`")
