"""The `messages` campaign: every message is replayed, whether at once, out of order, much later, or backdated."""

from __future__ import annotations

import asyncio
import json
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

import aio_pika
from aio_pika.abc import AbstractChannel, AbstractIncomingMessage

from tests.chaos.campaign import Campaign
from warrener.broker.topology import (
    CONTROL_EXCHANGE,
    DISPATCH_EXCHANGE,
    INBOX_EXCHANGE,
    REPORTS_EXCHANGE,
    get_upstream_exchange,
)
from warrener.messages.dispatches import DispatchBatch
from warrener.messages.signing import SIGNATURE_HEADER, DispatchSigner, read_keys

_MARK = "chaos"
_MAX_CAPTURED = 20_000
_BATCH = 100
_PAUSE_S = 0.04
"""This gives 2,500 messages per second, which is more than the load itself produces."""


@dataclass(frozen=True, slots=True)
class _CapturedMessage:
    exchange: str
    routing_key: str
    message: aio_pika.Message


async def replay_messages(campaign: Campaign) -> None:
    """Capture the messages on all exchanges, and publish them again repeatedly."""
    installation, rng = campaign.installation, campaign.rng
    count, sent = campaign.get_trial_count(100_000, 3_000), 0
    signer = read_keys(installation.keys).signer
    captured: list[_CapturedMessage] = []
    connection = await aio_pika.connect(installation.rabbitmq.url)
    async with connection:
        channel = await connection.channel(publisher_confirms=True, on_return_raises=False)
        exchanges = {
            name: await channel.get_exchange(name, ensure=False)
            for name in (DISPATCH_EXCHANGE, REPORTS_EXCHANGE, CONTROL_EXCHANGE, INBOX_EXCHANGE, get_upstream_exchange())
        }
        await _capture_messages(campaign, channel, captured)
        while sent < count:
            await asyncio.sleep(_PAUSE_S)
            if len(captured) < _BATCH // 2:
                continue
            fresh, old = captured[-_BATCH:], captured[:-_BATCH] or captured
            some = [rng.choice(fresh if rng.random() < 0.4 else old) for _ in range(_BATCH)]
            dated = [_backdate(item, signer) if rng.random() < 0.3 else item for item in some]
            await asyncio.gather(
                *(exchanges[item.exchange].publish(item.message, item.routing_key, mandatory=False) for item in dated)
            )
            sent += len(dated)
            del captured[: max(0, len(captured) - _MAX_CAPTURED)]
    campaign.end_trial("replay", "messages", 0, trials=sent)


async def _capture_messages(campaign: Campaign, channel: AbstractChannel, captured: list[_CapturedMessage]) -> None:
    workers = [name for name in campaign.installation.processes if name.partition("-")[0] in ("job", "call")]
    keys = {
        DISPATCH_EXCHANGE: ["job", "call.load", *(f"worker.{name}" for name in workers)],
        REPORTS_EXCHANGE: [*map(str, range(64)), "submissions"],
        INBOX_EXCHANGE: ["pool.default", *(f"worker.{name}" for name in workers)],
        get_upstream_exchange(): [*map(str, range(64)), "heartbeat", "requests"],
        CONTROL_EXCHANGE: ["#"],
    }
    queue = await channel.declare_queue("chaos", exclusive=True, arguments={"x-max-length": 50_000})
    for exchange, routing_keys in keys.items():
        for routing_key in routing_keys:
            await queue.bind(exchange, routing_key)

    def take(message: AbstractIncomingMessage) -> None:
        if _MARK not in (message.headers or {}) and message.exchange:
            captured.append(_CapturedMessage(message.exchange, message.routing_key or "", _copy(message, message.body)))

    async def on_message(message: AbstractIncomingMessage) -> None:
        take(message)

    await queue.consume(on_message, no_ack=True)


def _copy(message: AbstractIncomingMessage | aio_pika.Message, body: bytes, **headers: str) -> aio_pika.Message:
    return aio_pika.Message(
        body, headers={**(message.headers or {}), **headers, _MARK: "1"}, content_type=message.content_type,
        delivery_mode=message.delivery_mode, priority=message.priority, correlation_id=message.correlation_id,
        reply_to=message.reply_to, message_id=message.message_id, type=message.type, timestamp=message.timestamp,
        user_id=message.user_id,
    )  # fmt: skip


def _backdate(captured: _CapturedMessage, signer: DispatchSigner) -> _CapturedMessage:
    """Return a dispatch batch that is dated yesterday and validly signed. Return other messages unchanged."""
    if captured.message.type != DispatchBatch.KIND:
        return captured
    body = json.loads(captured.message.body)
    body["issued_at"] = (datetime.now(UTC) - timedelta(days=1)).isoformat()
    raw = json.dumps(body).encode()
    return _CapturedMessage(
        captured.exchange, captured.routing_key, _copy(captured.message, raw, **{SIGNATURE_HEADER: signer.sign(raw)})
    )
