"""Publish on one channel in confirm mode, with a single write for all messages of an event loop iteration.

aiormq sends each message separately, under a lock, with its own task and several callbacks. Those sends alone cost more
than all the rest of publishing. This module instead collects the frames of one iteration and passes them to the
library's writer as a single batch. Confirms are handled directly by the fast path in `frames`.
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
from warrener.broker.rabbitmq.errors import describe_channel_closure
from warrener.broker.rabbitmq.frame_codec import (
    AmqpConnection,
    ChannelFrameHandler,
    IncomingAmqpMessage,
    encode_content_frames,
)


class MessageReturnedError(Exception):
    """The broker returned a mandatory message because it matched no queue."""


class MessageNackedError(Exception):
    """The broker rejected a message with a negative confirm."""


class ConfirmPublisher:
    """Publishes messages on a channel in confirm mode. Nothing else may publish on that channel."""

    def __init__(self, connection: AmqpConnection, channel: Channel, user: str) -> None:
        self._channel, self._user = channel, user
        self._frame_batch: _FrameBatch | None = None
        self._sequence = 0
        # Maps sequence numbers, in ascending order, to the confirm future and the message ID.
        self._unconfirmed: dict[int, tuple[asyncio.Future[None], str]] = {}
        # Contains only mandatory messages, because the broker returns no others.
        self._sequence_by_message_id: dict[str, int] = {}
        connection.frame_handlers[channel.number] = ChannelFrameHandler(
            on_return=self._on_return, on_confirm=self._on_confirm
        )
        channel.closing.add_done_callback(self._on_channel_closed)

    def publish(self, message: Message) -> asyncio.Future[None]:
        """Add the message to the current batch, and return a future that completes when the broker confirms it.

        The future fails with `MessageNackedError` if the broker rejects the message, with `MessageReturnedError` if the
        message is mandatory and unroutable, and with `ConnectionResetError` if the channel closes first.
        """
        self._send(message)
        confirmed = self._register_confirm(message)
        if message.mandatory:
            self._sequence_by_message_id[message.message_id] = self._sequence
        return confirmed

    def publish_best_effort(self, messages: Sequence[Message]) -> asyncio.Future[None]:
        """Send messages that may be lost, and return a future that completes when the last one is confirmed."""
        for message in messages:
            self._send(message)
        return self._register_confirm(messages[-1])

    def _send(self, message: Message) -> None:
        if self._channel.is_closed:
            raise ChannelInvalidStateError("the channel for publishing is closed")
        self._get_frame_batch().frames += self._encode_frames(message)
        self._sequence += 1

    def _register_confirm(self, message: Message) -> asyncio.Future[None]:
        """Create the confirm future for the most recently sent message."""
        confirmed: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._unconfirmed[self._sequence] = confirmed, message.message_id
        return confirmed

    def _get_frame_batch(self) -> _FrameBatch:
        """Return the batch that the library's writer has not taken yet, creating it if necessary.

        At most one batch is pending, so the write queue cannot fill up.
        """
        if self._frame_batch is None or self._frame_batch.taken:
            self._frame_batch = _FrameBatch()
            self._channel.write_queue.put_nowait(cast("ChannelFrame", self._frame_batch))
        return self._frame_batch

    def _encode_frames(self, message: Message) -> list[bytes]:
        number = self._channel.number
        method = _encode_publish_method(message.exchange, message.routing_key, message.mandatory, number)
        return [method, *encode_content_frames(message, number, self._channel.max_content_size, self._user)]

    def _on_return(self, content: IncomingAmqpMessage) -> None:
        number = self._sequence_by_message_id.get(content.properties.message_id, 0)
        if number in self._unconfirmed:
            # The broker still sends a confirm after the return.
            _resolve_future(self._unconfirmed[number][0], MessageReturnedError())

    # the flags mirror the frame's fields
    def _on_confirm(self, number: int, multiple: bool, acked: bool) -> None:  # noqa: FBT001
        while multiple and self._unconfirmed and (first := next(iter(self._unconfirmed))) < number:
            self._resolve_confirm(first, acked=acked)
        self._resolve_confirm(number, acked=acked)

    def _resolve_confirm(self, number: int, *, acked: bool) -> None:
        confirmed, message_id = self._unconfirmed.pop(number, (None, ""))
        self._sequence_by_message_id.pop(message_id, None)
        if confirmed is not None:
            _resolve_future(confirmed, None if acked else MessageNackedError())

    def _on_channel_closed(self, closing: asyncio.Future[None]) -> None:
        reason = describe_channel_closure(closing)
        for confirmed, _ in self._unconfirmed.values():
            _resolve_future(confirmed, ConnectionResetError(reason))


def _resolve_future(confirmed: asyncio.Future[None], error: Exception | None) -> None:
    """Complete a confirm future, unless the message was already returned or the caller stopped waiting."""
    if confirmed.done():
        return
    if error is None:
        confirmed.set_result(None)
    else:
        confirmed.set_exception(error)


class _FrameBatch:
    """A stand-in for aiormq's `ChannelFrame` that collects frames until the library's writer reads its payload."""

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
# the arguments form the cache key
def _encode_publish_method(exchange: str, routing_key: str, mandatory: bool, channel: int) -> bytes:  # noqa: FBT001
    return marshal(spec.Basic.Publish(exchange=exchange, routing_key=routing_key, mandatory=mandatory), channel)
