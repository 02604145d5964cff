"""Subscriptions and their events."""

from __future__ import annotations

import asyncio
from typing import Annotated

from fastapi import APIRouter, Header, Query
from fastapi.responses import StreamingResponse

from warrener.api.data import Affected, SubscriptionAsked, SubscriptionView, WatchedPage
from warrener.core.errors import Refused, TaskFailed
from warrener.core.field_types import Serial
from warrener.events.journal import MOST_SUBSCRIPTIONS
from warrener.events.topics import topic
from warrener.messages.base import NameText
from warrener.messages.topology import watch
from warrener.transfers.http import GuardedHttp
from warrener_services.gateway.context import HEEDED_WITHIN_S
from warrener_services.gateway.events import subscriptions as pushing
from warrener_services.gateway.events import subscriptions as watching
from warrener_services.gateway.events.webhook_signatures import webhook_key
from warrener_services.gateway.routes.dependencies import TheGateway, TheProject

router = APIRouter(tags=["subscriptions"])


@router.post("/subscriptions/{name}", summary="Make or change a subscription")
async def subscribe(
    name: NameText, asked: SubscriptionAsked, project: TheProject, gateway: TheGateway
) -> SubscriptionView:
    """Answer once schedulers heed it: every event after the answer is kept."""
    if asked.webhook and asked.secret:
        await webhook_key(gateway, asked.secret)
        try:
            await GuardedHttp(gateway.hosts).check(asked.webhook)
        except TaskFailed as error:
            raise Refused(f"webhook: {error}") from error
    if asked.amqp:
        await gateway.broker.declare([watch(project, name)])
    row = await gateway.turn(lambda journal: watching.subscribe(journal, project, topic("watch", project, name), asked))
    gateway.flows.changed.set()
    await asyncio.sleep(HEEDED_WITHIN_S)
    return watching.subscription_view(row)


@router.post("/subscriptions/{name}/remove", summary="End a subscription")
async def unsubscribe(name: NameText, project: TheProject, gateway: TheGateway) -> Affected:
    """Keep no more events for it. Its queue stays in the broker."""
    await gateway.turn(lambda journal: pushing.unsubscribe(topic("watch", project, name), journal))
    gateway.flows.changed.set()
    return Affected(number=1)


@router.get("/subscriptions", summary="List subscriptions")
async def subscriptions(project: TheProject, gateway: TheGateway) -> list[SubscriptionView]:
    """List those of a project."""
    rows = await gateway.read(lambda tx: tx.dispatch.subscriptions.find(MOST_SUBSCRIPTIONS, project=project))
    return [*map(watching.subscription_view, rows)]


@router.get("/subscriptions/{name}/events", summary="Return the next events")
async def events(
    name: NameText, project: TheProject, gateway: TheGateway, after: Serial | None = None,
    wait_s: Annotated[float, Query(ge=0, le=20, allow_inf_nan=False)] = 0,
) -> WatchedPage:  # fmt: skip
    """Return those behind an offset, or the oldest. 409: some behind that offset are gone."""
    return await watching.next_page(gateway, topic("watch", project, name), after, wait_s)


@router.get("/subscriptions/{name}/stream", summary="Stream the events", response_class=StreamingResponse)
async def stream(
    name: NameText, project: TheProject, gateway: TheGateway, after: Serial | None = None,
    last_event_id: Annotated[Serial | None, Header()] = None,
) -> StreamingResponse:  # fmt: skip
    """Send server-sent events. Their ids are offsets, so `Last-Event-ID` resumes."""
    its = topic("watch", project, name)
    first = await watching.next_page(gateway, its, after if last_event_id is None else last_event_id, 0)
    return StreamingResponse(watching.stream(gateway, its, first), media_type="text/event-stream")
