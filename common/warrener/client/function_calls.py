"""Calls functions on users' own workers. Each call is a run with one task, and its future holds the result.

Concurrent calls share requests, so thousands can be in flight. They are submitted in batches (see
`submission_batcher.py`), and one long poll waits for the results of many calls. A call survives a lost connection or a
restart of the gateway, and its idempotency key prevents a duplicate run.
"""

from __future__ import annotations

import asyncio
import json
import secrets
import time
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import timedelta
from itertools import islice
from typing import Any

from warrener.api.runs import MAX_BULK_RUNS, RunRequest, RunResult, SubmittedRun
from warrener.client import requests, responses
from warrener.client.requests import HttpRequest
from warrener.client.submission_batcher import RunSubmissionBatcher
from warrener.core.errors import FailureCause, GatewayUnavailableError, NotFoundError, TaskFailedError, UnavailableError
from warrener.core.ids import sanitize_name
from warrener.core.json_utils import Json
from warrener.core.run_states import RunState
from warrener.sdk.decorators import TaskFunction
from warrener.sdk.encoding import VALUES_DIR
from warrener.sdk.serialization import UNLIMITED, Decoder, Encoder
from warrener.sdk.storage import ConstantStore, ValueStore
from warrener.sdk.task_fields import FieldBuilder

WorkerFunction = str | TaskFunction[..., Any]
"""A task that has the option `worker`, or its name as `app.function`."""
Arguments = Mapping[str, Any]
"""The keyword arguments of a call."""
_NO_VALUES = ValueStore(VALUES_DIR)
_MAX_POLLS = 4
"""The maximum number of concurrent requests that poll for results.

The request that reaches this limit uses a short timeout, because newer calls cannot be polled until one ends.
"""
_SHORT_POLL_S = 0.1
_RETRY_DELAY_S = 0.5
"""The delay between retries while the gateway is unavailable."""
_CLOSE_TIMEOUT_S = 5.0
"""How long a closing client keeps trying to cancel the runs of cancelled calls."""


@dataclass(frozen=True, slots=True)
class RemoteFunction:
    """A function on a user's own worker, wrapped in a single-task workflow with the parameter `args`."""

    name: str
    definition: str
    is_encoded: bool = False
    """Whether it takes and returns Python values, and not only JSON."""

    @classmethod
    def create(
        cls, function: WorkerFunction, *, once: bool = False, task: Mapping[str, Any] | None = None
    ) -> RemoteFunction:
        """Build the workflow for a function. `task` holds additional task fields, such as `retries` and `timeout`."""
        if isinstance(function, str):
            fields: dict[str, Any] = {"call": {"function": function}}
        elif getattr(function, "settings", {}).get("worker"):
            fields = FieldBuilder(function.settings, {}, id).build_call_fields(function.__name__)
        else:
            raise TypeError(f"{function!r} has no worker; use @task(worker=…), or call it with warrener.Executor")
        name = fields["call"]["function"]
        call = fields["call"] | {"args": "{{ params.args }}"}
        call |= {"once": True} if once else {}
        text = json.dumps(
            {key: value for key, value in (task or {}).items() if value is not None}, default=timedelta.total_seconds
        )
        tasks = {name.rpartition(".")[2].strip("_") or "call": {**fields, "call": call, **json.loads(text)}}
        workflow = {"workflow": sanitize_name(name, "call"), "params": {"args": {"type": "object"}}, "tasks": tasks}
        return cls(name, requests.serialize_definition(workflow), is_encoded="is_encoded" in call)

    def encode_arguments(self, args: Arguments) -> dict[str, Json]:
        """Return the arguments of a call as JSON, or raise `SerializationError`."""
        if not self.is_encoded:
            return dict(args)
        encoder = Encoder(ConstantStore())
        return {name: encoder.encode(value, UNLIMITED, name=f"the argument {name}") for name, value in args.items()}

    def zip_arguments(self, arguments: Mapping[str, Iterable[Json]], in_flight: int) -> Iterator[Arguments]:
        """Return an iterator over the arguments of each call in a `map`. It stops with the shortest iterable.

        Raises:
            TypeError: If there are no arguments, an argument is not an iterable of values, or `in_flight` is below 1.
        """
        if not arguments or in_flight < 1:
            raise TypeError(
                f"map of {self.name} needs at least one iterable argument, and in_flight must be at least 1"
            )
        for name, values in arguments.items():
            if isinstance(values, (str, bytes, Mapping)) or not isinstance(values, Iterable):
                raise TypeError(
                    f"{name} of {self.name} must be a list or another iterable with a value for each call, not a"
                    f" {type(values).__name__}; itertools.repeat(…) gives all calls the same value"
                )
        return (dict(zip(arguments, values, strict=True)) for values in zip(*arguments.values(), strict=False))

    def get_output(self, result: RunResult) -> Json:
        """Return the function's return value from the result of its run.

        Raises:
            TaskFailedError: If the run failed or was cancelled. The error carries the cause and the message.
            NotFoundError: If the run is no longer in the database.
            GatewayUnavailableError: If the gateway cannot return the stored output.
        """
        if result.state == RunState.SUCCEEDED:
            if result.outputs is None:
                raise GatewayUnavailableError(
                    f"{self.name}: run {result.run} has succeeded, but the gateway cannot return its output, "
                    "which is corrupt or too large"
                )
            return next(iter(result.outputs.values()), None)  # A skipped call has no output.
        if result.state is None:
            raise NotFoundError(
                f"{self.name}: run {result.run} and its result are no longer in the database; "
                "raise WARRENER_RUN_RETENTION to keep results for longer"
            )
        cancelled = result.state == RunState.CANCELLED
        cause = FailureCause.CANCELLED if cancelled else FailureCause.ERROR
        if result.cause in set(FailureCause):
            cause = FailureCause(result.cause)
        message = result.message or f"the run {'was ' * cancelled}{result.state}"
        raise TaskFailedError(cause, f"{self.name} (run {result.run}): {message}", exit_code=result.exit_code)


