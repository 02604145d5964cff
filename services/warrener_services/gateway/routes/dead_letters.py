"""Parked messages: look at them, publish them again, drop them.

The replay of parked messages: each goes to the exchange of its kind.

Any program that may write to the broker can park a message with a false origin. So only messages that a scheduler took
from its own queues are replayed, and never to an address in a header.
"""

from __future__ import annotations

from typing import Annotated

from fastapi import APIRouter, Path, Query

from warrener.api.alerts import ParkedDetail, ParkedView
from warrener.api.base import LIMIT
from warrener.broker.base import Message
from warrener.core.errors import Conflict, NotFound
from warrener.core.ids import new_token
from warrener.db.base import Changes, Transaction
from warrener.db.rows.diagnostics import ParkedMessage
from warrener.messages.topology import CONTROL, PARKED, REPORTS
from warrener.scheduling.alerts import Alert, AlertKind
from warrener_services.gateway.context import Gateway
from warrener_services.gateway.queries.runs import parked_detail, parked_view, shown
from warrener_services.gateway.routes.dependencies import TheGateway

_SUBMITTED = frozenset({"submit", "cancel"})
_TO_OWNERS = frozenset({"claims", "reports", "logs"})
_HINTS = {"heartbeat": "heartbeat", "members": "member", "wake": "wake"}


def again(parked: ParkedMessage, message_id: str) -> Message:
    """Return the message to publish; raises Conflict for one that must not be published."""
    if parked.exchange == PARKED:
        raise Conflict(
            f"message {parked.id} was parked by another program, so its origin is not proved; it is not"
            " published again. Look at it with `warrener parked show`, and have its sender send it once more"
        )
    exchange, key = _home(parked)
    return Message(exchange, key, parked.kind, parked.body, message_id, headers=parked.headers)


def _home(parked: ParkedMessage) -> tuple[str, str]:
    name = parked.kind.partition("/")[0]
    if name in _SUBMITTED:
        return REPORTS, "submissions"
    if name in _TO_OWNERS and parked.routing_key.isascii() and parked.routing_key.isdecimal():
        return REPORTS, parked.routing_key
    if name in _HINTS:
        return CONTROL, _HINTS[name]
    raise Conflict(f"message {parked.id} is of a kind that no scheduler takes; it is not published again")


router = APIRouter(prefix="/parked", tags=["parked messages"])

TheNumber = Annotated[int, Path(ge=1, le=2**62, description="The number of a parked message.")]


@router.get("", summary="List parked messages, newest first")
async def parked(gateway: TheGateway, limit: Annotated[int, Query(ge=1, le=LIMIT)] = 100) -> list[ParkedView]:
    """List parked messages."""
    return shown(await gateway.read(lambda tx: tx.evidence.parked(limit)), parked_view)


@router.get("/{number}", operation_id="parked_message", summary="Look at a parked message")
async def show(number: TheNumber, gateway: TheGateway) -> ParkedDetail:
    """Return the message with its body as text, up to 64 KiB, and its headers without signatures."""
    return parked_detail(await _one(gateway, number))


@router.post("/{number}/replay", operation_id="replay", summary="Publish a parked message again")
async def replay(number: TheNumber, gateway: TheGateway) -> ParkedView:
    """Publish the message by its kind, and forget it once the broker has it.

    Receivers know duplicates. Only messages that a scheduler parked itself are published again, because the origin of
    others is unproved.
    """
    parked = await _one(gateway, number)
    await gateway.broker.publish(again(parked, new_token(gateway.rng)))
    await _unpark(gateway, parked, "was published again")
    return parked_view(parked)


@router.delete("/{number}", summary="Drop a parked message for good")
async def drop(number: TheNumber, gateway: TheGateway) -> ParkedView:
    """Forget the message; there is no way back."""
    message = await _one(gateway, number)
    await _unpark(gateway, message, "was dropped")
    return parked_view(message)


async def _unpark(gateway: Gateway, message: ParkedMessage, what: str) -> None:
    over = Alert(AlertKind.MESSAGE_PARKED, "parked", f"The last parked message, {message.id}, {what}.", over=True)
    now = gateway.clock.now()

    def work(tx: Transaction) -> None:
        tx.evidence.unpark(message.id)
        if not tx.evidence.parked(1):
            tx.write(Changes(alerts=[(over, now)]))

    await gateway.write(work)


async def _one(gateway: Gateway, number: int) -> ParkedMessage:
    message = await gateway.read(lambda tx: tx.evidence.parked_one(number))
    if message is None:
        raise NotFound(f"there is no parked message {number}; `warrener parked list` lists them")
    return message
