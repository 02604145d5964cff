"""Open, reuse and close aio-pika channels.

Channels are reused, because aio-pika keeps every closed channel in memory until its connection closes. A gateway
subscribes for each request that it sends to a worker, and would otherwise grow with every request.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from aio_pika.abc import AbstractChannel, AbstractConnection
from aio_pika.exceptions import ChannelInvalidStateError

_CLOSE_TIMEOUT_S = 2.0

_closing_tasks: set[asyncio.Future[None]] = set()
"""The tasks that are closing channels. Each ends at the latest with its connection."""


class ChannelPool:
    """The idle channels of one connection. They are not in confirm mode."""

    def __init__(self, connection: AbstractConnection) -> None:
        self._connection = connection
        self._idle: list[AbstractChannel] = []

    async def acquire(self) -> AbstractChannel:
        """Return an idle channel, or open one. The caller must release or close it."""
        while self._idle:
            channel = self._idle.pop()
            if not channel.is_closed:
                return channel
        return await open_channel(self._connection)

    def release(self, channel: AbstractChannel) -> None:
        """Take back a channel that has no consumer, no unacknowledged delivery and no pending call."""
        self._idle.append(channel)

    @asynccontextmanager
    async def borrow(self) -> AsyncIterator[AbstractChannel]:
        """Yield a channel for a few declarations. It is closed if they fail or are interrupted."""
        channel = await self.acquire()
        try:
            yield channel
        except BaseException:
            await close_channel(channel)
            raise
        self.release(channel)


async def open_channel(connection: AbstractConnection, *, confirms: bool = False) -> AbstractChannel:
    """Open a channel. With `confirms`, publishing waits for the broker, and raises an error for a returned message."""
    try:
        return await connection.channel(publisher_confirms=confirms, on_return_raises=confirms)
    except RuntimeError as error:  # aio-pika raises this if the connection has just been closed.
        raise ChannelInvalidStateError("the connection was closed") from error


async def close_channel(channel: AbstractChannel) -> None:
    """Close a channel. If the broker is slow, or the caller is cancelled, closing continues in the background.

    If closing were interrupted, the library would send a second `channel.close`. The broker would then close the whole
    connection, with the subscriptions of all worker pools.
    """
    if not channel.is_closed:
        closing = asyncio.ensure_future(channel.close())
        _closing_tasks.add(closing)
        closing.add_done_callback(_closing_tasks.discard)
        await asyncio.wait([closing], timeout=_CLOSE_TIMEOUT_S)
