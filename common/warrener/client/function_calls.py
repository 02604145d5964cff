"""Calls of functions of users' own workers: each is a run of one task, and its future has the function's result.

Calls that are made at the same time share requests: one submits them (`together.py`), and one waits for the results of
all, so thousands may be under way. A call goes on over a lost connection and a restart of the gateway: its key keeps it
from being done twice.
"""

from __future__ import annotations

import asyncio
import re
import secrets
import time
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Any

from warrener.api.runs import MAX_BULK_RUNS, RunRequest, RunResult, SubmittedRun
from warrener.client import requests, responses
from warrener.client.batching import SubmissionBatcher
from warrener.client.requests import HttpRequest
from warrener.core.errors import FailureCause, GatewayUnavailableError, NotFoundError, TaskFailedError, UnavailableError
from warrener.core.json_utils import Json
from warrener.core.run_states import RunState
from warrener.workflow.builder import Workflow

Arguments = Mapping[str, Json]
"""The arguments of a call, by name."""
_MAX_POLLS = 4
"""How many requests wait for results at a time. The last of them is short: later calls wait for its end."""
_SHORT_POLL_S = 0.1
_RETRY_DELAY_S = 0.5
"""The pause before the next try while the gateway is away."""
_CLOSE_TIMEOUT_S = 5.0
"""How long a client that is closed still tries to cancel runs."""


@dataclass(frozen=True, slots=True)
class RemoteFunction:
    """A function of a user's own worker, as a workflow of one task with the parameter `args`."""

    name: str
    definition: str

    @classmethod
    def create(cls, name: str, *, once: bool = False, task: Mapping[str, Any] | None = None) -> RemoteFunction:
        """`task` holds further fields of the task, such as `retry` and `timeout`."""
        workflow = Workflow(_derive_workflow_name(name), params={"args": {"type": "object"}})
        call = {"function": name, "args": workflow.params["args"]} | ({"once": once} if once else {})
        workflow.task(name.rpartition(".")[2].strip("_") or "call", call=call, **(task or {}))
        return cls(name, requests.serialize_definition(workflow))

    def zip_arguments(self, arguments: Mapping[str, Iterable[Json]], in_flight: int) -> Iterator[Arguments]:
        """Return the arguments of each call of a `map`, until one of the iterables ends; raises TypeError."""
        if not arguments or in_flight < 1:
            raise TypeError(f"map of {self.name} needs an argument to go over, and room for a call in flight")
        for name, values in arguments.items():
            if isinstance(values, (str, bytes, Mapping)) or not isinstance(values, Iterable):
                raise TypeError(
                    f"{name} of {self.name} must be a list or another iterable with a value for each call, not a"
                    f" {type(values).__name__}; itertools.repeat(…) gives all calls the same value"
                )
        return (dict(zip(arguments, values, strict=True)) for values in zip(*arguments.values(), strict=False))

    def get_output(self, result: RunResult) -> Json:
        """Return what the function returned; raises TaskFailed with the cause and the message of its failure."""
        if result.state == RunState.SUCCEEDED:
            return result.output
        if result.state is None:
            raise NotFoundError(
                f"{self.name}: run {result.run} has left the store, and its result with it; `warrener archive list` has"
                " the runs of the past"
            )
        cancelled = result.state == RunState.CANCELLED
        cause = (
            FailureCause(result.cause)
            if result.cause in set(FailureCause)
            else FailureCause.CANCELLED
            if cancelled
            else FailureCause.ERROR
        )
        message = result.message or f"it has {'been ' * cancelled}{result.state}"
        raise TaskFailedError(cause, f"{self.name} (run {result.run}): {message}", exit_code=result.exit_code)


def _derive_workflow_name(function: str) -> str:
    """Return the name that lists of runs show for calls of a function: `images-thumbnail`."""
    return re.sub(r"[^a-z0-9]+", "-", function.lower())[:64].strip("-") or "call"


