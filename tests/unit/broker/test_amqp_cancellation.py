"""A cancelled call to the broker must stay cancelled, because its caller retries after any other error."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import pytest

from warrener.broker.rabbitmq.errors import AMQP_ERRORS, translate_errors


@pytest.mark.parametrize("error", AMQP_ERRORS)
async def test_error_during_cleanup_does_not_replace_a_cancellation(error: type[Exception]) -> None:
    async def declare() -> None:
        with translate_errors("declaring queues"):
            try:
                await asyncio.Event().wait()
            finally:
                raise error

    task = asyncio.create_task(declare())
    await asyncio.sleep(0)
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task


async def test_ignored_cancellation_is_raised_again() -> None:
    async def declare() -> None:
        with translate_errors("declaring queues"), suppress(asyncio.CancelledError):
            await asyncio.Event().wait()

    task = asyncio.create_task(declare())
    await asyncio.sleep(0)
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
