"""The AMQP library's errors, as sentences about the broker, without passwords.

Ending tasks that wait within the AMQP library, for which one cancellation is not always enough.

Before Python 3.12 `asyncio.wait_for` may swallow a cancellation that comes in the same turn as its result
(https://github.com/python/cpython/issues/86296), and the library waits by it. The task then goes on, and a caller that
waits for its end waits for ever.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Iterator
from contextlib import contextmanager

from aiormq.exceptions import (
    AMQPError,
    ChannelInvalidStateError,
    InvalidFrameError,
    ProbableAuthenticationError,
)

from warrener.core.errors import BrokerUnavailableError, explain_connection_error

# The library logs each try of an outage; our own log has one line per outage.
logging.getLogger("aiormq.connection").setLevel(logging.CRITICAL)

AMQP_ERRORS = (AMQPError, ChannelInvalidStateError, OSError, EOFError, TimeoutError)
"""The library's errors for a broker, a connection or a channel that does not work."""


@contextmanager
def translate_errors(operation: str) -> Iterator[None]:
    """Turn the library's errors into BrokerUnavailable; `doing` begins the sentence.

    A pending call on a connection that breaks may end with CancelledError although nobody cancelled the
    caller's task; that one is translated too, and a real cancellation passes.
    """
    task = asyncio.current_task()
    cancel_count = task.cancelling() if task is not None else 0
    try:
        yield
    except asyncio.CancelledError as error:
        if task is None or task.cancelling() > cancel_count:
            raise
        raise BrokerUnavailableError(f"{operation}: the connection was lost meanwhile") from error
    except AMQP_ERRORS as error:
        raise BrokerUnavailableError(f"{operation}: {describe_error(error)}") from error


def describe_error(error: BaseException) -> str:
    """Return the reason, for people."""
    if isinstance(error, BrokerUnavailableError):
        return str(error)
    if isinstance(error, ProbableAuthenticationError):
        return "the broker refused the user or the password; check WARRENER_BROKER"
    if isinstance(error, TimeoutError):
        return "no answer in time"
    if isinstance(error, InvalidFrameError) and "Connection.OpenOk" in _get_error_text(error):
        # The library drops the broker's own words here; there are no other reasons than these.
        return "the broker refused the virtual host (missing, or not this user's); check WARRENER_BROKER"
    if isinstance(error, asyncio.CancelledError):
        return "the connection was lost"
    return explain_connection_error(_get_error_text(error))


def _get_error_text(error: BaseException) -> str:
    cause = error.__cause__
    if isinstance(cause, OSError) and cause.errno and "Connect call failed" in str(cause):
        return os.strerror(cause.errno)  # asyncio says the same of every reason
    parts = [str(part) for part in error.args if part not in (None, "") and not isinstance(part, int)]
    return " ".join(parts) or type(error).__name__


_RECANCEL_INTERVAL_S = 7.0
"""Longer than the clean-up of a task, which must not be cancelled."""


async def cancel_and_wait(*tasks: asyncio.Task[None], retry_interval_s: float = _RECANCEL_INTERVAL_S) -> None:
    """Cancel tasks until they are done."""
    while pending := [task for task in tasks if not task.done()]:
        for task in pending:
            task.cancel()
        await asyncio.wait(pending, timeout=retry_interval_s)


def raise_if_cancelled() -> None:
    """Raise the CancelledError that a cancelled task has not received."""
    task = asyncio.current_task()
    if task is not None and task.cancelling() > 0:
        raise asyncio.CancelledError
