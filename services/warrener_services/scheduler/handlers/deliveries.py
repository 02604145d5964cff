"""Deliveries: each is read and proved, or parked with the reason."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping, Sequence
from dataclasses import replace
from datetime import datetime

import structlog

from warrener.broker.base import MAX_BODY_BYTES, Delivery
from warrener.core.errors import Forged, InvalidMessage
from warrener.core.field_types import storable
from warrener.db.rows.diagnostics import ParkedMessage
from warrener.messages.base import Body, decode, encode
from warrener.messages.control import Members, Wake
from warrener.messages.heartbeats import Heartbeat
from warrener.messages.reports import Claims, Logs, Reports
from warrener.messages.signing import HEADER
from warrener.messages.submissions import CancelRuns, Submit
from warrener.messages.topology import PARKED
from warrener_services.scheduler.handlers.submissions import check_reply_to, refusal_of
from warrener_services.scheduler.tick.tick import Tick

log = structlog.get_logger(__name__)

_RECORDED = (CancelRuns,)
"""Only cancels are recorded in the inbox. A repeated submission is recognised by its runs' keys, a repeated claim or
report by the state of its attempt."""
_TAKEN: Mapping[str, tuple[type[Body], ...]] = {
    "submissions": (Submit, CancelRuns),
    "reports": (Claims, Reports, Logs, Wake),
    "control": (Heartbeat, Members, Wake),
}
"""The kinds of messages that each queue takes, by the first word of its name. So a program that may write to one queue
cannot say everything."""
HINTS = frozenset({Heartbeat.KIND, Members.KIND, Wake.KIND, Logs.KIND})
"""Kinds that are soon repeated, or that nobody misses. If one cannot be handled, it is dropped instead of parked."""


def read_new(tick: Tick, deliveries: Sequence[Delivery]) -> list[tuple[Delivery, Body]]:
    """Read the deliveries.

    Messages that were handled before are left out; messages without a valid form or proof are parked.
    """
    read: list[tuple[Delivery, Body]] = []
    for delivery in deliveries:
        if delivery.queue == "parked":
            tick.park(_parked_elsewhere(delivery, tick.now))
            continue
        try:
            _refuse_large(delivery)
            body = decode(delivery.kind, delivery.body, *_TAKEN[delivery.queue.partition(".")[0]])
            if isinstance(body, Submit | CancelRuns):
                tick.terms.keys.submit.check(delivery.body, delivery.headers.get(HEADER, ""))
                check_reply_to(delivery)
            read.append((delivery, body))
        except (InvalidMessage, Forged) as error:
            if delivery.queue.startswith("control."):
                tick.book.ignore("a hint that cannot be read")
                log.debug("dropped a hint", reason=str(error), kind=delivery.kind)
                continue
            if isinstance(error, InvalidMessage) and _answered(tick, delivery, str(error)):
                continue
            log.warning("parked a message", reason=str(error), kind=delivery.kind)
            tick.park(parked(delivery, str(error), tick.now))
    return _unhandled(tick, read)


def _answered(tick: Tick, delivery: Delivery, problem: str) -> bool:
    """Answer a signed submission that cannot be read with its problems, if it names a queue for replies."""
    if delivery.kind != Submit.KIND or not delivery.reply_to:
        return False
    try:
        tick.terms.keys.submit.check(delivery.body, delivery.headers.get(HEADER, ""))
        check_reply_to(delivery)
    except (Forged, InvalidMessage):
        return False
    tick.out.accepted(delivery.reply_to, delivery.correlation_id, refusal_of(delivery.body, problem))
    return True


def _unhandled(tick: Tick, read: list[tuple[Delivery, Body]]) -> list[tuple[Delivery, Body]]:
    """Leave out messages that the inbox knows; other programs may send messages without an id."""
    names = [storable(delivery.message_id) for delivery, body in read if isinstance(body, _RECORDED)]
    seen = tick.tx.mail.handled(names) if names else set()
    fresh: list[tuple[Delivery, Body]] = []
    for delivery, body in read:
        if isinstance(body, _RECORDED) and (name := storable(delivery.message_id)):
            if name in seen:
                continue
            seen.add(name)  # one tick may hold the same message twice
            tick.changes.handled.append((name, tick.now))
        fresh.append((delivery, body))
    return fresh


def apart(delivery: Delivery) -> list[Delivery]:
    """Return each report of a message as a message of its own, so that a faulty report harms no other."""
    try:
        message = decode(delivery.kind, delivery.body, Reports)
    except InvalidMessage:
        return [delivery]
    return [
        replace(delivery, body=encode(message.model_copy(update={"reports": [report]})), message_id=f"{name}.{number}")
        for name in [_name_of(delivery)]
        for number, report in enumerate(message.reports)
    ]


def _refuse_large(delivery: Delivery) -> None:
    if len(delivery.body) > MAX_BODY_BYTES:
        raise InvalidMessage(
            f"a message of {len(delivery.body):,} bytes: at most {MAX_BODY_BYTES:,} are read, and kept here"
        )


def _name_of(delivery: Delivery) -> str:
    return storable(delivery.message_id) or hashlib.blake2b(delivery.body, digest_size=10).hexdigest()


def parked(delivery: Delivery, reason: str, now: datetime) -> ParkedMessage:
    """Return a parked message as a row that every database takes: its sender chose all of its words."""
    return ParkedMessage(
        0, _name_of(delivery), storable(reason), storable(delivery.exchange), storable(delivery.routing_key),
        storable(delivery.kind), delivery.body[:MAX_BODY_BYTES],
        {storable(name): storable(value) for name, value in delivery.headers.items()}, now,
    )  # fmt: skip


def _parked_elsewhere(delivery: Delivery, now: datetime) -> ParkedMessage:
    """Return a message that another program parked.

    Origin and reason stand in headers, which anybody may write. So both are quoted, and the exchange is the one that
    this message itself came through.
    """
    said = delivery.headers
    origin = f"{said.get('origin_exchange', '')} {said.get('origin_routing_key', '')}".strip()
    reason = f'another program says: "{said.get("reason", "")[:1_000]}"; it says that it came from "{origin[:500]}"'
    return parked(replace(delivery, exchange=PARKED), reason, now)
