"""Publishing over one channel with confirms: all messages of one turn of the loop leave in one write.

The library's own publish sends every message by itself, behind a lock, with a task and some callbacks each; the sends
alone cost more than everything else here. So the frames of one turn are collected and handed to the library's writer as
one piece, and the confirms are taken where they arrive.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from functools import lru_cache
from typing import cast

from aiormq import spec
from aiormq.abc import ChannelFrame
from aiormq.channel import Channel
from aiormq.exceptions import ChannelInvalidStateError
from pamqp.frame import marshal

from warrener.broker.base import Message
from warrener.broker.rabbitmq.errors import explain
from warrener.broker.rabbitmq.frames import Connection, Content, Taker, write_content


class Returned(Exception):
    """A mandatory message came back: no queue takes it."""


class Nacked(Exception):
    """The broker did not keep a message."""


class Publisher:
    """Publishes on a channel that was opened with confirms, and on which nobody else publishes."""

    def __init__(self, connection: Connection, channel: Channel) -> None:
        self._channel = channel
        self._parcel: _Parcel | None = None
        self._number = 0
        self._waiting: dict[int, tuple[asyncio.Future[None], str]] = {}  # ascending; with the id of the message
        self._numbers: dict[str, int] = {}  # mandatory messages by their ids: only these can come back
        connection.takers[channel.number] = Taker(returned=self._return, confirmed=self._confirm)
        channel.closing.add_done_callback(self._fail)

    def publish(self, message: Message) -> asyncio.Future[None]:
        """Send with the others of this turn; the future ends with the confirm.

        It ends with Nacked when the broker refuses the message, with Returned when it was mandatory and came back, and
        with ConnectionResetError when the channel is closed first.
        """
        self._send(message)
        confirmed = self._waiting_for(message)
        if message.mandatory:
            self._numbers[message.message_id] = self._number
        return confirmed

    def throw(self, messages: Sequence[Message]) -> asyncio.Future[None]:
        """Send messages whose fate does not matter; the future ends with the last confirm."""
        for message in messages:
            self._send(message)
        return self._waiting_for(messages[-1])

    def _send(self, message: Message) -> None:
        if self._channel.is_closed:
            raise ChannelInvalidStateError("the channel for publishing is closed")
        self._open_parcel().frames += self._frames(message)
        self._number += 1

    def _waiting_for(self, message: Message) -> asyncio.Future[None]:
        """Return the future of the message that was sent last."""
        confirmed: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting[self._number] = confirmed, message.message_id
        return confirmed

    def _open_parcel(self) -> _Parcel:
        """Return the parcel that the writer has not taken yet. There is at most one, so the queue keeps room."""
        if self._parcel is None or self._parcel.taken:
            self._parcel = _Parcel()
            self._channel.write_queue.put_nowait(cast("ChannelFrame", self._parcel))
        return self._parcel

    def _frames(self, message: Message) -> list[bytes]:
        number = self._channel.number
        method = _method(message.exchange, message.routing_key, message.mandatory, number)
        return [method, *write_content(message, number, self._channel.max_content_size)]

    def _return(self, content: Content) -> None:
        number = self._numbers.get(content.properties.message_id, 0)
        if number in self._waiting:
            _end(self._waiting[number][0], Returned())  # its confirm follows

    def _confirm(self, number: int, multiple: bool, kept: bool) -> None:  # noqa: FBT001 - as the frame has it
        while multiple and self._waiting and (first := next(iter(self._waiting))) < number:
            self._finish(first, kept=kept)
        self._finish(number, kept=kept)

    def _finish(self, number: int, *, kept: bool) -> None:
        confirmed, message_id = self._waiting.pop(number, (None, ""))
        self._numbers.pop(message_id, None)
        if confirmed is not None:
            _end(confirmed, None if kept else Nacked())

    def _fail(self, closing: asyncio.Future[None]) -> None:
        error = None if closing.cancelled() else closing.exception()
        why = explain(error) if error else "the channel for publishing was closed"
        for confirmed, _ in self._waiting.values():
            _end(confirmed, ConnectionResetError(why))


def _end(confirmed: asyncio.Future[None], error: Exception | None) -> None:
    """End a future with an outcome, unless its message came back before, or no caller waits."""
    if confirmed.done():
        return
    if error is None:
        confirmed.set_result(None)
    else:
        confirmed.set_exception(error)


class _Parcel:
    """A `ChannelFrame` that grows until the library's writer takes it."""

    should_close = False
    should_drain = False

    def __init__(self) -> None:
        self.frames: list[bytes] = []
        self.taken = False

    @property
    def payload(self) -> bytes:
        self.taken = True
        return b"".join(self.frames)


@lru_cache(maxsize=1000)
def _method(exchange: str, routing_key: str, mandatory: bool, channel: int) -> bytes:  # noqa: FBT001 - the cache's key
    return marshal(spec.Basic.Publish(exchange=exchange, routing_key=routing_key, mandatory=mandatory), channel)
