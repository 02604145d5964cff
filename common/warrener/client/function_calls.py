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

from warrener.api.runs import MANY_RUNS, RunAsked, RunResult, SubmittedRun
from warrener.client import requests, responses
from warrener.client.batching import Together
from warrener.client.requests import Ask
from warrener.core.errors import Cause, GatewayUnavailable, NotFound, TaskFailed, Unavailable
from warrener.core.json_utils import Json
from warrener.core.run_states import RunState
from warrener.workflow.builder import Workflow

Arguments = Mapping[str, Json]
"""The arguments of a call, by name."""
_MOST_LOOKS = 4
"""How many requests wait for results at a time. The last of them is short: later calls wait for its end."""
_SHORT_LOOK_S = 0.1
_AWAY_S = 0.5
"""The pause before the next try while the gateway is away."""
_CLOSING_S = 5.0
"""How long a client that is closed still tries to cancel runs."""


@dataclass(frozen=True, slots=True)
class Function:
    """A function of a user's own worker, as a workflow of one task with the parameter `args`."""

    name: str
    definition: str

    @classmethod
    def of(cls, name: str, *, once: bool = False, task: Mapping[str, Any] | None = None) -> Function:
        """`task` holds further fields of the task, such as `retry` and `timeout`."""
        workflow = Workflow(_workflow_name(name), params={"args": {"type": "object"}})
        call = {"function": name, "args": workflow.params["args"]} | ({"once": once} if once else {})
        workflow.task(name.rpartition(".")[2].strip("_") or "call", call=call, **(task or {}))
        return cls(name, requests.definition_text(workflow))

    def each(self, arguments: Mapping[str, Iterable[Json]], in_flight: int) -> Iterator[Arguments]:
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

    def output(self, result: RunResult) -> Json:
        """Return what the function returned; raises TaskFailed with the cause and the message of its failure."""
        if result.state == RunState.SUCCEEDED:
            return result.output
        if result.state is None:
            raise NotFound(
                f"{self.name}: run {result.run} has left the store, and its result with it; `warrener archive list` has"
                " the runs of the past"
            )
        cancelled = result.state == RunState.CANCELLED
        cause = Cause(result.cause) if result.cause in set(Cause) else Cause.CANCELLED if cancelled else Cause.ERROR
        says = result.message or f"it has {'been ' * cancelled}{result.state}"
        raise TaskFailed(cause, f"{self.name} (run {result.run}): {says}", exit_code=result.exit_code)


def _workflow_name(function: str) -> str:
    """Return the name that lists of runs show for calls of a function: `images-thumbnail`."""
    return re.sub(r"[^a-z0-9]+", "-", function.lower())[:64].strip("-") or "call"


