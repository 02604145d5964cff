"""Tests for the descriptions of broker connection errors."""

from __future__ import annotations

import errno

import pytest
from aiormq.exceptions import AMQPConnectionError

from warrener.broker.rabbitmq.errors import describe_error


@pytest.mark.parametrize(
    ("number", "description"),
    [
        (errno.ECONNREFUSED, "nothing is listening at that address"),
        (errno.EHOSTUNREACH, "no route to host: check that it is up"),
    ],
)
def test_unreachable_host_is_distinguished_from_refused_connection(number: int, description: str) -> None:
    cause = OSError(number, "Connect call failed ('10.0.0.9', 5672)")
    error = AMQPConnectionError(*cause.args)
    error.__cause__ = cause
    assert description in describe_error(error)
