"""Manage event subscriptions, whose events clients read in pages or as server-sent events."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import suppress

from sse_starlette import ServerSentEvent

from warrener.api.datasets_and_events import SubscriptionEventPage, SubscriptionRequest, SubscriptionView
from warrener.core.errors import (
    ConflictError,
    InvalidRequestError,
    NotFoundError,
    OverloadedError,
    UnavailableError,
)
from warrener.formats.json_utils import Json, dump_json
from warrener_services.control_plane.db.queries.events import EventQueries
from warrener_services.control_plane.db.rows.events import EventSubscriptionRow
from warrener_services.control_plane.events.journal import MAX_SUBSCRIPTIONS, EventJournal
from warrener_services.control_plane.events.topics import get_display_name
from warrener_services.gateway.context import GatewayContext

_POLL_INTERVAL_S = 0.25
_PAGE_ENTRIES = 50
_MAX_PAGE_CHARS = 400_000
_MAX_LISTENERS = 100
_KEEPALIVE_S = 15.0


def build_subscription_view(row: EventSubscriptionRow) -> SubscriptionView:
    """Build the API view of a subscription."""
    return SubscriptionView(name=get_display_name(row.name), rule=json.loads(row.rule))


def get_subscription(rows: EventQueries, name: str) -> EventSubscriptionRow:
    """Return a subscription's row. Raise `NotFoundError` if it does not exist."""
    if (row := rows.subscriptions.get_one(name)) is None:
        raise NotFoundError(
            f"there is no subscription {get_display_name(name)}; `warrener admin set subscription/NAME` creates one"
        )
    return row


def subscribe(journal: EventJournal, project: str, name: str, request: SubscriptionRequest) -> EventSubscriptionRow:
    """Create a subscription, or update an existing one while keeping its events.

    Raises:
        ConflictError: If the project already has the maximum number of subscriptions.
    """
    rows = journal.rows.subscriptions
    rule = request.model_dump_json(exclude_defaults=True)
    old = rows.get_one(name)
    if old is None and rows.count(MAX_SUBSCRIPTIONS, project=project) == MAX_SUBSCRIPTIONS:
        raise ConflictError(
            f"a project can have at most {MAX_SUBSCRIPTIONS} subscriptions; several clients can share one"
        )
    row = old._replace(rule=rule) if old else EventSubscriptionRow(name, project, rule, journal.offset)
    rows.put(row)
    return row


def read_event_page(rows: EventQueries, name: str, after: int | None) -> SubscriptionEventPage:
    """Return a page of the events after an offset, or of the oldest events if `after` is `None`.

    Raises:
        NotFoundError: If the subscription does not exist.
        ConflictError: If the offset has expired or does not exist yet, so that the client would miss events.
    """
    row = get_subscription(rows, name)
    if after is not None and not row.dropped <= after <= rows.get_last_offset():
        reason = (
            "some later events have expired (events are kept for one day)"
            if after < row.dropped
            else "that offset does not exist yet"
        )
        raise ConflictError(
            f"cannot resume subscription {get_display_name(name)} after offset {after}: {reason}; "
            "omit the offset to start from the oldest event"
        )
    after = row.dropped if after is None else after
    events = list[Json]()
    size = 0
    for entry in rows.list_entries(name, after, _PAGE_ENTRIES)[0]:
        lines = entry.body.split("\n")
        for offset, line in enumerate(lines, entry.offset - len(lines) + 1):
            if offset > after and (size := size + len(line)) < _MAX_PAGE_CHARS:
                events.append({**json.loads(line), "offset": offset})
    return SubscriptionEventPage(
        subscription=get_display_name(name), events=events, offset=events[-1]["offset"] if events else after
    )


async def poll_event_page(
    gateway: GatewayContext, name: str, after: int | None, wait_s: float
) -> SubscriptionEventPage:
    """Wait up to `wait_s` seconds for events, and return a page like `read_event_page`.

    Raises:
        OverloadedError: If too many requests are already waiting for events.
    """
    streams = gateway.streams
    clock = asyncio.get_running_loop().time
    if streams.listeners >= _MAX_LISTENERS:
        raise OverloadedError(
            f"{_MAX_LISTENERS} clients are already waiting for events on this gateway; use AMQP or another gateway",
            retry_after_s=5,
        )
    deadline_s = clock() + wait_s
    streams.listeners = streams.listeners + 1
    try:
        while True:
            page = await gateway.read(lambda tx: read_event_page(tx.events, name, after))
            if page.events or clock() >= deadline_s or streams.closed:
                return page
            await asyncio.sleep(_POLL_INTERVAL_S)
    finally:
        streams.listeners -= 1


async def stream_events(
    gateway: GatewayContext, name: str, page: SubscriptionEventPage
) -> AsyncIterator[ServerSentEvent]:
    """Yield server-sent events, starting with `page`. On any error the stream ends, and the client resumes it."""
    with suppress(InvalidRequestError, UnavailableError):
        while not gateway.streams.closed:
            for event in page.events:
                yield ServerSentEvent(dump_json(event), id=str(event["offset"]))
            if not page.events:  # An ID alone advances the client's position, and keeps the connection alive.
                yield ServerSentEvent(id=str(page.offset))
            page = await poll_event_page(gateway, name, page.offset, _KEEPALIVE_S)


def unsubscribe(name: str, journal: EventJournal) -> None:
    """Delete a subscription. Raise `NotFoundError` if it does not exist."""
    get_subscription(journal.rows, name)
    journal.rows.subscriptions.delete([name])
