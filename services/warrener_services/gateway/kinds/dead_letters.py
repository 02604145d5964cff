"""Dead letters, which are messages that could not be processed.

Any client that may publish to the broker can create a dead letter with a forged origin. Only messages that a scheduler
received from its own queues can therefore be replayed. A replayed message is routed according to its kind, and never to
an address from its headers.
"""

from __future__ import annotations

import re

from warrener.api.admin import ObjectChange
from warrener.api.alerts import DeadLetterDetailView, DeadLetterQuery, DeadLetterView
from warrener.api.datasets_and_events import AffectedCountResponse
from warrener.broker.base import Message
from warrener.broker.topology import CONTROL_EXCHANGE, DEAD_LETTER_EXCHANGE, REPORTS_EXCHANGE, UPSTREAM_EXCHANGE_PREFIX
from warrener.core.errors import ConflictError, NotFoundError
from warrener.formats.validation_messages import format_name
from warrener.model.alerts import Alert, AlertKind
from warrener.model.ids import new_token
from warrener.model.pools import qualify_name, split_name
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.changes import ChangeSet
from warrener_services.control_plane.db.rows.logs_and_messages import DeadLetterRow
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.kinds.base import (
    KindRequest,
    handles,
)
from warrener_services.gateway.queries.runs import build_views

_MAX_BODY_PREVIEW_BYTES = 64 * 1024
_SECRET_HEADERS = frozenset({"signature"})
# The body is searched instead of parsed, because it may be malformed or cut off.
_SECRET_FIELD_PATTERN = re.compile(r'("(?:token|instance_token|signature|run_signature)"\s{0,9}:\s{0,9}")[^"]+')
_URL_PATH_PATTERN = re.compile(r'(https?://[^\s"/?]{1,300}+[/?])[^\s"\\]+')
_HIDDEN = "(not shown)"
_SUBMISSION_KINDS = frozenset({"submit", "cancel"})
_SHARD_KINDS = frozenset({"claims", "reports", "logs"})
_CONTROL_ROUTING_KEYS = {"members": "member", "wake": "wake"}


def build_replay_message(dead_letter: DeadLetterRow, message_id: str) -> Message:
    """Build the message that replays a dead letter. Raise `ConflictError` if it must not be replayed."""
    if dead_letter.exchange == DEAD_LETTER_EXCHANGE:
        raise ConflictError(
            f"message {dead_letter.id} cannot be replayed: it was not dead-lettered by a scheduler, so its "
            "origin cannot be verified. Inspect it with `warrener admin get dead-letter/ID`, "
            "and have its sender send it again"
        )
    exchange, key = _get_replay_route(dead_letter)
    return Message(exchange, key, dead_letter.kind, dead_letter.body, message_id, headers=dead_letter.headers)


def _get_replay_route(dead_letter: DeadLetterRow) -> tuple[str, str]:
    name = dead_letter.kind.partition("/")[0]
    pool, shard = split_name(dead_letter.routing_key)
    # A pool chooses the kind and the routing key, and must not gain the gateway's permissions through a replay.
    if is_from_pool := dead_letter.exchange.startswith(UPSTREAM_EXCHANGE_PREFIX):
        pool = dead_letter.exchange.removeprefix(UPSTREAM_EXCHANGE_PREFIX)
    if name in _SUBMISSION_KINDS and not is_from_pool:
        return REPORTS_EXCHANGE, "submissions"
    if name in _SHARD_KINDS and shard.isascii() and shard.isdecimal():
        return REPORTS_EXCHANGE, qualify_name(pool, shard)
    if name in _CONTROL_ROUTING_KEYS and not is_from_pool:
        return CONTROL_EXCHANGE, _CONTROL_ROUTING_KEYS[name]
    raise ConflictError(f"message {dead_letter.id} cannot be replayed: schedulers do not handle messages of its kind")


def build_dead_letter_view(message: DeadLetterRow) -> DeadLetterView:
    """Build the summary view of a dead letter."""
    try:
        build_replay_message(message, message.message_id)
    except ConflictError as error:
        return DeadLetterView.from_row(message, size_bytes=len(message.body), replay_problem=str(error))
    return DeadLetterView.from_row(message, size_bytes=len(message.body))


def build_dead_letter_detail(message: DeadLetterRow) -> DeadLetterDetailView:
    """Build the detail view of a dead letter, hiding what would let a reader impersonate the sender."""
    headers = {name: _HIDDEN if name in _SECRET_HEADERS else value for name, value in message.headers.items()}
    body = message.body[:_MAX_BODY_PREVIEW_BYTES].decode(errors="replace")
    body = _SECRET_FIELD_PATTERN.sub(rf"\1{_HIDDEN}", body)
    if message.kind.partition("/")[0] == "submit":  # Its workflow can name webhooks, whose paths are their credentials.
        body = _URL_PATH_PATTERN.sub(rf"\1{_HIDDEN}", body)
    return DeadLetterDetailView(**build_dead_letter_view(message).model_dump(), headers=headers, body=body)


@handles("list", "dead-letter")
async def list_dead_letters(request: KindRequest, query: DeadLetterQuery) -> list[DeadLetterView]:
    """List dead letters, newest first. A dead letter is a message that could not be processed."""
    rows = await request.gateway.read(
        lambda tx: tx.diagnostics.list_dead_letters(query.limit, query.reason, query.before)
    )
    return build_views(rows, build_dead_letter_view)


@handles("get", "dead-letter")
async def get_dead_letter(request: KindRequest) -> DeadLetterDetailView:
    """Return a dead letter, with up to 64 KiB of its body as text, and with signatures hidden in its headers."""
    return build_dead_letter_detail(await _load_dead_letter(request))


@handles("replay", "dead-letter")
async def replay_dead_letter(request: KindRequest) -> AffectedCountResponse:
    """Publish a dead letter again, and delete it once the broker has accepted it.

    The message is routed according to its kind, and its receivers detect duplicates. Only messages that a scheduler
    itself dead-lettered can be replayed, because the origin of other messages cannot be verified.
    """
    dead_letter = await _load_dead_letter(request)
    await request.gateway.broker.publish(build_replay_message(dead_letter, new_token(request.gateway.rng)))
    await _remove_dead_letter(request.gateway, dead_letter, "was replayed")
    return AffectedCountResponse(count=1)


@handles("delete", "dead-letter")
async def delete_dead_letter(request: KindRequest) -> ObjectChange:
    """Delete a dead letter permanently."""
    message = await _load_dead_letter(request)
    await _remove_dead_letter(request.gateway, message, "was deleted")
    return request.describe_deletion()


async def _remove_dead_letter(gateway: GatewayContext, message: DeadLetterRow, outcome: str) -> None:
    resolution = Alert(
        AlertKind.MESSAGE_DEAD_LETTERED,
        "dead-letters",
        f"The last dead letter, {message.id}, {outcome}.",
        resolved=True,
    )
    now = gateway.clock.now()

    def work(tx: Transaction) -> None:
        tx.diagnostics.delete_dead_letter(message.id)
        if not tx.diagnostics.list_dead_letters(1):
            tx.write(ChangeSet(alerts=[(resolution, now)]))

    await gateway.write(work)


async def _load_dead_letter(request: KindRequest) -> DeadLetterRow:
    is_number = re.fullmatch(r"[0-9]{1,18}", request.name)
    message = (
        await request.gateway.read(lambda tx: tx.diagnostics.get_dead_letter(int(request.name))) if is_number else None
    )
    if message is None:
        raise NotFoundError(
            f"there is no dead letter {format_name(request.name)}; `warrener admin get dead-letters` lists them"
        )
    return message
