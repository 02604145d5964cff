"""Translate AMQP library errors into readable messages without passwords."""

from __future__ import annotations

import asyncio
import logging
import os
import re
from collections.abc import Iterator
from contextlib import contextmanager

from aio_pika.exceptions import (
    AMQPError,
    ChannelInvalidStateError,
    ChannelNotFoundEntity,
    InvalidFrameError,
    ProbableAuthenticationError,
)

from warrener.core.concurrency import count_cancellations, raise_if_cancelled
from warrener.core.errors import BrokerUnavailableError, explain_connection_error

# aiormq logs every connection attempt during an outage. Warrener logs one line per outage instead.
logging.getLogger("aiormq.connection").setLevel(logging.CRITICAL)

_NO_TLS_MESSAGE = "the broker does not use TLS on this port; its TLS port is usually 5671"

AMQP_ERRORS = (AMQPError, ChannelInvalidStateError, OSError, EOFError, TimeoutError)
"""The exceptions that the AMQP library raises when a broker, connection or channel fails."""


@contextmanager
def translate_errors(operation: str) -> Iterator[None]:
    """Convert AMQP library errors into `BrokerUnavailableError`, with `operation` at the start of the message.

    When a connection breaks, a pending call can raise `CancelledError` even though the calling task was not cancelled.
    Such an error is converted too. A real cancellation propagates unchanged.
    """
    cancel_count = count_cancellations()
    try:
        yield
    except asyncio.CancelledError as error:
        if count_cancellations() > cancel_count:
            raise
        raise BrokerUnavailableError(f"{operation}: the connection was lost") from error
    except AMQP_ERRORS as error:
        # The library closes the channel of a cancelled call. An error from that would replace the cancellation.
        raise_if_cancelled(cancel_count)
        raise BrokerUnavailableError(f"{operation}: {describe_error(error)}") from error
    except Exception as error:
        if not is_interrupted_call(error):
            raise
        raise_if_cancelled(cancel_count)
        raise BrokerUnavailableError(f"{operation}: the connection was closed") from error
    raise_if_cancelled(cancel_count)  # The library can also ignore a cancellation while it cleans up.


def is_interrupted_call(error: Exception) -> bool:
    """Return whether an error is the bare `Exception` with which the library ends calls when its connection closes."""
    return type(error) is Exception


def get_missing_exchange(error: BaseException | None) -> str | None:
    """Return the name of the exchange, if the broker has closed a channel because it does not exist."""
    if not isinstance(error, ChannelNotFoundEntity):
        return None
    match = re.search(r"no exchange '([^']*)'", _get_error_text(error))
    return match[1] if match else None


def is_missing_queue_error(error: ChannelNotFoundEntity) -> bool:
    """Return whether a queue does not exist. A queue whose node is down also gives NOT_FOUND, but is not lost."""
    return "no queue" in _get_error_text(error)


def describe_error(error: BaseException) -> str:
    """Return a human-readable description of a broker error."""
    if isinstance(error, BrokerUnavailableError):
        return str(error)
    if isinstance(error, ProbableAuthenticationError):
        return "the broker rejected the user name or password; check WARRENER_BROKER"
    if isinstance(error, TimeoutError):
        return "timed out"
    if isinstance(error, InvalidFrameError) and "Connection.OpenOk" in _get_error_text(error):
        # The library discards the broker's message here, but these are the only possible causes.
        return (
            "the broker rejected the virtual host (it does not exist, or this user has no access); "
            "check WARRENER_BROKER"
        )
    if isinstance(error, asyncio.CancelledError):
        return "the connection was lost"
    text = _get_error_text(error)
    if exchange := get_missing_exchange(error):
        text = f"the exchange {exchange} does not exist; check that a scheduler is running, which creates it"
    return _NO_TLS_MESSAGE if "WRONG_VERSION_NUMBER" in text else explain_connection_error(text)


def _get_error_text(error: BaseException) -> str:
    cause = error.__cause__
    if isinstance(cause, OSError) and cause.errno and "Connect call failed" in str(cause):
        return os.strerror(cause.errno)  # asyncio uses the same message for every errno.
    parts = [str(part) for part in error.args if part not in (None, "") and not isinstance(part, int)]
    return " ".join(parts) or type(error).__name__
