"""Decides how long work on a job goes on after the asyncio task of its attempt has been cancelled.

A cancellation with a `stop_reason` asks the attempt to stop, so its job must be killed and accounted for. One without
means that the worker is shutting down, and the job is left to the next worker.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any, TypeVar

from warrener.worker.executor import AssignedAttempt

T = TypeVar("T")
STOPPED_COLLECTION_TIMEOUT_S = 30.0


def raise_if_stopped(assignment: AssignedAttempt) -> None:
    """Raise `CancelledError` if the attempt has been asked to stop.

    This catches a request that arrived during a step that could not be cancelled.
    """
    if assignment.stop_reason is not None:
        raise asyncio.CancelledError


async def shield_from_stop(assignment: AssignedAttempt, awaitable: Coroutine[Any, Any, T]) -> T:
    """Await a short operation to its end even if the attempt is asked to stop. A worker shutdown still cancels it."""
    task = asyncio.ensure_future(awaitable)
    try:
        return await asyncio.shield(task)
    except asyncio.CancelledError:
        if assignment.stop_reason is None:
            task.cancel()
            raise
        return await await_uninterrupted(task)


async def limit_after_stop(assignment: AssignedAttempt, awaitable: Coroutine[Any, Any, None]) -> None:
    """Await work on a finished job's files. A stopped attempt gives it up soon, because their host may be down."""
    task = asyncio.ensure_future(awaitable)
    try:
        if assignment.stop_reason is None:
            await asyncio.wait({task})
    except asyncio.CancelledError:
        if assignment.stop_reason is None:
            task.cancel()
            raise
    if not task.done():
        await await_uninterrupted(asyncio.wait({task}, timeout=STOPPED_COLLECTION_TIMEOUT_S))
    if task.cancel():
        raise asyncio.CancelledError
    task.result()


async def await_uninterrupted(awaitable: Coroutine[Any, Any, T] | asyncio.Future[T]) -> T:
    """Await an operation to its end, ignoring all cancellations. The caller must raise `CancelledError` afterwards."""
    task = asyncio.ensure_future(awaitable)
    while not task.done():
        try:
            await asyncio.wait({task})
        except asyncio.CancelledError:
            continue
    return task.result()