class FunctionCallManager:
    """Submits the function calls of an `AsyncClient`, and polls for their results."""

    def __init__(
        self,
        send: Callable[[HttpRequest], Awaitable[Json]],
        batcher: RunSubmissionBatcher,
        *,
        owner: str | None,
        overload_timeout_s: float,
        is_local: Callable[[], bool] = lambda: False,
    ) -> None:
        """Create the manager. A call retries its submission for `overload_timeout_s` while the gateway is down.

        `is_local` returns whether the server is the user's own, whose pickles may be loaded.
        """
        self._is_local = is_local
        self._send = send
        self._batcher = batcher
        self._owner = owner
        self._overload_timeout_s = overload_timeout_s
        self._active_calls: set[asyncio.Task[Any]] = set()
        self._result_futures: dict[str, asyncio.Future[RunResult]] = {}
        """The future of each accepted call, by run ID."""
        self._unpolled: dict[str, None] = {}
        """The runs of accepted calls that no poll currently covers."""
        self._poll_tasks: set[asyncio.Task[None]] = set()
        self._runs_to_cancel: list[str] = []
        self._cancel_task: asyncio.Task[None] | None = None
        self._has_connected = self._closed = False

    async def call(self, function: RemoteFunction, args: Arguments) -> Json:
        """Call a function and return its result. Cancelling this coroutine cancels the run."""
        task = asyncio.current_task()
        assert task is not None
        self._active_calls.add(task)
        try:
            params = {"args": function.encode_arguments(args)}
            run = await self._submit(function, RunRequest(key=secrets.token_hex(10), params=params))
            output = function.get_output(await self._wait_for_result(run.id))
            if not function.is_encoded:
                return output
            return Decoder(_NO_VALUES, may_import=False, trusts_all=self._is_local()).decode(output)
        finally:
            self._active_calls.discard(task)

    async def map(
        self, function: RemoteFunction, argument_sets: Iterator[Arguments], in_flight: int
    ) -> AsyncIterator[Json]:
        """Yield the result of each call in order. Pending calls are cancelled if the iteration stops early."""
        pending: deque[asyncio.Task[Json]] = deque()
        try:
            while True:
                batch = islice(argument_sets, in_flight - len(pending))
                pending.extend(asyncio.create_task(self.call(function, args)) for args in batch)
                if not pending:
                    return
                yield await pending[0]
                pending.popleft()
        finally:
            for task in pending:
                task.cancel()

    async def close(self) -> None:
        """Stop waiting for unfinished calls, whose runs continue. Pending cancellations are sent to the gateway."""
        self._closed = True
        await self._batcher.close()
        for run, future in self._result_futures.items():
            if not future.done():
                future.set_exception(_build_closed_error(run))
        if self._active_calls:
            await asyncio.wait(self._active_calls)
        if self._cancel_task is not None:
            await asyncio.wait([self._cancel_task], timeout=_CLOSE_TIMEOUT_S)
            self._cancel_task.cancel()
        for poll_task in self._poll_tasks:
            poll_task.cancel()
        await asyncio.gather(*self._poll_tasks, return_exceptions=True)

    async def _submit(self, function: RemoteFunction, request: RunRequest) -> SubmittedRun:
        """Submit a run. If the gateway has responded to this client before, retry while it is unavailable."""
        deadline_s = time.monotonic() + self._overload_timeout_s
        while True:
            try:
                run = await self._batcher.submit(function.definition, self._owner, request, on_abandoned=self._cancel)
            except UnavailableError:
                if self._has_connected:
                    await asyncio.sleep(_RETRY_DELAY_S)
                if not self._has_connected or self._closed or time.monotonic() > deadline_s:
                    raise
            else:
                self._has_connected = True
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
        self._unpolled.update(dict.fromkeys(runs))
        asyncio.get_running_loop().call_soon(self._start_polls)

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


def _build_closed_error(run: str) -> GatewayUnavailableError:
    return GatewayUnavailableError(f"the client was closed, but run {run} continues; see `warrener status {run}`")
