"""The eager mode for tests, in which `delay` makes a call at once, in this process and without a server."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from contextlib import ContextDecorator
from datetime import UTC, datetime
from random import SystemRandom
from typing import Any, Self

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.model.ids import new_run_id
from warrener.sdk.call_hooks import CallInfo, surround_call
from warrener.sdk.decorators import TaskFunction, WorkflowFunction
from warrener.sdk.task_run import eager_run

_active: list[eager] = []


class eager(ContextDecorator):  # noqa: N801 - it is used like a function
    """Makes `delay`, `delay_on_commit` and Django's `enqueue` run their calls at once, in the calling thread.

    Use it with `with` or as a decorator, or call `start` in the settings of your tests. It applies to all threads.
    Arguments are checked and copied, and hooks run. Delays, retries and timeouts do not apply.

    Args:
        propagate: Whether `delay` raises the task's exception. Otherwise the handle of the call has it.

    Attributes:
        calls: The handles of the calls that `delay` has made, by their IDs.
        django_results: Likewise, the results of Django's Tasks.
    """

    def __init__(self, *, propagate: bool = True) -> None:
        self.propagate = propagate
        self.calls: dict[str, EagerCall] = {}
        self.django_results: dict[str, Any] = {}

    def start(self) -> Self:
        """Turn the eager mode on."""
        _active.append(self)
        return self

    def stop(self) -> None:
        """Reverse `start`."""
        _active.remove(self)

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, *_: object) -> None:
        self.stop()


class EagerCall:
    """Stands for the `Call` or the `Run` of something that has already ended."""

    new = True

    def __init__(self, name: str) -> None:
        self.id: str = new_run_id(datetime.now(UTC), 0, SystemRandom())
        self.name = name
        self.value: Any = None
        self.error: Exception | None = None

    def __repr__(self) -> str:
        return f"EagerCall({self.name!r})"

    def state(self) -> str:
        return "succeeded" if self.error is None else "failed"

    def result(self, timeout: object = None) -> Any:  # noqa: ARG002 - it has the signature of `Call.result`
        if self.error is not None:
            raise TaskFailedError(FailureCause.ERROR, f"{self.name}: {self.error!r}") from self.error
        return self.value

    def exception(self, timeout: object = None) -> Exception | None:  # noqa: ARG002
        return self.error

    def progress(self) -> None:
        return None

    def wait_reason(self) -> str:
        return ""

    def logs(self, **_: object) -> str:
        return ""

    def cancel(self) -> bool:
        return False


def is_eager() -> bool:
    """Return whether the eager mode is on."""
    return bool(_active)


def get_eager_mode() -> eager:
    """Return the innermost eager mode. A transaction may be committed after that has ended, and gets a new one."""
    return _active[-1] if _active else eager()


def find_eager_call(call_id: str) -> EagerCall | None:
    """Return the call with an ID, if an eager mode that is still on has made it."""
    return next((mode.calls[call_id] for mode in _active if call_id in mode.calls), None)


def make_call(
    function: TaskFunction[..., Any] | WorkflowFunction[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]
) -> EagerCall:
    """Call a task or a workflow now."""
    call = EagerCall(f"{function.__module__}.{function.__name__}")
    mode = get_eager_mode()
    mode.calls[call.id] = call
    start: Callable[..., Any] = function
    if isinstance(function, WorkflowFunction):
        start = function.options(in_process=True).run
    outer = eager_run.set(call.id)
    try:
        with surround_call(CallInfo(function.function, call.id, args, kwargs)):
            value = start(*args, **kwargs)
            call.value = _run_coroutine(value) if inspect.iscoroutine(value) else value
    except Exception as error:
        call.error = error
        if mode.propagate:
            raise
    finally:
        eager_run.reset(outer)
    return call


def _run_coroutine(coroutine: Coroutine[Any, Any, Any]) -> Any:
    with ThreadPoolExecutor(1) as thread:  # The calling thread may have a running event loop.
        return thread.submit(asyncio.run, coroutine).result()
