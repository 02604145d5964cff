"""Surrounds a worker's function with the user's hooks, its soft timeout, and the care for Django's connections."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import nullcontext
from functools import partial
from typing import Any

from warrener.sdk.call_hooks import CallInfo, has_hooks, surround_call
from warrener.sdk.django_sites import close_old_async_connections, close_old_connections, is_django_ready
from warrener.worker.functions.registry import RegisteredFunction


def prepare_start(
    function: RegisteredFunction, run: str, args: Sequence[Any], kwargs: Mapping[str, Any]
) -> Callable[[], Any]:
    """Return what makes a call. It is a coroutine function if the user's function is."""
    if not (has_hooks() or is_django_ready() or function.soft_timeout_s):
        return partial(function.call, *args, **kwargs)
    start = partial(function.call, *args, **kwargs)
    call = CallInfo(function.call, run, args, kwargs)
    return partial(_call_async, start, call) if function.is_async else partial(_call, start, call, function)


def _call(start: Callable[[], Any], call: CallInfo, function: RegisteredFunction) -> Any:
    has_connections = is_django_ready()
    if has_connections:
        close_old_connections()
    try:
        # A dispatcher applies the hooks itself, to the function that it stands for.
        with nullcontext() if function.is_dispatcher else surround_call(call, function.soft_timeout_s):
            return start()
    finally:
        if has_connections:
            close_old_connections()


async def _call_async(start: Callable[[], Any], call: CallInfo) -> Any:
    has_connections = is_django_ready()
    if has_connections:
        await close_old_async_connections()
    try:
        with surround_call(call):
            return await start()
    finally:
        if has_connections:
            await close_old_async_connections()
