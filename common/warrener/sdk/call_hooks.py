"""What surrounds a call on a long-running worker: the user's hooks, and its soft timeout."""

from __future__ import annotations

import signal
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from typing import Any, TypeVar

from warrener.sdk.introspection.signatures import bind_arguments
from warrener.sdk.task_run import eager_run, find_served_call


class CallInfo:
    """A call that a worker is about to make.

    Attributes:
        function: The module and the name of the function, such as `lab.tasks.analyze`.
        id: The ID of the call, or of the run whose workflow has made it.
        arguments: Its arguments by the names of the parameters, with the defaults.
    """

    def __init__(self, function: Any, call_id: str, args: Sequence[Any], kwargs: Mapping[str, Any]) -> None:
        self.function = f"{function.__module__}.{function.__name__}"
        self.id = call_id
        self._call = function, args, kwargs

    @property
    def arguments(self) -> dict[str, Any]:
        return bind_arguments(*self._call, is_partial=True)[1]

    def will_retry(self, error: BaseException) -> bool:
        """Return whether the call gets another attempt after an exception, according to its `retries`."""
        call = find_served_call()
        return call is not None and not eager_run.get() and call.will_retry(error)


class SoftTimeoutError(Exception):
    """Is raised inside a task that has run for its `soft_timeout`, so that it can clean up."""


Hook = TypeVar("Hook", bound=Callable[[CallInfo], Iterator[None]])
_hooks: dict[str, Callable[[CallInfo], AbstractContextManager[None]]] = {}


def around_calls(hook: Hook) -> Hook:
    """Run a generator function around every call that a worker makes in this process. Use it as a decorator.

    The hook gets a `CallInfo`, and yields once. The call's exception is raised at that `yield`. An exception of the
    hook fails the call. Hooks nest in the order of their definitions.

    Raises:
        TypeError: If the function has no `yield`.
    """
    import inspect

    function: object = hook
    if not inspect.isgeneratorfunction(function):
        raise TypeError(f"{hook.__name__} must be a plain `def` that yields once, at the point where the call is made")
    name = f"{hook.__module__}.{hook.__qualname__}"

    def run_hook(call: CallInfo) -> Iterator[None]:
        count = 0
        steps: Any = hook(call)
        for _ in steps:
            count += 1
            if count > 1:
                break
            try:
                yield
            except BaseException as error:
                with suppress(StopIteration):
                    steps.throw(error)
                raise  # A hook cannot hide it, because the call has no value.
        if count != 1:
            raise RuntimeError(f"the hook {name} must yield exactly once")

    _hooks[name] = contextmanager(run_hook)
    return hook


def has_hooks() -> bool:
    """Return whether `around_calls` has been used in this process."""
    return bool(_hooks)


@contextmanager
def surround_call(call: CallInfo, soft_timeout_s: float | None = None) -> Iterator[None]:
    """Apply the hooks to a block, and its soft timeout, which needs the main thread."""
    with ExitStack() as stack:
        for hook in [*_hooks.values()]:
            stack.enter_context(hook(call))
        if soft_timeout_s is not None:
            stack.enter_context(_raise_after(soft_timeout_s))
        yield


@contextmanager
def _raise_after(seconds: float) -> Iterator[None]:
    """Raise `SoftTimeoutError` in the main thread. This uses SIGUSR1, which leaves `signal.alarm` to the task."""
    is_active = True

    def interrupt(*_: object) -> None:
        if is_active:
            raise SoftTimeoutError(f"the task has run for longer than its soft timeout of {seconds:g} s")

    signal.signal(signal.SIGUSR1, interrupt)  # It stays installed, because the signal may still be on its way.
    timer = threading.Timer(seconds, signal.pthread_kill, [threading.get_ident(), signal.SIGUSR1])
    timer.daemon = True
    timer.start()
    try:
        yield
    finally:
        is_active = False
        timer.cancel()
        timer.join()
