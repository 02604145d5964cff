"""Routes to manage event subscriptions and to read their events."""

from __future__ import annotations

import asyncio
from typing import Annotated

from fastapi import Header, Query
from fastapi.responses import StreamingResponse
from sse_starlette import EventSourceResponse

from warrener.api.datasets_and_events import (
    AffectedCountResponse,
    SubscriptionEventPage,
    SubscriptionRequest,
    SubscriptionView,
)
from warrener.broker.topology import get_subscription_queue
from warrener.core.errors import InvalidRequestError, TaskFailedError
from warrener.core.field_types import SequenceNumber
from warrener.events.journal import MAX_SUBSCRIPTIONS
from warrener.events.topics import format_topic
from warrener.messages.base import NameText
from warrener.transfers.http import RestrictedHttpClient
from warrener_services.gateway.context import PROPAGATION_DELAY_S
from warrener_services.gateway.events import subscriptions
from warrener_services.gateway.events.webhook_signatures import load_webhook_signer
from warrener_services.gateway.routes.dependencies import GatewayDep, ProjectDep, create_router

router = create_router(tags=["subscriptions"])


@router.post("/subscriptions/{name}", summary="Create or update a subscription")
async def subscribe(
    name: NameText, request: SubscriptionRequest, project: ProjectDep, gateway: GatewayDep
) -> SubscriptionView:
    """Create or update a subscription.

    The response is delayed until the schedulers have seen the subscription, so every later event is recorded for it.
    """
    if request.webhook and request.secret:
        await load_webhook_signer(gateway, project, request.secret)
        try:
            await RestrictedHttpClient(gateway.hosts).check_url(request.webhook)
        except TaskFailedError as error:
            raise InvalidRequestError(f"webhook: {error}") from error
    row = await gateway.write_journal(
        lambda journal: subscriptions.subscribe(journal, project, format_topic("subscription", project, name), request)
    )
    gateway.streams.changed.set()
    if request.amqp:  # A rejected subscription must not leave a queue behind.
        await gateway.broker.declare([get_subscription_queue(project, name)])
    await asyncio.sleep(PROPAGATION_DELAY_S)
    return subscriptions.build_subscription_view(row)


@router.post("/subscriptions/{name}/remove", summary="Delete a subscription")
async def unsubscribe(name: NameText, project: ProjectDep, gateway: GatewayDep) -> AffectedCountResponse:
    """Delete a subscription, so that no more events are recorded for it. Its queue is not deleted from the broker."""
    await gateway.write_journal(
        lambda journal: subscriptions.unsubscribe(format_topic("subscription", project, name), journal)
    )
    gateway.streams.changed.set()
    return AffectedCountResponse(count=1)


@router.get("/subscriptions", summary="List subscriptions")
async def list_subscriptions(project: ProjectDep, gateway: GatewayDep) -> list[SubscriptionView]:
    """List a project's subscriptions."""
    rows = await gateway.read(lambda tx: tx.events.subscriptions.find(MAX_SUBSCRIPTIONS, project=project))
    return [*map(subscriptions.build_subscription_view, rows)]


@router.get("/subscriptions/{name}/events", summary="Poll a subscription's events")
async def poll_events(
    name: NameText, project: ProjectDep, gateway: GatewayDep, after: SequenceNumber | None = None,
    wait_s: Annotated[float, Query(ge=0, le=20, allow_inf_nan=False)] = 0,
) -> SubscriptionEventPage:  # fmt: skip
    """Return the events after the offset `after`, or the oldest events if it is omitted.

    Status 409 means that some of the events after that offset have already expired.
    """
    return await subscriptions.poll_event_page(gateway, format_topic("subscription", project, name), after, wait_s)


@router.get("/subscriptions/{name}/stream", summary="Stream a subscription's events", response_class=StreamingResponse)
async def stream_events(
    name: NameText,
    project: ProjectDep,
    gateway: GatewayDep,
    after: SequenceNumber | None = None,
    last_event_id: Annotated[SequenceNumber | None, Header()] = None,
) -> EventSourceResponse:
    """Stream a subscription's events as server-sent events.

    Each event's ID is its offset, so a client can resume the stream with the `Last-Event-ID` header.
    """
    topic_name = format_topic("subscription", project, name)
    first = await subscriptions.poll_event_page(
        gateway, topic_name, after if last_event_id is None else last_event_id, 0
    )
    return EventSourceResponse(subscriptions.stream_events(gateway, topic_name, first))
