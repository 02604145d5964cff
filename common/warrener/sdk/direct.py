"""Makes the calls of a workflow at once and in this process: outside a run, and with `--in-process`."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import suppress
from contextvars import ContextVar, copy_context
from typing import Any, TypeVar

from warrener.sdk.futures import ACTIVE_RUNNER, CurrentRun, Future, Request, load_launcher, replace_futures

R = TypeVar("R")

_IS_ASYNC: ContextVar[bool | None] = ContextVar("warrener_is_async", default=None)
"""Whether the workflow function that is executing is async. It is None outside a workflow, and in a task."""


class _FinishedFuture(Future[Any]):
    def __init__(self, value: Any, error: Exception | None) -> None:
        self._value = value
        self.error = error
        self.is_retrieved = False

    def result(self, timeout: object = None) -> Any:  # noqa: ARG002
        if (error := self.exception()) is not None:
            raise error
        return self._value

    def exception(self, timeout: object = None) -> BaseException | None:  # noqa: ARG002
        self.is_retrieved = True
        return self.error

    def done(self) -> bool:
        return True

    def __await__(self) -> Generator[Any, None, Any]:
        yield from ()
        return self.result()

    def cancel(self) -> bool:
        self.is_retrieved = True
        return False


class DirectRunner:
    """A `Runner` without retries, caching, environments or durability. The workflow starts without a state."""

    def __init__(self) -> None:
        self._state = dict[str, Any]()
        self._futures = list[_FinishedFuture]()

    def call(self, request: Request) -> Any:
        options = replace_futures(request.options, _get_result)
        args, kwargs = replace_futures((request.args, request.kwargs), _get_result)
        if request.kind in ("shell", "wait"):  # These need more of Warrener than the host of a job may have.
            return load_launcher("direct_call")(request._replace(options=options, kwargs=kwargs))
        context = copy_context()
        first = len(self._futures)
        context.run(ACTIVE_RUNNER.set, self if request.kind == "workflow" else None)
        context.run(_IS_ASYNC.set, request.subject.is_async if request.kind == "workflow" else None)
        result = context.run(request.subject.function, *args, **kwargs)
        if inspect.iscoroutine(result):
            import asyncio
            from concurrent.futures import ThreadPoolExecutor

            with ThreadPoolExecutor(1) as pool:  # A notebook has an event loop in this thread.
                result = pool.submit(context.run, asyncio.run, result).result()
        return self._finish_workflow(result, first) if request.kind == "workflow" else result

    def _finish_workflow(self, result: Any, first: int) -> Any:
        """Return the result of a workflow, unless one of the futures from the index `first` has failed unnoticed."""
        result = replace_futures(result, _get_result)
        self.gather([future for future in self._futures[first:] if not future.is_retrieved])
        return result

    def is_in_async_function(self) -> bool:
        if (is_async := _IS_ASYNC.get()) is not None:
            return is_async
        with suppress(KeyError, RuntimeError):
            return sys.modules["asyncio"].get_running_loop() is not None
        return False

    async def call_async(self, request: Request) -> Any:
        args, kwargs = replace_futures((request.args, request.kwargs), _get_result)
        is_workflow = request.kind == "workflow"
        runner = ACTIVE_RUNNER.get()
        was_async = _IS_ASYNC.get()
        ACTIVE_RUNNER.set(self if is_workflow else None)
        _IS_ASYNC.set(True if is_workflow else None)
        try:
            result = await request.subject.function(*args, **kwargs)
        finally:
            ACTIVE_RUNNER.set(runner)
            _IS_ASYNC.set(was_async)
        return self._finish_workflow(result, 0) if is_workflow and runner is not self else result

    async def map_async(self, submit_map: Callable[[], Sequence[Future[Any]]]) -> list[Any]:
        return self.gather(submit_map())

    def submit(self, request: Request) -> Future[Any]:
        try:
            future = _FinishedFuture(self.call(request), None)
        except Exception as error:  # noqa: BLE001 - the future raises it
            future = _FinishedFuture(None, error)
            self._futures.append(future)
        return future

    def submit_map(self, requests: Sequence[Request], items: Sequence[Any]) -> list[Future[Any]]:  # noqa: ARG002
        return [self.submit(request) for request in requests]

    def gather(self, futures: Sequence[Future[Any]]) -> list[Any]:
        for future in futures:
            future.exception()
        return [future.result() for future in futures]

    def as_completed(self, futures: Sequence[Future[R]], timeout: object) -> Iterator[Future[R]]:  # noqa: ARG002
        return iter(futures)

    def wait_for_futures(self, futures: Sequence[Future[R]], timeout: object, return_when: str) -> set[Future[R]]:  # noqa: ARG002
        return {*futures}

    def get_run(self) -> CurrentRun:
        return CurrentRun("", lambda: self._state)


def _get_result(future: Future[Any]) -> Any:
    return future.result()
