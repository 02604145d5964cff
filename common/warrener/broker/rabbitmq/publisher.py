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
from warrener.broker.rabbitmq.errors import describe_error
from warrener.broker.rabbitmq.frames import AmqpConnection, ChannelFrameHandler, IncomingMessage, encode_content_frames


class MessageReturnedError(Exception):
    """A mandatory message came back: no queue takes it."""


class MessageNackedError(Exception):
    """The broker did not keep a message."""


class ConfirmPublisher:
    """Publishes on a channel that was opened with confirms, and on which nobody else publishes."""

    def __init__(self, connection: AmqpConnection, channel: Channel) -> None:
        self._channel = channel
        self._frame_batch: _FrameBatch | None = None
        self._sequence = 0
        self._unconfirmed: dict[int, tuple[asyncio.Future[None], str]] = {}  # ascending; with the id of the message
        self._sequence_by_message_id: dict[str, int] = {}  # mandatory messages by their ids: only these can come back
        connection.frame_handlers[channel.number] = ChannelFrameHandler(
            on_return=self._on_return, on_confirm=self._on_confirm
        )
        channel.closing.add_done_callback(self._on_channel_closed)

    def publish(self, message: Message) -> asyncio.Future[None]:
        """Send with the others of this turn; the future ends with the confirm.

        It ends with Nacked when the broker refuses the message, with Returned when it was mandatory and came back, and
        with ConnectionResetError when the channel is closed first.
        """
        self._send(message)
        confirmed = self._register_confirm(message)
        if message.mandatory:
            self._sequence_by_message_id[message.message_id] = self._sequence
        return confirmed

    def publish_best_effort(self, messages: Sequence[Message]) -> asyncio.Future[None]:
        """Send messages whose fate does not matter; the future ends with the last confirm."""
        for message in messages:
            self._send(message)
        return self._register_confirm(messages[-1])

    def _send(self, message: Message) -> None:
        if self._channel.is_closed:
            raise ChannelInvalidStateError("the channel for publishing is closed")
        self._get_frame_batch().frames += self._encode_frames(message)
        self._sequence += 1

    def _register_confirm(self, message: Message) -> asyncio.Future[None]:
        """Return the future of the message that was sent last."""
        confirmed: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._unconfirmed[self._sequence] = confirmed, message.message_id
        return confirmed

    def _get_frame_batch(self) -> _FrameBatch:
        """Return the parcel that the writer has not taken yet. There is at most one, so the queue keeps room."""
        if self._frame_batch is None or self._frame_batch.taken:
            self._frame_batch = _FrameBatch()
            self._channel.write_queue.put_nowait(cast("ChannelFrame", self._frame_batch))
        return self._frame_batch

    def _encode_frames(self, message: Message) -> list[bytes]:
        number = self._channel.number
        method = _encode_publish_method(message.exchange, message.routing_key, message.mandatory, number)
        return [method, *encode_content_frames(message, number, self._channel.max_content_size)]

    def _on_return(self, content: IncomingMessage) -> None:
        number = self._sequence_by_message_id.get(content.properties.message_id, 0)
        if number in self._unconfirmed:
            _resolve_future(self._unconfirmed[number][0], MessageReturnedError())  # its confirm follows

    def _on_confirm(self, number: int, multiple: bool, acked: bool) -> None:  # noqa: FBT001 - as the frame has it
        while multiple and self._unconfirmed and (first := next(iter(self._unconfirmed))) < number:
            self._resolve_confirm(first, acked=acked)
        self._resolve_confirm(number, acked=acked)

    def _resolve_confirm(self, number: int, *, acked: bool) -> None:
        confirmed, message_id = self._unconfirmed.pop(number, (None, ""))
        self._sequence_by_message_id.pop(message_id, None)
        if confirmed is not None:
            _resolve_future(confirmed, None if acked else MessageNackedError())

    def _on_channel_closed(self, closing: asyncio.Future[None]) -> None:
        error = None if closing.cancelled() else closing.exception()
        reason = describe_error(error) if error else "the channel for publishing was closed"
        for confirmed, _ in self._unconfirmed.values():
            _resolve_future(confirmed, ConnectionResetError(reason))


def _resolve_future(confirmed: asyncio.Future[None], error: Exception | None) -> None:
    """End a future with an outcome, unless its message came back before, or no caller waits."""
    if confirmed.done():
        return
    if error is None:
        confirmed.set_result(None)
    else:
        confirmed.set_exception(error)


class _FrameBatch:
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
def _encode_publish_method(exchange: str, routing_key: str, mandatory: bool, channel: int) -> bytes:  # noqa: FBT001 - the cache's key
    return marshal(spec.Basic.Publish(exchange=exchange, routing_key=routing_key, mandatory=mandatory), channel)