class FunctionCallManager:
    """The calls of a client on asyncio."""

    def __init__(
        self,
        send: Callable[[HttpRequest], Awaitable[Json]],
        batcher: SubmissionBatcher,
        *,
        owner: str,
        overload_timeout_s: float,
    ) -> None:
        """`patience_s`: how long a call goes on trying to be accepted while the gateway is away."""
        self._send, self._batcher, self._owner, self._overload_timeout_s = send, batcher, owner, overload_timeout_s
        self._active_calls: set[asyncio.Task[Any]] = set()
        self._result_futures: dict[str, asyncio.Future[RunResult]] = {}
        """By run; of the calls that are accepted."""
        self._unpolled: dict[str, None] = {}
        """Those of these runs that no request asks for."""
        self._poll_tasks: set[asyncio.Task[None]] = set()
        self._runs_to_cancel: list[str] = []
        self._cancel_task: asyncio.Task[None] | None = None
        self._has_connected = self._closed = False

    async def call(self, function: RemoteFunction, args: Arguments) -> Json:
        """Return what the function returns. A call that is cancelled cancels its run."""
        task = asyncio.current_task()
        assert task is not None
        self._active_calls.add(task)
        try:
            run = await self._submit(function, RunRequest(key=secrets.token_hex(10), params={"args": dict(args)}))
            return function.get_output(await self._wait_for_result(run.id))
        finally:
            self._active_calls.discard(task)

    async def map(
        self, function: RemoteFunction, argument_sets: Iterator[Arguments], in_flight: int
    ) -> AsyncIterator[Json]:
        """Yield the result of each call in order. Calls that nobody waits for any more are cancelled."""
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
        """Give up the calls that have not ended; their runs go on. Cancelled ones are told to the gateway first."""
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
        """Submit a run. Once the gateway has answered this client, a call waits while it is away."""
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

    # ── results ─────────────────────────────────────────────────────────────────────────────────────────────────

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
        """Ask for the results of these runs, and of all others that come in the same moment."""
        self._unpolled.update(dict.fromkeys(runs))
        asyncio.get_running_loop().call_soon(self._start_polls)

    def _start_polls(self) -> None:
        while self._unpolled and len(self._poll_tasks) < _MAX_POLLS:
            runs = list(islice(self._unpolled, MAX_BULK_RUNS))
            for run in runs:
                del self._unpolled[run]
            wait_s = requests.LONG_POLL_S if len(self._poll_tasks) < _MAX_POLLS - 1 else _SHORT_POLL_S
            self._poll_tasks.add(poll_task := asyncio.create_task(self._poll_results(runs, wait_s)))
            poll_task.add_done_callback(self._poll_tasks.discard)
            poll_task.add_done_callback(lambda _: self._start_polls())

    async def _poll_results(self, runs: Sequence[str], wait_s: float) -> None:
        """Wait for results of these runs, and hand them to their calls."""
        try:
            results = [
                responses.parse_view(RunResult, result)
                for result in await self._send(requests.build_poll_results(runs, wait_s))
            ]
        except UnavailableError:
            await asyncio.sleep(_RETRY_DELAY_S)
            results = []
        except Exception as error:  # noqa: BLE001 - whoever asked hears of it
            for future in self._get_pending_futures(runs).values():
                future.set_exception(error)
            return
        for result in results:
            for future in self._get_pending_futures([result.run]).values():
                future.set_result(result)
        self._unpolled.update(dict.fromkeys(self._get_pending_futures(runs)))

    def _get_pending_futures(self, runs: Iterable[str]) -> dict[str, asyncio.Future[RunResult]]:
        """Return the futures of those of these runs that somebody still waits for."""
        return {
            run: future for run in runs if (future := self._result_futures.get(run)) is not None and not future.done()
        }

    # ── calls that nobody wants any more ────────────────────────────────────────────────────────────────────────

    def _cancel(self, run: str) -> None:
        self._runs_to_cancel.append(run)
        if self._cancel_task is None or self._cancel_task.done():
            self._cancel_task = asyncio.create_task(self._send_cancellations())

    async def _send_cancellations(self) -> None:
        while self._runs_to_cancel:
            batch = self._runs_to_cancel[:MAX_BULK_RUNS]
            try:
                await self._send(requests.build_bulk_command("cancel", batch, "its future was cancelled"))
            except UnavailableError:
                await asyncio.sleep(_RETRY_DELAY_S)
            else:
                del self._runs_to_cancel[: len(batch)]


def _build_closed_error(run: str) -> GatewayUnavailableError:
    return GatewayUnavailableError(f"the client was closed; run {run} goes on, see `warrener status {run}`")


class AsyncFunctionCallApi:
    """The calls of `AsyncClient`."""

    calls: FunctionCallManager

    def call(
        self, function: str, /, *, once: bool = False, task: Mapping[str, Any] | None = None, **args: Json
    ) -> asyncio.Task[Json]:
        """Call `app.function` of a user's own worker: `await client.call("images.thumbnail", path="a.png")`.

        As `Client.call`, with a future of asyncio.
        """
        return asyncio.create_task(self.calls.call(RemoteFunction.create(function, once=once, task=task), args))

    def map(
        self,
        function: str,
        /,
        *,
        in_flight: int = requests.DEFAULT_IN_FLIGHT,
        once: bool = False,
        task: Mapping[str, Any] | None = None,
        **args: Iterable[Json],
    ) -> AsyncIterator[Json]:
        """Call a function for each value of its arguments; yield the results in this order, as `Client.map` does."""
        remote_function = RemoteFunction.create(function, once=once, task=task)
        return self.calls.map(remote_function, remote_function.zip_arguments(args, in_flight), in_flight)
