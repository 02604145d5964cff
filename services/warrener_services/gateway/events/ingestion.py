"""Events come in by AMQP, REST and webhooks. Each is stored as it came before it is acknowledged.

A source that is too fast, or too far behind, waits in its own queue or gets the answer 429.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Mapping, Sequence
from functools import partial
from itertools import islice
from typing import NamedTuple

import structlog

from warrener.api.data import StoredEvents
from warrener.broker.base import Delivery
from warrener.core.errors import Forged, NotFound, Overloaded, Refused, Unavailable
from warrener.events.consumer_actions import event_body
from warrener.events.journal import Journal
from warrener.events.topics import name_in, short_digest, source_topic
from warrener.messages.topology import ingest
from warrener.runtime.messaging import listen
from warrener_services.gateway.context import Gateway
from warrener_services.gateway.events.consumers import known
from warrener_services.gateway.events.webhook_signatures import HEADERS, webhook_key

log = structlog.get_logger(__name__)

_AT_ONCE, _BYTES_AT_ONCE = 500, 1024 * 1024
_MOST_WAITING = 16
_MOST_HEADERS, _LONGEST_HEADER = 30, 200
_PRIVATE = ("auth", "cookie", "token", "secret", "signature", "key")
_BURST_S, _AGAIN_S = 1.0, 0.2
_FORGED = (
    "there is no such source with a secret, or the signature does not fit: send X-Warrener-Signature: sha256=HMAC;"
    " for a secret whsec_…, send Webhook-Id, Webhook-Signature and the present Webhook-Timestamp"
)


class RawEvent(NamedTuple):
    """An event as it came. A source takes each `id` once, for as long as the journal has it."""

    body: bytes
    id: str | None
    headers: Mapping[str, str]


async def store(gateway: Gateway, source: str, events: Sequence[RawEvent], *, may_refuse: bool = True) -> StoredEvents:
    """Commit events. Raises NotFound, Overloaded, and with `may_refuse` Refused for one that is too large."""
    name, clock = source_topic(source), asyncio.get_running_loop().time
    rule = json.loads((await gateway.read(lambda tx: known(tx.dispatch, name))).rule)
    if may_refuse and (size := max(len(one.body) for one in events)) > rule["max_bytes"]:
        raise Refused(
            f"an event has {size:,} bytes, and max_bytes of {source} is {rule['max_bytes']:,}; nothing was stored"
        )
    flow = gateway.flows.inflows[source]
    if (ahead_s := flow.free_s - clock() - _BURST_S) > 0 or flow.waiting >= _MOST_WAITING:
        raise Overloaded(
            f"the events of {source} come faster than it takes them; nothing was stored",
            retry_after_s=max(ahead_s, _AGAIN_S),
        )
    flow.waiting += 1
    try:
        async with flow.turn:
            stored = await gateway.turn(partial(_append, name, events, rule["backlog"]))
    finally:
        flow.waiting -= 1
    flow.free_s = max(flow.free_s, clock()) + len(events) / rule["rate"]
    return stored


def _append(name: str, events: Sequence[RawEvent], backlog: int, journal: Journal) -> StoredEvents:
    after, first = known(journal.rows, name).offset, journal.offset
    if first - after >= backlog and journal.rows.entries.count(backlog, after=after, topic=name) >= backlog:
        says = f"{name_in(name)} is {backlog:,} events behind, its backlog; nothing was stored. See `warrener sources`"
        raise Overloaded(says, retry_after_s=_AGAIN_S)
    keys = [_key_of(name, one.id) if one.id else "" for one in events]
    there, offsets = (
        {one.key: one.offset for one in journal.rows.entries.among("key", filter(None, keys))},
        [],
    )
    for key, one in zip(keys, events, strict=True):
        if not key or key not in there:
            there[key] = journal.append(name, key, event_body(one.body, _public(one.headers)))
        offsets.append(there[key])
    return StoredEvents(offsets=offsets, new=journal.offset - first)


def _key_of(topic: str, event_id: str) -> str:
    return short_digest(f"{topic} {event_id}")


def _public(headers: Mapping[str, str]) -> dict[str, str]:
    public = (one for one in headers.items() if not any(word in one[0].lower() for word in _PRIVATE))
    return {
        name.lower()[:_LONGEST_HEADER]: str(value)[:_LONGEST_HEADER] for name, value in islice(public, _MOST_HEADERS)
    }


async def take_hook(gateway: Gateway, source: str, body: bytes, headers: Mapping[str, str]) -> StoredEvents:
    """Store a signed event; raises Forged. Anybody may send a copy, so a copy takes neither the lock nor the rate."""
    event_id = await _proved_id(gateway, source, body, headers)
    key = _key_of(source_topic(source), event_id)
    if stored := await gateway.read(lambda tx: tx.dispatch.entries.among("key", [key])):
        return StoredEvents(offsets=[stored[0].offset], new=0)
    return await store(gateway, source, [RawEvent(body, event_id, headers)])


async def _proved_id(gateway: Gateway, source: str, body: bytes, headers: Mapping[str, str]) -> str:
    is_signed = any(map(headers.get, HEADERS))
    row = await gateway.read(lambda tx: tx.dispatch.consumers.one(source_topic(source))) if is_signed else None
    if row is None or (secret := json.loads(row.rule).get("secret")) is None:
        raise Forged(_FORGED)
    try:
        key = await webhook_key(gateway, secret)
    except Refused as error:
        log.warning("a webhook cannot be checked", source=source, reason=str(error))
        raise Unavailable("the gateway cannot check signatures now; its log says why") from None
    if (event_id := key.proved_id(body, headers, gateway.clock.now())) is None:
        raise Forged(_FORGED)
    return event_id


async def listen_to(gateway: Gateway, source: str) -> None:
    """Store the events of a source's queue, until cancelled."""

    async def heed(deliveries: Sequence[Delivery]) -> None:
        events = [RawEvent(one.body, one.message_id, one.headers) for one in deliveries]
        at_once = max(1, _BYTES_AT_ONCE // max(1, *(len(one.body) for one in events)))
        while events:
            try:
                await store(gateway, source, events[:at_once], may_refuse=False)
                del events[:at_once]
            except (Unavailable, NotFound) as error:
                await asyncio.sleep(error.retry_after_s if isinstance(error, Overloaded) else 1)

    await listen(gateway.broker, [ingest(source)], heed, rng=gateway.rng, prefetch=_AT_ONCE)
