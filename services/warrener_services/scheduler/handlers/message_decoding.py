"""Decodes, authenticates and deduplicates incoming broker messages, and stores invalid ones as dead letters."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping, Sequence
from dataclasses import replace
from datetime import datetime

import structlog

from warrener.broker.base import MAX_BODY_BYTES, BrokerDelivery
from warrener.broker.topology import DEAD_LETTER_EXCHANGE, get_queue_type, get_sending_pool
from warrener.core.errors import ForgedMessageError, InvalidMessageError
from warrener.formats.field_types import sanitize_for_storage
from warrener.messages.base import MessageBody, decode, encode
from warrener.messages.control import MembershipUpdate, SchedulerWakeupMessage
from warrener.messages.heartbeats import Heartbeat
from warrener.messages.reports import ClaimBatch, LogBatch, ReportBatch
from warrener.messages.signing import SIGNATURE_HEADER
from warrener.messages.submissions import CancelRunsMessage, SubmitMessage
from warrener_services.control_plane.db.rows.logs_and_messages import DeadLetterRow
from warrener_services.scheduler.handlers.submissions import build_rejections, check_reply_to
from warrener_services.scheduler.handlers.worker_authentication import check_worker_name, remove_foreign_attempts
from warrener_services.scheduler.tick.tick import Tick

log = structlog.get_logger(__name__)

_DEDUPLICATED_TYPES = (CancelRunsMessage,)
"""The message types whose IDs are recorded in the inbox table for deduplication.

Other types do not need this. A duplicate submission is recognised by its run keys, and a duplicate claim or report by
the state of its attempt.
"""
_ACCEPTED_TYPES: Mapping[str, tuple[type[MessageBody], ...]] = {
    "submissions": (SubmitMessage, CancelRunsMessage),
    "reports": (ClaimBatch, ReportBatch, LogBatch),
    "heartbeats": (Heartbeat,),
    "control": (MembershipUpdate, SchedulerWakeupMessage),
}
"""The message types that each queue accepts, by the first segment of the queue's name.

This keeps a service with write access to one queue from sending every type of message.
"""
_DEAD_LETTER_BYTES = 32 * 1024
"""A larger dead letter counts as more than one against its pool's quota."""
HINT_KINDS = frozenset({Heartbeat.KIND, MembershipUpdate.KIND, SchedulerWakeupMessage.KIND, LogBatch.KIND})
"""Message kinds that are resent soon or are safe to lose. They are dropped on failure instead of dead-lettered."""


def decode_deliveries(tick: Tick, deliveries: Sequence[BrokerDelivery]) -> list[tuple[BrokerDelivery, MessageBody]]:
    """Decode the deliveries, and return each valid one with its body.

    Duplicates are dropped. Messages that are malformed or have an invalid signature become dead letters.
    """
    decoded: list[tuple[BrokerDelivery, MessageBody]] = []
    for delivery in deliveries:
        queue_type = get_queue_type(delivery.queue)
        pool = get_sending_pool(delivery.queue)
        if queue_type in ("dead-letters", "rejected"):
            if _reserve_dead_letter(tick, delivery, pool):
                tick.dead_letter(_build_foreign_dead_letter(delivery, pool, tick.now))
            continue
        try:
            _check_body_size(delivery)
            body = decode(delivery.kind, delivery.body, *_ACCEPTED_TYPES[queue_type])
            if pool is not None:
                check_worker_name(body, pool)
                body = remove_foreign_attempts(tick, body)
            if isinstance(body, SubmitMessage | CancelRunsMessage):
                tick.config.keys.submit.verify(delivery.body, delivery.headers.get(SIGNATURE_HEADER, ""))
                check_reply_to(delivery)
            decoded.append((delivery, body))
        except (InvalidMessageError, ForgedMessageError) as error:
            if queue_type in ("control", "heartbeats"):
                tick.state.count_ignored("invalid control message")
                log.debug("dropped control message", reason=str(error), kind=delivery.kind)
                continue
            if (
                pool is None
                and isinstance(error, InvalidMessageError)
                and _reply_to_invalid_submission(tick, delivery, str(error))
            ):
                continue
            if _reserve_dead_letter(tick, delivery, pool):
                log.warning("dead-lettered message", reason=str(error), kind=delivery.kind)
                tick.dead_letter(build_dead_letter(delivery, str(error), tick.now))
    return _drop_duplicates(tick, decoded)


