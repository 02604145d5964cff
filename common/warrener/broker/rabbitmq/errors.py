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

from warrener.core.errors import BrokerUnavailable, plain_words

# The library logs each try of an outage; our own log has one line per outage.
logging.getLogger("aiormq.connection").setLevel(logging.CRITICAL)

FAILURES = (AMQPError, ChannelInvalidStateError, OSError, EOFError, TimeoutError)
"""The library's errors for a broker, a connection or a channel that does not work."""


@contextmanager
def translated(doing: str) -> Iterator[None]:
    """Turn the library's errors into BrokerUnavailable; `doing` begins the sentence.

    A pending call on a connection that breaks may end with CancelledError although nobody cancelled the
    caller's task; that one is translated too, and a real cancellation passes.
    """
    task = asyncio.current_task()
    requests = task.cancelling() if task is not None else 0
    try:
        yield
    except asyncio.CancelledError as error:
        if task is None or task.cancelling() > requests:
            raise
        raise BrokerUnavailable(f"{doing}: the connection was lost meanwhile") from error
    except FAILURES as error:
        raise BrokerUnavailable(f"{doing}: {explain(error)}") from error


def explain(error: BaseException) -> str:
    """Return the reason, for people."""
    if isinstance(error, BrokerUnavailable):
        return str(error)
    if isinstance(error, ProbableAuthenticationError):
        return "the broker refused the user or the password; check WARRENER_BROKER"
    if isinstance(error, TimeoutError):
        return "no answer in time"
    if isinstance(error, InvalidFrameError) and "Connection.OpenOk" in _text(error):
        # The library drops the broker's own words here; there are no other reasons than these.
        return "the broker refused the virtual host (missing, or not this user's); check WARRENER_BROKER"
    if isinstance(error, asyncio.CancelledError):
        return "the connection was lost"
    return plain_words(_text(error))


def _text(error: BaseException) -> str:
    below = error.__cause__
    if isinstance(below, OSError) and below.errno and "Connect call failed" in str(below):
        return os.strerror(below.errno)  # asyncio says the same of every reason
    words = [str(part) for part in error.args if part not in (None, "") and not isinstance(part, int)]
    return " ".join(words) or type(error).__name__


_AGAIN_S = 7.0
"""Longer than the clean-up of a task, which must not be cancelled."""


async def end(*tasks: asyncio.Task[None], again_s: float = _AGAIN_S) -> None:
    """Cancel tasks until they are done."""
    while left := [task for task in tasks if not task.done()]:
        for task in left:
            task.cancel()
        await asyncio.wait(left, timeout=again_s)


def stop_if_cancelled() -> None:
    """Raise the CancelledError that a cancelled task has not received."""
    task = asyncio.current_task()
    if task is not None and task.cancelling() > 0:
        raise asyncio.CancelledError
