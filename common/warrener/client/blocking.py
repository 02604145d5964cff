"""Turns client coroutines, which never suspend on a `BlockingGatewayConnection`, into blocking methods."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import wraps
from typing import Concatenate, Generic, ParamSpec, TypeVar

A = TypeVar("A")
A_co = TypeVar("A_co", covariant=True)
P = ParamSpec("P")
T = TypeVar("T")


class BlockingWrapper(Generic[A_co]):
    """An object whose `blocking` methods call the coroutine methods of another object."""

    def __init__(self, wrapped: A_co) -> None:
        self._wrapped = wrapped


def blocking(method: Callable[Concatenate[A, P], Awaitable[T]]) -> Callable[Concatenate[BlockingWrapper[A], P], T]:
    """Convert a coroutine method to a blocking method with the same signature and docstring.

    If the method has `**kwargs`, mypy requires its `self` to be positional-only.
    """

    @wraps(method)
    def call(self: BlockingWrapper[A], /, *args: P.args, **kwargs: P.kwargs) -> T:
        return get_result(method(self._wrapped, *args, **kwargs))

    return call


def get_result(awaitable: Awaitable[T]) -> T:
    """Run an awaitable that never suspends, and return its result."""
    steps = awaitable.__await__()
    try:
        next(steps)
    except StopIteration as finished:
        result: T = finished.value
        return result
    steps.close()
    raise RuntimeError("a client method awaited something other than its connection")