class Calls:
    """The calls of a client on asyncio."""

    def __init__(
        self, ask: Callable[[Ask], Awaitable[Json]], together: Together, *, owner: str, patience_s: float
    ) -> None:
        """`patience_s`: how long a call goes on trying to be accepted while the gateway is away."""
        self._ask, self._together, self._owner, self._patience_s = ask, together, owner, patience_s
        self._open: set[asyncio.Task[Any]] = set()
        self._ends: dict[str, asyncio.Future[RunResult]] = {}
        """By run; of the calls that are accepted."""
        self._unasked: dict[str, None] = {}
        """Those of these runs that no request asks for."""
        self._looks: set[asyncio.Task[None]] = set()
        self._unwanted: list[str] = []
        self._cancelling: asyncio.Task[None] | None = None
        self._met = self._closed = False

    async def call(self, function: Function, args: Arguments) -> Json:
        """Return what the function returns. A call that is cancelled cancels its run."""
        task = asyncio.current_task()
        assert task is not None
        self._open.add(task)
        try:
            run = await self._accepted(function, RunAsked(key=secrets.token_hex(10), params={"args": dict(args)}))
            return function.output(await self._end(run.id))
        finally:
            self._open.discard(task)

    async def map(self, function: Function, each: Iterator[Arguments], in_flight: int) -> AsyncIterator[Json]:
        """Yield the result of each call in order. Calls that nobody waits for any more are cancelled."""
        begun: deque[asyncio.Task[Json]] = deque()
        try:
            while True:
                some = islice(each, in_flight - len(begun))
                begun.extend(asyncio.create_task(self.call(function, args)) for args in some)
                if not begun:
                    return
                yield await begun[0]
                begun.popleft()
        finally:
            for task in begun:
                task.cancel()

    async def close(self) -> None:
        """Give up the calls that have not ended; their runs go on. Cancelled ones are told to the gateway first."""
        self._closed = True
        await self._together.close()
        for run, end in self._ends.items():
            if not end.done():
                end.set_exception(_closed(run))
        if self._open:
            await asyncio.wait(self._open)
        if self._cancelling is not None:
            await asyncio.wait([self._cancelling], timeout=_CLOSING_S)
            self._cancelling.cancel()
        for look in self._looks:
            look.cancel()
        await asyncio.gather(*self._looks, return_exceptions=True)

    async def _accepted(self, function: Function, one: RunAsked) -> SubmittedRun:
        """Submit a run. Once the gateway has answered this client, a call waits while it is away."""
        until_s = time.monotonic() + self._patience_s
        while True:
            try:
                run = await self._together.submit(function.definition, self._owner, one, unwanted=self._cancel)
            except Unavailable:
                if self._met:
                    await asyncio.sleep(_AWAY_S)
                if not self._met or self._closed or time.monotonic() > until_s:
                    raise
            else:
                self._met = True
                return run

    # ── results ─────────────────────────────────────────────────────────────────────────────────────────────────

    async def _end(self, run: str) -> RunResult:
        if self._closed:
            raise _closed(run)
        end: asyncio.Future[RunResult] = asyncio.get_running_loop().create_future()
        self._ends[run] = end
        self._look_for([run])
        try:
            return await end
        except asyncio.CancelledError:
            self._cancel(run)
            raise
        finally:
            del self._ends[run]
            self._unasked.pop(run, None)

    def _look_for(self, runs: Collection[str]) -> None:
        """Ask for the results of these runs, and of all others that come in the same moment."""
        self._unasked.update(dict.fromkeys(runs))
        asyncio.get_running_loop().call_soon(self._look)

    def _look(self) -> None:
        while self._unasked and len(self._looks) < _MOST_LOOKS:
            runs = list(islice(self._unasked, MANY_RUNS))
            for run in runs:
                del self._unasked[run]
            wait_s = requests.LONG_POLL_S if len(self._looks) < _MOST_LOOKS - 1 else _SHORT_LOOK_S
            self._looks.add(look := asyncio.create_task(self._results(runs, wait_s)))
            look.add_done_callback(self._looks.discard)
            look.add_done_callback(lambda _: self._look())

    async def _results(self, runs: Sequence[str], wait_s: float) -> None:
        """Wait for results of these runs, and hand them to their calls."""
        try:
            told = [responses.read(RunResult, one) for one in await self._ask(requests.results(runs, wait_s))]
        except Unavailable:
            await asyncio.sleep(_AWAY_S)
            told = []
        except Exception as error:  # noqa: BLE001 - whoever asked hears of it
            for end in self._waited(runs).values():
                end.set_exception(error)
            return
        for one in told:
            for end in self._waited([one.run]).values():
                end.set_result(one)
        self._unasked.update(dict.fromkeys(self._waited(runs)))

    def _waited(self, runs: Iterable[str]) -> dict[str, asyncio.Future[RunResult]]:
        """Return the futures of those of these runs that somebody still waits for."""
        return {run: end for run in runs if (end := self._ends.get(run)) is not None and not end.done()}

    # ── calls that nobody wants any more ────────────────────────────────────────────────────────────────────────

    def _cancel(self, run: str) -> None:
        self._unwanted.append(run)
        if self._cancelling is None or self._cancelling.done():
            self._cancelling = asyncio.create_task(self._cancel_unwanted())

    async def _cancel_unwanted(self) -> None:
        while self._unwanted:
            some = self._unwanted[:MANY_RUNS]
            try:
                await self._ask(requests.intend("cancel", some, "its future was cancelled"))
            except Unavailable:
                await asyncio.sleep(_AWAY_S)
            else:
                del self._unwanted[: len(some)]


def _closed(run: str) -> GatewayUnavailable:
    return GatewayUnavailable(f"the client was closed; run {run} goes on, see `warrener status {run}`")


class AsyncCalling:
    """The calls of `AsyncClient`."""

    calls: Calls

    def call(
        self, function: str, /, *, once: bool = False, task: Mapping[str, Any] | None = None, **args: Json
    ) -> asyncio.Task[Json]:
        """Call `app.function` of a user's own worker: `await client.call("images.thumbnail", path="a.png")`.

        As `Client.call`, with a future of asyncio.
        """
        return asyncio.create_task(self.calls.call(Function.of(function, once=once, task=task), args))

    def map(
        self,
        function: str,
        /,
        *,
        in_flight: int = requests.IN_FLIGHT,
        once: bool = False,
        task: Mapping[str, Any] | None = None,
        **args: Iterable[Json],
    ) -> AsyncIterator[Json]:
        """Call a function for each value of its arguments; yield the results in this order, as `Client.map` does."""
        called = Function.of(function, once=once, task=task)
        return self.calls.map(called, called.each(args, in_flight), in_flight)
