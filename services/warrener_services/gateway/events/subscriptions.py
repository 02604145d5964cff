"""Manage event subscriptions and deliver their events.

Clients can pull events in pages or as server-sent events. Alternatively, the gateway pushes the events to a webhook or
an AMQP queue, in order and at least once. A lease ensures that only one gateway pushes a subscription at a time, and
the offset advances only after the receiver has accepted a page.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import suppress
from datetime import timedelta
from functools import partial

from sse_starlette import ServerSentEvent

from warrener.api.datasets_and_events import SubscriptionEventPage, SubscriptionRequest, SubscriptionView
from warrener.broker.base import Message
from warrener.broker.topology import EVENTS_EXCHANGE, get_subscription_queue
from warrener.core.errors import (
    ConflictError,
    InvalidRequestError,
    NotFoundError,
    OverloadedError,
    TaskFailedError,
    UnavailableError,
)
from warrener.core.ids import new_token
from warrener.core.json_utils import Json, dump_json
from warrener.db.base import Transaction
from warrener.db.queries.events import EventQueries
from warrener.db.rows.events import EventSubscriptionRow
from warrener.events.journal import MAX_SUBSCRIPTIONS, EventJournal
from warrener.events.topics import get_display_name
from warrener.files.transfers.http import RestrictedHttpClient
from warrener.scheduling.alerts import Alert, AlertKind, to_single_line
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.events.webhook_signatures import load_webhook_signer

POLL_INTERVAL_S = 0.25
_PAGE_ENTRIES = 50
_MAX_PAGE_CHARS = 400_000
_MAX_LISTENERS = 100
_KEEPALIVE_S = 15.0


def build_subscription_view(row: EventSubscriptionRow) -> SubscriptionView:
    """Build the API view of a subscription. The path of its webhook URL is hidden, because it may be a secret."""
    rule = json.loads(row.rule)
    if "webhook" in rule:
        rule["webhook"] = "/".join([*rule["webhook"].partition("?")[0].split("/")[:3], "…"])
    return SubscriptionView(name=get_display_name(row.name), rule=rule, offset=row.offset, error=row.message)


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
    rows, rule = journal.rows.subscriptions, request.model_dump_json(exclude_defaults=True)
    old = rows.get_one(name)
    if old is None and rows.count(MAX_SUBSCRIPTIONS, project=project) == MAX_SUBSCRIPTIONS:
        raise ConflictError(
            f"a project can have at most {MAX_SUBSCRIPTIONS} subscriptions; several clients can share one"
        )
    row = old._replace(rule=rule) if old else EventSubscriptionRow(name, project, rule, journal.offset, journal.offset)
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
    after, events, size = row.dropped if after is None else after, list[Json](), 0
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
    streams, clock = gateway.streams, asyncio.get_running_loop().time
    if streams.listeners >= _MAX_LISTENERS:
        raise OverloadedError(
            f"{_MAX_LISTENERS} clients are already waiting for events on this gateway; use AMQP or another gateway",
            retry_after_s=5,
        )
    deadline_s, streams.listeners = clock() + wait_s, streams.listeners + 1
    try:
        while True:
            page = await gateway.read(lambda tx: read_event_page(tx.events, name, after))
            if page.events or clock() >= deadline_s or streams.closed:
                return page
            await asyncio.sleep(POLL_INTERVAL_S)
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


EVENT_PAGE_KIND = "event-page/1"
_PUSH_TIMEOUT_S, _LEASE = 20.0, timedelta(seconds=30)
_ALERT_AFTER_FAULTS = 5
_MAX_BACKOFF_S = 30


async def push_forever(gateway: GatewayContext, name: str) -> None:
    """Keep sending a subscription's events to its webhook or AMQP queue, until cancelled."""
    http = RestrictedHttpClient(gateway.hosts, is_trusted=gateway.is_single_user)
    while True:
        try:
            await asyncio.sleep(await push_page(gateway, http, name))
        except (UnavailableError, NotFoundError, ConflictError):
            await asyncio.sleep(1)


