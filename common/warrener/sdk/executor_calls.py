"""The part of an `Executor`'s call that runs in its job. `warrener.local.executor_arguments` encodes it."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any


class InitializerError(Exception):
    """The initializer of an executor has raised the exception that is the cause of this one."""


class ExecutorCall:
    """A function and its initializer. `script` is the name under which jobs import the program's main module."""

    def __init__(self, function: Callable[..., Any], initializer: Callable[..., object] | None, script: str) -> None:
        self.function = function
        self.initializer = initializer
        self.script = script

    def __call__(self, *, args: list[Any], kwargs: dict[str, Any], initargs: list[Any]) -> Any:
        if self.initializer is not None:
            try:
                self.initializer(*initargs)
            except BaseException as error:
                raise InitializerError("the initializer has failed") from error
            self._update_copied_variables()
        return self.function(*args, **kwargs)

    def _update_copied_variables(self) -> None:
        """Let a script's lambda or nested function, which has brought copies of its variables, see the new values."""
        copies = getattr(getattr(self.function, "__wrapped__", self.function), "__globals__", {})
        originals = getattr(self.initializer, "__globals__", {})
        if copies.get("__name__") == "__main__" and originals.get("__name__") == self.script:
            copies.update({name: value for name, value in originals.items() if not name.startswith("__")})


class ChunkFunction:
    """Calls a function for each tuple of arguments in a chunk, and returns the list of the results."""

    def __init__(self, function: Callable[..., Any]) -> None:
        self.__wrapped__ = function
        self.__name__ = getattr(function, "__name__", "")

    def __call__(self, chunk: Iterable[tuple[Any, ...]]) -> list[Any]:
        return [self.__wrapped__(*args) for args in chunk]


def restore_proxy(key: bytes, content: bytes) -> Any:
    """Load the proxy of a `multiprocessing` manager, with the key that a child process would have inherited."""
    import multiprocessing
    import pickle

    multiprocessing.current_process().authkey = key
    return pickle.loads(content)  # noqa: S301 - it is a part of the pickle that has called this function
