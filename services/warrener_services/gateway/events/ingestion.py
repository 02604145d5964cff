"""Ingest events from AMQP, the REST API and webhooks.

Each event is stored unchanged before it is acknowledged. If a source exceeds its rate limit or its backlog limit, AMQP
events wait in the source's own queue, and HTTP requests get status 429.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Mapping, Sequence
from functools import partial
from itertools import islice
from typing import NamedTuple

import structlog

from warrener.api.datasets_and_events import StoredEventsResponse
from warrener.broker.base import BrokerDelivery
from warrener.broker.topology import get_ingest_queue
from warrener.core.errors import (
    ForgedMessageError,
    InvalidRequestError,
    NotFoundError,
    OverloadedError,
    UnavailableError,
)
from warrener.formats.json_utils import Json
from warrener.model.ids import RunId
from warrener.runtime.messaging import consume_forever
from warrener.workflows.spec.triggers import MAX_EVENT_BYTES
from warrener_services.control_plane.events.journal import EventJournal
from warrener_services.control_plane.events.topics import compute_short_digest, format_topic, get_display_name
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.events.consumers import get_consumer
from warrener_services.gateway.events.webhook_signatures import SIGNATURE_HEADERS, load_webhook_verifier

log = structlog.get_logger(__name__)

_BATCH_SIZE = 500
_MAX_BATCH_BYTES = 1024 * 1024
_MAX_WAITING_REQUESTS = 16
_MAX_HEADERS = 30
_MAX_HEADER_CHARS = 200
_SENSITIVE_HEADER_PARTS = ("auth", "cookie", "token", "secret", "signature", "key")
_BURST_S = 1.0
_RETRY_AFTER_S = 0.2
_BAD_SIGNATURE_MESSAGE = (
    "the signature is invalid, or there is no such source with a secret. Send "
    "X-Warrener-Signature: sha256=HMAC, or for a whsec_… secret send Webhook-Id, "
    "Webhook-Signature and a current Webhook-Timestamp"
)


class IncomingEvent(NamedTuple):
    """An external event as it was received. It is a duplicate if an event with the same `id` is still stored."""

    body: bytes
    id: str | None
    headers: Mapping[str, str]
    root: RunId | None = None
    """The run whose job has sent the event, if any."""


async def store_events(
    gateway: GatewayContext, project: str, source: str, events: Sequence[IncomingEvent], *, enforce_size: bool = True
) -> StoredEventsResponse:
    """Store incoming events of an event source in the event journal, and return their offsets after the commit.

    Raises:
        NotFoundError: If the source does not exist.
        OverloadedError: If the source exceeds its rate limit or its backlog limit.
        InvalidRequestError: If `enforce_size` is set and an event is too large.
    """
    name = format_topic("source", project, source)
    clock = asyncio.get_running_loop().time
    rule = json.loads((await gateway.read(lambda tx: get_consumer(tx.events, name))).rule)
    if enforce_size and (size := max(len(item.body) for item in events)) > rule["max_bytes"]:
        raise InvalidRequestError(
            f"an event has {size:,} bytes, which exceeds max_bytes of source {source} ({rule['max_bytes']:,}); "
            "nothing was stored"
        )
    limiter = gateway.streams.source_limits[name]
    if (ahead_s := limiter.available_at_s - clock() - _BURST_S) > 0 or limiter.waiting >= _MAX_WAITING_REQUESTS:
        raise OverloadedError(
            f"source {source} is receiving events faster than it can accept them; nothing was stored",
            retry_after_s=max(ahead_s, _RETRY_AFTER_S),
        )
    limiter.waiting += 1
    try:
        async with limiter.lock:
            stored = await gateway.write_journal(partial(_append_events, name, events, rule["backlog"]))
    finally:
        limiter.waiting -= 1
    limiter.available_at_s = max(limiter.available_at_s, clock()) + len(events) / rule["rate"]
    return stored


def _append_events(
    name: str, events: Sequence[IncomingEvent], backlog: int, journal: EventJournal
) -> StoredEventsResponse:
    after = get_consumer(journal.rows, name).offset
    first = journal.offset
    if first - after >= backlog and journal.rows.entries.count(backlog, after=after, topic=name) >= backlog:
        message = (
            f"source {get_display_name(name)} has reached its backlog limit of {backlog:,} unprocessed "
            "events; nothing was stored. See `warrener admin get sources`"
        )
        raise OverloadedError(message, retry_after_s=_RETRY_AFTER_S)
    keys = [_build_event_key(name, item.id) if item.id else "" for item in events]
    existing = {item.key: item.offset for item in journal.rows.entries.list_where_in("key", filter(None, keys))}
    offsets = []
    for key, item in zip(keys, events, strict=True):
        if not key or key not in existing:
            existing[key] = journal.append(name, key, _serialize_event(item))
        offsets.append(existing[key])
    return StoredEventsResponse(offsets=offsets, new=journal.offset - first)


def _serialize_event(event: IncomingEvent) -> str:
    """Serialize an event for the journal, preserving its bytes. An event too large for any source is truncated."""
    raw = event.body
    headers = _filter_headers(event.headers)
    body: dict[str, Json] = {"raw": raw[:MAX_EVENT_BYTES].decode(errors="surrogateescape"), "headers": headers}
    if event.root:
        body["root"] = event.root
    return json.dumps({**body, "size_bytes": len(raw)} if len(raw) > MAX_EVENT_BYTES else body)


def _build_event_key(topic: str, event_id: str) -> str:
    return compute_short_digest(f"{topic} {event_id}")


def _filter_headers(headers: Mapping[str, str]) -> dict[str, str]:
    public = (
        item for item in headers.items() if not any(marker in item[0].lower() for marker in _SENSITIVE_HEADER_PARTS)
    )
    return {
        name.lower()[:_MAX_HEADER_CHARS]: str(value)[:_MAX_HEADER_CHARS] for name, value in islice(public, _MAX_HEADERS)
    }


async def receive_webhook(
    gateway: GatewayContext, project: str, source: str, body: bytes, headers: Mapping[str, str]
) -> StoredEventsResponse:
    """Verify a webhook's signature and store its event.

    Anyone who has seen a request can replay it, so duplicates neither take the journal lock nor count towards the rate
    limit.

    Raises:
        ForgedMessageError: If the signature is missing or invalid.
    """
    event_id = await _verify_webhook(gateway, project, source, body, headers)
    key = _build_event_key(format_topic("source", project, source), event_id)
    if stored := await gateway.read(lambda tx: tx.events.entries.list_where_in("key", [key])):
        return StoredEventsResponse(offsets=[stored[0].offset], new=0)
    return await store_events(gateway, project, source, [IncomingEvent(body, event_id, headers)])


async def _verify_webhook(
    gateway: GatewayContext, project: str, source: str, body: bytes, headers: Mapping[str, str]
) -> str:
    is_signed = any(map(headers.get, SIGNATURE_HEADERS))
    row = (
        await gateway.read(lambda tx: tx.events.consumers.get_one(format_topic("source", project, source)))
        if is_signed
        else None
    )
    if row is None or (secret := json.loads(row.rule).get("secret")) is None:
        raise ForgedMessageError(_BAD_SIGNATURE_MESSAGE)
    try:
        key = await load_webhook_verifier(gateway, project, secret)
    except InvalidRequestError as error:
        log.warning("cannot verify webhook signature", project=project, source=source, reason=str(error))
        raise UnavailableError("the gateway cannot verify signatures at the moment; see its log for details") from None
    if (event_id := key.verify(body, headers)) is None:
        raise ForgedMessageError(_BAD_SIGNATURE_MESSAGE)
    return event_id


async def consume_source(gateway: GatewayContext, project: str, source: str) -> None:
    """Store the events from a source's AMQP queue until cancelled."""

    async def handle_batch(deliveries: Sequence[BrokerDelivery]) -> None:
        events = [IncomingEvent(item.body, item.message_id, item.headers) for item in deliveries]
        batch_size = max(1, _MAX_BATCH_BYTES // max(1, *(len(item.body) for item in events)))
        while events:
            try:
                await store_events(gateway, project, source, events[:batch_size], enforce_size=False)
                del events[:batch_size]
            except (UnavailableError, NotFoundError) as error:
                await asyncio.sleep(error.retry_after_s if isinstance(error, OverloadedError) else 1)

    await consume_forever(
        gateway.broker, [get_ingest_queue(project, source)], handle_batch, rng=gateway.rng, prefetch=_BATCH_SIZE
    )