async def push_page(gateway: GatewayContext, http: RestrictedHttpClient, name: str) -> float:
    """Send a subscription's next page of events to its webhook or AMQP queue.

    Nothing is sent if there are no new events, or if another gateway holds the lease on this subscription.

    Returns:
        The number of seconds to wait before the next call.
    """

    def has_events(tx: Transaction) -> bool:
        return bool(tx.events.entries.count(1, after=get_subscription(tx.events, name).offset, topic=name))

    row = (
        await gateway.write_journal(partial(_acquire_lease, name, gateway.name))
        if await gateway.read(has_events)
        else None
    )
    if row is None:
        return POLL_INTERVAL_S
    page = await gateway.read(lambda tx: read_event_page(tx.events, name, row.offset))
    try:
        async with asyncio.timeout(_PUSH_TIMEOUT_S):
            await _send_page(gateway, http, row, page.model_dump_json().encode())
    except (TaskFailedError, InvalidRequestError, UnavailableError, TimeoutError) as error:
        await gateway.write_journal(
            partial(
                _record_push_result, name, row.offset, to_single_line(str(error), 300) or "the receiver did not respond"
            )
        )
        return float(min(1 << min(row.faults, 10), _MAX_BACKOFF_S))
    await gateway.write_journal(partial(_record_push_result, name, page.offset, ""))
    return 0


async def _send_page(
    gateway: GatewayContext, http: RestrictedHttpClient, row: EventSubscriptionRow, body: bytes
) -> None:
    rule = json.loads(row.rule)
    if "webhook" not in rule:
        queue = get_subscription_queue(row.project, get_display_name(row.name))
        await gateway.broker.declare([queue])
        await gateway.broker.publish(
            Message(EVENTS_EXCHANGE, queue.name, EVENT_PAGE_KIND, body, new_token(gateway.rng))
        )
        return
    key = await load_webhook_signer(gateway, row.project, rule["secret"])
    headers = {"Content-Type": "application/json", **key.build_headers(body, gateway.clock.now())}
    if not (response := await http.request("POST", rule["webhook"], body=body, headers=headers)).is_success:
        raise InvalidRequestError(f"the webhook returned HTTP {response.status}")


def _acquire_lease(name: str, holder: str, journal: EventJournal) -> EventSubscriptionRow | None:
    row = get_subscription(journal.rows, name)
    if row.holder != holder and row.due_at is not None and journal.now < row.due_at <= journal.now + 2 * _LEASE:
        return None
    if row.offset < row.dropped:
        journal.add_alert(
            _build_alert(
                row,
                f"lost its events up to offset {row.dropped}, because they were not delivered within one day",
                AlertKind.EVENTS_LOST,
            )
        )
    row = row._replace(holder=holder, due_at=journal.now + _LEASE, offset=max(row.offset, row.dropped))
    journal.rows.subscriptions.put(row)
    return row


def _record_push_result(name: str, offset: int, error: str, journal: EventJournal) -> None:
    row = get_subscription(journal.rows, name)
    faults = row.faults + 1 if error else 0
    journal.rows.subscriptions.put(
        row._replace(offset=max(row.offset, offset), faults=faults, message=error, due_at=row.due_at if error else None)
    )
    if faults == _ALERT_AFTER_FAULTS:
        journal.add_alert(_build_alert(row, f"cannot deliver its events, which are kept for one day: {error}"))
    elif not faults:
        _resolve_alerts(journal, row, "is delivering events again")


def unsubscribe(name: str, journal: EventJournal) -> None:
    """Delete a subscription and resolve its alerts. Raise `NotFoundError` if it does not exist."""
    row = get_subscription(journal.rows, name)
    journal.rows.subscriptions.delete([name])
    _resolve_alerts(journal, row, "was removed")


def _resolve_alerts(journal: EventJournal, row: EventSubscriptionRow, message: str) -> None:
    if row.faults >= _ALERT_AFTER_FAULTS:
        journal.add_alert(_build_alert(row, message, resolved=True))
    # Nothing has been pushed since events were dropped, so the data loss alert is still open.
    if 0 < row.offset <= row.dropped:
        journal.add_alert(_build_alert(row, message, AlertKind.EVENTS_LOST, resolved=True))


def _build_alert(
    row: EventSubscriptionRow, message: str, kind: AlertKind = AlertKind.SUBSCRIBER_DOWN, *, resolved: bool = False
) -> Alert:
    text, suggested_command = (
        f"The subscription {get_display_name(row.name)} {message}.",
        f"warrener admin get subscriptions --project {row.project}",
    )
    return Alert(
        kind,
        row.name,
        text,
        suggested_command=suggested_command,
        resolved=resolved,
        project=row.project,
    )
