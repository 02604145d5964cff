"""Routes to read the events of subscriptions."""

from __future__ import annotations

from typing import Annotated

from fastapi import Header, Query
from fastapi.responses import StreamingResponse
from sse_starlette import EventSourceResponse

from warrener.api.datasets_and_events import (
    SubscriptionEventPage,
)
from warrener.formats.field_types import SequenceNumber
from warrener.messages.base import NameText
from warrener_services.control_plane.events.topics import format_topic
from warrener_services.gateway.events import subscriptions
from warrener_services.gateway.routes.dependencies import GatewayDep, ProjectDep, create_router

router = create_router(tags=["subscriptions"])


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