def _reserve_dead_letter(tick: Tick, delivery: BrokerDelivery, pool: str | None) -> bool:
    """Return whether a dead letter may be stored. Each pool has an hourly quota, so that none can fill the database."""
    return pool is None or tick.reserve_storage(pool, "dead letter", max(1, len(delivery.body) / _DEAD_LETTER_BYTES))


def _reply_to_invalid_submission(tick: Tick, delivery: BrokerDelivery, problem: str) -> bool:
    """Send the errors to the sender of a signed but invalid submission, and return whether a reply was possible."""
    if delivery.kind != SubmitMessage.KIND or not delivery.reply_to:
        return False
    try:
        tick.config.keys.submit.verify(delivery.body, delivery.headers.get(SIGNATURE_HEADER, ""))
        check_reply_to(delivery)
    except (ForgedMessageError, InvalidMessageError):
        return False
    tick.outbox.reply_to_submission(
        delivery.reply_to, delivery.correlation_id, build_rejections(delivery.body, problem)
    )
    return True


def _drop_duplicates(
    tick: Tick, decoded: list[tuple[BrokerDelivery, MessageBody]]
) -> list[tuple[BrokerDelivery, MessageBody]]:
    """Drop messages whose ID was already handled. Messages without an ID, which other clients may send, are kept."""
    message_ids = [
        sanitize_for_storage(delivery.message_id) for delivery, body in decoded if isinstance(body, _DEDUPLICATED_TYPES)
    ]
    seen = tick.tx.messages.filter_handled(message_ids) if message_ids else set()
    fresh: list[tuple[BrokerDelivery, MessageBody]] = []
    for delivery, body in decoded:
        if isinstance(body, _DEDUPLICATED_TYPES) and (name := sanitize_for_storage(delivery.message_id)):
            if name in seen:
                continue
            seen.add(name)  # The same message may arrive twice in one tick.
            tick.changes.messages.handled.append((name, tick.now))
        fresh.append((delivery, body))
    return fresh


def split_reports(delivery: BrokerDelivery) -> list[BrokerDelivery]:
    """Split a report batch into one message per report, so that a bad report cannot affect the others."""
    try:
        message = decode(delivery.kind, delivery.body, ReportBatch)
    except InvalidMessageError:
        return [delivery]
    return [
        replace(delivery, body=encode(message.model_copy(update={"reports": [report]})), message_id=f"{name}.{number}")
        for name in [_get_message_id(delivery)]
        for number, report in enumerate(message.reports)
    ]


def _check_body_size(delivery: BrokerDelivery) -> None:
    if len(delivery.body) > MAX_BODY_BYTES:
        raise InvalidMessageError(
            f"the message has {len(delivery.body):,} bytes (limit: {MAX_BODY_BYTES:,}), and was stored truncated"
        )


def _get_message_id(delivery: BrokerDelivery) -> str:
    return sanitize_for_storage(delivery.message_id) or hashlib.blake2b(delivery.body, digest_size=10).hexdigest()


def build_dead_letter(delivery: BrokerDelivery, reason: str, now: datetime) -> DeadLetterRow:
    """Build a dead letter row. All strings come from the sender, so they are sanitized for the database."""
    return DeadLetterRow(
        0,
        _get_message_id(delivery),
        sanitize_for_storage(reason),
        sanitize_for_storage(delivery.exchange),
        sanitize_for_storage(delivery.routing_key),
        sanitize_for_storage(delivery.kind),
        delivery.body[:MAX_BODY_BYTES],
        {sanitize_for_storage(name): sanitize_for_storage(value) for name, value in delivery.headers.items()},
        now,
    )


def _build_foreign_dead_letter(delivery: BrokerDelivery, pool: str | None, now: datetime) -> DeadLetterRow:
    """Build a dead letter row for a message that another service has rejected.

    The origin and the reason come from headers that any sender can forge. They are therefore only quoted, and the row
    names the dead letter exchange instead of the claimed origin.
    """
    headers = delivery.headers
    origin = f"{headers.get('origin_exchange', '')} {headers.get('origin_routing_key', '')}".strip()
    sender = "another service" if pool is None else f"a worker of the pool {pool}"
    reason = f'rejected by {sender}: "{headers.get("reason", "")[:1_000]}"; unverified origin: "{origin[:500]}"'
    return build_dead_letter(replace(delivery, exchange=DEAD_LETTER_EXCHANGE), reason, now)
